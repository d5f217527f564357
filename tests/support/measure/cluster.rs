//! The measurements of the `cluster` benchmark: requests at the leader and at a follower, watch
//! events at a follower, write downtime after the leader is killed, the time to replace a wiped
//! member, and each member's disk writes and memory.
//!
//! The members connect to each other directly, without the fault-injecting proxy.

use std::sync::mpsc;
use std::time::{Duration, Instant};

use super::usage::{Usage, reset_peak};
use super::{Figures, Side, as_installed, median, wanted};
use crate::support::Client;
use crate::support::cluster::members::{Address, Cluster};
use crate::support::load::{Keys, LoadSpec, Puts, Session, Watchers, Watches, Workload, fill};
use crate::support::process::Memory;
use crate::support::requests::put;

/// The size of a run.
pub struct Scale {
    /// Number of requests with one client (`single`) and with a thousand clients (`many`).
    single: u64,
    many: u64,
    /// Number of times that the leader is killed.
    failovers: usize,
    /// Number of 1 KiB rows that a wiped member has to receive.
    rows: u64,
    /// Extra flags for the members.
    flags: &'static [&'static str],
}

/// The size of the benchmark. The smoke test uses `SMOKE`.
pub const FULL: Scale =
    Scale { single: 3_000, many: 60_000, failovers: 5, rows: 100_000, flags: &[] };
const SMOKE: Scale =
    Scale { single: 50, many: 500, failovers: 1, rows: 500, flags: &["--election-timeout=5000"] };

/// The target for a figure.
#[derive(Clone, Copy)]
pub enum Target {
    /// At least this multiple of etcd's figure.
    Times(f64),
    /// At most etcd's figure.
    AtMostEtcd,
    /// At most this value.
    AtMost(f64),
}

/// Name, title and target of each figure, in table order.
pub const ROWS: &[(&str, &str, Target)] = &[
    ("put-1", "puts/s, 1 client at the leader", Target::Times(1.5)),
    ("put-1-follower", "puts/s, 1 client at a follower", Target::Times(1.5)),
    ("put-1000", "puts/s, 1000 clients at the leader", Target::Times(1.5)),
    ("put-1000-follower", "puts/s, 1000 clients at a follower", Target::Times(1.5)),
    ("put-1000 p99", "  p99 at the leader, ms", Target::AtMostEtcd),
    ("written", "  KB written per put of 256 bytes, each member", Target::AtMostEtcd),
    ("cpu", "  CPU time per put, all members, µs", Target::AtMostEtcd),
    ("peak", "  peak RSS of the largest member, MB", Target::AtMostEtcd),
    ("range-1000", "linearizable ranges/s, 1000 clients at the leader", Target::Times(1.5)),
    (
        "range-1000-follower",
        "linearizable ranges/s, 1000 clients at a follower",
        Target::Times(1.5),
    ),
    ("watch", "events to 100 watches at a follower, p99 ms", Target::AtMostEtcd),
    ("idle", "RSS of an idle member, MB", Target::AtMost(12.0)),
    ("failover", "from kill -9 of the leader to the next write, ms", Target::AtMostEtcd),
    ("recovery", "replace a wiped member, 100 MB of data, s", Target::AtMostEtcd),
];

/// Starts three members. Both servers use etcd's default timeouts.
fn start(side: Side, flags: &[&str]) -> Cluster {
    let addresses = [Address::direct(), Address::direct(), Address::direct()];
    let flags = [
        &[
            "--heartbeat-interval=100",
            "--election-timeout=1000",
            "--quota-backend-bytes=8589934592",
        ],
        flags,
    ]
    .concat();
    Cluster::configured(&addresses, |_| {
        flags.iter().fold(as_installed(side.binary()), |builder, flag| builder.flag(*flag))
    })
}

fn usages(cluster: &Cluster) -> Vec<Usage> {
    cluster.running().into_iter().map(|member| Usage::of(cluster.server(member).pid())).collect()
}

/// Runs a workload at member `at`. Returns requests per second and the p99 latency in ms.
fn calls(
    cluster: &Cluster,
    at: usize,
    workload: &Workload,
    clients: usize,
    total: u64,
) -> (f64, f64) {
    let spec = LoadSpec { connections: clients.min(100), clients, total, rate: None };
    let session = Session::open(cluster.server(at).addr(), workload, spec)
        .expect("the server accepts connections");
    let outcome = session.run().expect("run the load");
    assert!(outcome.failed.is_empty(), "{workload:?}: {:?}", outcome.failed);
    (total as f64 / outcome.took.as_secs_f64(), outcome.latency.at(0.99).as_secs_f64() * 1e3)
}

fn measure_puts(cluster: &Cluster, scale: &Scale, figures: &mut Figures) {
    let leader = cluster.leader();
    let follower = cluster.follower();
    let workload = Workload::Put { keys: Keys::in_order(scale.many), value: 256 };
    for (name, at) in [("put-1", leader), ("put-1-follower", follower)] {
        figures.insert(name.into(), calls(cluster, at, &workload, 1, scale.single).0);
    }
    figures.insert(
        "put-1000-follower".into(),
        calls(cluster, follower, &workload, 1000, scale.many).0,
    );
    cluster.running().into_iter().for_each(|member| reset_peak(cluster.server(member).pid()));
    let before = usages(cluster);
    let (rate, p99) = calls(cluster, leader, &workload, 1000, scale.many);
    let after = usages(cluster);
    let puts = scale.many as f64;
    let members = before.len() as f64;
    let written: u64 =
        after.iter().zip(&before).map(|(after, before)| after.written - before.written).sum();
    let cpu: Duration =
        after.iter().zip(&before).map(|(after, before)| after.cpu - before.cpu).sum();
    let peak = after.iter().map(|usage| usage.peak).max().unwrap_or(0);
    figures.extend([
        ("put-1000".to_owned(), rate),
        ("put-1000 p99".to_owned(), p99),
        ("written".to_owned(), written as f64 / 1e3 / puts / members),
        ("cpu".to_owned(), cpu.as_secs_f64() * 1e6 / puts),
        ("peak".to_owned(), peak as f64 / 1e6),
    ]);
}

fn measure_reads(cluster: &Cluster, scale: &Scale, figures: &mut Figures) {
    let leader = cluster.leader();
    let follower = cluster.follower();
    let keys = Keys::in_order(scale.many.min(10_000));
    fill(cluster.server(leader).addr(), &Workload::Put { keys, value: 256 }, keys.space);
    let workload =
        Workload::Range { keys: Keys::at_random(keys.space), value: 256, serializable: false };
    for (name, at) in [("range-1000", leader), ("range-1000-follower", follower)] {
        figures.insert(name.into(), calls(cluster, at, &workload, 1000, scale.many).0);
    }
    let watches = Watches {
        connections: 10,
        streams: 10,
        watches: 10,
        keys: Keys { size: 32, ..Keys::in_order(1) },
    };
    let puts = Puts {
        connections: 10,
        clients: 10,
        total: scale.single / 10,
        rate: Some(100.0),
        value: 32,
    };
    let (mut watchers, _) =
        Watchers::create(cluster.server(follower).addr(), watches).expect("create the watches");
    let delivered =
        watchers.deliver(cluster.server(leader).addr(), &puts).expect("deliver the events");
    assert_eq!(delivered.events, watches.all() * puts.total, "{:?}", delivered.puts.failed);
    figures.insert("watch".into(), delivered.latency.at(0.99).as_secs_f64() * 1e3);
}

/// Kills the leader and retries a put at each surviving member until one succeeds.
fn measure_failover(cluster: &mut Cluster, scale: &Scale, figures: &mut Figures) {
    let mut took = Vec::new();
    for _ in 0..scale.failovers {
        let leader = cluster.leader();
        let others = cluster.running().into_iter().filter(|member| *member != leader);
        let clients: Vec<Client> = others.map(|member| cluster.server(member).client()).collect();
        cluster.kill(leader);
        let killed = Instant::now();
        let written = std::sync::Mutex::new(None);
        std::thread::scope(|scope| {
            for client in &clients {
                let client = client.clone().with_timeout(Duration::from_millis(50));
                let written = &written;
                scope.spawn(move || {
                    while written.lock().unwrap().is_none() {
                        if client.try_call(&put("failover", "")).is_ok() {
                            written.lock().unwrap().get_or_insert(killed.elapsed());
                        }
                    }
                });
            }
        });
        took.push(written.into_inner().unwrap().expect("a put has succeeded").as_secs_f64() * 1e3);
        cluster.heal();
        cluster.wait_ready();
    }
    figures.insert("failover".into(), median(took));
}

fn measure_recovery(cluster: &mut Cluster, scale: &Scale, figures: &mut Figures) {
    let leader = cluster.leader();
    let keys = Keys { size: 40, ..Keys::in_order(scale.rows) };
    fill(cluster.server(leader).addr(), &Workload::Put { keys, value: 1000 }, scale.rows);
    let member = cluster.follower();
    cluster.kill(member);
    cluster.remove(member);
    cluster.wipe(member);
    // Both servers add no member within five seconds of a restart. That wait is longer after a
    // faster fill, so it is not timed.
    cluster.join(member, false);
    let start = Instant::now();
    // An etcd member that has applied nothing after its snapshot may refuse its own proposals, and
    // never become ready.
    let client = cluster
        .server(cluster.running().into_iter().find(|other| *other != member).unwrap())
        .client();
    let (stop, stopped) = mpsc::channel::<()>();
    let writer = std::thread::spawn(move || {
        while stopped.recv_timeout(Duration::from_millis(20))
            == Err(mpsc::RecvTimeoutError::Timeout)
        {
            _ = client.try_call(&put("recovery", ""));
        }
    });
    cluster.wait_ready();
    figures.insert("recovery".into(), start.elapsed().as_secs_f64());
    drop(stop);
    writer.join().unwrap();
    cluster.wait_converged();
}

/// Starts a cluster and measures the figures that `LOADS` selects.
pub fn measure(side: Side, scale: &Scale) -> Figures {
    let mut figures = Figures::new();
    let mut cluster = start(side, scale.flags);
    if wanted("idle") {
        std::thread::sleep(Duration::from_secs(2));
        let memory = |member| Memory::of(cluster.server(member)).resident as f64 / 1e6;
        figures
            .insert("idle".into(), cluster.running().into_iter().map(memory).fold(0.0, f64::max));
    }
    if wanted("put") {
        measure_puts(&cluster, scale, &mut figures);
    }
    if wanted("range") {
        measure_reads(&cluster, scale, &mut figures);
    }
    if wanted("failover") {
        measure_failover(&mut cluster, scale, &mut figures);
    }
    if wanted("recovery") {
        measure_recovery(&mut cluster, scale, &mut figures);
    }
    println!("{side:?}: {figures:.2?}");
    figures
}

#[test]
fn every_figure_is_measured() {
    let figures = measure(Side::Etcd, &SMOKE);
    let missing: Vec<_> =
        ROWS.iter().map(|(name, ..)| *name).filter(|name| !figures.contains_key(*name)).collect();
    assert!(missing.is_empty(), "{missing:?}");
}
