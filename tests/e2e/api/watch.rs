//! The Watch service.
//!
//! No test sleeps to show that a response is absent. It triggers another response instead, which
//! must be the next one received.

use bramble::pb::etcdserverpb::watch_create_request::FilterType;
use bramble::pb::etcdserverpb::{
    LeaseRevokeRequest, WatchCreateRequest, WatchRequest, WatchResponse,
};
use bramble::pb::mvccpb::Event;

use crate::support::requests::{
    IntoOp, Revision, Watch, bytes, compact, delete, delete_range, everything, grant, prefix_end,
    put, put_leased, then, watch, watch_prefix,
};
use crate::support::{Client, Server};

const PUT: i32 = 0;
const DELETE: i32 = 1;
const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";

fn from(start_revision: i64, request: WatchCreateRequest) -> WatchCreateRequest {
    WatchCreateRequest { start_revision, ..request }
}

/// Returns the type, key and revision of each event.
fn summarize(events: &[Event]) -> Vec<(i32, String, i64)> {
    events
        .iter()
        .map(|event| {
            let kv = event.kv.as_ref().expect("an event has a key");
            (event.r#type, String::from_utf8_lossy(&kv.key).into_owned(), kv.mod_revision)
        })
        .collect()
}

fn summary(kind: i32, key: &str, revision: i64) -> (i32, String, i64) {
    (kind, key.to_owned(), revision)
}

/// Receives exactly `count` events, however they are split across responses.
#[track_caller]
fn take(watch: &mut Watch, count: usize) -> Vec<Event> {
    let mut events = Vec::new();
    while events.len() < count {
        events.extend(watch.events().events);
    }
    assert_eq!(events.len(), count, "more events than expected: {events:?}");
    events
}

#[track_caller]
fn assert_rejected(response: &WatchResponse, reason: &str) {
    assert_eq!(
        (response.watch_id, response.created, response.canceled, response.cancel_reason.as_str()),
        (-1, true, true, reason),
        "{response:?}"
    );
}

#[test]
fn watch_starts_after_current_revision_by_default() {
    let server = Server::start();
    let client = server.client();
    client.call(&put("a", "1"));
    let mut watch = Watch::open(&client);
    watch.send_create(self::watch("a"));
    let created = watch.recv();
    assert_eq!((created.created, created.watch_id, created.revision()), (true, 0, 2));
    let header = created.header.unwrap();
    assert!(header.cluster_id != 0 && header.member_id != 0 && header.raft_term != 0);
    client.call(&put("a", "2"));
    let response = watch.events();
    assert_eq!(summarize(&response.events), [summary(PUT, "a", 3)]);
    assert_eq!((response.watch_id, response.revision()), (0, 3));
    let kv = response.events[0].kv.clone().unwrap();
    assert_eq!((kv.value.as_ref(), kv.create_revision, kv.version), (&b"2"[..], 2, 2));
}

#[test]
fn automatic_ids_skip_client_chosen_ids() {
    let server = Server::start();
    let client = server.client();
    let mut watch = Watch::open(&client);
    assert_eq!(watch.create(self::watch("a")), 0);
    assert_eq!(watch.create(WatchCreateRequest { watch_id: 2, ..self::watch("b") }), 2);
    assert_eq!(watch.create(self::watch("c")), 1);
    assert_eq!(watch.create(self::watch("d")), 3);
    watch.send_create(WatchCreateRequest { watch_id: 2, ..self::watch("e") });
    assert_rejected(&watch.recv(), "mvcc: duplicate watch ID provided on the WatchStream");
    assert_eq!(Watch::open(&client).create(self::watch("a")), 0, "IDs are per stream");
    client.call(&put("b", ""));
    assert_eq!(watch.events().watch_id, 2, "the first owner of an id keeps it");
}

#[test]
fn empty_key_and_zero_end_are_unbounded() {
    let server = Server::start();
    let client = server.client();
    for (key, range_end, names) in [
        ("", "\0", ["a", "b", "c"]),
        ("b", "\0", ["b", "c", "d"]),
        ("\0", "\0", ["a", "b", "c"]),
        ("", "b", ["a", "a0", "a1"]),
    ] {
        let mut watch = Watch::open(&client);
        watch.create(WatchCreateRequest {
            key: bytes(key),
            range_end: bytes(range_end),
            ..Default::default()
        });
        for name in names {
            client.call(&put(name, ""));
            assert_eq!(summarize(&watch.events().events)[0].1, name, "{key:?}..{range_end:?}");
        }
    }
}

#[test]
fn empty_range_is_rejected() {
    let server = Server::start();
    let client = server.client();
    let mut watch = Watch::open(&client);
    for (key, end) in [("b", "a"), ("b", "b")] {
        watch.send_create(WatchCreateRequest { range_end: bytes(end), ..self::watch(key) });
        assert_rejected(&watch.recv(), "mvcc: watcher range is empty");
    }
    assert_eq!(watch.create(self::watch("a")), 0, "the stream stays open");
}

#[test]
fn negative_start_is_rejected_as_compacted() {
    let server = Server::start();
    let client = server.client();
    let mut watch = Watch::open(&client);
    watch.send_create(from(-1, self::watch("a")));
    assert_rejected(&watch.recv(), COMPACTED);
}

#[test]
fn compacted_start_is_created_then_cancelled() {
    let server = Server::start();
    let client = server.client();
    for i in 0..9 {
        client.call(&put("a", i.to_string()));
    }
    client.call(&compact(6));
    let mut watch = Watch::open(&client);
    let id = watch.create(from(5, self::watch("a")));
    let canceled = watch.recv();
    assert_eq!(
        (canceled.watch_id, canceled.created, canceled.canceled, canceled.compact_revision),
        (id, false, true, 6)
    );
    assert_eq!(
        (canceled.revision(), canceled.events.len(), canceled.cancel_reason.as_str()),
        (0, 0, "")
    );
    watch.create(from(6, self::watch("a")));
    let events = take(&mut watch, 5);
    assert_eq!(
        summarize(&events)[0],
        summary(PUT, "a", 6),
        "the compaction revision is still delivered"
    );
}

#[test]
fn future_start_skips_earlier_events() {
    let server = Server::start();
    let client = server.client();
    let mut watch = Watch::open(&client);
    watch.create(from(4, self::watch("a")));
    for i in 0..4 {
        client.call(&put("a", i.to_string()));
    }
    let events = take(&mut watch, 2);
    assert_eq!(summarize(&events), [summary(PUT, "a", 4), summary(PUT, "a", 5)]);
}

#[test]
fn catch_up_is_ordered_and_gapless() {
    let server = Server::start();
    let client = server.client();
    const HISTORY: i64 = 3_000;
    for chunk in 0..HISTORY / 100 {
        for i in 0..100 {
            client.call(&put(format!("k{}", i % 7), (chunk * 100 + i).to_string()));
        }
    }
    let writer = {
        let client = server.client();
        std::thread::spawn(move || {
            for i in 0..500 {
                client.call(&put(format!("k{}", i % 7), "live"));
            }
        })
    };
    let mut watch = Watch::open(&client);
    watch.create(from(2, watch_prefix("k")));
    let mut expected = 2;
    while expected < 2 + HISTORY + 500 {
        let response = watch.events();
        for event in &response.events {
            assert_eq!(
                event.kv.as_ref().unwrap().mod_revision,
                expected,
                "revisions must be consecutive"
            );
            expected += 1;
        }
        assert!(response.revision() >= expected - 1, "the header revision covers its events");
    }
    writer.join().unwrap();
}

#[test]
fn one_revision_is_one_ordered_response() {
    let server = Server::start();
    let client = server.client();
    let mut watch = Watch::open(&client);
    watch.create(watch_prefix("k"));
    client.call(&then(vec![
        put("k3", "").op(),
        put("k1", "").op(),
        put("other", "").op(),
        put("k2", "").op(),
    ]));
    assert_eq!(
        summarize(&watch.events().events),
        [summary(PUT, "k3", 2), summary(PUT, "k1", 2), summary(PUT, "k2", 2)]
    );
    client.call(&delete_range("k", "l"));
    let events = watch.events().events;
    assert_eq!(
        summarize(&events),
        [summary(DELETE, "k1", 3), summary(DELETE, "k2", 3), summary(DELETE, "k3", 3)],
        "deletions in key order"
    );
    let kv = events[0].kv.clone().unwrap();
    assert_eq!(
        (kv.create_revision, kv.version, kv.value.len(), kv.lease),
        (0, 0, 0, 0),
        "a deletion has a key and a revision only"
    );
}

#[test]
fn filters_omit_puts_or_deletes() {
    let server = Server::start();
    let client = server.client();
    let with = |filters: &[FilterType]| WatchCreateRequest {
        filters: filters.iter().map(|filter| *filter as i32).collect(),
        ..self::watch("a")
    };
    let mut no_put = Watch::open(&client);
    no_put.create(with(&[FilterType::Noput]));
    let mut no_delete = Watch::open(&client);
    no_delete.create(with(&[FilterType::Nodelete]));
    for _ in 0..2 {
        client.call(&put("a", ""));
        client.call(&delete("a"));
    }
    assert_eq!(
        summarize(&take(&mut no_put, 2)),
        [summary(DELETE, "a", 3), summary(DELETE, "a", 5)]
    );
    assert_eq!(summarize(&take(&mut no_delete, 2)), [summary(PUT, "a", 2), summary(PUT, "a", 4)]);
    let mut past = Watch::open(&client);
    past.create(from(1, with(&[FilterType::Noput])));
    assert_eq!(
        summarize(&take(&mut past, 2)),
        [summary(DELETE, "a", 3), summary(DELETE, "a", 5)],
        "in history too"
    );
}

#[test]
fn prev_kv_is_sent_on_request() {
    let server = Server::start();
    let client = server.client();
    let with_prev_kv = || WatchCreateRequest { prev_kv: true, ..self::watch("a") };
    let mut live = Watch::open(&client);
    live.create(with_prev_kv());
    client.call(&put("a", "1"));
    client.call(&put("a", "2"));
    client.call(&delete("a"));
    client.call(&put("a", "3"));
    let previous = |events: &[Event]| -> Vec<Option<(String, i64)>> {
        let prev_kv = |event: &Event| {
            event
                .prev_kv
                .as_ref()
                .map(|kv| (String::from_utf8_lossy(&kv.value).into_owned(), kv.version))
        };
        events.iter().map(prev_kv).collect()
    };
    let expected = [None, Some(("1".to_owned(), 1)), Some(("2".to_owned(), 2)), None];
    assert_eq!(previous(&take(&mut live, 4)), expected);
    let mut past = Watch::open(&client);
    past.create(from(2, with_prev_kv()));
    assert_eq!(previous(&take(&mut past, 4)), expected, "from history too");
    let mut again = Watch::open(&client);
    again.create(with_prev_kv());
    // Only an open-ended delete may overlap a put in the same transaction.
    client.call(&then(vec![delete_range("a", "\0").op(), put("a", "4").op()]));
    assert_eq!(
        previous(&take(&mut again, 2)),
        [Some(("3".to_owned(), 1)), None],
        "a recreated key has no prev_kv"
    );
    let mut replayed = Watch::open(&client);
    replayed.create(from(6, with_prev_kv()));
    assert_eq!(
        previous(&take(&mut replayed, 2)),
        [Some(("3".to_owned(), 1)), None],
        "from history too"
    );
    let mut silent = Watch::open(&client);
    silent.create(from(2, self::watch("a")));
    assert_eq!(
        previous(&take(&mut silent, 6)),
        [None, None, None, None, None, None],
        "only on request"
    );
    client.call(&compact(3));
    let mut compacted = Watch::open(&client);
    compacted.create(from(3, with_prev_kv()));
    assert_eq!(previous(&take(&mut compacted, 5))[0], None, "a compacted prev_kv is omitted");
}

#[test]
fn cancel_is_confirmed_and_stops_events() {
    let server = Server::start();
    let client = server.client();
    let mut watch = Watch::open(&client);
    let first = watch.create(self::watch("a"));
    let second = watch.create(self::watch("a"));
    watch.cancel(first);
    let response = watch.recv();
    assert_eq!(
        (response.watch_id, response.canceled, response.created, response.compact_revision),
        (first, true, false, 0)
    );
    client.call(&put("a", ""));
    assert_eq!(watch.events().watch_id, second);
    watch.cancel(first);
    watch.cancel(99);
    watch.cancel(second);
    let response = watch.recv();
    assert_eq!(
        (response.watch_id, response.canceled),
        (second, true),
        "cancelling an unknown watch gets no response"
    );
}

#[test]
fn empty_request_is_ignored() {
    let server = Server::start();
    let client = server.client();
    let mut watch = Watch::open(&client);
    watch.stream.send(&WatchRequest { request_union: None });
    assert_eq!(watch.create(self::watch("a")), 0);
}

#[test]
fn watch_survives_half_close() {
    let server = Server::start();
    let client = server.client();
    let mut watch = Watch::open(&client);
    watch.create(self::watch("a"));
    watch.stream.close_send();
    client.call(&put("a", "1"));
    assert_eq!(summarize(&watch.events().events), [summary(PUT, "a", 2)]);
}

#[test]
fn stream_multiplexes_watches() {
    let server = Server::start();
    let client = server.client();
    let mut watch = Watch::open(&client);
    for i in 0..100 {
        assert_eq!(watch.create(self::watch(format!("k{i}"))), i);
    }
    for i in [42, 7, 99, 0] {
        client.call(&put(format!("k{i}"), ""));
        let response = watch.events();
        assert_eq!((response.watch_id, response.events.len()), (i, 1));
    }
    let all = watch.create(watch_prefix("k"));
    client.call(&put("k42", ""));
    let mut ids = [watch.events().watch_id, watch.events().watch_id];
    ids.sort_unstable();
    assert_eq!(ids, [42, all]);
}

#[test]
fn progress_notify_is_periodic() {
    let server = Server::builder().flag("--watch-progress-notify-interval=200ms").start();
    let client = server.client();
    client.call(&put("a", ""));
    let mut watch = Watch::open(&client);
    let quiet = watch.create(self::watch("a"));
    let id = watch.create(WatchCreateRequest { progress_notify: true, ..self::watch("b") });
    assert_ne!(quiet, id);
    for _ in 0..2 {
        let response = watch.recv();
        assert_eq!(
            (response.watch_id, response.events.len(), response.created, response.canceled),
            (id, 0, false, false)
        );
        assert_eq!(response.revision(), 2);
    }
    client.call(&put("unrelated", ""));
    let progress = loop {
        let response = watch.recv();
        if response.revision() > 2 {
            break response;
        }
    };
    assert_eq!(
        (progress.watch_id, progress.revision()),
        (id, 3),
        "progress advances without events"
    );
}

#[test]
fn requested_progress_never_precedes_events() {
    let server = Server::start();
    let client = server.client();
    let mut watch = Watch::open(&client);
    watch.create(watch_prefix("k"));
    let mut seen = 1;
    for round in 0..50 {
        let last = (0..5)
            .map(|i| client.call(&put(format!("k{i}"), round.to_string())).revision())
            .max()
            .unwrap();
        watch.request_progress();
        loop {
            let response = watch.recv();
            if response.watch_id == -1 {
                assert!(
                    response.events.is_empty() && !response.created && !response.canceled,
                    "{response:?}"
                );
                assert_eq!(
                    response.revision(),
                    seen,
                    "progress must follow all events up to its revision"
                );
                if seen == last {
                    break;
                }
                watch.request_progress();
            } else {
                seen = response.events.last().unwrap().kv.as_ref().unwrap().mod_revision;
            }
        }
    }
}

#[test]
fn no_progress_without_watches() {
    let server = Server::start();
    let client = server.client();
    let mut watch = Watch::open(&client);
    watch.request_progress();
    assert_eq!(watch.create(self::watch("a")), 0, "the first response must be the creation");
}

#[test]
fn no_progress_before_future_start() {
    let server = Server::start();
    let client = server.client();
    let mut watch = Watch::open(&client);
    watch.create(from(5, self::watch("a")));
    watch.request_progress();
    let other = watch.create(self::watch("b"));
    client.call(&put("b", ""));
    let response = watch.recv();
    assert_eq!(
        (response.watch_id, response.events.len()),
        (other, 1),
        "expected an event, not progress: {response:?}"
    );
}

#[test]
fn fragments_join_to_full_response() {
    let server = Server::start();
    let client = server.client();
    let big = vec![b'x'; 1_000_000];
    for i in 0..5 {
        client.call(&put(format!("k{i}"), &big));
    }
    client.call(&delete_range("k", "l"));
    let with_prev_kv =
        |fragment| WatchCreateRequest { fragment, prev_kv: true, ..from(7, watch_prefix("k")) };
    let mut whole = Watch::open(&client);
    whole.create(with_prev_kv(false));
    let response = whole.events();
    assert_eq!(
        (response.events.len(), response.fragment),
        (5, false),
        "one revision is one response, however large"
    );
    let mut parts = Watch::open(&client);
    parts.create(with_prev_kv(true));
    let mut joined = Vec::new();
    let mut fragments = 0;
    loop {
        let part = parts.events();
        joined.extend(part.events);
        fragments += 1;
        if !part.fragment {
            break;
        }
    }
    assert!(fragments > 1, "5 MB was not fragmented");
    assert_eq!(joined, response.events);
}

#[test]
fn slow_watcher_neither_blocks_others_nor_loses_events() {
    let server = Server::start();
    let client = server.client();
    let slow_client = Client::connect_with_window(&server.target(), 16_384).unwrap();
    let mut slow = Watch::open(&slow_client);
    slow.create(watch_prefix("k"));
    let mut quick = Watch::open(&client);
    quick.create(watch_prefix("k"));
    const COUNT: i64 = 600;
    let value = vec![b'x'; 20_000];
    for i in 0..COUNT {
        client.call(&put(format!("k{}", i % 3), &value));
        assert_eq!(
            summarize(&take(&mut quick, 1))[0].2,
            i + 2,
            "the slow watcher must not block others"
        );
    }
    let mut expected = 2;
    while expected < COUNT + 2 {
        for event in slow.events().events {
            assert_eq!(event.kv.unwrap().mod_revision, expected);
            expected += 1;
        }
    }
}

#[test]
fn unread_watch_does_not_block_connection() {
    let server = Server::start();
    let client = server.client();
    let mut unread = Watch::open(&client);
    unread.create(watch_prefix("k"));
    for i in 0..100 {
        client.call(&put(format!("k{i}"), vec![b'x'; 300_000]));
    }
    assert_eq!(
        client.call(&everything()).count,
        100,
        "30 MB of unread events must not block other calls"
    );
}

#[test]
fn watch_resumes_after_restart() {
    let mut server = Server::start();
    let client = server.client();
    for i in 0..20 {
        client.call(&put(format!("k{i}"), i.to_string()));
    }
    client.call(&delete_range("k1", "k2"));
    let mut before = Watch::open(&client);
    before.create(from(2, watch_prefix("k")));
    let events = take(&mut before, 31);
    server.kill();
    server.restart();
    let client = server.client();
    let mut after = Watch::open(&client);
    after.create(from(2, watch_prefix("k")));
    assert_eq!(take(&mut after, 31), events);
    client.call(&put("k", "new"));
    assert_eq!(summarize(&after.events().events), [summary(PUT, "k", 23)]);
}

#[test]
fn shutdown_ends_watch_with_unavailable() {
    let mut server = Server::start();
    let client = server.client();
    let mut watch = Watch::open(&client);
    watch.create(self::watch("a"));
    server.terminate();
    let status = watch.stream.end();
    assert_eq!(status.code, crate::support::Code::Unavailable, "{status:?}");
}

#[test]
fn revoke_deletes_in_one_revision_in_key_order() {
    let server = Server::start();
    let client = server.client();
    client.call(&grant(600, 7));
    for name in ["k2", "k3", "k1"] {
        client.call(&put_leased(name, "", 7));
    }
    let mut watch = Watch::open(&client);
    watch.create(watch_prefix("k"));
    client.call(&LeaseRevokeRequest { id: 7 });
    assert_eq!(
        summarize(&watch.events().events),
        [summary(DELETE, "k1", 5), summary(DELETE, "k2", 5), summary(DELETE, "k3", 5)]
    );
}

#[test]
fn stream_reset_frees_watches() {
    let server = Server::start();
    let client = server.client();
    for _ in 0..200 {
        let mut watch = Watch::open(&client);
        watch.create(WatchCreateRequest { range_end: prefix_end("k"), ..self::watch("k") });
        watch.stream.reset();
    }
    let mut watch = Watch::open(&client);
    watch.create(watch_prefix("k"));
    client.call(&put("k", ""));
    assert_eq!(watch.events().events.len(), 1);
}
