#!/usr/bin/env bash
# Destroys a board while a real kube-apiserver writes to it. One command on a new card must bring back every object that is older than
# two intervals of the backup log, and `restore --at` a deleted namespace.
# Usage, as root: try-recovery.sh PACKAGE.deb [directory] [seaweedfs] [rclone]. The default is all three destinations.
#
# It needs what container.sh needs, age-keygen, jq and openssl. WEED and RCLONE name the S3 servers' programs, and KUBE_BIN the
# directory of kube-apiserver, kube-controller-manager and kubectl.
set -eu

package=$(realpath "${1:?usage: try-recovery.sh PACKAGE.deb [DESTINATION...]}")
kube=$(realpath "${KUBE_BIN:-$(dirname "$0")/../tests/oracle/bin}")
# shellcheck source=package/container.sh
. "$(dirname "$0")/container.sh"
# shellcheck source=tests/lab/bucket.sh
. "$(dirname "$0")/../tests/lab/bucket.sh"

destinations=("${@:2}")
((${#destinations[@]})) || destinations=(directory seaweedfs rclone)
for destination in "${destinations[@]}"; do
    case $destination in
    directory) ;;
    seaweedfs) command -v "${WEED:-weed}" >/dev/null || fail "install SeaweedFS, or set WEED" ;;
    rclone)
        rclone=$(command -v "${RCLONE:-rclone}") || fail "install rclone, or set RCLONE"
        [[ $("$rclone" serve s3 --help 2>&1) == *--auth-key* ]] || fail "$rclone cannot serve S3: set RCLONE to a newer one"
        ;;
    *) fail "unknown destination $destination: use directory, seaweedfs or rclone" ;;
    esac
done
secret=$(openssl rand -hex 20)

# Each start_DESTINATION sets `place`, the `interval` in seconds that `bramble backup` chooses for it, and the flags for encryption.
start_directory() {
    place=/mnt/usb
    interval=10
    recipient=()
    identity=()
}

# use_bucket PORT
use_bucket() {
    until_true "the S3 server listens" bash -c ": </dev/tcp/$HOST_ADDRESS/$1"
    place="s3://backups/home?endpoint=http://$HOST_ADDRESS:$1&credentials-file=/laptop/credentials"
    interval=60
    recipient=(--recipient "$(age-keygen -y "$box/laptop/key.txt")")
    identity=(--identity /laptop/key.txt)
}

start_seaweedfs() {
    serve_bucket "$secret"
    use_bucket $BUCKET_PORT
}

start_rclone() {
    mkdir -p "$box/rclone/backups"
    "$rclone" serve s3 "$box/rclone" --config='' --addr="$HOST_ADDRESS:9000" --auth-key="board,$secret" &>"$box/rclone.log" &
    use_bucket 9000
}

# The files that the owner keeps off the board.
prepare_laptop() {
    mkdir -m 700 "$box/laptop"
    age-keygen -o "$box/laptop/key.txt" 2>/dev/null
    printf '[default]\naws_access_key_id = board\naws_secret_access_key = %s\n' "$secret" >"$box/laptop/credentials"
    echo 'admin-token,admin,admin,system:masters' >"$box/laptop/tokens.csv"
    cat >"$box/laptop/kubeconfig" <<END
apiVersion: v1
kind: Config
clusters: [{name: home, cluster: {server: "https://127.0.0.1:6443", certificate-authority: /etc/kubernetes/pki/apiserver.crt}}]
users: [{name: admin, user: {token: admin-token}}]
contexts: [{name: home, context: {cluster: home, user: admin}}]
current-context: home
END
}

boot_new_card() {
    new_card board 10.77.1.11
    switch_on board
    mount_disk board usb
    inside dpkg -i /bramble.deb >/dev/null
}

kubectl() {
    inside /opt/kube/kubectl --kubeconfig=/laptop/kubeconfig "$@"
}

# The server cannot start, nor decrypt a Secret, without these files.
create_pki() {
    local pki=$box/board/etc/kubernetes/pki
    mkdir -p "$pki" "$box/board/var/lib/rancher/k3s/server"
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=kube-apiserver -addext subjectAltName=IP:127.0.0.1 \
        -keyout "$pki/apiserver.key" -out "$pki/apiserver.crt" 2>/dev/null
    openssl genrsa -out "$pki/sa.key" 2048 2>/dev/null
    printf '{"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration", "resources": [{"resources": ["secrets"],
        "providers": [{"aescbc": {"keys": [{"name": "a", "secret": "%s"}]}}]}]}' "$(openssl rand -base64 32)" >"$pki/encryption.json"
    openssl rand -hex 16 >"$box/board/var/lib/rancher/k3s/server/token"
    chmod 600 "$pki"/* "$box/board/var/lib/rancher/k3s/server/token"
    chmod 644 "$pki/apiserver.crt"
}

start_kubernetes() {
    local pki=/etc/kubernetes/pki
    local keys=/etc/bramble-k3s
    inside systemd-run --quiet --collect --unit=kube-apiserver /opt/kube/kube-apiserver --etcd-servers=https://127.0.0.1:2379 \
        --etcd-cafile=$keys/ca.crt --etcd-certfile=$keys/client.crt --etcd-keyfile=$keys/client.key \
        --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --endpoint-reconciler-type=none --service-cluster-ip-range=10.96.0.0/16 \
        --tls-cert-file=$pki/apiserver.crt --tls-private-key-file=$pki/apiserver.key --token-auth-file=/laptop/tokens.csv \
        --service-account-key-file=$pki/sa.key --service-account-signing-key-file=$pki/sa.key --authorization-mode=RBAC \
        --service-account-issuer=https://kubernetes.default.svc --encryption-provider-config=$pki/encryption.json
    until_true "kube-apiserver is ready" kubectl get --raw /readyz
    inside systemd-run --quiet --collect --unit=kube-controller-manager /opt/kube/kube-controller-manager --kubeconfig=/laptop/kubeconfig \
        --controllers=namespace --leader-elect=false --secure-port=0
}

# create_objects NAMESPACE
create_objects() {
    local n metadata
    kubectl create namespace "$1" >/dev/null
    for n in $(seq 100); do
        metadata="\"metadata\": {\"name\": \"item-$n\", \"namespace\": \"$1\"}"
        echo "{\"apiVersion\": \"v1\", \"kind\": \"ConfigMap\", $metadata, \"data\": {\"n\": \"$n\"}}"
        echo "{\"apiVersion\": \"v1\", \"kind\": \"Secret\", $metadata, \"stringData\": {\"password\": \"$n\"}}"
    done | kubectl create -f - >/dev/null
    kubectl -n "$1" create deployment web --image=nginx >/dev/null
    kubectl -n "$1" expose deployment web --port=80 >/dev/null
}

# Creates a ConfigMap every second until the board dies, and prints when each was acknowledged.
write_ticks() {
    local n=1000
    while kubectl create configmap "tick-$((++n))" &>/dev/null; do
        echo "$(date +%s.%N) configmap/tick-$n"
        sleep 1
    done
}

# Every object of every kind, except the ticks and those that the server keeps rewriting or computes.
objects() {
    local kinds
    kinds=$(kubectl api-resources --verbs=list -o name | grep -v -e ^leases -e ^events -e ^componentstatuses | paste -sd,)
    kubectl get "$kinds" --all-namespaces -o \
        'jsonpath={range .items[*]}{.kind} {.metadata.namespace}/{.metadata.name} {.metadata.uid} {.data} {.spec}{"\n"}{end}' 2>/dev/null |
        grep -v ' default/tick-' | sort
}

# The same as stored, with their revisions, and Kubernetes's files.
keys() {
    inside bramble get /registry/ --prefix -w json | jq -c '.kvs[] | .key |= @base64d | select(.key | test("/(leases/|peerserverleases/|events/|tick-)") | not)'
    inside sh -c 'cd /; sha256sum etc/kubernetes/pki/* var/lib/rancher/k3s/server/token; stat -c "%a %U %n" etc/kubernetes/pki/*'
}

full_backups() {
    inside bramble snapshot list "$place" | grep -Eo '[^ ]*\.db\.gz(\.age)?' | sort -u
}

check_secret_is_hidden() {
    inside sh -c 'systemctl cat bramble; systemctl show bramble; journalctl; cat /proc/[0-9]*/cmdline' >"$box/visible" 2>/dev/null || true
    ! grep -aq "$secret" "$box/visible" || fail "the secret key should be in no unit, log or command line"
    [ -z "$(inside sh -c "find \$(grep -rl $secret /etc /run) -perm /077")" ] || fail "only root should read the secret key"
}

# `shop` is in the full backup. `blog`, and the deletion of `shop`, are only in the log.
fill_board() {
    boot_new_card
    create_pki
    start_kubernetes
    create_objects shop
    inside bramble backup "$place" "${recipient[@]}" || fail "$place should get a first backup"
    full_backups >"$box/full"
    [ -s "$box/full" ] || fail "the backup should be listed"
    ((${#identity[@]} == 0)) || check_secret_is_hidden
    create_objects blog
    objects >"$box/objects-before"
    [ "$(grep -c -e ' shop/' -e ' blog/' "$box/objects-before")" -ge 404 ] || fail "the objects should be listed"
    # A time selects the last upload before it.
    sleep $((interval + 5))
    before_deletion=$(date -u +%FT%TZ)
    sleep 2
    kubectl delete namespace shop --timeout=5m
    objects >"$box/objects"
    keys >"$box/keys"
}

destroy_board() {
    write_ticks >"$box/ticks" &
    local writer=$!
    sleep $((2 * interval + 15))
    full_backups | diff "$box/full" - || fail "only the log should hold the later writes"
    kill -0 $writer || fail "Kubernetes should still be writing"
    destroyed=$(date +%s.%N)
    cut_power board
    wait $writer
}

check_ticks() {
    local due restored
    kubectl get configmaps -o name | grep /tick- >"$box/restored" || true
    restored=$(wc -l <"$box/restored")
    due=$(awk "\$1 < $destroyed - 2 * $interval" "$box/ticks" | wc -l)
    ((due > 0 && restored >= due)) || fail "$due ticks are older than two intervals, and $restored are back"
    seq -f configmap/tick-%g 1001 $((1000 + restored)) | diff - "$box/restored" || fail "the restored ticks should have no gap"
    awk "NR == $restored + 1 { printf \"the oldest lost write was %.0f s old\n\", $destroyed - \$1 }" "$box/ticks"
}

restore_board() {
    boot_new_card
    if ((${#identity[@]})); then
        ! inside bramble restore "$place" --yes || fail "without the key, it should restore nothing"
    fi
    inside bramble restore "$place" "${identity[@]}" --yes || fail "one command should restore the board"
    keys | diff "$box/keys" - || fail "every key and file should be back"
    start_kubernetes
    objects | diff "$box/objects" - || fail "every object should be back"
    check_ticks
    kubectl create configmap afterwards >/dev/null || fail "Kubernetes should accept writes"
    inside bramble backup | grep -F "${place%%\?*}" || fail "the backups should have resumed"
    ((${#identity[@]} == 0)) || check_secret_is_hidden
    until_true "the new board is healthy" inside bramble status --check
    echo "ok: $destination: one command restored $(cat "$box/objects" "$box/restored" | wc -l) objects"
}

undo_deletion() {
    inside systemctl stop kube-controller-manager kube-apiserver
    inside bramble restore --at "$before_deletion" "${identity[@]}" --yes || fail "the moment before the deletion should be restored"
    start_kubernetes
    objects | diff "$box/objects-before" - || fail "the deleted namespace should be back"
    [ "$(kubectl get namespace shop -o 'jsonpath={.status.phase}')" = Active ] || fail "the namespace should not be terminating"
    echo "ok: $destination: --at brought back the deleted namespace"
}

isolate "$@"
nspawn_flags=(--bind-ro="$package:/bramble.deb" --bind-ro="$box/laptop:/laptop" --bind-ro="$kube:/opt/kube")
prepare_laptop
for destination in "${destinations[@]}"; do
    "start_$destination"
    fill_board
    destroy_board
    restore_board
    undo_deletion
done
