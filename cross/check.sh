#!/bin/sh
# Checks a release binary against the size budget, and that it is static and position-independent.
# Usage: check.sh BINARY [BOARD]. A board from cross/targets means that another tool built the binary. Its processor is then checked
# too, and it may have a fixed address, as rustc's static ARM binaries do by default.
set -eu

binary=${1:?usage: check.sh BINARY [BOARD]}
board=${2:-}
max_bytes=18000000

fail() {
    echo "cross/check.sh: $binary $*" >&2
    exit 1
}

headers=$(LC_ALL=C readelf --file-header --program-headers "$binary" 2>/dev/null) || fail "is not an ELF executable"
machine=$(echo "$headers" | sed -n 's/^ *Machine: *//p')
case $board:$machine in
:* | x86_64:*X86-64 | aarch64:AArch64 | armv[67]:ARM) ;;
*) fail "is for the processor $machine, not for $board" ;;
esac
case $headers in *INTERP*) fail "needs a dynamic loader: build it for a musl target" ;; esac
bytes=$(wc -c <"$binary")
[ "$bytes" -le $max_bytes ] || fail "has $bytes bytes, and the budget is $max_bytes"
case $headers in
*Type:*DYN\ *) ;;
*)
    [ -n "$board" ] || fail "is not position-independent"
    echo "cross/check.sh: $binary is not position-independent, so the kernel cannot randomise its address" >&2
    ;;
esac
echo "$binary: $bytes bytes"
