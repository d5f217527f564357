# shellcheck shell=bash
# Takes commands and settings from the manual's code blocks, so that a wrong manual fails the suite.

: "${repo:?}"

# block PAGE TEXT: prints the only code block of docs/PAGE.md that contains TEXT.
block() {
    awk -v text="$2" '
        /^ *```/ {
            if (inside && index(code, text)) { printf "%s", code; found++ }
            inside = !inside
            indent = index($0, "`")
            code = ""
            next
        }
        inside { code = code substr($0, indent) "\n" }
        END { exit found != 1 }' "$repo/docs/$1.md" || fail "docs/$1.md should have exactly one code block with: $2"
}

# follow NODE PAGE TEXT [SED_SCRIPT]: runs that block on the node, after the script has adapted its example values.
follow() {
    local commands
    commands=$(block "$2" "$3" | sed "${4:-}") || return
    on "$1" bash -exo pipefail -c "$commands"
}

# manual_setting NAME: prints a value of the manual's configuration for a stacked etcd.
manual_setting() {
    block kubeadm imageTag: | sed -n "s/^ *$1: //p"
}

# Loads the archive under the name that `make dist` gives it for a Pi.
load_bramble_image() {
    local version
    version=$(sed -n '0,/^version = /s/^version = "\(.*\)"/\1/p' "$repo/Cargo.toml")
    on "$1" ln -sf /opt/run/bramble-image.tar "bramble-$version-aarch64-image.tar"
    follow "$1" kubeadm 'images import'
}

# edit_kubeadm_config SED_SCRIPT: makes the edit that the manual asks for in the ConfigMap.
edit_kubeadm_config() {
    echo "$1" >"$(disk pi1)/root/edit.sed"
    on pi1 env KUBE_EDITOR='sed -i -f /root/edit.sed' kubectl -n kube-system edit configmap kubeadm-config
}

# set_image NODE MANIFEST IMAGE: the new file is written outside the directory, where kubelet would read it as a second manifest.
set_image() {
    on "$1" sh -ec "sed 's|image: .*|image: $3|' $2 >/root/edited.yaml; mv /root/edited.yaml $2"
}
