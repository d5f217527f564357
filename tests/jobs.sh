# shellcheck shell=bash
# Background jobs, each with a process group and a log of its own. CI, the release check and the suites `switch` and `kube` source this file.
# The jobs end with the script.

# The caller sets this. A job's log is ${log_prefix}NAME.log.
log_prefix=
# The process of each running job, and the exit status of each job that has ended.
declare -A job_pid=() job_status=()

# timed LABEL COMMAND...: runs a command, and prints its times. The subshell keeps the jobs' CPU time out of them.
timed() (
    set +e
    TIMEFORMAT="$1, from $SECONDS s: %0R s, with %0U s of user and %0S s of system CPU time"
    time (
        set -e
        "${@:2}"
    )
)

# start_job NAME COMMAND...
start_job() {
    echo "started: $1, with the log $log_prefix$1.log"
    set -m
    timed "$@" </dev/null &>"$log_prefix$1.log" &
    job_pid[$1]=$!
    set +m
}

# Prints a job's result, and the times that end its log.
print_result() {
    local result=passed
    ((job_status[$1] == 0)) || result=FAILED
    echo "$result: $(tail -n 1 "$log_prefix$1.log" | grep -aoP "\Q$1\E, from .*" || echo "$1")"
}

# Waits until at least one job has ended. Bash's `wait -n` can miss a job that ended before the call.
await_any_job() {
    local count=${#job_pid[@]}
    local name running
    while ((count > 0 && ${#job_pid[@]} == count)); do
        sleep 0.2
        running=$(jobs -pr && jobs -ps)
        for name in "${!job_pid[@]}"; do
            [[ $'\n'$running$'\n' != *$'\n'${job_pid[$name]}$'\n'* ]] || continue
            job_status[$name]=0
            wait "${job_pid[$name]}" || job_status[$name]=$?
            unset 'job_pid[$name]'
            print_result "$name"
        done
    done
}

# queue_job LIMIT NAME COMMAND...: starts the job once fewer than LIMIT others run.
queue_job() {
    [[ $1 =~ ^[1-9][0-9]*$ ]] || { echo "the number of jobs must be a positive integer, not '$1'" >&2 && exit 2; }
    while ((${#job_pid[@]} >= $1)); do
        await_any_job
    done
    start_job "${@:2}"
}

# finish NAME...: waits for these jobs, and prints their logs and then their results, those of failed jobs last. Fails if a job has.
finish() {
    local name passed=() failed=()
    for name; do
        while [ -n "${job_pid[$name]:-}" ]; do
            await_any_job
        done
        if ((job_status[$name] == 0)); then passed+=("$name"); else failed+=("$name"); fi
    done
    for name in "${passed[@]}" "${failed[@]}"; do
        echo "--- $log_prefix$name.log"
        cat "$log_prefix$name.log"
    done
    echo "--- results"
    for name in "${passed[@]}" "${failed[@]}"; do
        print_result "$name"
    done
    ((${#failed[@]} == 0))
}

# signal_jobs SIGNAL: fails if no process of a running job remains.
signal_jobs() {
    ((${#job_pid[@]})) && kill -s "$1" -- "${job_pid[@]/#/-}" 2>/dev/null
}

# Ends the running jobs, and gives them three minutes to remove their machines and mounts.
stop_jobs() {
    local deadline=$((SECONDS + 180))
    trap '' HUP INT TERM
    signal_jobs TERM || return 0
    while signal_jobs CONT && ((SECONDS < deadline)); do
        sleep 0.2
    done
    signal_jobs KILL || true
}

trap stop_jobs EXIT
trap 'exit 130' HUP INT TERM
