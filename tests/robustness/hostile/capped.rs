//! Exhausts the memory budgets together, in a leader that the kernel kills if it exceeds its
//! cgroup's limit.

use std::sync::Barrier;
use std::sync::atomic::{AtomicUsize, Ordering};

use bramble::pb::etcdserverpb::{PutRequest, WatchCreateRequest};
use bramble::pb::v3lockpb::LockRequest;
use prost::Message;

use super::stalled::{Script, all_kinds, grpc_calls, put_large_rows, stall, unfinished_puts};
use super::watches::create;
use super::{MIB, Victim, member_withstands};
use crate::support::cgroup::Cgroup;
use crate::support::cluster::members::Cluster;
use crate::support::process::Memory;
use crate::support::requests::{Unary, WATCH, Watch, bytes, put, watch, watch_prefix};
use crate::support::wait::until;
use crate::support::wire::{END_STREAM, dial};
use crate::support::{Server, grpc, http, under_test};

/// The cgroup's limit.
const CAP: u64 = 128 * MIB;
/// The default `--memory-limit` in such a cgroup.
const LIMIT: u64 = CAP / 2;
/// The most client connections at that limit.
const MAX_CONNECTIONS: usize = 512;
/// Connections for each kind of stalled client.
const CONNECTIONS_PER_KIND: usize = 12;

/// The number of requests or connections that the server has given up on for `reason`.
fn rejections(server: &Server, reason: &str) -> u64 {
    let metrics = http::get(server, "/metrics").body;
    let (_, rest) =
        metrics.split_once(&format!("{{reason=\"{reason}\"}} ")).expect("the sample exists");
    rest.lines().next().unwrap().parse().unwrap()
}

fn puts(prefix: &str, count: usize, bytes: usize) -> Vec<PutRequest> {
    (0..count).map(|n| put(format!("{prefix}{n}"), vec![b'x'; bytes])).collect()
}

/// Creates watches until one is refused.
fn exhaust_watches(server: &Server) -> Watch {
    let mut watching = Watch::open(&server.client());
    let mut is_refused = || {
        watching.send_create(watch(vec![b'x'; 10_000]));
        watching.recv().canceled
    };
    assert!((0..1_000).any(|_| is_refused()), "watches are limited");
    watching
}

/// One client that waits for a lock many times, and one that reads none of its events.
fn waiting_clients() -> [Script; 2] {
    let lock = LockRequest { name: bytes([b'x'; 10_000]), lease: 0 };
    let events = create(WatchCreateRequest { prev_kv: true, ..watch_prefix("written/") });
    [
        grpc_calls(
            65_535,
            LockRequest::PATH,
            30,
            &grpc::frame(false, &lock.encode_to_vec()),
            END_STREAM,
        ),
        grpc_calls(0, WATCH, 10, &events, 0),
    ]
}

/// Fills the budgets, and calls `while_full` before any client disconnects.
fn fill_budgets(victim: &Victim<'_>, while_full: impl FnOnce()) {
    let _waiting = waiting_clients().map(|script| stall(victim, &script, 0));
    let writer = victim.server.client();
    // These fill the event queues and the log for followers.
    for response in writer.call_all(&puts("written/", 60, 100_000), 60) {
        response.unwrap();
    }
    let _watches = exhaust_watches(victim.server);
    let mut scripts: Vec<_> =
        all_kinds().into_iter().map(|(_, script)| (script, CONNECTIONS_PER_KIND)).collect();
    scripts.extend([
        (unfinished_puts(200, 16_000, 15_000), 3),
        (unfinished_puts(3, 1 << 20, 16_000), 3),
    ]);
    let release = Barrier::new(scripts.len() + 1);
    let connected = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        for (script, count) in &scripts {
            scope.spawn(|| {
                let _connections: Vec<_> = (0..*count).map(|n| stall(victim, script, n)).collect();
                connected.fetch_add(1, Ordering::Relaxed);
                release.wait();
            });
        }
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            // Proposals and rows for the checkpoint. Some are rejected, because small requests
            // cannot wait.
            writer.call_all(&puts("written/", 1_000, 15_000), 200);
            until("the clients to connect", || {
                (connected.load(Ordering::Relaxed) == scripts.len()).then_some(())
            });
            // Last, because the other clients need calls.
            let _calls = stall(victim, &grpc_calls(0, WATCH, 2_500, &[0], 0), 0);
            let _idle: Vec<_> =
                (0..MAX_CONNECTIONS).map(|n| dial(victim.target.addr, n).unwrap()).collect();
            while_full();
        }));
        release.wait();
        outcome.unwrap();
    });
}

#[test]
fn system_serial_leader_survives_full_budgets_in_a_small_cgroup() {
    let Some(cgroup) = Cgroup::create("test") else { return };
    let cluster = Cluster::of(
        under_test(),
        3,
        &[&format!("--memory-limit={LIMIT}"), "--election-timeout=5000"],
    );
    let server = cluster.server(cluster.leader());
    // The pages that it already has stay charged to its former cgroup.
    cgroup.confine(server.pid(), CAP - Memory::of(server).anonymous);
    put_large_rows(server);
    member_withstands(server, 2, "all budgets", LIMIT, |victim| {
        fill_budgets(victim, || {
            for message in ["too many calls are open", "stopped reading or sending"] {
                until(message, || server.log().contains(message).then_some(()));
            }
        });
    });
    for reason in ["open_calls", "request_memory", "watches", "locks", "stalled"] {
        assert!(rejections(server, reason) > 0, "{reason}");
    }
    // The budgets are free again.
    Watch::open(&server.client()).create(watch(vec![b'x'; 100_000]));
    for response in server.client().call_all(&puts("burst/", 400, 50_000), 400) {
        response.unwrap();
    }
}
