//! The loads of the throughput benchmark, and one measurement of a load.

use super::samples::Generator;
use crate::support::Server;
use crate::support::load::stub::StubServer;
use crate::support::load::{
    Keys, LoadSpec, Puts, Session, Watchers, Watches, Workload, fill_for, thread_cpu,
};
use crate::support::measure::usage::{Usage, reset_peak};
use crate::support::measure::{Figures, etcd_benchmark};

/// A named load.
pub struct Load {
    pub name: &'static str,
    pub shape: Shape,
}

/// The kind of traffic that a load generates.
pub enum Shape {
    /// Requests of one kind.
    Calls(Workload, LoadSpec),
    /// Creates watches, then puts as fast as the server accepts.
    Events(Watches, Puts),
    /// Creates watches, then puts at a fixed rate.
    Latency(Watches, Puts),
}

/// Number of keys that the range loads read from.
const STORED: u64 = 10_000;
const LEASES: u64 = 1000;

/// Returns all loads. By default each takes etcd about five seconds; `total` overrides the number
/// of requests.
pub fn all(total: Option<u64>) -> Vec<Load> {
    let one =
        |calls| LoadSpec { connections: 1, clients: 1, total: total.unwrap_or(calls), rate: None };
    let thousand = |calls: u64| LoadSpec { connections: 100, clients: 1000, ..one(calls) };
    let keys = |spec: LoadSpec| Keys::in_order(spec.total);
    let calls = |name, workload: fn(Keys) -> Workload, keys: Keys, spec: LoadSpec| Load {
        name,
        shape: Shape::Calls(workload(keys), spec),
    };
    let put: fn(Keys) -> Workload = |keys| Workload::Put { keys, value: 256 };
    let range: fn(Keys) -> Workload =
        |keys| Workload::Range { keys, value: 256, serializable: false };
    let stored = Keys::at_random(STORED);
    let watched = Keys { size: 32, ..Keys::in_order(1) };
    let watches =
        |streams: usize| Watches { connections: streams, streams, watches: streams, keys: watched };
    let puts = |clients: usize, calls, rate| Puts {
        connections: clients.min(100),
        clients,
        total: total.unwrap_or(calls),
        rate,
        value: 32,
    };
    vec![
        calls("put-1", put, keys(one(5_000)), one(5_000)),
        calls("put-1000", put, keys(thousand(80_000)), thousand(80_000)),
        calls(
            "put-1k",
            |keys| Workload::Put { keys, value: 1024 },
            Keys::in_order(1000),
            thousand(80_000),
        ),
        calls(
            "txn-put",
            |keys| Workload::TxnPut { keys, value: 256 },
            keys(thousand(80_000)),
            thousand(80_000),
        ),
        calls("range-1", range, stored, one(10_000)),
        calls("range-1000", range, stored, thousand(120_000)),
        calls(
            "range-serializable",
            |keys| Workload::Range { keys, value: 256, serializable: true },
            stored,
            thousand(120_000),
        ),
        calls(
            "keepalive",
            |_| Workload::KeepAlive { leases: LEASES, once: true },
            stored,
            thousand(120_000),
        ),
        calls(
            "keepalive-stream",
            |_| Workload::KeepAlive { leases: LEASES, once: false },
            stored,
            thousand(200_000),
        ),
        Load {
            name: "watch-latency",
            shape: Shape::Latency(watches(10), puts(10, 500, Some(100.0))),
        },
        Load { name: "watch", shape: Shape::Events(watches(100), puts(100, 300, None)) },
    ]
}

/// Measures a server's resource usage over one load.
struct Span<'a> {
    server: &'a Server,
    before: Usage,
}

impl<'a> Span<'a> {
    fn start(server: &'a Server) -> Span<'a> {
        reset_peak(server.pid());
        Span { server, before: Usage::of(server.pid()) }
    }

    fn end(self, calls: u64, figures: &mut Figures) {
        let Usage { cpu, written, peak } = Usage::of(self.server.pid());
        let calls = calls as f64;
        figures.insert("cpu_us".into(), (cpu - self.before.cpu).as_secs_f64() * 1e6 / calls);
        figures.insert("written_kb".into(), (written - self.before.written) as f64 / 1e3 / calls);
        figures.insert("peak_mb".into(), peak as f64 / 1e6);
    }
}

impl Load {
    /// Whether the generator supports this load. etcd's tool always opens a new stream per
    /// keepalive.
    pub fn is_supported_by(&self, by: Generator) -> bool {
        by == Generator::Light || self.name != "keepalive-stream"
    }

    /// Measures the load once. The server must be fresh.
    pub fn measure(&self, by: Generator, server: &Server) -> Figures {
        match &self.shape {
            Shape::Calls(workload, spec) => {
                fill_for(server.addr(), workload);
                calls(server, by, workload, *spec)
            }
            Shape::Events(watches, puts) => events(server, by, watches, puts),
            Shape::Latency(watches, puts) => latency(server, by, watches, puts),
        }
    }
}

/// Measures a workload on a server that already holds the data it needs (see [`fill_for`]).
pub fn calls(server: &Server, by: Generator, workload: &Workload, spec: LoadSpec) -> Figures {
    let mut figures = Figures::new();
    if by == Generator::Benchmark {
        let span = Span::start(server);
        let summary = etcd_benchmark::calls(server, workload, spec);
        span.end(spec.total, &mut figures);
        record("", &summary, &mut figures);
        return figures;
    }
    let session =
        Session::open(server.addr(), workload, spec).expect("the server accepts connections");
    let span = Span::start(server);
    let outcome = session.run().expect("run the load");
    span.end(spec.total, &mut figures);
    assert!(
        outcome.failed.is_empty() && outcome.late == 0,
        "{workload:?}: {:?}, {} late",
        outcome.failed,
        outcome.late
    );
    let milliseconds = |quantile| outcome.latency.at(quantile).as_secs_f64() * 1e3;
    let own = outcome.thread_cpu.as_secs_f64() * 1e6 / spec.total as f64;
    let per_second = spec.total as f64 / outcome.took.as_secs_f64();
    figures.extend([
        ("per_second".to_owned(), per_second),
        ("p50_ms".to_owned(), milliseconds(0.5)),
        ("p99_ms".to_owned(), milliseconds(0.99)),
        ("max_ms".to_owned(), outcome.latency.max().as_secs_f64() * 1e3),
        ("client_cpu_us".to_owned(), own),
    ]);
    if !workload.keeps_stream() {
        figures.insert("ceiling_per_second".to_owned(), ceiling(workload, spec));
    }
    figures
}

/// Requests per second against a stub server: the highest rate that the generator can measure.
fn ceiling(workload: &Workload, spec: LoadSpec) -> f64 {
    let stub = StubServer::start(&vec![0; workload.min_response_len()]);
    let outcome = Session::open(stub.addr(), workload, spec)
        .and_then(Session::run)
        .expect("run the load against the stub");
    assert!(outcome.failed.is_empty(), "{:?}", outcome.failed);
    spec.total as f64 / outcome.took.as_secs_f64()
}

fn record(of: &str, summary: &etcd_benchmark::Summary, figures: &mut Figures) {
    figures.extend([
        (format!("{of}per_second"), summary.per_second),
        (format!("{of}p50_ms"), summary.p50 * 1e3),
        (format!("{of}p99_ms"), summary.p99 * 1e3),
        (format!("{of}max_ms"), summary.max * 1e3),
    ]);
}

fn events(server: &Server, by: Generator, watches: &Watches, puts: &Puts) -> Figures {
    let mut figures = Figures::new();
    let events = watches.all() * puts.total;
    if by == Generator::Benchmark {
        let span = Span::start(server);
        let [created, delivered] = etcd_benchmark::watch(server, watches, puts);
        span.end(events, &mut figures);
        record("create_", &created, &mut figures);
        figures.insert("per_second".into(), delivered.per_second);
        return figures;
    }
    let (mut watchers, created) =
        Watchers::create(server.addr(), *watches).expect("create the watches");
    let per_second = created.latency.count() as f64 / created.took.as_secs_f64();
    figures.insert("create_per_second".into(), per_second);
    figures.insert("create_p50_ms".into(), created.latency.at(0.5).as_secs_f64() * 1e3);
    figures.insert("create_p99_ms".into(), created.latency.at(0.99).as_secs_f64() * 1e3);
    deliver(server, &mut watchers, puts, events, &mut figures);
    figures
}

fn latency(server: &Server, by: Generator, watches: &Watches, puts: &Puts) -> Figures {
    let mut figures = Figures::new();
    let events = watches.all() * puts.total;
    if by == Generator::Benchmark {
        let span = Span::start(server);
        let summary = etcd_benchmark::watch_latency(server, watches, puts);
        span.end(events, &mut figures);
        record("", &summary, &mut figures);
        return figures;
    }
    let (mut watchers, _) = Watchers::create(server.addr(), *watches).expect("create the watches");
    deliver(server, &mut watchers, puts, events, &mut figures);
    figures
}

/// Runs the puts and measures the delivery of the `events` that they cause.
pub fn deliver(
    server: &Server,
    watchers: &mut Watchers,
    puts: &Puts,
    events: u64,
    figures: &mut Figures,
) {
    let span = Span::start(server);
    let before = thread_cpu();
    let delivered = watchers.deliver(server.addr(), puts).expect("deliver the events");
    let own = thread_cpu() - before;
    span.end(events, figures);
    assert_eq!(
        (delivered.events, delivered.puts.latency.count(), delivered.puts.late),
        (events, puts.total, 0),
        "{:?}",
        delivered.puts.failed
    );
    figures.extend([
        ("per_second".to_owned(), delivered.events as f64 / delivered.took.as_secs_f64()),
        ("p50_ms".to_owned(), delivered.latency.at(0.5).as_secs_f64() * 1e3),
        ("p99_ms".to_owned(), delivered.latency.at(0.99).as_secs_f64() * 1e3),
        ("client_cpu_us".to_owned(), own.as_secs_f64() * 1e6 / events as f64),
    ]);
}
