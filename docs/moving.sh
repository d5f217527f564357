#!/bin/sh
# Copies keys from one server with etcd's API to another, and verifies the copy. Stop all writers first.
#
# Usage: moving.sh FROM TO [PREFIX]
#
# FROM and TO are client URLs. PREFIX defaults to /, which includes k3s's CAs in /bootstrap, and "" selects all keys.
# etcdctl's TLS variables (ETCDCTL_CACERT, ...) apply to FROM only. An https URL as TO gets the certificate of the package's
# closed store, which only root can read.
# CLIENT names the client program: bramble, which is the default, or etcdctl.
set -eu

from=${1:?usage: moving.sh FROM TO [PREFIX]}
to=${2:?usage: moving.sh FROM TO [PREFIX]}
prefix=${3-/}
client=${CLIENT:-bramble}
keys_dir=/etc/bramble-k3s
case $to in
https:*)
    to_flags="--cacert=$keys_dir/ca.crt --cert=$keys_dir/client.crt --key=$keys_dir/client.key"
    mirror_flags="--dest-cacert=$keys_dir/ca.crt --dest-cert=$keys_dir/client.crt --dest-key=$keys_dir/client.key"
    ;;
*)
    to_flags=
    mirror_flags=--dest-insecure-transport=true
    ;;
esac
unset ETCDCTL_ENDPOINTS ETCDCTL_COMMAND_TIMEOUT # the client rejects a variable whose flag is also given

# at URL COMMAND...: runs a client command against one server.
at() {
    url=$1
    shift
    set -- --endpoints="$url" --command-timeout="$command_timeout" "$@"
    if [ "$url" = "$to" ]; then
        # shellcheck disable=SC2086 # a list of flags
        env -u ETCDCTL_CACERT -u ETCDCTL_CERT -u ETCDCTL_KEY "$client" $to_flags "$@"
    else
        "$client" "$@"
    fi
}

count() {
    at "$1" get "$prefix" --prefix --count-only --write-out=fields | sed -n 's/^"Count" : //p'
}

fail() {
    echo "moving.sh: $*" >&2
    exit 1
}

command_timeout=30s # short, so that a wrong URL fails early
keys=$(count "$from")
[ -n "$keys" ] || fail "cannot count the keys at $from: see the error above"
others=$(count "$to")
[ -n "$others" ] || fail "cannot count the keys at $to: see the error above"
[ "$others" = 0 ] || fail "$to already has keys with the prefix \"$prefix\". To delete them, run: $client --endpoints=$to $to_flags del \"$prefix\" --prefix"
command_timeout=10m
echo "copying $keys keys"
# shellcheck disable=SC2086 # a list of flags
"$client" --endpoints="$from" make-mirror "$to" --prefix="$prefix" $mirror_flags >/dev/null &
mirror=$!
trap 'kill $mirror 2>/dev/null || true' EXIT
trap 'exit 1' INT TERM
# Leases keep expiring, and the mirror copies their deletions, so both counts can change.
while [ "$(count "$to")" != "$(count "$from")" ]; do
    kill -0 $mirror 2>/dev/null || fail "make-mirror exited before the copy was complete: see the error above"
    sleep 1
done

# hash URL: hashes all keys and values. A failed read adds the URL, so that its hash matches no other.
hash() {
    { at "$1" get "$prefix" --prefix || echo "$1 cannot be read"; } | sha256sum
}
tries=0
until [ "$(hash "$from")" = "$(hash "$to")" ]; do
    tries=$((tries + 1))
    [ $tries -lt 5 ] || fail "the keys at $from and $to differ. Stop every client that writes to either, delete the copied keys, and run this again"
    sleep 2
done
# These keys have leases, which are not copied, so they would never expire. Kubernetes recreates them.
for kind in events masterleases peerserverleases; do
    at "$to" del "/registry/$kind/" --prefix >/dev/null
done
echo "$to now has all keys with the prefix \"$prefix\""
