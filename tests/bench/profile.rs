//! Attributes the instructions of a request to modules and functions, from callgrind's counts.
//!
//! `LOAD` is `put`, `txn`, `range`, `watch` or `keepalive`. `costs.rs` says what the counts omit.
//!
//! # Where the time goes
//!
//! In the static x86-64 build, with 100 requests in flight and values of 256 bytes:
//!
//! - A put takes 22,000 instructions: the allocator 2,900, `memcpy` 1,700, the connection's loop
//!   1,300, and the index search 400.
//! - A range of one key takes 11,600: `memcpy` 1,800, the connection's loop 1,200, and the index
//!   search 400.
//!
//! Instruction counts miss system calls and cache misses, so also use `perf record -e cpu-clock`.
//! Under Kubernetes' updates over TLS, the kernel takes a third of the CPU time, in WAL writes and
//! sockets; the allocator 12%, and `memcpy` 9%. No function of Bramble's takes over about 2%. In a
//! list, LMDB's search takes a fifth, encryption a seventh, and the rows' checksums and `memcpy`
//! about a tenth each.
//!
//! # Why the larger parts remain
//!
//! - A put allocates once for each value that outlives its function: request, log entry, row, event
//!   and response. Three more allocations are first clones of `Bytes`. Batches of 100 overflow the
//!   per-thread cache, but a larger cache does not raise the rate.
//! - A value is copied from the socket buffer into the log entry, the WAL frame, the row and the
//!   checkpoint, because their layouts differ. Many of the other `memcpy` calls move futures.
//! - Only the response of a transaction of plain puts is encoded by hand. The others have too many
//!   forms.
//! - Each further row of a large range costs about 620 instructions, mostly its copy.
//! - Keepalives on many streams cost half a `write` each, because `FuturesUnordered` yields after
//!   two futures wake themselves.
//! - `prev_kv` rows in the checkpoint are read on the blocking pool, because a stalled disk must
//!   not block an `rpc` thread. That costs about 5% of an update's CPU time.
//! - In a list, sorted lookups, and DATA frames that fit one TLS record, make no measurable
//!   difference.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use super::{Missed, machine, results};
use crate::support::measure::costs::callgrind::Profile;
use crate::support::measure::costs::load::{self, Shape};
use crate::support::measure::costs::{self, release_binary};
use crate::support::measure::env_var;

/// The values of `LOAD`, each with the load that it profiles.
const LOADS: &[(&str, &str)] = &[
    ("put", "put-100"),
    ("txn", "txn-100"),
    ("range", "range-100"),
    ("watch", "event"),
    ("keepalive", "keepalive-100"),
];

/// The length of each list in the report.
const FUNCTIONS: usize = 25;
const MODULES: usize = 15;
const PARTS: usize = 3;
const CALLERS: usize = 12;

/// Runs the `profile` benchmark, which has no targets.
pub fn run() -> Missed {
    let binary = release_binary().unwrap_or_else(|reason| panic!("cannot profile: {reason}"));
    let wanted = env_var("LOAD").unwrap_or_default();
    let known: Vec<&str> = LOADS.iter().map(|(name, _)| *name).collect();
    assert!(wanted.is_empty() || known.contains(&wanted.as_str()), "LOAD must be one of {known:?}");
    for (name, shape) in LOADS.iter().filter(|(name, _)| wanted.is_empty() || *name == wanted) {
        let shape =
            load::all().into_iter().find(|known| known.name == *shape).expect("the load exists");
        let text = report(name, &shape, &binary);
        let path = results::scratch(&format!("profile-{name}.txt"));
        std::fs::write(&path, &text).unwrap();
        println!("{text}\nwritten to {}\n", path.display());
    }
    Missed::new()
}

fn report(name: &str, shape: &Shape, binary: &Path) -> String {
    let dir = tempfile::tempdir().unwrap();
    let [few, many] = shape.runs().map(|requests| {
        let path = dir.path().join("profile");
        costs::run::run(binary, shape, requests, &path);
        Profile::read(&std::fs::read_to_string(&path).expect("callgrind has written a profile"))
    });
    let one = |count: i64| count as f64 / shape.extra_units();
    let instructions = difference(few.instructions, many.instructions);
    let total: i64 = instructions.values().sum();
    let [shorter, longer] = shape.runs();
    let of = machine::describe();
    let mut text =
        format!("{name}: {}\n\n{:.0} instructions each\n\n", shape.description, one(total));
    text += &format!("{}, commit {}, {}, {}\n", of["date"], of["commit"], of["cpu"], valgrind());
    text += &format!(
        "LOAD={name}: callgrind's exclusive counts for {longer} requests, minus those for {shorter}\n"
    );
    text += "\nBy source module or library\n\n";
    let mut modules: BTreeMap<String, i64> = BTreeMap::new();
    for (location, count) in &instructions {
        *modules.entry(location.module()).or_default() += count;
    }
    let line = |count: i64, description: &str| {
        format!(
            "{:>8.0} {:>5.1} %  {description}\n",
            one(count),
            100.0 * count as f64 / total as f64
        )
    };
    text.extend(largest(&modules, MODULES).map(|(module, count)| line(count, module)));
    text += "\nBy function, with the modules and libraries that were inlined into it\n\n";
    let mut functions: BTreeMap<&str, BTreeMap<String, i64>> = BTreeMap::new();
    for (location, count) in &instructions {
        *functions.entry(&location.function).or_default().entry(location.module()).or_default() +=
            count;
    }
    let whole: BTreeMap<&str, i64> =
        functions.iter().map(|(function, modules)| (*function, modules.values().sum())).collect();
    text.extend(largest(&whole, FUNCTIONS).map(|(function, count)| {
        let parts: Vec<String> = largest(&functions[function], PARTS)
            .map(|(module, count)| format!("{module} {:.0}", one(count)))
            .collect();
        line(count, &format!("{function:<48} {}", parts.join(", ")))
    }));
    let allocations = difference(few.allocations, many.allocations);
    let calls: i64 = allocations.values().sum();
    text += &format!("\nAllocations: {:.2}, by caller\n\n", one(calls));
    let from = largest(&allocations, CALLERS).filter(|(_, calls)| one(*calls) >= 0.01);
    text.extend(from.map(|(caller, calls)| format!("{:>8.2}  {caller}\n", one(calls))));
    text
}

/// Subtracts the counts of the short run from those of the long run.
fn difference<K: Ord>(few: BTreeMap<K, i64>, mut many: BTreeMap<K, i64>) -> BTreeMap<K, i64> {
    for (key, count) in few {
        *many.entry(key).or_default() -= count;
    }
    many
}

fn largest<K: Ord>(counts: &BTreeMap<K, i64>, limit: usize) -> impl Iterator<Item = (&K, i64)> {
    let mut sorted: Vec<(&K, i64)> = counts.iter().map(|(key, count)| (key, *count)).collect();
    sorted.sort_by_key(|(_, count)| -count);
    sorted.into_iter().take(limit)
}

fn valgrind() -> String {
    let output = Command::new("valgrind").arg("--version").output().expect("run valgrind");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}
