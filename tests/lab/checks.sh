# shellcheck shell=bash disable=SC2154 # run.sh sources the files that share these variables
# What the tasks assert. $box/state/objects lists every acknowledged object, and is never read back from a store.

# said PATTERN: a line of the last command's output matches the extended regular expression.
said() {
    grep -Eq -e "$1" "$box/output" || fail_with_output "the output should match /$1/"
}

# has_objects BOARD CLIENT...
has_objects() {
    as_root "$@" get /registry/configmaps/ --prefix | paste -d' ' - - | sort | diff <(sort "$box/state/objects") - | tail -n 5
}

k3s_has_objects() {
    as_root "$1" systemctl is-active k3s && has_objects "$1" k3s etcdctl
}

check_data() {
    local board
    for board in "${members[@]}"; do
        until_true "k3s on $board reads every object" k3s_has_objects "$board"
    done
}

check_uses_own_member() {
    local board
    for board; do
        until_true "k3s on $board has one endpoint" as_root "$board" grep -xF -- --endpoints=https://127.0.0.1:2379 /run/k3s/flags
    done
}

# status_is BOARD JQ_CONDITION
status_is() {
    local status
    status=$(as_root "$1" bramble status -w json) || true
    jq '{health, findings, failureTolerance}' <<<"$status"
    [ "$(jq "$2" <<<"$status")" = true ]
}

# reports BOARD FINDING: also keeps the finding's command for `follow`.
reports() {
    until_true "$1 reports $2" status_is "$1" ".health != \"healthy\" and any(.findings[]; .id == \"$2\")"
    ! attempt "$1" 'sudo bramble status --check' || fail "status --check should fail on $1"
    as_root "$1" bramble status -w json | jq -r ".findings[] | select(.id == \"$2\") | .command" >"$box/output" || true
}

# notes BOARD FINDING
notes() {
    until_true "$1 notes $2" status_is "$1" "any(.findings[]; .id == \"$2\" and .severity == \"note\")"
}

# systemd keeps restarting the service, and during each attempt the status only says so.
check_advises_restore() {
    until_true "the status advises a restore" as_root pi1 sh -c 'bramble status 2>&1 | tee /dev/stderr | grep "run: sudo bramble restore"'
}

# Every member is healthy, is a voter of the same cluster, and holds the objects itself.
check_healthy() {
    local board
    local count=${#members[@]}
    for board in "${members[@]}"; do
        until_true "$board is healthy, in a cluster of $count" status_is "$board" \
            ".health == \"healthy\" and (.members | length) == $count and .failureTolerance == $(((count - 1) / 2))"
        until_true "the member on $board has every object" has_objects "$board" bramble
    done
}

# Prints the settings, stores and server processes of all running machines.
fingerprint() {
    local machine
    for machine in "${!init_pid[@]}"; do
        # systemd forgets the last invocation of an inactive unit when it unloads that.
        [ "$(property ActiveState)" = inactive ] || echo "$machine: $(property InvocationID)"
        inside sh -c 'find /etc/bramble* /etc/rancher /etc/systemd/system/bramble* /home/pi/bramble-cluster -type f -exec md5sum {} +
            ls -di /var/lib/private/* /var/lib/private/bramble/member /mnt/*/* /mnt/*/*/member; true' 2>/dev/null | sort
    done
}

# changes_nothing STEP...
changes_nothing() {
    fingerprint >"$box/fingerprint"
    "$@"
    fingerprint | diff "$box/fingerprint" - || fail "this should change nothing: ${*:2}"
}

# fails MACHINE COMMAND_LINE PATTERN
fails() {
    ! attempt "$1" "$2" || fail_with_output "on $1, this should fail: $2"
    said "$3"
}

# refused MACHINE COMMAND_LINE PATTERN
refused() {
    changes_nothing fails "$@"
}

# rehearsed MACHINE COMMAND_LINE: runs it with --dry-run first.
rehearsed() {
    changes_nothing on "$1" "$2 --dry-run"
    on "$@"
}

# key_writes FOLDER BOARD: whether the client key in that folder of the laptop can write there.
key_writes() {
    as_root laptop env -C "/home/pi/$1" etcdctl --endpoints="https://$(address "$2"):2379" --command-timeout=2s \
        --cacert=/home/pi/bramble-cluster/ca.crt --cert=client.crt --key=client.key put /app/greeting hello
}

# check_accepted FOLDER BOARD...
check_accepted() {
    local board
    for board in "${@:2}"; do
        until_true "$board accepts the key in $1" key_writes "$1" "$board"
    done
}

# Whether the write succeeds or gets a TLS alert. A member that is slow or down must not count as one that rejects the key.
gets_answer() {
    local output
    output=$(key_writes "$@" 2>&1) && touch "$box/accepted" && return
    echo "$output"
    [[ $output == *'remote error: tls'* ]]
}

# check_rejected FOLDER BOARD...
check_rejected() {
    local board
    for board in "${@:2}"; do
        retry gets_answer "$1" "$board" || fail "$board should answer the key in $1"
        [ ! -e "$box/accepted" ] || fail "$board should reject the key in $1"
        echo "ok: $board rejects the key in $1"
    done
}

# check_backs_up BOARD DIRECTORY
check_backs_up() {
    on "$1" 'sudo bramble backup'
    said "$2"
}

# is_saved BOARD TIME: whether the status claims that the backups have every write from before that value of $SECONDS.
is_saved() {
    status_is "$1" "(.backups.unsavedSeconds | numbers) < $((SECONDS - $2 - 1))"
}

await_backup_log() {
    until_true "the backup log of $1 has the writes so far" is_saved "$1" $SECONDS
}

check_token() {
    cmp "$box/state/token" "$box/$1$K3S_TOKEN" || fail "k3s's token should be back on $1"
}

# backup_has_token BOARD DIRECTORY
backup_has_token() {
    as_root "$1" sh -c "bramble snapshot files \$(ls -t $2/*.db.gz | head -n 1) | grep $K3S_TOKEN"
}

SECRET_KEY=/registry/secrets/shop/db

as_nobody() {
    as_root pi1 setpriv --reuid=nobody --regid=nogroup --clear-groups "$@"
}

# Prints all that a user without a certificate gets from the service's ports, from the commands and from the board's files.
public_view() {
    local url
    for url in http://127.0.0.1:{2379,2380,2381}; do
        as_nobody bramble --endpoints="$url" --dial-timeout=200ms --command-timeout=200ms get $SECRET_KEY || true
    done
    as_nobody bramble get $SECRET_KEY || true
    as_nobody bramble --endpoints=https://127.0.0.1:2379 --cacert=/etc/bramble-k3s/ca.crt --command-timeout=200ms get $SECRET_KEY || true
    for url in 2379/v3/kv/range 2381/v3/kv/range 2381/status '2381/status?format=json' 2381/metrics 2381/health; do
        ip netns exec pi1 curl --noproxy '*' -s "http://127.0.0.1:$url" || true
    done
    as_nobody find /etc /run /tmp /var -path /run/host -prune -o -type f -readable -size -20M \
        \( -name '*.db*' -o -name '*.key' -o -path '*bramble*' \) -not -path '/var/lib/dpkg/*' -exec cat {} + || true
} 2>&1
