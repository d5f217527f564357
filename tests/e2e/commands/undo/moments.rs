//! All commands agree on the past, whether the server or the backups have it.

use bramble::pb::etcdserverpb::WatchCreateRequest;

use super::*;
use crate::e2e::backup::log::put_and_wait;
use crate::e2e::backup::scheduled::request;
use crate::support::corruption::change_boot_id;
use crate::support::random::Random;
use crate::support::requests::{Watch, watch_prefix};

const COUNTER: &str = "configmaps/shop/counter";

/// The state after one step of the test.
struct State {
    revision: i64,
    /// The true time, which the store's clock may trail.
    second: i64,
    /// `None` while the counter is deleted.
    count: Option<i64>,
}

fn number_after(text: &str, words: &str) -> Option<i64> {
    text.split_once(words)?.1.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
}

/// Changes or deletes the counter once a minute. For some of those minutes, the clock is half an
/// hour behind.
fn make_history(store: &Store, random: &mut Random) -> Vec<State> {
    // The backups have this machine's time, which the history must follow.
    let start = jiff::Timestamp::now().as_second() + 3600;
    let first_wrong = 2 + random.below(3) as i64;
    let mut states: Vec<State> = Vec::new();
    for step in 0..9 {
        let exists = states.last().is_some_and(|state| state.count.is_some());
        let count = (!exists || random.below(3) > 0).then_some(step);
        match count {
            Some(count) => _ = store.put(COUNTER, json!({"data": {"count": format!("n{count}")}})),
            None => store.delete(COUNTER),
        }
        let second = start + 60 * step;
        store.seconds.set(if (first_wrong..first_wrong + 3).contains(&step) {
            second - 1800
        } else {
            second
        });
        let revision = store
            .put("leases/kube-system/apiserver-a", json!({"spec": {"renewTime": store.now()}}));
        states.push(State { revision, second, count });
    }
    states
}

/// Returns the revision that all commands use for `moment`, after checking the state that they
/// show.
fn check_moment(store: &Store, states: &[State], moment: &str, flags: &str) -> i64 {
    let run = |command: &str| store.run(&format!("{command} {moment} {flags}"));
    let since = ["registry deleted --since", "undo --since"]
        .map(|command| number_after(&run(command).stderr, "since revision "));
    assert_eq!(since[0], since[1], "{moment}");
    let state = states
        .iter()
        .find(|state| Some(state.revision) == since[0])
        .unwrap_or_else(|| panic!("{moment}: {since:?}"));
    for command in ["registry get cm shop/counter -o yaml --at", "registry export -n shop --at"] {
        let output = run(command);
        assert_eq!(
            number_after(&output.text(), "count: n"),
            state.count,
            "{command} {moment} {flags}: {}",
            output.stderr
        );
    }
    assert_eq!(
        run("registry ls cm --at").success().contains("counter"),
        state.count.is_some(),
        "{moment}"
    );
    let difference = run(&format!("registry diff --values {}", states[0].revision - 2)).success();
    assert_eq!(number_after(&difference, "count: \"n"), state.count, "{moment}: {difference}");
    state.revision
}

#[test]
fn commands_agree_and_never_choose_a_later_state() {
    let mut random = Random::from_env();
    let dir = tempfile::tempdir().unwrap();
    let place = dir.path().display();
    let store = Store::on(
        Server::builder()
            .flag(format!("--backup-dir={place}"))
            .flag("--backup-log-interval=1s")
            .start(),
    );
    request(&store.server).unwrap();
    let states = make_history(&store, &mut random);
    put_and_wait(&store.server, "end");
    let times = Vec::from_iter(states.iter().map(|state| {
        jiff::Timestamp::from_second(state.second + random.below(60) as i64).unwrap()
    }));
    let resolve_all = |flags: &str| {
        let resolve = |(state, time): (&State, &jiff::Timestamp)| {
            assert_eq!(
                check_moment(&store, &states, &state.revision.to_string(), flags),
                state.revision
            );
            let revision = check_moment(&store, &states, &time.to_string(), flags);
            assert!(revision <= state.revision, "{time} has led to revision {revision}");
            revision
        };
        Vec::from_iter(states.iter().zip(&times).map(resolve))
    };
    let on_server = resolve_all("");
    store.server.client().call(&compact(states[8].revision + 1));
    assert_eq!(resolve_all(&format!("--backup {place}")), on_server);
}

#[test]
fn server_has_the_past_from_before_a_power_cut() {
    check_past_before_a_power_cut(Store::start(), false);
}

#[test]
fn relaxed_server_has_the_past_although_its_watchers_list_again() {
    let server = Server::builder().flag("--relaxed-prefixes=/registry/events/").start();
    check_past_before_a_power_cut(Store::on(server), true);
}

fn check_past_before_a_power_cut(mut store: Store, is_relaxed: bool) {
    let count = |count: &str| json!({"data": {"count": count}});
    store.put(COUNTER, count("first"));
    store.put("configmaps/shop/gone", count("gone"));
    store.pause();
    store.delete("configmaps/shop/gone");
    let last = store.pause();
    store.server.kill();
    change_boot_id(store.server.data_dir());
    store.server.restart();
    store.put(COUNTER, count("second"));
    for command in [
        format!("registry diff {last} --values"),
        "registry history configmap counter -n shop".to_owned(),
    ] {
        let stdout = store.run(&command).success();
        assert!(stdout.contains("first") && stdout.contains("second"), "{command}: {stdout}");
    }
    let lost = store.run(&format!("registry get configmap counter -n shop --rev {}", last + 1));
    lost.failure(1, "compacted");
    let mut watch = Watch::open(&store.server.client());
    let start_revision = last + 1;
    watch.create(WatchCreateRequest { start_revision, ..watch_prefix("/registry/") });
    assert_eq!(watch.recv().compact_revision > 0, is_relaxed);
    store.run("undo configmap shop/gone --yes").success();
    assert_eq!(store.get("configmaps/shop/gone")["data"]["count"], "gone");
}

/// The clock is `ahead` for one renewal. Then `retired` is deleted on purpose, and the counter by
/// mistake. Returns a time just before the mistake, and the revisions before the jump and at that
/// time.
fn delete_after_a_jump(store: &Store, ahead: i64) -> (String, i64, i64) {
    store.put("configmaps/shop/retired", json!({}));
    let before = store.pause();
    store.seconds.set(store.seconds.get() + ahead);
    store.pause();
    store.seconds.set(store.seconds.get() - ahead);
    store.delete("configmaps/shop/retired");
    store.put(COUNTER, json!({"data": {"count": "n1"}}));
    let wanted = store.pause();
    let moment = store.now();
    store.pause();
    store.delete(COUNTER);
    (moment, before, wanted)
}

#[test]
fn wrong_dates_before_a_moment_are_passed_over() {
    for ahead in [365 * 24 * 3600, 2 * 3600, -1800] {
        let store = Store::start();
        let (moment, ..) = delete_after_a_jump(&store, ahead);
        let old = store.run(&format!("registry get cm shop/counter -o yaml --at {moment}"));
        assert_says(&old.success(), &["count: n1"]);
        store.undo(&format!("--since {moment}"), COUNTER);
    }
}

#[test]
fn moment_that_a_clock_has_passed_twice_is_a_question() {
    let store = Store::start();
    let (moment, before, wanted) = delete_after_a_jump(&store, 1800);
    for command in
        ["undo --yes --since", "undo --since", "registry deleted --since", "registry ls cm --at"]
    {
        store.run(&format!("{command} {moment}")).failure(1, &format!("name {before} or {wanted}"));
    }
    let get = format!("registry get cm shop/counter -o yaml --at {moment}");
    assert_says(
        &store.on_terminal(&get, "b\n").finish().success(),
        &["a clock has jumped", "count: n1"],
    );
    let last = store.pause();
    store.on_terminal(&format!("undo -n shop --since {moment}"), "b\ny\n").finish().success();
    assert_eq!(store.paths_since(last), [COUNTER]);
}
