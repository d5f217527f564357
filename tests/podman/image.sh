#!/usr/bin/env bash
# Runs Bramble's image under Podman as docs/install.md does, then pushes a multi-architecture image to a registry and pulls it back.
# All traffic stays in a network namespace that has only loopback. Usage, as root on x86-64: image.sh STATIC_BINARY DIRECTORY.
# The directory keeps Debian's registry server for the next run.
set -euo pipefail

REGISTRY=127.0.0.1:5000

binary=$(realpath "${1:?usage: image.sh STATIC_BINARY DIRECTORY}")
cache=$(realpath -m "${2:?usage: image.sh STATIC_BINARY DIRECTORY}")
root=$(cd "$(dirname "$0")/../.." && pwd)
# shellcheck source=tests/podman/podman.sh
. "$root/tests/podman/podman.sh"
require ip:iproute2 curl:curl jq:jq

if [ -z "${ISOLATED:-}" ]; then
    # Unpacking the package, unlike installing it, starts no server.
    mkdir -p "$cache"
    [ -x "$cache/usr/bin/docker-registry" ] || (cd "$cache" && apt-get download -qq docker-registry && dpkg-deb -x ./*.deb .)
    box=$(mktemp -d)
    trap 'rm -rf --one-file-system "$box"' EXIT
    # However the script ends, the kernel then kills its processes and drops its mounts.
    ISOLATED=$box unshare --pid --net --mount-proc --fork --kill-child "$BASH" "$0" "$@"
    exit
fi
box=$ISOLATED
ip link set lo up
use_private_podman "$box"
trap 'podman rm --all --force --time=0 >/dev/null' EXIT

# wait_until WHAT COMMAND...
wait_until() {
    local deadline=$((SECONDS + 120))
    until "${@:2}" &>"$box/output"; do
        ((SECONDS < deadline)) || fail "timed out waiting until $1: $(cat "$box/output"; podman logs --tail=20 bramble 2>&1)"
        sleep 0.2
    done
}

# start IMAGE
start() {
    podman run --detach --pull=never --name=bramble --restart=always --network=host --volume=bramble:/var/lib/etcd "$1" >/dev/null
}

# expect_value VALUE
expect_value() {
    wait_until "the server is healthy" "$binary" endpoint health
    [ "$("$binary" get greeting --print-value-only)" = "$1" ] || fail "the server should have the value $1"
}

# Every board gets the same binary, because a registry reads only the image's platform.
mkdir "$box/dist"
while read -r name _ _ platform _; do
    "$root/package/image.sh" "$binary" "$platform" "$box/dist/bramble-0-$name-image.tar" >/dev/null
done < <(grep -v '^#' "$root/cross/targets")

podman load --quiet --input="$box/dist/bramble-0-x86_64-image.tar" >/dev/null
image=$(podman images --format='{{.Repository}}:{{.Tag}}')
start "$image"
wait_until "the server is healthy" "$binary" endpoint health
podman exec bramble bramble put greeting hello >/dev/null
expect_value hello
echo "ok: $image serves clients inside and outside its container"

podman stop --time=120 bramble >/dev/null
status=$(podman inspect --format='{{.State.ExitCode}}' bramble)
[ "$status" = 0 ] || fail "a clean shutdown of process 1 should have status 0, not $status"
podman start bramble >/dev/null
expect_value hello
echo "ok: the data survives a stop and a start"

"$binary" put greeting killed >/dev/null
kill -9 "$(podman inspect --format='{{.State.Pid}}' bramble)"
expect_value killed
[ "$(podman inspect --format='{{.RestartCount}}' bramble)" = 1 ] || fail "Podman should have restarted the container once"
echo "ok: Podman restarts a killed server, which has the last write"

cat >"$box/registry.yml" <<END
version: 0.1
storage: {filesystem: {rootdirectory: $box/registry}}
http: {addr: "$REGISTRY"}
END
"$cache/usr/bin/docker-registry" serve "$box/registry.yml" &>"$box/registry.log" &
wait_until "the registry serves" curl --fail --noproxy '*' http://$REGISTRY/v2/
export CONTAINERS_REGISTRIES_CONF=$box/registries.conf
printf '[[registry]]\nlocation = "%s"\ninsecure = true\n' $REGISTRY >"$CONTAINERS_REGISTRIES_CONF"
pushed=$(CARGO_TARGET_DIR=$box "$root/package/push-image.sh" $REGISTRY/Owner/bramble)
[ "$pushed" = "$REGISTRY/owner/bramble/etcd:${image##*:}" ] || fail "the image should keep its tag, but is $pushed"
platforms=$(podman manifest inspect "$pushed" | jq -r '[.manifests[].platform | .os + "/" + .architecture + .variant] | sort | join(" ")')
[ "$platforms" = "linux/amd64 linux/arm64 linux/armv6 linux/armv7" ] || fail "the registry should have four platforms, not: $platforms"
echo "ok: the registry has $platforms under one tag"

podman rm --force bramble >/dev/null
podman rmi --all --force >/dev/null
podman pull --quiet "$pushed" >/dev/null
start "$pushed"
expect_value killed
echo "ok: a new container of the pulled image finds the data in the volume"
