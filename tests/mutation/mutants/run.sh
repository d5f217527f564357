#!/bin/sh
# run.sh [ROOM...]: every small change that cargo-mutants can think of in these rooms of the crate, all of them in one build (src/main.rs tells how).
# Half an hour for three rooms on two cores. What no test notices is listed in target/mutants/missed; judged survivors stand in README.md here.
set -euf
cd "$(dirname "$0")/../../.."
source=$PWD
place=${CARGO_TARGET_DIR:-$source/target}/mutants
command -v cargo-mutants >/dev/null || { echo "cargo-mutants is missing: cargo install --locked cargo-mutants"; exit 1; }
rm -rf "$place/tree" && mkdir -p "$place/tree"
git ls-files -z | xargs -0 cp --parents -t "$place/tree"
for room in ${*:-lease wal mvcc}; do
    rooms="${rooms:-} -f src/$room/**"
done
cd "$place/tree"
# shellcheck disable=SC2086 # a list of flags
cargo mutants --list --json $rooms >"$place/list.json"
CARGO_TARGET_DIR=$place/tool exec cargo run --release --manifest-path "$source/tests/mutation/mutants/Cargo.toml" -- "$place"
