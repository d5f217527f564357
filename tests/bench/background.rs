//! Compares put latency during heavy background work with etcd's.
//!
//! The target is that the p99 latency during a job is at most twice the baseline's, or at most
//! etcd's during the same job.

use super::Missed;
use super::report::Report;
use crate::support::load::Histogram;
use crate::support::measure::background::{CONNECTIONS, FULL, Latencies, Scale, measure};
use crate::support::measure::{Pair, milliseconds};

/// Runs the `background` benchmark.
pub fn run() -> Missed {
    let mut report = Report::new("background", "shared by both servers");
    let Scale { rate, baseline, duration, .. } = FULL;
    report.note(&format!(
        "{rate} puts/s of 256 bytes on {CONNECTIONS} connections; latency counts from the scheduled send time; \
         {baseline:?} of baseline before each job, then {duration:?} or the duration of the job"
    ));
    measure(&FULL, |name, latencies| add_rows(&mut report, name, &latencies));
    report.finish()
}

/// Adds the rows for one job.
fn add_rows(report: &mut Report, name: &str, both: &Pair<Latencies>) {
    let at = |period: fn(&Latencies) -> &Histogram, quantile: f64| {
        both.map(|puts| milliseconds(period(puts).at(quantile)))
    };
    let baseline = at(|puts| &puts.baseline, 0.99);
    let during = at(|puts| &puts.during, 0.99);
    let target = (2.0 * baseline.ours).max(during.etcd);
    report.row(&format!("{name}: put p50 ms"), at(|puts| &puts.during, 0.5), None);
    report.row("  put p99 ms, baseline", baseline, None);
    report.row("  put p99 ms, during the job", during, Some(target));
    report.row("  put max ms, during the job", at(|puts| &puts.during, 1.0), None);
    report.row("  failed puts", both.map(|puts| puts.failed as f64), None);
    report.row("  duration of the job, s", both.map(|puts| puts.job.as_secs_f64()), None);
    report.raw(name, both);
}
