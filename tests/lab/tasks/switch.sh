# shellcheck shell=bash disable=SC2154 # switch.sh sources the files that share these variables
# The scenarios of `bramble k3s switch` and `bramble k3s leave`. $box/expected lists each acknowledged key with its revision.

SERVER=/var/lib/rancher/k3s/server
SWITCH='sudo bramble k3s switch --yes'
LEAVE='sudo bramble k3s leave --yes'

kubectl() {
    as_root pi1 k3s kubectl "$@"
}

datastore() {
    as_root pi1 k3s etcdctl "$@"
}

revision() {
    datastore get /bootstrap/ --prefix -w json | jq .header.revision
}

# set_up_k3s sqlite|etcd [FILE_IN_ETC_LAB...]: a new card on which k3s has run before Bramble is installed.
set_up_k3s() {
    local behaviour
    flash_prepared pi1
    : >"$box/expected"
    mkdir -p "$box"/pi1/etc/{lab,rancher/k3s}
    for behaviour in "${@:2}"; do
        touch "$box/pi1/etc/lab/$behaviour"
    done
    [ "$1" != etcd ] || echo 'cluster-init: true' >"$box/pi1/etc/rancher/k3s/config.yaml"
    on pi1 'sudo k3s install'
    write_key
    install_package pi1
}

write_key() {
    local key
    key=/lab/$(wc -l <"$box/expected")
    datastore put "$key" "value of $key" >/dev/null
    list_keys "$key" >>"$box/expected"
}

# list_keys KEY [--prefix]
list_keys() {
    datastore get "$@" -w json | jq -r '.kvs[] | "\(.key | @base64d) \(.create_revision) \(.mod_revision) \(.value)"'
}

# check_uses sqlite|etcd|external: k3s runs on that datastore, which has every key.
check_uses() {
    retry as_root pi1 systemctl is-active k3s || fail "k3s should run"
    [ "$(as_root pi1 cat /run/k3s/datastore)" = "$1" ] || fail "k3s should use $1"
    check_keys
}

check_keys() {
    list_keys /lab/ --prefix | sort | diff <(sort "$box/expected") - || fail "every key should keep its value and revisions"
}

check_is_finished() {
    [ ! -e "$box/pi1/var/lib/bramble-journal-1.switch" ] || fail "no record of an unfinished command should remain"
}

# create_kubernetes_objects NAMESPACE
create_kubernetes_objects() {
    local n metadata
    kubectl create namespace "$1" >/dev/null
    {
        for n in $(seq 50); do
            metadata="\"metadata\": {\"name\": \"item-$n\", \"namespace\": \"$1\"}"
            echo "{\"apiVersion\": \"v1\", \"kind\": \"ConfigMap\", $metadata, \"data\": {\"n\": \"$n\"}}"
            echo "{\"apiVersion\": \"v1\", \"kind\": \"Secret\", $metadata, \"stringData\": {\"password\": \"$n\"}}"
        done
        echo "{\"apiVersion\": \"v1\", \"kind\": \"Event\", $metadata, \"involvedObject\": {\"namespace\": \"$1\"}}"
    } | kubectl create -f - >/dev/null
    kubectl -n "$1" label configmap item-1 updated=yes >/dev/null
    kubectl -n "$1" delete configmap item-2 >/dev/null
    objects >"$box/objects"
    [ "$(grep -c " $1/" "$box/objects")" -ge 100 ] || fail "the objects should be listed"
}

# Every object of every kind with its resource version, except those that the server keeps rewriting or computes.
objects() {
    local kinds
    kinds=$(kubectl api-resources --verbs=list -o name | grep -v -e ^leases -e ^componentstatuses -e ^endpoint | paste -sd,)
    kubectl get "$kinds" --all-namespaces -o \
        'jsonpath={range .items[*]}{.kind} {.metadata.namespace}/{.metadata.name} {.metadata.uid} {.metadata.resourceVersion} {.data}{"\n"}{end}' \
        2>/dev/null | sort
}

# check_kubernetes NAMESPACE: the objects are unchanged, Events still expire, and watches and compactions work.
check_kubernetes() {
    local before
    local events=$box/pi1/root/$1.events
    objects | diff "$box/objects" - || fail "every object should keep its resource version"
    echo "ok: $(wc -l <"$box/objects") objects have kept their resource versions"
    datastore get /registry/events/ --prefix -w json | jq -e 'all(.kvs[]; .lease > 0)' >/dev/null || fail "Events should keep a TTL"
    before=$(revision)
    as_root pi1 systemd-run --quiet --collect --unit=watch --property="StandardOutput=file:/root/$1.events" --property=StandardError=journal \
        k3s kubectl get --raw "/api/v1/configmaps?watch=1&resourceVersion=$before"
    create_kubernetes_objects "$1"
    until_true "the watch has seen the last change" grep -q DELETED "$events"
    as_root pi1 systemctl stop watch
    jq -r "select(.object.metadata.namespace == \"$1\") | \"\(.type) \(.object.metadata.name)\"" "$events" |
        diff <(seq -f 'ADDED item-%g' 50 && printf 'MODIFIED item-1\nDELETED item-2\n') - || fail "a watch should see each change once"
    until_true "kube-apiserver has compacted the datastore" is_compacted "$before"
    write_key
}

is_compacted() {
    [[ $(datastore get /bootstrap/ --prefix --rev="$1" 2>&1) == *compacted* ]]
}

# checksums PATH...: of the files below these paths of the board.
checksums() {
    as_root pi1 find "$@" -type f -exec md5sum {} + | cut -d' ' -f1 | sort
}

# check_switched: k3s runs on Bramble, also after a reboot, and a backup has its token.
check_switched() {
    said 'k3s runs on Bramble'
    check_uses external
    check_is_finished
    backup_has_token pi1 /var/lib/bramble-backups || fail "the newest backup should carry the token"
    until_true "the only findings are advice" status_is pi1 '[.findings[].id] - ["backup-same-device", "backup-on-card", "k3s-advice"] == []'
    changes_nothing on pi1 "$SWITCH"
    reboot_board pi1
    check_uses external
}

check_left() {
    check_uses sqlite
    check_is_finished
    changes_nothing on pi1 "$LEAVE"
    reboot_board pi1
    check_uses sqlite
    [ "$(as_root pi1 systemctl is-active bramble || true)" = inactive ] || fail "Bramble should stay off"
}

# Gives pi1 the directory `dist`, as `make dist` writes it.
copy_release() {
    on pi1 "mkdir dist; cd dist
        cp /lab/current.deb \$(dpkg-deb --showformat='bramble_\${Version}_\${Architecture}.deb' -W /lab/current.deb)
        sha256sum *.deb >SHA256SUMS"
    "$here/../../package/fill-installer.sh" >"$box/pi1/home/pi/dist/install.sh"
}

# The script of .github/workflows/k3s.yml.
scenario_quick_start() {
    local order
    for order in k3s-first bramble-first; do
        flash_prepared pi1
        rm -f "$box/state/usb.disk"
        mount_disk pi1 usb
        copy_release
        on pi1 "NO_KUBELET=1 /lab/guest/quick-start.sh dist $order sudo k3s install"
        fails pi1 "/lab/guest/quick-start.sh dist $order sudo k3s install" 'already has k3s or Bramble'
    done
}

# checklist_step NUMBER PATTERN: runs the commands of that step of CONTRIBUTING.md on a terminal, and checks their output.
checklist_step() {
    awk -v step="^$1[.] " '$0 ~ step { found = 1 } found && /```/ { fences++; next } fences == 1' "$here/../../CONTRIBUTING.md" \
        >"$box/pi1/home/pi/step"
    answering y pi1 'bash -eo pipefail step'
    said "$2"
}

scenario_checklist() {
    set_up_k3s sqlite
    rm -f "$box/state/usb.disk"
    mount_disk pi1 usb
    checklist_step 1 real
    check_uses external
    checklist_step 2 server/token
    checklist_step 3 'Brought back 1 object'
    kubectl create configmap last-write
    cut_power pi1
    switch_on pi1
    check_uses external
    checklist_step 4 'power cut'
    changes_nothing checklist_step 5 /mnt/usb/bramble/pi1
    checklist_step 6 '"last-write" deleted'
    check_uses sqlite
    # The volumes' job outlasts `leave` and a new installation, and ends with the package.
    on pi1 "sudo install -D /etc/debian_version $VOLUME_FILE; sudo systemctl start bramble-volumes; sudo ls /mnt/usb/volumes/snapshots | grep ."
    on pi1 'sudo dpkg --remove bramble; systemctl list-units --no-legend --state=active,failed "bramble*"'
    ! grep -E 'bramble-(volumes|files)' "$box/output" || fail_with_output "a removal should stop the package's units"
    install_package pi1
    on pi1 'systemctl is-active bramble-volumes.timer; sudo dpkg --purge bramble'
    said "WARNING: the nightly backup of k3s's volumes ends"
    ! grep -v 'nightly backup' "$box/output" | grep -E 'Error:|WARNING' || fail_with_output "a purge after leave should raise no other alarm"
}

scenario_sqlite() {
    set_up_k3s sqlite
    create_kubernetes_objects on-sqlite
    refused pi1 'sudo bramble k3s switch' 'add --yes'
    changes_nothing on pi1 'sudo bramble k3s switch --dry-run'
    answering y pi1 'sudo bramble k3s switch'
    check_switched
    checksums $SERVER/db/state.db.old-1 >"$box/old"
    check_kubernetes on-bramble
    changes_nothing on pi1 'sudo bramble k3s leave --dry-run'
    answering y pi1 'sudo bramble k3s leave'
    check_left
    checksums $SERVER/db/state.db.old-1 | diff "$box/old" - || fail "the old database should be unchanged"
    check_kubernetes back-on-sqlite
    # A stopped k3s leaves files that can be compared.
    on pi1 'sudo systemctl stop k3s'
    checksums $SERVER/db >"$box/old"
    on pi1 "$SWITCH"
    check_switched
    checksums $SERVER/db/state.db.old-{1,2} | diff "$box/old" - || fail "the switch should not change SQLite's files"
    check_kubernetes on-bramble-again
}

# Creates the Node `old`, whose deletion would wait for a controller that ends with the embedded etcd.
create_old_node() {
    echo '{"apiVersion": "v1", "kind": "Node", "metadata": {"name": "old", "finalizers": ["wrangler.cattle.io/managed-etcd-controller"]}}' |
        kubectl create -f -
}

scenario_from_etcd() {
    set_up_k3s etcd
    said 'another server uses port 2379'
    create_kubernetes_objects on-etcd
    create_old_node
    changes_nothing on pi1 'sudo bramble k3s switch --dry-run'
    on pi1 'sudo systemctl stop k3s'
    printf 'etcd-expose-metrics: true\netcd-arg: [quota-backend-bytes=900000000, snapshot-count=5]\n' >>"$box/pi1/etc/rancher/k3s/config.yaml"
    checksums $SERVER/db/etcd >"$box/old"
    on pi1 "$SWITCH; bramble status -w json --endpoints=http://$(address pi1):2381"
    said '"quotaBytes":900000000'
    said 'not carried over: the etcd-arg snapshot-count'
    kubectl delete node old --timeout=30s
    check_switched
    checksums $SERVER/db/etcd | diff "$box/old" - || fail "the switch should not change etcd's files"
    check_kubernetes on-bramble
}

scenario_etcd() {
    scenario_from_etcd
    on pi1 "$LEAVE"
    check_left
    check_kubernetes on-sqlite
    # The converted member can become the first board of a cluster. This also switches with certificates.
    on pi1 "sudo systemctl enable --now bramble; bramble cluster init $(places pi1); sudo bramble cluster install --new-cluster bramble-cluster/pi1"
    on pi1 "$SWITCH"
    check_switched
    check_kubernetes with-certificates
}

# The quick start on a new card, and the same with a k3s that has been installed but never started.
scenario_fresh() {
    flash_prepared pi1
    : >"$box/expected"
    install_package pi1
    refused pi1 "$LEAVE" 'does not use Bramble'
    refused pi1 'bramble k3s switch' 'run it with sudo'
    on pi1 'sudo bramble k3s switch'
    said 'Next, install it'
    changes_nothing on pi1 'sudo bramble k3s switch'
    on pi1 "$LEAVE; test ! -e /etc/rancher/k3s/config.yaml.d/bramble.yaml"
    on pi1 'sudo mkdir /etc/lab; sudo touch /etc/lab/no-apiserver; sudo rm -r /etc/rancher; sudo cp /lab/guest/k3s.service /etc/systemd/system'
    on pi1 'sudo systemctl enable --quiet k3s; sudo bramble k3s switch'
    write_key
    check_switched
    grep -q 'not a database' "$box/pi1$SERVER/db/state.db" || fail "k3s should have no database of its own"
    on pi1 'sudo rm /etc/rancher/k3s/config.yaml.d/bramble.yaml; sudo systemctl restart --no-block k3s'
    until_true "kine rejects that file" as_root pi1 journalctl --unit=k3s --grep='not a database'
    on pi1 "$SWITCH"
    check_switched
}

# The history exceeds the quota. With a smaller quota, so does the current state.
scenario_bloated() {
    set_up_k3s sqlite no-apiserver
    on pi1 "sudo systemctl stop k3s; sudo sqlite3 $SERVER/db/state.db \"
        WITH RECURSIVE n(id) AS (SELECT 1001 UNION ALL SELECT id + 1 FROM n WHERE id < 21000)
        INSERT INTO kine SELECT id, '/bloat/' || (id % 1000), id < 2001, 0, 1001 + (id - 1001) % 1000, id - 1000, 0, randomblob(2000), NULL FROM n\"
        sudo systemctl start k3s"
    on pi1 'echo ETCD_QUOTA_BACKEND_BYTES=1000000 | sudo tee -a /etc/default/bramble'
    fails pi1 "$SWITCH" 'exceeds the quota.*k3s keeps its own datastore'
    check_uses sqlite
    check_is_finished
    until_true "Bramble serves again" as_root pi1 bramble endpoint health
    on pi1 'echo ETCD_QUOTA_BACKEND_BYTES=20000000 | sudo tee -a /etc/default/bramble'
    on pi1 "$SWITCH"
    said 'only the current state'
    check_uses external
    [ "$(list_keys /bloat/ --prefix | wc -l)" = 1000 ] || fail "the current keys should be converted"
}

# refused_with FILE TEXT PATTERN: the switch refuses while that file of the board has that text.
refused_with() {
    mkdir -p "$(dirname "$box/pi1$1")"
    printf '%b\n' "$2" >"$box/pi1$1"
    as_root pi1 systemctl daemon-reload
    refused_by_k3s "$SWITCH" "$3"
    rm "$box/pi1$1"
    as_root pi1 systemctl daemon-reload
}

# refused_by_k3s COMMAND_LINE PATTERN: k3s is not restarted either.
refused_by_k3s() {
    local started
    started=$(as_root pi1 systemctl show k3s --property=InvocationID)
    refused pi1 "$1" "$2"
    [ "$(as_root pi1 systemctl show k3s --property=InvocationID)" = "$started" ] || fail "k3s should keep running"
}

scenario_refusals() {
    local unit=/etc/systemd/system/k3s.service.d/lab.conf
    set_up_k3s sqlite no-apiserver
    refused_with /etc/rancher/k3s/config.yaml 'datastore-endpoint: postgres://pi:secret@nas/k3s' '(postgres).*Other datastores'
    refused_with /etc/rancher/k3s/config.yaml 'datastore-endpoint: [' 'config.yaml, line'
    refused_with /etc/rancher/k3s/config.yaml.d/z.yaml 'datastore-endpoint: sqlite://' 'z.yaml sets'
    refused_with $unit '[Service]\nEnvironment=K3S_DATASTORE_ENDPOINT=http://nas:2379' 'external datastore'
    refused_with $unit '[Service]\nEnvironment=K3S_URL=https://pi2:6443' 'the setting .server.'
    refused_with $unit '[Service]\nExecStart=\nExecStart=/usr/local/bin/k3s server --datastore-endpoint sqlite://' 'has the flag'
    refused_with $unit '[Service]\nExecStart=\nExecStart=/usr/local/bin/k3s agent' 'runs an agent'
    on pi1 'sudo bramble put greeting hello'
    refused_by_k3s "$SWITCH" 'both k3s and Bramble'
    on pi1 "sudo bramble del greeting; sudo fallocate -l $(($(df -B1 --output=avail "$box/pi1" | tail -n 1) - 10000000)) /filler"
    refused_by_k3s "$SWITCH" 'is full'
    on pi1 "sudo rm /filler; $SWITCH"
    on pi1 'sudo bramble put /registry/masterleases/a ""; sudo bramble put /registry/masterleases/b ""'
    refused_by_k3s "$LEAVE" '2 API servers'
    on pi1 "sudo bramble del --prefix /registry/masterleases/
        sudo mount -t tmpfs -o size=4k none $SERVER/db"
    fails pi1 "$LEAVE" 'disk is full.*k3s is set to use Bramble'
    check_uses external
    check_is_finished

    set_up_k3s etcd no-apiserver
    datastore member add other --learner --peer-urls=https://127.0.0.1:12380 >/dev/null
    refused_by_k3s "$SWITCH" 'has 2 members.*k3s with several servers'
    on pi1 'sudo systemctl stop k3s'
    refused_by_k3s "$SWITCH" 'has 2 members'

    flash_prepared pi1
    install_package pi1
    on pi1 'sudo k3s install agent'
    refused pi1 "$SWITCH" 'runs an agent'
}

# check_rolls_back sqlite|etcd: first k3s exits on Bramble, and then it serves without becoming ready.
check_rolls_back() {
    local switch
    set_up_k3s "$1" exit
    create_kubernetes_objects before
    # The API server's lease expires on Bramble meanwhile, which is no write.
    fails pi1 "$SWITCH --wait 25" 'own datastore again'
    ! grep -q 'Wrote .* keys' "$box/output" || fail_with_output "without a write, k3s should get its original files"
    check_uses "$1"
    check_is_finished
    [ -z "$(ls "$box/pi1/etc/rancher/k3s/config.yaml.d")" ] || fail "k3s's settings should be as before"
    check_kubernetes after-exit
    mv "$box"/pi1/etc/lab/{exit,unready}
    fails pi1 "$SWITCH --wait 70" 'own datastore again' &
    switch=$!
    retry as_root pi1 grep -q external /run/k3s/datastore
    retry kubectl get --raw /readyz
    create_kubernetes_objects during-switch
    write_key
    wait $switch
    check_uses "$1"
    check_kubernetes after-writes
    reboot_board pi1
    check_uses "$1"
    rm "$box/pi1/etc/lab/unready"
    on pi1 "$SWITCH"
    check_switched
    check_kubernetes at-last
    # The same failure after a change of the settings brings the previous ones back.
    touch "$box/pi1/etc/lab/exit"
    fails pi1 "$SWITCH --no-tls --wait 3" 'previous settings are back'
    rm "$box/pi1/etc/lab/exit"
    check_uses external
    fails pi1 'bramble endpoint health' 'with sudo'
    on pi1 'sudo bramble endpoint health'
}

scenario_rollback_sqlite() {
    check_rolls_back sqlite
}

scenario_rollback_etcd() {
    check_rolls_back etcd
}

# killed STEP ARGUMENT...: runs `bramble k3s`, and fails if it ends before that step.
killed() {
    local status=0
    as_root pi1 env LD_PRELOAD=/lab/interrupt.so KILL_AT="$1" bramble k3s "${@:2}" --yes &>"$box/output" || status=$?
    echo "# k3s $2 with a kill at step $1 has ended with status $status, after: $(grep '^step: ' "$box/output" | tail -n 1)"
    ((status == 137))
} 2>/dev/null

# Starts the enabled services, as a reboot would. k3s must then have every key, and gets another. It can stay down only while
# Bramble and the embedded etcd hand over their port, and `bramble status` must then name the command.
resume_services() {
    as_root pi1 sh -c 'systemctl reset-failed; ! systemctl is-enabled --quiet bramble || systemctl start --no-block bramble'
    if as_root pi1 sh -c "! systemctl is-enabled --quiet bramble && [ -e $SERVER/db/etcd ] && [ ! -e $SERVER/db/etcd/member ] &&
        grep -qs 2379 /etc/rancher/k3s/config.yaml.d/bramble.yaml"; then
        fails pi1 'sudo bramble status --check' 'sudo bramble k3s switch'
        return
    fi
    as_root pi1 systemctl start --no-block k3s
    retry datastore get /registry/health || fail "k3s should start after the interruption"
    check_keys
    write_key
}

# The command is killed at every step. After odd steps it is rerun at once, and after even ones k3s has written in between.
scenario_kill_etcd() {
    local step=0
    set_up_k3s etcd no-apiserver
    while killed $((++step)) switch; do
        ((step % 2)) || resume_services
        quietly "$SWITCH"
        check_uses external
        check_is_finished
        write_key
        # A rollback cannot be requested, so the next round starts from etcd's own restore. As after a purge, the service's
        # directory remains without its link.
        quietly "sudo systemctl stop k3s; sudo bramble snapshot save /root/back.db; sudo systemctl disable --now bramble
            sudo rm -rf $SERVER/db/etcd /etc/rancher/k3s/config.yaml.d /var/lib/bramble /var/lib/private/bramble/member
            sudo rm /etc/systemd/system/k3s.service.d/bramble.conf; sudo systemctl daemon-reload
            sudo etcdutl snapshot restore /root/back.db --data-dir $SERVER/db/etcd; sudo systemctl start k3s"
    done
}

# kill_rollback sqlite|etcd: kills the switch at every step after it has started a k3s that writes but never becomes ready.
kill_rollback() {
    local step
    set_up_k3s "$1" no-apiserver unready
    # The second run has the same steps as all later ones.
    for step in 1 2; do
        ! killed 0 switch --wait 2 || fail "the switch should end by itself"
        check_uses "$1"
    done
    step=$(sed '/^Waiting for k3s/q' "$box/output" | grep -c '^step: ')
    while check_uses "$1" && write_key && killed $((++step)) switch --wait 2; do
        ((step % 2)) || resume_services
        ! attempt_after_kill "$SWITCH --wait 2" || fail "k3s should not become ready"
        said 'own datastore again'
        check_is_finished
        forget_old_stores
    done
    said 'own datastore again'
}

scenario_kill_rollback_sqlite() {
    kill_rollback sqlite
}

scenario_kill_rollback_etcd() {
    kill_rollback etcd
}

# attempt_after_kill COMMAND_LINE: a killed command may just have started k3s, whose stop then interrupts kine's first transaction.
# A switch must refuse that database, and start k3s on it again. The owner then repeats the command.
attempt_after_kill() {
    ! attempt pi1 "$1" >/dev/null || return 0
    grep -q 'hot rollback journal' "$box/output" || return 1
    check_uses sqlite
    attempt pi1 "$1" >/dev/null
}

# quietly COMMAND_LINE: prints the output only if it fails.
quietly() {
    attempt_after_kill "$1" || fail "this should succeed: $1: $(cat "$box/output")"
}

# The card is too small for every store that the rounds move aside.
forget_old_stores() {
    as_root pi1 sh -c "rm -rf /var/lib/private/bramble.old-* /var/lib/private/bramble.unused-*"
    as_root pi1 sh -c "[ ! -d $SERVER/db/etcd/member ] || rm -rf $SERVER/db/etcd/member.old-*"
}
