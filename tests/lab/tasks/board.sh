# shellcheck shell=bash disable=SC2154,SC2034 # run.sh sources the files that share these variables
# The tasks of an owner with one board.

# The owner obeys the first status, and sets up the backups before k3s has a token.
task_quick_start() {
    local namespace
    members=(pi1)
    set_up pi1
    on pi1 'sudo systemctl enable --quiet --now bramble-lazytime'
    mount_disk pi1 usb
    on pi1 'sudo bramble status'
    follow pi1 'sudo bramble backup /mnt/usb'
    install_k3s pi1
    cp "$box/pi1$K3S_TOKEN" "$box/state/token"
    for namespace in kube-system shop blog; do
        create_objects $namespace 100
    done
    check_healthy
}

# A job that stops k3s, or that reads the card after a shutdown, finds the last write in server/db.
check_copy_is_current() {
    local find='sudo bramble registry get --backup /var/lib/rancher/k3s/server/db/bramble-backup.db.gz cm'
    create_objects before-stop 1
    on pi1 "sudo systemctl stop k3s; $find before-stop/item-1; sudo systemctl start k3s"
    create_objects before-shutdown 1
    # After the boot, the job would renew the copy too.
    on pi1 'sudo systemctl mask bramble-files.service'
    reboot_board pi1
    on pi1 "$find before-shutdown/item-1; sudo systemctl unmask bramble-files.service"
    reboot_board pi1
    check_data
}

# Upgrades one board or three. The backups gain the token without a command.
task_upgrade() {
    local board
    package=current
    for board in "${members[@]}"; do
        install_package "$board"
        check_data
        create_objects "upgraded-$board" 10
    done
    if ((${#members[@]} > 1)); then
        install_package laptop
        check_uses_own_member "${members[@]}"
        rehearsed laptop 'bramble cluster renew --ssh'
    else
        check_copy_is_current
    fi
    until_true "the newest backup has k3s's token" backup_has_token pi1 /mnt/usb/bramble
    check_healthy
}

# The board boots once without its backup disk.
task_backups() {
    refused pi1 'sudo bramble backup /mnt/forgotten' mount
    rehearsed pi1 'sudo bramble backup /mnt/usb'
    on pi1 'sudo bramble snapshot list /mnt/usb'
    said '\.db\.gz'
    on pi1 'echo ETCD_BACKUP_LOG_INTERVAL=1h | sudo tee -a /etc/default/bramble; sudo systemctl restart bramble; sudo bramble backup
        sudo sed -i /LOG_INTERVAL=1h/d /etc/default/bramble; sudo systemctl disable --quiet bramble'
    create_objects last-piece 1
    reboot_board pi1
    on pi1 'sudo mount -a; sudo bramble registry get cm last-piece/item-1 --at 0s; sudo systemctl enable --quiet --now bramble'
    check_data
    unplug pi1 usb
    reboot_board pi1
    check_data
    reports pi1 backup-failing
    plug pi1 usb
    on pi1 'sudo mount /mnt/usb'
    check_backs_up pi1 /mnt/usb/bramble
    check_healthy
}

# k3s fills a new card's store before the owner thinks of restoring, and a power cut then raises its revision above the
# backup's. That needs a store whose revision no restore has raised yet.
task_refill() {
    local keys namespace
    check_backs_up pi1 /mnt/usb/bramble
    keys=$(as_root pi1 bramble get '' --prefix --count-only -w fields | sed -n 's/^"Count" : //p')
    cut_power "${members[@]}" laptop
    members=(pi1)
    set_up pi1
    install_k3s pi1
    for namespace in kube-system kube-public default; do
        put_objects pi1 $namespace 120 >/dev/null
    done
    until_true "the default backups have k3s's token" backup_has_token pi1 /var/lib/bramble-backups
    cut_power pi1
    switch_on pi1
    notes pi1 power-cut
    mount_disk pi1 usb
    refused pi1 'sudo bramble restore /mnt/usb --yes' '362 keys'
    said "$keys keys"
    answering y pi1 "$(grep -A1 "$keys keys" "$box/output" | tail -n 1)"
    said 'Restarting k3s'
    check_token pi1
    check_healthy
}

# k3s moves its CA to the key of a new token. The next new card needs that token.
task_token() {
    local ca
    ca=$(as_root pi1 k3s etcdctl get /bootstrap/ --prefix --print-value-only)
    on pi1 "sudo k3s etcdctl del /bootstrap/ --prefix
        sudo k3s etcdctl put /bootstrap/$(printf rotated | sha256sum | cut -c1-12) $ca
        sudo bramble backup"
    reports pi1 backup-token
    on pi1 "sudo sed -i 's/[^:]*\$/rotated/' $K3S_TOKEN
        sudo find /etc/rancher/k3s -name config.yaml -exec sed -i '/^token:/s/[^:]*\$/rotated/' {} +; sudo systemctl restart k3s"
    cp "$box/pi1$K3S_TOKEN" "$box/state/token"
    check_healthy
}

# Without the SSD, the board must not serve the store that was on the card.
task_ssd() {
    on pi1 'sudo systemctl enable --quiet --now bramble-lazytime bramble-commit'
    mount_disk pi1 ssd
    rehearsed pi1 'sudo bramble disk /mnt/ssd'
    on pi1 'sudo systemctl start bramble-commit; findmnt -no OPTIONS /mnt/ssd'
    said 'lazytime|commit=30'
    changes_nothing on pi1 'sudo bramble disk /mnt/ssd'
    changes_nothing on pi1 'sudo bramble disk | grep "store in /mnt/ssd/"'
    check_data
    create_objects on-ssd 10
    unplug pi1 ssd
    reboot_board pi1
    fails pi1 'sudo bramble disk' 'mount its disk'
    fails pi1 'sudo bramble status --check' 'sudo mount /mnt/ssd'
    plug pi1 ssd
    follow pi1 'sudo mount /mnt/ssd'
    check_healthy
}

# The card dies, and the owner repeats the command that moved the store.
task_old_ssd() {
    flash_prepared pi1 "$(as_root pi1 hostname)"
    install_package pi1
    mount_disk pi1 ssd
    mount_disk pi1 usb
    rehearsed pi1 'sudo bramble disk /mnt/ssd'
    said 'Run: sudo bramble restore --volumes'
    on pi1 'sudo bramble restore --volumes --yes'
    check_token pi1
    install_k3s pi1
    # The store was not shut down cleanly.
    notes pi1 power-cut
    reboot_board pi1
    check_data
    check_backs_up pi1 /mnt/usb/bramble
    check_healthy
}

task_reinstall() {
    on pi1 'sudo dpkg --remove bramble'
    install_package pi1
    check_healthy
}

# The first purge meets the store on the SSD, and the second one on the card.
task_purge() {
    on pi1 'sudo systemctl stop k3s; sudo dpkg --purge bramble'
    said /mnt/ssd/bramble-store
    install_package pi1
    on pi1 'sudo bramble disk /mnt/ssd'
    on pi1 'sudo bramble disk /var/lib/bramble; sudo systemctl start k3s'
    check_data
    create_objects before-purge 10
    on pi1 'sudo systemctl stop k3s; sudo dpkg --purge bramble'
    said 'last backup is /var/lib/bramble-backups/'
    install_package pi1
    on pi1 'sudo bramble restore --yes; sudo systemctl start k3s'
    on pi1 'sudo bramble backup /mnt/usb'
    check_healthy
}
