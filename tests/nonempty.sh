#!/usr/bin/env bash
# Runs `cargo test`, and fails unless a test has run for each name filter. Cargo itself succeeds if a renamed test leaves a selection empty.
# Usage: nonempty.sh cargo test [FLAG...] [-- [FLAG | FILTER]...]. After `--`, only `--skip` may have its value in a separate word.
set -euo pipefail

fail() {
    echo "tests/nonempty.sh: $*" >&2
    exit 1
}

[[ " $* " != *" --no-run "* ]] || exec "$@"
output=$(mktemp)
trap 'rm -f "$output"' EXIT
"$@" | tee "$output"

# The caller has left tests out on purpose, and they may be all that a filter selects.
[ -z "${SKIP:-}" ] || exit 0
grep -aq 'test result: ok\. [1-9]' "$output" || fail "no test has run in: $*"
names=$(LC_ALL=C sed -n '/ \.\.\. ignored/d; s/.*test \([^ ]*\) \(- should panic \)\?\.\.\. .*/\1/p' "$output")
while (($#)) && [ "$1" != -- ]; do
    shift
done
while (($#)); do
    case $1 in
    --skip) shift ;;
    -*) ;;
    *) [[ $names == *"$1"* ]] || fail "no test with $1 in its name has run" ;;
    esac
    shift
done
