//! Measures what the clients of a member see when its card, one of three, stalls, fills up or is slow.
//!
//! `LOADS` selects among `stalled`, `full` and `slow`.

use std::thread::sleep;
use std::time::{Duration, Instant};

use super::Missed;
use super::report::Report;
use crate::support::cluster::members::{Address, Cluster};
use crate::support::cluster::net::Id;
use crate::support::measure::slow_volume::SlowVolume;
use crate::support::measure::{Pair, Side, median, milliseconds, wanted};
use crate::support::requests::{Watch, key, put, watch};

/// The member with the bad card, and the leader when that one is a follower.
const BAD: Id = 2;
const GOOD: Id = 0;
const STALL: Duration = Duration::from_secs(13);
/// How long a full member is observed.
const FULL: Duration = Duration::from_secs(15);
const FAST_SYNC: Duration = Duration::from_millis(10);
const PAUSE: Duration = Duration::from_millis(20);
const TIMED_PUTS: usize = 60;

/// Runs the `bad-card` benchmark.
pub fn run() -> Missed {
    let mut report = Report::new("bad-card", "ext4 on a loop device for each member");
    for (role, leader) in [("follower", GOOD), ("leader", BAD)] {
        if wanted("stalled") {
            let pauses = Pair::from_fn(|side| longest_pause(side, leader));
            report.row(&format!("stalled {role}: longest pause, ms"), pauses, Some(1000.0));
        }
        if wanted("full") {
            let outcomes = Pair::from_fn(|side| departure(side, leader));
            report.row(&format!("full {role}: until its watch ends, s"), outcomes.map(|outcome| outcome.0), Some(3.0));
            report.row(&format!("full {role}: failed puts at another member"), outcomes.map(|outcome| outcome.1), Some(1.0));
        }
        if wanted("slow") {
            let medians = Pair::from_fn(|side| latencies(side, leader));
            let worst = medians.map(|[even, uneven]| (0..3).map(|member| uneven[member] / even[member]).fold(0.0, f64::max));
            report.row(&format!("slow {role}: worst ratio of put latencies"), worst, Some(1.2));
            report.raw(&format!("slow {role}: medians by member, before and after, ms"), &medians.map(|ms| format!("{ms:.1?}")));
        }
    }
    report.note(&format!("default flags; {} s means that the full member was still serving", FULL.as_secs()));
    report.finish()
}

/// Returns the cluster, and a watch at the bad member.
fn start(side: Side, leader: Id) -> (Cluster, Watch) {
    let addresses = [(); 3].map(|()| Address { disk: Some(512 << 20), ..Address::direct() });
    let cluster = Cluster::with_default_timeouts(&addresses, side.binary(), &[]);
    settle(&cluster, leader);
    let mut events = Watch::open(&cluster.server(BAD).client());
    events.create(watch("key"));
    (cluster, events)
}

fn settle(cluster: &Cluster, leader: Id) {
    cluster.move_leader(leader);
    // Let the writes of startup reach the disks, and the members exchange their health.
    sleep(Duration::from_secs(3));
}

/// The longest time that a put, a linearizable read and the put's event take together, in milliseconds.
fn longest_pause(side: Side, leader: Id) -> f64 {
    let (mut cluster, mut events) = start(side, leader);
    let client = cluster.server(BAD).client().with_timeout(2 * STALL);
    assert!(cluster.stall_disk(BAD, STALL), "this benchmark needs root and loop devices");
    let stalled = Instant::now();
    let mut longest = Duration::ZERO;
    while stalled.elapsed() < STALL + Duration::from_secs(1) {
        let started = Instant::now();
        while client.try_call(&put("key", [0; 1000])).and_then(|_| client.try_call(&key("key"))).is_err() {
            assert!(started.elapsed() < 3 * STALL, "the member has not recovered");
            sleep(PAUSE);
        }
        events.events();
        longest = longest.max(started.elapsed());
        sleep(PAUSE);
    }
    cluster.heal();
    milliseconds(longest)
}

/// The seconds until the full member ends its watch, and the puts at another member that fail until three seconds later.
fn departure(side: Side, leader: Id) -> (f64, f64) {
    let (mut cluster, mut events) = start(side, leader);
    let client = cluster.server(GOOD).client().with_timeout(FULL);
    assert!(cluster.fill_disk(BAD), "this benchmark needs root and loop devices");
    let filled = Instant::now();
    std::thread::scope(|scope| {
        let ended = scope.spawn(|| events.stream.recv_within(FULL).map_or(FULL, |_| filled.elapsed()));
        let mut watched = Instant::now();
        let mut failures = 0;
        while watched.elapsed() < Duration::from_secs(3) {
            failures += u32::from(client.try_call(&put("other", [0; 1000])).is_err());
            if !ended.is_finished() {
                watched = Instant::now();
            }
            sleep(PAUSE);
        }
        (ended.join().expect("the watch has failed").as_secs_f64(), f64::from(failures))
    })
}

/// The median put latency through each member, in milliseconds: with equal cards, and with one that is ten times slower.
fn latencies(side: Side, leader: Id) -> [[f64; 3]; 2] {
    let cards = [(); 3].map(|()| SlowVolume::mount().expect("this benchmark needs root, FUSE and loop devices"));
    let data_dirs = cards.each_ref().map(|card| card.volume.path().join("data"));
    let cluster = Cluster::with_default_timeouts(&[(); 3].map(|()| Address::direct()), side.binary(), &data_dirs);
    settle(&cluster, leader);
    cards.iter().for_each(|card| card.set_flush_time(FAST_SYNC));
    let through = |member| {
        let client = cluster.server(member).client();
        let timed_put = |_| {
            let started = Instant::now();
            client.call(&put("key", [0; 1000]));
            milliseconds(started.elapsed())
        };
        median((0..TIMED_PUTS).map(timed_put).collect())
    };
    let medians = [FAST_SYNC, 10 * FAST_SYNC].map(|time| {
        cards[BAD].set_flush_time(time);
        [0, 1, 2].map(through)
    });
    cards.iter().for_each(|card| card.set_flush_time(Duration::ZERO));
    medians
}
