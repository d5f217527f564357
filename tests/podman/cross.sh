#!/usr/bin/env bash
# Runs `cross build --release` for ARM64 with Podman, in an image that it makes from Debian's packages. The container has no network.
# Usage, as root on x86-64: cross.sh DIRECTORY. That is cross's target directory, and also keeps the tools for the next run.
set -euo pipefail

CROSS_VERSION=0.2.5
TARGET=aarch64-unknown-linux-musl
IMAGE=localhost/bramble/cross:$TARGET

out=$(realpath -m "${1:?usage: cross.sh DIRECTORY}")
# shellcheck source=tests/podman/podman.sh
. "$(dirname "$0")/podman.sh"
require mmdebstrap:mmdebstrap rustup:rustup
[ "$(uname -m)" = x86_64 ] || fail "cross $CROSS_VERSION needs an x86-64 machine"
[ -n "${ISOLATED:-}" ] || ISOLATED=1 exec unshare --mount "$BASH" "$0" "$@"
cd "$(dirname "$0")/../.."
use_private_podman "$out/podman"

make_image() {
    mmdebstrap --quiet --variant=essential --architectures=amd64,arm64 \
        --include=gcc,libc6-dev,gcc-aarch64-linux-gnu,musl-dev:arm64 bookworm "$out/image.tar"
    podman import --quiet \
        --change 'ENV PATH=/usr/sbin:/usr/bin:/sbin:/bin' \
        --change 'ENV CARGO_TARGET_AARCH64_UNKNOWN_LINUX_MUSL_LINKER=aarch64-linux-gnu-gcc' \
        --change 'ENV CC_aarch64_unknown_linux_musl=aarch64-linux-musl-gcc' \
        --change 'ENV AR_aarch64_unknown_linux_musl=aarch64-linux-gnu-ar' \
        "$out/image.tar" $IMAGE
    rm "$out/image.tar"
}

podman image exists $IMAGE || make_image
[ -x "$out/tools/bin/cross" ] || cargo install --locked --debug --root "$out/tools" cross@$CROSS_VERSION
cargo fetch --locked

# cross has rustup update the active toolchain, and rustup itself. It therefore gets its own copy of the caller's version.
RUSTUP_TOOLCHAIN=$(rustc -V | cut -d' ' -f2)
export RUSTUP_TOOLCHAIN RUSTUP_HOME=$out/rustup
rustup set auto-self-update disable
rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --target $TARGET

CARGO_TARGET_DIR=$out CROSS_CONTAINER_ENGINE=podman CROSS_TARGET_AARCH64_UNKNOWN_LINUX_MUSL_IMAGE=$IMAGE \
    "$out/tools/bin/cross" build --release --locked --offline --target $TARGET
