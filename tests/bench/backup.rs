//! Compares snapshot save and restore with etcd's, at two store sizes.

use std::env::temp_dir;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use super::Missed;
use super::report::Report;
use crate::support::load::{Workload, fill};
use crate::support::measure::background::{FULL, Job, measure_job, rows};
use crate::support::measure::{Pair, Side, milliseconds};
use crate::support::process::Memory;
use crate::support::snapshot::Snapshot;
use crate::support::{Server, oracle, under_test};

const VALUE_BYTES: usize = 2000;
const ROUNDS: usize = 3;
/// The ways to save under load. tmpfs stands in for another device. etcdctl syncs the whole file at
/// its end, and Bramble's client every 4 MiB.
const JOBS: &[Job] = &[
    Job {
        name: "etcdctl to tmpfs",
        once: false,
        run: |server, _| save_in(Path::new("/dev/shm"), oracle("etcdctl"), server),
    },
    Job {
        name: "bramble to the store's disk",
        once: false,
        run: |server, _| save_in(&temp_dir(), under_test(), server),
    },
    Job {
        name: "etcdctl to the store's disk",
        once: false,
        run: |server, _| save_in(&temp_dir(), oracle("etcdctl"), server),
    },
];

/// Runs `client` directly, because a throttled save may outlast the deadline of the test helpers.
fn save_in(parent: &Path, client: PathBuf, server: &Server) {
    let dir = tempfile::tempdir_in(parent).unwrap();
    let mut save = Command::new(client);
    save.args(["snapshot", "save", "snapshot.db", "--endpoints", &server.url()])
        .current_dir(dir.path());
    let output = save.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// Runs `work`, and also returns the server's highest anonymous memory meanwhile.
pub fn with_peak_memory<T>(server: &Server, work: impl FnOnce() -> T) -> (T, u64) {
    thread::scope(|scope| {
        let (working, done) = mpsc::channel::<()>();
        let sampler = scope.spawn(move || {
            let mut peak = 0;
            while done.recv_timeout(Duration::from_millis(5)) == Err(RecvTimeoutError::Timeout) {
                peak = peak.max(Memory::of(server).anonymous);
            }
            peak
        });
        let result = work();
        drop(working);
        (result, sampler.join().unwrap())
    })
}

/// Returns the save time in seconds, the extra anonymous memory during the save in MB, the file
/// size in MB, and the restore time in seconds.
fn save_and_restore(server: &Server, side: Side) -> [f64; 4] {
    let before = Memory::of(server).anonymous;
    let started = Instant::now();
    let ((snapshot, save), peak) =
        with_peak_memory(server, || (Snapshot::of(server), started.elapsed()));
    let tool = if side == Side::Etcd { oracle("etcdutl") } else { under_test() };
    let target = Server::builder().prepare();
    let started = Instant::now();
    snapshot.restore_with(&tool, &target, &[]).success();
    let restore = started.elapsed();
    let file = std::fs::metadata(&snapshot.path).unwrap().len();
    [
        save.as_secs_f64(),
        peak.saturating_sub(before) as f64 / 1e6,
        file as f64 / 1e6,
        restore.as_secs_f64(),
    ]
}

/// The 99th percentile of put latency in milliseconds, before and during back-to-back saves, and
/// the duration of one save in seconds.
fn put_latency(server: &Server, save: &Job) -> [f64; 3] {
    let latencies = measure_job(server, &FULL, save);
    assert_eq!(latencies.failed, 0);
    [
        milliseconds(latencies.baseline.at(0.99)),
        milliseconds(latencies.during.at(0.99)),
        latencies.job.as_secs_f64(),
    ]
}

/// The sorted samples of each figure, from interleaved rounds.
fn sample<const N: usize>(
    servers: &Pair<Server>,
    measure: impl Fn(&Server, Side) -> [f64; N],
) -> [Pair<Vec<f64>>; N] {
    let mut figures = [(); N].map(|()| Pair { ours: Vec::new(), etcd: Vec::new() });
    for (_, side) in Side::interleaved(ROUNDS) {
        let server = if side == Side::Etcd { &servers.etcd } else { &servers.ours };
        for (pair, value) in figures.iter_mut().zip(measure(server, side)) {
            let samples = if side == Side::Etcd { &mut pair.etcd } else { &mut pair.ours };
            samples.push(value);
            samples.sort_by(f64::total_cmp);
        }
    }
    figures
}

/// Runs the `backup` benchmark.
pub fn run() -> Missed {
    let mut report = Report::new("backup", "shared by both servers and the snapshot files");
    report.note(&format!(
        "Medians of {ROUNDS} rounds; memory is the maximum. Values of {VALUE_BYTES} bytes. The idle saves use etcdctl."
    ));
    report.note(&format!(
        "Latency: {} puts a second during {:?} of back-to-back saves.",
        FULL.rate, FULL.duration
    ));
    let median = |figure: &Pair<Vec<f64>>| figure.map(|samples| samples[ROUNDS / 2]);
    for megabytes in [50, 500] {
        let servers = Pair::from_fn(Side::start);
        let keys = megabytes * 1_000_000 / VALUE_BYTES as u64;
        servers.map(|server| {
            fill(server.addr(), &Workload::Put { keys: rows(keys), value: VALUE_BYTES }, keys)
        });
        let [save, memory, file, restore] = sample(&servers, save_and_restore);
        report.row(
            &format!("{megabytes} MB of values: save, s"),
            median(&save),
            Some(1.5 * median(&save).etcd),
        );
        report.row(
            "  extra anonymous memory, MB",
            memory.map(|samples| samples[ROUNDS - 1]),
            Some(16.0),
        );
        report.row("  snapshot file, MB", median(&file), None);
        report.row("  restore, s", median(&restore), None);
        let mut figures = vec![("save".to_owned(), save), ("restore".to_owned(), restore)];
        // A small file hardly delays the WAL, wherever it goes.
        for job in if megabytes == 50 { &JOBS[..1] } else { JOBS } {
            let [idle, saving, seconds] = sample(&servers, |server, _| put_latency(server, job));
            report.row(
                &format!("  {}: save, s", job.name),
                median(&seconds),
                Some(1.5 * median(&seconds).etcd),
            );
            report.row("    put p99 before, ms", median(&idle), None);
            report.row("    put p99 meanwhile, ms", median(&saving), Some(median(&saving).etcd));
            figures.extend([
                (format!("{}, p99 before", job.name), idle),
                (format!("{}, p99 meanwhile", job.name), saving),
            ]);
        }
        for (name, figure) in figures {
            report.raw(
                &format!("{megabytes} MB, {name}"),
                &figure.map(|samples| format!("{samples:.2?}")),
            );
        }
    }
    report.finish()
}
