#!/bin/sh
# Prints a release's section of CHANGELOG.md. Usage: release-notes.sh TAG. Fails unless the tag names the version in Cargo.toml.
set -eu

fail() {
    echo "package/release-notes.sh: $*" >&2
    exit 1
}

tag=${1:?usage: release-notes.sh TAG}
cd "$(dirname "$0")/.."
version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml | head -n 1)
[ "$tag" = "v$version" ] || fail "the tag is $tag, but Cargo.toml has version $version"
notes=$(awk -v version="$version" '/^## / { inside = $2 == version; next } inside' CHANGELOG.md)
[ -n "$notes" ] || fail "CHANGELOG.md has no section \"## $version\""
printf '%s\n' "$notes"
