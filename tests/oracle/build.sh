#!/bin/sh
# Builds what Bramble is held against into tests/oracle/bin. Usage: build.sh [PART]... (none: the first three).
#   etcd       etcd, etcdctl, etcdutl 3.7.5     (about a minute)
#   etcd-arm64  etcd and etcdutl for ARM64, whose instructions a benchmark counts (about two minutes)
#   etcdctl34  etcdctl 3.4, as Debian has it    (seconds)
#   benchmark  etcd's load generator 3.6.8      (about 20 seconds)
#   kube-client  Kubernetes' request pattern on etcd's Go client, from etcd/kube-client (seconds)
#   kube       kube-apiserver, kube-controller-manager, kube-scheduler, kubectl 1.38.0 (about 10 minutes)
#   etcd34, etcd35, etcd36   servers 3.4.13, 3.5.36 and 3.6.8, as sources of migrations (about a minute each)
#   kine       kine 0.18.0, k3s's SQLite datastore; needs a C compiler (about 5 minutes)
#   provisioner  local-path-provisioner 0.0.37, which creates and deletes k3s's volumes (about 3 CPU-minutes)
# Nothing is done when the binaries are up to date: a stamp beside them holds what they were built from.
set -eu

here=$(cd "$(dirname "$0")" && pwd)
bin=$here/bin

fail() {
    echo "tests/oracle/build.sh: $*" >&2
    exit 1
}

# recipe DIR: what its binaries depend on.
recipe() {
    cat "$here/$1/go.mod" "$here/$1/go.sum" "$here/build.sh"
    find "$here/$1" -name '*.go' | sort | xargs -r cat
    go env GOVERSION GOOS GOARCH
}

# fresh NAME DIGEST BINARY...: true if NAME was built from this and nothing has been removed since.
fresh() {
    stamp=$bin/.$1
    [ -f "$stamp" ] && [ "$(cat "$stamp")" = "$2" ] || return 1
    shift 2
    for binary in "$@"; do
        [ -x "$bin/$binary" ] || return 1
    done
}

# compile NAME LDFLAGS BINARY=PACKAGE...: builds each package of module NAME as bin/BINARY.
compile() {
    name=$1 ldflags=$2
    shift 2
    binaries=
    for pair in "$@"; do
        binaries="$binaries ${pair%%=*}"
    done
    digest=$(recipe "$name" | sha256sum)
    # shellcheck disable=SC2086 # a list of words
    if fresh "${stamp_name:-$name}" "$digest" $binaries; then
        return
    fi
    echo "oracle: building$binaries"
    for pair in "$@"; do
        (cd "$here/$name" && CGO_ENABLED=${cgo:-0} GOTOOLCHAIN=local go build -trimpath -gcflags="${gcflags:-}" -ldflags="-s -w $ldflags" -o "$bin/${pair%%=*}" "${pair#*=}") ||
            fail "${pair#*=} did not build, see above"
    done
    echo "$digest" >"$bin/.${stamp_name:-$name}"
}

etcd() {
    compile etcd "" \
        etcd=go.etcd.io/etcd/server/v3 etcdctl=go.etcd.io/etcd/etcdctl/v3 etcdutl=go.etcd.io/etcd/etcdutl/v3
}

etcd_arm64() (
    stamp_name=etcd-arm64
    export GOARCH=arm64
    compile etcd "" etcd-arm64=go.etcd.io/etcd/server/v3 etcdutl-arm64=go.etcd.io/etcd/etcdutl/v3
)

etcdctl34() {
    compile etcdctl34 "" etcdctl34=go.etcd.io/etcd/etcdctl
}

benchmark() {
    compile benchmark "" benchmark=go.etcd.io/etcd/v3/tools/benchmark
}

# In etcd's module, so that it uses the same version of the client.
kube_client() (
    stamp_name=kube-client
    compile etcd "" kube-client=./kube-client
)

kube() {
    version=k8s.io/component-base/version
    compile kube "-X $version.gitVersion=v1.38.0 -X $version.gitMajor=1 -X $version.gitMinor=38" \
        kube-apiserver=k8s.io/kubernetes/cmd/kube-apiserver \
        kube-controller-manager=k8s.io/kubernetes/cmd/kube-controller-manager \
        kube-scheduler=k8s.io/kubernetes/cmd/kube-scheduler \
        kubectl=k8s.io/kubernetes/cmd/kubectl
}

etcd34() {
    compile etcd34 "" etcd34=go.etcd.io/etcd
}

etcd35() {
    compile etcd35 "" etcd35=go.etcd.io/etcd/server/v3
}

etcd36() {
    compile etcd36 "" etcd36=go.etcd.io/etcd/server/v3
}

# With SQLite's C library, as in k3s. A subshell keeps the settings from the other parts.
kine() (
    cgo=1
    export CGO_CFLAGS=-O2 GOFLAGS=-tags=netgo,osusergo
    compile kine "" kine=github.com/k3s-io/kine
)

# Most of its code is Kubernetes' client, which compiles sooner without optimisation.
provisioner() (
    gcflags="k8s.io/...=-N -l -dwarf=false"
    compile provisioner "" local-path-provisioner=github.com/rancher/local-path-provisioner
)

command -v go >/dev/null || fail "go is missing: install Go 1.27 or later (https://go.dev/dl/)"
mkdir -p "$bin"
[ $# -gt 0 ] || set -- etcd etcdctl34 benchmark
for part in "$@"; do
    case $part in
    etcd | etcdctl34 | benchmark | kube | etcd34 | etcd35 | etcd36 | kine | provisioner) "$part" ;;
    etcd-arm64) etcd_arm64 ;;
    kube-client) kube_client ;;
    *) fail "unknown part $part; known are etcd, etcd-arm64, etcdctl34, benchmark, kube-client, kube, etcd34, etcd35, etcd36, kine, provisioner" ;;
    esac
done
