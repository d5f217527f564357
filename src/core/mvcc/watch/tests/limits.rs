//! Memory limits: full queues, shared budgets and backpressure.

use super::*;
use crate::mvcc::watch::WATCH_OVERHEAD;
use crate::mvcc::watch::queue::cost_of;
use crate::mvcc::{Prev, Revision};

#[test]
fn page_for_many_watches_respects_queue_capacity() {
    let history = FakeHistory::new();
    let hub = WatchHub::with_limits(history.clone(), 1, SMALL);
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
        stream.finish_catch_up(catch_up.read()).unwrap();
        let bound = SMALL.queue + 20 * SMALL.per_watch;
        assert!(stream.queued_bytes() <= bound, "{} bytes and not {bound}", stream.queued_bytes());
        while let Some(delivery) = stream.pop() {
            let Delivery::Events(batch) = delivery else { panic!("{delivery:?}") };
            events += batch.events.len();
        }
    }
    assert_eq!(events, 20 * 10);
}

/// This holds even if the watcher did not request `prev_kv`.
#[test]
fn previous_rows_are_charged_to_the_queue() {
    let history = FakeHistory::new();
    let hub = WatchHub::with_limits(history, 1, SMALL);
    let mut stream = hub.open_stream();
    stream.create(&watch("a", 0));
    queued(&mut stream);
    for main in 2..100 {
        let prev =
            Prev { revision: Some(Revision::first_of(main - 1)), row: Some(vec![7; 1000].into()) };
        let event =
            Event { revision: Revision::first_of(main), key: "a".into(), prev, ..Event::default() };
        hub.publish(&[Arc::new(event)], main);
    }
    let kept = 1000 * hub.counters().pending_events();
    assert!((1000..=SMALL.queue + SMALL.per_watch).contains(&kept), "{kept} bytes");
}

#[test]
fn match_buffer_shrinks_after_a_large_transaction() {
    let (history, hub) = new_hub();
    let mut stream = hub.open_stream();
    for _ in 0..100 {
        stream.create(&NewWatch { range_end: vec![0].into(), ..watch("k", 0) });
    }
    let keys: Vec<String> = (0..60).map(|n| format!("k{n}")).collect();
    let changes: Vec<Change<'_>> = keys.iter().map(|key| put(key)).collect();
    history.commit(&hub, &changes);
    assert_eq!(hub.counters().pending_events(), 6_000);
    assert!(hub.lock().matches.0.capacity() < 6_000);
}

#[test]
fn stalled_stream_is_bounded_and_loses_nothing() {
    let history = FakeHistory::new();
    let hub = WatchHub::with_limits(history.clone(), 1, SMALL);
    let mut slow = hub.open_stream();
    let mut fast = hub.open_stream();
    let mut fast_responses = Vec::new();
    for stream in [&mut slow, &mut fast] {
        stream.create(&watch("a", 0));
    }
    for _ in 0..500 {
        history.commit(&hub, &[put("a")]);
        assert!(
            slow.queued_bytes() <= SMALL.queue + SMALL.per_watch,
            "{} bytes",
            slow.queued_bytes()
        );
        fast_responses.extend(queued(&mut fast));
    }
    assert_eq!((hub.counters().slow_watchers(), hub.counters().watchers()), (1, 2));
    assert_eq!(fast_responses.len(), 501, "the fast stream must not be delayed");
    let text = drain(&mut slow).join(" ");
    let seen: Vec<&str> = text.split(' ').filter(|word| word.contains('@')).collect();
    assert_eq!(seen, (2..=501).map(|main| format!("+a@{main}")).collect::<Vec<_>>());
    assert_eq!((hub.counters().slow_watchers(), hub.counters().pending_events()), (0, 0));
    assert_eq!(hub.counters().events(), 1000);
}

#[test]
fn queue_capacity_scales_with_watch_count() {
    let history = FakeHistory::new();
    let hub = WatchHub::with_limits(history.clone(), 1, SMALL);
    let mut stream = hub.open_stream();
    for _ in 0..1000 {
        stream.create(&watch("a", 0));
    }
    queued(&mut stream);
    history.commit(&hub, &[put("a")]);
    assert_eq!((hub.counters().slow_watchers(), hub.counters().pending_events()), (0, 1000));
    for id in 1..1000 {
        stream.cancel(id);
    }
    queued(&mut stream);
    for _ in 0..20 {
        history.commit(&hub, &[put("a")]);
    }
    assert_eq!(hub.counters().slow_watchers(), 1, "the capacity shrinks with the watch count");
}

#[test]
fn watch_budget_is_enforced_and_released() {
    let history = FakeHistory::new();
    let hub = WatchHub::with_limits(
        history.clone(),
        1,
        Limits { watches: 2 * (WATCH_OVERHEAD + 1), ..SMALL },
    );
    let mut first = hub.open_stream();
    let mut second = hub.open_stream();
    first.create(&watch("a", 0));
    second.create(&watch("b", 0));
    second.create(&watch("c", 0));
    assert_eq!(drain(&mut second), ["0 created rev=1", "refused TooMany rev=1"]);
    first.cancel(0);
    second.create(&watch("c", 0));
    assert_eq!(drain(&mut second), ["1 created rev=1"]);
    // A long key is charged at its full length.
    drop(second);
    first.create(&watch(&"k".repeat(WATCH_OVERHEAD + 3), 0));
    first.create(&watch("a", 0));
    let first_responses = drain(&mut first);
    assert_eq!(
        first_responses[1..],
        ["0 canceled rev=1", "refused TooMany rev=1", "1 created rev=1"]
    );
    assert_eq!(hub.counters().watchers(), 1);
    // A compacted watch stays charged until the client cancels it.
    history.commit(&hub, &[put("a")]);
    history.compact(2);
    drop(first);
    let mut third = hub.open_stream();
    for _ in 0..3 {
        third.create(&watch("a", 1));
    }
    let responses = drain(&mut third);
    assert_eq!(
        responses.iter().filter(|word| word.contains("refused")).count(),
        1,
        "{responses:?}"
    );
    drop(third);
    assert!(hub.watches.is_idle());
}

#[test]
fn stalled_streams_share_one_budget() {
    let history = FakeHistory::new();
    let hub = WatchHub::with_limits(
        history.clone(),
        1,
        Limits { queues: 6000, low_memory_page: 500, ..SMALL },
    );
    let mut streams: Vec<WatchStream> = (0..20).map(|_| hub.open_stream()).collect();
    for (n, stream) in streams.iter_mut().enumerate() {
        stream.create(&watch("a", 0));
        // Each stream stalls with a different backlog.
        for _ in 0..n {
            history.commit(&hub, &[put("a")]);
        }
    }
    let each: usize = streams.iter().map(WatchStream::queued_bytes).max().unwrap();
    let limit = 6000 + streams.len() * 2 * cost_of(&history.apply(&[put("b")]));
    assert!(each > 0 && hub.queues.held() <= limit, "{} bytes", hub.queues.held());
    hub.publish(&[], 192);
    for (n, stream) in streams.iter_mut().enumerate() {
        let text = drain(stream).join(" ");
        let seen = text.split(' ').filter(|word| word.contains('@')).count();
        assert_eq!(seen, (n..20).sum::<usize>(), "stream {n}");
    }
    assert_eq!(hub.queues.held(), 0);
}

#[test]
fn oversized_transaction_is_delivered_whole() {
    let history = FakeHistory::new();
    let hub = WatchHub::with_limits(history.clone(), 1, SMALL);
    let mut stream = hub.open_stream();
    stream.create(&NewWatch { range_end: vec![0].into(), ..watch("a", 0) });
    history.commit(&hub, &[put("a")]);
    let keys: Vec<String> = (0..100).map(|n| format!("k{n:03}")).collect();
    let changes: Vec<Change<'_>> = keys.iter().map(|key| put(key)).collect();
    history.commit(&hub, &changes);
    let responses = drain(&mut stream);
    assert_eq!(responses.len(), 3);
    assert_eq!(responses[2].matches("@3").count(), 100);
}

#[test]
fn queued_control_responses_cause_backpressure() {
    let history = FakeHistory::new();
    let hub = WatchHub::with_limits(history, 1, SMALL);
    let mut stream = hub.open_stream();
    for _ in 0..SMALL.control_responses {
        assert!(!stream.is_congested());
        stream.create(&watch("a", 0));
    }
    assert!(stream.is_congested());
    stream.pop();
    assert!(!stream.is_congested());
}
