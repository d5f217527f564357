//! Prints the throughput table: first the single-node targets, then every measured figure.

use super::samples::{Generator, Samples};
use super::targets;
use crate::support::measure::Side;

/// The bound on a figure.
#[derive(Clone, Copy)]
enum Bound {
    /// At least this multiple of etcd's figure.
    Times(f64),
    /// At most this value, in the figure's unit.
    AtMost(f64),
}

/// A performance target: a bound on one figure of one load.
struct Target {
    title: &'static str,
    bound: Bound,
    load: &'static str,
    by: Generator,
    figure: &'static str,
}

const fn target(
    title: &'static str,
    bound: Bound,
    load: &'static str,
    by: Generator,
    figure: &'static str,
) -> Target {
    Target { title, bound, load, by, figure }
}

/// The load name under which the footprint figures are stored.
pub const PROCESS: &str = "process";

const TARGETS: &[Target] = {
    use Bound::{AtMost, Times};
    use Generator::{Benchmark, Light};
    &[
        target("put, 1 client", Times(1.5), "put-1", Benchmark, "per_second"),
        target("put, 1 client", Times(1.5), "put-1", Light, "per_second"),
        target("put, 1000 clients", Times(2.0), "put-1000", Benchmark, "per_second"),
        target("put, 1000 clients", Times(4.0), "put-1000", Light, "per_second"),
        target("txn-put, 1000 clients", Times(2.0), "txn-put", Benchmark, "per_second"),
        target("txn-put, 1000 clients", Times(4.0), "txn-put", Light, "per_second"),
        target("server CPU per put", AtMost(10.0), "put-1000", Benchmark, "cpu_us"),
        target("server CPU per put", AtMost(10.0), "put-1000", Light, "cpu_us"),
        target("server CPU per txn-put", AtMost(10.0), "txn-put", Light, "cpu_us"),
        target(
            "peak RSS under 1000-client put, 256 B",
            AtMost(targets::BUSY_RSS_MB),
            "put-1000",
            Benchmark,
            "peak_mb",
        ),
        target(
            "peak RSS under 1000-client put, 256 B",
            AtMost(targets::BUSY_RSS_MB),
            "put-1000",
            Light,
            "peak_mb",
        ),
        target(
            "peak RSS under 1000-client put, 1 KiB",
            AtMost(targets::BUSY_RSS_MB),
            "put-1k",
            Light,
            "peak_mb",
        ),
        target("written by the process per 1 KiB put", AtMost(2.2), "put-1k", Light, "written_kb"),
        target("linearizable range, 1 client", Times(1.5), "range-1", Benchmark, "per_second"),
        target("linearizable range, 1 client", Times(1.5), "range-1", Light, "per_second"),
        target(
            "linearizable range, 1000 clients",
            Times(1.5),
            "range-1000",
            Benchmark,
            "per_second",
        ),
        target("linearizable range, 1000 clients", Times(4.0), "range-1000", Light, "per_second"),
        target("server CPU per linearizable range", AtMost(6.0), "range-1000", Benchmark, "cpu_us"),
        target("server CPU per linearizable range", AtMost(6.0), "range-1000", Light, "cpu_us"),
        target("lease keepalive", Times(1.5), "keepalive", Benchmark, "per_second"),
        target("lease keepalive", Times(1.5), "keepalive", Light, "per_second"),
        target(
            "lease keepalive, long-lived streams",
            Times(1.5),
            "keepalive-stream",
            Light,
            "per_second",
        ),
        target("server CPU per keepalive", AtMost(6.0), "keepalive", Light, "cpu_us"),
        target(
            "server CPU per keepalive, long-lived streams",
            AtMost(6.0),
            "keepalive-stream",
            Light,
            "cpu_us",
        ),
        target("watch: create p99", AtMost(2.0), "watch", Benchmark, "create_p99_ms"),
        target("watch: create p99", AtMost(2.0), "watch", Light, "create_p99_ms"),
        target("watch: events delivered", Times(1.5), "watch", Benchmark, "per_second"),
        target("watch: events delivered", Times(1.5), "watch", Light, "per_second"),
        target(
            "SIGKILL to first linearizable read, 10 k keys",
            AtMost(targets::RESTART_MS),
            PROCESS,
            Light,
            "start_10k_keys_ms",
        ),
        target(
            "SIGKILL to first linearizable read, 1 M revisions",
            AtMost(2000.0),
            PROCESS,
            Light,
            "start_1m_revisions_ms",
        ),
        target("RSS, idle", AtMost(targets::IDLE_RSS_MB), PROCESS, Light, "idle_mb"),
        target(
            "fresh data directory",
            AtMost(targets::FRESH_DIRECTORY_MB),
            PROCESS,
            Light,
            "fresh_mb",
        ),
        target("binary", AtMost(targets::BINARY_MB), PROCESS, Light, "binary_mb"),
    ]
};

/// Targets that other commands measure.
const ELSEWHERE: &[(&str, &str)] =
    &[("device writes per day", "wear"), ("memory under an idle Kubernetes control plane", "wear")];

/// The figures printed for each load, and whether higher is better.
const SHOWN: &[(&str, bool)] = &[
    ("per_second", true),
    ("p50_ms", false),
    ("p99_ms", false),
    ("cpu_us", false),
    ("client_cpu_us", false),
    ("peak_mb", false),
    ("written_kb", false),
    ("create_per_second", true),
    ("create_p99_ms", false),
    ("ceiling_per_second", true),
];

/// Prints the table.
pub fn print(samples: &Samples) {
    let field = |name: &str| samples.machine.get(name).map_or("unknown", String::as_str);
    println!(
        "\n{}, {}, {}, disk {}",
        field("cpu"),
        field("memory"),
        field("kernel"),
        field("disk")
    );
    println!(
        "{} at {}, {}; {}; medians of {} rounds",
        field("bramble"),
        field("commit"),
        field("etcd"),
        field("date"),
        samples.rounds()
    );
    println!();
    row("", "generator", "target", "Bramble", "etcd", "ratio", "");
    row("---", "---", "---", "---:", "---:", "---:", "---");
    for target in TARGETS {
        target.print(samples);
    }
    ELSEWHERE
        .iter()
        .for_each(|(title, benchmark)| row(title, benchmark, "", "", "", "", "measured elsewhere"));
    for (load, by) in samples.loads().into_iter().filter(|(load, _)| *load != PROCESS) {
        for &(figure, more_is_better) in SHOWN {
            let [ours, etcd] = Side::ALL.map(|side| samples.median(load, by, side, figure));
            if let (Some(ours), Some(etcd)) = (ours, etcd) {
                let better = if more_is_better { ours / etcd } else { etcd / ours };
                let ratio = if figure.starts_with("c") && figure.contains("client")
                    || figure.starts_with("ceiling")
                {
                    String::new()
                } else {
                    times(better)
                };
                row(
                    &format!("{load}: {figure}"),
                    name(by),
                    "",
                    &show(ours),
                    &show(etcd),
                    &ratio,
                    "",
                );
            }
        }
    }
}

impl Target {
    /// Prints the target's row, if it was measured.
    fn print(&self, samples: &Samples) {
        let [Some(ours), Some(etcd)] =
            Side::ALL.map(|side| samples.median(self.load, self.by, side, self.figure))
        else {
            return;
        };
        let (_, unit) = self.figure.rsplit_once('_').unwrap_or(("", self.figure));
        let unit = match unit {
            "second" => "/s",
            "us" => " µs",
            "ms" => " ms",
            "mb" => " MB",
            _ => " KB",
        };
        let (bound, ratio, met) = match self.bound {
            Bound::Times(times) => (format!(">= {times}x"), ours / etcd, ours / etcd >= times),
            Bound::AtMost(max) => (format!("<= {}{unit}", show(max)), etcd / ours, ours <= max),
        };
        let [ours, etcd] = [ours, etcd].map(|figure| format!("{}{unit}", show(figure)));
        row(
            self.title,
            name(self.by),
            &bound,
            &ours,
            &etcd,
            &times(ratio),
            if met { "met" } else { "**MISSED**" },
        );
    }
}

fn name(by: Generator) -> &'static str {
    match by {
        Generator::Light => "light",
        Generator::Benchmark => "benchmark",
        Generator::Kube => "kube-client",
    }
}

fn times(ratio: f64) -> String {
    format!("{ratio:.2}x")
}

/// Formats a figure with about three significant digits, or as an integer with thousands
/// separators.
pub fn show(figure: f64) -> String {
    match figure.abs() {
        1000.0.. => {
            let digits = format!("{figure:.0}");
            let (head, tail) = digits.split_at(digits.len() - 3);
            let (millions, thousands) = head.split_at(head.len().saturating_sub(3));
            if millions.is_empty() {
                format!("{thousands},{tail}")
            } else {
                format!("{millions},{thousands},{tail}")
            }
        }
        100.0.. => format!("{figure:.0}"),
        10.0.. => format!("{figure:.1}"),
        0.0 => "0".to_owned(),
        ..0.1 => format!("{figure:.3}"),
        _ => format!("{figure:.2}"),
    }
}

fn row(title: &str, by: &str, bound: &str, ours: &str, etcd: &str, ratio: &str, met: &str) {
    println!(
        "| {title:<50} | {by:<16} | {bound:>10} | {ours:>11} | {etcd:>11} | {ratio:>8} | {met} |"
    );
}
