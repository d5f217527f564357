//! Compares the throughput, latency and resource usage of one member with etcd's.
//!
//! Each of the [`loads`] is generated both by etcd's `benchmark` tool and by `support::load`, which
//! is light enough not to be the bottleneck. The [`table`] is computed from the raw samples.

use super::footprint::Footprint;
use super::samples::{Generator, Sample, Samples, rounds};
use super::store::Store;
use super::{Missed, loads, one_member, table};
use crate::support::measure::{Figures, Side, env_number, milliseconds, wanted};

/// Runs the `throughput` benchmark.
pub fn run() -> Missed {
    let mut samples = Samples::create("throughput");
    for load in loads::all(env_number("TOTAL")).iter().filter(|load| wanted(load.name)) {
        for by in [Generator::Light, Generator::Benchmark]
            .into_iter()
            .filter(|by| load.is_supported_by(*by))
        {
            for (round, side) in Side::interleaved(rounds()) {
                let server = side.start();
                Store::from(side).take_first_backup(&server);
                let figures = load.measure(by, &server);
                samples.add(Sample {
                    load: load.name.to_owned(),
                    by,
                    server: side.into(),
                    round,
                    figures,
                });
            }
        }
    }
    if wanted(table::PROCESS) {
        for side in Side::ALL {
            let server = side.into();
            let figures = footprint(side);
            samples.add(Sample {
                load: table::PROCESS.to_owned(),
                by: Generator::Light,
                server,
                round: 0,
                figures,
            });
        }
    }
    samples.save("throughput");
    table::print(&samples);
    one_member::missed_targets(&samples)
}

/// Measures sizes, idle memory and startup times, as the `footprint` benchmark does.
fn footprint(side: Side) -> Figures {
    let footprint = Footprint::measure(&side.binary());
    let mut figures = footprint.small.figures();
    figures.extend([
        ("start_1m_revisions_ms".to_owned(), milliseconds(footprint.start_large)),
        ("start_1m_revisions_cold_ms".to_owned(), milliseconds(footprint.start_large_cold)),
        ("rss_1m_revisions_mb".to_owned(), footprint.memory_large.resident as f64 / 1e6),
    ]);
    figures
}
