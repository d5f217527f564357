# shellcheck shell=bash disable=SC2154 # suite.sh defines the shared variables
# docs/clustering.md: the first of three nodes, which holds the elections, keeps its API server while its card stalls or is full.

card=$work/card

# Gives pi1 a loop device for /var/lib/etcd. The suite sees the same file system at $card.
insert_card() {
    truncate -s 512M "$card.img"
    mkfs.ext4 -q -m 0 "$card.img"
    mkdir "$card"
    mount -o loop,noatime "$card.img" "$card"
    rmdir "$card/lost+found"
    cp -a "$(findmnt -no SOURCE "$card")" "/proc/${node_pid[pi1]}/root/dev/card"
    on pi1 mkdir /var/lib/etcd
    on pi1 mount -o noatime /dev/card /var/lib/etcd
}

# store_cgroup CONTROLLER: prints the directory of the cgroup of pi1's member.
store_cgroup() {
    local pid
    pid=$(pgrep --ns "${node_pid[pi1]}" --nslist net --exact etcd)
    echo "/sys/fs/cgroup/$1$(grep ":$1:" "/proc/$pid/cgroup" | cut -d: -f3)"
}

# limit_card BYTES_PER_SECOND: 0 lifts the limit.
limit_card() {
    local group
    group=$(store_cgroup blkio)
    echo "$(mountpoint -d "$card") $1" | tee "$group"/blkio.throttle.{read,write}_bps_device
}

# lead NODE
lead() {
    local id
    local pki=/etc/kubernetes/pki/etcd
    id=$(bramble member list | awk -F', ' -v name="$1" '$3 == name { print $1 }')
    bramble --endpoints "https://$(address pi1):2379,https://$(address pi2):2379,https://$(address pi3):2379" \
        --cacert $pki/ca.crt --cert $pki/healthcheck-client.crt --key $pki/healthcheck-client.key move-leader "$id"
}

# config_maps SUFFIX CURL_OPTION...: sends a request to pi1's API server, at a fraction of kubectl's CPU time.
config_maps() {
    local pki=/etc/kubernetes/pki
    on pi1 curl -fsS --max-time 30 -o /dev/null --cacert $pki/ca.crt --cert $pki/apiserver-kubelet-client.crt \
        --key $pki/apiserver-kubelet-client.key "${@:2}" "https://$(address pi1):6443/api/v1/namespaces/default/configmaps$1"
}

# send_request NUMBER: a create, a get, an update or a consistent list, in turn.
send_request() {
    local old=old-$(($1 % 101))
    case $(($1 % 4)) in
    0) config_maps "" -H 'Content-Type: application/json' -d '{"metadata": {"generateName": "new-"}}' ;;
    1) config_maps "/$old" ;;
    2) config_maps "/$old" -X PATCH -H 'Content-Type: application/merge-patch+json' -d "{\"data\": {\"time\": \"$SECONDS\"}}" ;;
    3) config_maps '?labelSelector=none' ;;
    esac
}

# Prints the milliseconds and the outcome. A write that is in flight when its connection moves can fail, so it gets a second attempt.
time_request() {
    local start=${EPOCHREALTIME//[.,]/}
    local outcome=succeeded
    if ! send_request "$1"; then
        outcome=repeated
        send_request "$1" || outcome=failed
    fi
    echo "$(((${EPOCHREALTIME//[.,]/} - start) / 1000)) $outcome"
}

# send_requests SECONDS: starts four requests a second, none of which waits for another.
send_requests() (
    local end=$((SECONDS + $1))
    local number=0
    while ((SECONDS < end)); do
        time_request $number >>"$work/requests" &
        number=$((number + 1))
        sleep 0.25
    done
    wait
)

expect_relaying() {
    expect "the member relays" "$(on pi1 curl -sS --max-time 10 http://127.0.0.1:2381/status)" 'relays .*to pi[23]'
    check "its liveness probe passes" on pi1 curl -fsS --max-time 15 http://127.0.0.1:2381/livez
}

stall_card() {
    # The objects move from memory to the card, and then out of the page cache.
    bramble defrag --command-timeout 60s
    echo 1 >"$(store_cgroup memory)/memory.force_empty"
    limit_card 1
    send_requests 60
    expect_relaying
    limit_card 0
}

fill_card() {
    fallocate -l 512M "$card/filler" || true
    cat /dev/zero >>"$card/filler" || true
    send_requests 15
    expect_relaying
    rm "$card/filler"
}

# Prints the elections' holders and the pids of the control plane. A component exits when it loses its election.
control_plane() {
    kubectl -n kube-system get lease kube-controller-manager kube-scheduler -o json | jq -er '.items[].spec.holderIdentity'
    pgrep --list-name '^(etcd$|kube-)'
}

# survive FAULT LEADER
survive() {
    local before slowest repeated
    await "$2 leads" lead "$2"
    before=$(control_plane)
    : >"$work/requests"
    "$1_card"
    send_requests 12
    await "the member is back in service" on pi1 curl -fsS --max-time 10 http://127.0.0.1:2381/readyz
    slowest=$(sort -n "$work/requests" | tail -n 1 | cut -d' ' -f1)
    repeated=$(grep -c repeated "$work/requests" || true)
    refute "$1 while $2 leads: $(wc -l <"$work/requests") requests succeed, $repeated on the second attempt; the slowest takes $slowest ms" \
        "$(cat "$work/requests")" failed
    check "no election is lost, and no container restarts" diff <(echo "$before") <(control_plane)
}

destroy_cluster
create_node pi1
insert_card
load_bramble_image pi1
kubeadm_init "$(block kubeadm imageTag:)"
for node in pi2 pi3; do
    create_node $node
    load_bramble_image $node
    kubeadm_join $node
done
for node in pi1 pi2 pi3; do
    await_api $node
    await "the store's probes pass on $node" runs_image $node "$bramble_image"
done
expect "the API server has only the local endpoint" "$(on pi1 cat /etc/kubernetes/manifests/kube-apiserver.yaml)" \
    '--etcd-servers=https://127.0.0.1:2379$'
jq -n 'range(101) | {apiVersion: "v1", kind: "ConfigMap", metadata: {name: "old-\(.)"}, data: {text: ("x" * 4096)}}' |
    kubectl create -f - >/dev/null

for leader in pi2 pi1; do
    survive stall $leader
    survive fill $leader
done
destroy_cluster
umount "$card"
