#!/bin/bash
# Follows the quick start on this machine, undoes a deletion, and leaves. It installs software, so use a disposable machine.
# Usage, as a user with sudo: quick-start.sh DIST k3s-first|bramble-first K3S_INSTALLER...
#
# DIST is the output of `make dist`. The machine needs a disk at /mnt/usb. NO_KUBELET=1 omits the checks of the
# node and its pods, for a stand-in that runs neither.
set -euo pipefail

fail() {
    echo "quick-start.sh: $*" >&2
    exit 1
}

kubectl() {
    sudo k3s kubectl "$@"
}

eventually() {
    local end=$((SECONDS + 300))
    until "$@" >/dev/null; do
        ((SECONDS < end)) || fail "timed out waiting for: $*"
        sleep 2
    done
}

# create NAME: writes a ConfigMap that every later check expects.
create() {
    eventually kubectl get namespace default
    kubectl create configmap "$1" --from-literal="name=$1"
    kubectl label configmap "$1" quick-start=yes
    expected=$(objects)
    [[ $expected == *"\"$1\""* ]] || fail "the ConfigMap $1 should be listed"
}

objects() {
    kubectl get configmaps -l quick-start -o 'jsonpath={range .items[*]}{.metadata.uid} {.metadata.resourceVersion} {.data}{"\n"}{end}'
}

check_objects() {
    eventually kubectl get --raw /readyz
    [ "$(objects)" = "$expected" ] || fail "every object should keep its contents and its resource version"
}

# A rollout needs the controller manager, the scheduler and the kubelet.
check_pods() {
    [ -z "${NO_KUBELET:-}" ] || return 0
    eventually kubectl wait --for=condition=Ready nodes --all
    eventually kubectl -n kube-system rollout restart deployment/coredns
    kubectl -n kube-system rollout status --timeout=5m deployment/coredns
}

install_and_switch() {
    sh "$dist/install.sh" "$dist"
    sudo bramble k3s switch --yes
}

[[ $# -ge 3 && $2 =~ ^(k3s|bramble)-first$ ]] || fail "usage: quick-start.sh DIST k3s-first|bramble-first K3S_INSTALLER..."
[[ ! -e /var/lib/rancher/k3s && ! -e /usr/bin/bramble ]] || fail "this machine already has k3s or Bramble: use a disposable one"
mountpoint -q /mnt/usb || fail "mount a disk at /mnt/usb"
dist=$1
expected=
set -x

if [ "$2" = k3s-first ]; then
    "${@:3}"
    create on-sqlite
    check_pods
    install_and_switch
else
    install_and_switch
    "${@:3}"
fi
check_objects
create on-bramble
check_pods
eventually sudo bramble k3s status
sudo bramble registry ls
! bramble registry ls || fail "only root should have access to the store"

sudo bramble backup --yes /mnt/usb
sudo bramble snapshot list /mnt/usb
sudo bramble snapshot files /mnt/usb | grep server/token
check_objects

# This object reaches the disk only through the backup log.
kubectl create configmap mistake --from-literal=name=mistake
eventually sudo bramble registry get configmap default/mistake --backup /mnt/usb
kubectl delete configmap mistake
sudo bramble undo configmap mistake --yes
kubectl get configmap mistake
eventually sudo bramble status --check

sudo bramble k3s leave --yes
! systemctl is-active bramble || fail "leaving should stop Bramble"
check_objects
create back-on-sqlite
check_pods
