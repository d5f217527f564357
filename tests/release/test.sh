#!/usr/bin/env bash
# Tests the scheduling of release stages, with a stand-in for make.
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
        [[ $(grep -c "^release-check-$stage:" "$box/trace") == 1 ]] || fail "$stage should run once"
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

check_schedule
check_failure
check_interrupt
echo "ok: the schedule of the release stages"
