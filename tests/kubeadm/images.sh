# shellcheck shell=bash
# Downloads the nodes' programs and packs their images. Nothing is installed on the machine, and no image registry is used.
# The nodes see $cache/files as /opt/files, and $work/files as /opt/run.

: "${repo:?}" "${cache:?}"
export KUBERNETES_VERSION=1.34.3
export OLD_KUBERNETES_VERSION=1.33.4

# Uses the machine's package lists, or its own if those are missing or outdated.
fetch_debian_packages() (
    local packages=(containerd runc containernetworking-plugins busybox-static)
    local apt=(apt-get -qq -o APT::Sandbox::User=root -o Dir::Cache::pkgcache= -o Dir::Cache::srcpkgcache=)
    local package
    mkdir -p "${work:?}/debian/lists/partial"
    cd "$work/debian" || exit
    if ! "${apt[@]}" download "${packages[@]}" 2>/dev/null; then
        apt+=(-o "Dir::State::Lists=$PWD/lists")
        "${apt[@]}" update
        "${apt[@]}" download "${packages[@]}"
    fi
    for package in *.deb; do
        dpkg-deb --extract "$package" root
    done
    # Debian 13 moved it to /usr.
    [ ! -f root/bin/busybox ] || mv root/bin/busybox root/usr/bin
    mv root "$cache/files/debian"
)

# pack_image FILE CONFIG TAG...: moves $work/layer into a one-layer image, in the format of `docker save`.
pack_image() {
    local dir=$work/image
    mkdir "$dir"
    mkdir -m 1777 "$work/layer/tmp"
    tar -C "$work/layer" -cf "$dir/layer.tar" .
    jq -n --argjson config "$2" --arg layer "sha256:$(sha256sum <"$dir/layer.tar" | cut -d' ' -f1)" \
        '{os: "linux", architecture: "amd64", config: $config, rootfs: {type: "layers", diff_ids: [$layer]}}' >"$dir/config.json"
    jq -n '[{Config: "config.json", Layers: ["layer.tar"], RepoTags: $ARGS.positional}]' --args "${@:3}" >"$dir/manifest.json"
    tar -C "$dir" -cf "$1" manifest.json config.json layer.tar
    rm -rf "$dir" "$work/layer"
}

# fetch_kubernetes VERSION
fetch_kubernetes() {
    local dir=$work/kubernetes
    local name
    HOME=$work/home micromamba create -q -y -r "$work/mamba" -p "$work/conda-$1" -c conda-forge --no-deps \
        kubernetes-{server,node,client}="$1"
    mkdir -p "$dir"/{bin,images}
    mv "$work/conda-$1"/bin/kube{adm,let,ctl} "$dir/bin"
    for name in kube-apiserver kube-controller-manager kube-scheduler; do
        install -D -t "$work/layer/usr/local/bin" "$work/conda-$1/bin/$name"
        # These programs use no library, but they name the dynamic loader.
        install -D -t "$work/layer/lib64" /lib64/ld-linux-x86-64.so.2
        pack_image "$dir/images/$name.tar" '{"Env": ["PATH=/usr/local/bin"]}' "registry.k8s.io/$name:v$1"
    done
    mv "$dir" "$cache/files/$1"
}

# kubeadm_image VERSION NAME: prints the image that kubeadm uses by default.
kubeadm_image() {
    "$cache/files/$1/bin/kubeadm" config images list --kubernetes-version "v$1" | grep "/$2:"
}

pack_busybox_images() {
    install -D -t "$work/layer" "$cache/files/debian/usr/bin/busybox"
    # `kubeadm upgrade` runs `/pause -v` and waits for it to succeed.
    printf '#!/busybox sh\n[ $# != 0 ] || exec /busybox sleep 2000000000\n' >"$work/layer/pause"
    chmod 755 "$work/layer/pause"
    pack_image "$work/files/images/pause.tar" '{"Entrypoint": ["/pause"], "StopSignal": "SIGKILL"}' registry.k8s.io/pause:{3.10,3.10.1}

    install -D -t "$work/layer" "$cache/files/debian/usr/bin/busybox"
    # The provisioner's helper Pods run their scripts with it.
    mkdir "$work/layer/bin"
    ln -s /busybox "$work/layer/bin/sh"
    pack_image "$work/files/images/web.tar" '{"Cmd": ["/busybox", "httpd", "-f"], "StopSignal": "SIGKILL"}' localhost/web:1
}

# The tests' etcd 3.7 stands in for kubeadm's default etcd, under that image's name.
pack_etcd_image() {
    "$repo/tests/oracle/build.sh" etcd
    install -t "$work/files" "$repo/tests/oracle/bin/etcdutl"
    install -D -t "$work/layer/usr/local/bin" "$repo/tests/oracle/bin/etcd"
    pack_image "$work/files/images/etcd.tar" '{"Env": ["PATH=/usr/local/bin"]}' "$(kubeadm_image $KUBERNETES_VERSION etcd)"
}

# prepare_images BINARY SCENARIO...
prepare_images() {
    mkdir -p "$cache/files" "$work/files/images"
    [ -d "$cache/files/debian" ] || fetch_debian_packages
    [ -d "$cache/files/$KUBERNETES_VERSION" ] || fetch_kubernetes $KUBERNETES_VERSION
    if [[ " ${*:2}" == *" upgrade"* && ! -d $cache/files/$OLD_KUBERNETES_VERSION ]]; then
        fetch_kubernetes $OLD_KUBERNETES_VERSION
    fi
    if [[ " ${*:2}" == *" switch"* || " ${*:2}" == *" wear"* ]]; then
        pack_etcd_image
    fi
    if [[ " ${*:2}" == *" provisioner"* ]]; then
        "$repo/tests/oracle/build.sh" provisioner
        install -t "$work/files" "$repo/tests/oracle/bin/local-path-provisioner"
    fi
    pack_busybox_images
    install "$1" "$work/files/bramble"
    "$repo/package/image.sh" "$1" amd64 "$work/files/bramble-image.tar" >/dev/null
}
