# shellcheck shell=bash disable=SC2154 # the k3s script sources this file
# Gives the stand-in for k3s a real control plane: kine or etcd where k3s would run them, and kube-apiserver.
#
# Files in /etc/lab change its behaviour:
#   no-apiserver  runs only the datastore, which makes a start fast
#   exit          exits at once if the datastore is external
#   unready       serves, but never reports that it is ready, if the datastore is external

pki=/lab/pki

# k3s's order: an initialised etcd, the endpoint, cluster-init, and last SQLite.
choose_datastore() {
    local endpoint
    endpoint=$(setting datastore-endpoint)
    if [[ -d $server/db/etcd/member/wal || -z $endpoint && $(setting cluster-init) == true ]]; then
        echo etcd
    elif [[ -z $endpoint || $endpoint == sqlite:// ]]; then
        echo sqlite
    else
        echo external
    fi
}

start_etcd() {
    local tls=$server/tls/etcd
    install -D -m 600 $pki/ca.crt "$tls/server-ca.crt"
    install -m 600 $pki/node.crt "$tls/client.crt"
    install -m 600 $pki/node.key "$tls/client.key"
    env -u NOTIFY_SOCKET etcd --name="$HOSTNAME-5d41402a" --data-dir="$server/db/etcd" --log-level=warn --listen-client-urls=https://127.0.0.1:2379 \
        --advertise-client-urls=https://127.0.0.1:2379 --listen-peer-urls=https://127.0.0.1:2380 \
        --initial-advertise-peer-urls=https://127.0.0.1:2380 --initial-cluster="$HOSTNAME-5d41402a=https://127.0.0.1:2380" \
        --{,peer-}cert-file=$pki/node.crt --{,peer-}key-file=$pki/node.key --{,peer-}trusted-ca-file=$pki/ca.crt \
        --{,peer-}client-cert-auth --heartbeat-interval=20 --election-timeout=200 &
    printf '%s\n' --endpoints=https://127.0.0.1:2379 --cacert=$pki/ca.crt --cert=$pki/node.crt --key=$pki/node.key >/run/k3s/flags
}

start_kine() {
    env -C "$server" /lab/etcd/kine --listen-address=127.0.0.1:12379 --metrics-bind-address=0 --compact-min-retain=0 &
    echo --endpoints=http://127.0.0.1:12379 >/run/k3s/flags
}

start_datastore() {
    mkdir -p "$server"
    choose_datastore >/run/k3s/datastore
    case $(</run/k3s/datastore) in
    etcd) start_etcd ;;
    sqlite) start_kine ;;
    external)
        [ ! -e /etc/lab/exit ] || exit 1
        load_settings
        ;;
    esac
    until datastore --dial-timeout=200ms --command-timeout=200ms get /registry/health &>/dev/null; do
        sleep 0.1
    done
}

kubectl() {
    /lab/kube/kubectl --server=https://127.0.0.1:6443 --certificate-authority=$pki/ca.crt --token=admin "$@"
}

start_apiserver() {
    local store
    mapfile -t store < <(sed 's/^--endpoints/--etcd-servers/; s/^--cacert/--etcd-cafile/; s/^--\(cert\|key\)=/--etcd-\1file=/' /run/k3s/flags)
    echo admin,admin,admin,system:masters >/run/k3s/tokens.csv
    env -u NOTIFY_SOCKET /lab/kube/kube-apiserver "${store[@]}" --etcd-compaction-interval=5s --bind-address=127.0.0.1 --advertise-address=10.77.1.11 \
        --service-cluster-ip-range=10.96.0.0/16 --tls-cert-file=$pki/node.crt --tls-private-key-file=$pki/node.key \
        --token-auth-file=/run/k3s/tokens.csv --authorization-mode=RBAC --service-account-issuer=https://kubernetes.default.svc \
        --service-account-key-file=$pki/node.key --service-account-signing-key-file=$pki/node.key &
    until kubectl get --raw /readyz &>/dev/null; do
        sleep 0.5
    done
}

# Runs between the bootstrap and the report of readiness.
start_kubernetes() {
    [ -e /etc/lab/no-apiserver ] || start_apiserver
    datastore put "/registry/lab/$HOSTNAME" "$EPOCHREALTIME"
    [[ ! -e /etc/lab/unready || $(</run/k3s/datastore) != external ]] || sleep infinity
}
