# shellcheck shell=bash
# A Podman whose settings, images and volumes are apart from the machine's. cross.sh and image.sh source this file.

fail() {
    echo "FAILED: $*" >&2
    exit 1
}

# require TOOL:PACKAGE...
require() {
    local tool
    [ "$(id -u)" = 0 ] || fail "this suite needs root"
    for tool in podman:podman runc:runc "$@"; do
        command -v "${tool%:*}" >/dev/null || fail "${tool%:*} is missing: install Debian's ${tool#*:}"
    done
}

# use_private_podman DIRECTORY: keeps the state there. Call it in a private mount namespace, so that no mount outlives the script.
use_private_podman() {
    mkdir -p "$1" /run/bramble-podman
    mount -t tmpfs none /run/bramble-podman
    export CONTAINERS_CONF=$1/containers.conf
    export CONTAINERS_STORAGE_CONF=$1/storage.conf
    # These settings also work without systemd, and without the right to raise limits. crun does not support hybrid cgroups.
    cat >"$CONTAINERS_CONF" <<END
[containers]
netns = "none"
default_ulimits = []
default_sysctls = []
log_driver = "k8s-file"
[network]
network_config_dir = "$1/networks"
[engine]
cgroup_manager = "cgroupfs"
events_logger = "none"
lock_type = "file"
runtime = "runc"
tmp_dir = "/run/bramble-podman/engine"
END
    cat >"$CONTAINERS_STORAGE_CONF" <<END
[storage]
driver = "overlay"
graphroot = "$1/storage"
runroot = "/run/bramble-podman/storage"
END
}
