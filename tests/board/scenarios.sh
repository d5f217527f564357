# shellcheck shell=bash
# The scenarios. Each leaves the board running with a working service. run.sh sources this file.

install_package() {
    must "the package should install" dpkg -i bramble.deb
    [ "$(property ActiveState)" = active ] || fail "the installed service should run"
    must "the installed service should accept writes" write_keys 3
    must "a new installation should be healthy" bramble status --check
    must "the service should have no access to the card's device" expect_closed_devices
    must "the installation should reach the card" sync
}

scenario_power_cut() {
    local highest
    start_load
    switch_off
    highest=$(acknowledged | cut -d' ' -f2 | sort -n | tail -n 1)
    boot
    await_service
    expect_no_loss
    expect_note power-cut
    must "writes should resume" write_keys 1
    (($(acknowledged | tail -n 1 | cut -d' ' -f2) > highest + 1000000)) || fail "the revision should jump by a million"
}

# The last writes are only in the backup log.
scenario_restore() {
    must "the backups should go to the disk" back_up_to_disk
    must "writes should continue" write_keys 3
    must "the store should be lost" eval 'systemctl stop bramble && rm -r /var/lib/private/bramble'
    must "the backup should be restored" bramble restore --yes /mnt/usb
    expect_no_loss
    must "writes should resume" write_keys 1
    must "the restored service should take a backup" bramble backup
}

# qemu's virt machine has no ARMv6 processor. This runs that binary's system calls, and `make dist-test` its instructions.
scenario_armv6() {
    replace_package armv6.deb
    scenario_power_cut
    scenario_restore
    replace_package bramble.deb
}

replace_package() {
    must "$1 should install" eval "dpkg -i $1 && sync"
    must "the service should run the binary of $1" expect_binary_of "$1"
    expect_no_loss
}

# A 32-bit server lowers its quota to what one mapping holds. A store of that size must still start, and be saved and restored.
scenario_address_space() {
    # Filling and restoring take minutes under emulation.
    local LIMIT=$((LIMIT * 3))
    local pid
    local values
    must "the backups should pause, because the disk is too small" bramble backup --off --yes
    pid=$(property MainPID)
    prints '"DBSizeQuota" : 715827882' bramble endpoint status -w fields || fail "the quota should be two thirds of 1 GiB"
    prints 'database space exceeded' fill_store || fail "the quota should reject writes"
    expect_finding alarm-nospace critical
    [ "$(property MainPID)" = "$pid" ] || fail "a full store should not restart the service"
    values=$(on_board cat filled)
    ((values >= 680)) || fail "the store should hold 680 values of 1 MB, not $values"

    switch_off
    boot
    await_service
    expect_no_loss
    must "a full store should be saved" bramble snapshot save full.db
    must "a full store should be restored" bramble restore --yes full.db
    must "the last value should be intact" eval "bramble get filler/$values --print-value-only | head -c -1 | cmp - filler"
    (($(on_board bramble del --prefix filler/ --command-timeout=1m) >= values)) || fail "a full store should allow deletes"
    must "the deleted values should be compacted" compact
    expect_recovery alarm-nospace
}

scenario_full_card() {
    must "the service should accept a key" bramble put expendable value
    must "the card should fill up" fill_card
    expect_finding disk-space critical
    prints 'database space exceeded' bramble put key value || fail "a full card should reject writes"
    run_remedy disk-space | grep ' 100% ' >/dev/null || fail "the command should show the full card"

    # A stopped service frees blocks.
    must "the service should stop on a full card" systemctl stop bramble
    must "the card should fill up again" fill_card
    must "the service should start on a full card" start_service
    expect_no_loss
    expect_finding disk-space critical
    prints '^1$' bramble del expendable || fail "a full card should allow deletes"

    must "the other files should be deleted" free_card
    expect_recovery disk-space
}

scenario_stalled_card() {
    local pid
    pid=$(property MainPID)
    start_load
    stall_card
    expect_finding sync-pending critical
    run_remedy sync-pending >/dev/null
    # The unit has WatchdogSec=60s.
    must "reads should continue during the stall" keep_reading 75
    expect_no_loss
    finding sync-pending critical >/dev/null || fail "the card should still be stalled"
    resume_card
    must "the writers should end" stop_writers
    expect_recovery sync-pending
    [ "$(property MainPID)" = "$pid" ] || fail "a stalled card should not restart the service"
}

scenario_quota() {
    must "the service should restart with a small quota" configure ETCD_QUOTA_BACKEND_BYTES=8000000
    prints 'database space exceeded' overwrite_until_rejected || fail "the quota should reject writes"
    expect_finding alarm-nospace critical
    run_remedy alarm-nospace | grep 'compacted revision' >/dev/null || fail "the remedy should be a compaction"
    expect_recovery alarm-nospace
    must "the service should restart with the default quota" configure ETCD_QUOTA_BACKEND_BYTES=0
}

# ext4 shuts down after the errors, so no program on the card starts, not even `bramble status`. Only the log has the cause.
scenario_failing_card() {
    must "the log should go to the console" follow_log
    start_load
    break_drive card
    await_line '^@log .* ERROR .*\(input/output error\|read-only file system\)'
    switch_off
    boot
    await_service
    expect_no_loss
    must "writes should resume after a reboot" write_keys 1
}

counts_blocks() {
    local written
    written=$(on_board count_written_bytes 10)
    ((written >= 10 * 512 && written <= 10 * 8192))
}

# With backups, the server would look at its data directory every second.
check_automount() {
    local pid
    must "the backups should pause" bramble backup --off --yes
    must "the disk should get an automount" add_automount
    must "the store should move to an automount before its first access" bramble disk --yes /mnt/ssd
    reboot_board
    await_service
    pid=$(property MainPID)
    must "the idle timeout should pass" sleep 30
    [ "$(property MainPID)" = "$pid" ] || fail "an idle timeout should not stop the service"
    expect_no_loss

    must "the service should restart with relaxed durability" configure $'ETCD_RELAXED_PREFIXES=/registry/\nETCD_RELAXED_INTERVAL=1s'
    # The first attempt may include a spare segment of the WAL.
    eventually "a small write should count as a block or two" counts_blocks

    must "the store should return to the card" bramble disk --yes /var/lib/bramble
    eventually "the unused automount should expire" on_board eval '! grep "/mnt/ssd ext4" /proc/mounts'
    must "the automount should end" remove_automount
    must "the backups should resume" bramble backup --yes /var/lib/bramble-backups
}

# With the data on another disk, the system outlives the errors and can explain them.
scenario_failing_disk() {
    check_automount
    must "the data should move as in docs/install.md" move_data_to_disk
    expect_no_loss
    start_load
    break_drive disk
    eventually "bramble status should name the disk's error" reports_disk_error
    must "the writers should end" stop_writers
    ! on_board bramble put key value >/dev/null || fail "a failed disk should accept no write"
    # The steps of docs/troubleshooting.md.
    prints 'EXT4-fs' dmesg --level=err,warn || fail "the kernel's log should show the errors"
    reboot_board
    await_service
    expect_no_loss
    must "writes should resume after a reboot" write_keys 1
}

reports_disk_error() {
    finding service-failing critical | grep -E 'input/output error|read-only file system'
}

scenario_upgrade() {
    local before
    must "the released package should install" dpkg -i released.deb
    must "the released service should take settings" configure ETCD_QUOTA_BACKEND_BYTES=123456789
    must "the released service should store keys and a lease" write_released_data
    before=$(on_board describe_member)
    grep -q '"DBSizeQuota" : 123456789' <<<"$before" || fail "the released service should use the setting"

    # If both sides have changed /etc/default/bramble, dpkg asks. The flag gives the default answer.
    must "the package should upgrade" dpkg -i --force-confdef bramble.deb
    must "the service should run the new binary" expect_binary_of bramble.deb
    expect_no_loss
    [ "$(on_board describe_member)" = "$before" ] || fail "the member should keep its id, lease and settings"
    must "the upgraded service should accept writes" write_keys 3
    must "the upgraded service should take a backup" bramble backup
    must "the upgraded service should be healthy" bramble status --check
}

# Linux 6.12 journals timestamps in spite of lazytime, so only the other unit may remount.
scenario_lazytime() {
    local before
    local after
    must "the unit for lazytime should not remount" enable_unit bramble-lazytime ''
    before=$(on_board count_journal_commits)
    must "the command should add the option and keep the others" enable_unit bramble-commit commit=30
    after=$(on_board count_journal_commits)
    echo "journal commits in a minute: $before, and $after with commit=30"
    ((3 * after < before)) || fail "the option should save two thirds of the journal commits"
    must "the command should be repeatable" enable_unit bramble-commit ''
    must "the service should restart with a longer interval" eval 'mount -o remount,commit=120 / && systemctl restart bramble bramble-commit'
    has_commit_interval 120 || fail "a longer interval should stay"
    must "the unit's link should reach the card" sync
    must "the service should accept writes with the option" write_keys 3
    switch_off
    boot
    eventually "the option should return after a power cut" has_commit_interval 30
    expect_no_loss
}

# sqlite_wear FIGURE: the published median of an idle k3s on SQLite, which has no mount option that depends on the kernel.
sqlite_wear() {
    jq -s --arg figure "$1" 'map(select(.load == "before").figures[$figure]) | sort | .[length / 2 | floor]' \
        "${here:?}/../bench/results/k3s-switch.jsonl"
}

# k3s is not installed, so the switch only prepares the store, and the scenario makes k3s's writes.
scenario_low_wear() {
    local wear
    prints 'commit=30' bramble k3s switch --yes --tls --low-wear || fail "the plan should name the option"
    has_commit_interval 30 || fail "the switch should apply the option"
    ! prints lazytime findmnt -no OPTIONS / || fail "the switch should not apply lazytime"
    wear=$(on_board count_idle_wear)
    echo "the card under an idle k3s: $wear"
    jq -e --argjson bytes "$(sqlite_wear gb_per_day)" --argjson flushes "$(sqlite_wear flushes_per_minute)" \
        '.gb_per_day <= $bytes / 10 and .flushes_per_minute < $flushes' <<<"$wear" >/dev/null ||
        fail "low wear should write at most a tenth of SQLite's bytes, with fewer flushes"

    scenario_power_cut
    eventually "the option should return after a power cut" has_commit_interval 30
    must "low wear should end" bramble k3s switch --yes --no-tls --no-low-wear
    reboot_board
    expect_default_interval "the option should end at the next boot"
}

# The steps of docs/status.md, "A store in memory". The second disk stands for the owner's computer.
scenario_overlay() {
    reboot_board overlayroot=tmpfs
    await_service
    expect_finding store-on-overlay warning
    must "a store on an overlay should accept writes" write_keys 3
    run_remedy store-on-overlay >/dev/null
    must "the snapshot should leave the board" eval 'mount LABEL=disk /mnt && cp bramble.db /mnt && umount /mnt'

    reboot_board
    await_service
    [ "$(lost_writes | wc -l)" = 3 ] || fail "the reboot should undo exactly the writes to the overlay"
    must "the snapshot should be restored" eval 'mount LABEL=disk /mnt && bramble restore --yes /mnt/bramble.db && umount /mnt'
    expect_recovery store-on-overlay
}
