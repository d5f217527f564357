# shellcheck shell=bash disable=SC2154 # suite.sh defines the shared variables
# docs/kubeadm.md: one node changes from etcd to Bramble, and later back.

# shellcheck source=tests/kubeadm/migration.sh
. "$here/migration.sh"

create_etcd_cluster pi1
create_objects on-etcd
before=$(objects)
members=$(bramble member list)

set_image pi1 "$manifest" "$bramble_image"
await "Bramble has replaced etcd" runs_bramble pi1
await_api pi1
configure_bramble
expect_objects "$before"
check "the member has kept its id" test "$(bramble member list)" = "$members"
start_pod on-bramble
create_objects on-bramble
before=$(objects)

configure_etcd
follow pi1 kubeadm 'back.db --data-dir /var/lib/etcd'$'\n'
restore_for_etcd pi1 "pi1=https://$(address pi1):2380"
await_etcd pi1
expect_objects "$before"
start_pod on-etcd-again
destroy_cluster
