# shellcheck shell=bash
# docs/undo.md: after an undo, Pods run again and find the file on their retained volume.

# The manual has k3s's kubectl, which needs sudo. Here sudo would drop KUBECONFIG.
plain_kubectl='s/sudo \(kubectl\|xargs\)/\1/g'

reads_file() {
    [ "$(kubectl -n shop exec "$1" -- /busybox cat /data/file)" = written-before ]
}

use_default_cluster
kubectl create namespace shop
await "the namespace has its service account" kubectl -n shop get serviceaccount default
pod='{containers: [{name: web, image: "localhost/web:1", volumeMounts: [{name: data, mountPath: /data}]}],
      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]}'
kubectl -n shop create -f - <<END
apiVersion: v1
kind: PersistentVolume
metadata: {name: shop}
spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], persistentVolumeReclaimPolicy: Delete,
       hostPath: {path: /var/lib/shop, type: DirectoryOrCreate}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec: {selector: {matchLabels: {app: web}}, template: {metadata: {labels: {app: web}}, spec: $pod}}
---
apiVersion: v1
kind: Pod
metadata: {name: single}
spec: $pod
END
await "the Pod writes a file" kubectl -n shop exec single -- /busybox sh -c 'echo written-before >/data/file'
follow pi1 guide persistentVolumeReclaimPolicy "$plain_kubectl"

kubectl delete namespace shop --timeout=5m
expect "undo lists the namespace" "$(bramble undo </dev/null)" '^a\) .*, namespace shop, '
expect "the claim keeps its volume" "$(bramble undo -n shop --yes)" 'volumes back: persistentvolumeclaims/shop/data'
await "the Deployment's new Pod reads the file" reads_file deployment/web
await "the single Pod reads the file" reads_file single
ok "the Pods run again, and read their retained volume"

# This Pod's hook delays its end, so the namespace is still terminating during the undo.
kubectl -n shop run slow --image=localhost/web:1 --override-type=strategic \
    --overrides='{"spec": {"containers": [{"name": "slow", "lifecycle": {"preStop": {"sleep": {"seconds": 25}}}}]}}'
kubectl -n shop wait --for=condition=Ready --timeout=5m pod/slow
kubectl delete namespace shop --wait=false
kubectl -n shop wait --for='jsonpath={.metadata.deletionTimestamp}' --timeout=5m pod/slow
output=$(bramble undo -n shop --yes)
expect "undo takes the namespace back" "$output" 'Stop the deletion of namespaces/shop'
expect "undo has seen the new Pod" "$output" 'created the Pods of 1 workload'
await "the rescued Deployment's Pod reads the file" reads_file deployment/web
await "the single Pod reads the file again" reads_file single
kubectl -n shop delete pod slow --grace-period=1

before=$(revision)
kubectl -n shop patch deployment web -p '{"spec":{"template":{"spec":{"nodeSelector":{"disk":"typo"}}}}}'
# A status update between the read and the write of `kubectl replace` would be a conflict.
kubectl -n shop wait --for='jsonpath={.status.replicas}=2' --timeout=5m deployment/web
follow pi1 undo 'kubectl replace' "$plain_kubectl; s/--at [^ ]*/--at $before/"
refute "the edit is reverted" "$(kubectl -n shop get deployment web -o yaml)" typo
kubectl delete namespace/shop pv/shop
