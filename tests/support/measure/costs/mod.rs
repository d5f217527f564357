//! Counts the cost of a request: instructions, system calls, and bytes written to the WAL and to
//! clients. Unlike times, counts are repeatable on a busy machine, so they can have limits.
//!
//! The static release binary runs under valgrind's callgrind. Each load runs twice, with few and
//! with many requests, and the difference is divided by the number of additional requests. Startup,
//! shutdown and preparation cancel out, but a put includes its share of the checkpoint written at
//! shutdown.
//!
//! The tests in `robustness::costs` enforce the limits. The `costs` benchmark prints the counts and
//! their spread, and the `profile` benchmark attributes instructions to functions.

pub mod callgrind;
pub mod load;
pub mod run;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use load::Shape;
use run::{Counts, has_valgrind, run};

/// The limits of one load. Each pair is a reference measurement and the limit, per request.
pub struct Limit {
    name: &'static str,
    instructions: [f64; 2],
    /// System calls.
    calls: [f64; 2],
    /// Bytes written to the WAL.
    logged: [f64; 2],
    /// Bytes written to sockets.
    sent: [f64; 2],
}

const fn limit(
    name: &'static str,
    instructions: [f64; 2],
    calls: [f64; 2],
    logged: [f64; 2],
    sent: [f64; 2],
) -> Limit {
    Limit { name, instructions, calls, logged, sent }
}

/// The limits for the loads that [`load::all`] describes.
///
/// Instruction counts repeat within 1%, or within 3% with a single client, so their limits allow
/// about 10% more. Keepalives depend on thread scheduling: one client measured 8,600 or 12,800, and
/// a hundred streams 4,900, or up to 5,700 on a busy machine. System calls that a batch shares vary
/// for the same reason, so their limits allow at least twice as many.
///
/// The references are those of the static x86-64 binary on an AMD EPYC. The instruction limits of
/// `txn-100` and `event` are 3% above the counts of the first release's glibc build.
#[rustfmt::skip]
const LIMITS: &[Limit] = &[
    //     load                instructions          calls         logged          sent
    limit("put-1",             [40_400.0, 43_500.0], [13.3, 14.5], [512.0, 530.0], [63.0, 70.0]),
    limit("put-1-packed",      [34_770.0, 36_900.0], [13.3, 14.5], [512.0, 520.0], [63.0, 70.0]),
    limit("put-100",           [21_970.0, 23_500.0], [0.3, 1.2],   [328.0, 370.0], [63.0, 70.0]),
    limit("txn-100",           [25_500.0, 26_750.0], [0.4, 1.2],   [336.0, 380.0], [73.5, 81.0]),
    limit("range-1",           [13_800.0, 15_200.0], [3.0, 4.0],   [0.0, 2.0],     [360.5, 380.0]),
    limit("range-100",         [11_630.0, 12_800.0], [0.1, 0.3],   [0.0, 2.0],     [360.5, 380.0]),
    limit("serializable-100",  [11_750.0, 12_900.0], [0.1, 0.3],   [0.0, 2.0],     [360.5, 380.0]),
    limit("row",               [620.0, 700.0],       [0.04, 0.1],  [0.0, 0.1],     [295.9, 300.0]),
    limit("keepalive-1",       [8_810.0, 14_000.0],  [3.0, 4.0],   [0.0, 2.0],     [45.5, 53.0]),
    limit("keepalive-100",     [4_720.0, 6_100.0],   [0.1, 0.4],   [0.0, 2.0],     [46.0, 53.0]),
    limit("event",             [3_370.0, 3_900.0],   [0.21, 0.5],  [5.1, 6.0],     [124.0, 135.0]),
];

/// The cost of one request of a load.
#[derive(Clone, Debug)]
pub struct Cost {
    instructions: f64,
    by_name: BTreeMap<String, f64>,
    logged: f64,
    sent: f64,
}

impl Cost {
    /// Measures the cost once.
    pub fn of(shape: &Shape, binary: &Path) -> Cost {
        let dir = tempfile::tempdir().unwrap();
        let [few, many] =
            shape.runs().map(|requests| run(binary, shape, requests, &dir.path().join("profile")));
        Cost::between(shape, &few, &many)
    }

    fn between(shape: &Shape, few: &Counts, many: &Counts) -> Cost {
        let one = |few: u64, many: u64| (many as f64 - few as f64) / shape.extra_units();
        let of_name = |(name, calls): (&String, &u64)| {
            (name.clone(), one(few.calls.get(name).copied().unwrap_or(0), *calls))
        };
        Cost {
            instructions: one(few.instructions, many.instructions),
            by_name: many
                .calls
                .iter()
                .map(of_name)
                .filter(|(_, calls)| calls.abs() >= 0.005)
                .collect(),
            logged: one(few.logged, many.logged),
            sent: one(few.sent, many.sent),
        }
    }

    fn calls(&self) -> f64 {
        self.by_name.values().sum()
    }

    /// The figures, in the order of [`FIGURES`].
    pub fn figures(&self) -> [f64; 4] {
        [self.instructions, self.calls(), self.logged, self.sent]
    }
}

/// The names of the figures of a [`Cost`].
pub const FIGURES: [&str; 4] = ["instructions", "system calls", "bytes logged", "bytes sent"];

/// A load passes once this many more of its measurements are within the limits than beyond them.
const LEAD_TO_PASS: i32 = 2;
/// It fails once this many more are beyond them.
const LEAD_TO_FAIL: i32 = 3;

/// Whether `is_within` usually returns true, by a sequential test.
///
/// Thread scheduling on a busy machine changes how requests are batched, which occasionally
/// inflates a count, so a single outlier must not fail the check. With 5% of outliers it fails in
/// 0.02% of runs, and a regression that affects three of four measurements fails it in 89%.
fn is_usually(mut is_within: impl FnMut() -> bool) -> bool {
    let mut lead = 0;
    while -LEAD_TO_FAIL < lead && lead < LEAD_TO_PASS {
        lead += if is_within() { 1 } else { -1 };
    }
    lead > 0
}

impl Limit {
    /// The limits of a load.
    pub fn of(shape: &Shape) -> &'static Limit {
        LIMITS.iter().find(|limit| limit.name == shape.name).expect("every load has limits")
    }

    /// Measures the load repeatedly and checks it against these limits.
    ///
    /// # Errors
    /// If most measurements exceed a limit. The message lists all measurements.
    pub fn check(&self, shape: &Shape, binary: &Path) -> Result<(), String> {
        let mut tables = String::new();
        let holds = is_usually(|| {
            let cost = Cost::of(shape, binary);
            tables += &self.table(&cost);
            self.holds(&cost)
        });
        if holds {
            print!("{}\n{tables}", shape.description);
            return Ok(());
        }
        Err(format!(
            "{} exceeded its limits in most measurements:\n{tables}\
         Run the `costs` benchmark with LOADS={} to measure it again, and the `profile` benchmark to find the function. \
         If the cost is justified, update LIMITS and give the reason in the commit message.",
            shape.description, shape.name
        ))
    }
    fn pairs(&self) -> [[f64; 2]; 4] {
        [self.instructions, self.calls, self.logged, self.sent]
    }

    /// Whether every figure of `cost` is within its limit.
    pub fn holds(&self, cost: &Cost) -> bool {
        std::iter::zip(self.pairs(), cost.figures()).all(|([_, max], found)| found <= max)
    }

    /// Formats a measurement next to the limits and the reference values.
    pub fn table(&self, cost: &Cost) -> String {
        let mut table =
            format!("{:<14} {:>9} {:>9} {:>9}\n", self.name, "measured", "limit", "reference");
        for ((name, [reference, max]), found) in
            FIGURES.iter().zip(self.pairs()).zip(cost.figures())
        {
            let mark = if found > max { "  <- over its limit" } else { "" };
            table += &format!("{name:<14} {found:>9.1} {max:>9.1} {reference:>9.1}{mark}\n");
        }
        let calls: Vec<String> =
            cost.by_name.iter().map(|(name, calls)| format!("{name} {calls:.2}")).collect();
        table + &format!("by system call: {}\n", calls.join(", "))
    }
}

/// The release binary that `RELEASE_BIN` names.
///
/// # Errors
/// If the variable is not set or valgrind is not installed.
pub fn release_binary() -> Result<PathBuf, &'static str> {
    let binary = super::env_var("RELEASE_BIN")
        .ok_or("RELEASE_BIN is not set to the path of a release binary")?;
    if has_valgrind() { Ok(binary.into()) } else { Err("valgrind is not installed") }
}

#[test]
fn outliers_fail_only_with_a_lead_of_three() {
    for (measurements, expected) in
        [("++", true), ("--++++", true), ("+-+-++", true), ("+----", false), ("---", false)]
    {
        let mut rest = measurements.chars();
        assert_eq!(is_usually(|| rest.next().unwrap() == '+'), expected, "{measurements}");
        assert_eq!(rest.next(), None, "{measurements}");
    }
}

#[test]
fn every_load_has_limits_above_its_reference() {
    let shapes: Vec<&str> = load::all().iter().map(|shape| shape.name).collect();
    let limits: Vec<&str> = LIMITS.iter().map(|limit| limit.name).collect();
    assert_eq!(shapes, limits);
    for limit in LIMITS {
        assert!(limit.pairs().iter().all(|[reference, max]| reference <= max), "{}", limit.name);
    }
}
