# shellcheck shell=bash disable=SC2154 # switch.sh sources the files that share these variables
# The scenarios of `bramble k3s switch --ssh` and `bramble k3s leave --ssh`, on three servers with embedded etcd.

SERVERS=(pi1 pi2 pi3)
BOARDS='pi1=10.77.1.11 pi2=10.77.1.12 pi3=10.77.1.13'
SWITCH_ALL="bramble k3s switch $BOARDS --ssh --yes"
LEAVE_ALL="bramble k3s leave $BOARDS --ssh --yes"

# set_up_servers ETCD [FILE_IN_ETC_LAB...]: pi1 founds the cluster, pi2 joins by a file, and pi3 by flags.
set_up_servers() {
    local board behaviour
    : >"$box/expected"
    : >"$box/acknowledged"
    switch_off "${!init_pid[@]}"
    set_up laptop
    for board in "${SERVERS[@]}"; do
        flash_prepared "$board"
        mkdir -p "$box/$board"/etc/{lab,rancher/k3s}
        echo "$1" >"$box/$board/etc/lab/etcd"
        for behaviour in "${@:2}"; do
            touch "$box/$board/etc/lab/$behaviour"
        done
    done
    on pi1 'sudo k3s install --cluster-init'
    printf 'server: https://10.77.1.11:6443\ntoken: %s\n' "$(as_root pi1 cat "$K3S_TOKEN")" >"$box/pi2/etc/rancher/k3s/config.yaml"
    on pi2 'sudo k3s install'
    on pi3 "sudo K3S_TOKEN=$(as_root pi1 cat "$K3S_TOKEN") k3s install --server=https://10.77.1.11:6443"
    write_key
    for board in "${SERVERS[@]}"; do
        install_package "$board"
    done
}

# try_write BOARD: records the key and its revision in $box/acknowledged, if that board's k3s can write.
try_write() {
    local key=/written/$1-$EPOCHREALTIME
    local revision
    revision=$(as_root "$1" k3s etcdctl --dial-timeout=1s --command-timeout=1s put "$key" x -w json 2>/dev/null | jq -e .header.revision) || return 0
    echo "$key $revision" >>"$box/acknowledged"
}

# while_writing STEP...: a client writes through each server in turn meanwhile.
while_writing() {
    local board writer
    touch "$box/is-writing"
    while [ -e "$box/is-writing" ]; do
        for board in "${SERVERS[@]}"; do
            try_write "$board"
            sleep 0.1
        done
    done &
    writer=$!
    "$@"
    rm "$box/is-writing"
    wait $writer
}

# check_servers etcd|external: all run on one such datastore of three members, which has every acknowledged write.
check_servers() {
    local board
    for board in "${SERVERS[@]}"; do
        retry as_root "$board" systemctl is-active k3s || fail "k3s should run on $board"
        [ "$(as_root "$board" cat /run/k3s/datastore)" = "$1" ] || fail "k3s on $board should use $1"
        [ ! -e "$box/$board/var/lib/bramble-handover" ] || fail "no record should remain on $board"
        try_write "$board"
    done
    [ "$(datastore member list | grep -c 'started.*false$')" = 3 ] || fail "the cluster should have three voters"
    list_keys /written/ --prefix | cut -d' ' -f1,2 | sort | comm -13 - <(sort "$box/acknowledged") | diff /dev/null - || fail "writes are lost"
    echo "ok: $(wc -l <"$box/acknowledged") acknowledged writes have kept their revisions"
    check_keys
}

there_and_back() {
    local n
    set_up_servers "$1"
    printf 'etcd-snapshot-dir: /mnt/usb\netcd-snapshot-schedule-cron: 0 */6 * * *\n' >>"$box/pi2/etc/rancher/k3s/config.yaml"
    mount_disk pi2 usb
    for n in $(seq 100); do
        head -c 1000000 /dev/urandom | datastore --command-timeout=60s put "/large/$n" >/dev/null
    done
    create_kubernetes_objects before
    create_old_node
    refused pi2 'sudo bramble k3s switch --yes' "bramble k3s switch $BOARDS --ssh\$"
    while_writing on "$2" "$SWITCH_ALL"
    check_servers external
    kubectl delete node old --timeout=30s
    check_kubernetes switched
    on pi2 'sudo bramble status'
    said 'every 6 h.*/mnt/usb/bramble|/mnt/usb/bramble.*every 6 h'
    backup_has_token pi2 /mnt/usb/bramble || fail "the backup should carry the token"
    changes_nothing on laptop "$SWITCH_ALL"
    while_writing on "$2" 'bramble k3s leave --ssh --yes'
    check_servers etcd
    check_kubernetes returned
    changes_nothing on laptop "$LEAVE_ALL"
}

scenario_servers_etcd36() {
    there_and_back etcd36 pi3
}

scenario_servers_etcd37() {
    set_up_servers etcd no-apiserver
    while_writing on laptop "$SWITCH_ALL"
    check_servers external
    while_writing on laptop "$LEAVE_ALL"
    check_servers etcd
}

check_refusals_of_servers() {
    refused laptop "bramble k3s switch ${BOARDS% *} --ssh --yes" 'pi3=10.77.1.13 is a member too'
    refused laptop "bramble k3s switch $BOARDS again=10.77.0.2 --ssh --yes" 'again'
    refused laptop "bramble k3s switch $BOARDS --ssh" 'add --yes'
    changes_nothing on laptop "$SWITCH_ALL --dry-run"
    echo 'disable-apiserver: true' >"$box/pi3/etc/rancher/k3s/config.yaml"
    refused laptop "$SWITCH_ALL" 'on pi3.*disable-apiserver'
    echo 'token: another' >"$box/pi3/etc/rancher/k3s/config.yaml"
    refused laptop "$SWITCH_ALL" 'on pi3.*token does not fit'
    rm "$box/pi3/etc/rancher/k3s/config.yaml"
    as_root pi3 sh -c 'echo pi:hush | chpasswd; sed -i s/NOPASSWD:/PASSWD:/ /etc/sudoers.d/pi; mv /usr/bin/bramble /root'
    refused laptop "$SWITCH_ALL" 'pi3: sudo needs a password'
    as_root pi3 mv /root/bramble /usr/bin
    answering hush laptop "$SWITCH_ALL --dry-run"
    as_root pi3 sed -i s/PASSWD:/NOPASSWD:/ /etc/sudoers.d/pi
    switch_off pi3
    refused laptop "$SWITCH_ALL" 'cannot use pi3'
    switch_on pi3
    check_servers etcd
}

scenario_servers_failures() {
    set_up_servers etcd36 no-apiserver exit
    check_refusals_of_servers
    while_writing fails laptop "$SWITCH_ALL --wait 20" 'runs on its embedded etcd again'
    said 'Putting the old etcd back'
    check_servers etcd
    rm "$box"/pi[12]/etc/lab/exit
    while_writing fails laptop "$SWITCH_ALL --wait 30" 'runs on its embedded etcd again'
    said "Restoring Bramble's data"
    check_servers etcd
    rm "$box/pi3/etc/lab/exit"
    on laptop "$SWITCH_ALL"
    touch "$box"/pi{1,2,3}/etc/lab/no-reset
    while_writing fails laptop "$LEAVE_ALL" 'runs on Bramble again'
    check_servers external
    rm "$box"/pi?/etc/lab/no-reset
    while_writing on laptop "$LEAVE_ALL"
    check_servers etcd
}

# cut_at TITLE COMMAND_LINE BOARD...: these boards lose power, and the laptop its command, as the step with that title begins.
cut_at() {
    local command board
    : >"$box/output"
    attempt laptop "$2" &
    command=$!
    until grep -q " s  $1" "$box/output"; do
        kill -0 $command 2>/dev/null || fail "the command should reach the step: $1"
        sleep 0.02
    done
    # Only this laptop's processes are visible there.
    # shellcheck disable=SC2016 # the laptop expands it
    as_root laptop sh -c 'kill -KILL $(pidof bramble)' || true
    cut_power "${@:3}"
    wait $command || true
    switch_on "${@:3}"
    for board in "${SERVERS[@]}"; do
        # A second store, or an empty one, would take a write that the last check misses.
        try_write "$board"
        [ ! -e "$box/$board/var/lib/bramble-handover/journal.json" ] ||
            until_true "$board names the command" as_root "$board" sh -c "bramble status 2>&1 | grep '$BOARDS --ssh'"
    done
}

scenario_servers_power_cuts() {
    local title
    set_up_servers etcd36 no-apiserver
    cut_at 'Stopping k3s' "$SWITCH_ALL" pi1
    on laptop 'rm -r bramble-cluster'
    for title in Converting Retiring Founding Joining 'Starting k3s' 'Taking a backup'; do
        cut_at "$title" "$SWITCH_ALL" "${SERVERS[@]}"
    done
    on pi2 "$SWITCH_ALL"
    check_servers external
    for title in 'Stopping k3s' 'Stopping Bramble' Restoring 'Starting k3s with etcd' 'Joining etcd' Removing; do
        cut_at "$title" "$LEAVE_ALL" "${SERVERS[@]}"
    done
    on laptop "$LEAVE_ALL"
    check_servers etcd
}

# step NAME BOARD...
step() {
    local board
    for board in "${@:2}"; do
        on "$board" "sudo bramble k3s step $1"
        sed -n "s/^The log ends at term \(.*\), index \(.*\)\./\1 \2 $board/p" "$box/output" >>"$box/log-ends"
    done
}

# ranked NAME: takes that step everywhere, and sets `order` to the boards with the most advanced first.
ranked() {
    : >"$box/log-ends"
    step "$1" "${SERVERS[@]}"
    mapfile -t order < <(sort -k1,1nr -k2,2nr "$box/log-ends" | cut -d' ' -f3)
}

# Follows "Without ssh" in docs/k3s-servers.md.
scenario_servers_by_hand() {
    local board order
    set_up_servers etcd36 no-apiserver
    on laptop "bramble cluster init $BOARDS"
    for board in "${SERVERS[@]}"; do
        cp -a "$box"/laptop/home/pi/bramble-cluster/pi? "$box/$board/home/pi"
    done
    refused pi1 'sudo bramble k3s step prepare pi2' 'Install it on pi2'
    refused pi1 'sudo bramble k3s step retire' 'needs held'
    # shellcheck disable=SC2016 # each board expands it
    step 'prepare $HOSTNAME' "${SERVERS[@]}"
    while_writing ranked hold
    refused pi1 'sudo bramble k3s switch --yes' "$BOARDS --ssh"
    fails pi1 'sudo systemctl start k3s' 'Assertion failed'
    step convert "${order[0]}"
    step retire "${SERVERS[@]}"
    refused "${order[1]}" 'sudo bramble k3s step install' 'first board first|new-cluster'
    step install "${order[@]}"
    step start "${SERVERS[@]}"
    step finish "${SERVERS[@]}"
    check_servers external
    while_writing step pause "${SERVERS[@]}"
    ranked drain
    refused pi1 'sudo bramble k3s step revert' 'may lack writes'
    step restore "${order[0]}"
    step release "${order[0]}"
    for board in "${SERVERS[@]}"; do
        [ "$board" = "${order[0]}" ] || step "join $(address "${order[0]}"):6443" "$board"
    done
    step clean "${SERVERS[@]}"
    check_servers etcd
}

# check_survivors etcd|external: pi1 and pi2 serve from that datastore, with every write.
check_survivors() {
    local SERVERS=(pi1 pi2)
    check_servers "$1"
}

# Follows "A board dies meanwhile" in docs/k3s-servers.md. pi3 then returns only so that the next row can be tested.
scenario_servers_dead_board() {
    local releasing
    set_up_servers etcd36 no-apiserver
    cut_at Founding "$SWITCH_ALL" "${SERVERS[@]}"
    switch_off pi3
    refused laptop "bramble k3s switch ${BOARDS% *} --ssh --yes" 'A board dies meanwhile'
    step revert pi1 pi2
    as_root pi2 bramble k3s step release &
    releasing=$!
    step release pi1
    wait $releasing
    step clean pi1 pi2
    check_survivors etcd
    switch_on pi3
    on pi3 'sudo bramble k3s step revert; sudo bramble k3s step release; sudo bramble k3s step clean'
    on laptop "$SWITCH_ALL"
    step pause "${SERVERS[@]}"
    step drain pi1 pi3
    switch_off pi3
    step resume pi1 pi2
    step start pi1 pi2
    step finish pi1 pi2
    check_survivors external
}
