//! Measures the loads of the `throughput` benchmark that the performance page shows, and the
//! footprint of a small store.

use super::footprint::SmallStore;
use super::loads::{self, Load};
use super::samples::{Generator, Sample, Samples, rounds};
use super::store::{Store, interleaved};
use super::targets::{self, at_most, ratio};
use super::{Missed, table};
use crate::support::measure::{env_number, start_idle};

/// The benchmark's name.
pub const NAME: &str = "one-member";

const LOADS: &[(&str, Generator)] = &[
    ("put-1", Generator::Light),
    ("put-1000", Generator::Light),
    ("put-1000", Generator::Benchmark),
    ("put-1k", Generator::Light),
    ("range-1", Generator::Light),
    ("range-1000", Generator::Light),
    ("watch", Generator::Light),
];

/// Runs the `one-member` benchmark.
pub fn run() -> Missed {
    let total = env_number("TOTAL");
    let both = [Store::Bramble, Store::Etcd];
    let mut samples = Samples::create(NAME);
    for &(name, by) in LOADS {
        for (round, server) in interleaved(&both, rounds()) {
            let running = start_idle(server.binary());
            server.take_first_backup(&running);
            let figures = load(name, total).measure(by, &running);
            samples.add(Sample { load: name.to_owned(), by, server, round, figures });
        }
    }
    let by = Generator::Light;
    for (round, server) in interleaved(&both, rounds()) {
        let figures = SmallStore::measure(&server.binary()).figures();
        samples.add(Sample { load: table::PROCESS.to_owned(), by, server, round, figures });
    }
    samples.save(NAME);
    missed_targets(&samples)
}

/// Checks those of a single member's figures that `samples` has.
pub fn missed_targets(samples: &Samples) -> Missed {
    let process = |figure, max| {
        at_most(
            figure,
            samples.median(table::PROCESS, Generator::Light, Store::Bramble, figure),
            max,
        )
    };
    let written = |store: Store| samples.median("put-1000", Generator::Light, store, "written_kb");
    let peak = samples.sorted("put-1k", Generator::Light, Store::Bramble, "peak_mb").pop();
    let checks = [
        at_most(
            "bytes per put, times etcd's",
            ratio(written(Store::Bramble), written(Store::Etcd)),
            targets::NEW_STORE_BYTES_FACTOR,
        ),
        at_most("highest RSS with 1000 writers, MB", peak, targets::BUSY_RSS_MB),
        process("binary_mb", targets::BINARY_MB),
        process("idle_mb", targets::IDLE_RSS_MB),
        process("fresh_mb", targets::FRESH_DIRECTORY_MB),
        process("start_10k_keys_ms", targets::RESTART_MS),
    ];
    checks.into_iter().flatten().collect()
}

fn load(name: &str, total: Option<u64>) -> Load {
    // A put of the watch load causes 10,000 events.
    let total = if name == "watch" { total.map(|total| total.div_ceil(100)) } else { total };
    loads::all(total).into_iter().find(|load| load.name == name).expect("the load exists")
}
