//! Three members beside three real etcds in one run: `make bench-cluster`. Calls at the leader and at a follower, events at a follower,
//! how long nobody takes writes after the leader was killed, how long a wiped member takes to be one of three again, and what each
//! member writes and holds.
//!
//! Members talk to each other directly; all six run on the same disk, one cluster at a time, neither always first.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::flash::Pair;
use super::process::{Usage, forget_peak};
use super::report::Report;
use super::samples::Figures;
use super::sides::Side;
use super::{number, wanted};
use crate::support::cluster::members::{Address, Cluster};
use crate::support::load::{Ask, Crowd, Keys, Puts, Session, Watchers, Watches, fill};
use crate::support::process::Memory;
use crate::support::requests::put;
use crate::support::{Client, oracle, under_test};

/// How much of everything.
struct Scale {
    /// Puts of one client, and calls of a thousand.
    single: u64,
    many: u64,
    /// Leaders killed.
    failovers: usize,
    /// Rows of 1 KiB that a wiped member has to be given.
    rows: u64,
    /// More for the members.
    flags: &'static [&'static str],
}

const FULL: Scale = Scale { single: 3_000, many: 60_000, failovers: 5, rows: 100_000, flags: &[] };
const SMOKE: Scale = Scale { single: 50, many: 500, failovers: 1, rows: 500, flags: &["--election-timeout=5000"] };

/// What is promised of a figure.
#[derive(Clone, Copy)]
enum Aim {
    /// So many times etcd's, or more.
    Times(f64),
    /// Not more than etcd's.
    AsEtcd,
    /// Not more than this.
    AtMost(f64),
}

/// Name, title and aim of each figure, in the order of the table.
const ROWS: &[(&str, &str, Aim)] = &[
    ("put-1", "put, 1 client at the leader, a second", Aim::Times(1.5)),
    ("put-1-follower", "put, 1 client at a follower, a second", Aim::Times(1.5)),
    ("put-1000", "put, 1000 clients at the leader, a second", Aim::Times(1.5)),
    ("put-1000-follower", "put, 1000 clients at a follower, a second", Aim::Times(1.5)),
    ("put-1000 p99", "  p99 at the leader, ms", Aim::AsEtcd),
    ("written", "  KB written per put of 256 bytes, each member", Aim::AsEtcd),
    ("cpu", "  processor time per put, all members, µs", Aim::AsEtcd),
    ("peak", "  peak RSS of the largest member, MB", Aim::AsEtcd),
    ("range-1000", "linearizable range, 1000 clients at the leader, a second", Aim::Times(1.5)),
    ("range-1000-follower", "linearizable range, 1000 clients at a follower, a second", Aim::Times(1.5)),
    ("watch", "events to 100 watches at a follower, p99 ms", Aim::AsEtcd),
    ("idle", "RSS of an idle member, MB", Aim::AtMost(12.0)),
    ("failover", "from kill -9 of the leader to the next write, ms", Aim::AsEtcd),
    ("recovery", "a wiped member is one of three again with 100 MB, s", Aim::AsEtcd),
];

/// With etcd's own timeouts at both.
fn start(side: Side, flags: &[&str]) -> Cluster {
    let binary = match side {
        Side::Bramble => under_test(),
        Side::Etcd => oracle("etcd"),
    };
    let addresses = [Address::direct(), Address::direct(), Address::direct()];
    Cluster::at(&addresses, binary, &[&["--quota-backend-bytes=8589934592"], flags].concat())
}

fn usages(cluster: &Cluster) -> Vec<Usage> {
    cluster.running().into_iter().map(|member| Usage::of(cluster.server(member).pid())).collect()
}

fn calls(cluster: &Cluster, at: usize, ask: &Ask, clients: usize, total: u64) -> (f64, f64) {
    let crowd = Crowd { connections: clients.min(100), clients, total, rate: None };
    let session = Session::open(cluster.server(at).addr(), ask, crowd).expect("the server accepts connections");
    let outcome = session.run().expect("the server takes the load");
    assert!(outcome.failed.is_empty(), "{ask:?}: {:?}", outcome.failed);
    (total as f64 / outcome.took.as_secs_f64(), outcome.latency.at(0.99).as_secs_f64() * 1e3)
}

fn measure_puts(cluster: &Cluster, scale: &Scale, figures: &mut Figures) {
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let ask = Ask::Put { keys: Keys::in_order(scale.many), value: 256 };
    for (name, at) in [("put-1", leader), ("put-1-follower", follower)] {
        figures.insert(name.into(), calls(cluster, at, &ask, 1, scale.single).0);
    }
    figures.insert("put-1000-follower".into(), calls(cluster, follower, &ask, 1000, scale.many).0);
    cluster.running().into_iter().for_each(|member| forget_peak(cluster.server(member).pid()));
    let before = usages(cluster);
    let (rate, p99) = calls(cluster, leader, &ask, 1000, scale.many);
    let after = usages(cluster);
    let (puts, members) = (scale.many as f64, before.len() as f64);
    let written: u64 = after.iter().zip(&before).map(|(after, before)| after.written - before.written).sum();
    let cpu: Duration = after.iter().zip(&before).map(|(after, before)| after.cpu - before.cpu).sum();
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
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let keys = Keys::in_order(scale.many.min(10_000));
    fill(cluster.server(leader).addr(), &Ask::Put { keys, value: 256 }, keys.space);
    let ask = Ask::Range { keys: Keys::at_random(keys.space), value: 256, serializable: false };
    for (name, at) in [("range-1000", leader), ("range-1000-follower", follower)] {
        figures.insert(name.into(), calls(cluster, at, &ask, 1000, scale.many).0);
    }
    let watches = Watches { connections: 10, streams: 10, watches: 10, keys: Keys { size: 32, ..Keys::in_order(1) } };
    let puts = Puts { connections: 10, clients: 10, total: scale.single / 10, rate: Some(100.0), value: 32 };
    let (mut watchers, _) = Watchers::create(cluster.server(follower).addr(), watches).expect("the server takes the watches");
    let told = watchers.deliver(cluster.server(leader).addr(), &puts).expect("the server takes the puts");
    assert_eq!(told.events, watches.all() * puts.total, "{:?}", told.puts.failed);
    figures.insert("watch".into(), told.latency.at(0.99).as_secs_f64() * 1e3);
}

/// Clients that want to write and ask everybody who is left, until one of them can.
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
                let (client, written) = (client.clone().hanging_up_after(Duration::from_millis(50)), &written);
                scope.spawn(move || {
                    while written.lock().unwrap().is_none() {
                        if client.try_call(&put("failover", "")).is_ok() {
                            written.lock().unwrap().get_or_insert(killed.elapsed());
                        }
                    }
                });
            }
        });
        took.push(written.into_inner().unwrap().expect("somebody has written").as_secs_f64() * 1e3);
        cluster.heal();
        cluster.wait_ready();
    }
    figures.insert("failover".into(), median(took));
}

fn measure_recovery(cluster: &mut Cluster, scale: &Scale, figures: &mut Figures) {
    let leader = cluster.leader();
    let keys = Keys { size: 40, ..Keys::in_order(scale.rows) };
    fill(cluster.server(leader).addr(), &Ask::Put { keys, value: 1000 }, scale.rows);
    let member = cluster.follower();
    cluster.kill(member);
    cluster.remove(member);
    cluster.wipe(member);
    let start = Instant::now();
    cluster.join(member, false);
    cluster.wait_ready();
    figures.insert("recovery".into(), start.elapsed().as_secs_f64());
    cluster.agree();
}

fn measure(side: Side, scale: &Scale) -> Figures {
    let mut figures = Figures::new();
    let mut cluster = start(side, scale.flags);
    if wanted("idle") {
        std::thread::sleep(Duration::from_secs(2));
        let memory = |member| Memory::of(cluster.server(member)).resident as f64 / 1e6;
        figures.insert("idle".into(), cluster.running().into_iter().map(memory).fold(0.0, f64::max));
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

fn median(mut figures: Vec<f64>) -> f64 {
    figures.sort_by(f64::total_cmp);
    figures[figures.len() / 2]
}

#[test]
#[ignore = "make bench-cluster LOADS= ROUNDS=: measures the release binary for some minutes"]
fn table_of_three_members_beside_three_etcds() {
    let rounds = number("ROUNDS").unwrap_or(3) as usize;
    let mut measured: BTreeMap<Side, Vec<Figures>> = BTreeMap::new();
    for (_, side) in Side::interleaved(rounds) {
        measured.entry(side).or_default().push(measure(side, &FULL));
    }
    let of = |side: Side, name: &str| {
        let found: Vec<f64> = measured[&side].iter().filter_map(|figures| figures.get(name)).copied().collect();
        (!found.is_empty()).then(|| median(found))
    };
    let mut report = Report::begin("cluster", "the same for both, as in the table of `make bench`");
    for (name, title, aim) in ROWS {
        let (Some(ours), Some(etcd)) = (of(Side::Bramble, name), of(Side::Etcd, name)) else { continue };
        let pair = Pair { ours, etcd };
        match aim {
            Aim::Times(times) => report.rate(title, pair, *times),
            Aim::AsEtcd => report.row(title, pair, Some((etcd * 100.0).round() / 100.0)),
            Aim::AtMost(most) => report.row(title, pair, Some(*most)),
        }
    }
    report.note(&format!("medians of {rounds} rounds; three members on one machine share its processor and its disk"));
    report.end();
}

#[test]
fn a_cluster_can_be_measured() {
    let figures = measure(Side::Etcd, &SMOKE);
    let missing: Vec<_> = ROWS.iter().map(|(name, ..)| *name).filter(|name| !figures.contains_key(*name)).collect();
    assert!(missing.is_empty(), "{missing:?}");
}
