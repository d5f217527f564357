//! Measures the put latency through each member when one card of three is slow.
//!
//! Each member has its own ext4 volume. The rows compare the medians of 60 puts through each member
//! with those on three fast cards.

use std::thread::sleep;
use std::time::{Duration, Instant};

use super::Missed;
use super::report::Report;
use crate::support::cluster::members::{Address, Cluster};
use crate::support::cluster::net::Id;
use crate::support::measure::slow_volume::SlowVolume;
use crate::support::measure::{Pair, Side, as_installed, median, milliseconds};
use crate::support::requests::put;

/// The member with the bad card, and the leader when that one is a follower.
const BAD: Id = 2;
const GOOD: Id = 0;
const FAST_SYNC: Duration = Duration::from_millis(10);
const TIMED_PUTS: usize = 60;

/// Runs the `bad-card` benchmark.
pub fn run() -> Missed {
    let mut report = Report::new("bad-card", "ext4 on a loop device for each member");
    for (role, leader) in [("follower", GOOD), ("leader", BAD)] {
        let medians = Pair::from_fn(|side| latencies(side, leader));
        let worst = medians.map(|[even, uneven]| {
            (0..3).map(|member| uneven[member] / even[member]).fold(0.0, f64::max)
        });
        report.row(&format!("slow {role}: worst ratio of put latencies"), worst, Some(1.2));
        report.raw(
            &format!("slow {role}: medians by member, before and after, ms"),
            &medians.map(|ms| format!("{ms:.1?}")),
        );
    }
    report.finish()
}

/// The median put latency through each member, in milliseconds: with equal cards, and with one that
/// is ten times slower.
fn latencies(side: Side, leader: Id) -> [[f64; 3]; 2] {
    let cards = [(); 3]
        .map(|()| SlowVolume::mount().expect("this benchmark needs root, FUSE and loop devices"));
    let data_dirs = cards.each_ref().map(|card| card.volume.path().join("data"));
    let cluster = Cluster::configured(&[(); 3].map(|()| Address::direct()), |member| {
        as_installed(side.binary()).data_dir(data_dirs[member].clone())
    });
    cluster.move_leader(leader);
    // Let the writes of startup reach the disks, and the members exchange their health.
    sleep(Duration::from_secs(3));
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
