#!/usr/bin/env bash
# Runs an owner's tasks one after another, on boards with real systemd, sshd and sudo, and checks the data and the status after each.
# Usage, as root: run.sh PACKAGE.deb RELEASED.deb [TASK...]. The default is the whole sequence.
#
# With SAVE=DIR, the machines are shut down before each task, and their cards are copied to DIR. With FROM=TASK as well, the run
# resumes from that copy, with the given package. ETCD_BIN names the directory of etcd, etcdctl and etcdutl.
#
# Three boards and a laptop run Debian 12 under `systemd-nspawn`, with real systemd, sshd and sudo, and no route out. One store
# lives through all tasks, starting with the last release's package. After each task, every k3s server and every member must have
# exactly the objects written so far, and every member must be `healthy`. A refused command or a `--dry-run` must leave settings,
# stores and server processes in place. With `HOLD=1`, a failed run keeps its machines until you interrupt it.
#
# The tasks in order, with what the owner does, or does wrong:
# - `quick-start`, `grow-released`: With the last release: sets up backups before k3s has a token, and grows to three boards.
# - `upgrade`, `replace`: Upgrades one board at a time; replaces the founder's card.
# - `move`, `k3s-rejected`: Gets new addresses for all boards; breaks k3s's TLS settings.
# - `refill`, `token`: Restores onto one board, but only after k3s has filled its store and the power has failed; rotates k3s's
#   token.
# - `backups`: Boots without the backup disk.
# - `ssd`, `old-ssd`: Moves the store to an SSD, boots without it, and repeats the move on a new card.
# - `reinstall`, `purge`: Removes the package; purges it with the store on the SSD, and on the card.
# - `grow`, `client`: Grows again, naming the board with the data second; adds an application, and enables auth.
# - `read-only-card`: Starts a member that cannot write its directories, and reads through it.
# - `forgotten-disk`: Replaces the founder's card, and forgets its backup disk.
# - `board-down`: Runs `remove`, `revoke` and `backup` while another board is off.
# - `revoke`, `old-directory`: Revokes a stolen card, then continues with a copy of the directory from before that.
# - `recover`: Recovers on one board, then switches both others on at once.
# - `restore-cluster`, `every-card-new`: Undoes a deletion with `--at`; restores the cluster onto three new cards.
# - `laptop-lost`: Loses the CA's directory.
# - `purge-member`, `remove-add`: Purges, removes and adds a member.
# - `leave`: Moves the data to etcd.
# - `k3s-released` to `k3s-grow`: Starts over with a k3s that the last release has switched from SQLite. Opens and closes the store; loses the
#   drop-in; reinstalls k3s, also with a fixed token and as an agent; rotates a key; purges; moves to an SSD;
#   starts afresh; grows.
# - `ways-in`: Gets a Secret into a new card's store in each documented way. Another user then tries to read it.
#
# A script stands in for k3s: it reads the same settings when it starts, and needs the token that fits the store. A power cut kills
# every process and changes the boot id, but keeps unsynced writes. `SAVE=` reboots the machines between tasks, so confirm a fix
# without it. The machines come from `package/container.sh`, as in the package tests.
#
# SAVE takes about 250 MB for each task. A selection of tasks must include the ones that they build on.
set -Eeuo pipefail

here=$(dirname "$(realpath "$0")")
etcd_bin=$(realpath -m "${ETCD_BIN:-$here/../oracle/bin}")
# The last release builds the first cluster. `refill` returns to one board, which `grow` makes a cluster again.
# `k3s-released` starts over.
sequence=(quick-start grow-released upgrade replace move k3s-rejected
    refill token backups ssd old-ssd reinstall purge
    grow read-only-card client forgotten-disk board-down revoke old-directory
    recover restore-cluster every-card-new laptop-lost purge-member remove-add leave
    k3s-released k3s-close k3s-drop-in k3s-reinstall k3s-playbook k3s-rotation k3s-agent k3s-purge k3s-ssd k3s-fresh k3s-grow
    ways-in)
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
# shellcheck source=tests/lab/tasks/access.sh
. "$here/tasks/access.sh"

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
    await_volumes_job "${!init_pid[@]}"
    check_data
    # The next task starts with writes that no full backup has.
    create_objects "$task" 30
    echo "=== passed: $task, with $(wc -l <"$box/state/objects") objects, at $SECONDS s"
done
