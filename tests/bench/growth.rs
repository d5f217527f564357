//! Measures how costs grow with the value size and with the number of clients, keys and watchers.
//!
//! The target is that no cost grows faster than etcd's. A cost *grows faster* if, from the smallest
//! to the largest step, both its factor and its absolute increase exceed etcd's. The factor alone
//! would penalise the server that starts low, and the increase alone the one that starts high.

use std::time::Duration;

use super::Missed;
use super::footprint::median_start;
use super::loads::{calls, deliver};
use super::samples::{Generator, Sample, Samples, rounds};
use super::table::show;
use crate::support::Server;
use crate::support::load::{Keys, LoadSpec, Puts, Watchers, Watches, Workload, fill, fill_for};
use crate::support::measure::{Figures, Side, wanted};
use crate::support::process::Memory;

/// A parameter that is scaled up in steps.
struct Quantity {
    name: &'static str,
    label: &'static str,
    steps: &'static [u64],
    /// The name and the title of each figure that is checked.
    costs: &'static [(&'static str, &'static str)],
    /// Measures a fresh server at one step.
    measure: fn(&mut Server, u64) -> Figures,
}

const QUANTITIES: &[Quantity] = &[
    Quantity { name: "values", label: "value size in bytes", steps: &[100, 1024, 16_384], costs: REQUEST_COSTS, measure: values },
    Quantity { name: "clients", label: "clients", steps: &[1, 10, 100, 1000], costs: REQUEST_COSTS, measure: clients },
    Quantity { name: "keys", label: "keys of 256 bytes", steps: &[10_000, 100_000, 1_000_000], costs: KEY_COSTS, measure: keys },
    Quantity { name: "watchers", label: "watchers", steps: &[1, 10, 100, 1000, 10_000], costs: WATCHER_COSTS, measure: watchers },
];

const REQUEST_COSTS: &[(&str, &str)] = &[
    ("put_cpu_us", "server CPU per put, µs"),
    ("range_cpu_us", "server CPU per range, µs"),
    ("put_us", "time per put, all clients together, µs"),
    ("range_us", "time per range, all clients together, µs"),
];

const KEY_COSTS: &[(&str, &str)] = &[
    ("put_cpu_us", "server CPU per put, µs"),
    ("range_cpu_us", "server CPU per range, µs"),
    ("put_us", "time per put, all clients together, µs"),
    ("range_us", "time per range, all clients together, µs"),
    ("memory_mb", "memory (RSS) after a start, MB"),
    ("start_ms", "SIGKILL to first linearizable read, ms"),
];

const WATCHER_COSTS: &[(&str, &str)] = &[
    ("put_cpu_us", "server CPU per put of another key, µs"),
    ("range_cpu_us", "server CPU per range, µs"),
    ("put_us", "time per put of another key, all clients, µs"),
    ("event_cpu_us", "server CPU per event, put included, µs"),
    ("event_us", "time per event, µs"),
    ("memory_mb", "memory (RSS) with the watchers, MB"),
];

/// Runs the `growth` benchmark.
pub fn run() -> Missed {
    let mut samples = Samples::create("growth");
    for quantity in QUANTITIES.iter().filter(|quantity| wanted(quantity.name)) {
        for &step in quantity.steps {
            for (round, side) in Side::interleaved(rounds()) {
                let figures = (quantity.measure)(&mut side.start(), step);
                samples.add(Sample { load: load(quantity, step), by: Generator::Light, server: side.into(), round, figures });
            }
        }
    }
    samples.save("growth");
    println!("\n| cost | quantity | Bramble | factor | etcd | factor | |\n|---|---|---:|---:|---:|---:|---|");
    for quantity in QUANTITIES {
        quantity.print(&samples);
    }
    Missed::new()
}

fn load(quantity: &Quantity, step: u64) -> String {
    format!("{}-{step}", quantity.name)
}

impl Quantity {
    /// The measured `(step, median cost)` points of one server.
    fn curve(&self, samples: &Samples, side: Side, cost: &str) -> Vec<(f64, f64)> {
        let at =
            |&step: &u64| samples.median(&load(self, step), Generator::Light, side, cost).map(|figure| (step as f64, figure));
        self.steps.iter().filter_map(at).collect()
    }

    /// Prints the growth of each cost, and marks those that grow faster than etcd's.
    fn print(&self, samples: &Samples) {
        for (cost, title) in self.costs {
            let [ours, etcd] = Side::ALL.map(|side| {
                let curve = self.curve(samples, side, cost);
                Some((curve.first()?.1, curve.last()?.1))
            });
            let (Some(ours), Some(etcd)) = (ours, etcd) else { continue };
            let factor = |(first, last): (f64, f64)| last / first;
            let increase = |(first, last): (f64, f64)| last - first;
            // A cost that decreases meets the target, however etcd's changes.
            let is_met = ours.1 <= ours.0 || factor(ours) <= factor(etcd) || increase(ours) <= increase(etcd);
            let verdict = if is_met { "met" } else { "**MISSED**" };
            let ends = |(first, last): (f64, f64)| format!("{} -> {}", show(first), show(last));
            println!(
                "| {title} | {} | {} | {:.2} | {} | {:.2} | {verdict} |",
                self.label,
                ends(ours),
                factor(ours),
                ends(etcd),
                factor(etcd)
            );
        }
    }
}

fn spec(clients: usize, total: u64) -> LoadSpec {
    LoadSpec { connections: clients.div_ceil(10), clients, total, rate: None }
}

/// Measures puts and ranges of the same keys: server CPU time and wall time per request.
fn puts_and_ranges(server: &Server, keys: Keys, value: usize, puts: LoadSpec, ranges: LoadSpec) -> Figures {
    let mut all = Figures::new();
    let ranged = Workload::Range { keys, value, serializable: false };
    for (name, workload, spec) in [("put", Workload::Put { keys, value }, puts), ("range", ranged, ranges)] {
        let figures = calls(server, Generator::Light, &workload, spec);
        all.insert(format!("{name}_cpu_us"), figures["cpu_us"]);
        all.insert(format!("{name}_us"), 1e6 / figures["per_second"]);
        all.insert(format!("{name}_p99_ms"), figures["p99_ms"]);
    }
    all
}

fn values(server: &mut Server, size: u64) -> Figures {
    let keys = Keys::at_random(1000);
    let value = size as usize;
    fill_for(server.addr(), &Workload::Range { keys, value, serializable: false });
    let divisor = 1 + size / 4096;
    puts_and_ranges(server, keys, value, spec(100, 30_000 / divisor), spec(100, 60_000 / divisor))
}

fn clients(server: &mut Server, clients: u64) -> Figures {
    let keys = Keys::at_random(1000);
    let value = 256;
    fill_for(server.addr(), &Workload::Range { keys, value, serializable: false });
    let clients = clients as usize;
    puts_and_ranges(
        server,
        keys,
        value,
        spec(clients, (clients as u64 * 3000).min(50_000)),
        spec(clients, (clients as u64 * 8000).min(80_000)),
    )
}

fn keys(server: &mut Server, count: u64) -> Figures {
    let keys = Keys::at_random(count);
    let value = 256;
    fill_for(server.addr(), &Workload::Range { keys, value, serializable: false });
    let puts = 30_000;
    let mut figures = puts_and_ranges(server, keys, value, spec(100, puts), spec(100, 60_000));
    let start = median_start(server, (count + puts) as i64, false);
    figures.insert("start_ms".into(), start.as_secs_f64() * 1e3);
    figures.insert("memory_mb".into(), idle_memory(server));
    figures
}

fn watchers(server: &mut Server, count: u64) -> Figures {
    let streams = count.min(100);
    let watched = Keys { size: 32, ..Keys::in_order(1) };
    let watches = Watches {
        connections: streams.min(10) as usize,
        streams: streams as usize,
        watches: (count / streams) as usize,
        keys: watched,
    };
    let (mut watchers, _) = Watchers::create(server.addr(), watches).expect("create the watches");
    let memory = idle_memory(server);
    let keys = Keys::at_random(1000);
    let value = 256;
    fill(server.addr(), &Workload::Put { keys: Keys { random: false, ..keys }, value }, keys.space);
    let mut figures = puts_and_ranges(server, keys, value, spec(100, 30_000), spec(100, 60_000));
    let puts = Puts { connections: 1, clients: 10, total: (1_000_000 / count).clamp(100, 5000), rate: None, value: 32 };
    let mut events = Figures::new();
    deliver(server, &mut watchers, &puts, count * puts.total, &mut events);
    figures.insert("event_cpu_us".into(), events["cpu_us"]);
    figures.insert("event_us".into(), 1e6 / events["per_second"]);
    figures.insert("memory_mb".into(), memory);
    figures
}

/// RSS in MB, after the server has had time to release unused memory.
fn idle_memory(server: &Server) -> f64 {
    std::thread::sleep(Duration::from_secs(1));
    Memory::of(server).resident as f64 / 1e6
}
