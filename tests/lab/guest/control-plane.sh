# shellcheck shell=bash disable=SC2154 # the k3s script sources this file
# Gives the stand-in for k3s a real control plane: kine or etcd where k3s would run them, and kube-apiserver.
#
# Files in /etc/lab change its behaviour:
#   no-apiserver  runs only the datastore, which makes a start fast
#   controllers   also runs kube-controller-manager and kube-scheduler
#   exit          exits at once if the datastore is external
#   unready       serves, but never reports that it is ready, if the datastore is external
#   no-reset      exits with 0 before --cluster-reset has finished
#   etcd          names the program in /lab/etcd that stands for the embedded etcd

pki=/lab/pki
node_ip=$(hostname -I | cut -d' ' -f1)
etcd_name=$HOSTNAME-5d41402a
peer_url=https://$node_ip:2380
etcd_client=("--cacert=$pki/ca.crt" "--cert=$pki/node.crt" "--key=$pki/node.key")

# k3s's order: an initialised etcd, the endpoint, cluster-init or server, and last SQLite.
choose_datastore() {
    local endpoint
    endpoint=$(setting datastore-endpoint)
    if [[ -d $server/db/etcd/member/wal || -z $endpoint && ($(setting cluster-init) == true || -n $(setting server)) ]]; then
        echo etcd
    elif [[ -z $endpoint || $endpoint == sqlite:// ]]; then
        echo sqlite
    else
        echo external
    fi
}

# Asks the etcd of the server that the setting `server` names.
ask_server() {
    etcdctl "${etcd_client[@]}" --endpoints="$(setting server | sed 's/:6443$/:2379/')" "$@"
}

# Adds this server as a learner, unless an earlier start has. Prints the members for --initial-cluster.
join_etcd() {
    [ -n "$(setting token)$(setting token-file)" ] || { echo "token is required to join a cluster" >&2 && exit 1; }
    until [[ $(ask_server member list) == *$peer_url* ]]; do
        ask_server member add "$etcd_name" --learner --peer-urls="$peer_url" >&2 || sleep 1
    done
    ask_server member list | awk -F', ' -v own="$etcd_name" '{ print ($3 ? $3 : own) "=" $4 }' | paste -sd,
}

promote() {
    local id
    while id=$(ask_server member list | awk -F', ' -v url="$peer_url" '$4 == url && $6 == "true" { print $1 }') && [ -n "$id" ]; do
        ask_server member promote "$id" || sleep 0.5
    done
}

start_etcd() {
    local tls=$server/tls/etcd
    local members=$etcd_name=$peer_url
    local state=new
    mkdir -p "$tls"
    install -m 600 $pki/ca.crt "$tls/server-ca.crt"
    install -m 600 $pki/node.crt "$tls/client.crt"
    install -m 600 $pki/node.key "$tls/client.key"
    rm -f "$server/db/reset-flag"
    if [[ ! -d $server/db/etcd/member/wal && -n $(setting server) ]]; then
        members=$(join_etcd)
        state=existing
    fi
    env -u NOTIFY_SOCKET "/lab/etcd/$(cat /etc/lab/etcd 2>/dev/null || echo etcd)" --name="$etcd_name" --data-dir="$server/db/etcd" \
        --log-level=warn --listen-client-urls=https://0.0.0.0:2379 --advertise-client-urls="https://$node_ip:2379" \
        --{listen,initial-advertise}-peer-urls="$peer_url" --initial-cluster="$members" --initial-cluster-state=$state \
        --{,peer-}cert-file=$pki/node.crt --{,peer-}key-file=$pki/node.key --{,peer-}trusted-ca-file=$pki/ca.crt \
        --{,peer-}client-cert-auth --heartbeat-interval=50 --election-timeout=500 &
    [ -z "$(setting server)" ] || promote &
    printf '%s\n' --endpoints=https://127.0.0.1:2379 "${etcd_client[@]}" >/run/k3s/flags
}

# With k3s's conditions. Its flag appears before the restore is complete.
reset_cluster() {
    [ -z "$(setting server)" ] || { echo "cannot reset with a server" && exit 1; }
    # With an endpoint, k3s has no etcd to restore.
    [ -z "$(setting datastore-endpoint)" ] || exit 0
    [[ $(setting etcd-s3) != true ]] || { echo "cannot read the snapshot" && exit 1; }
    touch "$server/db/reset-flag"
    [ ! -e "$server/db/etcd" ] || mv "$server/db/etcd" "$server/db/etcd-old-$EPOCHSECONDS"
    etcdutl snapshot restore "$(setting cluster-reset-restore-path)" --data-dir="$server/db/etcd" --name="$etcd_name" \
        --initial-cluster="$etcd_name=$peer_url" --initial-advertise-peer-urls="$peer_url"
    [ -e /etc/lab/no-reset ] || echo "etcd's membership has been reset"
    exit
}

start_kine() {
    env -C "$server" /lab/etcd/kine --listen-address=127.0.0.1:12379 --metrics-bind-address=0 --compact-min-retain=0 &
    echo --endpoints=http://127.0.0.1:12379 >/run/k3s/flags
}

start_datastore() {
    mkdir -p "$server"
    [ "$(setting cluster-reset)" != true ] || reset_cluster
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

# Prints kube-apiserver's flags for the owner's settings. A k3s that gets `secrets-encryption` after its first start generates a key,
# but does not save it in the datastore.
apiserver_flags() {
    local key=$server/cred/encryption-config.json
    values kube-apiserver-arg | sed 's/^/--/'
    [ "$(setting secrets-encryption)" = true ] || return 0
    [ -e "$key" ] || cat >"$key" <<END
{"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration", "resources": [{"resources": ["secrets"],
"providers": [{"aescbc": {"keys": [{"name": "aescbckey", "secret": "$(head -c 32 /dev/urandom | base64)"}]}}, {"identity": {}}]}]}
END
    echo "--encryption-provider-config=$key"
}

# A node needs an address of its own machine, and the password with which its name was first registered.
register_node() {
    local name secret hash known
    name=$(setting node-name)
    secret=${name:-$HOSTNAME}.node-password.k3s
    [[ $(setting node-ip) =~ ^($node_ip)?$ ]] || { echo "node-ip is not an address of this machine" && exit 1; }
    hash=$(sha256sum </etc/rancher/node/password | cut -c1-64)
    until known=$(kubectl -n kube-system get secret "$secret" -o 'jsonpath={.data.hash}'); do
        kubectl -n kube-system create secret generic "$secret" --from-literal="hash=$hash" || sleep 0.5
    done
    [ "$(base64 -d <<<"$known")" = "$hash" ] || { echo "the node's password does not match the Secret $secret" && exit 1; }
}

start_apiserver() {
    local store extra
    mapfile -t extra < <(apiserver_flags)
    mapfile -t store < <(sed 's/^--endpoints/--etcd-servers/; s/^--cacert/--etcd-cafile/; s/^--\(cert\|key\)=/--etcd-\1file=/' /run/k3s/flags)
    echo admin,admin,admin,system:masters >/run/k3s/tokens.csv
    env -u NOTIFY_SOCKET /lab/kube/kube-apiserver "${store[@]}" --etcd-compaction-interval=5s --bind-address=127.0.0.1 --advertise-address="$node_ip" \
        --service-cluster-ip-range=10.96.0.0/16 --tls-cert-file=$pki/node.crt --tls-private-key-file=$pki/node.key \
        --token-auth-file=/run/k3s/tokens.csv --authorization-mode=RBAC --service-account-issuer=https://kubernetes.default.svc \
        --service-account-key-file=$pki/node.key --service-account-signing-key-file=$pki/node.key "${extra[@]}" &
    until kubectl get --raw /readyz &>/dev/null; do
        kill -0 $! || exit 1
        sleep 0.5
    done
}

start_controllers() {
    local program
    cat >/run/k3s/kubeconfig <<END
{"apiVersion": "v1", "kind": "Config", "current-context": "lab", "users": [{"name": "admin", "user": {"token": "admin"}}],
"clusters": [{"name": "lab", "cluster": {"server": "https://127.0.0.1:6443", "certificate-authority": "$pki/ca.crt"}}],
"contexts": [{"name": "lab", "context": {"cluster": "lab", "user": "admin"}}]}
END
    for program in kube-controller-manager kube-scheduler; do
        env -u NOTIFY_SOCKET /lab/kube/$program --kubeconfig=/run/k3s/kubeconfig --leader-elect=false --secure-port=0 &
    done
    until kubectl get serviceaccount/default configmap/kube-root-ca.crt &>/dev/null; do
        sleep 0.5
    done
}

# Runs between the bootstrap and the report of readiness.
start_kubernetes() {
    if [ -e /etc/lab/no-apiserver ]; then
        # shellcheck disable=SC2034 # the k3s script writes this key
        heartbeat=/registry/leases/kube-node-lease/$HOSTNAME
    else
        start_apiserver
        register_node
        [ ! -e /etc/lab/controllers ] || start_controllers
    fi
    datastore put "/registry/lab/$HOSTNAME" "$EPOCHREALTIME"
    [[ ! -e /etc/lab/unready || $(</run/k3s/datastore) != external ]] || sleep infinity
}
