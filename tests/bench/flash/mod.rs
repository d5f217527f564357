//! Measures the bytes, write requests and flushes per put that reach the *block device*, including
//! the file system's journal and metadata.
//!
//! Each server has its own ext4 file system on its own loop device ([`Volume`]), whose counters are
//! read. A measurement starts right after a checkpoint (forced by a defragmentation). It ends after
//! a clean shutdown and a file system sync, so it includes every deferred write that the load
//! caused. Light loads run on both servers concurrently.

pub mod kube;
mod loads;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use bramble::pb::etcdserverpb::DefragmentRequest;

pub use loads::warm_up;

use super::report::Report;
use super::{Missed, targets};
use crate::support::measure::{Pair, env_number, env_var};
use crate::support::process::{Memory, written_by_thread};
use crate::support::server::Builder;
use crate::support::volume::{Volume, Written, on_disk};
use crate::support::{Server, oracle, under_test};

/// Size of each device. etcd's first two WAL segments alone take 128 MB.
const DEVICE_BYTES: u64 = 1 << 30;

/// The interval of an idle Bramble's checkpoints.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(3600);

/// The flag that gives each sync its own flash page.
pub const PAGED: &str = "--wal-page-size=16384";

/// Extrapolates a counter of an idle store to a day. `serving` was counted over `took`. `shutdown` was
/// counted during a clean shutdown, which writes the checkpoint that is due once an hour.
pub fn per_day(serving: u64, shutdown: u64, took: Duration) -> f64 {
    86_400.0 * (serving as f64 / took.as_secs_f64() + shutdown as f64 / took.max(CHECKPOINT_INTERVAL).as_secs_f64())
}

/// A server on its own device. The fields are in drop order.
struct Instance {
    server: Server,
    volume: Volume,
}

impl Instance {
    fn start(binary: PathBuf, configure: impl Fn(Builder) -> Builder) -> Instance {
        let volume = Volume::mount_with(DEVICE_BYTES, &mount_options()).expect("this benchmark needs root and loop devices");
        let server = configure(Server::builder().binary(binary).data_dir(volume.path().join("data"))).start();
        Instance { server, volume }
    }

    /// Brings the server to its steady state, in which it recycles WAL segments, and restarts it.
    fn warm_up(&mut self) {
        loads::warm_up(&self.server);
        self.server.terminate();
        self.server.restart();
    }

    /// Measures the wear of `load` and of the shutdown after it. `load` returns its number of
    /// requests.
    fn measure(&mut self, load: impl FnOnce(&Server) -> u64) -> Wear {
        self.server.client().call(&DefragmentRequest {});
        let before = self.volume.settle();
        let threads_before = written_by_thread(self.server.pid());
        let started = Instant::now();
        let requests = load(&self.server);
        let took = started.elapsed();
        let memory = Memory::of(&self.server);
        let mut threads = written_by_thread(self.server.pid());
        threads.retain(|name, bytes| {
            *bytes = bytes.saturating_sub(threads_before.get(name).copied().unwrap_or(0));
            *bytes > 0
        });
        let serving = self.volume.wear(before);
        let before_shutdown = self.volume.settle();
        self.server.terminate();
        let shutdown = self.volume.wear(before_shutdown);
        Wear { requests, took, memory, threads, serving, shutdown }
    }
}

/// The cost of one load.
#[derive(Clone)]
struct Wear {
    /// Number of requests that the load made.
    requests: u64,
    took: Duration,
    /// Memory at the end of the load.
    memory: Memory,
    /// Bytes written during the load, by thread name.
    threads: BTreeMap<String, u64>,
    serving: Written,
    /// Writes that the server deferred until its shutdown.
    shutdown: Written,
}

impl Wear {
    fn bytes(&self) -> f64 {
        (self.serving.bytes + self.shutdown.bytes) as f64
    }

    fn kb_per_request(&self) -> f64 {
        self.bytes() / 1e3 / self.requests as f64
    }

    fn gb_per_day(&self) -> f64 {
        per_day(self.serving.bytes, self.shutdown.bytes, self.took) / 1e9
    }

    fn flushes_per_request(&self) -> f64 {
        self.serving.flushes as f64 / self.requests as f64
    }

    fn flushes_per_minute(&self) -> f64 {
        self.serving.flushes as f64 / self.took.as_secs_f64() * 60.0
    }

    fn writes_per_request(&self) -> f64 {
        self.serving.requests as f64 / self.requests as f64
    }

    /// Lists the GB per day by writer. The last entry is the remainder that no thread accounts for.
    fn by_writer(&self) -> String {
        let rest = self.serving.bytes.saturating_sub(self.threads.values().sum());
        let threads = self.threads.iter().map(|(name, bytes)| (name.as_str(), *bytes, 0));
        let all = threads.chain([("deferred", 0, self.shutdown.bytes), ("file system", rest, 0)]);
        let describe = |(name, serving, shutdown)| format!("{name} {:.3}", per_day(serving, shutdown, self.took) / 1e9);
        all.map(describe).collect::<Vec<_>>().join(", ")
    }
}

impl std::fmt::Display for Wear {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Wear { requests, took, memory, threads, serving, shutdown } = self;
        write!(
            f,
            "{requests} requests in {:.1} s; {serving:?}; at shutdown {shutdown:?}; {memory:?}; by thread {threads:?}",
            took.as_secs_f64()
        )
    }
}

impl Pair<Instance> {
    fn start(configure: impl Fn(Builder) -> Builder) -> Pair<Instance> {
        Pair { ours: Instance::start(under_test(), &configure), etcd: Instance::start(oracle("etcd"), &configure) }
    }

    fn warm_up(&mut self) {
        self.ours.warm_up();
        self.etcd.warm_up();
    }

    /// Runs the load on both servers concurrently.
    fn measure_together(&mut self, load: impl Fn(&Server) -> u64 + Sync) -> Pair<Wear> {
        let ours = &mut self.ours;
        let etcd = &mut self.etcd;
        let load = &load;
        std::thread::scope(|scope| {
            let other = scope.spawn(|| etcd.measure(load));
            let ours = ours.measure(load);
            Pair { ours, etcd: other.join().expect("etcd's load has failed") }
        })
    }

    /// Runs the load on one server after the other.
    fn measure_in_turn(&mut self, load: impl Fn(&Server) -> u64) -> Pair<Wear> {
        Pair { ours: self.ours.measure(&load), etcd: self.etcd.measure(&load) }
    }

    fn each<T>(&self, of: impl Fn(&Instance) -> T) -> Pair<T> {
        Pair { ours: of(&self.ours), etcd: of(&self.etcd) }
    }
}

/// The footprint and the writes of servers that receive no requests.
struct Unloaded {
    fresh_bytes: Pair<f64>,
    memory: Pair<Memory>,
    written: Pair<f64>,
}

/// Measures two empty servers without any load.
fn unloaded(length: Duration) -> Unloaded {
    let mut pair = Pair::start(|builder| builder);
    let fresh_bytes = pair.each(|instance| on_disk(instance.server.data_dir()) as f64);
    pair.warm_up();
    // Exclude the one-time writes of a start, such as the checkpoint of the new term's entry.
    pair.each(|instance| instance.server.client().call(&DefragmentRequest {}));
    std::thread::sleep(Duration::from_secs(10));
    let before = pair.each(|instance| {
        instance.volume.settle();
        instance.volume.written()
    });
    std::thread::sleep(length);
    let after = pair.each(|instance| instance.volume.written_and_synced());
    let memory = pair.each(|instance| Memory::of(&instance.server));
    let written = Pair { ours: (after.ours - before.ours).bytes as f64, etcd: (after.etcd - before.etcd).bytes as f64 };
    Unloaded { fresh_bytes, memory, written }
}

/// Runs the `flash` benchmark.
pub fn run() -> Missed {
    let length = minutes();
    let mut report = Report::new(&result_name("flash"), &disk());
    report.note(&format!("MINUTES={}", length.as_secs_f64() / 60.0));
    let (puts, paged_puts, unloaded) = std::thread::scope(|scope| {
        let puts = scope.spawn(|| {
            let mut pair = Pair::start(|builder| builder);
            pair.warm_up();
            pair.measure_together(|server| loads::slow_puts(server, length))
        });
        let paged_puts = scope.spawn(|| {
            let mut instance = Instance::start(under_test(), |builder| builder.flag(PAGED));
            instance.warm_up();
            instance.measure(|server| loads::slow_puts(server, length))
        });
        let unloaded = unloaded(length);
        (puts.join().expect("slow puts"), paged_puts.join().expect("slow puts with a WAL page size"), unloaded)
    });
    let mut pair = Pair::start(|builder| builder);
    let many = {
        pair.warm_up();
        pair.measure_in_turn(|server| loads::many_puts(server, 100_000))
    };
    let lone = Pair::start(|builder| builder).measure_in_turn(|server| loads::lone_puts(server, 3_000)).map(Wear::kb_per_request);

    report.row("1 KiB put, 20 a second: kB to the device per put", puts.map(Wear::kb_per_request), Some(4.5));
    report.row("  write requests per put", puts.map(Wear::writes_per_request), None);
    report.row("  flushes per put", puts.map(Wear::flushes_per_request), None);
    let paged_puts = Pair { ours: paged_puts, etcd: puts.etcd.clone() };
    report.row("  with --wal-page-size: kB to the device per put", paged_puts.map(Wear::kb_per_request), None);
    report.row("  write requests per put", paged_puts.map(Wear::writes_per_request), None);
    report.row("1 KiB put, 1000 clients: kB to the device per put", many.map(Wear::kb_per_request), Some(2.2));
    report.row("  write requests per put", many.map(Wear::writes_per_request), None);
    report.row("  flushes per put", many.map(Wear::flushes_per_request), None);
    report.budget("  peak RSS, MB", many.map(|wear| wear.memory.peak as f64 / 1e6), targets::BUSY_RSS_MB);
    let limit = lone.etcd;
    report.row("256-byte put, one client, new store: kB per put", lone, Some(limit));
    report.row("no request at all: kB to the device", Pair::map(&unloaded.written, |bytes| bytes / 1e3), Some(0.0));
    report.budget("  RSS, MB", unloaded.memory.map(|memory| memory.resident as f64 / 1e6), targets::IDLE_RSS_MB);
    report.budget("fresh data directory, MB on disk", unloaded.fresh_bytes.map(|bytes| bytes / 1e6), targets::FRESH_DIRECTORY_MB);
    report.raw("1 KiB put, 20 a second", &puts);
    report.raw("1 KiB put, 1000 clients", &many);
    report.finish()
}

/// Adds the rows for an idle Kubernetes.
fn idle_rows(report: &mut Report, title: &str, wear: &Pair<Wear>) {
    report.row(&format!("{title}: GB to the device a day"), wear.map(Wear::gb_per_day), Some(0.7));
    report.row("  flushes a minute", wear.map(Wear::flushes_per_minute), None);
    report.budget("  RSS, MB", wear.map(|wear| wear.memory.resident as f64 / 1e6), targets::IDLE_KUBERNETES_RSS_MB);
    report.note(&format!("{title}, GB a day by writer: Bramble: {}; etcd: {}", wear.ours.by_writer(), wear.etcd.by_writer()));
}

/// The mount options from `MOUNT`. The default is `noatime`, so that reads cause no writes.
fn mount_options() -> String {
    env_var("MOUNT").unwrap_or("noatime".to_owned())
}

/// The name of the result. Each `MOUNT` value has its own result file.
fn result_name(title: &str) -> String {
    env_var("MOUNT").map_or(title.to_owned(), |options| format!("{title}-{}", options.replace(',', "-")))
}

fn disk() -> String {
    format!("ext4 on loop devices, mounted {} (defaults: data=ordered, commit=5)", mount_options())
}

/// The duration of each load, from `MINUTES` (default 10).
pub fn minutes() -> Duration {
    Duration::from_secs_f64(60.0 * env_number("MINUTES").unwrap_or(10.0))
}
