#!/usr/bin/env bash
# Runs Bramble's image under real kubeadm, kubelet and containerd, with the steps of the manual.
# Usage, as root: run.sh STATIC_BINARY [SCENARIO...]. The scenarios are in scenarios/, and the default is all but `wear`.
#
# The nodes run in private namespaces and cgroups, without a route out. Downloads stay in target/kubeadm, and so do the logs of a
# failed run. With HOLD=1, a failed run keeps its nodes until it is interrupted.
#
# The script packs the image as `make dist` does. Where the manual has a code block for a step, the suite runs that block. The
# scenarios:
# - `init`: kubeadm writes no flag of etcd 3.5, the probes pass, and `sudo bramble` finds the certificates.
# - `objects`: The manual's `registry` commands with a running Pod; `registry get` equals `kubectl get`.
# - `undo`: Pods run again after an undo, also of a namespace whose Pods are still ending, and read their retained volume; the
#   recipes that protect volumes and revert an edit.
# - `volumes`: The volumes' job saves a database while a Pod writes to it, and one undo returns its deleted namespace with the files.
# - `provisioner`: The same with k3s's real local-path-provisioner, also while that is still deleting the files.
# - `snapshot`: A snapshot that is saved in the pod outlives the container; a killed container does not count as a power cut.
# - `power-cut`: After a reboot without a shutdown, objects are unchanged, revisions are skipped, and Pods run again.
# - `restore`: A restore under a running kubelet, which must stop the Pod that the snapshot lacks.
# - `join`: A second node joins, is reset, leaves no data, and joins again.
# - `repair`: The first of three members, whose flags name only itself, heals from a damaged WAL under a new id, and then from a
#   damaged checkpoint under the same id.
# - `bad-card`: The first of three nodes keeps its API server, elections and containers while its card stalls with reads or is full,
#   as a follower and as the leader.
# - `switch`, `switch-three`: One and three nodes change from etcd 3.7 to Bramble and back.
# - `upgrade`: A new image tag, then `kubeadm upgrade` from 1.33.4 to 1.34.3; kubeadm's copy of the data directory is intact.
# - `wear`: Runs only if it is named, and measures what the whole node writes.
#
# Kubernetes comes from conda-forge, and containerd, runc and the CNI bridge plugin from Debian; they are unpacked, not installed.
# Scripts stand in for systemd and `sudo`. There is no CoreDNS or kube-proxy, and Pods on different nodes cannot reach each other.
# The power cut kills every process and changes the boot id, but keeps the page cache; the `power-cut` suite covers lost writes.
set -euo pipefail

here=$(dirname "$(realpath "$0")")
repo=$(realpath "$here/../..")
cache=$(realpath -m "${CARGO_TARGET_DIR:-$repo/target}/kubeadm")
default_scenarios=(init objects undo volumes provisioner snapshot power-cut restore join repair bad-card switch switch-three upgrade)
all_scenarios=("${default_scenarios[@]}" wear)
# shellcheck source=tests/kubeadm/cgroups.sh
. "$here/cgroups.sh"
# shellcheck source=tests/kubeadm/images.sh
. "$here/images.sh"

usage() {
    echo "usage: run.sh STATIC_BINARY [SCENARIO...], with scenarios from: ${all_scenarios[*]}" >&2
    exit 2
}

skip() {
    if [ -n "${CI:-}" ]; then
        echo "a test may not be skipped in CI: $1" >&2
        exit 1
    fi
    echo "SKIPPED kubeadm: $1" | tee -a "${SKIP_LOG:-/dev/null}" >&2
    exit 0
}

check_prerequisites() {
    local tool
    [ "$(id -u)" = 0 ] || skip "needs root"
    [ "$(uname -m)" = x86_64 ] || skip "needs an x86-64 machine"
    [ -d /sys/fs/cgroup/freezer ] || skip "needs cgroup v1"
    [ -L /bin ] || skip "needs a merged /usr"
    for tool in apt-get curl ip jq micromamba pgrep restic sqlite3; do
        command -v $tool >/dev/null || skip "needs $tool"
    done
    unshare --pid --net --mount --cgroup --fork true 2>/dev/null || skip "needs permission to create namespaces"
}

# Removes the cgroups and the files of a run whose processes have been killed. $1 is the run's directory.
remove_run() {
    [ ! -f "$1/cgroups" ] || remove_cgroups "$1" ""
    rm -rf --one-file-system "$1"
}

# A run that got SIGKILL has left no process, but it has left its files and empty cgroups.
remove_abandoned_runs() {
    local dir
    for dir in "$cache"/run.*; do
        if [ -d "$dir" ] && flock --nonblock "$dir" true; then
            remove_run "$dir"
        fi
    done
}

clean_up() {
    trap '' HUP INT TERM
    if [ -n "$(jobs -pr)" ]; then
        kill -9 %%
        wait 2>/dev/null
    fi
    remove_run "$work"
}

[ -f "${1:-}" ] || usage
binary=$(realpath "$1")
shift
[ $# -gt 0 ] || set -- "${default_scenarios[@]}"
for scenario; do
    [[ " ${all_scenarios[*]} " == *" $scenario "* ]] || usage
done
check_prerequisites

mkdir -p "$cache"
exec {cache_lock}<"$cache"
flock "$cache_lock"
remove_abandoned_runs
work=$(mktemp -d "$cache/run.XXXXXX")
trap clean_up EXIT
trap 'exit 1' HUP INT TERM
exec {run_lock}<"$work"
flock "$run_lock"
prepare_images "$binary" "$@"
exec {cache_lock}<&-
echo "ok: the programs and images are ready after $SECONDS s"

# The suite is pid 1 of a namespace that contains the nodes. When it or this script ends, the kernel kills them all.
list_cgroups "$work" >"$work/cgroups"
setpriv --pdeathsig KILL unshare --pid --net --mount-proc --fork --kill-child "$here/suite.sh" "$work" "$@" &
wait $!
