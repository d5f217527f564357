//! Checks that the generator accounts for every request, against both Bramble and etcd.

use std::time::Duration;

use bramble::pb::etcdserverpb::RangeRequest;
use prost::Message;

use super::stub::StubServer;
use super::{Keys, LoadSpec, Outcome, Puts, Session, Watchers, Watches, Workload, filler};
use crate::support::requests::{IntoOp, range};
use crate::support::requests::{Revision, Unary, everything, key, put, then};
use crate::support::{Server, oracle, under_test};

fn both() -> [Server; 2] {
    [under_test(), oracle("etcd")].map(|binary| Server::builder().binary(binary).start())
}

const SPEC: LoadSpec = LoadSpec { connections: 3, clients: 20, total: 500, rate: None };

fn run(server: &Server, workload: &Workload, spec: LoadSpec) -> Outcome {
    let outcome = Session::open(server.addr(), workload, spec).and_then(Session::run).unwrap();
    assert_eq!(
        outcome.latency.count() + outcome.failed.values().sum::<u64>(),
        spec.total,
        "every call is accounted for"
    );
    outcome
}

fn run_ok(server: &Server, workload: &Workload, spec: LoadSpec) -> Outcome {
    let outcome = run(server, workload, spec);
    assert!(outcome.failed.is_empty(), "{workload:?}: {:?}", outcome.failed);
    assert!(
        outcome.latency.max() >= outcome.latency.at(0.5)
            && outcome.latency.at(0.5) > Duration::ZERO
    );
    outcome
}

#[test]
fn puts_are_stored_and_ranges_find_them() {
    for server in both() {
        let keys = Keys::in_order(100);
        let value = 300;
        run_ok(&server, &Workload::Put { keys, value }, SPEC);
        let stored = server.client().call(&everything());
        assert_eq!((stored.kvs.len(), stored.revision()), (100, 501));
        for (n, kv) in (0..).zip(&stored.kvs) {
            assert_eq!((&kv.key, &kv.value, kv.version), (&keys.name(n), &filler(value), 5));
        }
        run_ok(&server, &Workload::TxnPut { keys: Keys { size: 30, ..keys }, value: 7 }, SPEC);
        assert_eq!(
            server.client().call(&RangeRequest { count_only: true, ..everything() }).count,
            200
        );
        for serializable in [false, true] {
            run_ok(
                &server,
                &Workload::Range { keys: Keys::at_random(100), value, serializable },
                SPEC,
            );
        }
        let absent = run(
            &server,
            &Workload::Range { keys: Keys::at_random(1000), value, serializable: false },
            SPEC,
        );
        assert!(absent.failed["incomplete response"] > 300, "{:?}", absent.failed);
    }
}

#[test]
fn rejected_requests_count_as_failures() {
    let twice = then(vec![put("k", "1").op(), put("k", "2").op()]);
    let bad_sort = RangeRequest { sort_order: 7, ..range("a", "b") };
    let absent = bramble::pb::etcdserverpb::LeaseRevokeRequest { id: 7 };
    let refused = [
        (
            Workload::Raw {
                path: bramble::pb::etcdserverpb::TxnRequest::PATH,
                message: twice.encode_to_vec(),
            },
            "grpc-status 3",
        ),
        (
            Workload::Raw { path: RangeRequest::PATH, message: bad_sort.encode_to_vec() },
            "grpc-status 3",
        ),
        (
            Workload::Raw {
                path: bramble::pb::etcdserverpb::LeaseRevokeRequest::PATH,
                message: absent.encode_to_vec(),
            },
            "grpc-status 5",
        ),
        (
            Workload::Raw { path: "/etcdserverpb.KV/Nonsense", message: Vec::new() },
            "grpc-status 12",
        ),
        // The control case, which the server accepts.
        (Workload::Raw { path: RangeRequest::PATH, message: key("a").encode_to_vec() }, ""),
    ];
    for server in both() {
        for (workload, why) in &refused {
            let outcome = run(&server, workload, SPEC);
            let failed: Vec<(&str, u64)> =
                outcome.failed.iter().map(|(why, count)| (why.as_str(), *count)).collect();
            let expected = if why.is_empty() { vec![] } else { vec![(*why, SPEC.total)] };
            assert_eq!(failed, expected, "{workload:?}");
        }
    }
}

#[test]
fn flow_control_works_in_both_directions() {
    // On one connection, this exceeds any server's initial window at once, and our own window in
    // total.
    let spec = LoadSpec { connections: 1, clients: 8, total: 24, rate: None };
    for server in both() {
        let keys = Keys::in_order(4);
        let value = 1_200_000;
        run_ok(&server, &Workload::Put { keys, value }, spec);
        assert_eq!(server.client().call(&key(keys.name(3))).kvs[0].value, filler(value));
        run_ok(&server, &Workload::Range { keys, value, serializable: false }, spec);
        // Many small messages on long-lived streams.
        run_ok(&server, &Workload::Grant { ttl_secs: 60 }, LoadSpec { total: 8, ..spec });
        run_ok(
            &server,
            &Workload::KeepAlive { leases: 8, once: false },
            LoadSpec { total: 9_000, ..spec },
        );
    }
}

#[test]
fn keepalives_work_on_short_and_long_lived_streams() {
    for server in both() {
        run_ok(&server, &Workload::Grant { ttl_secs: 60 }, LoadSpec { total: 50, ..SPEC });
        for once in [true, false] {
            run_ok(&server, &Workload::KeepAlive { leases: 50, once }, SPEC);
        }
    }
}

#[test]
fn all_watches_and_events_are_counted() {
    for server in both() {
        let watches = Watches { connections: 2, streams: 5, watches: 7, keys: Keys::in_order(3) };
        let (mut watchers, created) = Watchers::create(server.addr(), watches).unwrap();
        assert_eq!(created.latency.count(), 35);
        for rate in [None, Some(500.0)] {
            let puts = Puts { connections: 2, clients: 4, total: 100, rate, value: 64 };
            let delivered = watchers.deliver(server.addr(), &puts).unwrap();
            // 35 watches on 3 keys: 12, 12 and 11; 100 puts: 34, 33 and 33.
            assert_eq!(delivered.events, 12 * 34 + 12 * 33 + 11 * 33);
            assert_eq!(
                (delivered.latency.count(), delivered.puts.latency.count()),
                (delivered.events, 100)
            );
            assert!(delivered.puts.failed.is_empty());
        }
    }
}

#[test]
fn rate_limit_is_kept() {
    let server = StubServer::start(b"");
    let spec = LoadSpec { total: 200, rate: Some(1000.0), ..SPEC };
    let outcome =
        Session::open(server.addr(), &Workload::Put { keys: Keys::in_order(1), value: 1 }, spec)
            .and_then(Session::run)
            .unwrap();
    assert_eq!(outcome.latency.count(), 200);
    assert!(outcome.took >= Duration::from_millis(199), "the last begins 199 ms after the first");
}
