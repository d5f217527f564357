# shellcheck shell=bash
# The steps that run on the board, as root and with `set -e`. agent.sh sources this file.

# For the commands that findings print.
sudo() {
    "$@"
}

status_json() {
    bramble status --check -w json 2>/dev/null
}

show_log() {
    journalctl --boot --unit=bramble --lines=20 --output=cat
}

# `systemctl start` fails if the first attempt does.
start_service() {
    timeout 120 systemctl start bramble || { show_log && false; }
}

# Does not start the service, because the boot must do that.
await_service() {
    local end=$((SECONDS + 120))
    until systemctl is-active --quiet bramble; do
        ((SECONDS < end)) || { show_log && false; }
        sleep 1
    done
}

# configure VARIABLE=VALUE
configure() {
    echo "$1" >>/etc/default/bramble
    systemctl restart bramble
}

# Writes a new key, and reports it on the console once it is acknowledged.
write_key() {
    local key=acked/$SRANDOM$SRANDOM
    local value=$SRANDOM
    local response
    response=$(bramble put "$key" "$value" -w fields) || return
    [[ $response =~ \"Revision\"\ :\ ([0-9]+) ]] || return
    echo "@ack $key ${BASH_REMATCH[1]} $value." >&3
}

write_keys() {
    for _ in $(seq "$1"); do write_key; done
}

start_writers() {
    touch /run/writing
    for _ in 1 2 3; do
        # Each writer holds a shared lock until it ends.
        (flock -s 4; while [ -e /run/writing ]; do write_key || sleep 1; done) 4>/run/writers.lock &>/dev/null &
    done
}

stop_writers() {
    rm /run/writing
    flock /run/writers.lock true
}

# Prints "KEY REVISION VALUE" for each key of write_key.
list_writes() {
    bramble get acked/ --prefix -w fields |
        awk '{ gsub(/"/, "") } $1 == "Key" { key = $3 } $1 == "ModRevision" { revision = $3 } $1 == "Value" { print key, revision, $3 }'
}

# keep_reading SECONDS: every linearizable read must succeed.
keep_reading() {
    local end=$((SECONDS + $1))
    while ((SECONDS < end)); do
        bramble get acked/ --prefix --limit=1 --keys-only | grep acked/
        sleep 3
    done
}

overwrite_until_rejected() {
    for _ in {1..100}; do
        head -c 500000 /dev/zero | bramble put large
    done
}

# Writes values of 1 MB until one is rejected, and counts them in the file `filled`.
fill_store() {
    local count
    head -c 1000000 /dev/urandom >filler
    sync filler
    for count in {1..1100}; do
        bramble put "filler/$count" --command-timeout=1m <filler >/dev/null
        echo "$count" >filled
    done
}

compact() {
    bramble compaction "$(bramble endpoint status -w fields | awk '$1 == "\"Revision\"" { print $3 }')"
}

back_up_to_disk() {
    if ! mountpoint -q /mnt/usb; then
        echo 'LABEL=disk /mnt/usb ext4 noatime,nofail 0 2' >>/etc/fstab
        systemctl daemon-reload
        mount --mkdir /mnt/usb
    fi
    bramble backup --yes /mnt/usb
}

# Takes every free block, including those reserved for root. A sync can release more, so it repeats.
fill_card() {
    local size
    for _ in 1 2; do
        sync
        for size in 256M 16M 1M 64K 4K; do
            while fallocate --length "$size" "/root/filler.$SRANDOM" 2>/dev/null; do :; done
        done
    done
    (($(stat --file-system --format=%a /) == 0))
    if mkdir /tmp/probe /root/probe 2>/dev/null; then
        echo "root can still create directories"
        false
    fi
}

# Without the sync, a fault in the next scenario could bring the files back.
free_card() {
    rm -r /root/filler.*
    sync
}

# Copies the service's log to the console. It returns once the programs are loaded, because they must outlive the card.
follow_log() {
    journalctl --follow --unit=bramble --lines=1 --output=cat 2>&1 | while read -r line; do
        echo "@log $line"
        : >/run/following
    done >&3 2>&3 &
    until [ -e /run/following ]; do sleep 1; done
}

add_automount() {
    echo 'LABEL=disk /mnt/ssd ext4 noatime,nofail,noauto,x-systemd.automount,x-systemd.idle-timeout=10s 0 0' >>/etc/fstab
    systemctl daemon-reload
    systemctl start mnt-ssd.automount
    [ "$(awk '$2 == "/mnt/ssd" { print $3 }' /proc/mounts)" = autofs ]
}

remove_automount() {
    systemctl stop mnt-ssd.automount
    sed -i '\, /mnt/ssd ,d' /etc/fstab
    systemctl daemon-reload
}

written_bytes() {
    bramble status -w json | grep -o '"writtenBytes": *[0-9]*' | awk -F: 'NR == 1 { print $2 }'
}

# count_written_bytes WRITES: prints the status's count for that many small writes, each with a sync of its own.
count_written_bytes() {
    local before
    before=$(written_bytes)
    for _ in $(seq "$1"); do
        put_random small 500 >/dev/null
        sleep 2
    done
    echo $(($(written_bytes) - before))
}

# The commands of docs/install.md, "Data on another disk".
move_data_to_disk() {
    local disk
    disk=$(findfs LABEL=disk)
    systemctl stop bramble
    mount "$disk" /mnt
    cp -a /var/lib/private/bramble/. /mnt
    umount /mnt
    echo "UUID=$(blkid -s UUID -o value "$disk") /var/lib/private/bramble ext4 noatime,nofail 0 2" >>/etc/fstab
    systemctl daemon-reload
    start_service
    mountpoint /var/lib/private/bramble
}

# enable_unit UNIT OPTION: the unit must add that mount option, which may be empty, and keep the others.
enable_unit() {
    local before
    before=$(findmnt -no OPTIONS /)
    systemctl enable --now "$1"
    diff <(tr , '\n' <<<"$before${2:+,$2}" | sort) <(findmnt -no OPTIONS / | tr , '\n' | sort)
}

card_name() {
    basename "$(findfs LABEL=rootfs)"
}

commit_interval() {
    sed -n 's/^commit=//p' "/proc/fs/ext4/$(card_name)/options"
}

journal_commits() {
    awk 'NR == 1 { print $1 }' "/proc/fs/jbd2/$(card_name)-8/info"
}

# Prints the card's journal commits during a minute of an idle Kubernetes's synced writes. Other keys would add the syncs of the
# default backup log, which is on the card too.
count_journal_commits() {
    local before
    local end
    sync
    before=$(journal_commits)
    end=$((SECONDS + 60))
    while ((SECONDS < end)); do
        put_random leases/kube-node-lease/pi1 550 >/dev/null
        sleep 2
    done
    echo $(($(journal_commits) - before))
}

# put_random KEY BYTES [FLAG...]
put_random() {
    head -c "$2" /dev/urandom | bramble put "/registry/$1" "${@:3}"
}

# play_idle_k3s PERIODS: the 20 writes a minute of a switched k3s with one node, in periods of 10 s.
play_idle_k3s() {
    local start=$SECONDS
    local period
    local lease
    for ((period = 1; period <= $1; period++)); do
        put_random leases/kube-node-lease/pi1 550
        put_random leases/kube-system/apiserver-tz5qxk2nvb7hw3mjrc4dy6elfa 720
        read -r _ lease _ < <(bramble lease grant 15)
        put_random masterleases/pi1 63 --lease="$lease"
        ((period % 3)) || put_random leases/kube-system/k3s 480
        ((period % 30)) || { put_random minions/pi1 6000 && compact; }
        while ((SECONDS < start + 10 * period)); do sleep 0.5; done
    done
}

# Prints the time in seconds, and the card's written sectors and flushes.
card_counters() {
    echo "$SECONDS $(awk '{ print $7, $16 }' "/sys/class/block/$(card_name)/stat")"
}

# Prints the card's GB a day and flushes a minute under an idle k3s, as JSON.
count_idle_wear() {
    local first
    # ext4 writes the blocks of earlier transactions to their places for another half minute.
    sync
    play_idle_k3s 7 >/dev/null
    first=$(card_counters)
    play_idle_k3s 30 >/dev/null
    echo "$first $(card_counters)" | awk '{
        minutes = ($4 - $1) / 60
        printf "{\"gb_per_day\": %.3f, \"flushes_per_minute\": %.1f}\n", ($5 - $2) * 512 / 1e9 * 1440 / minutes, ($6 - $3) / minutes
    }'
}

# Even root cannot open the card from the service's control group, so the cause is DevicePolicy and not a file mode.
expect_closed_devices() {
    local card
    card=$(findfs LABEL=rootfs)
    echo "$BASHPID" >/sys/fs/cgroup/system.slice/bramble.service/cgroup.procs
    head -c 1 /dev/urandom >/dev/null
    [[ $(head -c 1 "$card" 2>&1) == *'Operation not permitted'* ]]
}

write_released_data() {
    local lease
    write_keys 3
    # A defragmentation writes a checkpoint, so the later writes are only in the WAL.
    bramble defrag
    write_keys 3
    read -r _ lease _ < <(bramble lease grant 86400)
    bramble put leased value --lease="$lease"
}

# Prints what an upgrade must keep.
describe_member() {
    bramble member list
    bramble lease list
    bramble get leased -w fields | grep -E '"(Value|Lease)"'
    bramble endpoint status -w fields | grep -E '"(ClusterID|DBSizeQuota)"'
    cat /etc/default/bramble
}

# expect_binary_of PACKAGE
expect_binary_of() {
    dpkg-deb --fsys-tarfile "$1" | tar -xO ./usr/bin/bramble | cmp - "/proc/$(systemctl show bramble -p MainPID --value)/exe"
}
