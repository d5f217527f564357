# Runs the checks and tests that need no root. .ci/run has the others.
name: Test

on:
  pull_request:
  push:
    branches: [main]

permissions:
  contents: read

concurrency:
  group: test-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    env:
      # Without these the builds are faster, and a panic still names its line.
      CARGO_PROFILE_DEV_DEBUG: "0"
      CARGO_INCREMENTAL: "0"
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          cache-dependency-path: tests/oracle/*/go.sum
      - name: Install the Rust release that Cargo.toml names
        run: |
          rust=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
          rustup toolchain install "$rust" --profile minimal --component rustfmt,clippy --no-self-update
          echo "RUSTUP_TOOLCHAIN=$rust" >>"$GITHUB_ENV"
      - name: Install GCC
        run: |
          "$CONDA/bin/conda" create -y -q -p "$RUNNER_TEMP/gcc" --override-channels -c conda-forge gcc=16
          echo "$RUNNER_TEMP/gcc/bin" >>"$GITHUB_PATH"
      - run: make check test-all
