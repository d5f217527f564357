#!/usr/bin/env bash
# Runs release stages side by side, each as soon as its binaries exist and the machine has room. `make release-check` calls this.
# Usage: run.sh [STAGE...]. The logs stay in target/logs/release.
#
# `switch` and `kube` start first, while the release binaries are built at idle priority, x86-64 before ARM. Every other stage
# starts once its binaries exist, and at most two stages run at a time. `system`, and the test of `kube` that stalls disks, run
# alone beside that build. A failure stops only the stages that need its output, and nothing is retried. The run ends by printing
# the logs, failed ones last, and then each result and time. A missing prerequisite is a failure.
#
# If no selected stage needs an ARM binary, target/dist may be left with only the x86-64 packages, and the run says so.
set -euo pipefail

root=$(realpath "$(dirname "$0")/../..")
# shellcheck source=tests/jobs.sh
. "$root/tests/jobs.sh"
log_prefix=${LOG_DIR:-$root/target/logs}/release/

# A slot is about one lab or control plane. A step without a slot gets only idle CPU time.
SLOTS=5
# Each row has a step, its slots, the steps that it needs, and its target if that is not release-check-STEP. Earlier rows start first.
STEPS=(
    # The builds that several stages share. Within those stages, they would overwrite each other's files.
    'native    0 -                       dist-native'
    'arm       0 native                  dist-arm'
    'tests     3 -                       release-test-builds'
    'oracles   2 -                       release-oracles'
    # This test requires that no request fails beside a stalled disk, so it runs alone.
    'stall     5 tests,oracles           kube-stall'
    'sources   2 oracles                 oracle-sources'
    'switch    3 tests,sources'
    'manual    3 tests,sources'
    'kube      2 tests,oracles'
    'released  2 tests,oracles           last-package'
    'boards    2 arm'
    'suites    3 native,tests,sources'
    'new-card  3 native,released'
    'package   2 native,oracles'
    'lab       2 native,released'
    'host      2 arm,tests,oracles'
    'dist      1 arm'
    # The counts of instructions and system calls need a quiet machine.
    'system    5 native,tests,oracles'
)
# A stage that runs alone makes these prerequisites itself.
MADE_BY_OTHER_STEPS=(dist switch-package kube-stall)

order=()
declare -A slots=() needs=() target=() is_wanted=()
for row in "${STEPS[@]}"; do
    read -r step count list goal <<<"$row"
    order+=("$step")
    slots[$step]=$count
    needs[$step]=${list//,/ }
    [ "$list" != - ] || needs[$step]=
    target[$step]=${goal:-release-check-$step}
done

# Selects a step, and those that it needs.
want() {
    local need
    is_wanted[$1]=1
    for need in ${needs[$1]}; do
        want "$need"
    done
}

# shellcheck disable=SC2317 # start_job calls it
make_step() {
    local flags=()
    [ "${target[$1]}" != "release-check-$1" ] || flags=("${MADE_BY_OTHER_STEPS[@]/#/--assume-old=}")
    nice -n $((slots[$1] ? 0 : 19)) "${MAKE:-make}" --no-print-directory "${flags[@]}" "${target[$1]}"
}

can_start() {
    local other used=0
    [[ -n ${is_wanted[$1]:-} && -z ${job_pid[$1]:-}${job_status[$1]:-} ]] || return 1
    for other in ${needs[$1]}; do
        [ "${job_status[$other]:-}" = 0 ] || return 1
    done
    for other in "${!job_pid[@]}"; do
        used=$((used + slots[$other]))
    done
    ((used + slots[$1] <= SLOTS))
}

(($#)) || { echo "no release stage is selected" && exit; }
for stage; do
    [ "${target[$stage]:-}" = "release-check-$stage" ] || { echo "unknown release stage: $stage" >&2 && exit 2; }
    want "$stage"
done
[ -z "${is_wanted[kube]:-}" ] || want stall
echo "release stages: $*"

mkdir -p "$log_prefix"
started=()
while :; do
    for step in "${order[@]}"; do
        if can_start "$step"; then
            start_job "$step" make_step "$step"
            started+=("$step")
        fi
    done
    ((${#job_pid[@]})) || break
    await_any_job
done

status=0
finish "${started[@]}" || status=1
for step in "${order[@]}"; do
    if [[ -n ${is_wanted[$step]:-} && -z ${job_status[$step]:-} ]]; then
        echo "NOT RUN: $step, which needs: ${needs[$step]}"
        status=1
    fi
done
if [[ -n ${is_wanted[native]:-} && -z ${is_wanted[arm]:-} ]]; then
    echo "target/dist now has only this machine's packages: run make dist before you publish it"
fi
echo "the release check has ended after $SECONDS s"
exit $status
