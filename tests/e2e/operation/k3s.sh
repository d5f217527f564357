#!/bin/sh
# Stands in for k3s as /root/k3s, which the boards' systemctl runs at each start of k3s.service. It selects its datastore as k3s does.
# Its embedded etcd is a real one, and its SQLite database has kine's table. Some fixtures' cards have no certificate
# for an etcd, so their embedded etcd is only a directory.
set -eu

server=/var/lib/rancher/k3s/server
unit=/etc/systemd/system/k3s.service
pid_file=/run/service/k3s.pid
address=$(hostname -I | cut -d' ' -f1)
name=pi${address##*.}-5d41402a
peer_url=http://$address:2380
# The port on which this script reaches an etcd.
port=2382

# setting NAME: flags override files, and later files override earlier ones.
setting() {
    {
        cat /etc/rancher/k3s/config.yaml /etc/rancher/k3s/config.yaml.d/*.yaml 2>/dev/null | sed -n "s/^$1: *//p" | tr -d '"'
        tr ' ' '\n' <$unit | sed -n "s/^--$1=//p"
    } | tail -n 1
}

# On a board without k3s, the tests are Bramble's clients.
datastore() {
    if [ ! -e $unit ]; then
        echo bramble
    elif [ -d $server/db/etcd/member/wal ]; then
        echo etcd
    else
        case $(setting datastore-endpoint) in
        http*) echo bramble ;;
        sqlite*) echo sqlite ;;
        *) if [ -n "$(setting server)$(setting cluster-init)" ]; then echo etcd; else echo sqlite; fi ;;
        esac
    fi
}

sql() {
    sqlite3 -cmd '.timeout 60000' $server/db/state.db "$1"
}

# ask_etcd ADDRESS ARGUMENT...
ask_etcd() {
    url=http://$1:$port
    shift
    curl -sf --max-time 5 "$url/version" >/dev/null && etcdctl --endpoints="$url" "$@"
}

put() {
    case $(datastore) in
    bramble) bramble put "$1" x ;;
    etcd) ask_etcd "$address" --command-timeout=1s put "$1" x ;;
    sqlite) sql "INSERT INTO kine VALUES (NULL, '$1', 1, 0, 0, 0, 0, x'78', NULL)" ;;
    esac
}

keys() {
    case $(datastore) in
    bramble) bramble get / --prefix --keys-only ;;
    etcd) ask_etcd "$address" --command-timeout=1s get / --prefix --keys-only ;;
    sqlite) sql 'SELECT name FROM kine WHERE deleted = 0' ;;
    esac
}

# write_files FLAG...
write_files() {
    mkdir -p $server/db $server/tls /etc/rancher/k3s
    printf '[Service]\nExecStart=/root/k3s server %s\n' "$*" >$unit
    echo 'not a certificate' >$server/tls/server-ca.crt
    echo "K10$(sha256sum <$server/tls/server-ca.crt | cut -c-64)::server:throwaway" >$server/token
}

# install_server FLAG...: etcd borrows the certificates of the board's folder.
install_server() {
    write_files "$@"
    mkdir -p $server/tls/etcd
    cp /root/pi?/client.* /root/pi?/member.* $server/tls/etcd
    cp /root/pi?/ca.crt $server/tls/etcd/server-ca.crt
    [ "$(datastore)" != sqlite ] || sql "PRAGMA journal_mode=WAL;
        CREATE TABLE kine (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT, created INTEGER, deleted INTEGER,
            create_revision INTEGER, prev_revision INTEGER, lease INTEGER, value BLOB, old_value BLOB);
        INSERT INTO kine VALUES (1, 'compact_rev_key', 1, 0, 0, 0, 0, x'', NULL)"
    systemctl start k3s
    until put "/bootstrap/$(printf throwaway | sha256sum | cut -c-12)"; do sleep 0.1; done
}

# reset_cluster FLAG...: keeps the snapshot as /root/restored.db.
reset_cluster() {
    cp "$(printf '%s\n' "$@" | sed -n 's/^--cluster-reset-restore-path=//p')" /root/restored.db
    etcdutl snapshot restore /root/restored.db --data-dir=$server/db/etcd \
        --name="$name" --initial-cluster="$name=$peer_url" --initial-advertise-peer-urls="$peer_url"
    echo "etcd's membership has been reset"
}

run_etcd() {
    if [ ! -e $server/tls/etcd/member.crt ]; then
        mkdir -p $server/db/etcd/member/wal
        exec sleep infinity
    fi
    set -- --initial-cluster="$name=$peer_url"
    leader=$(setting server | sed 's|.*//||; s|:.*||')
    if [ -n "$leader" ] && [ ! -d $server/db/etcd/member ]; then
        until added=$(ask_etcd "$leader" member add "$name" --learner --peer-urls="$peer_url"); do sleep 0.1; done
        id=$(echo "$added" | sed -n 's/^Member *\([0-9a-f]*\) .*/\1/p')
        until ask_etcd "$leader" member promote "$id"; do sleep 0.2; done &
        set -- --initial-cluster-state=existing --initial-cluster="$(echo "$added" | grep CLUSTER= | cut -d'"' -f2)"
    fi
    argument=$(setting etcd-arg)
    exec etcd "$@" ${argument:+"--$argument"} --name="$name" --data-dir=$server/db/etcd --strict-reconfig-check=false \
        --heartbeat-interval=50 --election-timeout=500 --listen-peer-urls="$peer_url" --initial-advertise-peer-urls="$peer_url" \
        --listen-client-urls="https://127.0.0.1:2379,http://$address:$port" --advertise-client-urls=https://127.0.0.1:2379 \
        --cert-file=$server/tls/etcd/member.crt --key-file=$server/tls/etcd/member.key
}

# The server's process. Like an API server, it keeps renewing its lease in Bramble. /run/datastore names its choice.
run() {
    datastore >/run/datastore
    echo $$ >$pid_file
    case $(datastore) in
    etcd) run_etcd ;;
    sqlite) put "/registry/events/$(date +%s%N)" && exec sleep infinity ;;
    bramble) while :; do if put "/registry/masterleases/$address"; then sleep 10; else sleep 0.5; fi; done ;;
    esac
}

# Starts the server regardless of the unit, as some playbooks do.
spawn() {
    [ -e $pid_file ] || setsid /root/k3s run </dev/null >/run/k3s.log 2>&1 &
    until [ -s $pid_file ]; do sleep 0.02; done
    # A server has joined once its etcd has a log.
    while [ -n "$(setting server)" ] && [ "$(datastore)" = etcd ] && [ ! -d $server/db/etcd/member/wal ]; do sleep 0.1; done
}

case $1 in
--version) echo 'k3s version v1.34.1+k3s1 (0)' ;;
kubectl) ;;
server) reset_cluster "$@" ;;
install) shift && install_server "$@" ;;
uninstall) systemctl stop k3s && rm -r $unit /etc/rancher /var/lib/rancher ;;
datastore) datastore ;;
put) put "$2" ;;
keys) keys ;;
run) run ;;
spawn) spawn ;;
*) [ ! -e $unit.d/bramble-hold.conf ] && spawn ;;
esac
