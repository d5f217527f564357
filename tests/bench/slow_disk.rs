//! Measures client latency while writes wait for a slow disk.
//!
//! Each server runs on a [`SlowVolume`] whose flushes take 20, 100 or 500 ms. Fifty clients put
//! continuously, so a write is always in flight. Meanwhile probes read, renew leases, send PINGs
//! and watch, each on its own connection and thread and on a fixed schedule. The "idle" rows are
//! the baseline: the same probes without the writers and without a flush delay.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use super::Missed;
use super::report::Report;
use crate::support::load::{Histogram, Keys, LoadSpec, Puts, Session, Watchers, Watches, Workload, fill};
use crate::support::measure::slow_volume::SlowVolume;
use crate::support::measure::{Pair, as_installed, env_number, milliseconds};
use crate::support::wire::{PING, Sent, Wire, frame};
use crate::support::{Server, oracle, under_test};

const FLUSH_TIMES_MS: [u64; 3] = [20, 100, 500];
/// Number of clients that put while the probes run.
const WRITERS: usize = 50;
const VALUE_BYTES: usize = 256;
const KEYS: Keys = Keys { size: 24, space: 1000, random: true };
const WATCHED: Keys = Keys { size: 32, space: 1, random: false };
const LEASES: u64 = 100;
/// Limit on outstanding probes, high enough never to be reached.
const MAX_OUTSTANDING_PROBES: usize = 10_000;

/// A server on a slow disk. The fields are in drop order.
struct Instance {
    server: Server,
    slow: SlowVolume,
}

/// The latencies of each probe.
#[derive(Default)]
struct Latencies {
    linearizable: Histogram,
    serializable: Histogram,
    keepalive: Histogram,
    ping: Histogram,
    watch: Histogram,
    event: Histogram,
    put: Histogram,
    puts_per_second: f64,
}

impl Instance {
    fn start(binary: std::path::PathBuf) -> Instance {
        let slow = SlowVolume::mount().expect("this benchmark needs root, FUSE and loop devices");
        let server = as_installed(binary).data_dir(slow.volume.path().join("data")).start();
        fill(server.addr(), &Workload::Put { keys: Keys { random: false, ..KEYS }, value: VALUE_BYTES }, KEYS.space);
        fill(server.addr(), &Workload::Grant { ttl_secs: 9_000 }, LEASES);
        Instance { server, slow }
    }

    /// Runs the probes for `length` while the writers put and each flush takes `flush`. `None`
    /// measures the idle baseline.
    fn measure(&self, flush: Option<Duration>, length: Duration) -> Latencies {
        self.slow.set_flush_time(flush.unwrap_or_default());
        let stop = AtomicBool::new(false);
        let latencies = std::thread::scope(|scope| {
            let server = &self.server;
            let stop = &stop;
            let writers = flush.map(|flush| scope.spawn(move || put_until(server, flush, stop)));
            let latencies = probe(server, length);
            stop.store(true, Ordering::Relaxed);
            let puts_per_second = writers.map_or(0.0, |writers| writers.join().expect("the writers have failed"));
            Latencies { puts_per_second, ..latencies }
        });
        self.slow.set_flush_time(Duration::ZERO);
        latencies
    }
}

/// Puts continuously until `stop` is set. Returns puts per second.
fn put_until(server: &Server, flush: Duration, stop: &AtomicBool) -> f64 {
    let started = Instant::now();
    let mut puts = 0;
    // Batches of about one second, so that `stop` is checked regularly.
    let total = (WRITERS as u128 * 1_000 / flush.as_millis().max(1)).max(2 * WRITERS as u128) as u64;
    while !stop.load(Ordering::Relaxed) {
        let spec = LoadSpec { connections: 5, clients: WRITERS, total, rate: None };
        let workload = Workload::Put { keys: KEYS, value: VALUE_BYTES };
        let outcome = Session::open(server.addr(), &workload, spec).and_then(Session::run).expect("run the puts");
        assert!(outcome.failed.is_empty(), "puts: {:?}", outcome.failed);
        puts += total;
    }
    puts as f64 / started.elapsed().as_secs_f64()
}

/// Runs all probes concurrently.
fn probe(server: &Server, length: Duration) -> Latencies {
    let paced = |workload: Workload, per_second: f64| {
        let total = (per_second * length.as_secs_f64()).ceil() as u64;
        let spec = LoadSpec { connections: 1, clients: MAX_OUTSTANDING_PROBES, total, rate: Some(per_second) };
        let outcome = Session::open(server.addr(), &workload, spec).and_then(Session::run).expect("run the probe");
        assert!(
            outcome.failed.is_empty() && outcome.late == 0,
            "{workload:?}: {} late, failed {:?}",
            outcome.late,
            outcome.failed
        );
        outcome.latency
    };
    let range = |serializable| paced(Workload::Range { keys: KEYS, value: VALUE_BYTES, serializable }, 100.0);
    std::thread::scope(|scope| {
        let linearizable = scope.spawn(|| range(false));
        let serializable = scope.spawn(|| range(true));
        let keepalive = scope.spawn(|| paced(Workload::KeepAlive { leases: LEASES, once: false }, 50.0));
        let ping = scope.spawn(|| repeated(length, || ping(server)));
        let watch = scope.spawn(|| repeated(length, || create_watch(server).1));
        let delivered = scope.spawn(|| {
            let (mut watchers, _) = create_watch(server);
            let total = (10.0 * length.as_secs_f64()).ceil() as u64;
            let puts = Puts { connections: 1, clients: MAX_OUTSTANDING_PROBES, total, rate: Some(10.0), value: VALUE_BYTES };
            watchers.deliver(server.addr(), &puts).expect("deliver the events")
        });
        let delivered = delivered.join().expect("events");
        Latencies {
            linearizable: linearizable.join().expect("linearizable reads"),
            serializable: serializable.join().expect("serializable reads"),
            keepalive: keepalive.join().expect("keepalives"),
            ping: ping.join().expect("PINGs"),
            watch: watch.join().expect("watches"),
            event: delivered.latency,
            put: delivered.puts.latency,
            puts_per_second: 0.0,
        }
    })
}

/// Calls `once` sequentially, twenty times per second, and collects the durations that it returns.
fn repeated(length: Duration, once: impl Fn() -> Duration) -> Histogram {
    let started = Instant::now();
    let mut times = Histogram::default();
    for n in 0.. {
        let next = started + Duration::from_millis(50) * n;
        if next >= started + length {
            break;
        }
        std::thread::sleep(next.saturating_duration_since(Instant::now()));
        times.add(once());
    }
    times
}

fn create_watch(server: &Server) -> (Watchers, Duration) {
    let watches = Watches { connections: 1, streams: 1, watches: 1, keys: WATCHED };
    let (watchers, created) = Watchers::create(server.addr(), watches).expect("create a watch");
    (watchers, created.latency.max())
}

/// Times one PING. Each uses a new connection, because servers disconnect clients that ping too
/// often.
fn ping(server: &Server) -> Duration {
    let mut wire = Wire::with_preface(&server.target());
    let started = Instant::now();
    assert_eq!(wire.send(&frame(PING, 0, 0, b"bramble?")), Sent::All);
    while wire.frame_of(PING).expect("a PING acknowledgement").payload != b"bramble?" {}
    started.elapsed()
}

/// Adds the rows for one flush time.
fn add_rows(report: &mut Report, when: &str, latencies: &Pair<Latencies>) {
    type Probe = (&'static str, fn(&Latencies) -> &Histogram, Option<f64>);
    let probes: [Probe; 7] = [
        ("linearizable GET", |latencies| &latencies.linearizable, Some(2.0)),
        ("serializable GET", |latencies| &latencies.serializable, Some(2.0)),
        ("HTTP/2 PING", |latencies| &latencies.ping, None),
        ("lease keepalive", |latencies| &latencies.keepalive, None),
        ("watch created", |latencies| &latencies.watch, None),
        ("put response", |latencies| &latencies.put, None),
        ("put to watch event", |latencies| &latencies.event, None),
    ];
    for (title, of, target) in probes {
        let at = |quantile: f64| latencies.map(|latencies| milliseconds(of(latencies).at(quantile)));
        report.row(&format!("{when}: {title}, p50 ms"), at(0.5), None);
        report.row(&format!("{when}: {title}, p99 ms"), at(0.99), target);
    }
    report.row(&format!("{when}: puts/s of {WRITERS} clients"), latencies.map(|latencies| latencies.puts_per_second), None);
}

/// Runs the `slow-disk` benchmark.
pub fn run() -> Missed {
    let length = Duration::from_secs_f64(env_number("LENGTH").unwrap_or(20.0));
    let ours = Instance::start(under_test());
    let etcd = Instance::start(oracle("etcd"));
    let mut report = Report::new("slow-disk", "ext4 on loop devices whose flushes are delayed, noatime, data=ordered");
    report.note(&format!("{} s per server and flush time, one server after the other", length.as_secs_f64()));
    let measure = |flush: Option<Duration>| Pair { ours: ours.measure(flush, length), etcd: etcd.measure(flush, length) };
    add_rows(&mut report, "idle", &measure(None));
    for ms in FLUSH_TIMES_MS {
        add_rows(&mut report, &format!("{ms} ms flush"), &measure(Some(Duration::from_millis(ms))));
    }
    report.finish()
}
