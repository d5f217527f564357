#!/bin/sh
# Compares the crate's public API, with hidden items and signatures, against api.txt. BLESS=1 rewrites that file instead.
set -eu

here=$(cd "$(dirname "$0")" && pwd)
cd "$here/../../.."
target=${CARGO_TARGET_DIR:-$PWD/target}
export API_DIR="$target/doc"

# These selections get the dependencies' features of `make check`. Two of the crates have one name, so they need a run each.
for others in bramble 'bramble-co*'; do
    RUSTDOC=$here/rustdoc.sh RUSTDOCFLAGS="-Z unstable-options --output-format json --document-hidden-items --cap-lints allow" \
        cargo doc --locked --workspace --exclude "$others" --lib --examples --no-deps
done
cargo run --quiet --locked --manifest-path "$here/lister/Cargo.toml" --target-dir "$target/list-api" -- \
    "$API_DIR/merged.api" "$API_DIR/bramble-core.api" "$API_DIR/bramble-commands.api" "$API_DIR/bramble.api" >"$target/api.txt"

if [ -n "${BLESS:-}" ]; then
    cp "$target/api.txt" "$here/api.txt"
elif ! diff -U0 "$here/api.txt" "$target/api.txt"; then
    echo "The public API has changed. Keep every released item and signature, and export nothing new: see src/core/lib.rs." >&2
    echo "If the change is deliberate and breaks no program, run: make check-api BLESS=1" >&2
    exit 1
fi
