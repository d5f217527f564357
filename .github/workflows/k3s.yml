# Follows the quick start and `k3s leave` with real k3s on ARM64. `make soak SUITE=switch SCENARIOS=quick-start` runs the same script
# with a stand-in for k3s.
name: k3s

on:
  workflow_dispatch:
  push:
    branches: [main]

permissions:
  contents: read

concurrency:
  group: k3s-${{ github.ref }}
  cancel-in-progress: true

defaults:
  run:
    # Naming the shell turns on pipefail.
    shell: bash

jobs:
  # As in the quick start, a PC builds the package.
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - name: Build the package
        run: |
          rust=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml).0
          rustup toolchain install "$rust" --profile minimal --no-self-update
          RUSTUP_TOOLCHAIN=$rust make dist BOARDS=aarch64
      - uses: actions/upload-artifact@v6
        with:
          name: dist
          path: target/dist
          if-no-files-found: error

  quick-start:
    needs: build
    runs-on: ubuntu-24.04-arm
    timeout-minutes: 30
    strategy:
      fail-fast: false
      matrix:
        order: [k3s-first, bramble-first]
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v7
        with:
          name: dist
          path: dist
      - name: Mount a disk for the backups
        run: |
          sudo mkfs.ext4 -q /var/tmp/usb.img 1G
          echo '/var/tmp/usb.img /mnt/usb ext4 loop,noatime,nofail' | sudo tee -a /etc/fstab
          sudo systemctl daemon-reload
          sudo mount --mkdir /mnt/usb
      - name: Follow the quick start, and leave
        run: |
          curl -sSfL -o install-k3s.sh https://get.k3s.io
          tests/lab/guest/quick-start.sh dist ${{ matrix.order }} sh install-k3s.sh
      - name: Show the status and the logs
        if: failure()
        run: |
          sudo bramble status || true
          sudo journalctl --no-pager --unit='bramble*' --unit=k3s
