//! The measurements of the `background` benchmark: put latency while the server does heavy
//! background work.
//!
//! The puts are open-loop: they are sent at a fixed rate, and latency counts from the scheduled
//! send time. [`Scale::rate`] is about a sixth of etcd's maximum on two cores and a fifteenth of
//! Bramble's, so the puts wait for the background work and not for each other. Each job is measured
//! separately, after a baseline period, first on etcd and then on Bramble. Both servers run
//! throughout, on the same disk.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use bramble::pb::etcdserverpb::{CompactionRequest, DefragmentRequest, RangeRequest};
use prost::Message;

use super::{Pair, Side, milliseconds, wanted};
use crate::support::Server;
use crate::support::load::{Histogram, History, Keys, LoadSpec, Paced, Session, Workload, fill};
use crate::support::process::Memory;
use crate::support::requests::{Unary, range};

/// The size of a run.
pub struct Scale {
    /// Puts per second.
    pub rate: f64,
    /// Length of the baseline period before each job.
    pub baseline: Duration,
    /// Minimum length of the period that is measured from the start of a job.
    pub duration: Duration,
    /// Revisions removed by each of the two compactions.
    revisions: u64,
    /// Number of stored rows of [`ROW_BYTES`] (`rows`), and how many of them one range reads
    /// (`ranged`).
    rows: u64,
    ranged: u64,
    /// Large puts per second, which trigger checkpoints.
    large: f64,
}

/// The size of the benchmark. The smoke test uses `SMOKE`.
pub const FULL: Scale = Scale {
    rate: 2_000.0,
    baseline: Duration::from_secs(5),
    duration: Duration::from_secs(10),
    revisions: 1_000_000,
    rows: 130_000,
    ranged: 25_000,
    large: 64.0,
};

const SMOKE: Scale = Scale {
    rate: 200.0,
    baseline: Duration::from_millis(300),
    duration: Duration::from_millis(700),
    revisions: 5_000,
    rows: 1_000,
    ranged: 500,
    large: 20.0,
};

/// Connections of the measured puts: about the number of writers in a small control plane.
pub const CONNECTIONS: usize = 4;
/// Limit on outstanding puts. It exceeds the backlog of a server that stalls for several seconds.
const MAX_OUTSTANDING: usize = 40_000;
const STEADY: Workload =
    Workload::Put { keys: Keys { size: 24, space: 1_000, random: true }, value: 256 };

/// Builds the history: each transaction updates 100 of 10,000 keys.
const HISTORY: Workload = Workload::TxnPuts {
    keys: Keys { size: 32, space: 10_000, random: false },
    value: 64,
    puts: PUTS_PER_TXN,
};
const PUTS_PER_TXN: u64 = 100;

/// Value size of the rows that the ranges read.
const ROW_BYTES: usize = 4096;
const READERS: usize = 4;
const LARGE_BYTES: usize = 64 << 10;

/// The keys of `space` stored rows.
pub fn rows(space: u64) -> Keys {
    Keys { size: 40, space, random: false }
}

/// A background job.
pub struct Job {
    pub name: &'static str,
    /// If false, the job is repeated for [`Scale::duration`].
    pub once: bool,
    pub run: fn(&Server, &Scale),
}

/// The data that some jobs need, and those jobs in order.
struct Scenario {
    prepare: fn(&Server, &Scale),
    jobs: &'static [Job],
}

const SCENARIOS: &[Scenario] = &[
    Scenario {
        prepare: |server, scale| {
            fill(
                server.addr(),
                &Workload::Put { keys: rows(scale.rows), value: ROW_BYTES },
                scale.rows,
            )
        },
        jobs: &[
            Job { name: "checkpoints of large values", once: false, run: put_large_values },
            Job {
                name: "range of 100 MB, one reader",
                once: false,
                run: |server, scale| large_range(server, scale, 1),
            },
            Job {
                name: "range of 100 MB, four readers",
                once: false,
                run: |server, scale| large_range(server, scale, READERS),
            },
            Job { name: "defragmentation of 500 MB", once: true, run: defragment },
        ],
    },
    Scenario {
        prepare: |server, scale| fill(server.addr(), &HISTORY, 2 * scale.revisions / PUTS_PER_TXN),
        jobs: &[
            Job { name: "watch of 1 M events of history", once: false, run: watch_history },
            Job {
                name: "compaction of 1 M revisions",
                once: true,
                run: |server, scale| compact(server, scale.revisions, false),
            },
            Job {
                name: "compaction of 1 M revisions, physical",
                once: true,
                run: |server, scale| compact(server, 2 * scale.revisions, true),
            },
        ],
    },
];

fn put_large_values(server: &Server, scale: &Scale) {
    let workload =
        Workload::Put { keys: Keys { size: 48, space: 100, random: false }, value: LARGE_BYTES };
    let total = (scale.large * scale.duration.as_secs_f64()).ceil() as u64;
    let spec = LoadSpec { connections: 1, clients: total as usize, total, rate: Some(scale.large) };
    call(server, &workload, spec);
}

fn large_range(server: &Server, scale: &Scale, readers: usize) {
    let all = rows(scale.rows);
    let request = range(all.name(0), all.name(scale.ranged));
    let workload = Workload::Raw { path: RangeRequest::PATH, message: request.encode_to_vec() };
    call(
        server,
        &workload,
        LoadSpec { connections: readers, clients: readers, total: readers as u64, rate: None },
    );
}

fn defragment(server: &Server, _: &Scale) {
    server.client().call(&DefragmentRequest {});
}

fn watch_history(server: &Server, scale: &Scale) {
    History::read(server.addr(), 2, scale.revisions).expect("watch the history");
}

fn compact(server: &Server, revisions: u64, physical: bool) {
    server
        .client()
        .call(&CompactionRequest { revision: (revisions / PUTS_PER_TXN) as i64, physical });
}

fn call(server: &Server, workload: &Workload, spec: LoadSpec) {
    let outcome =
        Session::open(server.addr(), workload, spec).and_then(Session::run).expect("run the load");
    assert!(outcome.failed.is_empty(), "{:?}", outcome.failed);
}

/// Put latencies before and during one job.
pub struct Latencies {
    pub baseline: Histogram,
    pub during: Histogram,
    /// Number of failed puts.
    pub failed: usize,
    /// Mean duration of one run of the job.
    pub job: Duration,
    /// Number of runs of the job.
    runs: u32,
    memory: Memory,
}

impl fmt::Display for Latencies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Latencies { baseline, during, failed, job, runs, memory } = self;
        write!(f, "{runs} runs of {job:.2?} each; {failed} puts failed; {memory:?}")?;
        for (when, puts) in [("baseline", baseline), ("during", during)] {
            write!(f, "; {when}: {} puts", puts.count())?;
            for quantile in [0.5, 0.9, 0.99, 0.999, 1.0] {
                write!(f, ", p{} {:.2} ms", quantile * 100.0, milliseconds(puts.at(quantile)))?;
            }
        }
        Ok(())
    }
}

/// Puts continuously, and runs the job after the baseline period.
pub fn measure_job(server: &Server, scale: &Scale, job: &Job) -> Latencies {
    let spec = LoadSpec {
        connections: CONNECTIONS,
        clients: MAX_OUTSTANDING,
        total: u64::MAX,
        rate: Some(scale.rate),
    };
    let stop = Arc::new(AtomicBool::new(false));
    let steady =
        Session::open(server.addr(), &STEADY, spec).expect("the server accepts connections");
    thread::scope(|scope| {
        let puts = scope.spawn({
            let stop = stop.clone();
            move || steady.run_until(stop).expect("run the puts")
        });
        // Exclude the first puts, which pay for connection setup.
        thread::sleep(scale.baseline / 5);
        let baseline = Instant::now();
        thread::sleep(scale.baseline);
        let started = Instant::now();
        let mut runs = 0;
        while runs == 0 || !job.once && started.elapsed() < scale.duration {
            (job.run)(server, scale);
            runs += 1;
        }
        let took = started.elapsed();
        // Work that the server continues after its response counts as part of the job.
        thread::sleep(scale.duration.saturating_sub(took));
        let ended = Instant::now();
        stop.store(true, Ordering::Relaxed);
        let puts = puts.join().expect("the puts have failed").paced;
        let between = |from: Instant, to: Instant| {
            puts.iter().filter(move |put| (from..to).contains(&put.due))
        };
        let latencies = |puts: &mut dyn Iterator<Item = &Paced>| {
            let mut latencies = Histogram::default();
            puts.for_each(|put| latencies.add(put.took));
            latencies
        };
        Latencies {
            baseline: latencies(&mut between(baseline, started)),
            during: latencies(&mut between(started, ended)),
            failed: puts.iter().filter(|put| put.failed).count(),
            job: took / runs,
            runs,
            memory: Memory::of(server),
        }
    })
}

/// Measures each job that `LOADS` selects on both servers, and passes the result to `each`.
pub fn measure(scale: &Scale, mut each: impl FnMut(&'static str, Pair<Latencies>)) {
    for Scenario { prepare, jobs } in SCENARIOS {
        let jobs: Vec<_> = jobs.iter().filter(|job| wanted(job.name)).collect();
        if jobs.is_empty() {
            continue;
        }
        let servers = Pair::from_fn(Side::start);
        servers.map(|server| prepare(server, scale));
        for job in jobs {
            let etcd = measure_job(&servers.etcd, scale, job);
            each(job.name, Pair { ours: measure_job(&servers.ours, scale, job), etcd });
        }
    }
}

#[test]
fn puts_succeed_during_every_job() {
    let mut jobs = 0;
    measure(&SMOKE, |name, latencies| {
        jobs += 1;
        for latencies in [&latencies.ours, &latencies.etcd] {
            assert_eq!(latencies.failed, 0, "{name}: {latencies}");
            assert!(
                latencies.baseline.count() > 0
                    && latencies.during.count() > 0
                    && latencies.runs > 0,
                "{name}: {latencies}"
            );
        }
    });
    assert_eq!(jobs, SCENARIOS.iter().map(|scenario| scenario.jobs.len()).sum::<usize>());
}
