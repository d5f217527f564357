# shellcheck shell=bash disable=SC2154 # switch.sh sources the files that share these variables
# Compares the whole configuration of a board's old and new card. Anything that this file does not excuse must be equal.

# Extended regular expressions for the lines of `configuration` that may differ. `<` marks the old card, and `>` the new one.
JUSTIFIED_DIFFERENCES=(
    # The operating system gives each card and each boot an identity.
    '^. /etc/(machine-id|boot-id|ssh/ssh_host_[^:]*): holds '
    # No backup has the keys of Bramble's own TLS, so a new card gets new ones. The other files list their fingerprints.
    '^. /etc/bramble-(k3s|cluster)/[a-z]*\.(crt|key): holds '
    '^. /etc/bramble-cluster/(history|issued).txt: holds '
    # A replacement revokes the old card's keys, which starts a new generation of the list of boards.
    '^> /etc/bramble-cluster/revoked.txt: holds [^ ]* pi.$'
    '^. /etc/bramble-cluster/boards.txt: holds (bramble-cluster [12]|generation [0-9]+)$'
    '^. /etc/rancher/k3s/config.yaml.d/bramble.yaml: holds # Certificate: '
    # The list of boards records the founder and each replacement, and a replaced board moves to its end.
    '^. /etc/bramble-cluster/boards.txt: holds pi(.)=10.77.1.1\1( founder| replaces=pi.)*$'
    ' ETCD_INITIAL_CLUSTER=(pi.=https://10.77.1.1.:2380,?){3}$'
    # A board that joins before it has the switch's settings gets this default. Those override it, as the process's variables show.
    '^. /etc/.*/cluster.conf: holds Environment=ETCD_LISTEN_METRICS_URLS=http://127.0.0.1:2381$'
    # A printed installer line has no secret. k3s then reads the token from its server directory.
    '^. (/etc/systemd/system/k3s.service.env: holds|k3s.service: runs with) K3S_TOKEN='
    # Each card has its own latest backup there.
    '^. /var/lib/rancher/k3s/server/db/bramble-backup\.[a-z.]*: holds '
    # The upgrade has set the last release's snapshot aside.
    '^< /var/lib/rancher/k3s/server/db/bramble-backup\.old-1[/:]'
    # The embedded etcd from before the switch has left these behind.
    '^< /var/lib/rancher/k3s/server/(db|tls)/etcd'
)

# The properties of a unit that describe one run of it.
RUNTIME_PROPERTIES='Timestamp|PID=|Current=|Available=|UsageNSec=|^(InvocationID|ControlGroupId|NRestarts|StatusText|UID|GID)='

# describe_files ROOT PATH...: prints the mode and the owner of each file, and its lines unless Debian's image has the same.
describe_files() {
    local root=$1
    local path attributes
    inside find "${@:2}" -printf '%p\t%M %u:%g %l\n' | LC_ALL=C sort | while IFS=$'\t' read -r path attributes; do
        echo "$path: is $attributes"
        if [[ $attributes != -* || ! -s $root$path ]] || cmp -s "$root$path" "$debian$path"; then
            continue
        elif grep -Iq '' "$root$path" && ! grep -q '^-----BEGIN' "$root$path"; then
            awk -v path="$path" 'NF { print path ": holds " $0 }' "$root$path"
        else
            echo "$path: holds $(md5sum <"$root$path")"
        fi
    done
}

# describe_unit NAME: prints systemd's view of it, and the variables of its process. systemd's lists have no fixed order.
describe_unit() {
    {
        inside systemctl show "$1" | grep -Ev "$RUNTIME_PROPERTIES" | sed 's/ ; start_time=.*//; s/=/ /' |
            awk '{ for (i = 2; i <= NF; i++) print $1, $i }'
        inside cat "/proc/$(inside systemctl show "$1" --property=MainPID --value)/environ" | tr '\0' '\n' |
            grep -Ev '^(INVOCATION_ID|JOURNAL_STREAM|SYSTEMD_EXEC_PID|WATCHDOG_PID)=' | sed 's/^/runs with /'
    } | sort -u | sed "s/^/$1: /"
}

# configuration BOARD
configuration() {
    # shellcheck disable=SC2034 # `inside` reads it
    local machine=$1
    inside k3s --version
    # An account records the day of its creation, and a run may span midnight.
    describe_files "$box/$1" /etc "$SERVER" | sed -E 's#^(/etc/shadow-?: holds (pi|bramble):!:)[0-9]+:#\1DAY:#'
    describe_unit k3s.service
    describe_unit bramble.service
}

# await_inspection BOARD: bramble-files.service blocks SQLite only after it has seen a new k3s run.
await_inspection() {
    until_true "bramble-files.service has finished on $1" as_root "$1" sh -c 'systemctl is-active bramble-files | grep -x inactive'
}

record_configuration() {
    await_inspection "$1"
    configuration "$1" >"$box/$1.configuration"
}

# check_configuration BOARD [PATTERN...]: the patterns excuse further differences from the recorded configuration.
check_configuration() {
    await_inspection "$1"
    configuration "$1" >"$box/configuration"
    diff "$box/$1.configuration" "$box/configuration" | grep '^[<>]' >"$box/differences" || true
    # grep exits with 1 if it selects no line, and with 2 if a pattern is invalid.
    grep -Ev -f <(printf '%s\n' "${JUSTIFIED_DIFFERENCES[@]}" "${@:2}") "$box/differences" >"$box/output" || (($? == 1))
    cat "$box/output"
    [ ! -s "$box/output" ] || fail_with_output "the new card of $1 should have the old card's configuration"
    echo "ok: the $(wc -l <"$box/configuration") lines of $1's configuration have only justified differences"
}
