//! Measures the CPU time and the peak memory of every feature, each beside a peer: etcd, one of its
//! tools, or a program that does a part of the same work.
//!
//! ```text
//! input.rs     generates the objects of each shape
//! fixture.rs   the servers and the files that the rows share
//! meter.rs     measures servers and commands
//! grpc.rs, gateway.rs, client.rs, registry.rs, offline.rs, volumes.rs   the rows
//! table.rs     formats the results
//! ```
//!
//! `SHAPES` lists shapes, and `ROWS` parts of the rows' names, both separated by commas. `SEED`
//! (default 1) selects the input. Both servers have their default flags, so Bramble takes no backups.
//!
//! Each row checks its result. One that fails is reported as a missed target, and the others go on.
//! The rows need GNU time, gzip, age, sqlite3 and restic, and that of the volumes needs root.

mod client;
mod fixture;
mod gateway;
mod grpc;
mod input;
mod meter;
mod offline;
mod registry;
pub mod table;
mod volumes;

use std::panic::{AssertUnwindSafe, catch_unwind};

use self::fixture::Fixture;
use self::input::{Input, Shape};
use super::Missed;
use super::samples::{Generator, Sample, Samples, rounds};
use super::targets::{self, at_most, ratio};
use crate::support::measure::{Figures, Side, env_number, env_var};

/// The benchmark's name.
pub const NAME: &str = "features";

/// The names of the figures. Every row has the first two.
const CPU: &str = "cpu_s";
const PEAK: &str = "peak_mb";
const WALL: &str = "wall_s";
const READ: &str = "read_factor";
const WRITTEN: &str = "written_mb";

/// One feature, through one interface.
struct Row {
    name: &'static str,
    /// What `measure` runs for [`Side::Etcd`].
    peer: &'static str,
    measure: fn(&Fixture, Side) -> Figures,
    /// A figure, and the most that it may be as a multiple of the peer's, with a large shape.
    limit: Option<(&'static str, f64)>,
}

impl Row {
    const fn new(
        name: &'static str,
        peer: &'static str,
        measure: fn(&Fixture, Side) -> Figures,
    ) -> Row {
        Row { name, peer, measure, limit: None }
    }

    const fn at_most(self, figure: &'static str, factor: f64) -> Row {
        Row { limit: Some((figure, factor)), ..self }
    }
}

fn rows() -> impl Iterator<Item = &'static Row> {
    [grpc::ROWS, gateway::ROWS, client::ROWS, registry::ROWS, offline::ROWS, volumes::ROWS]
        .into_iter()
        .flatten()
}

/// Runs the `features` benchmark.
pub fn run() -> Missed {
    let seed = env_number("SEED").unwrap_or(1);
    let mut samples = Samples::create(NAME);
    let mut missed = Missed::new();
    for shape in Shape::ALL.into_iter().filter(|shape| is_selected("SHAPES", shape.name())) {
        missed.extend(measure(&Input::generate(shape, seed), &mut samples));
    }
    println!("\n{}", table::format(&samples));
    if missed.is_empty() {
        samples.save(NAME);
    }
    missed.extend(missed_targets(&samples));
    missed
}

/// Whether `variable` is unset, or lists a part of `name`.
fn is_selected(variable: &str, name: &str) -> bool {
    env_var(variable).is_none_or(|list| list.split(',').any(|part| name.contains(part)))
}

/// Measures the selected rows, and returns those that failed.
fn measure(input: &Input, samples: &mut Samples) -> Missed {
    let mut failed = Missed::new();
    let mut fixture = Fixture::new(input);
    for row in rows().filter(|row| is_selected("ROWS", row.name)) {
        let load = load(row.name, input.shape);
        for (round, side) in Side::interleaved(rounds()) {
            let Ok(figures) = catch_unwind(AssertUnwindSafe(|| (row.measure)(&fixture, side)))
            else {
                let program = if side == Side::Bramble { "Bramble" } else { row.peer };
                failed.push(format!("{load}: failed with {program}"));
                // The row may have left a shared server dead or busy.
                fixture = Fixture::new(input);
                break;
            };
            let load = load.clone();
            samples.add(Sample { load, by: Generator::Light, server: side.into(), round, figures });
        }
    }
    failed
}

/// The name under which a row's samples are stored.
fn load(row: &str, shape: Shape) -> String {
    format!("{row} ({})", shape.name())
}

fn median(samples: &Samples, row: &str, shape: Shape, side: Side, figure: &str) -> Option<f64> {
    samples.median(&load(row, shape), Generator::Light, side, figure)
}

fn missed_targets(samples: &Samples) -> Missed {
    let mut missed = Missed::new();
    for shape in [Shape::Large, Shape::Many] {
        for row in rows() {
            let Some((figure, factor)) = row.limit else { continue };
            let [ours, peer] = Side::ALL.map(|side| median(samples, row.name, shape, side, figure));
            let title = format!("{}: {figure}, times the peer's", load(row.name, shape));
            missed.extend(at_most(&title, ratio(ours, peer), factor));
        }
        let peak = |row| median(samples, row, shape, Side::Bramble, PEAK);
        missed.extend(at_most(
            &format!("{}: {PEAK}, times a plain get's", load(client::GET_JSON, shape)),
            ratio(peak(client::GET_JSON), peak(client::GET)),
            targets::JSON_MEMORY_FACTOR,
        ));
    }
    missed
}
