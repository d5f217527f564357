//! Queues that are full, and watches that history has left behind.

use super::*;
use crate::mvcc::{Prev, Revision};

/// An empty queue takes a transaction of any length, and is full of it.
fn fill(history: &FakeHistory, hub: &Hub) {
    history.commit(hub, &[("a", Some(&[7; 10_000][..]))]);
}

#[test]
fn a_full_queue_is_told_no_progress() {
    let history = FakeHistory::new();
    let hub = Hub::with_limits(history.clone(), 1, SMALL);
    let mut stream = hub.open_stream();
    let options = WatchOptions { progress_notify: true, ..WatchOptions::default() };
    stream.create(&NewWatch { options, ..watch("a", 0) });
    queued(&mut stream);
    fill(&history, &hub);
    assert_eq!(hub.counters().slow_watchers(), 0);
    for _ in 0..100 {
        stream.request_progress(1);
        stream.progress_tick();
    }
    assert_eq!(queued(&mut stream), ["0 +a@2 rev=2"]);
    stream.request_progress(1);
    assert_eq!(queued(&mut stream), ["all progress rev=2"]);
}

#[test]
fn of_the_lagging_only_those_below_the_compacted_revision_end() {
    let (history, hub) = new_hub();
    for _ in 2..=6 {
        history.commit(&hub, &[put("a")]);
    }
    let mut stream = hub.open_stream();
    // Pages are read from the nearest and from the farthest in turn: this turn is the nearest's.
    assert!(stream.next_page().is_none());
    for start in 3..=6 {
        stream.create(&watch("a", start));
    }
    queued(&mut stream);
    history.compact(5);
    let page = stream.catch_up().unwrap().read();
    stream.caught_up(page).unwrap();
    assert_eq!(queued(&mut stream), ["0 compacted at 5", "1 compacted at 5"]);
    assert_eq!(said(&mut stream), ["3 +a@6 rev=6", "2 +a@5 +a@6 rev=6"]);
}

#[test]
fn a_page_for_many_watches_keeps_to_the_bound() {
    let history = FakeHistory::new();
    let hub = Hub::with_limits(history.clone(), 1, SMALL);
    for _ in 2..=11 {
        history.commit(&hub, &[("a", Some(&[7; 1000][..]))]);
    }
    let mut stream = hub.open_stream();
    for _ in 0..20 {
        stream.create(&watch("a", 2));
    }
    queued(&mut stream);
    let mut events = 0;
    while let Some(catch_up) = stream.catch_up() {
        stream.caught_up(catch_up.read()).unwrap();
        let bound = SMALL.queue + 20 * SMALL.per_watch;
        assert!(stream.held() <= bound, "{} bytes and not {bound}", stream.held());
        while let Some(delivery) = stream.pop() {
            let Delivery::Events(batch) = delivery else { panic!("{delivery:?}") };
            events += batch.events.len();
        }
    }
    assert_eq!(events, 20 * 10);
}

/// Also if nobody wants to see them.
#[test]
fn old_rows_count_as_long_as_events_keep_them_in_memory() {
    let history = FakeHistory::new();
    let hub = Hub::with_limits(history, 1, SMALL);
    let mut stream = hub.open_stream();
    stream.create(&watch("a", 0));
    queued(&mut stream);
    for main in 2..100 {
        let prev = Prev { revision: Some(Revision::first_of(main - 1)), row: Some(vec![7; 1000].into()) };
        let event = Event { revision: Revision::first_of(main), key: "a".into(), prev, ..Event::default() };
        hub.publish(&[Arc::new(event)], main);
    }
    let kept = 1000 * hub.counters().pending_events();
    assert!((1000..=SMALL.queue + SMALL.per_watch).contains(&kept), "{kept} bytes");
}

#[test]
fn a_large_transaction_that_many_watch_leaves_no_memory_behind() {
    let (history, hub) = new_hub();
    let mut stream = hub.open_stream();
    for _ in 0..100 {
        stream.create(&NewWatch { range_end: vec![0].into(), ..watch("k", 0) });
    }
    let keys: Vec<String> = (0..60).map(|n| format!("k{n}")).collect();
    let changes: Vec<Change<'_>> = keys.iter().map(|key| put(key)).collect();
    history.commit(&hub, &changes);
    assert_eq!(hub.counters().pending_events(), 6_000);
    assert!(hub.lock().hits.0.capacity() < 6_000);
}
