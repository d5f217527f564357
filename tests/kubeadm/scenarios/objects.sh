# shellcheck shell=bash
# `bramble registry`, with a Pod that really runs. What Bramble decodes is compared with what the API server returns.

pod_matches_api() {
    local stored served
    stored=$(bramble registry get pod default/web -o json | jq -S .) &&
        served=$(kubectl get pod web -o json --show-managed-fields | jq -S .) &&
        diff <(echo "$stored") <(echo "$served")
}

use_default_cluster
expect "the keys include the default namespace" "$(bramble get /registry/namespaces/ --prefix --keys-only)" '^/registry/namespaces/default$'
expect "registry ls counts the node" "$(bramble registry ls)" '^(minions|nodes) +1 '

bramble snapshot save before.db
kubectl run web --image localhost/web:1
await "the Pod answers" serves web
expect "registry diff shows the new Pod" "$(bramble registry diff before.db -n default)" '^created +pods/default/web '
expect "registry history shows kubelet's write" "$(bramble registry history pod default/web)" 'status.phase.*Running'
await "registry get equals kubectl get" pod_matches_api
ok "registry get equals kubectl get"

bramble snapshot save with-pod.db
kubectl delete pod web
expect "registry diff shows the deletion" "$(bramble registry diff with-pod.db -n default)" '^deleted +pods/default/web '
bramble registry get pod default/web --backup with-pod.db --export | kubectl apply -f -
await "the recovered Pod answers" serves web
ok "the Pod is back from the backup"
