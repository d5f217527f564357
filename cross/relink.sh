#!/bin/sh
# The linker of build.sh. Zig's driver cannot pass two size options to its LLD: folding identical functions, and packing relocations.
# This script therefore links once through Zig, which prints the LLD command, and runs that command again with them.
set -euf

# cargo-zigbuild names its wrapper of Zig in the variable for the target's C compiler.
zig_cc=$(printenv "CC_$(echo "$RELINK_TARGET" | tr - _)")
log=$(ZIG_VERBOSE_LINK=1 "$zig_cc" "$@" 2>&1) || {
    echo "$log" >&2
    exit 1
}
command=$(echo "$log" | grep '^ld\.lld .* -o ' | tail -n 1)
[ -n "$command" ] || {
    echo "cross/relink.sh: Zig printed no LLD command" >&2
    exit 1
}
# shellcheck disable=SC2086 # a list of words
exec python3 -m ziglang $command --icf=all -z pack-relative-relocs
