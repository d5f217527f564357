//! Creating and canceling watches.

use super::*;

#[test]
fn watch_starts_after_the_created_revision() {
    let (history, hub) = new_hub();
    history.commit(&hub, &[put("a")]);
    let mut stream = hub.open_stream();
    stream.create(&watch("a", 0));
    history.commit(&hub, &[put("a")]);
    assert_eq!(drain(&mut stream), ["0 created rev=2", "0 +a@3 rev=3"]);
}

#[test]
fn new_watch_skips_applied_but_unpublished_events() {
    let (history, hub) = new_hub();
    let read = history.apply(&[put("a")]);
    let mut stream = hub.open_stream();
    stream.create(&watch("a", 0));
    hub.publish(&read, 2);
    history.commit(&hub, &[put("a")]);
    assert_eq!(drain(&mut stream), ["0 created rev=2", "0 +a@3 rev=3"]);
}

#[test]
fn assigned_ids_skip_those_in_use() {
    let (_, hub) = new_hub();
    let mut stream = hub.open_stream();
    for watch_id in [1, 0, 0, 1, -7] {
        stream.create(&NewWatch { watch_id, ..watch("a", 0) });
    }
    assert_eq!(
        drain(&mut stream),
        [
            "1 created rev=1",
            "0 created rev=1",
            "2 created rev=1",
            "refused DuplicateId rev=1",
            "-7 created rev=1"
        ]
    );
    stream.cancel(0);
    stream.create(&watch("a", 0));
    assert_eq!(drain(&mut stream), ["0 canceled rev=1", "3 created rev=1"]);
}

#[test]
fn empty_range_is_rejected() {
    let (_, hub) = new_hub();
    let mut stream = hub.open_stream();
    stream.create(&NewWatch { range_end: b"a".to_vec().into(), ..watch("a", 0) });
    assert_eq!(drain(&mut stream), ["refused EmptyRange rev=1"]);
}

#[test]
fn negative_start_revision_is_rejected_first() {
    let (_, hub) = new_hub();
    let mut stream = hub.open_stream();
    stream.create(&NewWatch { range_end: b"a".to_vec().into(), ..watch("a", -1) });
    assert_eq!(drain(&mut stream), ["refused Compacted rev=1"]);
    assert_eq!(hub.counters().watchers(), 0);
}

#[test]
fn compacted_start_revision_is_created_then_canceled() {
    let (history, hub) = new_hub();
    for _ in 2..=5 {
        history.commit(&hub, &[put("a")]);
    }
    history.compact(4);
    let mut stream = hub.open_stream();
    stream.create(&watch("a", 3));
    stream.create(&watch("a", 4));
    assert_eq!(
        drain(&mut stream),
        ["0 created rev=5", "1 created rev=5", "1 +a@4 +a@5 rev=5", "0 compacted at 4"]
    );
    assert_eq!((hub.counters().watchers(), hub.counters().slow_watchers()), (1, 0));
    // As in etcd, a compacted watch keeps its id until the client cancels it.
    stream.create(&NewWatch { watch_id: 1, ..watch("a", 0) });
    stream.cancel(0);
    assert_eq!(drain(&mut stream), ["refused DuplicateId rev=5", "0 canceled rev=5"]);
}

#[test]
fn created_precedes_events() {
    let (history, hub) = new_hub();
    history.commit(&hub, &[put("a")]);
    let mut stream = hub.open_stream();
    stream.create(&watch("a", 2));
    stream.create(&watch("a", 0));
    history.commit(&hub, &[put("a")]);
    let responses = drain(&mut stream);
    assert_eq!(
        responses,
        ["0 created rev=2", "1 created rev=2", "1 +a@3 rev=3", "0 +a@2 +a@3 rev=3"]
    );
}

#[test]
fn cancel_responds_once_and_stops_events() {
    let (history, hub) = new_hub();
    let mut stream = hub.open_stream();
    stream.create(&watch("a", 0));
    history.commit(&hub, &[put("a")]);
    stream.cancel(0);
    stream.cancel(0);
    stream.cancel(99);
    history.commit(&hub, &[put("a")]);
    assert_eq!(drain(&mut stream), ["0 created rev=1", "0 +a@2 rev=2", "0 canceled rev=2"]);
    assert_eq!(hub.counters().watchers(), 0);
}

#[test]
fn dropping_a_stream_removes_its_watches() {
    let history = FakeHistory::new();
    let hub = WatchHub::with_limits(history.clone(), 1, SMALL);
    let mut stream = hub.open_stream();
    let mut other = hub.open_stream();
    other.create(&watch("a", 0));
    for _ in 0..1000 {
        stream.create(&watch("a", 0));
    }
    for _ in 0..10 {
        history.commit(&hub, &[put("a")]);
    }
    drop(stream);
    let counters = hub.counters();
    assert_eq!((counters.streams(), counters.watchers(), counters.slow_watchers()), (1, 1, 0));
    assert_eq!(counters.pending_events(), 10);
    history.commit(&hub, &[put("a")]);
    assert_eq!(drain(&mut other).join(" ").matches("+a@").count(), 11);
}
