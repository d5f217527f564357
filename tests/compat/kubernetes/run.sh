#!/usr/bin/env bash
# A runner for Cargo that gives each selected test a process and a log of its own, and runs JOBS of them at a time.
# Usage: run.sh TEST_BINARY [FLAG | FILTER]... The logs stay in target/logs/kube.
set -euo pipefail

root=$(realpath "$(dirname "$0")/../../..")
# shellcheck source=tests/jobs.sh
. "$root/tests/jobs.sh"
log_prefix=${LOG_DIR:-$root/target/logs}/kube/
# The tests with these words in their names start first, because they take longest.
longest=(chart_returns_from_the_log chart_returns deletions_in_progress rounds:: control_plane_runs longest_backoff runaway::)

# run_test BINARY NAME
run_test() {
    local command=("$1" --include-ignored --nocapture --test-threads=1 --exact "$2")
    # Two processes could pick the same free port. Only the tests in `objects` may have to download Go modules.
    if [[ $EUID == 0 && $2 != *::objects::* ]]; then
        command=(unshare --net sh -c 'ip link set lo up && exec "$@"' sh "${command[@]}")
    fi
    # The test names its cgroups after its pid.
    (echo $BASHPID >>"$work/pids" && TMPDIR=$work exec "${command[@]}")
}

volumes() {
    findmnt --list --noheadings --output TARGET | grep -F "$work/" || true
}

# An interrupted test leaves its volumes, cgroups and files. A process that writes to a frozen volume ends only after the thaw.
clean_up() {
    local pid
    trap '' HUP INT TERM
    signal_jobs KILL || true
    volumes | xargs -r -n 1 fsfreeze --unfreeze 2>/dev/null || true
    stop_jobs
    volumes | xargs -r umount --lazy
    while read -r pid; do
        [ -d "/proc/$pid" ] || find /sys/fs/cgroup -depth -type d -name "bramble-*-$pid" -delete 2>/dev/null || true
    done <"$work/pids"
    rm -rf --one-file-system "$work"
}

selected=$("$@" --list --format=terse | sed -n 's/: test$//p')
mapfile -t tests < <(
    for word in "${longest[@]}" ''; do
        grep -F "$word" <<<"$selected" || true
    done | awk 'NF && !seen[$0]++'
)
work=$(realpath "$(mktemp -d)")
: >"$work/pids"
trap clean_up EXIT
mkdir -p "$log_prefix"
for test in "${tests[@]}"; do
    queue_job "${JOBS:-1}" "${test#compat::kubernetes::}" run_test "$1" "$test"
done
finish "${tests[@]#compat::kubernetes::}"
