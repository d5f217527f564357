#!/bin/sh
# Compares the crate's public API, with hidden items and signatures, against api.txt. BLESS=1 adds new items to that file.
#
# The list comes from the public-api crate, which reads rustdoc's unstable JSON, so a new compiler may need a new version of it. It
# omits implementations whose type or trait no other program can name.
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

# A changed item counts as removed. Lines can repeat, so `comm` compares them with their multiplicity.
export LC_ALL=C
sort "$target/api.txt" >"$target/api.sorted"
removed=$(sort "$here/api.txt" | comm -23 - "$target/api.sorted")
if [ -n "$removed" ]; then
    echo "$removed"
    echo "These public items were removed or changed, which breaks programs: see $here/mod.rs. BLESS=1 does not accept that." >&2
    echo "If no release has had them, delete their lines from api.txt first." >&2
    exit 1
elif [ -n "${BLESS:-}" ]; then
    cp "$target/api.txt" "$here/api.txt"
elif ! diff -U0 "$here/api.txt" "$target/api.txt"; then
    echo "The public API has grown. Export nothing new by accident: see src/core/lib.rs." >&2
    echo "If the addition is deliberate, run: make check-api BLESS=1" >&2
    exit 1
fi
