#!/bin/sh
# Builds the fuzzer with LLVM's coverage counters, on the stable toolchain: what `cargo fuzz build -s none` does. --target keeps
# the counters out of build scripts and macros. Prints the binary's path.
#
# With SANITIZE=1 everything runs under AddressSanitizer, and LMDB's C has counters too. That needs clang, and is slower.
set -e
cd "$(dirname "$0")"
# The versions that the product is built with; cargo adds what only the fuzzer needs.
cp ../Cargo.lock Cargo.lock
host=$(rustc -vV | sed -n 's/^host: //p')
export RUSTFLAGS="-Cpasses=sancov-module \
 -Cllvm-args=-sanitizer-coverage-level=4 \
 -Cllvm-args=-sanitizer-coverage-inline-8bit-counters \
 -Cllvm-args=-sanitizer-coverage-pc-table \
 -Cllvm-args=-sanitizer-coverage-trace-compares \
 -Ccodegen-units=16"
export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-$PWD/target}"
if [ -n "$SANITIZE" ]; then
    command -v clang >/dev/null || { echo "clang is missing: SANITIZE builds LMDB with it" >&2; exit 1; }
    # The stable toolchain brings the sanitizer's runtime, but not yet the flag for it.
    export RUSTC_BOOTSTRAP=1 RUSTFLAGS="$RUSTFLAGS -Zsanitizer=address" CC=clang CFLAGS=-fsanitize=address,fuzzer-no-link
    CARGO_TARGET_DIR=$CARGO_TARGET_DIR/sanitized
fi
${CARGO:-cargo} build --release --target "$host" >&2
echo "$CARGO_TARGET_DIR/$host/release/bramble-fuzz"
