//! Measures `bramble migrate` from etcd's data directory and from kine's SQLite file, at two sizes.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use super::Missed;
use super::report::Report;
use crate::support::kubernetes::kine::Kine;
use crate::support::measure::{Pair, env_number, median};
use crate::support::process::Memory;
use crate::support::requests::put;
use crate::support::{Client, Server, oracle, under_test};

const VALUE_BYTES: usize = 8000;
const ROUNDS: usize = 3;
/// The large source is this many times the small one.
const SCALE: usize = 10;
/// Largest accepted growth of the time per megabyte from the small source to the large one.
const MAX_SLOWDOWN: f64 = 1.5;
const MAX_EXTRA_HEAP_MB: f64 = 32.0;

/// The median time in seconds and the highest anonymous memory in MB of a command's runs.
#[derive(Clone, Copy)]
struct Cost {
    seconds: f64,
    heap: f64,
}

/// Adds one key for each number in `keys`.
fn fill(client: &Client, keys: std::ops::Range<usize>) {
    for batch in keys.collect::<Vec<_>>().chunks(500) {
        let puts: Vec<_> =
            batch.iter().map(|n| put(format!("/registry/pods/default/pod-{n:08}"), vec![b'v'; VALUE_BYTES])).collect();
        client.call_all(&puts, 16).into_iter().for_each(|result| _ = result.unwrap());
    }
}

/// Runs `tool` to create the data directory of a new server, which is returned.
fn measure(tool: &Path, args: &[&str]) -> (Cost, Server) {
    let mut seconds = Vec::new();
    let mut heap = 0;
    let mut server = None;
    for _ in 0..ROUNDS {
        let target = server.insert(Server::builder().prepare());
        let started = Instant::now();
        let mut command = Command::new(tool);
        let mut child =
            command.args(args).args(target.restore_flags()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        while child.try_wait().unwrap().is_none() {
            heap = heap.max(anonymous_bytes(child.id()).unwrap_or(0));
            std::thread::sleep(Duration::from_millis(2));
        }
        assert!(child.wait().unwrap().success(), "{command:?} failed");
        seconds.push(started.elapsed().as_secs_f64());
    }
    (Cost { seconds: median(seconds), heap: heap as f64 / 1e6 }, server.unwrap())
}

/// Returns `None` once the process has exited.
fn anonymous_bytes(pid: u32) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    Some(status.split_once("RssAnon:")?.1.split_whitespace().next()?.parse::<u64>().ok()? * 1024)
}

/// Adds the rows for one source, and returns the time in seconds.
fn report_source(report: &mut Report, title: &str, from: &Path, reference: Cost) -> f64 {
    let (cost, mut server) = measure(&under_test(), &["migrate", "--from", from.to_str().unwrap()]);
    server.restart();
    let index = Memory::of(&server).anonymous.saturating_sub(Memory::of(&Server::start()).anonymous) as f64 / 1e6;
    report.row(&format!("{title}: time, s"), Pair { ours: cost.seconds, etcd: reference.seconds }, None);
    let limit = (index + MAX_EXTRA_HEAP_MB).floor();
    report.row("  peak anonymous memory, MB", Pair { ours: cost.heap, etcd: reference.heap }, Some(limit));
    cost.seconds
}

/// Runs the `migrate` benchmark.
pub fn run() -> Missed {
    let mut report = Report::new("migrate", "shared by the sources and the results");
    report.note(&format!(
        "Medians of {ROUNDS} rounds; memory is the maximum. Values of {VALUE_BYTES} bytes. Both sources were killed."
    ));
    report.note("The etcd column is `etcdutl snapshot restore` of etcd's db file, which copies it without converting.");
    report.note(&format!("The memory target is {MAX_EXTRA_HEAP_MB} MB above the key index of a server on the result."));
    let small = env_number("MEGABYTES").unwrap_or(50);
    let mut etcd = Server::builder().binary(oracle("etcd")).start();
    let mut kine = Kine::start();
    let mut keys = 0;
    let seconds = [small, small * SCALE].map(|megabytes| {
        if keys > 0 {
            etcd.restart();
            kine.restart();
        }
        let added = keys..megabytes * 1_000_000 / VALUE_BYTES;
        keys = added.end;
        [etcd.client(), kine.client()].iter().for_each(|client| fill(client, added.clone()));
        etcd.kill();
        kine.kill();
        let db = etcd.data_dir().join("member/snap/db");
        let (reference, _) = measure(&oracle("etcdutl"), &["snapshot", "restore", db.to_str().unwrap(), "--skip-hash-check"]);
        [
            report_source(&mut report, &format!("{megabytes} MB of values in etcd's directory"), etcd.data_dir(), reference),
            report_source(&mut report, &format!("{megabytes} MB of values in SQLite"), &kine.database(), reference),
            reference.seconds,
        ]
    });
    for (source, name) in ["etcd's directory", "SQLite"].iter().enumerate() {
        let growth = |source: usize| seconds[1][source] / seconds[0][source];
        let figures = Pair { ours: growth(source), etcd: growth(2) };
        report.row(&format!("{name}: time factor for {SCALE} times the data"), figures, Some(SCALE as f64 * MAX_SLOWDOWN));
    }
    report.finish()
}
