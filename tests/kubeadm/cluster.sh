# shellcheck shell=bash
# Creates Kubernetes clusters with kubeadm, and inspects them. pi1 is the first node and the control plane's endpoint.

: "${work:?}"
manifest=/etc/kubernetes/manifests/etcd.yaml
bramble_tag=$(manual_setting imageTag)
bramble_repository=$(manual_setting imageRepository)
bramble_image=$bramble_repository/etcd:$bramble_tag
certificate_key=$(sha256sum </proc/sys/kernel/random/uuid | cut -d' ' -f1)
# Whether the cluster is the one that `use_default_cluster` creates.
is_default_cluster=false

kubectl() {
    on pi1 kubectl "$@"
}

# No flag and no variable names the endpoint or the certificates.
bramble() {
    on pi1 sudo bramble "$@"
}

# kubeadm_init CLUSTER_CONFIGURATION: adds only the settings that the nodes' namespaces and missing images require.
kubeadm_init() {
    cat >"$(disk pi1)/root/kubeadm.yaml" <<END
$1
kubernetesVersion: $(on pi1 kubeadm version -o short)
controlPlaneEndpoint: $(address pi1):6443
dns: {disabled: true}
proxy: {disabled: true}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: $(address pi1)}
nodeRegistration: {taints: []}
certificateKey: $certificate_key
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupDriver: cgroupfs
failCgroupV1: false
failSwapOn: false
oomScoreAdj: 0
# The machine's disk may be fuller than the default thresholds.
imageGCHighThresholdPercent: 100
evictionHard: {nodefs.available: 0%, imagefs.available: 0%}
END
    on pi1 kubeadm init --config kubeadm.yaml --upload-certs
    await "the default namespace accepts Pods" kubectl get serviceaccount default
}

# Joins NODE to the control plane.
kubeadm_join() {
    local command
    command=$(on pi1 kubeadm token create --print-join-command)
    on "$1" sh -c "$command --control-plane --certificate-key $certificate_key --apiserver-advertise-address $(address "$1")"
}

destroy_cluster() {
    destroy_nodes
    is_default_cluster=false
}

# Provides one node with the manual's configuration. Scenarios share it, and must leave it running.
use_default_cluster() {
    local configuration
    ! $is_default_cluster || return 0
    destroy_cluster
    create_node pi1
    load_bramble_image pi1
    configuration=$(block kubeadm imageTag:)
    kubeadm_init "$configuration"
    is_default_cluster=true
}

metrics() {
    on "$1" curl -fsS --max-time 10 http://127.0.0.1:2381/metrics
}

# runs_bramble NODE, runs_etcd NODE: which server answers on the node's metrics port.
runs_bramble() {
    [[ $(metrics "$1") == *bramble_wal_tail_suspect* ]]
}

runs_etcd() {
    [[ $(metrics "$1") == *go_goroutines* ]] && ! runs_bramble "$1"
}

# runs_image NODE IMAGE: whether kubelet reports a ready store with that image.
runs_image() {
    kubectl -n kube-system get pod "etcd-$1" -o json |
        jq -e --arg image "$2" '.spec.containers[0].image == $image and .status.containerStatuses[0].ready'
}

await_api() {
    await "the API server on $1 is ready" on "$1" kubectl --server "https://$(address "$1"):6443" --request-timeout 10s get --raw /readyz
}

revision() {
    bramble get / -w json | jq -e .header.revision
}

# create_objects NAME: creates a namespace with objects that `objects` lists.
create_objects() {
    jq -n --arg name "$1" '{apiVersion: "v1", kind: "Namespace", metadata: {name: $name}},
        (range(20) | {apiVersion: "v1", kind: ("ConfigMap", "Secret"), data: {n: tostring | @base64},
            metadata: {name: "item-\(.)", namespace: $name, labels: {test: "kept"}}})' | kubectl create -f - >/dev/null
}

# Prints the created objects, each with its UID, resource version and data.
objects() {
    kubectl get configmaps,secrets --all-namespaces -l test=kept -o json | jq -ec '.items[]'
}

# expect_objects LIST: the objects are exactly those of an earlier call of `objects`.
expect_objects() {
    local now
    now=$(objects)
    diff <(echo "$1") <(echo "$now") || fail "every object should have kept its UID, resource version and data"
    ok "all $(wc -l <<<"$now") objects are unchanged"
}

# serves POD: whether the Pod on pi1 is reported as running, and answers an HTTP request with its own name.
serves() {
    local ip
    ip=$(kubectl get pod "$1" -o json | jq -er '.status | select(.phase == "Running") | .podIP') &&
        [ "$(on pi1 curl -fsS --max-time 2 "http://$ip/etc/hostname")" = "$1" ]
}

# start_pod NAME: a Deployment needs the controller manager, the scheduler and kubelet, so this checks the watches of all three.
start_pod() {
    kubectl create deployment "$1" --image localhost/web:1
    kubectl rollout status "deployment/$1" --timeout 300s || fail "a new Deployment should get a running Pod"
    ok "a new Deployment has a running Pod"
}

expect_modern_flags() {
    local text
    text=$(on "$1" cat $manifest)
    expect "etcd.yaml on $1 names Bramble's image" "$text" "image: $bramble_image\$"
    expect "kubeadm wrote the flags of etcd 3.6 and later" "$text" --feature-gates=InitialCorruptCheck=true
    refute "kubeadm wrote no flag of etcd 3.5" "$text" --experimental-
}
