#!/bin/sh
# Prints the path of the Debian tree that container.sh boots. The first call downloads it, and needs root and mmdebstrap.
set -eu

packages=systemd-sysv,dbus,libpam-systemd,libnss-systemd,init-system-helpers,openssh-server,openssh-client,sudo,procps,sqlite3,restic
cache=$(realpath -m "${CARGO_TARGET_DIR:-$(dirname "$0")/../target}/debian")
tree=$cache/bookworm-$(echo $packages | cksum | cut -d' ' -f1)

mkdir -p "$cache"
exec 9<"$cache"
flock 9
if [ ! -d "$tree" ]; then
    rm -rf --one-file-system "$tree.partial"
    unshare --mount mmdebstrap --quiet --variant=minbase --format=directory --include=$packages bookworm "$tree.partial" >&2
    mv "$tree.partial" "$tree"
fi
echo "$tree"
