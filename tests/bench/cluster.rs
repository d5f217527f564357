//! Compares a cluster of three members with three etcd members. Only one cluster runs at a time.

use std::collections::BTreeMap;

use super::Missed;
use super::report::Report;
use super::targets::NEW_STORE_BYTES_FACTOR;
use crate::support::measure::cluster::{FULL, ROWS, Target, measure};
use crate::support::measure::{Figures, Pair, Side, env_number, median};

/// Runs the `cluster` benchmark.
pub fn run() -> Missed {
    let rounds = env_number("ROUNDS").unwrap_or(3);
    let mut measured: BTreeMap<Side, Vec<Figures>> = BTreeMap::new();
    for (_, side) in Side::interleaved(rounds) {
        measured.entry(side).or_default().push(measure(side, &FULL));
    }
    let median_of = |side: Side, name: &str| {
        let values: Vec<f64> =
            measured.get(&side)?.iter().filter_map(|figures| figures.get(name)).copied().collect();
        (!values.is_empty()).then(|| median(values))
    };
    let mut report = Report::new("cluster", "shared by all members");
    for (name, title, target) in ROWS {
        let (Some(ours), Some(etcd)) =
            (median_of(Side::Bramble, name), median_of(Side::Etcd, name))
        else {
            continue;
        };
        let pair = Pair { ours, etcd };
        match target {
            Target::Times(factor) => report.rate(title, pair, *factor),
            Target::AtMostEtcd if *name == "written" => {
                report.budget(title, pair, etcd * NEW_STORE_BYTES_FACTOR)
            }
            Target::AtMostEtcd => report.row(title, pair, Some(etcd)),
            Target::AtMost(max) => report.budget(title, pair, *max),
        }
    }
    report.note(&format!(
        "medians of {rounds} rounds; the three members share one machine's CPU and disk"
    ));
    report.finish()
}
