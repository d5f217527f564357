# Runs the mutation guards, more seeds and the kills at each step: weekly, and after a change to Raft, the WAL or the server.
name: Scheduled check

on:
  workflow_dispatch:
  schedule:
    - cron: "17 2 * * 0"
  push:
    branches: [main]
    paths: ["src/core/raft/**", "src/core/wal/**", "src/core/server/**"]

permissions:
  contents: read

concurrency:
  group: scheduled-${{ github.ref }}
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
      - run: sudo --preserve-env env HOME="$HOME" PATH="$PATH" make scheduled-check
        env:
          DEBIAN_MIRROR: http://deb.debian.org/debian
