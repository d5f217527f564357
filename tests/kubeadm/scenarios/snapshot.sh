# shellcheck shell=bash disable=SC2154 # suite.sh defines the shared variables
# docs/kubeadm.md: a snapshot that is saved in the pod outlives the container.

has_replaced() {
    local pid
    pid=$(on pi1 pgrep -x etcd) && [ "$pid" != "$1" ] && runs_bramble pi1
}

use_default_cluster
await "the store's probes pass" runs_image pi1 "$bramble_image"
check "the manual's commands work in the pod" follow pi1 kubeadm 'exec etcd-pi1'
check "the pod has /tmp" kubectl -n kube-system exec etcd-pi1 -- etcdctl snapshot save /tmp/scratch.db

killed=$(on pi1 pgrep -x etcd)
on pi1 kill -9 "$killed"
await "kubelet has started a new container" has_replaced "$killed"
on pi1 mv /var/lib/etcd/backup.db /root/from-pod.db
expect "the snapshot has survived on the node" "$(bramble registry ls --backup from-pod.db)" '^namespaces '
expect "a killed container is not taken for a power cut" "$(metrics pi1)" '^bramble_wal_tail_suspect 0$'
await_api pi1
