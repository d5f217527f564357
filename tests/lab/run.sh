#!/usr/bin/env bash
# Runs an owner's tasks one after another, on boards with real systemd, sshd and sudo, and checks the data and the status after each.
# Usage, as root: run.sh PACKAGE.deb RELEASED.deb [TASK...]. The default is the whole sequence.
#
# With SAVE=DIR, the machines are shut down before each task, and their cards are copied to DIR. With FROM=TASK as well, the run
# resumes from that copy, with the given package. ETCD_BIN names the directory of etcd, etcdctl and etcdutl.
set -Eeuo pipefail

here=$(dirname "$(realpath "$0")")
etcd_bin=$(realpath -m "${ETCD_BIN:-$here/../oracle/bin}")
# The last release builds the first cluster. `refill` returns to one board, which `grow` makes a cluster again.
# `k3s-released` starts over.
sequence=(quick-start grow-released upgrade replace move k3s-rejected
    refill token new-card backups ssd old-ssd reinstall purge
    grow read-only-card client forgotten-disk board-down revoke old-directory
    recover restore-cluster every-card-new laptop-lost purge-member remove-add leave
    k3s-released k3s-close k3s-drop-in k3s-reinstall k3s-playbook k3s-rotation k3s-new-card k3s-agent k3s-purge k3s-ssd k3s-fresh k3s-grow)
# shellcheck source=package/container.sh
. "$here/../../package/container.sh"
# shellcheck source=tests/lab/owner.sh
. "$here/owner.sh"
# shellcheck source=tests/lab/checks.sh
. "$here/checks.sh"
# shellcheck source=tests/lab/tasks/board.sh
. "$here/tasks/board.sh"
# shellcheck source=tests/lab/tasks/cluster.sh
. "$here/tasks/cluster.sh"
# shellcheck source=tests/lab/tasks/k3s.sh
. "$here/tasks/k3s.sh"

usage() {
    echo "$1" >&2
    echo "usage: [SAVE=DIR [FROM=TASK]] run.sh PACKAGE.deb RELEASED.deb [TASK...], with tasks from: ${sequence[*]}" >&2
    exit 2
}

skip() {
    [ -z "${CI:-}" ] || fail "a test may not be skipped in CI: $1"
    echo "SKIPPED lab: $1" | tee -a "${SKIP_LOG:-/dev/null}" >&2
    exit 0
}

check_prerequisites() {
    local tool
    ((EUID == 0)) || skip "needs root"
    for tool in mmdebstrap systemd-nspawn mkfs.ext4 ip jq pgrep ssh-keygen "$etcd_bin"/etcd{,ctl,utl}; do
        command -v "$tool" >/dev/null || skip "needs $tool"
    done
}

# save TASK
save() {
    local running=("${!init_pid[@]}")
    switch_off "${running[@]}"
    declare -p running members package | sed 's/^declare/& -g/' >"$box/state/variables"
    mkdir -p "$SAVE"
    rm -rf "$SAVE/before-$1"
    cp -a --sparse=always "$box/state" "$SAVE/before-$1"
    switch_on "${running[@]}"
    check_data
}

# resume TASK
resume() {
    local board
    cp -a "$SAVE/before-$1/." "$box/state"
    # shellcheck source=/dev/null
    . "$box/state/variables"
    switch_on "${running[@]}"
    for board in "${running[@]}"; do
        install_package "$board"
    done
    check_data
}

[[ -f ${1:-} && -f ${2:-} ]] || usage "two packages are needed"
tasks=("${@:3}")
((${#tasks[@]})) || tasks=("${sequence[@]}")
for task in "${tasks[@]}"; do
    [[ " ${sequence[*]} " == *" $task "* ]] || usage "unknown task: $task"
done
if [ -n "${FROM:-}" ]; then
    [[ -d ${SAVE:-}/before-$FROM && " ${tasks[*]} " == *" $FROM "* ]] || usage "SAVE holds no state to resume at $FROM"
    while [ "${tasks[0]}" != "$FROM" ]; do
        tasks=("${tasks[@]:1}")
    done
fi
check_prerequisites
isolate "$@"
trap '((BASH_SUBSHELL)) || fail "${BASH_SOURCE[0]}:$LINENO: $BASH_COMMAND"' ERR

nspawn_flags=(--bind-ro="$(realpath "$1"):/lab/current.deb" --bind-ro="$(realpath "$2"):/lab/released.deb"
    --bind-ro="$here/guest:/lab/guest" --bind-ro="$etcd_bin:/lab/etcd")
[ -z "${FROM:-}" ] || resume "$FROM"
for task in "${tasks[@]}"; do
    [[ -z ${SAVE:-} || $task == "${tasks[0]}" ]] || save "$task"
    echo "=== $task"
    "task_${task//-/_}"
    check_data
    # The next task starts with writes that no full backup has.
    create_objects "$task" 30
    echo "=== passed: $task, with $(wc -l <"$box/state/objects") objects, at $SECONDS s"
done
