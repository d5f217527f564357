#!/bin/bash
# Runs at each boot, and imitates the cloud-init and the kernel of a card from Raspberry Pi Imager.
set -euo pipefail

host=$(</boot/firmware/hostname)
hostname "$host"
echo "$host" >/etc/hostname
printf '# Written at each boot, because manage_etc_hosts is true.\n127.0.0.1 localhost\n127.0.1.1 %s\n' "$host" >/etc/hosts

# Only the machine's view of the controllers changes.
controllers=/sys/fs/cgroup/cgroup.controllers
if [ ! -e $controllers ]; then
    mount -o remount,rw /sys/fs/cgroup
    touch $controllers
fi
sed s/memory// $controllers >/run/controllers
! grep -q cgroup_enable=memory /boot/firmware/cmdline.txt || echo memory >>/run/controllers
mount --bind /run/controllers $controllers
