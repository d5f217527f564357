//! Compares the footprint of an idle server and its startup time with etcd's.

use std::fs::File;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use bramble::pb::etcdserverpb::RangeRequest;

use super::report::Report;
use super::{Missed, targets};
use crate::support::measure::{Figures, Pair, milliseconds, start_idle};
use crate::support::process::Memory;
use crate::support::requests::{Revision, key, put};
use crate::support::volume::on_disk;
use crate::support::wait::DEADLINE;
use crate::support::{Client, Server, oracle, under_test};

const KEYS: usize = 10_000;
const REVISIONS: i64 = 1_000_000;
const STARTS: usize = 5;

/// The footprint and startup time of a server with little data. Sizes are in bytes.
pub struct SmallStore {
    binary: u64,
    /// RSS of an empty, idle server.
    idle: u64,
    /// Disk usage of a fresh data directory.
    fresh: u64,
    /// Startup time with [`KEYS`] keys.
    start: Duration,
}

impl SmallStore {
    /// Measures a server binary.
    pub fn measure(binary: &Path) -> SmallStore {
        let mut server = start_idle(binary.to_owned());
        // Let the server finish its startup work, prepare its spares, and release the memory that
        // it needed for that.
        std::thread::sleep(Duration::from_secs(5));
        let idle = Memory::of(&server).resident;
        let fresh = on_disk(server.data_dir());
        let puts: Vec<_> = (0..KEYS)
            .map(|n| put(format!("/registry/pods/default/{n:05}"), vec![b'x'; 256]))
            .collect();
        assert!(server.client().call_all(&puts, 200).iter().all(Result::is_ok));
        let start = median_start(&mut server, KEYS as i64, false);
        SmallStore { binary: std::fs::metadata(binary).unwrap().len(), idle, fresh, start }
    }

    /// The measurements as the figures of a sample.
    pub fn figures(&self) -> Figures {
        let megabytes = |bytes: u64| bytes as f64 / 1e6;
        Figures::from([
            ("binary_mb".to_owned(), megabytes(self.binary)),
            ("idle_mb".to_owned(), megabytes(self.idle)),
            ("fresh_mb".to_owned(), megabytes(self.fresh)),
            ("start_10k_keys_ms".to_owned(), milliseconds(self.start)),
        ])
    }
}

/// The footprint and startup times of one server. Sizes are in bytes.
pub struct Footprint {
    pub small: SmallStore,
    /// Startup time with [`REVISIONS`] revisions.
    pub start_large: Duration,
    /// Startup time with [`REVISIONS`] revisions and a cold page cache.
    pub start_large_cold: Duration,
    pub memory_large: Memory,
    pub data_large: u64,
}

impl Footprint {
    /// Measures a server binary. This takes several minutes.
    pub fn measure(binary: &Path) -> Footprint {
        let small = SmallStore::measure(binary);
        let mut server = start_idle(binary.to_owned());
        load(&server);
        let start_large = median_start(&mut server, REVISIONS, false);
        let memory_large = Memory::of(&server);
        let data_large = on_disk(server.data_dir());
        let start_large_cold = median_start(&mut server, REVISIONS, true);
        Footprint { small, start_large, start_large_cold, memory_large, data_large }
    }
}

/// Stores a million keys with etcd's `benchmark` tool.
fn load(server: &Server) {
    let status = Command::new(oracle("benchmark"))
        .arg(format!("--endpoints=127.0.0.1:{}", server.ports().client))
        .args([
            "--conns=100",
            "--clients=1000",
            "put",
            "--sequential-keys",
            "--key-size=24",
            "--val-size=256",
        ])
        .args([format!("--total={REVISIONS}"), format!("--key-space-size={REVISIONS}")])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status()
        .unwrap();
    assert!(status.success(), "etcd's benchmark tool failed: {status}");
}

/// Kills and starts the server several times, and returns the median of [`start_time`].
pub fn median_start(server: &mut Server, revisions: i64, cold: bool) -> Duration {
    let mut times = [(); STARTS].map(|()| {
        server.kill();
        start_time(server, revisions, cold)
    });
    times.sort();
    times[STARTS / 2]
}

/// Starts a stopped server and returns the time to its first linearizable response. `revisions` is
/// the number of writes made so far, and `cold` evicts the data from the page cache first.
fn start_time(server: &mut Server, revisions: i64, cold: bool) -> Duration {
    if cold {
        evict(server.data_dir());
    }
    time_to_serve(server, revisions, |_| {})
}

/// Like [`start_time`] without the eviction. `on_spawned` runs as soon as the process exists.
pub fn time_to_serve(
    server: &mut Server,
    revisions: i64,
    on_spawned: impl FnOnce(&Server),
) -> Duration {
    let started = Instant::now();
    server.spawn();
    on_spawned(server);
    let response = loop {
        let request = RangeRequest { limit: 1, ..key("first?") };
        let response = Client::connect(&server.target())
            .ok()
            .and_then(|client| client.try_call(&request).ok());
        if let Some(response) = response {
            break response;
        }
        assert!(started.elapsed() < DEADLINE, "no response after {DEADLINE:?}: {}", server.log());
        std::thread::sleep(Duration::from_micros(300));
    };
    let took = started.elapsed();
    assert_eq!(response.revision(), revisions + 1, "revisions were lost");
    took
}

/// Evicts all files below `dir` from the page cache, as a power loss does.
pub fn evict(dir: &Path) {
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            evict(&path);
        } else if path.is_file() {
            let file = File::open(path).unwrap();
            file.sync_all().unwrap();
            rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed).unwrap();
        }
    }
}

/// Runs the `footprint` benchmark.
pub fn run() -> Missed {
    let both =
        Pair { ours: Footprint::measure(&under_test()), etcd: Footprint::measure(&oracle("etcd")) };
    let size = |field: fn(&Footprint) -> u64| both.map(|footprint| field(footprint) as f64 / 1e6);
    let time =
        |field: fn(&Footprint) -> Duration| both.map(|footprint| milliseconds(field(footprint)));
    let mut report = Report::new("footprint", "shared by both servers");
    report.budget("RSS, idle, MB", size(|of| of.small.idle), targets::IDLE_RSS_MB);
    report.budget(
        "fresh data directory, MB on disk",
        size(|of| of.small.fresh),
        targets::FRESH_DIRECTORY_MB,
    );
    report.budget("binary, MB", size(|of| of.small.binary), targets::BINARY_MB);
    report.budget(
        "SIGKILL to first linearizable read, 10 k keys, ms",
        time(|of| of.small.start),
        targets::RESTART_MS,
    );
    report.row(
        "SIGKILL to first linearizable read, 1 M revisions, ms",
        time(|of| of.start_large),
        Some(2_000.0),
    );
    report.row("  with a cold page cache, ms", time(|of| of.start_large_cold), None);
    report.row("RSS after that start (1 M keys), MB", size(|of| of.memory_large.resident), None);
    report.row("  anonymous memory, MB", size(|of| of.memory_large.anonymous), None);
    report.row("data directory with 1 M revisions, MB", size(|of| of.data_large), None);
    report.finish()
}
