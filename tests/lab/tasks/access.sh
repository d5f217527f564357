# shellcheck shell=bash disable=SC2154,SC2034 # run.sh sources the files that share these variables
# Each documented way of getting data into the package's store leaves it closed.

SECRET=only-for-root
# The directory of the sources, which outlives each card.
SOURCES=/mnt/usb/sources
SOURCE_URL=http://127.0.0.1:12379

# check_only_root_reads WAY
check_only_root_reads() {
    until_true "root reads the Secret after $1" as_root pi1 sh -c "bramble get $SECRET_KEY | grep $SECRET"
    public_view >"$box/public"
    grep -aq '^bramble_' "$box/public" || fail "another user should get the metrics"
    ! grep -a -e $SECRET -e 'PRIVATE KEY' "$box/public" || fail "another user should get no Secret and no key after $1"
}

new_card_with_sources() {
    set_up pi1
    mount_disk pi1 usb
}

# The steps of docs/migration.md before `migrate`.
clear_new_store() {
    on pi1 'sudo systemctl stop bramble; sudo mv -T /var/lib/bramble/member /root/member.empty'
}

start_source_etcd() {
    on pi1 "sudo systemd-run --quiet --unit=source --service-type=notify etcd --data-dir=$SOURCES/etcd \
        --listen-client-urls=$SOURCE_URL --advertise-client-urls=$SOURCE_URL --listen-peer-urls=http://127.0.0.1:12380"
}

install_k3s_with_secret() {
    on pi1 "sudo k3s install; sudo sqlite3 $K3S_DATABASE \"INSERT INTO kine VALUES (NULL, '$SECRET_KEY', 1, 0, 0, 0, 0, CAST('$SECRET' AS BLOB), NULL)\""
}

task_ways_in() {
    local source
    cut_power "${!init_pid[@]}"
    package=current
    members=(pi1)
    rm -f "$box"/state/{usb,ssd}.disk
    : >"$box/state/objects"

    new_card_with_sources
    on pi1 "sudo install -d -m 700 $SOURCES"
    start_source_etcd
    on pi1 "sudo etcdctl --endpoints=$SOURCE_URL put $SECRET_KEY $SECRET
        sudo etcdctl --endpoints=$SOURCE_URL snapshot save $SOURCES/plain.db 2>/dev/null
        sudo sh /usr/share/doc/bramble/docs/moving.sh $SOURCE_URL https://127.0.0.1:2379; sudo systemctl stop source"
    check_only_root_reads moving.sh
    mount_disk pi1 ssd
    on pi1 'sudo bramble disk /mnt/ssd'

    new_card_with_sources
    mount_disk pi1 ssd
    on pi1 'sudo bramble disk /mnt/ssd'
    check_only_root_reads "the adoption of a disk"

    new_card_with_sources
    install_k3s_with_secret
    on pi1 "sudo cp $K3S_DATABASE $SOURCES"
    answering y pi1 'sudo bramble k3s switch'
    check_only_root_reads "a switch on a terminal"
    on pi1 'sudo bramble backup /mnt/usb; sudo bramble k3s leave --yes; sudo bramble k3s switch --yes'
    check_only_root_reads "a switch without a terminal"

    for source in etcd plain.db state.db; do
        new_card_with_sources
        clear_new_store
        on pi1 "sudo bramble migrate --from $SOURCES/$source --data-dir /var/lib/bramble && sudo systemctl enable --now bramble"
        check_only_root_reads "the migration of $source"
    done

    new_card_with_sources
    clear_new_store
    on pi1 "sudo bramble snapshot restore $SOURCES/plain.db --data-dir /var/lib/bramble; sudo systemctl start bramble"
    check_only_root_reads "snapshot restore"

    for source in $SOURCES/plain.db /mnt/usb; do
        new_card_with_sources
        on pi1 "sudo bramble restore $source --yes"
        check_only_root_reads "the restore of $source"
    done
    follow_installer pi1
    check_only_root_reads "the installation of k3s"
}
