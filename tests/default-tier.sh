#!/usr/bin/env bash
# Cargo's runner (.cargo/config.toml). Unless the arguments select tests, it leaves out the system tests and those of slow-tests.txt.
# Usage: default-tier.sh PROGRAM [ARGUMENT...]
#
# To time each test, run this in tests/, with the path that `cargo test --no-run` prints:
#   RUSTC_BOOTSTRAP=1 ../PATH -Z unstable-options --report-time --skip ::system_
set -eu
here=$(dirname "$0")

# `cargo run` uses the runner too, but only the names of tests and benchmarks end with a hash.
[[ $1 =~ -[0-9a-f]{16}$ ]] || exec "$@"
previous=
for argument in "${@:2}"; do
    case $argument in
    --ignored | --include-ignored | --skip* | --bench) exec "$@" ;;
    -*) ;;
    *) [[ $previous =~ ^(--test-threads|--color|--format|-Z)$ ]] || exec "$@" ;;
    esac
    previous=$argument
done

mapfile -t skips < <(sed -n 's/^[a-z]/--skip=&/p' "$here/slow-tests.txt")
# With DEFAULT_TIER set, a test fails if it asks for a program that needs Go.
export DEFAULT_TIER=1
# These tests mostly wait. With six at a time, two cores are idle for a quarter of the run.
export RUST_TEST_THREADS=${THREADS:-${RUST_TEST_THREADS:-10}}
exec "$here/time-limit.sh" "${TEST_TIMEOUT:-300}" "$@" --skip=::system_ "${skips[@]}"
