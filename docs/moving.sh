#!/bin/sh
# Copies keys from one server that speaks etcd's API to another, and compares both. Usage: moving.sh FROM TO [PREFIX]
# FROM and TO are client URLs; PREFIX is /registry unless given, and "" means all keys. Nobody may write meanwhile. For TLS, etcdctl's variables
# (ETCDCTL_CACERT, ...) count for FROM, and TO has to be plain. CLIENT= is bramble, or an etcdctl.
set -eu

from=${1:?usage: moving.sh FROM TO [PREFIX]}
to=${2:?usage: moving.sh FROM TO [PREFIX]}
prefix=${3-/registry}
client=${CLIENT:-bramble}
unset ETCDCTL_ENDPOINTS ETCDCTL_COMMAND_TIMEOUT # they would be refused beside the flags below

# at URL COMMAND...
at() {
    url=$1
    shift
    set -- "$client" --endpoints="$url" --command-timeout="$patience" "$@"
    if [ "$url" = "$to" ]; then
        env -u ETCDCTL_CACERT -u ETCDCTL_CERT -u ETCDCTL_KEY "$@"
    else
        "$@"
    fi
}

count() {
    at "$1" get "$prefix" --prefix --count-only --write-out=fields | sed -n 's/^"Count" : //p'
}

fail() {
    echo "moving.sh: $*" >&2
    exit 1
}

patience=30s # whoever is there answers by then
keys=$(count "$from")
[ -n "$keys" ] || fail "the keys at $from cannot be counted, see above"
others=$(count "$to")
[ -n "$others" ] || fail "the keys at $to cannot be counted, see above"
[ "$others" = 0 ] || fail "$to has keys below \"$prefix\" already. If nobody needs them: $client --endpoints=$to del \"$prefix\" --prefix"
patience=10m
echo "copying $keys keys"
"$client" --endpoints="$from" make-mirror "$to" --prefix="$prefix" --dest-insecure-transport=true >/dev/null &
mirror=$!
trap 'kill $mirror 2>/dev/null || true' EXIT
trap 'exit 1' INT TERM
# Leases go on ending meanwhile, and take keys with them on both sides.
while [ "$(count "$to")" != "$(count "$from")" ]; do
    kill -0 $mirror 2>/dev/null || fail "the copy has ended too early, see above"
    sleep 1
done

# The hash of all keys and values at URL. Those that cannot be read to the end are equal to none.
hash() {
    { at "$1" get "$prefix" --prefix || echo "$1 cannot be read"; } | sha256sum
}
tries=0
until [ "$(hash "$from")" = "$(hash "$to")" ]; do
    tries=$((tries + 1))
    [ $tries -lt 5 ] || fail "the copies differ; does somebody write?"
    sleep 2
done
# These hang on leases, which the copies do not: they would stay for ever. Kubernetes makes new ones.
for kind in events masterleases peerserverleases; do
    at "$to" del "/registry/$kind/" --prefix >/dev/null
done
echo "$to holds all keys below \"$prefix\""
