#!/usr/bin/env bash
# Tests package/install.sh against a server on loopback. The real dpkg installs small packages into a temporary directory, and
# scripts play the machine. Needs dpkg, python3, curl and wget, but not root. package/try.sh installs the real package this way.
set -euo pipefail

here=$(cd "$(dirname "$0")" && pwd)
box=$(mktemp -d)
trap 'rm -rf "$box"' EXIT
umask 022
touch "$box/output"

fail() {
    cat "$box/output" >&2
    echo "FAILED: $*" >&2
    exit 1
}

for tool in dpkg python3 curl wget; do
    command -v $tool >/dev/null || fail "$tool is missing"
done

# make_release VERSION FLAVOUR...: each package records its version and flavour in /etc/installed.
make_release() {
    local version=$1
    local tree=$box/tree
    local flavour
    mkdir -p "$box/releases/$version" "$tree"/{DEBIAN,etc}
    echo /etc/settings >"$tree/DEBIAN/conffiles"
    echo "defaults of $version" >"$tree/etc/settings"
    # shellcheck disable=SC2016 # dpkg runs this
    printf '#!/bin/sh\necho >>"$DPKG_ROOT/configured"\n[ ! -e "$DPKG_ROOT/kill-dpkg" ] || kill -9 $PPID\n' >"$tree/DEBIAN/postinst"
    chmod 755 "$tree/DEBIAN/postinst"
    for flavour in "${@:2}"; do
        echo "$version $flavour" >"$tree/etc/installed"
        printf '%s\n' "Package: bramble" "Version: $version" "Architecture: ${flavour%-*}" "Maintainer: none" "Description: none" \
            >"$tree/DEBIAN/control"
        dpkg-deb -Znone --root-owner-group --build "$tree" "$box/releases/$version/bramble_${version}_$flavour.deb" >/dev/null
    done
    (cd "$box/releases/$version" && sha256sum -- *.deb >SHA256SUMS)
}

# provide NAME BODY: gives the machine a command.
provide() {
    printf '#!/bin/sh\n%s\n' "$2" >"$box/bin/$1"
    chmod +x "$box/bin/$1"
}

# new_machine [PROCESSOR ARCHITECTURE [KERNEL]]: a machine without Bramble, with an ordinary user who may use sudo.
new_machine() {
    local architecture=${2:-arm64}
    local dpkg
    dpkg="$(command -v dpkg) --root=$box/root --log=/dev/null --force-not-root --force-bad-path --force-script-chrootless"
    rm -rf "${box:?}"/{bin,root,tmp}
    mkdir -p "$box"/{bin,tmp} "$box"/root/var/lib/dpkg/{info,updates}
    touch "$box/root/var/lib/dpkg/status"
    echo "$architecture" >"$box/root/var/lib/dpkg/arch"
    command -v sh cat cp curl grep mktemp rm sha256sum wc | xargs ln -s -t "$box/bin"
    provide uname "if [ \$1 = -m ]; then echo ${1:-aarch64}; else echo ${3:-Linux}; fi"
    provide id 'echo 1000'
    provide sudo 'AS_ROOT=1 exec "$@"'
    provide dpkg-query "exec $(command -v dpkg-query) --admindir=$box/root/var/lib/dpkg \"\$@\""
    provide dpkg "case \$* in
        --print-architecture) echo $architecture ;;
        *--install*) [ \"\$AS_ROOT\" ] || [ \$(id -u) = 0 ] && PATH='$PATH' exec $dpkg \"\$@\" ;;
        *) exec $dpkg \"\$@\" ;;
        esac"
}

on_machine=(env -i "PATH=$box/bin" "TMPDIR=$box/tmp")

# Runs the script from a pipe, as `curl ... | sh` does.
installer() {
    "${on_machine[@]}" sh -s -- "$@" < <(cat "$box/install.sh") &>"$box/output"
}

installed() {
    cat "$box/root/etc/installed" 2>/dev/null || echo nothing
}

# expect TEXT PACKAGE: checks the output, what is installed, and that no download is left behind.
expect() {
    grep -qF -- "$1" "$box/output" || fail "the output should contain: $1"
    [ "$(installed)" = "$2" ] || fail "$2 should be installed, not $(installed)"
    [ -z "$(ls -A "$box/tmp")" ] || fail "the work directory should be removed"
}

# installs PACKAGE [SOURCE]
installs() {
    installer "${@:2}" || fail "the script should install $1"
    expect "is installed" "$1"
}

# refuses MESSAGE [SOURCE]
refuses() {
    local before
    before=$(installed)
    ! installer "${@:2}" || fail "the script should fail with: $1"
    expect "$1" "$before"
}

make_release 1.9.0 amd64 arm64 armhf armhf-armv6
make_release 1.10.0 arm64
exec 3< <(exec python3 "$here/server.py" "$box/releases")
server=$!
trap 'kill $server; rm -rf "$box"' EXIT
read -r port <&3
url=http://127.0.0.1:$port
"$here/../../package/fill-installer.sh" "$url/redirected/1.9.0" >"$box/install.sh"

while read -r processor architecture flavour; do
    new_machine "$processor" "$architecture"
    installs "1.9.0 $flavour"
done <<END
x86_64 amd64 amd64
aarch64 arm64 arm64
aarch64 armhf armhf
armv8l armhf armhf
armv7l armhf armhf
armv6l armhf armhf-armv6
END
echo "ok: each board gets its package from the release's address"

installer || fail "a second run should succeed"
expect "already installed" "1.9.0 armhf-armv6"
[ "$(wc -l <"$box/root/configured")" = 1 ] || fail "a second run should not restart the service"
echo "ok: a second run changes nothing"

new_machine
installs "1.9.0 arm64" "$box/releases/1.9.0/"
echo mine >"$box/root/etc/settings"
echo bramble hold | "$box/bin/dpkg" --set-selections
refuses "apt-mark unhold" "$url/whole/1.10.0"
echo bramble install | "$box/bin/dpkg" --set-selections
installs "1.10.0 arm64" "$url/whole/1.10.0"
[ "$(cat "$box/root/etc/settings")" = mine ] || fail "an upgrade should keep changed settings"
refuses "1.9.0 is older"
"$box/bin/dpkg" --remove bramble >/dev/null
refuses "1.9.0 is older"
installs "1.10.0 arm64" "$url/whole/1.10.0"
echo "ok: an upgrade keeps the settings and respects a hold, and a downgrade is refused"

cp -r "$box"/releases/{1.9.0,corrupt}
cp "$box"/releases/corrupt/bramble_1.9.0_{armhf,arm64}.deb
cp -r "$box"/releases/{1.9.0,mixed}
cat "$box/releases/1.10.0/SHA256SUMS" >>"$box/releases/mixed/SHA256SUMS"
for downloader in curl wget; do
    new_machine
    rm "$box/bin/curl"
    refuses "install curl or wget"
    ln -s "$(command -v $downloader)" "$box/bin"
    refuses "does not match its checksum" "$url/whole/corrupt"
    refuses "does not match its checksum" "$url/unframed/1.9.0"
    refuses "cannot download $url/truncated/1.9.0/bramble_1.9.0_arm64.deb" "$url/truncated/1.9.0"
    refuses "cannot download $url/whole/absent/SHA256SUMS" "$url/whole/absent"
    installs "1.9.0 arm64"
    echo "ok: with $downloader, a corrupt, truncated or missing download installs nothing"
done

for signal in INT TERM HUP; do
    new_machine
    rm -f "$box/releases/stalled"
    # Job control gives the script a process group, which a terminal would signal. The option undoes a caller's `nohup` or `&`.
    set -m
    env --default-signal "${on_machine[@]}" sh "$box/install.sh" "$url/stalled/1.9.0" </dev/null &>"$box/output" &
    set +m
    until [ -e "$box/releases/stalled" ]; do
        kill -0 $! || fail "the download should start"
        sleep 0.02
    done
    kill -s $signal -- -$!
    ! wait $! || fail "SIG$signal should fail the script"
    expect interrupted nothing
done
touch "$box/root/kill-dpkg"
! installer || fail "the script should fail if dpkg is killed"
expect "run this script again" "1.9.0 arm64"
rm "$box/root/kill-dpkg"
installs "1.9.0 arm64"
"$box/bin/dpkg-query" --status bramble | grep -qx "Status: install ok installed" || fail "the next run should finish the installation"
echo "ok: an interrupted download leaves nothing, and the next run finishes an interrupted installation"

new_machine
installs "1.9.0 arm64"
expect "cannot install restic" "1.9.0 arm64"
# shellcheck disable=SC2016 # the stand-ins expand these
provide env 'shift; exec "$@"'
# It knows no package before an update.
provide apt-get "case \$* in *update) : >$box/root/lists ;; *restic) [ -e $box/root/lists ] && [ \"\$AS_ROOT\" ] && cp $box/bin/id $box/bin/restic ;; esac"
installer || fail "a second run should add restic"
[ -e "$box/bin/restic" ] || fail "restic should be installed"
rm "$box/bin/apt-get"
installer || fail "a third run should succeed"
! grep restic "$box/output" || fail "an installed restic needs no word"
echo "ok: restic is installed where apt can, and named where it cannot"

new_machine
size=$(wc -c <"$box/install.sh")
for length in $(seq 100 500 "$size") $(seq $((size - 16)) $((size - 2))); do
    head -c "$length" "$box/install.sh" | "${on_machine[@]}" sh &>"$box/output" || true
    [ "$(installed)" = nothing ] || fail "the first $length bytes of the script should do nothing"
done
echo "ok: a truncated script does nothing"

new_machine riscv64 riscv64
refuses "no build for the processor riscv64"
new_machine arm64 arm64 Darwin
refuses "runs only on Linux"
new_machine armv6l armel
refuses "architecture armel. Unpack the release's bramble-VERSION-armv6-linux.tar.gz"
new_machine x86_64 amd64
refuses "needs bramble_VERSION_amd64.deb" "$url/whole/1.10.0"
rm "$box/bin/dpkg"
refuses "no dpkg. Unpack the release's bramble-VERSION-x86_64-linux.tar.gz"
echo "ok: an unsupported machine gets an error that names the cause"

new_machine
refuses "several arm64 packages" "$url/whole/mixed"
refuses "name the URL or the directory" "$box/absent"
refuses "Usage:" --unknown
rm "$box/bin/sudo"
refuses "run this script as root"
provide id 'echo 0'
installs "1.9.0 arm64"
"$here/../../package/fill-installer.sh" >"$box/install.sh"
refuses "no download address"
! "$here/../../package/fill-installer.sh" "$url/it's" &>"$box/output" || fail "a URL with a quote should be refused"
echo "ok: a wrong source, option or user is explained"
