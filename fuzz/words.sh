#!/bin/sh
# words.sh TARGET: prints a dictionary for libFuzzer. Without a sanitizer it does not see what texts are compared with, and would never guess the
# name of a flag or of a header; so it is told the texts of the code that it tries, and the borders of numbers.
set -eu
cd "$(dirname "$0")/../src/core"

texts() {
    grep -rohE --include='*.rs' --exclude='tests*' --exclude-dir=tests '"[A-Za-z0-9/:._+*=<-]{2,60}"' "$@" | sort -u
}

# Each flag on a line of its own, between two texts.
flags() {
    sed -n "s/^ *\"\([a-z0-9-]*\)\" [a-z0-9_]*: .*/\"\\\\x0a$1\1$2\"/p" config/table.rs
}

decimals() {
    printf '"%s"\n' 0 -1 65536 2147483647 4294967296 9223372036854775807 -9223372036854775808 18446744073709551615 1ns 2562047h 1e308
}

case $1 in
flags) texts config && decimals && flags -- = ;;
yaml) texts config && decimals && flags '' ': ' && printf '"%s"\n' '\xef\xbb\xbf' '\x0d\x0a' '&a ' '*a' '<<: ' '!!str ' '---\x0a' ;;
registry) gzip -dc ../commands/registry/schema.gz | sed -n 's/^[^ ,]* \([A-Za-z]*\) [0-9]*$/"\1"/p' | sort -u && decimals ;;
roster) texts ../commands/board/model/pki/roster.rs && printf '"%s"\n' ' founder' '\x0athis ' ::ffff: ;;
environment) printf '"%s"\n' Environment= '\\\x0a' '\\x' '\\u' '\\U' ;;
http1 | http2 | calls) texts rpc http2 && decimals ;;
gateway) texts api/http/gateway && decimals && sed -n 's/.* \([A-Za-z_]*\) = [0-9]*;.*/"\\"\1\\":"/p' pb/*.proto | sort -u ;;
# The largest and the smallest number of 64 bits as protobuf writes them, and the largest as it lies on disk.
*) printf '"%s"\n' '\xff\xff\xff\xff\xff\xff\xff\xff\x7f' '\x80\x80\x80\x80\x80\x80\x80\x80\x80\x01' '\x7f\xff\xff\xff\xff\xff\xff\xff' '\xff\xff\xff\xff\xff\xff\xff\xff' ;;
esac
