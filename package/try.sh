#!/usr/bin/env bash
# Installs, kills, hangs, upgrades, backs up, restores and purges a Debian package under a systemd of its own
# (container.sh). tests/lab has an owner's usual tasks. Usage, as root: try.sh PACKAGE.deb [ETCDCTL]
# shellcheck disable=SC2016 # the container expands the quoted commands
set -eu

package=$(realpath "${1:?usage: try.sh PACKAGE.deb [ETCDCTL]}")
etcdctl=$(realpath "${2:-$(dirname "$0")/../tests/oracle/bin/etcdctl}")
# shellcheck source=package/container.sh
. "$(dirname "$0")/container.sh"

serves() {
    [ "$(property ActiveState)" = active ] && inside bramble get greeting | grep -q hello
}

# restarted_since PID: whether a new process serves the data.
restarted_since() {
    [ "$(property MainPID)" != "$1" ] && serves
}

# http_status HEADER...: the status of a range request through the gateway.
http_status() {
    inside bash -c 'exec 3<>/dev/tcp/127.0.0.1/2379
        printf "%s\r\n" "POST /v3/kv/range HTTP/1.0" "$@" "Content-Length: 14" "" "{\"key\":\"YQ==\"}" >&3
        read -r _ status _ <&3; echo "$status"' bash "$@"
}

isolate "$@"
mkdir "$box/release"
cp "$package" "$box/release/bramble_$(dpkg-deb --field "$package" Version)_$(dpkg --print-architecture).deb"
cp "$(dirname "$0")/install.sh" "$box/release"
(cd "$box/release" && sha256sum -- *.deb >SHA256SUMS)
nspawn_flags=(--bind-ro="$box/release:/release" --bind-ro="$package:/bramble.deb" --bind-ro="$etcdctl:/usr/bin/etcdctl")
new_card board 10.77.1.11
switch_on board

inside sh /release/install.sh /release >/dev/null
[ "$(property ActiveState)" = active ] || fail "the service should be active after installation"
inside env -C /etc/bramble-k3s etcdctl --cacert=ca.crt --cert=client.crt --key=client.key put greeting hello >/dev/null ||
    fail "the service should accept a write"
! inside etcdctl --command-timeout=1s get greeting 2>/dev/null || fail "the service should require a certificate"
[ "$(property StatusText)" = "serving clients" ] || fail "the service should report its status to systemd"
[ "$(inside systemctl is-enabled bramble)" = enabled ] || fail "the service should be enabled"
echo "ok: install.sh starts and enables the service"

inside sh -ec 'sed -i "/^#ETCD_.*_CLIENT_URLS=/s/^#//" /etc/default/bramble; systemctl restart bramble'
inside etcdctl get greeting | grep -q hello || fail "the listen URLs of the owner should open the store"
serves || fail "the commands should follow the listen URLs of the owner"
[ "$(http_status 'Host: localhost:2379')" = 200 ] || fail "the gateway should serve local programs"
[ "$(http_status 'Host: localhost:2379' 'Origin: http://site.example')" = 403 ] || fail "the service should refuse another origin"
[ "$(http_status 'Host: site.example:2379' 'Origin: http://site.example:2379')" = 421 ] || fail "the service should refuse a page's own host"
echo "ok: the service refuses web pages"

pid=$(property MainPID)
inside sh -c "kill -9 $pid"
until_true "the service restarts with its data after a kill" restarted_since "$pid"

inside sh -c 'mkdir -p /run/systemd/system/bramble.service.d
    printf "[Service]\nWatchdogSec=3\n" >/run/systemd/system/bramble.service.d/soon.conf
    systemctl daemon-reload && systemctl restart bramble'
pid=$(property MainPID)
inside sh -c "kill -STOP $pid"
until_true "the watchdog restarts a hung service" restarted_since "$pid"
inside journalctl -u bramble | grep -q 'Watchdog timeout' || fail "the journal should report a watchdog timeout"

pid=$(property MainPID)
inside dpkg -i /bramble.deb >/dev/null
restarted_since "$pid" || fail "the service should restart after an upgrade"
echo "ok: an upgrade restarts the service and keeps its data"

inside sh -c 'systemctl stop bramble
    echo "none /var/lib/private/bramble tmpfs nofail,no-such-option" >/etc/fstab && systemctl daemon-reload'
! inside systemctl start bramble 2>/dev/null || fail "the service should not start without its data disk"
inside sh -c ': >/etc/fstab && systemctl daemon-reload && systemctl start bramble'
serves || fail "the service should have its data once the disk is back"
echo "ok: a missing data disk does not create an empty store"

inside bramble backup >/dev/null || fail "the service should take a backup without any setup"

# The steps of docs/without-the-package.md.
inside sh -ec 'bramble snapshot save /root/backup.db >/dev/null
    systemctl stop bramble
    rm -r /var/lib/bramble/member
    bramble snapshot restore /root/backup.db --data-dir /var/lib/bramble --bump-revision 50000000 --mark-compacted
    timeout 60 systemctl start bramble' || fail "the restore of a snapshot should succeed"
until_true "the service starts from a snapshot that root restored" serves

inside sh -ec 'mkdir -p /mnt/backup /srv/disk; mount -t tmpfs none /mnt/backup; chmod 700 /srv/disk'
inside bramble backup '/srv/100% "odd"' >/dev/null || fail "the service should back up outside the unit's writable paths"
! inside bramble backup /mnt/backup || fail "backups to memory should need consent"
inside bramble backup /mnt/backup --yes || fail "the service should back up to a disk"
! inside bramble backup /srv/disk/bramble || fail "a directory that the service's user cannot reach should be rejected"
inside bramble backup | grep -q /mnt/backup/bramble || fail "backups should still go to the disk after a rejected directory"
echo "ok: one command moves the backups, unless they then fail"

# The steps of docs/clustering.md for one board. As on Debian, the board's name resolves to a loopback address.
install_folder() { # MESSAGE [FLAG]
    inside sh -c "umask 077; timeout 120 bramble cluster install /root/bramble-cluster/pi1 ${2:-}" || fail "$1"
}
serves_with_tls() {
    inside sh -c '. /etc/bramble-cluster/client.env; etcdctl get greeting' | grep -q hello
}
certificate_expiries() {
    inside bash -c 'exec 3<>/dev/tcp/127.0.0.1/2381; printf "GET /metrics HTTP/1.0\r\n\r\n" >&3; cat <&3' |
        grep '^bramble_certificate_expiry'
}
inside sh -ec 'echo "127.0.1.1 pi1" >>/etc/hosts; cd /root; bramble cluster init pi1 --days 400 >/dev/null'
install_folder "the folder should install on a store with data"
serves_with_tls || fail "the service should serve its data over TLS"
inside bramble member list | grep -q ', pi1, https://pi1:2380,' || fail "the member's peer URL should have changed"
echo "ok: a member with data has TLS"

pid=$(property MainPID)
before=$(certificate_expiries)
inside sh -c 'cd /root; bramble cluster renew >/dev/null'
install_folder "renewed certificates should install"
[ "$(certificate_expiries)" != "$before" ] || fail "the service should use the renewed certificate"
[ "$(property MainPID)" = "$pid" ] || fail "a renewal should restart nothing"
inside sh -c "kill -9 $pid"
until_true "a renewal needs no restart, and TLS still works after a kill" serves_with_tls

inside sh -c 'systemctl stop bramble; rm -r /var/lib/bramble/member'
! inside timeout 20 systemctl start bramble 2>/dev/null || fail "a cluster member should not start without its store"
echo "ok: a member that has lost its store creates no new cluster"

inside sh -ec 'dpkg -P bramble; dpkg -i /bramble.deb' >/dev/null
! inside bramble cluster install /root/bramble-cluster/pi1 </dev/null || fail "an old folder should create no cluster without --new-cluster"
install_folder "the folder should install on the package's unused store" --new-cluster
inside test -d /var/lib/private/bramble.unused-1 || fail "the unused store should have been moved aside"
inside bramble put greeting hello >/dev/null || fail "the new cluster should accept a write"
inside systemctl restart bramble
serves_with_tls || fail "the new cluster should have its data after a restart"
echo "ok: a new cluster replaces the package's unused store"

inside dpkg -P bramble >/dev/null
inside test ! -e /etc/bramble-cluster || fail "a purge should leave no keys"
inside test ! -e /var/lib/private/bramble || fail "a purge should leave no store"
inside test ! -e /etc/default/bramble || fail "a purge should leave no settings"
inside test ! -e /usr/bin/bramble || fail "a purge should leave no program"
inside test ! -e /etc/bramble-backup || fail "a purge should leave no backup settings"
inside sh -c 'ls /var/lib/bramble-backups/*.db.gz' >/dev/null || fail "a purge should keep the backups"
echo "ok: a purge keeps only the backups"

# The service and two plain processes form a cluster. The service's files are overwritten while it runs.
inside sh -ec 'cluster=pi1=http://127.0.0.1:2380,pi2=http://127.0.0.2:12380,pi3=http://127.0.0.3:12380
    dpkg -x /bramble.deb /root/unpacked
    for n in 2 3; do
        systemd-run --quiet --unit=pi$n /root/unpacked/usr/bin/bramble --name=pi$n --data-dir=/root/pi$n --initial-cluster=$cluster \
            --listen-client-urls=http://127.0.0.$n:12379 --advertise-client-urls=http://127.0.0.$n:12379 \
            --listen-peer-urls=http://127.0.0.$n:12380 --initial-advertise-peer-urls=http://127.0.0.$n:12380
    done
    mkdir -p /run/systemd/system/bramble.service.d
    printf "[Service]\nEnvironment=%s %s %s\n" ETCD_NAME=pi1 "ETCD_INITIAL_CLUSTER=$cluster ETCD_SCRUB_INTERVAL=2s" \
        "ETCD_INITIAL_ADVERTISE_PEER_URLS=http://127.0.0.1:2380 ETCD_LISTEN_PEER_URLS=http://127.0.0.1:2380" \
        >/run/systemd/system/bramble.service.d/soon.conf
    dpkg -i /bramble.deb' >/dev/null
until_true "the cluster of three accepts a write" inside bramble put greeting hello
inside sh -ec 'bramble defrag >/dev/null; cd /var/lib/bramble/member; shred --exact --iterations=1 snap/db* wal/*.wal'
until_true "a corrupt member is rebuilt from its peers" inside sh -c 'bramble status | grep "fetched the state from a peer"'
serves || fail "the rebuilt member should have its data"
inside sh -c 'systemctl stop pi2 pi3; rm -r /run/systemd/system/bramble.service.d; dpkg -P bramble' >/dev/null

# Simulates an etcd that still runs on the client port.
inside perl -MIO::Socket::INET -e '$held = IO::Socket::INET->new(Listen => 1, ReuseAddr => 1, LocalAddr => "127.0.0.1:2379") or die; $SIG{TERM} = sub { exit }; sleep' &
until_true "another server listens on the port" inside grep -q ':094B .* 0A ' /proc/net/tcp
for time in first second; do
    inside dpkg -i /bramble.deb >/dev/null 2>&1
    [ "$(property ActiveState)" = inactive ] || fail "the service should not start while its port is in use ($time time)"
    [ "$(inside systemctl is-enabled bramble)" = disabled ] || fail "the service should stay disabled while its port is in use ($time time)"
done
inside sh -c 'kill $(pidof perl)'
inside systemctl enable --now bramble 2>/dev/null
[ "$(property ActiveState)" = active ] || fail "the service should start once it is enabled"
echo "ok: the service stays disabled while another server uses its port"
