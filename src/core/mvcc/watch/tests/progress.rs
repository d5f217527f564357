//! Progress notifications, periodic and on request.

use super::*;

#[test]
fn future_watch_is_silent_until_its_start_revision() {
    let (history, hub) = new_hub();
    let mut stream = hub.open_stream();
    stream.create(&NewWatch {
        options: WatchOptions { progress_notify: true, ..WatchOptions::default() },
        ..watch("a", 4)
    });
    stream.request_progress(1);
    stream.progress_tick();
    for _ in 2..=3 {
        history.commit(&hub, &[put("a")]);
        stream.request_progress(1);
        stream.progress_tick();
    }
    assert_eq!(drain(&mut stream), ["0 created rev=1"]);
    history.commit(&hub, &[put("b")]);
    stream.request_progress(1);
    stream.progress_tick();
    history.commit(&hub, &[put("a")]);
    assert_eq!(drain(&mut stream), ["all progress rev=4", "0 progress rev=4", "0 +a@5 rev=5"]);
}

#[test]
fn only_idle_watches_get_periodic_progress() {
    let (history, hub) = new_hub();
    let mut stream = hub.open_stream();
    let options = WatchOptions { progress_notify: true, ..WatchOptions::default() };
    for key in ["a", "b"] {
        stream.create(&NewWatch { options, ..watch(key, 0) });
    }
    stream.create(&watch("c", 0));
    queued(&mut stream);
    history.commit(&hub, &[put("a")]);
    assert_eq!(queued(&mut stream), ["0 +a@2 rev=2"]);
    stream.progress_tick();
    assert_eq!(queued(&mut stream), ["1 progress rev=2"]);
    stream.progress_tick();
    assert_eq!(queued(&mut stream), ["0 progress rev=2", "1 progress rev=2"]);
}

#[test]
fn progress_requires_all_watchers_synced() {
    let (history, hub) = new_hub();
    history.commit(&hub, &[put("a")]);
    let mut stream = hub.open_stream();
    stream.request_progress(1);
    assert_eq!(
        drain(&mut stream),
        [""; 0],
        "a stream without watches gets no progress notification"
    );
    stream.create(&watch("b", 0));
    stream.create(&watch("a", 2));
    stream.request_progress(1);
    assert_eq!(queued(&mut stream), ["0 created rev=2", "1 created rev=2"]);
    assert_eq!(drain(&mut stream), ["1 +a@2 rev=2"]);
    history.commit(&hub, &[put("b")]);
    stream.request_progress(1);
    stream.request_progress(1);
    assert_eq!(drain(&mut stream), ["0 +b@3 rev=3", "all progress rev=3"]);
}

#[test]
fn progress_is_never_below_a_delivered_revision() {
    let (history, hub) = new_hub();
    history.commit(&hub, &[put("a")]);
    let mut stream = hub.open_stream();
    stream.create(&watch("a", 2));
    let ahead = history.apply(&[put("a")]);
    assert_eq!(drain(&mut stream), ["0 created rev=2", "0 +a@2 +a@3 rev=3"]);
    stream.request_progress(1);
    assert_eq!(queued(&mut stream), [""; 0], "revision 3 has been delivered, 2 is published");
    hub.publish(&ahead, 3);
    stream.request_progress(1);
    assert_eq!(drain(&mut stream), ["all progress rev=3"]);
}

/// Fills the queue with one oversized transaction, which an empty queue accepts.
fn fill(history: &FakeHistory, hub: &WatchHub) {
    history.commit(hub, &[("a", Some(&[7; 10_000][..]))]);
}

#[test]
fn full_queue_gets_no_progress_notification() {
    let history = FakeHistory::new();
    let hub = WatchHub::with_limits(history.clone(), 1, SMALL);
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
