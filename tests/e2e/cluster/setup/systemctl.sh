#!/bin/sh
# Stands in for systemd on a test board: runs bramble.service with the credentials and environment files of its drop-ins, and
# starts it again when it exits. package/try.sh covers the real one.
set -eu

state=/run/service
mkdir -p $state
[ "$1" != --system ] || shift

# directive NAME: its values in the drop-ins, as of the last daemon-reload.
directive() {
    sed -n "s/^$1=-\{0,1\}//p" $state/unit
}

run_server() {
    mkdir -p /run/credentials/bramble.service /var/lib/bramble /var/lib/bramble-backups
    for credential in $(directive LoadCredential); do
        cat "${credential#*:}" >"/run/credentials/bramble.service/${credential%%:*}" || grep -q "^SetCredential=${credential%%:*}:." $state/unit
    done
    set -a
    export ETCD_DATA_DIR=/var/lib/bramble ETCD_NAME=board ETCD_BACKUP_DEFAULT_DIR=/var/lib/bramble-backups
    export CREDENTIALS_DIRECTORY=/run/credentials/bramble.service
    for assignment in $(directive Environment); do
        export "${assignment?}"
    done
    for file in $(directive EnvironmentFile); do
        # shellcheck source=/dev/null
        [ ! -e "$file" ] || . "$file"
    done
    sh -ec "$(directive ExecStartPre)"
    exec bramble
}

sub_state() {
    if [ ! -e $state/group ]; then
        echo dead
    elif [ -e $state/exited ]; then
        echo auto-restart
    elif grep -qs 'ready to serve client requests' $state/log; then
        echo running
    else
        echo start
    fi
}

# A test counts down in this file to the call at which the caller is killed.
if [ -e /run/interrupt ] && [ "$1" != supervise ]; then
    calls=$(($(cat /run/interrupt) - 1))
    echo $calls >/run/interrupt
    [ $calls -gt 0 ] || { rm /run/interrupt && kill -9 $PPID && exit 1; }
fi

# Or it names that call in this file, by a regular expression.
if [ -e /run/interrupt-at ] && echo "$*" | grep -qxf /run/interrupt-at; then
    rm /run/interrupt-at && kill -9 $PPID && exit 1
fi

# Ends the process that /root/k3s has left running, if it has recorded one.
stop_k3s() {
    if [ -e $state/k3s.pid ]; then
        kill -9 "-$(cat $state/k3s.pid)" 2>/dev/null || true
        while kill -0 "$(cat $state/k3s.pid)" 2>/dev/null; do sleep 0.02; done
    fi
    rm -f $state/k3s $state/k3s.pid
}

# k3s.service runs the test's script /root/k3s at each start, and then counts as running. The script gets the caller's pid.
case $* in
"show k3s "*)
    printf 'LoadState=loaded\nSubState=%s\n' "$(cat $state/k3s 2>/dev/null || echo dead)"
    sed 's/^/MainPID=/' $state/k3s.pid 2>/dev/null || true
    grep -s ^ExecStart= /etc/systemd/system/k3s.service | sed 's|=\(.*\)|={ path=/root/k3s ; argv[]=\1 ; }|'
    exit
    ;;
start*" k3s" | restart*" k3s")
    [ "$1" = start ] || stop_k3s
    sh -e /root/k3s $PPID
    echo running >$state/k3s
    exit
    ;;
# The tests run the volumes' job themselves.
"start --no-block bramble-volumes.service") exec touch $state/volumes-started ;;
"stop k3s") stop_k3s && exit ;;
list-jobs*) cat $state/jobs 2>/dev/null || true && exit ;;
"enable --now "*.timer) mkdir -p /etc/systemd/system/timers.target.wants && exec ln -sf timer "/etc/systemd/system/timers.target.wants/$3" ;;
esac

case $1 in
show)
    printf 'Environment=ETCD_DATA_DIR=/var/lib/bramble ETCD_NAME=board ETCD_BACKUP_DEFAULT_DIR=/var/lib/bramble-backups %s\n' \
        "$(directive Environment | tr '\n' ' ')"
    printf 'MainPID=%s\nExecStart={ path=/run/bin/bramble ; argv[]=/run/bin/bramble }\n' "$(cat $state/pid 2>/dev/null || echo 0)"
    printf 'LoadState=loaded\nSubState=%s\n' "$(sub_state)"
    [ ! -e $state/disabled ] || echo UnitFileState=disabled
    directive EnvironmentFile | sed 's/.*/EnvironmentFiles=& (ignore_errors=yes)/'
    ;;
daemon-reload) echo EnvironmentFile=-/etc/default/bramble | cat - /etc/systemd/system/bramble.service.d/*.conf \
    /run/systemd/system/bramble.service.d/*.conf >$state/unit 2>/dev/null || true ;;
enable) rm -f $state/disabled ;;
disable) touch $state/disabled && { [ "$2" != --now ] || "$0" stop bramble; } ;;
restart)
    "$0" stop bramble
    "$0" start --no-block bramble
    while [ "$(sub_state)" = start ]; do sleep 0.02; done
    [ "$(sub_state)" = running ]
    ;;
supervise)
    echo $$ >$state/group
    while :; do
        : >$state/log
        rm -f $state/exited
        run_server >>$state/log 2>&1 &
        echo $! >$state/pid
        wait $! || touch $state/exited
        sleep 2
    done
    ;;
start)
    [ -e $state/group ] || setsid "$0" supervise </dev/null >/dev/null 2>&1 &
    until [ -s $state/group ] && [ -s $state/pid ]; do sleep 0.02; done
    until [ "$2" = --no-block ] || [ "$(sub_state)" = running ]; do sleep 0.02; done
    ;;
stop)
    if [ -e $state/group ]; then
        kill -TERM "-$(cat $state/group)"
        while kill -0 "$(cat $state/pid)" 2>/dev/null; do sleep 0.02; done
        rm -f $state/group $state/pid $state/exited $state/log
    fi
    ;;
*) echo "systemctl: unknown command $1" >&2 && exit 1 ;;
esac
