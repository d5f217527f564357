# shellcheck shell=bash
# docs/kubeadm.md, "Restore a snapshot". kubelet keeps running, and has seen revisions that the snapshot lacks.

has_at_most_web_servers() {
    [ "$(on pi1 pgrep -c -f '^/busybox httpd')" -le "$1" ]
}

use_default_cluster
create_objects before-backup
before=$(objects)
servers=$(on pi1 pgrep -c -f '^/busybox httpd' || true)
bramble snapshot save backup.db
create_objects after-backup
kubectl run too-late --image localhost/web:1
await "the Pod answers" serves too-late
last_revision=$(revision)

follow pi1 kubeadm --bump-revision
await_api pi1
check "the revision has not gone back" test "$(revision)" -gt "$last_revision"
expect_objects "$before"
await "kubelet has stopped the Pod that the snapshot lacks" has_at_most_web_servers "$servers"
ok "kubelet has stopped the Pod that the snapshot lacks"
start_pod after-restore
