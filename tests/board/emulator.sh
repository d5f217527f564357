# shellcheck shell=bash
# Runs one board at a time in qemu, and injects its faults. run.sh sources this file.
#
# A board has a card, a second disk and a serial console, but no network device. guest/agent.sh runs the lines that it is sent.

: "${work:?}"
# Seconds that a boot, a command or a wait may take.
LIMIT=${LIMIT:-600}
KERNEL_ARGUMENTS=(console=ttyAMA0 quiet loglevel=1 systemd.show_status=no cryptomgr.notests mitigations=off
    fsck.repair=yes cgroup_disable=memory)
qemu=

# select_board SYSTEM-MODEL: gives the board a new card and an empty disk.
select_board() {
    local kernel_architecture=arm64
    page_size=4096
    machine=aarch64
    case ${1#*-} in
    small) hardware=(-cpu cortex-a53 -m 512) flavour=arm64 ;;
    pi2) hardware=(-M highmem=off -cpu cortex-a7 -m 1024) flavour=armmp kernel_architecture=armhf machine=armv7l ;;
    pi4) hardware=(-cpu cortex-a72 -m 2048) flavour=arm64 ;;
    pi5) hardware=(-cpu cortex-a76 -m 1024) flavour=arm64-16k page_size=16384 ;;
    esac
    state=$work/$1
    card=$state/card.img
    disk=$state/disk.img
    console=$state/console
    prepare_kernel "$flavour" "$kernel_architecture"
    rm -rf "$state"
    mkdir "$state"
    format "$card" 6G rootfs -d "$work/${1%-*}/root"
    format "$disk" 512M disk
    # After `break_drive` has written zeros, blkdebug fails every write. qemu needs the spaces around `=`.
    printf '%s\n' '[set-state]' 'event = "pwritev_zero"' 'new_state = "2"' \
        '[inject-error]' 'state = "2"' 'event = "write_aio"' 'iotype = "write"' 'errno = "5"' >"$state/faults"
    : >"$console"
}

# boot [KERNEL_ARGUMENT...]: returns when the board runs commands. The service may still be starting.
boot() {
    local id=$SRANDOM
    local drive=if=none,format=raw,cache=unsafe,werror=report,file=blkdebug:$state/faults
    rm -f "$state"/{keyboard,monitor.in}
    mkfifo "$state"/{keyboard,monitor.in}
    : >"$state/monitor.out"
    # --pdeathsig ends qemu even if this script is killed. With -icount, a busy board's clock counts instructions, at 1 GHz, so
    # its timeouts do not depend on this machine's load.
    setpriv --pdeathsig KILL qemu-system-aarch64 -M virt "${hardware[@]}" -icount shift=0 -nic none -display none -no-reboot \
        -drive "id=disk,$drive:$disk" -device virtio-blk-device,drive=disk \
        -drive "id=card,$drive:$card" -device virtio-blk-device,drive=card \
        -serial stdio -monitor "pipe:$state/monitor" -rtc base=1970-01-01T00:00:00 \
        -kernel "$work/$flavour/vmlinuz" -initrd "$work/$flavour/initrd" -append "${KERNEL_ARGUMENTS[*]} $* BOOT=$id" \
        <>"$state/keyboard" >>"$console" 2>&1 9>&- &
    qemu=$!
    await_line "^@ready $id"
    [ "$(on_board getconf PAGESIZE)" = "$page_size" ] || fail "the kernel should have pages of $page_size bytes"
    [ "$(on_board uname -m)" = "$machine" ] || fail "the kernel should be built for $machine"
}

is_on() {
    [ -n "$qemu" ] && kill -0 "$qemu" 2>/dev/null
}

# await_line PATTERN: waits for a line of the console.
await_line() {
    local end=$((SECONDS + LIMIT))
    until grep -qa "$1" "$console"; do
        is_on || fail "the board has switched off"
        ((SECONDS < end)) || fail "the console shows no '$1' after $LIMIT s"
        sleep 0.2
    done
}

# send ID COMMAND...: does not wait for the command.
send() {
    echo "$1 $(printf '%q ' "${@:2}")" 1<>"$state/keyboard"
}

# on_board COMMAND...: runs a program, or a function of guest/steps.sh, as root. Passes on its output and exit status.
on_board() {
    local id=$SRANDOM
    send "$id" "$@"
    await_line "^@end $id [0-9]*\.$"
    sed -n "/^@begin $id/,/^@end $id/ { /^@\|^$/!p }" "$console"
    return "$(sed -n "s/^@end $id \(.*\)\.$/\1/p" "$console")"
}

# Cuts the power. The board's page cache is lost, but a write that a drive has accepted survives even without a flush.
switch_off() {
    [ -n "$qemu" ] || return 0
    { kill -9 "$qemu" && wait "$qemu"; } 2>/dev/null || true
    qemu=
    # The last line may be incomplete.
    echo >>"$console"
}

# reboot_board [KERNEL_ARGUMENT...]: shuts down cleanly first.
reboot_board() {
    local end=$((SECONDS + LIMIT))
    send 0 systemctl reboot
    while is_on; do
        ((SECONDS < end)) || fail "the board has not shut down after $LIMIT s"
        sleep 0.2
    done
    qemu=
    boot "$@"
}

monitor() {
    echo "$*" 1<>"$state/monitor.in"
}

# Limits the card's writes to one byte a second.
stall_card() {
    monitor block_set_io_throttle card 0 0 1 0 0 0
}

resume_card() {
    monitor block_set_io_throttle card 0 0 0 0 0 0
}

# break_drive card|disk: every write fails until the next boot. ext4 does not use the sector that this overwrites.
break_drive() {
    monitor "qemu-io $1 \"write -z 512 512\""
}
