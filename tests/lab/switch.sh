#!/usr/bin/env bash
# Takes a k3s.service of real kine or etcd, and kube-apiserver, to Bramble and back, under real systemd.
# Usage, as root: switch.sh PACKAGE.deb [SCENARIO...]. Each scenario starts with a new card. The default is all that lose no card.
# EXCEPT lists scenarios to leave out of that default. With JOBS above 1, that many run at a time, each in a lab of its own and
# with a log in target/logs/switch.
#
# For the kill-* scenarios, the package's binary must be linked dynamically, so that a preloaded library can kill it at each step.
# For those that lose cards, RELEASED_DEB names the last release's package, and WEED the program of SeaweedFS.
# ETCD_BIN names the directory of etcd, etcd35, etcd36, etcdctl, etcdutl and kine, and KUBE_BIN that of Kubernetes's programs.
set -Eeuo pipefail

here=$(dirname "$(realpath "$0")")
etcd_bin=$(realpath -m "${ETCD_BIN:-$here/../oracle/bin}")
kube_bin=$(realpath -m "${KUBE_BIN:-$here/../oracle/bin}")
# Long scenarios come first, so that concurrent labs end at about the same time.
all=(kill-sqlite manual rollback-sqlite rollback-etcd kill-etcd kill-rollback-sqlite kill-rollback-etcd
    servers-etcd35 servers-etcd36 servers-power-cuts servers-failures sqlite etcd quick-start
    undo undo-kills servers-dead-board servers-by-hand checklist from-etcd servers-etcd37 refusals fresh bloated)
losses=(encrypted-loss only-card card-with-volumes one-card-of-three all-cards)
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
        [[ $scenario == only-card || $scenario == card-with-volumes ]] || command -v "${WEED:-weed}" >/dev/null || fail "$scenario needs SeaweedFS: install it, or set WEED"
        ;;
    servers-etcd35 | servers-power-cuts) oracles+=(etcd35) ;;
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
cc -shared -fPIC -o "$box/interrupt.so" "$here/../support/interrupt.c"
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
