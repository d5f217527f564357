//! Ten thousand watches, with different key patterns and spread over streams in different ways.

use std::time::Instant;

use bramble::pb::etcdserverpb::WatchCreateRequest;

use super::{report, report_memory, with_concurrent_client};
use crate::support::requests::{Watch, put, watch, watch_prefix};
use crate::support::{Client, Server};

const WATCHES: usize = 10_000;

/// The keys that the watches cover.
#[derive(Clone, Copy, Debug)]
enum Shape {
    /// Each watch has its own key.
    Distinct,
    /// All watches have the same prefix.
    Same,
    /// Nested prefixes, a hundred levels deep.
    Nested,
}

const DEPTH: usize = 100;

impl Shape {
    fn request(self, n: usize) -> WatchCreateRequest {
        match self {
            Shape::Distinct => watch(format!("key/{n}")),
            Shape::Same => watch_prefix("key/"),
            Shape::Nested => watch_prefix("d/".repeat(n % DEPTH + 1)),
        }
    }

    /// Keys that are put, in this order.
    fn keys(self) -> Vec<String> {
        match self {
            Shape::Distinct => (0..WATCHES).map(|n| format!("key/{n}")).collect(),
            Shape::Same => (0..10).map(|n| format!("key/{n}")).collect(),
            Shape::Nested => [1, 10, 50, 99, 100].iter().map(|depth| "d/".repeat(*depth)).collect(),
        }
    }

    fn matches(self, n: usize, key: &str) -> bool {
        match self {
            Shape::Distinct => key == format!("key/{n}"),
            Shape::Same => true,
            Shape::Nested => key.len() / 2 > n % DEPTH,
        }
    }
}

/// Creates the watches on the given numbers of connections and streams, and checks the events of
/// each.
fn check_watches(shape: Shape, connections: usize, streams: usize) {
    let server = Server::start();
    let clients: Vec<Client> = (0..connections).map(|_| server.client()).collect();
    let name =
        format!("{WATCHES} watches ({shape:?}) on {connections} connections, {streams} streams");
    report_memory(&server, "idle");
    let started = Instant::now();
    let mut open: Vec<Watch> =
        (0..streams).map(|n| Watch::open(&clients[n % connections])).collect();
    let per_stream = WATCHES / streams;
    // Watch `n` gets id `n / streams` on stream `n % streams`.
    for n in 0..WATCHES {
        open[n % streams].send_create(shape.request(n));
    }
    for stream in &mut open {
        for id in 0..per_stream {
            let created = stream.recv();
            assert!(
                created.created && !created.canceled && created.watch_id == id as i64,
                "{created:?}"
            );
        }
    }
    report(format!("{name}: all created"), format!("{:.2?}", started.elapsed()));
    report_memory(&server, "with these watches");
    let keys = shape.keys();
    let seen: Vec<Vec<&String>> = match shape {
        Shape::Distinct => keys.iter().map(|key| vec![key]).collect(),
        _ => (0..WATCHES)
            .map(|n| keys.iter().filter(|key| shape.matches(n, key)).collect())
            .collect(),
    };
    let expected: usize = seen.iter().map(Vec::len).sum();
    let started = Instant::now();
    with_concurrent_client(&server, "with 10,000 watches", || {
        let requests: Vec<_> = keys.iter().map(|key| put(key, key)).collect();
        for response in server.client().call_all(&requests, 64) {
            response.unwrap();
        }
        for (at, stream) in open.iter_mut().enumerate() {
            let mut left: Vec<_> = (0..per_stream)
                .map(|id| seen[id * streams + at].iter().copied().peekable())
                .collect();
            let mut missing: usize = (0..per_stream).map(|id| seen[id * streams + at].len()).sum();
            let mut newest = vec![0; per_stream];
            while missing > 0 {
                let response = stream.events();
                let id = response.watch_id as usize;
                for event in response.events {
                    let kv = event.kv.unwrap();
                    assert!(
                        kv.mod_revision > newest[id],
                        "watch {id} of stream {at}: duplicate or out-of-order event"
                    );
                    newest[id] = kv.mod_revision;
                    // Concurrent puts may be reordered, so only the number of events and their keys
                    // are checked.
                    assert!(
                        left[id].next().is_some(),
                        "watch {id} of stream {at}: too many events"
                    );
                    assert!(
                        shape.matches(id * streams + at, std::str::from_utf8(&kv.key).unwrap()),
                        "{kv:?}"
                    );
                    missing -= 1;
                }
            }
        }
        // No event may remain: the next response must be the progress notification.
        for stream in &mut open {
            stream.request_progress();
            let response = stream.recv();
            assert!(response.events.is_empty(), "unexpected event: {response:?}");
        }
    });
    let took = started.elapsed();
    report(
        format!("{name}: {expected} events"),
        format!("{took:.2?}, {:.0} events/s", expected as f64 / took.as_secs_f64()),
    );
    report_memory(&server, "after these events");
    drop(open);
    drop(clients);
    // After all watches are closed, a new one works normally.
    let client = server.client();
    let mut again = Watch::open(&client);
    again.create(watch("key/0"));
    client.call(&put("key/0", ""));
    again.events();
}

#[test]
fn distinct_keys_on_one_stream() {
    check_watches(Shape::Distinct, 1, 1);
}

#[test]
fn same_prefix_on_many_streams() {
    check_watches(Shape::Same, 100, WATCHES);
}

#[test]
#[ignore = "slow: make soak SUITE=limits"]
fn soak_nested_prefixes() {
    check_watches(Shape::Nested, 100, 100);
}

#[test]
#[ignore = "slow: make soak SUITE=limits"]
fn soak_distinct_keys_on_many_streams() {
    check_watches(Shape::Distinct, 1, WATCHES);
}

#[test]
#[ignore = "slow: make soak SUITE=limits"]
fn soak_same_prefix_on_one_stream() {
    check_watches(Shape::Same, 1, 1);
}
