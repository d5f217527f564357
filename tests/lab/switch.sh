#!/usr/bin/env bash
# Takes a k3s.service of real kine or etcd, and kube-apiserver, to Bramble and back, under real systemd.
# Usage, as root: switch.sh PACKAGE.deb [SCENARIO...]. Each scenario starts with a new card. The default is all that lose no card.
# EXCEPT lists scenarios to leave out of that default. With JOBS above 1, that many run at a time, each in a lab of its own and
# with a log in target/logs/switch.
#
# For the kill-* scenarios, the package's binary must be linked dynamically, so that a preloaded library can kill it at each step.
# For those that lose cards, RELEASED_DEB names the last release's package, and WEED the program of SeaweedFS.
# ETCD_BIN names the directory of etcd, etcd36, etcdctl, etcdutl and kine, and KUBE_BIN that of Kubernetes's programs.
#
# The stand-in for k3s runs kine or etcd where k3s would, and kube-apiserver. The scenarios:
# - `quick-start`: The script of the GitHub workflow for real k3s: the installer, the switch, backups, an undone deletion and
#   `leave`, with k3s installed first and last.
# - `checklist`: The commands of the checklist for a real Pi.
# - `undo`, `undo-kills`: Under real controllers, `N=3` mistakes that `SEED=` selects are undone after 0 to 60 s, or the undo is
#   killed at each of four steps. One node is off, one Deployment is paused and one stuck in a rollout, and a GitOps controller
#   creates what is missing. Exit code 0 must mean that all Pods exist. After another restart, every object must be back, except a
#   volume that is also lost without an undo. The `kube` suite runs both with an election.
# - `sqlite`, `etcd`: To Bramble, to SQLite and to Bramble again. Every object keeps its resource version, a watch sees each change
#   once, kube-apiserver compacts, and the old files are unchanged.
# - `from-etcd`: The first switch of `etcd`, which needs no kine.
# - `fresh`, `bloated`, `refusals`: No k3s yet; a history above the quota; other datastores and roles, overriding settings, and full
#   disks.
# - `rollback-sqlite`, `rollback-etcd`: k3s exits on Bramble, or accepts writes without becoming ready.
# - `kill-*`: A kill at each sync, rename, removal and change of a service, in a switch from etcd or during a rollback. Before half of
#   the reruns, k3s starts and writes. These run without kube-apiserver. The board simulator has the kills of a switch from SQLite.
# - `servers-etcd36`: Three servers with 100 MB go to Bramble and back while a client writes, with the checks of `etcd`.
#   `etcdutl` stands in for k3s's restore.
# - `servers-etcd37`: The same way there and back, with little data and without kube-apiserver.
# - `servers-failures`, `servers-power-cuts`, `servers-by-hand`, `servers-dead-board`: Refusals and each way back; all machines are
#   killed as each step begins, which keeps unsynced writes; the routes without ssh and without one board. These run without
#   kube-apiserver.
# - `manual`: The code blocks of the manual (tasks/manual.sh).
#
# tasks/cards.sh and tasks/releases.sh describe the scenarios that lose cards.
set -Eeuo pipefail

here=$(dirname "$(realpath "$0")")
etcd_bin=$(realpath -m "${ETCD_BIN:-$here/../oracle/bin}")
kube_bin=$(realpath -m "${KUBE_BIN:-$here/../oracle/bin}")
# Long scenarios come first, so that concurrent labs end at about the same time.
all=(manual rollback-sqlite rollback-etcd kill-etcd kill-rollback-sqlite kill-rollback-etcd
    servers-etcd36 servers-power-cuts servers-failures sqlite etcd quick-start
    undo undo-kills servers-dead-board servers-by-hand checklist from-etcd servers-etcd37 refusals fresh bloated)
losses=(encrypted-loss only-card card-with-bucket card-with-volumes rolled-back-card one-card-of-three all-cards)
# shellcheck source=package/container.sh
. "$here/../../package/container.sh"
# shellcheck source=tests/lab/owner.sh
. "$here/owner.sh"
# shellcheck source=tests/lab/checks.sh
. "$here/checks.sh"
# shellcheck source=tests/lab/bucket.sh
. "$here/bucket.sh"
# shellcheck source=tests/lab/configuration.sh
. "$here/configuration.sh"
# shellcheck source=tests/lab/leaks.sh
. "$here/leaks.sh"
# shellcheck source=tests/lab/tasks/switch.sh
. "$here/tasks/switch.sh"
# shellcheck source=tests/lab/tasks/servers.sh
. "$here/tasks/servers.sh"
# shellcheck source=tests/lab/tasks/cards.sh
. "$here/tasks/cards.sh"
# shellcheck source=tests/lab/tasks/releases.sh
. "$here/tasks/releases.sh"
# shellcheck source=tests/lab/tasks/manual.sh
. "$here/tasks/manual.sh"
# shellcheck source=tests/lab/tasks/undo.sh
. "$here/tasks/undo.sh"

# One certificate serves the embedded etcd, its clients and kube-apiserver.
create_pki() (
    mkdir "$box/pki"
    cd "$box/pki"
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=ca -keyout ca.key -out ca.crt
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=node -CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE \
        -addext subjectAltName=IP:127.0.0.1,IP:10.77.1.11,IP:10.77.1.12,IP:10.77.1.13 \
        -addext extendedKeyUsage=serverAuth,clientAuth -keyout node.key -out node.crt
)

[ -f "${1:-}" ] || fail "usage: switch.sh PACKAGE.deb [SCENARIO...], with scenarios from: ${all[*]} ${losses[*]}"
scenarios=("${@:2}")
if ((${#scenarios[@]} == 0)); then
    for scenario in "${all[@]}"; do
        [[ " ${EXCEPT:-} " == *" $scenario "* ]] || scenarios+=("$scenario")
    done
fi
oracles=(etcd etcdctl etcdutl)
kubernetes=(kube-apiserver kubectl)
for scenario in "${scenarios[@]}"; do
    [[ " ${all[*]} ${losses[*]} " == *" $scenario "* ]] || fail "unknown scenario: $scenario"
    case $scenario in
    manual | undo*) kubernetes+=(kube-controller-manager kube-scheduler) ;;
    from-etcd | servers-etcd37 | encrypted-loss) ;;
    *card*)
        [ -f "${RELEASED_DEB:-}" ] || fail "$scenario needs the last release's package: set RELEASED_DEB"
        [[ $scenario =~ ^(only-card|card-with-volumes|rolled-back-card)$ ]] || command -v "${WEED:-weed}" >/dev/null || fail "$scenario needs SeaweedFS: install it, or set WEED"
        ;;
    servers-*) oracles+=(etcd36) ;;
    *) oracles+=(kine) ;;
    esac
done
((EUID == 0)) || fail "this suite needs root"
for tool in mmdebstrap systemd-nspawn jq openssl cc curl "${oracles[@]/#/$etcd_bin/}" "${kubernetes[@]/#/$kube_bin/}"; do
    command -v "$tool" >/dev/null || fail "this suite needs $tool"
done
# With HOLD=1, a failure must reach the terminal at once. The scenarios that need RELEASED_DEB cannot share a machine (bucket.sh).
if [[ ${JOBS:-1} != 1 && ${#scenarios[@]} != 1 && -z ${HOLD:-}${RELEASED_DEB:-} ]]; then
    # shellcheck source=tests/jobs.sh
    . "$here/../jobs.sh"
    log_prefix=${LOG_DIR:-$(realpath "$here/../..")/target/logs}/switch/
    mkdir -p "$log_prefix"
    for scenario in "${scenarios[@]}"; do
        queue_job "$JOBS" "$scenario" "$0" "$1" "$scenario"
    done
    finish "${scenarios[@]}"
    exit
fi
isolate "$@"
trap '((BASH_SUBSHELL)) || fail "${BASH_SOURCE[0]}:$LINENO: $BASH_COMMAND"' ERR

create_pki 2>/dev/null
cc -std=c23 -shared -fPIC -o "$box/interrupt.so" "$here/../support/interrupt.c"
package=current
nspawn_flags=(--bind-ro="$(realpath "$1"):/lab/current.deb" --bind-ro="$here/guest:/lab/guest" --bind-ro="$etcd_bin:/lab/etcd"
    --bind-ro="$kube_bin:/lab/kube" --bind-ro="$box/pki:/lab/pki" --bind-ro="$box/interrupt.so:/lab/interrupt.so")
[ -z "${RELEASED_DEB:-}" ] || nspawn_flags+=(--bind-ro="$(realpath "$RELEASED_DEB"):/lab/released.deb")
for scenario in "${scenarios[@]}"; do
    echo "=== $scenario"
    # The servers of the last scenario would take a new pi1 for their member.
    switch_off "${!init_pid[@]}"
    after_step=:
    "scenario_${scenario//-/_}"
    echo "=== passed: $scenario, at $SECONDS s"
done
