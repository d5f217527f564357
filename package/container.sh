# shellcheck shell=sh
# A Debian with its own systemd, in a container without a route out. try.sh and try-recovery.sh source this file. It needs root,
# mmdebstrap and systemd-container. DEBIAN_TREE may name the result of an earlier make_debian, to save the download.

box=$(mktemp -d)
leader=
nspawn=

# Kills the container, as a power cut would, and discards its files.
destroy() {
    [ -z "$leader" ] || kill -9 "$leader" 2>/dev/null || true
    [ -z "$nspawn" ] || wait "$nspawn" 2>/dev/null || true
    leader=
    nspawn=
    rm -rf --one-file-system "$box/root"
}

cleanup() {
    destroy
    rm -rf --one-file-system "$box"
}
trap cleanup EXIT
trap 'exit 1' INT TERM

fail() {
    echo "FAILED: $*" >&2
    inside systemctl --no-pager status bramble >&2 || true
    inside journalctl --no-pager -u bramble -n 30 >&2 || true
    exit 1
}

inside() {
    nsenter -t "$leader" -a env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root "$@"
}

# until_true WHAT COMMAND...: repeats the command for at least a minute.
until_true() {
    what=$1
    shift
    for _ in $(seq 300); do
        "$@" >/dev/null 2>&1 && echo "ok: $what" && return
        sleep 0.2
    done
    fail "$what"
}

property() {
    inside systemctl show bramble --property="$1" --value
}

# nspawn's first child only sets up the namespaces, and exits.
find_leader() {
    leader=$(pgrep -P "$nspawn" -x systemd)
}

is_up() {
    inside systemctl is-system-running | grep -qx -e running -e degraded
}

make_debian() {
    [ -z "${DEBIAN_TREE:-}" ] || return 0
    echo "making a Debian with systemd"
    DEBIAN_TREE=$box/debian
    mmdebstrap --quiet --variant=minbase --include=systemd-sysv,dbus,init-system-helpers bookworm "$DEBIAN_TREE"
}

# boot PACKAGE NSPAWN_FLAG...: boots a new copy of that Debian, with the package in /bramble.deb.
boot() {
    cp -a "$DEBIAN_TREE" "$box/root"
    cp "$1" "$box/root/bramble.deb"
    shift
    systemd-nspawn --quiet --register=no --keep-unit --console=pipe --machine=bramble-try -D "$box/root" "$@" --boot \
        </dev/null >"$box/console" 2>&1 &
    nspawn=$!
    until_true "the container has started" find_leader
    until_true "systemd runs" is_up
}
