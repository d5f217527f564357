# shellcheck shell=bash disable=SC2154 # suite.sh defines the shared variables
# The steps of docs/kubeadm.md that are the same for one node and for three.

# create_etcd_cluster NODE...: a cluster with kubeadm's default etcd, whose nodes also have Bramble's image.
create_etcd_cluster() {
    local node
    destroy_cluster
    for node; do
        create_node "$node"
        load_bramble_image "$node"
    done
    kubeadm_init $'apiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration'
    for node in "${@:2}"; do
        kubeadm_join "$node"
    done
    check "the cluster starts on etcd" runs_etcd pi1
}

kubeadm_config() {
    kubectl -n kube-system get configmap kubeadm-config -o 'jsonpath={.data.ClusterConfiguration}'
}

configure_bramble() {
    edit_kubeadm_config "s|^\( *\)dataDir: /var/lib/etcd\$|&\n\1imageRepository: $bramble_repository\n\1imageTag: $bramble_tag|"
    expect "the ConfigMap names Bramble" "$(kubeadm_config)" "imageTag: $bramble_tag"
}

# Step 1 of the way back.
configure_etcd() {
    edit_kubeadm_config "\|imageRepository: $bramble_repository|d; /imageTag: $bramble_tag/d"
}

# restore_for_etcd NODE INITIAL_CLUSTER: steps 3 to 5 of the way back.
restore_for_etcd() {
    local image
    on "$1" cp /opt/run/etcdutl /root/etcdutl
    follow "$1" kubeadm /root/etcdutl \
        "s|--name pi1|--name $1|; s|urls https://[^ ]*|urls https://$(address "$1"):2380|; s|--initial-cluster .*|--initial-cluster $2|"
    image=$(follow "$1" kubeadm 'config images list')
    set_image "$1" /root/etcd.yaml "$image"
    follow "$1" kubeadm 'mv /root/etcd.yaml'
}

await_etcd() {
    local configuration
    await_api "$1"
    check "$1 runs etcd again" runs_etcd "$1"
    configuration=$(kubeadm_config)
    refute "the ConfigMap does not name Bramble" "$configuration" bramble
}
