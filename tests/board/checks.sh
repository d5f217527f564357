# shellcheck shell=bash
# The assertions that scenarios share. run.sh sources this file.

# eventually MESSAGE COMMAND...: repeats the command until it succeeds.
eventually() {
    local end=$((SECONDS + LIMIT))
    until "${@:2}" >/dev/null; do
        if ! is_on || ((SECONDS >= end)); then fail "$1"; fi
        sleep 1
    done
}

# must MESSAGE COMMAND...: the command succeeds on the board.
must() {
    on_board "${@:2}" >/dev/null || fail "$1"
}

# prints PATTERN COMMAND...: whether the output of a command on the board matches, whatever its exit status.
prints() {
    local output
    output=$(on_board "${@:2}") || true
    grep -qE -- "$1" <<<"$output"
}

property() {
    on_board systemctl show bramble --property="$1" --value
}

await_service() {
    on_board await_service >/dev/null || fail "the service should start"
}

# The writes of guest/steps.sh that were acknowledged on this board, as "KEY REVISION VALUE". The console's log outlives the card.
acknowledged() {
    sed -n 's/^@ack \(.*\)\.$/\1/p' "${console:?}"
}

has_acknowledged() {
    (($(acknowledged | wc -l) >= $1))
}

# Returns while writers are running, so that the next fault hits a write.
start_load() {
    local goal
    goal=$(($(acknowledged | wc -l) + 30))
    must "the writers should start" start_writers
    eventually "writes should be acknowledged" has_acknowledged "$goal"
}

# Prints the acknowledged writes that a linearizable read does not return with their revision and value.
lost_writes() {
    local stored
    stored=$(on_board list_writes) || fail "the store should serve reads"
    comm -23 <(acknowledged | sort) <(sort <<<"$stored")
}

expect_no_loss() {
    local lost
    has_acknowledged 1 || fail "the scenario should have written something"
    lost=$(lost_writes)
    [ -z "$lost" ] || fail "acknowledged writes are lost: $lost"
}

# finding ID [SEVERITY]: prints that finding of `bramble status`, or fails. `jq -e` would accept empty input before 1.7.
finding() {
    { on_board status_json || true; } |
        jq -c --arg id "$1" --arg severity "${2:-}" \
            '.findings[] | select(.id == $id and ($severity == "" or .severity == $severity))' |
        grep .
}

# findings_match JQ_CONDITION: includes the notes of a healthy member, for which `--check` prints nothing.
findings_match() {
    local page
    page=$(on_board bramble status -w json) && [ "$(jq ".findings | $1" <<<"$page")" = true ]
}

lacks_finding() {
    findings_match "all(.id != \"$1\")"
}

expect_note() {
    eventually "bramble status should report $1 as a note" findings_match "any(.id == \"$1\" and .severity == \"note\")"
}

# expect_finding ID SEVERITY
expect_finding() {
    eventually "bramble status should report $1 as $2" finding "$1" "$2"
    ! on_board bramble status --check >/dev/null || fail "bramble status --check should fail with $1"
}

# run_remedy ID: runs the command that the finding prints, and passes on its output.
run_remedy() {
    local command
    command=$(finding "$1" | jq -er .command) || fail "$1 should print a command"
    on_board eval "$command" || fail "the command of $1 should succeed: $command"
}

has_commit_interval() {
    [ "$(on_board commit_interval)" = "$1" ]
}

# expect_default_interval MESSAGE: a unit that would change the interval runs after the service's start, so this awaits all jobs.
expect_default_interval() {
    await_service
    eventually "systemd's jobs should end" prints '^No jobs' systemctl list-jobs
    has_commit_interval 5 || fail "$1"
}

# expect_recovery ID: writes resume and the finding clears, with no further command.
expect_recovery() {
    eventually "writes should resume" on_board write_keys 1
    eventually "$1 should clear" lacks_finding "$1"
    expect_no_loss
}
