# shellcheck shell=bash disable=SC2154 # suite.sh defines the shared variables
# docs/kubeadm.md, "Set up the image".

use_default_cluster
check "kubeadm init has started Bramble" runs_bramble pi1
expect_modern_flags pi1
await "the store's probes pass" runs_image pi1 "$bramble_image"
log=$(kubectl -n kube-system logs etcd-pi1)
refute "Bramble has no warning about kubeadm's flags" "$log" '"flag-name"'
check "sudo bramble finds the certificates" bramble status
expect "the member has kubeadm's name and URL" "$(bramble member list)" "started, pi1, https://$(address pi1):2380"
check "etcdctl finds the certificates in the pod" kubectl -n kube-system exec etcd-pi1 -- etcdctl endpoint health
