//! Compares the rates of JSON puts and ranges over HTTP/1.1 keep-alive connections with etcd's.

use super::Missed;
use super::report::Report;
use crate::support::load::{Keys, LoadSpec, Workload, fill_for, json};
use crate::support::measure::usage::Usage;
use crate::support::measure::{Figures, Pair, Side, env_number, median, milliseconds, wanted};

/// The smallest acceptable multiple of etcd's rate.
const TARGET: f64 = 3.0;
const CONNECTIONS: usize = 100;

/// Runs the `gateway` benchmark.
pub fn run() -> Missed {
    let mut report = Report::new("gateway", "shared by both servers");
    let rounds = env_number("ROUNDS").unwrap_or(5);
    report.note(&format!("Medians of {rounds} rounds."));
    let put = Workload::Put { keys: Keys::in_order(10_000), value: 256 };
    let range = Workload::Range { keys: Keys::at_random(10_000), value: 256, serializable: false };
    for (name, workload) in [("put", put), ("range", range)].into_iter().filter(|(name, _)| wanted(name)) {
        let mut runs = Pair { ours: Vec::new(), etcd: Vec::new() };
        for (_, side) in Side::interleaved(rounds) {
            // The totals make both servers' runs last a few seconds.
            match side {
                Side::Bramble => runs.ours.push(measure(side, &workload, 60_000)),
                Side::Etcd => runs.etcd.push(measure(side, &workload, 15_000)),
            }
        }
        let of = |figure: &str| runs.map(|runs| median(runs.iter().map(|run| run[figure]).collect()));
        report.rate(&format!("JSON {name}, {CONNECTIONS} connections (/s)"), of("per_second"), TARGET);
        report.row("  p99 latency (ms)", of("p99_ms"), None);
        report.row("  server CPU per request (µs)", of("cpu_us"), None);
        report.row("  load generator's CPU per request (µs)", of("client_cpu_us"), None);
    }
    report.finish()
}

fn measure(side: Side, workload: &Workload, total: u64) -> Figures {
    let total = env_number("TOTAL").unwrap_or(total);
    let server = side.start();
    fill_for(server.addr(), workload);
    let cpu_before = Usage::of(server.pid()).cpu;
    let spec = LoadSpec { connections: CONNECTIONS, clients: CONNECTIONS, total, rate: None };
    let outcome = json::run(server.addr(), workload, spec).expect("run the load");
    assert!(outcome.failed.is_empty(), "{workload:?}: {:?}", outcome.failed);
    let cpu = Usage::of(server.pid()).cpu - cpu_before;
    [
        ("per_second", total as f64 / outcome.took.as_secs_f64()),
        ("p99_ms", milliseconds(outcome.latency.at(0.99))),
        ("cpu_us", cpu.as_secs_f64() * 1e6 / total as f64),
        ("client_cpu_us", outcome.thread_cpu.as_secs_f64() * 1e6 / total as f64),
    ]
    .map(|(name, figure)| (name.to_owned(), figure))
    .into()
}
