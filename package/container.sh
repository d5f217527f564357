# shellcheck shell=bash
# Debian machines with their own systemd, on a bridge without a route out. try.sh and tests/lab source this file.
# It needs root, mmdebstrap, systemd-container, e2fsprogs and iproute2. With HOLD=1, a failed run waits until it is interrupted.
#
# $box is the run's directory. $box/state holds the cards and disks, and $box/NAME is the root of a running machine.

# The script's own address on the bridge. Machines take theirs from 10.77.0.0/16.
HOST_ADDRESS=10.77.0.1
# The machine in which `inside` runs commands.
machine=board
# Further flags of systemd-nspawn, such as bind mounts.
nspawn_flags=()
# The pids of each running machine's systemd-nspawn and systemd.
declare -A nspawn_pid=() init_pid=()

# isolate ARGUMENT...: runs the calling script again, as pid 1 of new namespaces, and returns only there. However that script ends,
# the kernel kills its processes and drops its mounts.
isolate() {
    if [ $$ = 1 ] && [ -n "${box:-}" ]; then
        mount -t tmpfs none /run
        ip link set lo up
        ip link add br0 address 02:00:00:00:00:01 up type bridge
        ip address add $HOST_ADDRESS/16 dev br0
        return
    fi
    debian=$("$(dirname "${BASH_SOURCE[0]}")/debian.sh")
    box=$(mktemp -d)
    export debian box
    mkdir "$box/state"
    trap clean_up EXIT
    trap 'exit 1' HUP INT TERM
    setpriv --pdeathsig KILL unshare --pid --net --mount-proc --fork --kill-child "$BASH" "$0" "$@" &
    wait $!
    exit
}

clean_up() {
    trap '' HUP INT TERM
    if [ -n "$(jobs -pr)" ]; then
        kill -9 %%
        wait 2>/dev/null
    fi
    retry remove_cgroups "" || echo "cannot remove the cgroups: $(cgroups)" >&2
    # A disk that a scenario has deleted keeps its loop device too.
    losetup --list --noheadings --output NAME,BACK-FILE | grep "/${box##*/}/state/.*\.disk" | cut -d' ' -f1 | xargs -r losetup --detach || true
    rm -rf --one-file-system "$box"
}

# Prints the run's cgroup in each hierarchy that systemd manages. They are below the caller's, whose limits stay in force.
cgroups() {
    local unified=/sys/fs/cgroup/unified
    [ -d /sys/fs/cgroup/systemd ] || unified=/sys/fs/cgroup
    sed -n "s|^[0-9]*:name=systemd:\(.*\)|/sys/fs/cgroup/systemd\1/bramble.${box##*.}|p" /proc/self/cgroup
    [ ! -d $unified ] || sed -n "s|^0::\(.*\)|$unified\1/bramble.${box##*.}|p" /proc/self/cgroup
}

# remove_cgroups NAME: an empty name means all machines.
remove_cgroups() {
    local group
    for group in $(cgroups); do
        [ ! -d "$group/$1" ] || find "$group/$1" -depth -type d -exec rmdir {} + || return
    done
}

fail() {
    local machine
    for machine in "${!init_pid[@]}"; do
        inside journalctl --quiet --no-pager --unit='bramble*' --unit='k*' 2>&1 | grep -v 'environment variable' | tail -n 20 >&2 || true
    done
    echo "FAILED: $*" >&2
    if [ -n "${HOLD:-}" ]; then
        echo "Enter a machine with: nsenter --all --target \$(pgrep -x systemd -P \$(pgrep -f 'directory=$box/NAME '))" >&2
        sleep infinity
    fi
    exit 1
}

# retry COMMAND...: repeats the command for up to two minutes, and prints its last output if it never succeeds.
retry() {
    local deadline=$((SECONDS + 120))
    local output
    until output=$("$@" 2>&1); do
        ((SECONDS < deadline)) || { echo "$output" >&2 && return 1; }
        sleep 0.5
    done
}

# until_true WHAT COMMAND...
until_true() {
    retry "${@:2}" || fail "timed out waiting until $1"
    echo "ok: $1"
}

# inside COMMAND...: runs a command as root of $machine.
inside() {
    nsenter --target "${init_pid[$machine]}" --all env -i PATH=/usr/local/bin:/usr/sbin:/usr/bin HOME=/root "$@"
}

property() {
    inside systemctl show bramble --property="$1" --value
}

is_up() {
    [[ $(inside systemctl is-system-running) =~ running|degraded ]] ||
        # A member without a quorum keeps the boot from finishing.
        inside sh -c 'systemctl is-active systemd-logind && systemctl is-active systemd-user-sessions'
}

# The cards share Debian's /usr, so that a new one is cheap. The rest is a file system of the card's own, because bramble-lazytime
# remounts the one that holds the store.
mount_card() {
    local root=$box/$1
    mount --mkdir -o loop,noinit_itable "$box/state/$1.card" "$root"
    mkdir -p "$root"/{usr,.usr/upper,.usr/work}
    mount -t overlay -o "lowerdir=$debian/usr,upperdir=$root/.usr/upper,workdir=$root/.usr/work" none "$root/usr"
}

format() {
    rm -f "$1"
    mkfs.ext4 -q -E lazy_journal_init "$1" 2G >/dev/null
}

# new_card NAME ADDRESS [HOST_NAME]: destroys the machine's card, and mounts a new one at $box/NAME.
new_card() {
    local root=$box/$1
    local host=${3:-$1}
    cut_power "$1"
    format "$box/state/$1.card"
    mount_card "$1"
    find "$debian" -mindepth 1 -maxdepth 1 ! -name usr -exec cp -a -t "$root" {} +
    mkdir "$root/disks"
    truncate --size=0 "$root"/etc/{machine-id,resolv.conf,apt/sources.list}
    echo "$2" >"$box/state/$1.address"
    echo "$host" >"$root/etc/hostname"
    # As on Raspberry Pi OS, a board's own name resolves to a loopback address.
    printf '127.0.0.1 localhost\n127.0.1.1 %s\n' "$host" >"$root/etc/hosts"
    rm "$root"/etc/ssh/ssh_host_*
    ssh-keygen -q -t ed25519 -N '' -C '' -f "$root/etc/ssh/ssh_host_ed25519_key"
    systemctl --quiet --root="$root" mask systemd-sysctl.service console-getty.service e2scrub_reap.service \
        {fstrim,e2scrub_all,apt-daily,apt-daily-upgrade}.timer
    # The service gets a new /proc, with the real machine's boot id. It recognises a power cut only by a new one.
    mkdir "$root/usr/lib/systemd/system/bramble.service.d"
    printf '[Service]\nBindReadOnlyPaths=/etc/boot-id:/proc/sys/kernel/random/boot_id\n' \
        >"$root/usr/lib/systemd/system/bramble.service.d/container.conf"
}

address() {
    cat "$box/state/$1.address"
}

# set_address NAME ADDRESS
set_address() {
    echo "$2" >"$box/state/$1.address"
    ip -n "$1" -4 address flush dev eth0
    ip -n "$1" address add "$2/16" dev eth0
}

# The hardware address follows from the name, so that the other machines' ARP caches stay valid across a reboot.
connect() {
    ip netns add "$1"
    ip link add "v$1" up master br0 type veth peer name eth0 netns "$1" address "02$(md5sum <<<"$1" | cut -c1-10 | sed 's/../:&/g')"
    ip -n "$1" link set lo up
    ip -n "$1" link set eth0 up
    set_address "$1" "$(address "$1")"
}

run_nspawn() {
    local group
    # With --keep-unit, machines that start in one cgroup would share their services' cgroups.
    for group in $(cgroups); do
        mkdir -p "$group/$1"
        echo $BASHPID >"$group/$1/cgroup.procs"
    done
    exec systemd-nspawn --quiet --register=no --keep-unit --console=pipe --resolv-conf=off --link-journal=no --machine="$1" \
        --network-namespace-path="/run/netns/$1" --directory="$box/$1" "${nspawn_flags[@]}" --boot
}

# switch_on NAME...
switch_on() {
    local machine disk
    for machine; do
        mountpoint -q "$box/$machine" || mount_card "$machine"
        cat /proc/sys/kernel/random/uuid >"$box/$machine/etc/boot-id"
        # A card from another run names other loop devices.
        for disk in "$box/$machine"/disks/*; do
            [ ! -e "$disk" ] || plug "$machine" "${disk##*/}"
        done
        connect "$machine"
        run_nspawn "$machine" </dev/null &>"$box/$machine.console" &
        nspawn_pid[$machine]=$!
    done
    for machine; do
        # nspawn's first child only sets up the namespaces, and exits.
        retry pgrep -P "${nspawn_pid[$machine]}" -x systemd || fail "$machine should start: $(cat "$box/$machine.console")"
        init_pid[$machine]=$(pgrep -P "${nspawn_pid[$machine]}" -x systemd)
        retry is_up || fail "$machine should boot"
    done
}

# stop_machines SIGNAL NAME...: ignores machines that are off.
stop_machines() {
    local name
    for name in "${@:2}"; do
        [ -n "${init_pid[$name]:-}" ] || continue
        # A machine without power closes no connections.
        [ "$1" != KILL ] || ip link set "v$name" down
        kill -s "$1" "${init_pid[$name]}"
    done
    for name in "${@:2}"; do
        [ -n "${init_pid[$name]:-}" ] || continue
        wait "${nspawn_pid[$name]}" || true
        unset "init_pid[$name]" "nspawn_pid[$name]"
        ip link delete "v$name"
        ip netns delete "$name"
        umount --recursive "$box/$name"
        retry remove_cgroups "$name"
    done
}

# await_volumes_job NAME...: `bramble backup DIR` starts it in the background. A run that a shutdown ends counts as failed.
await_volumes_job() {
    local machine
    for machine; do
        [ -n "${init_pid[$machine]:-}" ] || continue
        retry inside sh -c '! systemctl is-active bramble-volumes | grep -x activating' || fail "the volumes' job on $machine has not ended"
    done
}

switch_off() {
    await_volumes_job "$@"
    stop_machines RTMIN+4 "$@"
}

# Unlike a real power cut, this keeps unsynced writes.
cut_power() {
    stop_machines KILL "$@"
}

# plug NAME DISK: attaches an ext4 disk, which outlives the cards, as /disks/DISK. systemd ignores the lines of a container's fstab
# that name /dev or a UUID.
plug() {
    local image=$box/state/$2.disk
    [ -e "$image" ] || format "$image"
    cp -a --remove-destination "$(losetup --find --show --nooverlap "$image")" "$box/$1/disks/$2"
}

# unplug NAME DISK: takes effect at the next mount.
unplug() {
    rm "$box/$1/disks/$2"
}

# mount_disk NAME DISK [DIRECTORY]: plugs in a disk, and mounts it now and at every boot. The default directory is /mnt/DISK.
mount_disk() {
    local machine=$1
    local directory=${3:-/mnt/$2}
    plug "$1" "$2"
    echo "/disks/$2 $directory ext4 noatime,nofail,noinit_itable" >>"$box/$1/etc/fstab"
    inside sh -ec "mkdir -p $directory; systemctl daemon-reload; mount $directory"
}
