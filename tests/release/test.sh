#!/usr/bin/env bash
# Tests the selection and the scheduling of release stages, with a scratch repository and a stand-in for make.
# Usage: test.sh STAGE..., with every stage that make knows.
set -euo pipefail

here=$(dirname "$(realpath "$0")")
stages=("$@")
box=$(mktemp -d)
trap 'rm -rf "$box"' EXIT

fail() {
    echo "tests/release/test.sh: $*" >&2
    exit 1
}

check_table() {
    local pattern names name
    while read -r pattern names; do
        [ -n "$(git -C "$here/../.." ls-files -- "$pattern")" ] || fail "the row $pattern of tests/release/paths matches no file"
        [ -n "$names" ] || fail "the row $pattern names no stage"
        [ "$names" != none ] || continue
        for name in $names; do
            [[ " ${stages[*]} " == *" $name "* ]] || fail "the row $pattern names $name, which is not a stage"
        done
    done < <(grep -v -e '^#' -e '^$' "$here/paths")
}

# selects STAGES COMMAND_LINE: the command changes a clean repository.
selects() {
    local selected
    git reset --quiet --hard base
    git clean --quiet -df
    sh -ec "$2"
    selected=$("$here/select.sh" base every stage 2>"$box/output")
    [ "$selected" = "$1" ] || fail "after '$2', the stages should be '$1', not '$selected'"
}

check_selection() (
    export GIT_CONFIG_GLOBAL=/dev/null
    git init --quiet "$box/repository"
    cd "$box/repository"
    git config user.name test
    git config user.email test@example.invalid
    mkdir -p docs tests/board tests/kubeadm .ci
    echo text | tee docs/space.md docs/kubeadm.md tests/board/run.sh tests/kubeadm/run.sh .ci/run >/dev/null
    git add .
    git commit --quiet --message=base
    git tag base
    selects '' true
    selects '' 'echo more >>.ci/run'
    selects dist 'echo more >>docs/space.md; git commit --quiet --all --message=fix'
    selects 'dist system' 'echo more >>docs/kubeadm.md'
    selects boards 'touch tests/board/untracked.sh'
    selects 'boards system' 'git mv tests/board/run.sh tests/kubeadm/moved.sh'
    selects 'every stage' 'touch unlisted'
    grep -q 'unlisted selects: all' "$box/output" || fail "the selection should give its reason"
    ! "$here/select.sh" missing 2>"$box/output" || fail "an unknown commit should be refused"
    grep -q 'missing is not a commit' "$box/output" || fail "the refusal should name the commit"
)

# The stand-in for make records its target, and the targets that run beside it.
cat >"$box/make" <<'END'
#!/usr/bin/env bash
target=${!#}
touch "$LOG_DIR/running/$target"
trap 'rm "$LOG_DIR/running/$target"' EXIT
echo "$target:" $(ls "$LOG_DIR/running") >>"$LOG_DIR/trace"
echo "output of $target"
[ "$target" != "${HANGING:-}" ] || sleep infinity
sleep 0.1
[ "$target" != "${FAILING:-}" ]
END
chmod +x "$box/make"
mkdir "$box/running"
export MAKE=$box/make LOG_DIR=$box

schedule() {
    : >"$box/trace"
    "$here/run.sh" "$@" &>"$box/output"
}

check_schedule() {
    local stage
    schedule "${stages[@]}" || fail "all stages should pass: $(cat "$box/output")"
    for stage in "${stages[@]}"; do
        [[ $stage == manual || $(grep -c "^release-check-$stage:" "$box/trace") == 1 ]] || fail "$stage should run once"
    done
    ! grep -E '^(kube-stall|release-check-system):' "$box/trace" | grep -E ':.* release-.* release-|^kube-stall:.* release-' ||
        fail "the disk stall and the stage system should run alone"
    schedule switch kube || fail "two stages should pass"
    ! grep dist- "$box/trace" || fail "switch and kube should need no release binary"
    ! schedule typo || fail "an unknown stage should be refused"
}

check_failure() {
    ! FAILING=dist-native schedule lab kube || fail "a failed build should fail the check"
    ! grep ^release-check-lab "$box/trace" || fail "no stage should test the binary of an earlier build"
    grep -q '^passed: kube' "$box/output" || fail "the other stages should still run"
    [ "$(grep '^output of' "$box/output" | tail -n 1)" = 'output of dist-native' ] || fail "the failed log should come last"
    grep -q '^FAILED: native' "$box/output" || fail "the failed step should be named"
    grep -q '^NOT RUN: lab' "$box/output" || fail "the omitted stage should be named"
}

check_interrupt() {
    : >"$box/trace"
    HANGING=dist-native "$here/run.sh" dist &>"$box/output" &
    until [ -s "$box/trace" ]; do
        kill -0 $! || fail "the build should start"
        sleep 0.05
    done
    kill $!
    ! wait $! || fail "an interrupted check should fail"
    [ -z "$(ls "$box/running")" ] || fail "an interrupt should end each step"
}

check_table
check_selection
check_schedule
check_failure
check_interrupt
echo "ok: the selection and the schedule of the release stages"
