#!/bin/sh
# Joins the boards' images in target/dist into one multi-architecture image, and pushes that with Podman, which must be logged in.
# Usage: push-image.sh REPOSITORY. The image is REPOSITORY/etcd with the archives' tag, as kubeadm expects it.
set -eu

fail() {
    echo "package/push-image.sh: $*" >&2
    exit 1
}

[ -n "${1:-}" ] || fail "name the repository: make push-image REPOSITORY=HOST/PATH"
# A registry accepts only lower case, unlike the names of accounts.
repository=$(echo "${1%/}" | tr '[:upper:]' '[:lower:]')
# Podman would complete a name without a host to that of a public registry.
case ${repository%%/*} in
*.* | *:* | localhost) ;;
*) fail "$1 does not start with the host name of a registry" ;;
esac
command -v podman >/dev/null || fail "podman is missing: install the package podman"
cd "$(dirname "$0")/.."
dist=${CARGO_TARGET_DIR:-target}/dist
set -- "$dist"/bramble-*-image.tar
[ -f "$1" ] || fail "$dist has no image: run make dist"
tag=$(tar -xOf "$1" manifest.json | sed 's/.*"RepoTags":\["[^"]*:\([^"]*\)".*/\1/')

list=localhost/bramble/list:$$
podman manifest create "$list" >/dev/null
trap 'podman manifest rm "$list" >/dev/null' EXIT
for archive; do
    podman manifest add "$list" "docker-archive:$archive" >/dev/null
done
podman manifest push --quiet --all "$list" "docker://$repository/etcd:$tag"
echo "$repository/etcd:$tag"
