# shellcheck shell=bash disable=SC2154 # bank.sh sets these variables
# docs/undo.md: one undo returns a namespace with its files, after k3s's provisioner has deleted them, and while it does so.

use_default_cluster
# As in k3s, but a deletion stops halfway for as long as the file `slow` exists.
kubectl -n kube-system create configmap local-path-config \
    --from-literal=config.json="{\"nodePathMap\": [{\"node\": \"pi1\", \"paths\": [\"$storage\"]}]}" \
    --from-literal=helperPod.yaml='{kind: Pod, metadata: {name: helper-pod}, spec: {containers: [{name: helper-pod, image: "localhost/web:1"}]}}' \
    --from-literal=setup="/busybox mkdir -m 777 \$VOL_DIR && /busybox chmod 700 $storage" \
    --from-literal=teardown="/busybox rm \$VOL_DIR/bank.db; while [ -e $storage/slow ]; do /busybox sleep 1; done; /busybox rm -r \$VOL_DIR"
kubectl create -f - <<END
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: local-path, annotations: {defaultVolumeType: local}}
provisioner: rancher.io/local-path
volumeBindingMode: WaitForFirstConsumer
END
# Without kube-proxy, it could not reach the API server from a Pod.
on pi1 sh -c '/opt/run/local-path-provisioner start --namespace kube-system --service-account-name default \
    >/var/log/provisioner.log 2>&1 & echo $! >/run/provisioner.pid'
create_bank
on pi1 touch "$volume/ledger"
save_bank

kubectl delete namespace bank --timeout=5m
kubectl wait --for=delete --timeout=5m "$pv"
check "the provisioner has deleted the files" on pi1 test ! -e "$volume"
output=$(bramble undo -n bank --yes)
expect_bank_back "$output"

on pi1 touch "$storage/slow"
kubectl delete namespace bank --timeout=5m
await "the provisioner has deleted one file" on pi1 test ! -e "$volume/bank.db"
bramble undo -n bank --yes >"$work/undo.log" &
undo=$!
await "the namespace is back" kubectl get namespace bank
check "the provisioner is still deleting" on pi1 test -e "$volume/ledger"
on pi1 rm "$storage/slow"
wait $undo || fail "the undo should succeed: $(cat "$work/undo.log")"
refute "undo does not advise a patch that comes too late" "$(cat "$work/undo.log")" 'kubectl patch'
expect_bank_back "$(cat "$work/undo.log")"
check "the other file is back too" on pi1 test -e "$volume/ledger"

on pi1 pkill --pidfile /run/provisioner.pid
kubectl patch "$pv" -p '{"metadata": {"finalizers": null}}'
kubectl -n kube-system delete configmap/local-path-config storageclass/local-path
remove_bank
