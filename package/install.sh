#!/bin/sh
# Installs or upgrades Bramble: picks this machine's Debian package from a release, verifies its checksum and installs it.
# A truncated copy of this script does nothing, because only its last line calls a function.
set -eu

# `make dist RELEASE_URL=...` fills this in.
RELEASE_URL=

usage() {
    cat <<END
Usage: sh install.sh [SOURCE]

Installs or upgrades Bramble's Debian package. SOURCE is the URL or the directory of a release's files.
${RELEASE_URL:+The default is $RELEASE_URL}
END
}

fail() {
    echo "install.sh: $*" >&2
    exit 1
}

has() {
    command -v "$1" >/dev/null
}

# Sets `board`, which names the archive whose binary this kernel runs.
choose_board() {
    [ "$(uname -s)" = Linux ] || fail "Bramble runs only on Linux, and this is $(uname -s)"
    case $(uname -m) in
    x86_64) board=x86_64 ;;
    aarch64) board=aarch64 ;;
    # armv8l is a 64-bit kernel as a 32-bit container sees it.
    armv7l | armv8l) board=armv7 ;;
    armv6l) board=armv6 ;;
    *) fail "Bramble has no build for the processor $(uname -m), only for x86-64, ARM64, ARMv7 and ARMv6" ;;
    esac
}

# Sets `flavour`, the last part of the package's name. The system's architecture decides, because 32-bit Raspberry Pi OS boots a
# 64-bit kernel on a Pi 4 or 5. That system also calls itself armhf on ARMv6, so there the kernel decides.
choose_package() {
    use_archive="Unpack the release's bramble-VERSION-$board-linux.tar.gz instead, and follow \"Other systems\" in its docs/install.md"
    has dpkg || fail "cannot install a Debian package, because this system has no dpkg. $use_archive"
    architecture=$(dpkg --print-architecture)
    case $architecture:$board in
    armhf:armv6) flavour=armhf-armv6 ;;
    amd64:* | arm64:* | armhf:*) flavour=$architecture ;;
    *) fail "Bramble has no package for Debian's architecture $architecture. $use_archive" ;;
    esac
}

# fetch NAME: copies a file of the release into the work directory.
fetch() {
    case $source in
    http://* | https://*)
        if has curl; then
            # Only plain HTTP may redirect to plain HTTP. A download that stalls for a minute fails.
            curl --fail --silent --show-error --location --globoff --proto-redir "=https,${source%%:*}" \
                --connect-timeout 30 --speed-limit 1 --speed-time 60 --output "$work/$1" "$source/$1"
        elif has wget; then
            wget --no-verbose --timeout=60 --tries=1 --output-document="$work/$1" "$source/$1"
        else
            fail "cannot download $source/$1: install curl or wget"
        fi || fail "cannot download $source/$1, see above. Nothing was installed"
        ;;
    *) cp -- "$source/$1" "$work/$1" || fail "cannot read $source/$1: name the URL or the directory of a release" ;;
    esac
}

# Sets `package`, `checksum` and `version` from the release's list of files.
find_package() {
    fetch SHA256SUMS
    line=$(grep -E "^[0-9a-f]{64}  bramble_[0-9][0-9A-Za-z.+~-]*_$flavour\.deb\$" "$work/SHA256SUMS") ||
        fail "$source/SHA256SUMS lists no package for this machine, which needs bramble_VERSION_$flavour.deb"
    [ "$(echo "$line" | wc -l)" = 1 ] || fail "$source/SHA256SUMS lists several $flavour packages: keep one release in a directory"
    checksum=${line%% *}
    package=${line##* }
    version=${package#bramble_}
    version=${version%_*}
}

# Exits if the package must not, or need not, be installed. An installation that was interrupted is repeated.
check_installed() {
    # shellcheck disable=SC2016 # dpkg-query expands these
    state=$(dpkg-query --show --showformat='${Version} ${Status}' bramble 2>/dev/null) || return 0
    installed=${state%% *}
    case $state in
    *" not-installed") return ;;
    "$version "*" ok installed")
        install_restic
        echo "Bramble $version is already installed."
        exit 0
        ;;
    *" hold "*) fail "the package bramble is held at version $installed. To release it, run: sudo apt-mark unhold bramble" ;;
    esac
    if dpkg --compare-versions "$installed" gt "$version"; then
        fail "this machine has Bramble $installed or its data, and $version is older. To roll back, read CHANGELOG.md, then use dpkg"
    fi
}

verify() {
    actual=$(sha256sum <"$work/$package")
    [ "${actual%% *}" = "$checksum" ] ||
        fail "$package does not match its checksum in SHA256SUMS: it is incomplete or corrupt. Nothing was installed"
}

install_package() {
    # dpkg must not ask about changed settings, because the standard input may be this script. It keeps them.
    $sudo dpkg --force-confdef --force-confold --install "$work/$package" </dev/null ||
        fail "dpkg could not install $package, see above. Remove the cause, and run this script again"
    install_restic
    echo "Bramble $version is installed. To check it, run: sudo bramble status"
}

# restic copies the files in k3s's volumes. Bramble serves without it, so a failure is no error.
install_restic() {
    has restic && return
    if has apt-get; then
        echo "Installing restic, which backs up k3s's volumes."
        set -- env DEBIAN_FRONTEND=noninteractive apt-get -qq -o DPkg::Lock::Timeout=60
        # A new system has no lists of packages yet.
        { $sudo "$@" install --no-remove --no-install-recommends restic 2>/dev/null ||
            { $sudo "$@" update && $sudo "$@" install --no-remove --no-install-recommends restic; }; } </dev/null >/dev/null && return
    fi
    echo "install.sh: cannot install restic, without which k3s's volumes have no backup. To add it later, run: sudo apt install restic" >&2
}

main() {
    case $#:${1:-} in
    1:-h | 1:--help) usage && exit ;;
    0: | 1:[!-]*) ;;
    *) usage >&2 && exit 2 ;;
    esac
    source=${1:-$RELEASE_URL}
    [ -n "$source" ] || fail "this copy has no download address. Name the URL or the directory of a release: sh install.sh SOURCE"
    source=${source%/}
    choose_board
    choose_package
    sudo=
    if [ "$(id -u)" != 0 ]; then
        has sudo || fail "installing needs root, and sudo is missing: run this script as root"
        sudo=sudo
    fi
    # After a plain `su`, the path lacks programs that dpkg needs.
    PATH=$PATH:/usr/sbin:/sbin

    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    trap 'fail "interrupted. Run this script again to finish the installation"' HUP INT TERM
    find_package
    check_installed
    echo "Fetching $source/$package"
    fetch "$package"
    verify
    install_package
}

{ main "$@"; }
