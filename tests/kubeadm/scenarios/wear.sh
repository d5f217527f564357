# shellcheck shell=bash disable=SC2154 # suite.sh defines the shared variables
# Counts what one node with five quiet Pods writes to its disk. It is a measurement, and
# takes 20 minutes for each of LOADS. MINUTES is the length of a count.

node_image=$work/node.img
# The API server's first compaction comes after five minutes.
lead_in_seconds=360

# mount_node_disk OPTIONS: puts all of pi1's files on a loop device, except the machine's /usr.
mount_node_disk() {
    truncate -s 8G "$node_image"
    mkfs.ext4 -q -E lazy_itable_init=0,lazy_journal_init=0 "$node_image"
    mount --mkdir -o "loop,$1" "$node_image" "$(disk pi1)"
}

remove_node_disk() {
    power_off pi1
    umount --lazy "$(disk pi1)"
    rm "$node_image"
}

# cluster_configuration LOAD
cluster_configuration() {
    case $1 in
    etcd) printf 'apiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration\n' ;;
    bramble) block kubeadm imageTag: ;;
    low-wear | no-store)
        block kubeadm imageTag:
        echo '    extraEnvs:'
        sed 's/\([^=]*\)=\(.*\)/    - {name: \1, value: "\2"}/' "$repo/src/commands/board/model/service/low_wear.env"
        ;;
    *) fail "unknown load $1; the loads are etcd, bramble, low-wear and no-store" ;;
    esac
}

# start_measured_node LOAD
start_measured_node() {
    local configuration
    local options=noatime
    configuration=$(cluster_configuration "$1")
    [[ $1 == etcd || $1 == bramble ]] || options+=,commit=30
    destroy_cluster
    mount_node_disk $options
    create_node pi1
    load_bramble_image pi1
    [ "$1" != no-store ] || on pi1 mount --mkdir -t tmpfs -o mode=700 tmpfs /var/lib/etcd
    kubeadm_init "$configuration"
    if [ "$1" = etcd ]; then runs_etcd pi1; else runs_bramble pi1; fi
    kubectl create deployment quiet --image localhost/web:1 --replicas 5
    kubectl rollout status deployment/quiet --timeout 300s
    sync --file-system "$(disk pi1)"
}

# idle_for SECONDS: a stock kernel writes a busy file back about every 35 s. Where the machine waits longer, this does so instead.
# `nocache` starts the writeback, and neither commits the journal nor flushes the device.
idle_for() {
    local end=$((SECONDS + $1))
    while ((SECONDS + 35 <= end)); do
        sleep 35
        (($(</proc/sys/vm/dirty_expire_centisecs) > 3000)) || continue
        # A file may vanish meanwhile.
        find "$(disk pi1)" -xdev -type f -mmin -1 -exec dd if={} iflag=nocache count=0 status=none ';' || true
        dd if="$(findmnt -no SOURCE "$(disk pi1)")" iflag=nocache count=0 status=none
    done
    sleep $((end > SECONDS ? end - SECONDS : 0))
}

# Prints the time, the device's written sectors and its flushes, and the bytes of all logs.
node_counters() {
    local device
    device=$(awk '{ print $7, $16 }' "/sys/dev/block/$(mountpoint -d "$(disk pi1)")/stat")
    echo "$SECONDS $device $(du -sb "$(disk pi1)/var/log" | cut -f1)"
}

container_ids() {
    kubectl get pods --all-namespaces -o 'jsonpath={.items[*].status.containerStatuses[*].containerID}'
}

for load in ${LOADS:-etcd bramble low-wear no-store}; do
    start_measured_node "$load"
    ok "the node for $load is idle"
    idle_for $lead_in_seconds
    containers=$(container_ids)
    first=$(node_counters)
    idle_for $((60 * ${MINUTES:-10}))
    last=$(node_counters)
    check "no container has restarted during the count" test "$(container_ids)" = "$containers"
    ok "$load: $(awk '{
        days = ($5 - $1) / 86400
        printf "%.3f GB a day, %.1f flushes a minute; the logs grow by %.1f MB a day",
            ($6 - $2) * 512 / 1e9 / days, ($7 - $3) / days / 1440, ($8 - $4) / 1e6 / days
    }' <<<"$first $last")"
    remove_node_disk
done
