#!/bin/sh
# Builds and packs a release in target/dist: archives, Debian packages, container images, install.sh and checksums. Two builds of one
# commit give the same bytes on any machine.
#
# Usage: dist.sh [--add] BOARD..., with names from cross/targets. --add keeps the boards that target/dist already has. AT names a
# prebuilt binary for one board. RELEASE_URL is the address from which install.sh will download.
set -eu

fail() {
    echo "package/dist.sh: $*" >&2
    exit 1
}

target_of() {
    awk -v name="$1" '$1 == name && !/^#/ { print $2 }' cross/targets
}

is_adding=
if [ "${1:-}" = --add ]; then
    is_adding=1
    shift
fi

# The build takes many minutes, so everything that can be checked without it is checked first.
[ "$(uname -s)" = Linux ] || fail "packaging needs Linux. On $(uname -s), use a Linux virtual machine or container"
for tool in dpkg-deb:dpkg readelf:binutils python3:python3; do
    command -v "${tool%:*}" >/dev/null || fail "${tool%:*} is missing: install the package ${tool#*:}"
done
prebuilt=
if [ -n "${AT:-}" ]; then
    [ $# = 1 ] || fail "AT names the binary of one board: name that board too, as in BOARDS=aarch64"
    [ -f "$AT" ] || fail "AT names $AT, which is not a file"
    prebuilt=$(realpath "$AT")
fi
cd "$(dirname "$0")/.."
out=${CARGO_TARGET_DIR:-target}
[ $# -gt 0 ] || fail "name at least one board of cross/targets"
for name; do
    [ -n "$(target_of "$name")" ] || fail "unknown board $name; the boards are $(awk '!/^#/ { print $1 }' cross/targets | xargs)"
done
case $prebuilt in
"") ;;
"$(realpath -m "$out/dist")"/*) fail "$AT is in $out/dist, which is about to be emptied: move it elsewhere" ;;
*) cross/check.sh "$prebuilt" "$1" ;;
esac
installer=$(package/fill-installer.sh "${RELEASE_URL:-}")

# For `etcd --version`. Other builds lack the commit, because each new one would rebuild them.
commit=$(cross/commit.sh | cut -c-7)
[ "$commit" = unknown ] || export BRAMBLE_GIT_SHA="$commit"

[ -n "$is_adding" ] || rm -rf "$out/dist"
for name; do
    target=$(target_of "$name")
    binary=${prebuilt:-$out/$target/release/bramble}
    if [ -z "$prebuilt" ]; then
        cross/build.sh "$target"
        cross/check.sh "$binary"
    fi
    package/pack.sh "$name" "$binary"
done
cd "$out/dist"
printf '%s\n' "$installer" >install.sh
chmod 755 install.sh
LC_ALL=C sh -c 'sha256sum -- *.tar.gz *.tar *.deb install.sh' >SHA256SUMS
