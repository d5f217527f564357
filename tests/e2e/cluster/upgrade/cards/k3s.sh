#!/bin/sh
# Stands in for k3s as /root/k3s, which the boards' systemctl runs at each start of k3s.service. Its embedded etcd is only a directory.
set -eu

server=/var/lib/rancher/k3s/server
unit=/etc/systemd/system/k3s.service

# install_server FLAG...
install_server() {
    mkdir -p $server/db $server/tls /etc/rancher/k3s /etc/rancher/node
    printf '[Service]\nExecStart=/root/k3s server %s\n' "$*" >$unit
    echo 'kube-scheduler-arg: [v=2]' >/etc/rancher/k3s/config.yaml
    echo throwaway >/etc/rancher/node/password
    echo 'not a certificate' >$server/tls/server-ca.crt
    echo "K10$(sha256sum <$server/tls/server-ca.crt | cut -c-64)::server:throwaway" >$server/token
}

# reset_cluster FLAG...: keeps the snapshot as /root/restored.db.
reset_cluster() {
    cp "$(printf '%s\n' "$@" | sed -n 's/^--cluster-reset-restore-path=//p')" /root/restored.db
    mkdir -p $server/db/etcd/member/wal
    echo "etcd's membership has been reset"
}

has_setting() {
    grep -qs "^$1: \"\?http" /etc/rancher/k3s/config.yaml.d/*.yaml
}

# Selects the datastore in k3s's order, and names it in /run/datastore.
start() {
    [ ! -e $unit.d/bramble-hold.conf ] || exit 1
    if [ -d $server/db/etcd/member/wal ]; then
        echo etcd >/run/datastore
    elif has_setting datastore-endpoint; then
        bramble --command-timeout=60s put "/registry/masterleases/$(hostname -I | cut -d' ' -f1)" ''
        echo bramble >/run/datastore
    elif has_setting server; then
        mkdir -p $server/db/etcd/member/wal
        echo etcd >/run/datastore
    else
        sqlite3 $server/db/state.db \
            'INSERT INTO kine SELECT NULL, name, 0, 0, create_revision, id, lease, value, value FROM kine ORDER BY id DESC LIMIT 1'
        echo sqlite >/run/datastore
    fi
}

case $1 in
--version) echo 'k3s version v1.34.1+k3s1 (0)' ;;
install) shift && install_server "$@" ;;
server) reset_cluster "$@" ;;
*) start ;;
esac
