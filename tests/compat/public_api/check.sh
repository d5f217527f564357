#!/bin/sh
# Compares the crate's public API, with hidden items and signatures, against api.txt. BLESS=1 rewrites that file instead.
set -eu

here=$(cd "$(dirname "$0")" && pwd)
cd "$here/../../.."
target=${CARGO_TARGET_DIR:-$PWD/target}

# `--examples` selects the dependencies' features of `make check`.
RUSTDOC=$here/rustdoc.sh cargo rustdoc --locked --lib --examples -- \
    -Z unstable-options --output-format json --document-hidden-items --cap-lints allow
cargo run --quiet --locked --manifest-path "$here/lister/Cargo.toml" --target-dir "$target/list-api" -- \
    "$target/doc/merged.json" "$target/doc/bramble.json" >"$target/api.txt"

if [ -n "${BLESS:-}" ]; then
    cp "$target/api.txt" "$here/api.txt"
elif ! diff -U0 "$here/api.txt" "$target/api.txt"; then
    echo "The public API has changed. Keep every released item and signature, and make new items pub(crate)." >&2
    echo "If the change is deliberate and breaks no program, run: make check-api BLESS=1" >&2
    exit 1
fi
