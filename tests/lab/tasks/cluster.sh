# shellcheck shell=bash disable=SC2154 # run.sh sources the files that share these variables
# The tasks of an owner with three boards and a laptop. pi1 has the backup disk.

task_grow_released() {
    members=(pi1 pi2 pi3)
    set_up laptop pi2 pi3
    on laptop "bramble cluster init $(places pi1 pi2 pi3)--ssh"
    join_k3s pi2 pi3
    check_healthy
}

# The board with the data is named second, and an empty one has lost its power once.
task_grow() {
    members=(pi1 pi2 pi3)
    set_up laptop pi2 pi3
    cut_power pi3
    switch_on pi3
    on pi3 'sudo systemctl start bramble'
    rehearsed laptop "bramble cluster init $(places pi2 pi1 pi3)--ssh"
    join_k3s pi2 pi3
    check_healthy
    on pi2 'sudo bramble cluster status | grep pi3'
    on laptop 'bramble cluster sync --ssh'
    on pi2 'sudo cat /etc/rancher/k3s/config.yaml.d/*; systemctl show --property=Environment k3s'
    said 'kube-scheduler-arg.*renew-deadline=24s'
    said CATTLE_ELECTION_RETRY_PERIOD=5s
}

task_read_only_card() {
    local directories='/var/lib/private /var/tmp /tmp'
    on pi3 "sudo systemctl stop bramble; for dir in $directories; do sudo mount --bind -o ro \$dir \$dir; done
        sudo systemctl start --no-block bramble"
    create_objects relayed 3
    check_data
    fails pi3 'sudo bramble status --check' 'ead-only file system'
    on pi3 'systemctl show --property=NRestarts bramble'
    said NRestarts=0
    cut_power pi3
    switch_on pi3
    check_healthy
}

# Auth stays on for the cluster's later tasks.
task_client() {
    on laptop 'bramble cluster client app; cp -r bramble-cluster/client_app app'
    on pi1 'sudo bramble user add root --no-password; sudo bramble user grant-role root root
        sudo bramble role add app; sudo bramble role grant-permission --prefix app readwrite /app/
        sudo bramble user add app --no-password; sudo bramble user grant-role app app; sudo bramble auth enable'
    check_accepted app pi1 pi2 pi3
    fails laptop "cd app; etcdctl --endpoints=$(address pi1):2379 --cacert=ca.crt --cert=client.crt --key=client.key get /registry/" \
        'permission denied'
    check_healthy
}

# The founder's card dies, and with it the only backups off a card.
task_replace() {
    on laptop 'cp -r bramble-cluster/pi1 discarded'
    set_up pi1
    reports pi2 member-down
    mount_disk pi1 usb
    rehearsed laptop 'bramble cluster replace pi1 --ssh'
    check_rejected discarded pi1 pi2 pi3
    follow_installer pi1
    check_backs_up pi1 /mnt/usb/bramble
    check_healthy
}

# The same, but the owner forgets the disk.
task_forgotten_disk() {
    set_up pi1
    on laptop 'bramble cluster replace pi1 --ssh'
    said 'bramble backup'
    join_k3s pi1
    reports pi2 off-board-backups-ended
    mount_disk pi1 usb
    on pi1 'sudo bramble backup /mnt/usb'
    check_healthy
}

# While pi3 is off, commands that would end the quorum are refused, and pi3 misses a revocation.
task_board_down() {
    switch_off pi3
    reports pi1 member-down
    refused laptop 'bramble cluster remove pi2 --ssh' quorum
    refused laptop 'bramble cluster revoke pi2 --ssh' quorum
    refused pi2 'sudo bramble backup /var/backups' quorum
    fails laptop 'bramble cluster revoke app --ssh' pi3
    check_rejected app pi1 pi2
    switch_on pi3
    reports pi3 revocation-missed
    follow laptop 'bramble cluster'
    check_rejected app pi3
    check_healthy
}

# pi3's card is stolen. The owner's only copy of the directory is from before that.
task_revoke() {
    on laptop 'cp -a bramble-cluster old-copy; cp -r bramble-cluster/pi3 stolen'
    check_accepted stolen pi1 pi2
    cut_power pi3
    rehearsed laptop 'bramble cluster revoke pi3 --ssh'
    said 'bramble cluster replace pi3'
    check_rejected stolen pi1 pi2
    set_up pi3
    # Only pi1 has a disk, which the command cannot know.
    fails laptop 'bramble cluster replace pi3 --ssh' 'Mount its backup disk'
    on laptop 'bramble cluster replace pi3 --ssh --yes'
    join_k3s pi3
    check_rejected stolen pi3
    check_healthy
}

task_old_directory() {
    on laptop 'rm -r bramble-cluster; mv old-copy bramble-cluster'
    set_up pi2
    on laptop 'bramble cluster replace pi2 --ssh --yes'
    join_k3s pi2
    check_rejected stolen pi2
    on laptop 'bramble cluster renew --ssh'
    check_rejected stolen pi1 pi2 pi3
    check_healthy
}

# A new router gives every board another address.
task_move() {
    local board
    for board in "${members[@]}"; do
        set_address "$board" "10.77.2.1${board#pi}"
    done
    reports pi1 address-changed
    said "bramble cluster move .*pi1=$(address pi1)"
    rehearsed laptop "bramble cluster move $(places pi1 pi2 pi3)--ssh"
    check_healthy
}

# After the recovery, the owner switches both other boards on at once, and they form their old quorum.
task_recover() {
    check_healthy
    refused pi1 'sudo bramble cluster recover --yes' quorum
    cut_power pi2 pi3
    reports pi1 no-leader
    rehearsed pi1 'sudo bramble cluster recover --yes'
    said 'one (board )?at a time'
    said 'Restarting k3s'
    create_objects recovered 50
    reports pi1 board-not-member
    switch_on pi2 pi3
    on pi2 'sudo systemctl start bramble'
    on pi2 'sudo bramble cluster rejoin pi1 --yes'
    on pi3 'sudo bramble cluster rejoin pi1 --yes'
    check_healthy
}

# A namespace is deleted by mistake.
task_restore_cluster() {
    local revision board
    check_backs_up pi1 /mnt/usb/bramble
    create_objects after-backup 10
    revision=$(as_root pi1 bramble get / -w json | jq .header.revision)
    on pi1 'sudo k3s etcdctl del /registry/configmaps/shop/ --prefix'
    await_backup_log pi1
    changes_nothing on pi1 "sudo bramble restore --at $revision --dry-run"
    refused pi1 "sudo bramble restore --at $revision --yes" quorum
    on pi2 'sudo systemctl stop bramble'
    on pi3 'sudo systemctl stop bramble'
    on pi1 "sudo bramble restore --at $revision --yes"
    for board in pi2 pi3; do
        on $board 'sudo bramble cluster rejoin pi1'
        said 'Restarting k3s'
    done
    check_healthy
}

# The cluster's founder has been replaced before this.
task_every_card_new() {
    local board
    await_backup_log pi1
    cut_power pi1 pi2 pi3
    set_up pi1 pi2 pi3
    mount_disk pi1 usb
    on pi1 'sudo bramble restore /mnt/usb --yes'
    check_token pi1
    rehearsed laptop 'bramble cluster sync --ssh --yes'
    for board in "${members[@]}"; do
        on "$board" 'sudo k3s install'
    done
    check_rejected stolen pi1 pi2 pi3
    check_backs_up pi1 /mnt/usb/bramble
    check_healthy
}

# The lost laptop holds the old CA's key.
task_laptop_lost() {
    check_accepted bramble-cluster/pi1 pi1
    cp -a "$box/laptop/home/pi/bramble-cluster/pi1" "$box/lost"
    set_up laptop
    rehearsed laptop "bramble cluster new-ca --ssh --yes $(address pi2)"
    mv "$box/lost" "$box/laptop/home/pi"
    check_rejected lost pi1 pi2 pi3
    on laptop 'bramble cluster renew --ssh'
    check_healthy
}

# k3s loses its certificate settings, and the status must notice.
task_k3s_rejected() {
    on pi2 'sudo find /etc -name bramble.yaml -o -name bramble.conf | sudo xargs sed -i "/certfile\|keyfile/Id"
        sudo systemctl daemon-reload; sudo systemctl restart --no-block k3s'
    reports pi2 client-rejected
    follow laptop 'bramble cluster'
    check_healthy
}

task_purge_member() {
    on pi3 'sudo dpkg --purge bramble'
    install_package pi3
    on laptop 'bramble cluster replace pi3 --ssh'
    check_healthy
}

# The k3s of a board that leaves uses the other members, until the board returns.
task_remove_add() {
    rehearsed laptop 'bramble cluster remove pi3 --ssh'
    fails pi3 'sudo bramble status' 'bramble.service is turned off'
    check_data
    on pi3 'grep renew-deadline=30s /etc/rancher/k3s/config.yaml.d/bramble.yaml'
    on pi1 'grep -w pi3 /etc/bramble-cluster/revoked.txt'
    members=(pi1 pi2)
    check_healthy
    on laptop "bramble cluster add $(places pi3)--ssh --yes"
    check_uses_own_member pi3
    on pi3 "grep renew-deadline=24s $K3S_DROP_IN && ! grep renew-deadline=30s $K3S_DROP_IN"
    cut_power pi3
    reports pi1 member-down
    on laptop 'bramble cluster remove pi3 --ssh'
    set_up pi3
    rehearsed laptop "bramble cluster add $(places pi3)--ssh"
    members=(pi1 pi2 pi3)
    join_k3s pi3
    check_uses_own_member pi1 pi2 pi3
    check_healthy
}

# "The way back to etcd" of docs/migration.md, to one etcd member without TLS.
task_leave() {
    local board
    for board in "${members[@]}"; do
        on "$board" 'sudo systemctl stop k3s'
    done
    on pi1 'sudo bramble auth disable; sudo bramble snapshot save back.db'
    switch_off pi2 pi3
    members=(pi1)
    on pi1 'sudo dpkg --purge bramble; sudo rm -f /etc/rancher/k3s/config.yaml.d/bramble.yaml'
    on pi1 'sudo etcdutl snapshot restore back.db --data-dir /var/lib/etcd
        sudo systemd-run --unit=etcd --service-type=notify etcd --data-dir /var/lib/etcd'
    install_k3s pi1
    on pi1 'etcdctl endpoint health'
}
