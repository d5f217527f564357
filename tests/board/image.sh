# shellcheck shell=bash
# Builds a board's kernel and card from Debian's ARM packages, set up like Raspberry Pi OS. run.sh sources this file.

: "${here:?}" "${work:?}"
# The packages under test. They appear in /root on the card.
packages=$work/packages
SYSTEM_PACKAGES=('?essential' systemd systemd-sysv systemd-timesyncd libnss-systemd udev dbus e2fsprogs mount mawk passwd)
MODULES=(virtio_mmio virtio_blk crc32c_generic ext4 overlay autofs4)
# Raspberry Pi OS has Linux 6.12 or later on both systems.
KERNEL_SUITE=trixie

debian_mirror() {
    [ -z "${DEBIAN_MIRROR:-}" ] || { echo "$DEBIAN_MIRROR" && return; }
    # shellcheck disable=SC2016 # apt expands it
    apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p
}

# architecture_of SYSTEM: a system is named after its suite, followed by 32 if its programs have 32 bits.
architecture_of() {
    if [[ $1 == *32 ]]; then echo armhf; else echo arm64; fi
}

# update_apt DIR SUITE ARCHITECTURE: creates an apt state in DIR, so that this machine's dpkg learns no new architecture.
update_apt() {
    rm -rf "$1"
    mkdir -p "$1"/{etc/apt/{apt.conf.d,preferences.d},var/lib/apt/lists/partial,var/cache/apt/archives/partial}
    : >"$1/status"
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $(debian_mirror) $2 main" >"$1/etc/apt/sources.list"
    {
        echo "Dir \"$1\"; Dir::State::status \"$1/status\"; APT::Architecture \"$3\"; APT::Architectures { \"$3\"; };"
        echo 'APT::Install-Recommends "false"; APT::Sandbox::User "root"; Acquire::Languages "none"; Acquire::Retries "3";'
        apt-config dump | grep -E '^Acquire::(Check-|https?::Proxy)' || true
    } >"$1/apt.conf"
    APT_CONFIG=$1/apt.conf apt-get -qq --error-on=any update
}

# unpack ROOT DEB...: records the packages as installed, but does not run their scripts, which takes minutes under emulation.
unpack() {
    local root=$1
    local dpkg=$1/var/lib/dpkg
    local deb
    local name
    mkdir -p "$root"/usr/{bin,sbin,lib} "$dpkg"/{info,updates,triggers}
    ln -s usr/bin usr/sbin usr/lib "$root"
    for deb in "${@:2}"; do
        name=$(dpkg-deb -f "$deb" Package)
        [ "$(dpkg-deb -f "$deb" Multi-Arch)" != same ] || name+=:$(dpkg-deb -f "$deb" Architecture)
        dpkg-deb --fsys-tarfile "$deb" |
            tar -C "$root" -xv --keep-directory-symlink --quoting-style=literal --exclude='./usr/share/'{doc,locale,man}'/*' |
            sed 's,^\./$,/.,; s,^\./,/,; s,/$,,' >"$dpkg/info/$name.list"
        { dpkg-deb -f "$deb" && printf 'Status: install ok installed\n\n'; } >>"$dpkg/status"
    done
    echo 1 >"$dpkg/info/format"
}

# Does what the packages' scripts would have done, in the current directory.
configure_debian() {
    cp usr/share/base-passwd/passwd.master etc/passwd
    cp usr/share/base-passwd/group.master etc/group
    sed -E 's/^(passwd|group):.*/& systemd/' usr/share/libc-bin/nsswitch.conf >etc/nsswitch.conf
    ln -sf mawk usr/bin/awk
    mkdir -p mnt media var/log/journal etc/systemd/system/{multi-user,sysinit}.target.wants
    ln -sfn /run var/run
    echo pi1 >etc/hostname
    printf '127.0.0.1 localhost\n::1 localhost\n127.0.1.1 pi1\n' >etc/hosts
    # An empty file would get a new id at each boot, and a missing one starts the questions of a first boot.
    echo 0123456789abcdef0123456789abcdef >etc/machine-id
}

# configure_pi_os SUITE: adopts the settings of Raspberry Pi OS.
configure_pi_os() {
    echo 'LABEL=rootfs / ext4 defaults,noatime 0 1' >etc/fstab
    # timesyncd carries the time over a reboot. It gets no server to ask.
    printf '[Time]\nFallbackNTP=\n' >etc/systemd/timesyncd.conf
    ln -sf /lib/systemd/system/systemd-timesyncd.service etc/systemd/system/sysinit.target.wants/
    [ "$1" = bookworm ] || printf '[Journal]\nStorage=volatile\n' >etc/systemd/journald.conf
}

# These units, and udev's survey of all devices, are slow under emulation.
shorten_boot() {
    local unit
    for unit in getty{.target,-static.service} {serial-getty,modprobe}@.service timers.target \
        {ldconfig,e2scrub_reap,kmod-static-nodes}.service \
        systemd-{firstboot,hwdb-update,journal-catalog-update,logind,modules-load,binfmt,pstore,tmpfiles-setup-dev{,-early}}.service \
        {dev-hugepages,dev-mqueue,sys-kernel-{debug,tracing,config},sys-fs-fuse-connections}.mount; do
        ln -sf /dev/null "etc/systemd/system/$unit"
    done
    mkdir -p etc/systemd/system/systemd-udev-trigger.service.d
    printf '[Service]\nExecStart=\nExecStart=udevadm trigger --action=add --subsystem-match=block\n' \
        >etc/systemd/system/systemd-udev-trigger.service.d/disks.conf
}

install_agent() {
    install -D -t usr/local/lib/board "$here"/guest/{agent,steps}.sh
    install -m 644 "$here/guest/agent.service" etc/systemd/system/
    ln -sf ../agent.service etc/systemd/system/multi-user.target.wants/
}

# prepare_system SYSTEM: creates $work/SYSTEM/root. It downloads only if the list of packages has changed.
prepare_system() (
    dir=$work/$1
    if [ "$(cat "$dir/unpacked" 2>/dev/null)" != "${SYSTEM_PACKAGES[*]}" ]; then
        echo "downloading Debian $1"
        rm -rf "$dir"
        update_apt "$dir/apt" "${1%32}" "$(architecture_of "$1")"
        APT_CONFIG=$dir/apt/apt.conf apt-get -qq --download-only install "${SYSTEM_PACKAGES[@]}"
        unpack "$dir/root" "$dir"/apt/var/cache/apt/archives/*.deb
        rm -r "$dir/apt"
        echo "${SYSTEM_PACKAGES[*]}" >"$dir/unpacked"
    fi
    cd "$dir/root" || exit
    configure_debian
    configure_pi_os "${1%32}"
    shorten_boot
    install_agent
    rm -f root/*.deb
    cp "$packages"/*.deb root/
)

# download_kernel FLAVOUR ARCHITECTURE: leaves vmlinuz, busybox and the modules in the current directory.
download_kernel() {
    local package
    local module
    local file
    update_apt "$PWD/apt" "$KERNEL_SUITE" "$2"
    local -x APT_CONFIG=$PWD/apt/apt.conf
    package=$(apt-cache depends "linux-image-$1" | awk '/Depends: linux-image/ { print $2 }')
    apt-get -qq download "$package" busybox-static
    mkdir unpacked initramfs
    dpkg-deb -x busybox-static_*.deb unpacked
    # depmod takes long over all modules.
    dpkg-deb --fsys-tarfile linux-image-*.deb |
        tar -C unpacked -x --wildcards './boot/vmlinuz-*' '*/modules.*' '*/kernel/'{fs,lib,crypto,drivers/{virtio,block}}
    ln -s usr/lib unpacked/lib
    depmod -b unpacked "${package#linux-image-}"
    mv unpacked/boot/vmlinuz-* vmlinuz
    install -D -t initramfs/bin unpacked/usr/bin/busybox
    for module in "${MODULES[@]}"; do
        modprobe -C /dev/null -d "$PWD/unpacked" -S "${package#linux-image-}" --show-depends "$module"
    done | awk '$1 == "insmod" && !seen[$2]++ { print $2 }' | while read -r file; do
        xz -dc "$file" >"initramfs/$(basename "$file" .xz)"
        basename "$file" .xz
    done >initramfs/modules
    rm -r apt unpacked ./*.deb
}

# prepare_kernel FLAVOUR ARCHITECTURE: creates vmlinuz and initrd in $work/FLAVOUR. Debian's kernel has disks and ext4 as modules.
prepare_kernel() (
    dir=$work/$1
    if [ "$(cat "$dir/unpacked" 2>/dev/null)" != "${MODULES[*]}" ]; then
        echo "downloading linux-image-$1"
        rm -rf "$dir"
        mkdir "$dir"
        cd "$dir" || exit
        download_kernel "$@"
        echo "${MODULES[*]}" >unpacked
    fi
    cd "$dir/initramfs" || exit
    install "$here/guest/init.sh" init
    find . | cpio --quiet -o -H newc >../initrd
)

# format FILE SIZE LABEL [MKE2FS_FLAG...]: writes a sparse ext4 image with the features of Raspberry Pi OS's.
format() {
    rm -f "$1"
    truncate -s "$2" "$1"
    mke2fs -q -t ext4 -b 4096 -O ^64bit,^huge_file -E lazy_itable_init=0 -L "$3" "${@:4}" "$1"
}
