#!/bin/sh
# Writes a container image of a static binary, in the format of `docker save`, which ctr, Docker and Podman load.
# Usage: image.sh BINARY PLATFORM OUTPUT, with a platform from cross/targets. The same binary and commit give the same bytes.
set -eu

binary=${1:?usage: image.sh BINARY PLATFORM OUTPUT}
platform=${2:?usage: image.sh BINARY PLATFORM OUTPUT}
output=${3:?usage: image.sh BINARY PLATFORM OUTPUT}
root=$(cd "$(dirname "$0")/.." && pwd)
epoch=${SOURCE_DATE_EPOCH:-$("$root/cross/commit.sh" | cut -d' ' -f2)}
version=$(sed -n 's/^version = "\(.*\)"/\1/p' "$root/Cargo.toml" | head -n 1)
etcd_version=$(sed -n 's/^pub const ETCD_VERSION: &str = "\(.*\)";/\1/p' "$root/src/core/config/mod.rs")
# kubeadm chooses etcd's flags by the tag, which must be a semantic version. No public registry can answer for `localhost`.
tag=localhost/bramble/etcd:${etcd_version:?src/core/config/mod.rs has no ETCD_VERSION}-bramble.$version
case $platform in
armv*) architecture="\"architecture\":\"arm\",\"variant\":\"${platform#arm}\"" ;;
*) architecture="\"architecture\":\"$platform\"" ;;
esac
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
umask 022

archive() { # DIRECTORY FILE...
    directory=$1
    shift
    LC_ALL=C tar -C "$directory" --format=ustar --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$epoch" -cf - "$@"
}

digest() {
    sha256sum <"$1" | cut -d' ' -f1
}

install -D -m 755 "$binary" "$work/root/usr/local/bin/etcd"
for name in etcdctl etcdutl bramble; do
    ln -s etcd "$work/root/usr/local/bin/$name"
done
mkdir -p "$work/root/var/lib/etcd"
mkdir -m 1777 "$work/root/tmp"
archive "$work/root" tmp usr var >"$work/layer.tar"

# As in etcd's image, the working directory is kubeadm's data volume, so a snapshot with a relative name outlives the pod.
cat >"$work/config.json" <<END
{"created":"$(date -u -d "@$epoch" +%Y-%m-%dT%H:%M:%SZ)","os":"linux",$architecture,
"config":{"Env":["PATH=/usr/local/bin"],"Cmd":["/usr/local/bin/etcd"],"WorkingDir":"/var/lib/etcd/","ExposedPorts":{"2379/tcp":{},"2380/tcp":{}}},
"rootfs":{"type":"layers","diff_ids":["sha256:$(digest "$work/layer.tar")"]}}
END
config=$(digest "$work/config.json").json
mv "$work/config.json" "$work/$config"
echo "[{\"Config\":\"$config\",\"RepoTags\":[\"$tag\"],\"Layers\":[\"layer.tar\"]}]" >"$work/manifest.json"
archive "$work" "$config" layer.tar manifest.json >"$output"
echo "$output"
