# shellcheck shell=bash disable=SC2154 # switch.sh sources the files that share these variables
# Checks that the owner's secrets stay secret. $box/secrets lists them, one per line.

# check_is_encrypted NAME: $box/start has the start of the file. One that is still empty waits for the next check.
check_is_encrypted() {
    case $(tr '\0' . <"$box/start") in
    '') ;;
    age-encryption.org/v1) echo "$1" >>"$box/checked" ;;
    *) fail "$1 should be encrypted" ;;
    esac
}

# check_new_objects DIRECTORY: those of the bucket that no earlier check has seen.
check_new_objects() {
    local filer=http://$HOST_ADDRESS:8888
    local path bytes status
    while read -r path bytes; do
        if [[ $path == */volumes ]]; then
            : # restic encrypts that in a format of its own.
        elif ((bytes == 0)); then
            check_new_objects "$path"
        elif ! grep -qsxF "$path" "$box/checked"; then
            status=$(curl --noproxy '*' -s --retry 3 --retry-all-errors --range 0-20 -o "$box/start" -w '%{http_code}' "$filer$path")
            case $status in
            206) check_is_encrypted "$path" ;;
            # The object was deleted after the listing.
            404) ;;
            *) fail "$path should be readable, but its HTTP status is $status" ;;
            esac
        fi
    done < <(curl --noproxy '*' -sf -H 'Accept: application/json' "$filer$1/?limit=10000" | jq -r '.Entries[]? | "\(.FullPath) \(.FileSize)"')
}

# restic encrypts the volumes' repository in a format of its own.
check_new_files() {
    local path
    while read -r path; do
        if as_root "$1" head -c 21 "$path" </dev/null >"$box/start"; then
            check_is_encrypted "$path"
        elif as_root "$1" test -e "$path" </dev/null; then
            fail "$path should be readable"
        fi
    done < <(as_root "$1" find /mnt -type f ! -path '/mnt/usb/volumes/*' | grep -vxFf "$box/checked")
}

# files_with_secrets MACHINE USER: prints those that the user can read. grep cannot look into a backup, so every plain one counts.
files_with_secrets() {
    as_root "$1" setpriv --reuid="$2" --regid=nogroup --clear-groups find /etc /home /mnt /root /run /tmp /var -path /run/host -prune -o \
        -type f -readable \( -name '*.db.gz' -print -o -exec grep -lF "$(<"$box/secrets")" {} + \) 2>/dev/null || true
}

check_no_leak() {
    local machine
    ! grep -Ff "$box/secrets" "$box/output" || fail "no secret should be printed"
    [ ! -d "$box/seaweedfs" ] || check_new_objects /buckets/backups
    for machine in "${!init_pid[@]}"; do
        check_new_files "$machine"
        ! files_with_secrets "$machine" nobody | grep . || fail "no other user of $machine should be able to read a secret"
    done
}

# watch_secrets SECRET...: checks after each of the owner's further commands.
watch_secrets() {
    printf '%s\n' "$@" >"$box/secrets"
    : >"$box/checked"
    # shellcheck disable=SC2034 # `on` runs it
    after_step=check_no_leak
    check_no_leak
    [ -s "$box/checked" ] || fail "the check should find the backups"
    [[ $(files_with_secrets pi1 root) == *$K3S_TOKEN* ]] || fail "the check should find the token for root"
}
