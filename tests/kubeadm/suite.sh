#!/usr/bin/env bash
# Runs the scenarios, as pid 1 of the namespaces that run.sh has created. Usage: suite.sh RUN SCENARIO...
# Passed checks go to the terminal. The output of all commands goes to a transcript, whose end is shown after a failure.
set -euo pipefail
shopt -s inherit_errexit

if [ $$ != 1 ]; then
    echo "suite.sh runs only in its own namespaces: use run.sh" >&2
    exit 2
fi
here=$(dirname "$(realpath "$0")")
repo=$(realpath "$here/../..")
work=$1
shift
exec 3>&1 &>>"$work/transcript.log"

ok() {
    printf '%4d s  ok: %s\n' $SECONDS "$1" | tee -a "$work/transcript.log" >&3
}

fail() {
    echo "FAILED: $1" >&2
    exit 1
}

# expect WHAT TEXT PATTERN, refute WHAT TEXT PATTERN: a line of the text matches the extended regular expression, or none does.
expect() {
    grep -Eq -e "$3" <<<"$2" || fail "$1: expected /$3/ in:"$'\n'"$2"
    ok "$1"
}

refute() {
    local status=0
    grep -E -e "$3" <<<"$2" || status=$?
    ((status == 1)) || fail "$1: found /$3/, or the pattern is invalid"
    ok "$1"
}

# check WHAT COMMAND...
check() {
    "${@:2}" || fail "$1: ${*:2}"
    ok "$1"
}

# await WHAT COMMAND...: repeats the command for up to five minutes. kubelet's restarts back off, so some waits take one.
await() {
    local deadline=$((SECONDS + 300))
    local pause=0.2
    local output
    until output=$("${@:2}" 2>&1); do
        ((SECONDS < deadline)) || fail "timed out waiting until $1: $output"
        sleep $pause
        pause=1
    done
}

report_failure() {
    local logs=$work/../failure
    local node
    # Otherwise pid 1 could not exit while a card is stalled.
    lift_io_limits "$(awk '$1 == "blkio" { print $4 }' "$work/cgroups")" || true
    tail -n 40 "$work/transcript.log" >&3
    rm -rf "$logs"
    mkdir "$logs"
    cp "$work/transcript.log" "$logs"
    for node in "${!node_pid[@]}"; do
        cp -r "$(disk "$node")/var/log" "$logs/$node" || true
    done
    echo "FAILED: scenario ${scenario:-}; the logs are in $(realpath "$logs")" >&3
    if [ -n "${HOLD:-}" ]; then
        echo "The nodes keep running. Enter one with: nsenter --all --target \$(pgrep --oldest --exact kubelet)" >&3
        sleep infinity
    fi
}

# shellcheck source=tests/kubeadm/cgroups.sh
. "$here/cgroups.sh"
# shellcheck source=tests/kubeadm/node.sh
. "$here/node.sh"
trap '[ $? = 0 ] || report_failure' EXIT
# shellcheck source=tests/kubeadm/manual.sh
. "$here/manual.sh"
# shellcheck source=tests/kubeadm/cluster.sh
. "$here/cluster.sh"
# shellcheck source=tests/kubeadm/bank.sh
. "$here/bank.sh"

ip link add br0 up type bridge
for scenario; do
    echo "$scenario" | tee -a "$work/transcript.log" >&3
    # shellcheck source=/dev/null
    . "$here/scenarios/$scenario.sh"
done
ok "passed: $*"
