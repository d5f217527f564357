# shellcheck shell=bash disable=SC2154,SC2034 # switch.sh sources the files that share these variables
# The scenario `rolled-back-card`: a board that follows the last release's guide is upgraded, and rolled back with the changelog's
# steps. The last release then serves, saves and restores what this one has written. Rewrite the steps with each release.

PHOTO=/var/lib/rancher/k3s/storage/pvc-1_shop_data/photo

check_is_protected() {
    until_true "pi1 is healthy, and has saved its volume" status_is pi1 '.health == "healthy" and .k3s == "switched" and .volumes.saved == 1'
    check_uses external
    kubectl get configmap released
}

take_upgrade_steps() {
    package=current
    install_package pi1
}

take_rollback_steps() {
    package=released
    install_package pi1
    on pi1 'sudo systemctl start bramble-volumes'
}

scenario_rolled_back_card() {
    local skipped
    : >"$box/expected"
    rm -f "$box/state/usb.disk"
    package=released
    set_up pi1
    mount_disk pi1 usb
    on pi1 "$SWITCH; sudo k3s install; sudo bramble backup /mnt/usb; sudo install -D /etc/debian_version $PHOTO"
    on pi1 'sudo systemctl start bramble-volumes'
    kubectl create configmap released
    write_key

    take_upgrade_steps
    on pi1 "echo upgraded | sudo tee $PHOTO; sudo systemctl start bramble-volumes"
    write_key
    skipped=$(($(revision) + 500000))
    cut_power pi1
    switch_on pi1
    check_is_protected
    write_key

    take_rollback_steps
    check_is_protected
    fails pi1 'bramble get /lab/0' 'sudo|certificate'
    fails pi1 "sudo bramble get /lab/0 --rev $skipped" compacted
    write_key
    await_backup_log pi1

    cut_power pi1
    set_up pi1
    mount_disk pi1 usb
    on pi1 'sudo bramble restore /mnt/usb --yes'
    follow_installer pi1
    on pi1 "sudo grep upgraded $PHOTO; sudo systemctl start bramble-volumes"
    check_is_protected
}
