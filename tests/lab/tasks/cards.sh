# shellcheck shell=bash disable=SC2154,SC2034 # switch.sh sources the files that share these variables
# The scenarios in which k3s servers lose their cards twice. The last release has switched them. After the first loss, the owner runs
# the printed commands, and after the second one installs k3s in the same way as on the first day.
#
# Before each loss, the owner upgrades k3s, writes an audit policy and changes the quota; before the first, also adds
# `secrets-encryption` and rotates its key. Each change must reach the backups without a command. The first day's installer line
# has its `--cluster-init` or `--server`. In a cluster, one server then starts in a transient unit first.
#
# The backups are encrypted, and k3s binds to a VPN's address. A script imitates a card from Raspberry Pi Imager: each boot resets
# the host name and `/etc/hosts`, and the memory cgroup is off until `cmdline.txt` turns it on. The stand-in does not start without
# the cgroup or the address. Each new card therefore takes three commands: the cgroup, the VPN and the installer. The counts include
# those, but not the package, the mount or the copying of keys.
#
# The scenarios:
# - `only-card`: The backups are on a disk. The owner runs `restore`; after the second loss, first `backup`, as the status advises.
#   That makes 4 commands, then 5, and 1 question. `encrypted-loss` is the first loss alone, without an upgrade.
# - `card-with-bucket`: That first loss, with the backups in a bucket.
# - `card-with-volumes`: The disk also has the last release's repository of the volumes. The owner runs `restore`, once, on a host
#   with another name.
# - `one-card-of-three`: The backups are in a bucket. The owner runs `ssh-keygen -R` and `cluster replace`. The second loss includes
#   `bramble-cluster`, and takes `new-ca` and `replace`. A third hits a board whose own backups are gone. That makes 5 commands, and
#   no question but that of `new-ca`.
# - `all-cards`: The backups are in a bucket. The owner runs `restore`, and `cluster init` on a new laptop. That makes 11 commands
#   and 1 question.
#
# Afterwards kube-apiserver must decrypt the Secrets and audit by the newest policy, every member must be `healthy`, and a backup
# must reach the old destination. The stand-in does not start with another board's `node-ip`, or with a node password that differs
# from the registered one. Each scenario ends with a power cut of all boards, after which the VPN comes up late.
#
# After each of the owner's commands, every new file at the destination must be encrypted. A planted Secret, k3s's two tokens, the
# bucket's key and the age key must be in no output, and in no file that the user `nobody` can read. A plan must fit 80 columns and
# 24 lines, apart from its list of files.
#
# The new card must also equal the old one in k3s's version, all of /etc and k3s's server directory with modes and owners, and both
# units' properties and variables. configuration.sh lists the exceptions. After `new-ca`, a card also lists the former CA as
# revoked. A renamed card also has its own host name, and `node-name`. A board without backups of its own lacks its `bind-address`,
# `node-ip` and `server`, and has a new node password.

K3S_CONFIG=/etc/rancher/k3s/config.yaml
AUDIT_POLICY=$SERVER/audit.yaml
AUDIT_LOG=/var/log/kubernetes-audit.log
ENCRYPTION_KEY=$SERVER/cred/encryption-config.json
BUCKET_SECRET=secret-of-the-bucket
JOIN_TOKEN=token-of-the-playbook
AGENT_TOKEN=token-of-the-agents
# The value of a Secret from before `secrets-encryption`, in base64.
PLANTED_SECRET=cGxhbnRlZC1zZWNyZXQh
AGE_IDENTITY=$here/../compat/fixtures/age-identity.txt
# pi2 has these settings in its configuration file.
declare -A ORIGINAL_FLAGS=([pi1]=--cluster-init [pi2]='' [pi3]='--server=https://10.77.1.11:6443 --node-ip=10.77.1.13')

# Counts the owner's rounds of changes. k3s's version, the audit policy, the quota and the newest Secret follow from it.
round=0
# The argument of `bramble backup` and `bramble restore`.
destination=
# Counts the owner's commands since the last loss, apart from the package, the mount and the keys.
# $box/printed has Bramble's output.
commands=0

k3s_version() {
    echo "v1.$((34 + round)).1+k3s1"
}

quota() {
    echo $((900000000 + round * 1000000))
}

# original_line BOARD
original_line() {
    echo "sudo INSTALL_K3S_VERSION=$(k3s_version) K3S_TOKEN=$JOIN_TOKEN K3S_AGENT_TOKEN=$AGENT_TOKEN k3s install ${ORIGINAL_FLAGS[$1]}"
}

# Gives the board the disk, or the owner's copy of the bucket's keys.
attach_destination() {
    if [ "$destination" = /mnt/usb ]; then
        mount_disk "$1" usb
    else
        printf '[default]\naws_access_key_id = board\naws_secret_access_key = %s\n' $BUCKET_SECRET >"$box/$1/root/s3"
    fi
}

copy_age_key() {
    as_root "$1" install -m 600 -o pi /dev/stdin /home/pi/key.txt <"$AGE_IDENTITY"
}

vpn_address() {
    echo "100.64.0.${1#pi}"
}

# The address lasts until the next boot.
connect_vpn() {
    ip -n "$1" address add "$(vpn_address "$1")/32" dev lo
}

set_up_original_server() {
    flash_prepared "$1"
    connect_vpn "$1"
    mkdir -p "$box/$1/etc/rancher/k3s"
    install -d -m 700 "$box/$1$SERVER"
    install -D -m 600 /dev/null "$box/$1$SERVER/manifests/local-storage.yaml.skip"
    {
        echo "bind-address: $(vpn_address "$1")"
        printf 'etcd-expose-metrics: true\netcd-snapshot-schedule-cron: 0 */6 * * *\ndisable: [traefik]\n'
        [ "$1" = pi3 ] || echo "node-ip: $(address "$1")"
        [ "$1" != pi2 ] || echo 'server: https://10.77.1.11:6443'
    } >"$box/$1$K3S_CONFIG"
    (umask 077 && echo 'mirrors: {docker.io: {}}' >"$box/$1/etc/rancher/k3s/registries.yaml")
    ((${#members[@]} == 1)) || install -D /dev/null "$box/$1/etc/lab/no-apiserver"
    on "$1" "$(original_line "$1")"
    install_package "$1"
    attach_destination "$1"
}

# set_up_switched BOARD...: $package switches these servers and sets up their backups. Then the owner upgrades Bramble.
set_up_switched() {
    local board
    members=("$@")
    round=0
    : >"$box/expected"
    for board; do
        set_up_original_server "$board"
    done
    if (($# == 1)); then
        on pi1 "$SWITCH --tls --low-wear"
    else
        set_up laptop
        on laptop "$SWITCH_ALL"
    fi
    for board; do
        on "$board" "sudo bramble backup '$destination' --recipient $(grep -om1 'age1.*' "$AGE_IDENTITY")"
    done
    datastore put /registry/secrets/default/planted "$(jq -nc --arg value $PLANTED_SECRET \
        '{apiVersion: "v1", kind: "Secret", metadata: {name: "planted", namespace: "default"}, data: {password: $value}}')"
    watch_secrets $PLANTED_SECRET $JOIN_TOKEN $AGENT_TOKEN $BUCKET_SECRET AGE-SECRET-KEY-1
    [ "$package" = released ] || return 0
    package=current
    for board in "${!init_pid[@]}"; do
        install_package "$board"
    done
    (($# == 1)) || on laptop 'bramble cluster sync --ssh'
}

# Makes a directory of the bucket the destination.
use_bucket() {
    [ -d "$box/seaweedfs" ] || serve_bucket $BUCKET_SECRET
    destination="s3://backups/$scenario?endpoint=http://$HOST_ADDRESS:$BUCKET_PORT&credentials-file=/root/s3"
}

# To save nine starts of kube-apiserver, three servers get it only with the first round of changes.
set_up_switched_cluster() {
    local board
    use_bucket
    package=released
    set_up_switched "${SERVERS[@]}"
    for board in "${SERVERS[@]}"; do
        as_root "$board" sh -ec 'systemctl stop k3s; rm -r /etc/lab; bramble del --prefix /registry/leases/ >/dev/null'
    done
}

# backup_carries BOARD TEXT: whether a file in that board's newest backup has the text.
backup_carries() {
    local selection=
    ((${#members[@]} == 1)) || selection=--member=$1
    as_root "$1" sh -ec "rm -rf /root/carried; bramble snapshot files '$destination' $selection --identity /dev/stdin --extract /root/carried
        grep -rqF '$2' /root/carried" <"$AGE_IDENTITY"
}

# await_backups WHAT TEXT
await_backups() {
    local board
    for board in "${members[@]}"; do
        until_true "the backups of $board have $1" backup_carries "$board" "$2"
    done
}

write_audit_policy() {
    printf 'apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{level: Metadata, namespaces: [round-%s]}]\n' $round |
        as_root "$1" sh -c "umask 077; cat >$AUDIT_POLICY"
}

# As k3s does, this names the new key after the time, and puts it first.
rotate_secrets_key() {
    jq --arg name "aescbckey-$(date -u +%FT%TZ)" --arg secret "$(openssl rand -base64 32)" \
        '.resources[0].providers[0].aescbc.keys |= [{$name, $secret}] + .' "$box/$1$ENCRYPTION_KEY" >"$box/rotated"
    cp "$box/rotated" "$box/$1$ENCRYPTION_KEY"
    on "$1" 'sudo systemctl restart k3s'
}

# The installer upgrades k3s. Each server would generate a key of its own, so the owner copies the first one.
harden_and_upgrade() {
    local board
    for board in "${members[@]}"; do
        write_audit_policy "$board"
        printf 'secrets-encryption: true\nkube-apiserver-arg: [audit-policy-file=%s, audit-log-path=%s]\n' "$AUDIT_POLICY" $AUDIT_LOG \
            >>"$box/$board$K3S_CONFIG"
        [ "$board" = pi1 ] || cp -p "$box/pi1$ENCRYPTION_KEY" "$box/$board$ENCRYPTION_KEY"
        on "$board" "$(original_line "$board")"
        [ "$board" != pi1 ] || rotate_secrets_key pi1
    done
    await_backups 'the encryption key' "$(jq -r 'first(.. | .secret? // empty)' "$box/pi1$ENCRYPTION_KEY")"
    await_backups 'the audit policy' "round-$round"
}

# Neither change touches k3s's configuration or its unit: like the system-upgrade-controller, the owner replaces only the program.
edit_policy_and_upgrade() {
    local board
    for board in "${members[@]}"; do
        write_audit_policy "$board"
    done
    await_backups 'the audit policy' "round-$round"
    for board in "${members[@]}"; do
        k3s_version >"$box/$board/usr/local/share/k3s-version"
        on "$board" 'sudo cp --remove-destination /lab/guest/k3s /usr/local/bin; sudo systemctl restart k3s'
    done
}

# change_servers STEP: one round of changes, without a `bramble backup`. The quota comes last, so that its backup has the new Secret.
change_servers() {
    local board
    ((++round))
    "$1"
    await_backups "k3s's version" "$(k3s_version)"
    kubectl create namespace "round-$round"
    kubectl -n "round-$round" create secret generic login --from-literal="password=hush-$round"
    [[ $(datastore get "/registry/secrets/round-$round/login" | tr -d '\0') == *k8s:enc:aescbc:v1:aescbckey-2* ]] || fail "the Secret should be encrypted"
    write_key
    for board in "${members[@]}"; do
        on "$board" "sudo sed -i /^ETCD_QUOTA/d /etc/default/bramble
            echo ETCD_QUOTA_BACKEND_BYTES=$(quota) | sudo tee -a /etc/default/bramble; sudo systemctl restart bramble"
    done
    await_backups 'the quota' "$(quota)"
    check_status
}

# bramble-files.service reads k3s's files, and then asks for its version. A FIFO holds it there, while systemd does not watch.
edit_during_inspection() {
    local version=/usr/local/share/k3s-version
    await_inspection pi1
    as_root pi1 timeout 120 sh -ec "mv $version $version.real; mkfifo $version; touch $K3S_CONFIG
        exec >$version
        echo '# a late edit' >>$K3S_CONFIG
        mv $version.real $version; cat $version"
    await_backups 'an edit from during an inspection' 'a late edit'
}

check_status() {
    local board
    for board in "${members[@]}"; do
        until_true "$board is healthy" status_is "$board" \
            ".health == \"healthy\" and .k3s == \"switched\" and .backups.isEncrypted and (.members | length) == ${#members[@]}"
    done
}

# lose_cards BOARD...
lose_cards() {
    local board
    for board; do
        record_configuration "$board"
    done
    lose_recorded_cards "$@"
}

# lose_recorded_cards BOARD...: the same after `record_configuration`.
lose_recorded_cards() {
    cut_power "$@"
    commands=0
    : >"$box/printed"
}

# counted MACHINE COMMAND_LINE: runs it on a terminal, and agrees to a question.
counted() {
    answering y "$@"
    tr -d '\r' <"$box/output" >>"$box/printed"
    ((++commands))
    ! grep -q '\[y/N\]' "$box/output" || check_plan_fits
}

# The plan and its question fit a terminal of 80 by 24, apart from the list of files.
check_plan_fits() {
    local lines
    lines=$(sed 's/.*\x1b\[K//; /^Putting back/d; s/\[y\/N\].*//; T; q' "$box/output" | fold -s -w 78 | wc -l)
    ((lines <= 24)) || fail "the plan should fit 24 lines, not $lines"
}

# new_cards BOARD...: they have only the package.
new_cards() {
    local board
    for board; do
        flash "$board"
        install_package "$board"
    done
}

# printed PATTERN: prints that part of the counted commands' output, to the end of its line.
printed() {
    grep -Eom1 -e "$1.*" "$box/printed"
}

# instruction BOARD PATTERN: like `printed`, for the steps that end with this board's installer line. A cluster command prints them
# below the names of their boards.
instruction() {
    local start="/token is in place on [^.]*$1/"
    grep -q "${start//\//}" "$box/printed" || start=1
    # In a pipeline, sed could get SIGPIPE after the match.
    grep -Eom1 -e "$2.*" <(sed -n "$start,/curl -sfL/p" "$box/printed")
}

# supply_prerequisites BOARD...: takes the printed steps. Setting the VPN up counts as one command.
supply_prerequisites() {
    local board
    for board; do
        fails "$board" 'sudo k3s server' 'no memory cgroup'
        on "$board" "$(instruction "$board" 'sudo sed')"
        ((++commands))
        if instruction "$board" "The address $(vpn_address "$board")"; then
            connect_vpn "$board"
            ((++commands))
        fi
    done
}

# install_as_printed BOARD...
install_as_printed() {
    local board line
    for board; do
        line=$(instruction "$board" 'curl -sfL') || fail "an installer line should be printed for $board"
        run_installer "$board" "$line"
        ((++commands))
    done
}

# install_as_originally BOARD...
install_as_originally() {
    local board
    for board; do
        on "$board" "$(original_line "$board")"
        ((++commands))
    done
}

# Some playbooks first run k3s in a transient unit, which has none of k3s.service's drop-ins.
install_by_playbook() {
    echo "K3S_TOKEN=$JOIN_TOKEN" >"$box/$1/root/playbook.env"
    on "$1" "sudo systemd-run --quiet --collect --unit=k3s-init --service-type=notify -p NotifyAccess=all -p RuntimeDirectory=k3s \\
        -p TimeoutStopSec=3 -p EnvironmentFile=/root/playbook.env k3s server ${ORIGINAL_FLAGS[$1]}"
    check_serves "$1"
    on "$1" "sudo systemctl stop k3s-init; sudo rm $AUDIT_LOG"
    install_as_originally "$1"
}

# check_effort COMMANDS QUESTIONS
check_effort() {
    local questions
    questions=$(grep -c '\[y/N\]' "$box/printed" || true)
    [ "$commands $questions" = "$1 $2" ] || fail "the recovery should take $1 commands and $2 questions, not $commands and $questions"
    echo "ok: commands: $commands, questions: $questions"
}

# check_serves BOARD: its k3s runs on Bramble, decrypts the Secret of each round, and audits by the newest policy.
check_serves() {
    local n
    [ "$(as_root "$1" cat /run/k3s/datastore)" = external ] || fail "k3s on $1 should use Bramble"
    for n in $(seq $round); do
        [ "$(as_root "$1" k3s kubectl -n "round-$n" get secret login -o 'jsonpath={.data.password}' | base64 -d)" = "hush-$n" ] ||
            fail "k3s on $1 should decrypt the Secret of round $n"
    done
    until_true "k3s on $1 has read the Secrets, and audited that" grep -q "round-$round/secrets" "$box/$1$AUDIT_LOG"
}

# check_reaches_destination BOARD
check_reaches_destination() {
    local name
    [ "$destination" = /mnt/usb ] || attach_destination "$1"
    on "$1" 'sudo bramble backup'
    name=$(grep -om1 '[^ /]*\.db\.gz' "$box/output")
    [[ $(as_root "$1" bramble snapshot list "$destination") == *"$name"* ]] || fail "the backups of $1 should reach the old destination"
}

# check_recovered BOARD [PATTERN...]: the patterns are those of `check_configuration`.
check_recovered() {
    check_serves "$1"
    check_keys
    check_status
    check_reaches_destination "$1"
    as_root "$1" journalctl --unit='bramble*' >"$box/logged"
    ! grep -aFf "$box/secrets" "$box/logged" || fail "no secret should be logged"
    [ "$(kubectl -n kube-system get secrets -o name | grep -c node-password)" = ${#members[@]} ] || fail "each node should keep its name"
    # The last release left the volumes' timer off for a bucket. A new card gets it with its backups.
    [ "$destination" = /mnt/usb ] ||
        set -- "$@" '^> (/etc/systemd/system/timers.target.wants/bramble-volumes.timer: is l|bramble.service: Before bramble-volumes.service$)'
    check_configuration "$@"
}

# All boards lose their power, and must return without a command. The VPN comes up after k3s's first start.
check_survives_power_cut() {
    local board
    cut_power "${members[@]}"
    switch_on "${members[@]}"
    for board in "${members[@]}"; do
        until_true "Bramble serves on $board" as_root "$board" systemctl is-active bramble
        connect_vpn "$board"
    done
    for board in "${members[@]}"; do
        until_true "k3s runs on $board" as_root "$board" systemctl is-active k3s
        check_serves "$board"
        check_reaches_destination "$board"
    done
    check_keys
    check_status
}

# restore_on BOARD
restore_on() {
    copy_age_key "$1"
    counted "$1" "sudo bramble restore \"$destination\" --identity key.txt"
}

# The differences between cards with different host names.
RENAMED='^. (/etc/hostname: holds |/etc/hosts: holds 127.0.1.1 |bramble.service: .* ETCD_NAME=)'

# The new card has the image's default host name. The last key is written after the last change that causes a full backup.
lose_only_card() {
    set_up_switched pi1

    change_servers harden_and_upgrade
    edit_during_inspection
    write_key
    await_backup_log pi1
    lose_cards pi1
    flash pi1 raspberrypi
    install_package pi1
    attach_destination pi1
    restore_on pi1
    supply_prerequisites pi1
    install_as_printed pi1
    check_effort 4 1
    check_recovered pi1 "$RENAMED" "^> $K3S_CONFIG.d/00-node-name.yaml: "
    check_survives_power_cut
}

scenario_encrypted_loss() {
    rm -f "$box/state/usb.disk"
    destination=/mnt/usb
    lose_only_card
}

scenario_card_with_bucket() {
    package=current
    use_bucket
    lose_only_card
    as_root pi1 sh -c 'systemctl cat bramble && systemctl show bramble && { cat /proc/[0-9]*/cmdline || true; }' >"$box/visible"
    ! grep -aq $BUCKET_SECRET "$box/visible" || fail "the bucket's key should be in no unit or command line"
}

# The second card corrupts the WAL before it dies. The owner then first follows the advice of the new card's status, which chooses
# a destination.
scenario_only_card() {
    package=released
    scenario_encrypted_loss

    change_servers edit_policy_and_upgrade
    record_configuration pi1
    as_root pi1 sh -ec "find /var/lib/bramble/member/wal -name '*.wal' -exec shred --exact --iterations=1 {} +
        systemctl kill --kill-whom=main --signal=KILL bramble"
    check_advises_restore
    lose_recorded_cards pi1
    new_cards pi1
    attach_destination pi1
    counted pi1 'sudo bramble backup /mnt/usb'
    restore_on pi1
    supply_prerequisites pi1
    install_as_originally pi1
    check_effort 5 1
    check_recovered pi1 "$RENAMED"
    check_survives_power_cut
}

# The last release has saved the volumes, in a repository that also has a later snapshot of the owner's.
scenario_card_with_volumes() {
    local file=/var/lib/rancher/k3s/storage/pvc-1_shop_data/photo
    local restic='sudo restic --no-cache -r /mnt/usb/volumes -p /etc/rancher/k3s/restic-password'
    rm -f "$box/state/usb.disk"
    package=released
    destination=/mnt/usb
    set_up pi1
    attach_destination pi1
    on pi1 "$SWITCH; sudo k3s install; sudo bramble backup /mnt/usb; sudo install -D -m 640 -o 999 /etc/debian_version $file"
    on pi1 "sudo systemctl start bramble-volumes; $restic backup /etc/hostname"
    cut_power pi1

    package=current
    flash_prepared pi1 raspberrypi
    install_package pi1
    attach_destination pi1
    on pi1 'sudo bramble restore /mnt/usb --yes'
    said 'Restored 1 volume'
    tr -d '\r' <"$box/output" >"$box/printed"
    on pi1 "sudo cmp /etc/debian_version $file; sudo stat -c %a:%u $file; systemctl is-active bramble-volumes.timer; grep raspberrypi /etc/hostname"
    said 640:999
    install_as_printed pi1
    on pi1 "sudo systemctl start bramble-volumes; $restic snapshots --path /etc/hostname | grep '^1 snapshots'"
    until_true "the volume is saved" status_is pi1 '.health == "healthy" and .volumes.saved == 1'
}

# replace_member BOARD MACHINE: the machine has the directory bramble-cluster, and knows the old card's host key.
replace_member() {
    local forget
    forget="ssh-keygen -R $(address "$1")"
    new_cards "$1"
    copy_age_key "$2"
    refused "$2" "bramble cluster replace $1 --ssh" "host key has changed.*$forget"
    counted "$2" "$forget"
    counted "$2" "bramble cluster replace $1 --ssh --identity key.txt"
    supply_prerequisites "$1"
}

scenario_one_card_of_three() {
    set_up_switched_cluster

    change_servers harden_and_upgrade
    lose_cards pi3
    replace_member pi3 laptop
    install_as_printed pi3
    check_effort 5 0
    check_recovered pi3

    # The directory bramble-cluster is lost too, and the owner works on the new card.
    change_servers edit_policy_and_upgrade
    lose_cards pi3
    cut_power laptop
    new_cards pi3
    copy_age_key pi3
    counted pi3 "bramble cluster new-ca $(address pi1) --ssh"
    counted pi3 "$(printed 'bramble cluster replace pi3') --identity key.txt"
    supply_prerequisites pi3
    install_by_playbook pi3
    check_effort 5 1
    check_recovered pi3 '^. /etc/bramble-cluster/(revoked.txt: |boards.txt: holds (bramble-cluster|generation) )'

    # Only a board's own backups have its own settings and its node's password. Without them, it must not get another board's.
    lose_cards pi2
    weed_shell "$(weed_shell "fs.ls /buckets/backups/$scenario" | grep -o 'pi2-.*' | sed "s|^|fs.rm -r /buckets/backups/$scenario/|")" >/dev/null
    as_root pi1 bramble snapshot list "$destination" >"$box/listed"
    ! grep pi2- "$box/listed" || fail "the backups of pi2 should be gone"
    replace_member pi2 pi3
    printed 'left out.*bind-address'
    printed "no backup with this board's own settings"
    install_as_printed pi2
    check_effort 4 0
    check_recovered pi2 "^< $K3S_CONFIG: holds (bind-address|node-ip|server):" '^. /etc/rancher/node/password: holds '
    check_survives_power_cut
}

# rebuild_cluster BOARD: every card and the laptop are lost, and the owner restores on that board.
rebuild_cluster() {
    lose_cards "${SERVERS[@]}"
    new_cards laptop "${SERVERS[@]}"
    copy_age_key laptop
    attach_destination "$1"
    restore_on "$1"
    said 'bramble cluster init .* --ssh'
    counted laptop "$(printed 'bramble cluster init')"
    supply_prerequisites "${SERVERS[@]}"
}

check_cluster_recovered() {
    local board
    for board in "${SERVERS[@]}"; do
        check_recovered "$board"
    done
}

scenario_all_cards() {
    set_up_switched_cluster

    change_servers harden_and_upgrade
    rebuild_cluster pi1
    install_as_printed "${SERVERS[@]}"
    check_effort 11 1
    check_cluster_recovered

    change_servers edit_policy_and_upgrade
    rebuild_cluster pi2
    install_by_playbook pi1
    install_as_originally pi2 pi3
    check_effort 11 1
    check_cluster_recovered
    check_survives_power_cut
}
