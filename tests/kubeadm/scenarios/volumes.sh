# shellcheck shell=bash disable=SC2154 # bank.sh sets these variables
# docs/undo.md: one undo returns a deleted namespace with the files of its `local` volume, which were saved while a Pod wrote to them.
# This scenario imitates the provisioner, which takes minutes to build. `provisioner` has the real one.

use_default_cluster
on pi1 mkdir -p -m 777 "$storage/pvc-1_bank_data"
kubectl create -f - <<END
apiVersion: v1
kind: PersistentVolume
metadata: {name: pvc-1, annotations: {pv.kubernetes.io/provisioned-by: rancher.io/local-path}}
spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], persistentVolumeReclaimPolicy: Delete, local: {path: $storage/pvc-1_bank_data},
       storageClassName: local-path,
       nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [pi1]}]}]}}}
END
create_bank
save_bank

kubectl delete namespace bank --timeout=5m
kubectl wait --for='jsonpath={.status.phase}=Released' --timeout=5m "$pv"
on pi1 rm -r "$volume"
kubectl delete "$pv"
output=$(bramble undo -n bank --yes)
expect_bank_back "$output"
remove_bank
