#!/bin/sh
# Loses a board that holds a real kube-apiserver's data, and gets every object back on a new card with one command, from an encrypted
# backup in SeaweedFS. Usage, as root: try-recovery.sh PACKAGE.deb
# It needs what container.sh needs, age-keygen and openssl. WEED names SeaweedFS's program, and KUBE_BIN the directory of
# kube-apiserver and kubectl.
set -eu

package=$(realpath "${1:?usage: try-recovery.sh PACKAGE.deb}")
kube=$(realpath "${KUBE_BIN:-$(dirname "$0")/../tests/oracle/bin}")
weed=$(command -v "${WEED:-weed}") || { echo "install SeaweedFS, or set WEED" >&2 && exit 1; }
# shellcheck source=package/container.sh
. "$(dirname "$0")/container.sh"

url='s3://backups/home?endpoint=http://127.0.0.1:8333&credentials-file=/laptop/credentials'
secret=$(openssl rand -hex 20)
s3=
trap '[ -z "$s3" ] || kill -9 "$s3"; cleanup' EXIT

create_bucket() {
    echo 's3.bucket.create -name backups' | nsenter -t "$s3" --net timeout 10 "$weed" shell -master=127.0.0.1:9333 | grep -q created
}

# The server outlives the board, which shares its network namespace.
start_s3() {
    mkdir "$box/s3"
    printf '{"identities": [{"name": "pi", "credentials": [{"accessKey": "pi", "secretKey": "%s"}], "actions": ["Admin"]}]}' \
        "$secret" >"$box/s3.json"
    unshare --net sh -ec 'ip link set lo up; exec "$@"' sh "$weed" server -ip=127.0.0.1 -dir="$box/s3" -s3 -s3.config="$box/s3.json" \
        -master.volumeSizeLimitMB=64 -master.telemetry=false >"$box/s3.log" 2>&1 &
    s3=$!
    until_true "SeaweedFS listens" grep -q ':208D .* 0A ' "/proc/$s3/net/tcp"
    until_true "it has a bucket" create_bucket
}

# The files that the owner keeps off the board.
prepare_laptop() {
    mkdir -m 700 "$box/laptop"
    age-keygen -o "$box/laptop/key.txt" 2>/dev/null
    printf '[default]\naws_access_key_id = pi\naws_secret_access_key = %s\n' "$secret" >"$box/laptop/credentials"
    echo 'admin-token,admin,admin,system:masters' >"$box/laptop/tokens.csv"
}

boot_new_card() {
    boot "$package" --network-namespace-path="/proc/$s3/ns/net" --bind-ro="$box/laptop:/laptop" --bind-ro="$kube:/opt/kube"
    inside dpkg -i /bramble.deb >/dev/null
}

kubectl() {
    inside /opt/kube/kubectl --server=https://127.0.0.1:6443 --token=admin-token --certificate-authority=/etc/kubernetes/pki/apiserver.crt "$@"
}

# The server cannot start, nor decrypt a Secret, without these files.
create_pki() {
    pki=$box/root/etc/kubernetes/pki
    mkdir -p "$pki" "$box/root/var/lib/rancher/k3s/server"
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=kube-apiserver -addext subjectAltName=IP:127.0.0.1 \
        -keyout "$pki/apiserver.key" -out "$pki/apiserver.crt" 2>/dev/null
    openssl genrsa -out "$pki/sa.key" 2048 2>/dev/null
    printf '{"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration", "resources": [{"resources": ["secrets"],
        "providers": [{"aescbc": {"keys": [{"name": "a", "secret": "%s"}]}}]}]}' "$(openssl rand -base64 32)" >"$pki/encryption.json"
    openssl rand -hex 16 >"$box/root/var/lib/rancher/k3s/server/token"
    chmod 600 "$pki"/* "$box/root/var/lib/rancher/k3s/server/token"
    chmod 644 "$pki/apiserver.crt"
}

start_kubernetes() {
    pki=/etc/kubernetes/pki
    inside systemd-run --quiet --unit=kube-apiserver /opt/kube/kube-apiserver --etcd-servers=http://127.0.0.1:2379 \
        --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --endpoint-reconciler-type=none --service-cluster-ip-range=10.96.0.0/16 \
        --tls-cert-file=$pki/apiserver.crt --tls-private-key-file=$pki/apiserver.key --token-auth-file=/laptop/tokens.csv \
        --service-account-key-file=$pki/sa.key --service-account-signing-key-file=$pki/sa.key --authorization-mode=RBAC \
        --service-account-issuer=https://kubernetes.default.svc --encryption-provider-config=$pki/encryption.json
    until_true "kube-apiserver is ready" kubectl get --raw /readyz
}

create_objects() {
    {
        echo '{"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}}'
        for n in $(seq 100); do
            metadata="\"metadata\": {\"name\": \"item-$n\", \"namespace\": \"shop\"}"
            echo "{\"apiVersion\": \"v1\", \"kind\": \"ConfigMap\", $metadata, \"data\": {\"n\": \"$n\"}}"
            echo "{\"apiVersion\": \"v1\", \"kind\": \"Secret\", $metadata, \"stringData\": {\"password\": \"$n\"}}"
        done
    } | kubectl create -f - >/dev/null
    kubectl -n shop create deployment web --image=nginx >/dev/null
    kubectl -n shop expose deployment web --port=80 >/dev/null
}

# Every object of every kind, except those that the server keeps rewriting or computes.
objects() {
    kinds=$(kubectl api-resources --verbs=list -o name | grep -v -e ^leases -e ^events -e ^componentstatuses | paste -sd,)
    kubectl get "$kinds" --all-namespaces -o \
        'jsonpath={range .items[*]}{.kind} {.metadata.namespace}/{.metadata.name} {.metadata.uid} {.data} {.spec}{"\n"}{end}' 2>/dev/null | sort
}

keys() {
    inside bramble get '' --prefix -w fields | grep -e '^"Key"' -e 'Revision" :' -e '^"Value"' | grep -v '^"Revision"'
    inside sh -c 'cd /; sha256sum etc/kubernetes/pki/* var/lib/rancher/k3s/server/token; stat -c "%a %U %n" etc/kubernetes/pki/*'
}

make_debian
prepare_laptop
start_s3
boot_new_card
create_pki
start_kubernetes
create_objects

inside bramble backup "$url" --recipient "$(age-keygen -y "$box/laptop/key.txt")" || fail "the bucket should get a first backup"
inside sh -c 'systemctl cat bramble; systemctl show bramble; journalctl; cat /proc/[0-9]*/cmdline' >"$box/visible" 2>/dev/null || true
! grep -aq "$secret" "$box/visible" || fail "the secret key should be in no unit, log or command line"
[ -z "$(inside sh -c "find \$(grep -rl $secret /etc /run) -perm /077")" ] || fail "only root should read the secret key"
kubectl -n shop create configmap last >/dev/null
objects >"$box/objects"
[ "$(grep -c ' shop/' "$box/objects")" -ge 203 ] || fail "the objects should be listed"
inside systemctl stop kube-apiserver
keys >"$box/keys"
inside bramble backup || fail "it should take a backup on request"
inside bramble snapshot list "$url" | grep -q '\.db\.gz\.age' || fail "the backup should be encrypted"

destroy
echo "ok: the board is lost, with $(wc -l <"$box/objects") objects"
boot_new_card
! inside bramble restore "$url" --yes 2>/dev/null || fail "without the key, it should restore nothing"
inside bramble restore "$url" --identity /laptop/key.txt --yes || fail "one command should restore the board"
keys | diff "$box/keys" - || fail "every key and file should be back"
start_kubernetes
objects | diff "$box/objects" - || fail "every object should be back"
kubectl -n shop create configmap afterwards >/dev/null || fail "Kubernetes should accept writes"
echo "ok: one command restored all $(wc -l <"$box/objects") objects"
