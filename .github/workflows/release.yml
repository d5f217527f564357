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
      - uses: ./.github/actions/tools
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
