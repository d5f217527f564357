# shellcheck shell=bash disable=SC2154 # switch.sh sources the files that share these variables
# Runs the code blocks of the manual's first pages, in the order of scenario_manual, as the user pi on a terminal.
#
# - `sh`: runs each line in a shell of its own, or the whole block if it starts with a here-document, and answers `y`.
# - `console`: runs each `$` line, gives the answers shown, and expects the other lines in order. Words with digits may differ, and
#   `...` is any text.
# - `crontab`: runs the command as its user, and expects no output.
# - `dotenv`: appends it to /etc/default/bramble, and restarts the service.
#
# Any other block fails, unless it is marked. Only the ages after `--at`, the boards' addresses and the age key are replaced.

MARKER='^<!-- not run: (.+) -->$'
# A question in a console block, and its answer.
QUESTION='^(.*\? \[.*\]) (.+)$'
AGE_IDENTITY=$here/../compat/fixtures/age-identity.txt
AGE_RECIPIENT=$(grep -om1 'age1.*' "$AGE_IDENTITY")
VOLUME_FILE=/var/lib/rancher/k3s/storage/pvc-1_shop_data/photo
MOVED_FILE=/var/lib/rancher/k3s/storage/pvc-2_shop_data/photo
blocks_run=0
blocks_marked=0
# A sed script that adapts the example values of the current section.
adaptation=

# flash_for_manual [FLASH_STEP]: a new card with the release's files.
flash_for_manual() {
    local root=$box/pi1
    "${1:-flash}" pi1
    copy_release
    install -D /dev/null "$root/etc/lab/controllers"
    # As with k3s, only root can use kubectl.
    install /dev/stdin "$root/usr/local/bin/kubectl" <<'END'
#!/bin/sh
cat /etc/rancher/k3s/k3s.yaml >/dev/null && exec k3s kubectl "$@"
END
    install_killall pi1
    # The board has no route out.
    install /dev/stdin "$root/usr/local/bin/curl" <<'END'
#!/bin/sh
case $* in
*https://get.k3s.io) echo 'sudo -E k3s install "$@"' ;;
*https://monitor.example/*) ;;
*) exit 6 ;;
esac
END
}

# install_killall BOARD
install_killall() {
    printf '#!/bin/sh\nsystemctl stop k3s\n' | install /dev/stdin "$box/$1/usr/local/bin/k3s-killall.sh"
}

# configure_k3s LINE
configure_k3s() {
    install -D -m 600 /dev/stdin "$box/pi1/etc/rancher/k3s/config.yaml" <<<"$1"
}

# Makes the section's `--at AGE` mean the present moment, because the board is younger than the examples' ages.
use_present_moment() {
    sleep 2
    adaptation="s/--at [0-9]*m/--at $(date -u +%FT%TZ)/"
    sleep 2
}

# lease_renewed_after TIME: the API server renews its Lease every 10 s, which dates the server's key history.
lease_renewed_after() {
    [[ $(kubectl -n kube-system get leases -l apiserver.kubernetes.io/identity -o 'jsonpath={.items[0].spec.renewTime}') > $1 ]]
}

# save_object NAME: creates a ConfigMap, and waits until the backup log has it.
save_object() {
    kubectl create configmap "$1"
    until_true "the backups have $1" as_root pi1 bramble registry get configmap "default/$1" --backup /mnt/usb
}

# Deletes the objects of the example for `undo`.
make_mistakes() {
    kubectl -n monitoring label --overwrite secrets -l name=grafana status=uninstalling
    kubectl -n monitoring delete configmaps,secrets -l name=grafana
    kubectl delete namespace shop
}

# plug_usb_disk [DISK]: the device lasts until the next boot.
plug_usb_disk() {
    plug pi1 "${1:-usb}"
    as_root pi1 cp -a --remove-destination "/disks/${1:-usb}" /dev/sda1
}

check_is_healthy() {
    until_true "pi1 is healthy" status_is pi1 '.health == "healthy"'
}

# prepare_board BOARD DISK: a new card with the package, and the disk at /mnt/usb.
prepare_board() {
    new_cards "$1"
    mount_disk "$1" "$2" /mnt/usb
}

# repeat_on BOARD PAGE#HEADING [SED_SCRIPT]: runs the `sh` blocks of that section, as the script changes them.
repeat_on() {
    local script
    # shellcheck disable=SC2016 # the backticks are Markdown's
    script=$(sed -n "/^#* ${2#*#}\$/,/^#/p" "$here/../../docs/${2%%#*}.md" | sed -n '/^```sh$/,/^```$/p' | sed "/^\`/d; ${3:-}")
    [ -n "$script" ] || fail "the manual should have commands under: $2"
    on "$1" "$script"
}

# finish_new_card BOARD: takes the steps after `cluster replace`.
finish_new_card() {
    tr -d '\r' <"$box/output" >"$box/printed"
    on "$1" "sudo cmp /etc/debian_version $VOLUME_FILE"
    supply_prerequisites "$1"
    reports "$1" k3s-datastore
    install_as_printed "$1"
    check_three_boards
    as_root "$1" k3s kubectl get configmap before-new-card still-works
}

# Gives pi2 a bound claim with a file, saves that, and shows pi1 the repository as on pi2's disk.
create_volume_to_move() {
    # The replaced cards run no controller manager, which binds the claims.
    as_root pi2 sh -c 'install -D /dev/null /etc/lab/controllers; systemctl restart k3s'
    as_root pi2 install -D /etc/debian_version $MOVED_FILE
    kubectl -n shop delete pvc data --ignore-not-found
    cat >"$box/pi1/home/pi/moved.yaml" <<END
{apiVersion: v1, kind: List, items: [{apiVersion: v1, kind: Namespace, metadata: {name: shop}},
  {apiVersion: v1, kind: PersistentVolume, metadata: {name: moved}, spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce],
    persistentVolumeReclaimPolicy: Delete, local: {path: ${MOVED_FILE%/*}}, nodeAffinity: {required: {nodeSelectorTerms: [
      {matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [pi2]}]}]}}}},
  {apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data, namespace: shop}, spec: {volumeName: moved,
    accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}]}
END
    kubectl apply --validate=false -f /home/pi/moved.yaml
    kubectl -n shop wait --for='jsonpath={.status.phase}=Bound' --timeout=2m pvc/data
    on pi2 'sudo systemctl start bramble-volumes; sudo tar -C /mnt/usb -cf volumes.tar volumes'
    mv "$box/pi2/home/pi/volumes.tar" "$box/pi1/home/pi"
    on pi1 'sudo mkdir /mnt/old; sudo tar -C /mnt/old -xf volumes.tar'
    printf '#!/bin/sh\nexec k3s kubectl "$@"\n' | install /dev/stdin "$box/pi1/usr/local/bin/kubectl"
}

# check_finds_damage SUFFIX: damages the files of a new chain that end in this way, and repeats the last typed line.
check_finds_damage() {
    local chain
    on pi1 'sudo bramble backup'
    chain=$(grep -om1 '/mnt/[^ .]*' "$box/output")
    on pi1 'bash line'
    ! grep Warning "$box/output" || fail "a new backup should cause no warning"
    save_object "damaged-$SECONDS"
    as_root pi1 sh -c "truncate --no-create --size=-20 $chain$1"
    ! attempt pi1 'bash line' || fail_with_output "the check should fail"
    said "^(Warning|Error).*$chain"
}

check_three_boards() {
    local board
    for board in "${SERVERS[@]}"; do
        until_true "$board is healthy" status_is "$board" '.health == "healthy" and .k3s == "switched" and .failureTolerance == 1'
    done
}

# prepare_section PAGE#HEADING: brings about the situation that the section describes.
prepare_section() {
    local board
    adaptation=
    case $1 in
    'guide#3. Send the backups to the USB disk')
        plug_usb_disk
        as_root pi1 install -D -m 640 -o 999 /etc/debian_version $VOLUME_FILE
        ;;
    'recovery#A dead card')
        save_object before-new-card
        flash_for_manual
        install_package pi1
        mount_disk pi1 usb
        ;;
    'guide#When something is wrong')
        reboot_board pi1
        reports pi1 backup-failing
        plug_usb_disk
        ;;
    'guide#After a power cut')
        cut_power pi1
        switch_on pi1
        plug_usb_disk
        on pi1 'sudo mount /mnt/usb; sudo systemctl start k3s; sudo bramble backup'
        check_is_healthy
        ;;
    'clustering#Prepare the new boards')
        prepare_board pi2 usb2
        prepare_board pi3 usb3
        ;;
    'clustering#Start k3s on the new boards')
        tr -d '\r' <"$box/output" >"$box/printed"
        supply_prerequisites pi2 pi3
        install_as_printed pi2 pi3
        ;;
    'clustering#While a board is off')
        cut_power pi2
        reports pi1 member-down
        ;;
    'recovery#If one card of three dies') prepare_board pi2 usb2 ;;
    'recovery#If that card held the directory') prepare_board pi1 usb ;;
    'backups#Replace the backup disk')
        on pi1 'sudo umount /mnt/usb'
        plug_usb_disk usb4
        repeat_on pi1 'guide#3. Send the backups to the USB disk'
        ;;
    'backups#Change or replace the key')
        for board in "${SERVERS[@]}"; do
            install -m 644 "$AGE_IDENTITY" "$box/$board/home/pi/key.txt"
        done
        adaptation="s/age1[.]*/$AGE_RECIPIENT/"
        ;;
    'clustering#Move a volume') create_volume_to_move ;;
    'clustering#Go back to one board')
        for board in "${SERVERS[@]}"; do
            install_killall "$board"
            echo "{apiVersion: v1, kind: Node, metadata: {name: $board}}" >"$box/pi1/home/pi/node.yaml"
            kubectl apply --validate=false -f /home/pi/node.yaml
        done
        ;;
    'status#A store in memory')
        flash laptop
        echo "$(address pi1) pi1" >>"$box/laptop/etc/hosts"
        ;;
    'recovery#Restore a board')
        save_object before-damage
        as_root pi1 sh -c 'systemctl stop k3s bramble; shred -n 1 /var/lib/bramble/member/snap/db /var/lib/bramble/member/wal/*'
        ;;
    'undo#Undo a mistake') make_mistakes ;;
    'guide#Keep the volume of a deleted claim')
        kubectl create -f /lab/guest/mistakes.yaml
        kubectl -n shop wait --for='jsonpath={.status.phase}=Bound' pvc/data
        kubectl patch pv shop -p '{"spec": {"persistentVolumeReclaimPolicy": "Delete"}}'
        ;;
    'undo#Bring a file back') adaptation='s|shop/data|pvc-1_shop_data|' ;;
    'undo#Revert an edit')
        until_true "the key history has a date after the undo" lease_renewed_after "$(date -u +%FT%T.%6NZ)"
        use_present_moment
        kubectl -n shop set image deployment/web web=typo
        # A status update between the read and the write of `kubectl replace` would be a conflict.
        kubectl -n shop wait --for='jsonpath={.status.replicas}=2' --timeout=2m deployment/web
        ;;
    'recovery#Rewind the whole store')
        save_object before-moment
        use_present_moment
        save_object after-moment
        ;;
    'backups#Encryption') adaptation="s/age1[.]*/$AGE_RECIPIENT/" ;;
    'backups#Check the backups')
        # This keeps a change unsaved.
        on pi1 'echo ETCD_BACKUP_LOG_INTERVAL=59s | sudo tee -a /etc/default/bramble; sudo systemctl restart bramble'
        until_true "the new settings cause no further backup" as_root pi1 sh -c '! systemctl is-active bramble-files.service'
        on pi1 'sudo bramble backup'
        kubectl create configmap unsaved
        ;;
    'backups#Restore at startup') on pi1 'sudo bramble backup --no-encryption' ;;
    esac
}

# check_section PAGE#HEADING: takes the steps that the section gives in prose, and checks what it promises.
check_section() {
    local board
    case $1 in
    'README#Three commands') check_uses external ;;
    'guide#2. Switch k3s')
        fails pi1 'bramble status' sudo
        [ "$(wc -l <"$box/output")" = 1 ] || fail_with_output "a missing sudo should be one line"
        on pi1 'systemctl show bramble --property=Environment,Wants'
        ! grep -E 'RELAXED|lazytime|commit' "$box/output" || fail "the switch should relax no write, and change no mount option"
        ;;
    'recovery#A dead card')
        on pi1 "sudo cmp /etc/debian_version $VOLUME_FILE; sudo stat -c %a:%u $VOLUME_FILE; sudo systemctl start bramble-volumes"
        said 640:999
        fails pi1 'sudo bramble k3s status' 'memory cgroup'
        follow_installer pi1
        kubectl get configmap before-new-card
        # Beside k3s, the command must keep newer files.
        as_root pi1 sh -c "echo newer >$VOLUME_FILE"
        on pi1 'sudo bramble restore --volumes --yes'
        on pi1 "sudo grep newer $VOLUME_FILE; sudo cp /etc/debian_version $VOLUME_FILE"
        ;;
    'recovery#Replace a card that still works') on pi1 'sudo systemctl start k3s' ;;
    'guide#3. Send the backups to the USB disk')
        repeat_on pi1 "$1" '/fstab/!d'
        repeat_on pi1 "$1" '/fstab/!d; s/usb/usb2/g; s/sda1/sdz1/; s/.*/! { &; } || exit 1/'
        [ "$(grep -c /mnt/usb "$box/pi1/etc/fstab")" = 1 ] || fail "a repeated or mistyped line should add nothing to fstab"
        as_root pi1 sh -c 'mkdir /mnt/usb2; echo "UUID=0 /mnt/usb2 ext4 nofail" >>/etc/fstab'
        repeat_on pi1 "$1" '/mountpoint/!d; s/usb/usb2/g; s/.*/! { &; } || exit 1/'
        as_root pi1 sed -i /usb2/d /etc/fstab
        until_true "the first run saves the volume" status_is pi1 '.volumes.saved == 1'
        ;;
    'guide#Keep the volume of a deleted claim')
        kubectl get pv shop | grep Retain
        until_true "the first run has ended" as_root pi1 grep success /var/lib/bramble-volumes/result
        as_root pi1 mv /mnt/usb/volumes/keys /mnt/usb/keys
        fails pi1 'sudo systemctl start bramble-volumes' failed
        reports pi1 volume-backup
        as_root pi1 sh -c 'rm -rf /mnt/usb/volumes/keys; mv /mnt/usb/keys /mnt/usb/volumes; systemctl start bramble-volumes'
        check_is_healthy
        until_true "the status names the claim" status_is pi1 \
            '.volumes.saved == 1 and .volumes.unsaved == [{name: "shop/data", reason: "other-path", place: "/srv/shop"}]'
        public_view >"$box/public"
        grep -aq '^volumes ' "$box/public" || fail "another user should get the count of the volumes"
        ! grep -a -e shop/data -e /srv/shop "$box/public" || fail "another user should find no claim's name or path"
        ;;
    'backups#Replace the backup disk')
        until_true "the new disk has a copy" as_root pi1 sh -c 'ls /mnt/usb/volumes/snapshots/ | grep .'
        check_three_boards
        ;;
    'backups#Change or replace the key')
        for board in pi2 pi3; do
            reports pi1 backup-unencrypted
            repeat_on $board "$1" "$adaptation"
        done
        check_three_boards
        ;;
    'clustering#Go back to one board')
        until_true "pi1 is healthy and alone" status_is pi1 '.health == "healthy" and (.members | length) == 1'
        kubectl create configmap alone
        kubectl get configmap before-new-card
        ;;
    'recovery#Restore a board')
        # The restore leaves a stopped k3s alone, and prints this step.
        on pi1 'sudo systemctl restart k3s'
        kubectl get configmap before-damage
        ;;
    'guide#When something is wrong') check_is_healthy ;;
    'undo#Bring a file back')
        on pi1 "sudo sh -ec 'cmp /etc/debian_version ${VOLUME_FILE%/*}.bramble-copy-*/photo; rm -r ${VOLUME_FILE%/*}.bramble-copy-*'"
        ;;
    'guide#Check today that it would work')
        # The next checks repeat the section's first command.
        echo 'sudo bramble snapshot status /mnt/usb' >"$box/pi1/home/pi/line"
        check_finds_damage '.log/*.gz'
        check_finds_damage .db.gz
        on pi1 'sudo bramble backup'
        ;;
    # The report of each new board's backup takes a second line if the scheduled backup has come first.
    'clustering#Form the cluster') (($(wc -l <"$box/output") <= 38)) || fail_with_output "this should print about 35 lines" ;;
    'clustering#Start k3s on the new boards')
        as_root pi2 install -D /etc/debian_version $VOLUME_FILE
        on pi2 'systemctl is-active bramble-volumes.timer; sudo systemctl start bramble-volumes'
        check_three_boards
        ;;
    'clustering#While a board is off')
        switch_on pi2
        check_three_boards
        ;;
    'recovery#If one card of three dies') finish_new_card pi2 ;;
    'recovery#If that card held the directory') finish_new_card pi1 ;;
    'clustering#Move a volume')
        on pi1 "sudo cmp /etc/debian_version $MOVED_FILE"
        kubectl get pv moved -o yaml | grep -e '- pi1$'
        kubectl wait --for='jsonpath={.status.phase}=Bound' --timeout=2m pv/moved
        kubectl -n shop wait --for='jsonpath={.status.phase}=Bound' --timeout=2m pvc/data
        ;;
    'undo#Revert an edit') kubectl -n shop get deployment web -o wide | grep nginx ;;
    'recovery#Rewind the whole store')
        kubectl get configmap before-moment
        fails pi1 'sudo kubectl get configmap after-moment' NotFound
        ;;
    'backups#Restore at startup')
        on pi1 'sudo systemctl stop bramble; sudo rm -r /var/lib/bramble/member; sudo systemctl start bramble
            sudo bramble registry get configmap default/before-moment'
        ;;
    esac
}

# type_command COMMAND_LINE [ANSWER...]: the default answer is yes. A line that logs in to the board runs on the laptop.
type_command() {
    local host=pi1
    local answers=${*:2}
    [[ $1 != ssh\ * ]] || host=laptop
    sed "$adaptation" <<<"${1//192.168.1./10.77.1.}" | tee "$box/$host/home/pi/line" | sed "s/^/$host\$ /"
    # The transcript omits the ssh line, and the echo of the answers.
    attempt $host "printf '%s\n' ${answers:-y} | ssh -qtt localhost 'stty cols 100; bash -eo pipefail line'" | sed -E '1d; /^ +[a-z]\r$/d' ||
        fail_with_output "this should succeed: $1"
    reboot_if_asked $host
}

# Joins the lines, which a terminal may have wrapped, and masks colours and the words with digits, which vary between runs.
# The backup log may have only one piece yet.
normalise() {
    sed -E 's/\x1b\[[0-9;]*[mK]//g; s/[^[:space:]]*[0-9][^[:space:]]*/N/g' | tr -s '[:space:]' ' ' | sed 's/N piece /N pieces /'
}

# run_example COMMAND_LINE [OUTPUT_LINE...]: the output must have those lines in order. `...` stands for any text.
run_example() {
    local answers=() parts=()
    local line part rest
    for line in "${@:2}"; do
        if [[ $line =~ $QUESTION ]]; then
            line=${BASH_REMATCH[1]}
            answers+=("${BASH_REMATCH[2]}")
        fi
        mapfile -t -O "${#parts[@]}" parts <<<"${line//.../$'\n'}"
    done
    type_command "$1" "${answers[@]}"
    rest=$(normalise <"$box/output")
    for part in "${parts[@]}"; do
        read -r line <<<"$(normalise <<<"$part")"
        [[ $rest == *"$line"* ]] || fail_with_output "\`$1\` should print: $part"
        rest=${rest#*"$line"}
    done
}

# run_console LINE...
run_console() {
    local example=("${1#\$ }")
    local line
    for line in "${@:2}"; do
        if [[ $line == '$ '* ]]; then
            run_example "${example[@]}"
            example=()
        fi
        example+=("${line#\$ }")
    done
    run_example "${example[@]}"
}

# run_block LANGUAGE LINE...
run_block() {
    local line user command
    case $1 in
    console) run_console "${@:2}" ;;
    sh)
        # A here-document spans several lines.
        [[ $2 != *'<<'* ]] || set -- sh "$(printf '%s\n' "${@:2}")"
        for line in "${@:2}"; do
            type_command "$line"
        done
        ;;
    crontab)
        for line in "${@:2}"; do
            read -r _ _ _ _ _ user command <<<"$line"
            on pi1 "sudo -u $user sh -c ${command@Q}"
            [ ! -s "$box/output" ] || fail_with_output "cron should have nothing to mail"
        done
        ;;
    dotenv)
        printf '%s\n' "${@:2}" >>"$box/pi1/etc/default/bramble"
        on pi1 'sudo systemctl restart bramble'
        fails pi1 'sudo journalctl -u bramble --grep="unrecognized environment variable"' 'No entries'
        ;;
    *) fail "cannot run a block of the kind '$1': put <!-- not run: REASON --> on the line before it" ;;
    esac
}

# follow_page FILE [SED_SCRIPT]: the path starts at the repository's root. The script selects a part of the page.
follow_page() {
    local lines line page
    local block=() previous='' reason='' section=''
    page=$(basename "$1" .md)
    mapfile -t lines < <(sed "s/^ *//; ${2:-}" "$here/../../$1")
    for line in "${lines[@]}"; do
        if ((${#block[@]})) && [ "$line" != '```' ]; then
            block+=("$line")
        elif ((${#block[@]})); then
            if [ -n "$reason" ]; then
                echo "# not run: $reason"
                ((++blocks_marked))
            else
                run_block "${block[@]}"
                ((++blocks_run))
            fi
            block=()
        elif [[ $line == '```'* ]]; then
            block=("${line:3}")
            reason=$(sed -En "s/$MARKER/\1/p" <<<"$previous")
        elif [[ $line == '#'* ]]; then
            check_section "$section"
            section=$page#${line#* }
            echo "--- $section" | tee -a "$box/sections"
            prepare_section "$section"
        fi
        previous=$line
    done
    check_section "$section"
}

# follow_part PAGE HEADING [NEXT_HEADING]: follows a page of docs/ from one heading until before the other, or to its end.
follow_part() {
    local heading
    local script="/^#* $2\$/,\$ !d"
    for heading in "${@:2}"; do
        grep -qx "#* $heading" "$here/../../docs/$1.md" || fail "docs/$1.md should have the heading: $heading"
    done
    [ $# = 2 ] || script+="; /^#* $3\$/,\$ d"
    follow_page "docs/$1.md" "$script"
}

# The status prints each loopback address that these pages give, and a browser gets the page there, also from `/`.
check_page_address() {
    local urls url target
    urls=$(grep -Eoh 'http://127[0-9.:/a-z]*' "$here"/../../docs/status.md | sort -u)
    on pi1 'sudo bramble status'
    for url in $urls; do
        said "^page +$url"
        for target in "$url" "${url%status}"; do
            [[ $(ip netns exec pi1 curl --noproxy '*' -fsSL -H 'Accept: text/html' "$target") == *'<html'* ]] ||
                fail "$target should show the status page"
        done
    done
}

# A renamed heading must not silently lose its checks.
check_sections_exist() {
    ! sed -n "s/^    '\([^']*\)').*/--- \1/p" "${BASH_SOURCE[0]}" | grep -vxFf "$box/sections" || fail "the manual should have those sections"
}

# The README meets a running k3s, and the guide a new card. Neither needs kine.
scenario_manual() {
    : >"$box/expected"
    rm -f "$box"/state/usb*.disk
    flash_for_manual flash_prepared
    mount_disk pi1 usb
    configure_k3s 'cluster-init: true'
    on pi1 'sudo k3s install'
    write_key
    follow_page README.md

    on pi1 'sudo systemctl stop k3s bramble-volumes bramble; sudo rm -rf /mnt/usb/bramble /mnt/usb/volumes; sync /mnt/usb'
    flash_for_manual
    # This is Kubernetes's default. The stand-in would compact every 5 s.
    configure_k3s 'kube-apiserver-arg: [etcd-compaction-interval=5m]'
    # Each part needs the state that the earlier ones leave. Together they cover every page here but clustering.md.
    follow_part guide 'Guide' 'Check today that it would work'
    follow_part undo 'Undo' 'Kubernetes objects'
    follow_part recovery 'Recovery' 'If one card of three dies'
    follow_part guide 'Check today that it would work'
    follow_part undo 'Kubernetes objects'
    follow_page docs/status.md
    follow_part recovery 'Restore a board'
    follow_part backups 'Backups' 'Replace the backup disk'
    check_page_address

    # The parts above need a single board, and their settings are not the guide's.
    on pi1 "sudo sed -i '/^ETCD_/d' /etc/default/bramble; sudo systemctl restart bramble k3s"
    follow_part clustering 'Grow to three boards' 'Three boards'
    follow_part recovery 'If one card of three dies' 'Restore a board'
    follow_part backups 'Replace the backup disk'
    follow_part clustering 'Move a volume' 'Move to other addresses'
    check_sections_exist
    echo "ok: $blocks_run blocks have run, and $blocks_marked are marked"
}
