#!/bin/sh
# Makes programs that run the boards' binaries, each under an emulated processor of its board, and prints their paths: what tests take as
# BOARDS. Usage: emulate.sh PROFILE [NAME...]: as built by cross/build.sh; no names: all of cross/targets.
set -eu

root=$(cd "$(dirname "$0")/.." && pwd)
out=$(realpath "${CARGO_TARGET_DIR:-$root/target}")
profile=${1:?usage: emulate.sh PROFILE [NAME...]}
shift
[ $# -gt 0 ] || set -- $(sed '/^#/d; s/ .*//' "$root/cross/targets")
[ "$profile" != dev ] || profile=debug
mkdir -p "$out/cross"
for name in "$@"; do
    read -r _ target _ _ cpu <<EOF
$(grep "^$name " "$root/cross/targets")
EOF
    case $name in
    x86_64 | aarch64) qemu=qemu-$name ;;
    *) qemu='qemu-arm' ;;
    esac
    # Prefer the dynamically linked emulator, whose clock libfaketime can move.
    qemu=$(command -v "$qemu" || command -v "$qemu-static") || qemu=
    emulator="$qemu -cpu $cpu"
    if [ "$name" = x86_64 ]; then
        # It runs natively, unless a test traces its system calls.
        emulator="\${QEMU_STRACE:+${qemu:-qemu-x86_64}}"
    elif [ -z "$qemu" ]; then
        echo "cross/emulate.sh: the emulator for $name is missing: install qemu-user" >&2
        exit 1
    fi
    printf '#!/bin/sh\nexec %s "%s" "$@"\n' "$emulator" "$out/$target/$profile/bramble" >"$out/cross/$name"
    chmod +x "$out/cross/$name"
    echo "$out/cross/$name"
done
