//! Event delivery: batching, filters, wakeups and catch-up of unsynced watchers.

use std::assert_matches;

use super::*;

#[test]
fn transaction_arrives_in_one_response() {
    let (history, hub) = new_hub();
    history.commit(&hub, &[put("a"), put("b"), put("c")]);
    history.commit(&hub, &[put("a")]);
    let mut stream = hub.open_stream();
    stream.create(&NewWatch { range_end: b"c".to_vec().into(), ..watch("a", 2) });
    assert_eq!(drain(&mut stream), ["0 created rev=3", "0 +a@2 +b@2 +a@3 rev=3"]);
    history.commit(&hub, &[put("b"), put("z"), del("a")]);
    assert_eq!(drain(&mut stream), ["0 +b@4 -a@4 rev=4"]);
}

#[test]
fn batches_merge_but_not_across_a_control_response() {
    let (history, hub) = new_hub();
    let mut stream = hub.open_stream();
    stream.create(&watch("a", 0));
    history.commit(&hub, &[put("a")]);
    history.commit(&hub, &[put("a")]);
    stream.request_progress(1);
    history.commit(&hub, &[put("a")]);
    assert_eq!(
        drain(&mut stream),
        ["0 created rev=1", "0 +a@2 +a@3 rev=3", "all progress rev=3", "0 +a@4 rev=4"]
    );
}

#[test]
fn filtered_events_produce_no_response() {
    let (history, hub) = new_hub();
    let mut stream = hub.open_stream();
    stream.create(&NewWatch {
        options: WatchOptions { no_put: true, ..WatchOptions::default() },
        ..watch("a", 0)
    });
    stream.create(&NewWatch {
        options: WatchOptions { no_delete: true, ..WatchOptions::default() },
        ..watch("a", 0)
    });
    queued(&mut stream);
    history.commit(&hub, &[put("a")]);
    assert_eq!(drain(&mut stream), ["1 +a@2 rev=2"]);
    history.commit(&hub, &[del("a")]);
    assert_eq!(drain(&mut stream), ["0 -a@3 rev=3"]);
    stream.create(&NewWatch {
        options: WatchOptions { no_put: true, ..WatchOptions::default() },
        ..watch("a", 2)
    });
    assert_eq!(drain(&mut stream), ["2 created rev=3", "2 -a@3 rev=3"]);
}

#[test]
fn compaction_cancels_an_unsynced_watcher() {
    let history = FakeHistory::new();
    let hub = WatchHub::with_limits(history.clone(), 1, SMALL);
    let mut stream = hub.open_stream();
    stream.create(&watch("a", 0));
    for _ in 2..=100 {
        history.commit(&hub, &[put("a")]);
    }
    history.compact(90);
    let responses = drain(&mut stream);
    assert_eq!(responses.last().unwrap(), "0 compacted at 90");
    assert_eq!(hub.counters().watchers(), 0);
}

#[test]
fn compaction_cancels_only_watchers_below_it() {
    let (history, hub) = new_hub();
    for _ in 2..=6 {
        history.commit(&hub, &[put("a")]);
    }
    let mut stream = hub.open_stream();
    // Pages alternate between the most and the least advanced watcher. Use up the former's turn.
    assert!(stream.next_page().is_none());
    for start in 3..=6 {
        stream.create(&watch("a", start));
    }
    queued(&mut stream);
    history.compact(5);
    let page = stream.catch_up().unwrap().read();
    stream.finish_catch_up(page).unwrap();
    assert_eq!(queued(&mut stream), ["0 compacted at 5", "1 compacted at 5"]);
    assert_eq!(drain(&mut stream), ["3 +a@6 rev=6", "2 +a@5 +a@6 rev=6"]);
}

#[test]
fn long_catch_up_does_not_delay_a_short_one() {
    let history = FakeHistory::new();
    history.set_page_rows(10);
    let hub = WatchHub::for_limit(None, history.clone(), 1);
    for _ in 2..=1000 {
        history.commit(&hub, &[put("a")]);
    }
    let mut stream = hub.open_stream();
    stream.create(&watch("a", 2));
    stream.create(&watch("a", 1000));
    let responses = drain(&mut stream);
    let near = responses.iter().position(|line| line.starts_with("1 +a@1000")).unwrap();
    assert!(near <= 4, "{near} responses preceded the nearly synced watcher's");
}

#[test]
fn matching_events_wake_the_task_once() {
    let (history, hub) = new_hub();
    let mut stream = hub.open_stream();
    stream.create(&watch("a", 0));
    queued(&mut stream);
    let woken = Arc::new(WakeCounter::default());
    let waker = Waker::from(woken.clone());
    assert!(stream.poll_next(&mut Context::from_waker(&waker)).is_pending());
    history.commit(&hub, &[put("b")]);
    assert_eq!(woken.times(), 0);
    history.commit(&hub, &[put("a")]);
    history.commit(&hub, &[put("a")]);
    assert_eq!(woken.times(), 1);
    assert_matches!(
        stream.poll_next(&mut Context::from_waker(&waker)),
        Poll::Ready(Delivery::Events(_))
    );
}

#[test]
fn demotion_wakes_an_idle_task() {
    let (_, hub) = new_hub();
    let queue = Queue::new(&SMALL, &crate::memory::Budget::new(SMALL.queues));
    let woken = Arc::new(WakeCounter::default());
    let waker = Waker::from(woken.clone());
    assert!(queue.poll_pop(&Context::from_waker(&waker), hub.counters()).is_pending());
    let watcher = Watcher {
        id: 0,
        next: 2,
        options: WatchOptions::default(),
        last_batch: None,
        in_page: false,
    };
    let mut wakers = Vec::new();
    queue.demote(WatchedKeys::new(b"a", b"").unwrap(), watcher, &mut wakers);
    wakers.into_iter().for_each(Waker::wake);
    assert_eq!(woken.times(), 1);
}

#[derive(Default)]
struct WakeCounter(std::sync::atomic::AtomicUsize);

impl WakeCounter {
    fn times(&self) -> usize {
        self.0.load(std::sync::atomic::Ordering::SeqCst)
    }
}

impl std::task::Wake for WakeCounter {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, std::sync::atomic::Ordering::SeqCst);
    }
}

#[test]
fn concurrent_publish_preserves_order() {
    let history = FakeHistory::new();
    let hub = WatchHub::with_limits(history.clone(), 1, SMALL);
    let mut streams: Vec<WatchStream> = (0..4).map(|_| hub.open_stream()).collect();
    for stream in &mut streams {
        stream.create(&NewWatch { range_end: vec![0].into(), ..watch("a", 0) });
        stream.create(&NewWatch { range_end: vec![0].into(), ..watch("b", 1) });
    }
    const LAST: i64 = 5000;
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while history.current() < LAST {
                history.commit(&hub, &[put("a"), put("b"), put("c")]);
            }
        });
        for mut stream in streams {
            scope.spawn(move || {
                let mut reached = BTreeMap::from([(0, 1), (1, 1)]);
                while reached.values().any(|main| *main < LAST) {
                    match futures_lite::future::block_on(deliver(&mut stream)) {
                        Delivery::Events(batch) => {
                            let per_transaction = if batch.watch_id == 0 { 3 } else { 2 };
                            for events in
                                batch.events.chunk_by(|a, b| a.revision.main == b.revision.main)
                            {
                                assert_eq!(events.len(), per_transaction);
                                let before = reached
                                    .insert(batch.watch_id, events[0].revision.main)
                                    .unwrap();
                                assert_eq!(events[0].revision.main, before + 1);
                            }
                        }
                        Delivery::Created { .. } => {}
                        other => panic!("{other:?}"),
                    }
                }
            });
        }
    });
}

/// Waits for the next delivery, as a stream's task does.
async fn deliver(stream: &mut WatchStream) -> Delivery {
    std::future::poll_fn(|cx| {
        loop {
            if let Poll::Ready(delivery) = stream.poll_next(cx) {
                return Poll::Ready(delivery);
            }
            let Some(catch_up) = stream.catch_up() else { return Poll::Pending };
            stream.finish_catch_up(catch_up.read()).unwrap();
        }
    })
    .await
}
