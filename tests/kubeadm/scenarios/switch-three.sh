# shellcheck shell=bash disable=SC2154 # suite.sh defines the shared variables
# docs/kubeadm.md: three control plane nodes change from etcd to Bramble, and later back.

# shellcheck source=tests/kubeadm/migration.sh
. "$here/migration.sh"
nodes=(pi1 pi2 pi3)

# stop_everywhere NAME: moves a manifest to /root on every node, and waits until its process has exited.
stop_everywhere() {
    local node
    for node in "${nodes[@]}"; do
        on "$node" mv "/etc/kubernetes/manifests/$1.yaml" /root/
    done
    for node in "${nodes[@]}"; do
        await "$1 has stopped on $node" on "$node" sh -c "! pgrep -x $1"
    done
}

create_etcd_cluster "${nodes[@]}"
create_objects on-etcd
before=$(objects)
members=$(bramble member list)

stop_everywhere etcd
for node in "${nodes[@]}"; do
    set_image "$node" /root/etcd.yaml "$bramble_image"
    on "$node" mv /root/etcd.yaml "$manifest"
done
for node in "${nodes[@]}"; do
    await_api "$node"
    check "$node runs Bramble" runs_bramble "$node"
done
configure_bramble
expect_objects "$before"
check "the members have kept their ids" test "$(bramble member list)" = "$members"
create_objects on-bramble
before=$(objects)

configure_etcd
stop_everywhere kube-apiserver
follow pi1 kubeadm 'snapshot save /root/back.db'$'\n'
stop_everywhere etcd
cp "$(disk pi1)/root/back.db" "$(disk pi2)/root"
cp "$(disk pi1)/root/back.db" "$(disk pi3)/root"
peers=$(for node in "${nodes[@]}"; do echo "$node=https://$(address "$node"):2380"; done | paste -sd,)
for node in "${nodes[@]}"; do
    restore_for_etcd "$node" "$peers"
done
for node in "${nodes[@]}"; do
    await_etcd "$node"
done
expect_objects "$before"
start_pod on-etcd-again
destroy_cluster
