#!/bin/sh
# Checks a release binary against the size budget, and that it is static and position-independent. Usage: check.sh BINARY
set -eu

binary=${1:?usage: check.sh BINARY}
max_bytes=16000000

fail() {
    echo "cross/check.sh: $binary $*" >&2
    exit 1
}

bytes=$(wc -c <"$binary")
[ "$bytes" -le $max_bytes ] || fail "has $bytes bytes, and the budget is $max_bytes"
headers=$(LC_ALL=C readelf --file-header --program-headers "$binary")
case $headers in *INTERP*) fail "needs a dynamic loader" ;; esac
case $headers in *Type:*DYN\ *) ;; *) fail "is not position-independent" ;; esac
echo "$binary: $bytes bytes"
