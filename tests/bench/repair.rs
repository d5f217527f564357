//! The time to repair a member from its peers, and put latency during a scrub. etcd has neither.

use std::thread;
use std::time::{Duration, Instant};

use super::Missed;
use super::report::Report;
use crate::support::Server;
use crate::support::cluster::members::{Address, Cluster};
use crate::support::corruption::{db_path, ruin, ruin_wal};
use crate::support::http::get;
use crate::support::load::{Workload, fill};
use crate::support::measure::background::{FULL, Job, measure_job, rows};
use crate::support::measure::{median, milliseconds};

const VALUE_BYTES: usize = 2000;
const KEYS: u64 = 50_000;
/// A member is repaired at most three times, and each round repairs two of three.
const REPAIR_ROUNDS: usize = 3;
const SCRUB_ROUNDS: usize = 5;
/// The puts continue while this job does nothing.
const WAIT: Job = Job { name: "wait", once: true, run: |_, _| {} };

fn fill_store(server: &Server) {
    fill(server.addr(), &Workload::Put { keys: rows(KEYS), value: VALUE_BYTES }, KEYS);
}

/// Seconds from the start of a member that `corrupt` has damaged to its first linearizable read.
fn repair_seconds(cluster: &mut Cluster, member: usize, corrupt: fn(&Server)) -> f64 {
    // The leader accepts a membership change only after five seconds of contact with the remaining members.
    thread::sleep(Duration::from_secs(6));
    cluster.kill(member);
    corrupt(cluster.server(member));
    let started = Instant::now();
    cluster.spawn(member);
    cluster.wait_ready();
    let took = started.elapsed();
    cluster.learn_ids();
    cluster.wait_converged();
    took.as_secs_f64()
}

fn measure_repairs(report: &mut Report) {
    let mut cluster = Cluster::configured(&[(); 3].map(|()| Address::direct()), |_| Server::builder().installed());
    fill_store(cluster.server(cluster.leader()));
    let mut database = Vec::new();
    let mut wal = Vec::new();
    for round in 0..REPAIR_ROUNDS {
        cluster.move_leader((round + 1) % 3);
        database.push(repair_seconds(&mut cluster, round, |server| ruin(&db_path(server.data_dir()))));
        wal.push(repair_seconds(&mut cluster, (round + 1) % 3, |server| ruin_wal(&server.data_dir().join("member/wal"))));
    }
    for (title, samples) in [("repair a follower's ruined database, s", database), ("repair the leader's ruined WAL, s", wal)] {
        report.note(&format!("{title}: {samples:.2?}"));
        report.own_row(title, median(samples), Some(30.0));
    }
}

/// The 99th percentile of put latency in milliseconds, and the MB that scrubs read meanwhile.
fn put_latency(server: &mut Server, scrub_interval: &str) -> (f64, f64) {
    server.terminate();
    server.add_flag(format!("--scrub-interval={scrub_interval}"));
    server.restart();
    let latencies = measure_job(server, &FULL, &WAIT);
    assert_eq!(latencies.failed, 0);
    let metrics = get(server, "/metrics").body;
    let read = metrics.lines().find_map(|line| line.strip_prefix("bramble_scrub_read_bytes_total ")?.parse::<f64>().ok());
    (milliseconds(latencies.during.at(0.99)), read.unwrap() / 1e6)
}

fn measure_scrub(report: &mut Report) {
    let mut server = Server::builder().installed().start();
    fill_store(&server);
    let mut without = Vec::new();
    let mut during = Vec::new();
    for _ in 0..SCRUB_ROUNDS {
        without.push(put_latency(&mut server, "0").0);
        during.push(put_latency(&mut server, "1s"));
    }
    report.note(&format!("put p99 without a scrub: {without:.2?}"));
    report.note(&format!("put p99 during a scrub, and the MB that it read: {during:.2?}"));
    let without = median(without);
    let during = median(during.into_iter().map(|(p99, _)| p99).collect());
    report.own_row("put p99 without a scrub, ms", without, None);
    report.own_row("put p99 during a scrub, ms", during, Some(1.2 * without));
}

/// Runs the `repair` benchmark.
pub fn run() -> Missed {
    let mut report = Report::new("repair", "shared by all members");
    report.note(&format!("{KEYS} values of {VALUE_BYTES} bytes, and the package's settings apart from --scrub-interval."));
    report.note(&format!("Medians of {REPAIR_ROUNDS} repairs, and of {SCRUB_ROUNDS} rounds of {} puts a second.", FULL.rate));
    measure_repairs(&mut report);
    measure_scrub(&mut report);
    report.finish()
}
