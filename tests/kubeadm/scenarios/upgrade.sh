# shellcheck shell=bash disable=SC2154 # suite.sh defines the shared variables
# docs/kubeadm.md, "Upgrade": first Bramble's image, then Kubernetes. The old image is the same build under an earlier tag.

old_tag=${bramble_tag%-bramble.*}-bramble.0.0.1

destroy_cluster
create_node pi1 "$OLD_KUBERNETES_VERSION"
load_bramble_image pi1
on pi1 ctr -n k8s.io images tag "$bramble_image" "$bramble_repository/etcd:$old_tag"
kubeadm_init "$(block kubeadm imageTag: | sed "s/$bramble_tag/$old_tag/")"
create_objects before-upgrade
before=$(objects)

set_image pi1 "$manifest" "$bramble_image"
await "the new image runs" runs_image pi1 "$bramble_image"
await_api pi1
edit_kubeadm_config "s/imageTag: $old_tag/imageTag: $bramble_tag/"
expect_objects "$before"

install_kubernetes pi1 "$KUBERNETES_VERSION"
# The cluster has no CoreDNS, and a busy machine misses the 15 s that kubeadm allows for its test Job.
on pi1 kubeadm upgrade apply --yes "v$KUBERNETES_VERSION" --ignore-preflight-errors CoreDNSUnsupportedPlugins,CoreDNSMigration,CreateJob
old_processes=$(on pi1 pgrep -d, -x 'etcd|kube-apiserver')
on pi1 systemctl restart kubelet
# The new kubelet computes other hashes for the static Pods, and so replaces them.
await "the new kubelet has stopped the old Pods" on pi1 sh -c "! ps -p $old_processes"
await "kubelet is upgraded" kubectl wait node/pi1 --timeout 10s --for "jsonpath={.status.nodeInfo.kubeletVersion}=v$KUBERNETES_VERSION"
await "the store's probes pass" runs_image pi1 "$bramble_image"
await_api pi1
expect "the API server is upgraded" "$(kubectl version)" "^Server Version: v$KUBERNETES_VERSION"
expect_modern_flags pi1
expect_objects "$before"
start_pod after-upgrade

copy=$(on pi1 sh -c 'ls -d /etc/kubernetes/tmp/kubeadm-backup-etcd-*/etcd')
check "kubeadm's copy of the live data directory is intact" bramble verify --data-dir "$copy"
destroy_cluster
