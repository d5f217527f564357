# shellcheck shell=bash
# The nodes' cgroups (v1). They are descendants of the caller's cgroups, so the caller's limits stay in force.
# The first argument of each function is the run's directory.

# Prints "NAME TYPE OPTIONS GROUP" for each hierarchy: how to mount it, and the path of the run's cgroup in it.
list_cgroups() {
    local controllers path name group
    while IFS=: read -r _ controllers path; do
        name=${controllers#name=}
        name=${name:-unified}
        [ -d "/sys/fs/cgroup/$name" ] || continue
        group=/sys/fs/cgroup/$name${path%/}/bramble-kubeadm.${1##*.}
        case $controllers in
        '') echo "$name cgroup2 rw $group" ;;
        name=*) echo "$name cgroup none,$controllers $group" ;;
        *) echo "$name cgroup $controllers $group" ;;
        esac
    done </proc/self/cgroup
}

# A new cpuset accepts no process until it has CPUs and memory nodes.
create_cgroup() {
    local file
    [ ! -d "$1" ] || return 0
    mkdir "$1"
    for file in cpuset.cpus cpuset.mems; do
        [ ! -f "$1/$file" ] || cat "$1/../$file" >"$1/$file"
    done
}

# enter_cgroups RUN NODE: moves this process into the node's cgroups.
enter_cgroups() {
    local group
    while read -r _ _ _ group; do
        create_cgroup "$group"
        # By default, all nodes together would get as much CPU time as one compiler beside them, and miss kubeadm's timeouts.
        [ ! -f "$group/cpu.shares" ] || echo 8192 >"$group/cpu.shares"
        create_cgroup "$group/$2"
        echo "$BASHPID" >"$group/$2/cgroup.procs"
    done <"$1/cgroups"
}

# lift_io_limits GROUP: a process that waits for a throttled write outlives SIGKILL.
lift_io_limits() {
    local file device
    find "$1" -name 'blkio.throttle.*_bps_device' | while read -r file; do
        if read -r device _ <"$file"; then
            echo "$device 0" >"$file"
        fi
    done
}

try_remove_cgroups() {
    local group
    local status=0
    while read -r _ _ _ group; do
        [ -d "$group/$2" ] || continue
        # runc freezes a container for a moment while it updates it, and a frozen process outlives SIGKILL.
        find "$group/$2" -name freezer.state -exec sh -c 'echo THAWED | tee "$@"' sh {} + >/dev/null || true
        lift_io_limits "$group/$2" || true
        find "$group/$2" -depth -type d -exec rmdir {} + || status=1
    done <"$1/cgroups"
    return $status
}

# remove_cgroups RUN NODE: waits until the node's killed processes are gone, and removes its cgroups. An empty NODE means all nodes.
remove_cgroups() {
    for _ in $(seq 300); do
        ! try_remove_cgroups "$@" 2>/dev/null || return 0
        sleep 0.2
    done
    try_remove_cgroups "$@"
}
