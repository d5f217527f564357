# shellcheck shell=bash disable=SC2154,SC2034 # run.sh sources the files that share these variables
# The steps that the tasks are made of.

K3S_TOKEN=/var/lib/rancher/k3s/server/token
# The boards that should hold the data. Each runs k3s.
members=()
# The package that the owner installs: `released` or `current`.
package=released
# The check that follows each of the owner's commands.
after_step=:

# as_root MACHINE COMMAND...: for the suite's own checks, which stay out of the transcript.
as_root() {
    local machine=$1
    inside "${@:2}"
}

# attempt MACHINE COMMAND_LINE: runs it as the user pi, without a terminal. The output is also kept for `said`, and is
# printed without the progress lines that a terminal would erase.
attempt() {
    echo "$1\$ $2"
    as_root "$1" timeout 300 setpriv --reuid=pi --regid=pi --init-groups env -C /home/pi HOME=/home/pi USER=pi bash -ec "$2" \
        </dev/null 2>&1 | tee "$box/output" | sed -u 's/.*\x1b\[K//; s/^/    /'
}

# fail_with_output MESSAGE: repeats the end of the last attempt's output, which the journals would push out of sight.
fail_with_output() {
    fail "$1"$'\n'"$(tail -n 10 "$box/output")"
}

# on MACHINE COMMAND_LINE
on() {
    attempt "$@" || fail_with_output "on $1, this should succeed: $2"
    $after_step
    reboot_if_asked "$1"
}

# A container cannot reboot by itself, so its `reboot` only leaves a file.
reboot_if_asked() {
    [ -e "$box/$1/reboot-requested" ] || return 0
    rm "$box/$1/reboot-requested"
    reboot_board "$1"
}

# answering ANSWER MACHINE COMMAND_LINE: runs it on a terminal.
answering() {
    on "$2" "echo $1 | ssh -qtt localhost '$3'"
}

# follow MACHINE PATTERN: runs the command that the last one printed, from the pattern to the end of its line.
follow() {
    said "$2"
    on "$1" "$(grep -Eom1 -e "$2.*" "$box/output" | tr -d '\r')"
}

# flash MACHINE [HOST_NAME [KERNEL_PARAMETERS]]: boots a new card at the machine's address. All cards have the same user, with the
# same ssh key. As on Raspberry Pi OS, the memory cgroup is off, and each boot resets the host's name and /etc/hosts.
flash() {
    local root=$box/$1
    local key=$box/state/id_ed25519
    local -A first_address=([laptop]=10.77.0.2 [pi1]=10.77.1.11 [pi2]=10.77.1.12 [pi3]=10.77.1.13)
    echo "# $1 gets a new card"
    new_card "$1" "$(address "$1" 2>/dev/null || echo "${first_address[$1]}")" "${2:-$1}"
    [ -e "$key" ] || ssh-keygen -q -t ed25519 -N '' -C '' -f "$key"
    install -D -m 600 -t "$root/etc/skel/.ssh" "$key"
    cp "$key.pub" "$root/etc/skel/.ssh/authorized_keys"
    printf 'StrictHostKeyChecking accept-new\nLogLevel ERROR\nKexAlgorithms curve25519-sha256\n' >"$root/etc/skel/.ssh/config"
    echo 'pi ALL=(ALL) NOPASSWD: ALL' >"$root/etc/sudoers.d/pi"
    ln -s /lab/guest/k3s /lab/etcd/etcd{,ctl,utl} "$root/usr/local/bin"
    printf '#!/bin/sh\ntouch /reboot-requested\n' | install /dev/stdin "$root/usr/local/sbin/reboot"
    install -D -m 644 -t "$root/boot/firmware" "$root/etc/hostname"
    echo "rootwait ${3:-}" >"$root/boot/firmware/cmdline.txt"
    cp "$here/guest/boot.service" "$root/usr/lib/systemd/system"
    systemctl --quiet --root="$root" enable boot.service
    switch_on "$1"
    as_root "$1" useradd --create-home --shell /bin/bash --groups adm pi
}

# flash_prepared MACHINE [HOST_NAME]: the owner also turns the memory cgroup on beforehand, and forgets the old card's host key.
flash_prepared() {
    flash "$1" "${2:-$1}" 'cgroup_memory=1 cgroup_enable=memory'
    forget_host_key "$1"
}

forget_host_key() {
    [ ! -e "$box/laptop/home/pi/.ssh/known_hosts" ] || on laptop "ssh-keygen -R $(address "$1") &>/dev/null"
}

# The laptop needs the program, but no server.
install_package() {
    if [ "$1" = laptop ]; then
        on laptop "dpkg-deb --fsys-tarfile /lab/$package.deb | sudo tar -x -C / ./usr/bin/bramble"
    else
        on "$1" "sudo dpkg -i /lab/$package.deb >/dev/null"
    fi
}

# set_up MACHINE...: new cards with the package.
set_up() {
    local name
    for name; do
        flash_prepared "$name"
        install_package "$name"
    done
}

reboot_board() {
    echo "# $1 reboots"
    switch_off "$1"
    switch_on "$1"
}

# install_k3s BOARD: as in the quick start. A board without Bramble gets the endpoint of an etcd.
install_k3s() {
    if [ -e "$box/$1/usr/bin/bramble" ]; then
        on "$1" 'sudo bramble k3s switch; sudo k3s install'
        return
    fi
    on "$1" 'sudo mkdir -p /etc/rancher/k3s
        echo "datastore-endpoint: \"http://127.0.0.1:2379\"" | sudo tee /etc/rancher/k3s/config.yaml >/dev/null
        sudo k3s install'
}

# run_installer BOARD COMMAND_LINE: the stand-in takes the place of the script that the line downloads.
run_installer() {
    on "$1" "curl() { echo 'sudo -E k3s install \"\$@\"'; }; $2"
}

# follow_installer BOARD: runs the installer line of the last output, after any step for the memory cgroup.
follow_installer() {
    local line
    said 'curl -sfL https://get.k3s.io'
    line=$(grep -om1 'curl -sfL.*' "$box/output" | tr -d '\r')
    ! grep -q 'memory cgroup' "$box/output" || follow "$1" 'sudo sed'
    run_installer "$1" "$line"
}

# join_k3s BOARD...: installs further servers, which get only the token from the owner.
join_k3s() {
    local board
    for board; do
        mkdir -p "$box/$board/etc/rancher/k3s"
        echo "token: $(cat "$box/state/token")" >"$box/$board/etc/rancher/k3s/config.yaml"
        on "$board" 'sudo k3s install'
    done
}

# Prints NAME=ADDRESS for each board.
places() {
    local board
    for board; do
        printf '%s=%s ' "$board" "$(address "$board")"
    done
}

# put_objects BOARD NAMESPACE COUNT: writes through k3s, and prints "KEY VALUE" for each object. A transaction takes up to 128.
put_objects() {
    local objects
    objects=$(seq "$3" | sed "s|.*|/registry/configmaps/$2/item-& $2-&|")
    printf '\nput %s\n\n\n' "${objects//$'\n'/$'\n'put }" | as_root "$1" k3s etcdctl --command-timeout=60s txn >/dev/null
    echo "$objects"
}

# create_objects NAMESPACE COUNT: writes objects that every later check expects.
create_objects() {
    put_objects "${members[0]}" "$@" >>"$box/state/objects"
}
