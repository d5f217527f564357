# shellcheck shell=bash disable=SC2154 # suite.sh defines the shared variables
# docs/recovery.md: the first of three members, whose flags name no peer, heals from a damaged WAL and a damaged checkpoint.

first_member_id() {
    on pi2 sudo bramble member list | awk -F', ' '$3 == "pi1" { print $1 }'
}

has_three_voters() {
    bramble member list -w json | jq -e '[.members[] | select(.isLearner | not) | .name] | sort == ["pi1", "pi2", "pi3"]'
}

# has_repaired COUNT
has_repaired() {
    [ "$(metrics pi1 | grep -Ecx "bramble_corruptions_total $1|bramble_corruption_unrepaired 0")" = 2 ]
}

have_equal_hashes() {
    bramble endpoint hashkv --cluster --rev "$(revision)" -w json | jq -e '[.[].HashKV.hash] | length == 3 and (unique | length) == 1'
}

# damage_and_heal PART PATTERN COUNT: overwrites the files of pi1's member that match the pattern, for its COUNTth repair.
damage_and_heal() {
    local before
    create_objects "before-$1"
    before=$(objects)
    on pi1 mv "$manifest" /root/
    await "the first member has stopped" on pi1 sh -c '! pgrep -x etcd'
    on pi1 sh -c "cd /var/lib/etcd/member && find snap wal -name '$2' -exec shred --exact -n 1 {} +"
    await "the other members accept a write" on pi2 sudo bramble put "/during-$1" kept
    on pi1 mv /root/etcd.yaml "$manifest"

    await "the first member has repaired its $1" has_repaired "$3"
    await "the cluster has three voters" has_three_voters
    await_api pi1
    await "the store's probes pass" runs_image pi1 "$bramble_image"
    ok "the first member has healed from a damaged $1"
    expect_objects "$before"
    expect "it has the write that it missed" "$(bramble get "/during-$1")" '^kept$'
    await "the members have the same hash" have_equal_hashes
    start_pod "after-$1"
}

use_default_cluster
for node in pi2 pi3; do
    create_node $node
    load_bramble_image $node
    kubeadm_join $node
done
await "the cluster has three voters" has_three_voters
expect "the first member's flags name only itself" "$(on pi1 cat "$manifest")" '--initial-cluster=pi1=[^,]*$'

original_id=$(first_member_id)
damage_and_heal wal '*.wal' 1
new_id=$(first_member_id)
check "the member has a new id" test "$new_id" != "$original_id"

# Otherwise so young a member would rebuild its checkpoint from its own WAL, without its peers.
check "its WAL now follows a Raft snapshot" compgen -G "$(disk pi1)/var/lib/etcd/member/wal/[12]/*.wal"
damage_and_heal checkpoint db 2
check "the member has kept its id" test "$(first_member_id)" = "$new_id"
destroy_cluster
