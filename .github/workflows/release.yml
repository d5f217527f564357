# Publishes a release for each tag vVERSION. CONTRIBUTING.md lists the tests that come before the tag.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions: {}

defaults:
  run:
    # Naming the shell turns on pipefail.
    shell: bash

jobs:
  # This job runs the dependencies' code, so it cannot write to the repository.
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
          # The labs build the last release.
          fetch-depth: 0
      - name: Check the tag against the version and the changelog
        run: package/release-notes.sh "$GITHUB_REF_NAME"
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          cache: false
      # With the compiler that Cargo.toml names, anyone can rebuild the same bytes.
      - name: Install Rust and the tests' tools
        run: |
          rust=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
          rustup toolchain install "$rust" --profile minimal --no-self-update
          echo "RUSTUP_TOOLCHAIN=$rust" >>"$GITHUB_ENV"
          sudo apt-get update
          sudo apt-get install -y --no-install-recommends qemu-user libfaketime seccomp strace \
            qemu-system-arm cpio kmod debian-archive-keyring mmdebstrap systemd-container \
            postgresql age sqlite3 restic btrfs-progs podman runc
      - name: Install the tools from conda-forge
        run: |
          "$CONDA/bin/conda" create -y -q -p "$RUNNER_TEMP/tools" --override-channels -c conda-forge cargo-deny seaweedfs \
            gcc=16 python=3.15 pip openjdk=25 maven nodejs=26
          echo "$RUNNER_TEMP/tools/bin" >>"$GITHUB_PATH"
      - name: Check the dependencies' licences and advisories
        run: make audit REQUIRE_ADVISORIES=1
      - name: Build and check the release
        env:
          DEBIAN_MIRROR: http://deb.debian.org/debian
        run: |
          sudo --preserve-env env HOME="$HOME" PATH="$PATH" make release-check \
            RELEASE_URL="$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/releases/download/$GITHUB_REF_NAME"
      - uses: actions/upload-artifact@v6
        with:
          name: dist
          path: target/dist
          if-no-files-found: error

  publish:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v7
        with:
          name: dist
          path: target/dist
      - run: sha256sum --check SHA256SUMS
        working-directory: target/dist
      # The image goes first: unlike a release, it can be pushed again if the job has to be repeated.
      - name: Push the multi-architecture image
        run: |
          podman login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          make push-image REPOSITORY="ghcr.io/$GITHUB_REPOSITORY"
      - name: Publish the packages, archives, install.sh and checksums
        run: |
          package/release-notes.sh "$GITHUB_REF_NAME" >target/notes.md
          gh release create "$GITHUB_REF_NAME" target/dist/* --repo "$GITHUB_REPOSITORY" --verify-tag \
            --title "Bramble ${GITHUB_REF_NAME#v}" --notes-file target/notes.md
