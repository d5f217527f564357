# Builds ARM64 with `cross build` under Podman, after a change that can affect that build alone.
name: cross build

on:
  workflow_dispatch:
  push:
    branches: [main]
    paths: ["cross/**", Cross.toml, Cargo.lock]

permissions:
  contents: read

concurrency:
  group: cross-${{ github.ref }}
  cancel-in-progress: true

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: ./.github/actions/tools
      - run: sudo --preserve-env env HOME="$HOME" PATH="$PATH" make soak SUITE=cross
        env:
          DEBIAN_MIRROR: http://deb.debian.org/debian
