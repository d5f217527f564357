#!/usr/bin/env bash
# Cargo's runner for test binaries. Kills one, with its servers, once no test has finished for some time.
# Usage: time-limit.sh SECONDS PROGRAM [ARGUMENT...]
set -u
limit=$1
shift

kill_tree() {
    local child children
    children=$(cat /proc/"$1"/task/*/children 2>/dev/null)
    kill -KILL "$1" 2>/dev/null
    for child in $children; do
        [ "$child" = $BASHPID ] || kill_tree "$child"
    done
}

# Copies the harness's output. With several threads, that names each slow test; with one, its last, unfinished line does.
watch_output() {
    local line name parent status
    local -A slow=()
    while :; do
        IFS= read -r -t "$limit" line
        status=$?
        ((status == 0)) || break
        printf '%s\n' "$line"
        name=${line#test }
        case $line in
        'test '*' has been running for over '*) slow[${name%% *}]=1 ;;
        'test '*' ... '*) unset 'slow[${name%% *}]' ;;
        esac
    done
    printf %s "$line"
    # A server can keep the output open after the tests have ended, and their process id may then be reused.
    read -r _ _ _ parent _ </proc/self/stat
    if ((status > 128 && parent == $$)); then
        printf '\ntests/time-limit.sh: no test has finished for %s s. Still running: %s\n' "$limit" "${!slow[*]}$line" >&2
        kill_tree $$
    fi
}

exec "$@" > >(watch_output)
