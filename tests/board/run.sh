#!/usr/bin/env bash
# Runs the ARM Debian packages on whole emulated boards, with Debian's kernel and systemd.
# Usage, as root: run.sh ARM64_BINARY [SCENARIO...]
#
# A SCENARIO is a name from MATRIX below: a scenario runs on each board that lists it, and a board runs all of its scenarios.
# The 32-bit systems need ARMV7_BIN and ARMV6_BIN, the binaries for those boards.
# `upgrade` needs RELEASED_PACKAGE, the ARM64 package of the last release, which `make soak SUITE=board` builds.
# Downloads and each board's console log stay in target/board.
#
# Each board has Debian's Linux 6.12, the mount options and journal settings of Raspberry Pi OS, no clock battery and no network
# device. Every acknowledged write is reported on the serial console, and after each fault it must be read back with its revision
# and value.
#
# The boards:
# - `bookworm-small`: Bookworm, systemd 252; Cortex-A53, 512 MB.
# - `trixie-pi5`: Trixie, systemd 257; Cortex-A76, 1 GB, 16 KiB pages.
# - `trixie-small`: Trixie; Cortex-A53, 512 MB.
# - `trixie-pi4`: Trixie; Cortex-A72, 2 GB.
# - `bookworm32-pi2`: 32-bit Bookworm; Cortex-A7, 1 GB.
# - `trixie32-pi4`: 32-bit Trixie on a 64-bit kernel; Cortex-A72, 2 GB.
#
# The scenarios, each with its fault and the expected result:
# - `power-cut`: qemu is killed under load. The service starts at boot, skips revisions and reports `power-cut`.
# - `restore`: The store is deleted. `bramble restore` brings every write back from a disk's backup and its log.
# - `armv6`: The ARMv6 package replaces that for ARMv7. `power-cut` and `restore` pass again.
# - `address-space`: Values of 1 MB fill the store to its 32-bit limit. The quota rejects writes. The store survives a power cut, is
#   saved and restored, and accepts writes after a deletion.
# - `full-card`: Root takes every free block. The service restarts, serves reads and deletes, and reports `disk-space`. Writes
#   resume with space.
# - `stalled-card`: Writes hang for longer than the watchdog's limit. Reads continue, `sync-pending` is reported, and the service is
#   not restarted.
# - `quota`: The store reaches its quota. After the command that `alarm-nospace` prints, the alarm clears itself.
# - `failing-card`: Every write to the card fails. The log names the error, and the service works after a reboot.
# - `failing-disk`: The same on a data disk. `bramble status` names the error too. Before that, the store moves to the disk's
#   automount, outlasts its idle timeout, and counts its writes in blocks instead of memory pages.
# - `upgrade`: The package replaces the last release's. The keys, a lease, the member's id and `/etc/default/bramble` are kept.
# - `lazytime`: That mount option has no effect on this kernel. Its unit does not remount. The other unit adds
#   `commit=30`, which saves two thirds of the journal's commits, shortens no interval and outlasts a power cut.
# - `low-wear`: `k3s switch --tls --low-wear`, five minutes of an idle k3s's writes, and a power cut. The card gets at most a tenth
#   of SQLite's published bytes, and fewer flushes. No synced write is lost. `--no-low-wear` ends `commit=30` at the next boot.
# - `overlay`: The root is an overlay, as with `raspi-config`. `store-on-overlay` is reported, and its remedy keeps the writes.
#
# The boards are qemu's `virt` machine with one core and virtio disks, so they show nothing of a Pi's firmware, kernel patches or SD
# driver. A power cut loses the page cache but not a card's own cache; the `power-cut` suite covers that.
#
# The whole suite takes about 70 minutes, a third of them for `address-space`.
set -euo pipefail

# Each row is a board, named SYSTEM-MODEL, and its scenarios. They run in order, on one card.
MATRIX=(
    'bookworm-small power-cut full-card lazytime'
    'trixie-pi5 low-wear stalled-card quota full-card failing-card failing-disk'
    'trixie-small upgrade lazytime overlay'
    'trixie-pi4 low-wear'
    'bookworm32-pi2 power-cut restore armv6 address-space'
    'trixie32-pi4 power-cut restore armv6 address-space'
)

here=$(cd "$(dirname "$0")" && pwd)
work=$(realpath -m "${CARGO_TARGET_DIR:-$here/../../target}")/board
# shellcheck source=tests/board/image.sh
. "$here/image.sh"
# shellcheck source=tests/board/emulator.sh
. "$here/emulator.sh"
# shellcheck source=tests/board/checks.sh
. "$here/checks.sh"
# shellcheck source=tests/board/scenarios.sh
. "$here/scenarios.sh"

fail() {
    echo "board: $*" >&2
    exit 1
}

# skip NAME REASON: reports a missing prerequisite, in the format of src/core/testing.rs.
skip() {
    [ -z "${CI:-}" ] || fail "$1 cannot run, and CI may not skip it: $2"
    echo "SKIPPED $1: $2" | tee -a "${SKIP_LOG:-/dev/null}"
}

# Prints the first missing prerequisite, if any.
missing_prerequisite() {
    local tool
    ((EUID == 0)) || { echo "it needs root" && return; }
    for tool in qemu-system-aarch64:qemu-system-arm depmod:kmod cpio:cpio mke2fs:e2fsprogs xz:xz-utils jq:jq apt-get:apt; do
        command -v "${tool%:*}" >/dev/null || { echo "install the Debian package ${tool#*:}" && return; }
    done
    [ -n "$(debian_mirror)" ] || echo "apt knows no Debian mirror; on Debian, run apt-get update, and elsewhere set DEBIAN_MIRROR"
}

is_selected() {
    [[ -z $selection || " $selection " == *" $1 "* ]]
}

# run_board BOARD SCENARIO...
run_board() {
    local board=$1
    local scenario
    shift
    prepare_packages "${board%-*}"
    prepare_system "${board%-*}"
    select_board "$board"
    boot
    for scenario; do
        current="$board $scenario"
        # An upgrade starts from a card without Bramble.
        [[ $scenario == upgrade* ]] || on_board test -e /usr/bin/bramble || install_package
        "scenario_${scenario//-/_}"
        echo "ok: $current (at $SECONDS s)"
    done
    current=
    switch_off
    rm "$card" "$disk"
}

# run_row BOARD SCENARIO...: runs the selected scenarios of a row.
run_row() {
    local board=$1
    local scenario
    local chosen=()
    for scenario in "${@:2}"; do
        is_selected "$board" || is_selected "$scenario" || continue
        if [ "$scenario" = upgrade ] && [ ! -f "${RELEASED_PACKAGE:-}" ]; then
            skip board::upgrade "RELEASED_PACKAGE names no file; run make soak SUITE=board"
        elif [[ $(architecture_of "${board%-*}") == armhf && ! (-f ${ARMV7_BIN:-} && -f ${ARMV6_BIN:-}) ]]; then
            skip "board::$board::$scenario" "ARMV7_BIN or ARMV6_BIN names no file; run make soak SUITE=board"
        else
            chosen+=("$scenario")
        fi
    done
    ((${#chosen[@]} == 0)) || run_board "$board" "${chosen[@]}"
}

# pack BOARD BINARY NAME: packs into a directory of its own, so that the output of `make dist` stays as it is.
pack() {
    rm -rf "$work/dist"
    CARGO_TARGET_DIR=$work DPKG_DEB_COMPRESSOR_LEVEL=0 "$here/../../package/pack.sh" "$1" "$(realpath "$2")" >/dev/null
    cp "$work"/dist/*.deb "$packages/$3.deb"
}

# prepare_packages SYSTEM
prepare_packages() {
    rm -rf "$packages"
    mkdir "$packages"
    if [ "$(architecture_of "$1")" = armhf ]; then
        pack armv7 "$ARMV7_BIN" bramble
        pack armv6 "$ARMV6_BIN" armv6
    else
        pack aarch64 "$binary" bramble
        [ ! -f "${RELEASED_PACKAGE:-}" ] || cp "$RELEASED_PACKAGE" "$packages/released.deb"
    fi
}

clean_up() {
    switch_off
    [ -n "$current" ] || return 0
    tail -n 40 "$console" >&2
    echo "FAILED: $current; the whole console log is $console" >&2
}

[ -f "${1:-}" ] || fail "usage: run.sh ARM64_BINARY [SCENARIO...]"
binary=$1
shift
selection=$*
for name; do
    [[ " ${MATRIX[*]} " == *" $name "* ]] || fail "unknown scenario $name; the boards and their scenarios are:$(printf '\n  %s' "${MATRIX[@]}")"
done
reason=$(missing_prerequisite)
[ -z "$reason" ] || { skip board "$reason" && exit; }

mkdir -p "$work"
exec 9>"$work/lock"
flock -n 9 || fail "another run is using $work"
current=
trap clean_up EXIT
trap 'exit 130' HUP INT TERM
for row in "${MATRIX[@]}"; do
    read -ra words <<<"$row"
    run_row "${words[@]}"
done
