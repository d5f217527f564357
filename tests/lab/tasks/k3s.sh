# shellcheck shell=bash disable=SC2154,SC2034 # run.sh sources the files that share these variables
# The life of one k3s server. After each of k3s's own actions, the owner does what the status says.

K3S_DROP_IN=/etc/rancher/k3s/config.yaml.d/bramble.yaml
K3S_DATABASE=/var/lib/rancher/k3s/server/db/state.db
K3S_VERSION=v1.34.1+k3s1
# With Secrets encryption, a k3s that lacks this flag cannot use the cluster.
INSTALL_K3S="sudo env INSTALL_K3S_VERSION=$K3S_VERSION k3s install --secrets-encryption"
ALL_ELECTIONS='controller-manager scheduler cloud-controller-manager k3s:30s'

# has_file BOARD PATH TEXT
has_file() {
    [ "$(as_root "$1" cat "$2")" = "$3" ] || fail "$2 on $1 should be: $3"
}

# page_is JQ_CONDITION: reads the page as a browser would, so that only bramble-files.service can have updated it.
page_is() {
    as_root pi1 bramble status --endpoints=http://127.0.0.1:2381 -w json | jq '{health, k3s, findings}' | tee /dev/stderr | jq -e "$1"
}

# page_reports STATE
page_reports() {
    until_true "the page shows that k3s is $1" page_is ".k3s == \"$1\" and .health == \"degraded\""
    fails pi1 'sudo bramble k3s status' warning
}

# reinstall_k3s BOARD: the printed installer line must select the version that the cluster has had.
reinstall_k3s() {
    follow_installer "$1"
    has_file "$1" /usr/local/share/k3s-version $K3S_VERSION
}

# Tries once per start of the member. It would report more attempts as a client that keeps trying, for up to 150 s.
check_needs_certificate() {
    local invocation
    invocation=$(machine=pi1 property InvocationID)
    [ "$invocation" != "${checked_invocation-none}" ] || return 0
    checked_invocation=$invocation
    fails pi1 'etcdctl --endpoints=https://127.0.0.1:2379 --cacert=/etc/bramble-k3s/ca.crt --command-timeout=1s get /' 'deadline exceeded'
}

check_closed() {
    fails pi1 'bramble get /bootstrap/ --prefix' 'with sudo'
    check_needs_certificate
    fails pi1 'bramble status --endpoints=http://127.0.0.1:2380 --command-timeout=1s' 'cannot get the status'
    has_file pi1 /run/k3s/elections k3s:150s
    until_true "the page is healthy" page_is '.k3s == "switched" and .health == "healthy"'
    check_data
}

# The last release has switched a k3s from SQLite, with low wear, which the upgrade keeps. Then k3s loses its drop-in.
task_k3s_released() {
    members=(pi1)
    package=released
    cut_power "${!init_pid[@]}"
    rm -f "$box"/state/{objects,usb.disk}
    set_up pi1
    mount_disk pi1 usb
    on pi1 "sudo mkdir -p /etc/rancher/k3s; echo 'kube-scheduler-arg: [v=2]' | sudo tee /etc/rancher/k3s/config.yaml; $INSTALL_K3S"
    on pi1 'sudo bramble k3s switch --yes --low-wear; sudo bramble backup /mnt/usb; sudo k3s rotate-keys'
    create_objects shop 50
    # Bramble recognises Kubernetes by this namespace, which only an API server would create.
    on pi1 'sudo k3s etcdctl put /registry/namespaces/kube-system {}'
    package=current
    install_package pi1
    check_data
    # shellcheck disable=SC2016 # the board expands it
    on pi1 'sudo grep -z RELAXED_PREFIXES "/proc/$(systemctl show bramble -P MainPID)/environ" | tr "\0" "\n"'
    said "^$(grep PREFIXES "$here/../../src/commands/board/model/service/low_wear.env")\$"
    check_closed
    # The release has left k3s no database to return to.
    fails pi1 "sudo rm $K3S_DROP_IN; sudo systemctl restart k3s" failed
    reports pi1 k3s-datastore
    on pi1 'sudo bramble k3s switch --yes'
    check_healthy
}

# Each setting can be taken back, and a plain rerun keeps it.
task_k3s_close() {
    on pi1 'sudo bramble k3s switch --yes --no-low-wear'
    answering y pi1 'sudo bramble k3s switch --low-wear'
    check_closed
    on pi1 "cat $K3S_DROP_IN; head -c 2090000 /dev/zero | sudo k3s etcdctl put /large; sudo bramble del /large; findmnt -no OPTIONS /"
    said 'lazytime|commit=30'
    changes_nothing on pi1 'sudo bramble k3s switch --yes --tls --fresh'
    on pi1 'sudo bramble k3s switch --yes --no-tls --no-low-wear; bramble endpoint health; sudo bramble k3s status'
    said 'syncs +every write$'
    changes_nothing on pi1 'sudo bramble k3s switch --yes; sudo bramble status --check'
    notes pi1 store-open
    rehearsed pi1 'sudo bramble k3s switch --yes --tls --low-wear'
    fails pi1 'sudo rm /etc/bramble-k3s/client.key; sudo bramble k3s status' 'run: sudo bramble k3s switch'
    on pi1 'sudo bramble k3s switch --yes'
    reboot_board pi1
    check_data
    check_closed
    on pi1 "$(grep '^sudo etcdctl' "$here/../../docs/tls.md"); systemctl is-active bramble-files.timer"
}

# Configuration management deletes the drop-in. k3s must serve neither old data nor none.
task_k3s_drop_in() {
    on pi1 "sudo rm $K3S_DROP_IN"
    page_reports disconnected
    fails pi1 'sudo systemctl restart k3s' failed
    on pi1 'sudo bramble k3s switch'
    check_closed
}

# First the owner repeats the quick start, and then installs k3s alone.
task_k3s_reinstall() {
    on pi1 'sudo k3s uninstall'
    page_reports locked-out
    on pi1 'sudo bramble k3s switch --yes'
    page_reports switched
    reinstall_k3s pi1
    until_true "the new k3s cannot start on SQLite" as_root pi1 grep -q 'not a database' $K3S_DATABASE
    has_file pi1 /etc/rancher/k3s/config.yaml 'kube-scheduler-arg: [v=2]'
    check_closed
    on pi1 "sudo k3s uninstall; $INSTALL_K3S"
    page_reports diverged
    answering "$'a\ny'" pi1 'sudo bramble k3s switch'
    check_closed
}

# A playbook's reset installs the same token, with new CAs.
task_k3s_playbook() {
    local token
    token=$(as_root pi1 sed 's/.*://' "$K3S_TOKEN")
    on pi1 "sudo k3s uninstall; $INSTALL_K3S --token=other"
    refused pi1 'sudo bramble k3s switch --yes --continue' 'remove or correct that setting'
    on pi1 "sudo k3s uninstall; $INSTALL_K3S --token=$token"
    page_reports diverged
    on pi1 'sudo bramble k3s switch --yes --continue'
    check_closed
}

# A restore goes back to before a rotation of the encryption key.
task_k3s_rotation() {
    on pi1 'sudo bramble snapshot save before.db; sudo bramble restore before.db --dry-run'
    ! grep -q before-restore "$box/output" || fail_with_output "without a rotation, k3s should keep its files"
    on pi1 'sudo k3s rotate-keys; sudo bramble restore before.db --yes'
    said before-restore
    said 'Restarting k3s'
    check_closed
    # A rotation of the token changes the file first, and restarts nothing.
    on pi1 "data=\$(sudo k3s etcdctl get /bootstrap/ --prefix --print-value-only); sudo sed -i 's/[^:]*\$/rotated/' $K3S_TOKEN; sleep 3
        sudo k3s etcdctl del /bootstrap/ --prefix; sudo k3s etcdctl put /bootstrap/$(printf rotated | sha256sum | cut -c1-12) \$data"
    until_true "the backups carry the new token" as_root pi1 grep -q server:rotated /var/lib/bramble/member.files
}

task_k3s_agent() {
    fails pi1 'sudo k3s uninstall; sudo bramble k3s switch --yes; sudo k3s install agent' failed
    page_reports agent
    follow pi1 'sudo bramble k3s leave'
    said 'also exits on .*/config.yaml'
    on pi1 'sudo rm /etc/rancher/k3s/config.yaml'
    until_true "the agent runs" as_root pi1 systemctl is-active k3s-agent
    refused pi1 'sudo bramble k3s switch --yes' 'runs an agent'
    on pi1 'sudo k3s uninstall; sudo bramble k3s switch --yes'
    reinstall_k3s pi1
    check_closed
}

# A running k3s must not get the empty store of a new installation.
task_k3s_purge() {
    on pi1 'sudo dpkg --purge bramble'
    said 'sudo bramble k3s leave'
    said 'after a purge, first run: sudo bramble restore'
    install_package pi1
    check_advises_restore
    on pi1 'sudo bramble restore --yes'
    said 'Restarting k3s'
    reports pi1 off-board-backups-ended
    follow pi1 'sudo bramble backup'
    check_closed
}

# k3s returns to SQLite, moves to an SSD, and is switched again. Its data stays on the SSD, which outlives the card.
task_k3s_ssd() {
    on pi1 'sudo bramble k3s leave --yes'
    [ -z "$(as_root pi1 find /etc -name bramble.conf -o -name bramble.yaml)" ] || fail "leave should remove k3s's settings"
    fails pi1 'sudo bramble status' 'Nothing is wrong'
    mount_disk pi1 nvme
    on pi1 'sudo systemctl stop k3s; sudo mv /var/lib/rancher/k3s /mnt/nvme; sudo ln -s /mnt/nvme/k3s /var/lib/rancher; sudo systemctl start k3s'
    on pi1 "sudo systemd-run --quiet --unit=replicator --service-type=exec --property=StandardInput=file:$K3S_DATABASE sleep 600"
    refused pi1 'sudo bramble k3s switch --yes' "sleep has k3s's database open"
    on pi1 'sudo systemctl stop replicator'
    rehearsed pi1 'sudo bramble k3s switch --yes'
    check_closed
    switch_off pi1
    set_up pi1
    mount_disk pi1 nvme
    on pi1 'sudo mkdir /var/lib/rancher; sudo ln -s /mnt/nvme/k3s /var/lib/rancher'
    refused pi1 'sudo bramble k3s switch --yes' 'has had a cluster'
    on pi1 'sudo bramble disk /mnt/nvme'
    reinstall_k3s pi1
    mount_disk pi1 usb
    reports pi1 off-board-backups-ended
    follow pi1 'sudo bramble backup'
    reports pi1 volumes-not-restored
    on pi1 'sudo bramble restore --volumes --yes'
    check_closed
}

# The owner starts afresh, before an installation and after one.
task_k3s_fresh() {
    on pi1 "sudo k3s uninstall; sudo bramble k3s switch --yes --fresh; $INSTALL_K3S"
    : >"$box/state/objects"
    check_closed
    put_objects pi1 discarded 10 >/dev/null
    on pi1 "sudo k3s uninstall; $INSTALL_K3S"
    rehearsed pi1 'sudo bramble k3s switch --yes --fresh'
    check_closed
}

# The closed store becomes a cluster's. One new board gets a server, and the other an agent.
task_k3s_grow() {
    on pi1 'sudo bramble put /registry/masterleases/a ""; sudo bramble put /registry/masterleases/b ""'
    reports pi1 k3s-elections
    on pi1 'sudo bramble del --prefix /registry/masterleases/'
    as_root pi1 cat "$K3S_TOKEN" >"$box/state/token"
    set_up laptop pi2 pi3
    on laptop "bramble cluster init $(places pi2 pi1 pi3)--ssh"
    has_file pi1 /run/k3s/elections "$ALL_ELECTIONS"
    said 'token is in place on pi2, pi3'
    reinstall_k3s pi2
    on pi3 'sudo k3s install agent; sudo bramble status --check; sudo k3s uninstall'
    join_k3s pi3
    members=(pi1 pi2 pi3)
    changes_nothing on pi2 'sudo bramble k3s switch --yes --tls'
    on pi2 'head -c 2090000 /dev/zero | sudo bramble put /large; sudo bramble del /large'
    check_healthy
}
