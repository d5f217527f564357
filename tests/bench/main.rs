//! The benchmarks: `cargo bench --workspace --profile load --bench bench -- NAME...`.
//!
//! Comparisons run Bramble and etcd in the same run, on the same disk, with fsync enabled and with
//! the clients on the same cores. `BRAMBLE_BIN` names the binary to measure, and should be the
//! static release build. `costs` and `profile` use `RELEASE_BIN`.
//!
//! A benchmark prints and saves its [`results`], and the exit status is 1 if any missed one of the
//! [`targets`].
//!
//! Other misses are only marked in its output. The servers take turns in each of `ROUNDS=3` rounds,
//! but `steady-state`, `bad-board-sweep` and `bad-card` always have one. Bramble has the package's
//! settings unless stated, including backups to the store's disk. In `kubernetes`, `card` and
//! `one-member`, a single member takes its first backup before the load, so it pins its WAL.
//!
//! A result records the binary's commit, which only the builds of `make bench` and `make dist`
//! know.

mod apiserver;
mod background;
mod backup;
mod backup_log;
mod bad_board;
mod bad_card;
mod card;
mod cluster;
mod cold_start;
mod costs;
mod emulated;
mod failover;
mod features;
mod flash;
mod footprint;
mod kube_client;
mod kubernetes;
mod loads;
mod machine;
mod one_member;
mod page;
mod profile;
mod report;
mod results;
mod samples;
mod sd_card;
mod slow_link;
mod steady_state;
mod store;
// The benchmarks use only part of the test support, and its tests are not built here.
#[allow(dead_code, unused_imports)]
#[path = "../support/mod.rs"]
mod support;
mod table;
mod targets;
mod throughput;
mod undo;
mod wear;

use std::process::ExitCode;

/// A description of each target that a benchmark missed.
type Missed = Vec<String>;

/// Name, entry point and description of a benchmark.
type Benchmark = (&'static str, fn() -> Missed, &'static str);

const BENCHMARKS: &[Benchmark] = &[
    (
        apiserver::NAME,
        apiserver::run,
        "Requests to kube-apiserver, and its start, on a simulated SD card; needs root (LOADS, ROUNDS)",
    ),
    (
        kubernetes::NAME,
        kubernetes::run,
        "kube-apiserver's updates, watch and lists over mutual TLS, beside kine (ROUNDS, TOTAL)",
    ),
    (
        card::NAME,
        card::run,
        "Kubernetes' updates on a simulated SD card; needs root (LOADS, ROUNDS)",
    ),
    (
        steady_state::NAME,
        steady_state::run,
        "A burst on stores that reuse the WAL segments of an earlier one; needs root",
    ),
    (
        one_member::NAME,
        one_member::run,
        "The main loads of `throughput`, and the footprint of a small store (ROUNDS, TOTAL)",
    ),
    (
        wear::NAME,
        wear::run,
        "Flash wear under an idle Kubernetes; needs root (LOADS, ROUNDS, MINUTES, NODES)",
    ),
    (
        wear::switch::NAME,
        wear::switch::run,
        "A k3s server's settings before and after a switch; needs root (LOADS, ROUNDS, MINUTES)",
    ),
    ("page", page::run, "Rewrite the manual's tables and charts from the stored results"),
    (
        "throughput",
        throughput::run,
        "Request rates, latency, CPU time and memory of one member (LOADS, ROUNDS, TOTAL)",
    ),
    (
        "cluster",
        cluster::run,
        "Request rates, failover and recovery of three members (LOADS, ROUNDS)",
    ),
    (
        "failover",
        failover::run,
        "Write pause after losing the leader; elections under stress; needs root (LOADS, ROUNDS, MINUTES)",
    ),
    (
        bad_board::NAME,
        bad_board::run,
        "API requests and elections while one board of three fails; needs root (LOADS, ROUNDS)",
    ),
    (
        bad_board::sweep::NAME,
        bad_board::sweep::run,
        "the same while its card pauses or its link is slow; needs root (LOADS)",
    ),
    ("bad-card", bad_card::run, "Put latency while one card of three is slow; needs root"),
    ("slow-link", slow_link::run, "Puts of 2 to 500 kB over a link with a round trip of 40 ms"),
    (
        "cold-start",
        cold_start::run,
        "Startup from a slow disk, with less memory than the store needs; needs root",
    ),
    (
        "background",
        background::run,
        "Put latency during checkpoints, compaction and other heavy work (LOADS)",
    ),
    ("backup", backup::run, "Snapshot save and restore of 50 and 500 MB"),
    (
        "backup-log",
        backup_log::run,
        "Cost of the backup log, and the time of its replay; needs root",
    ),
    ("undo", undo::run, "Undo of a namespace with 20,000 objects and 100 MB"),
    (
        features::NAME,
        features::run,
        "CPU time and memory of every feature, beside its peer; needs root (SHAPES, ROWS, ROUNDS, SEED)",
    ),
    ("footprint", footprint::run, "Idle memory, size on disk and startup time"),
    (
        "costs",
        costs::run,
        "Instructions, system calls and bytes per request; needs valgrind (LOADS, ROUNDS)",
    ),
    (
        emulated::NAME,
        emulated::run,
        "Instructions of the ARM binaries; needs qemu-user 7.2 (LOADS, ROUNDS, TOTAL, VALUE_BYTES)",
    ),
    (
        "profile",
        profile::run,
        "Instructions per request by function; needs valgrind and symbols (LOAD)",
    ),
];

fn main() -> ExitCode {
    // Cargo appends `--bench` to the arguments.
    let args: Vec<String> = std::env::args().skip(1).filter(|arg| arg != "--bench").collect();
    if args.is_empty() {
        print!("{}", usage());
        return ExitCode::SUCCESS;
    }
    let mut selected = Vec::new();
    for arg in &args {
        let Some(benchmark) = BENCHMARKS.iter().find(|(name, ..)| name == arg) else {
            eprint!("unknown benchmark {arg:?}\n\n{}", usage());
            return ExitCode::from(2);
        };
        selected.push(benchmark);
    }
    let mut status = ExitCode::SUCCESS;
    for (name, run, _) in selected {
        let missed = run();
        if !missed.is_empty() {
            eprintln!("\n{name} missed these targets:\n  {}", missed.join("\n  "));
            status = ExitCode::FAILURE;
        }
    }
    status
}

fn usage() -> String {
    let mut text =
        "Usage: cargo bench --workspace --profile load --bench bench -- NAME...\n\n".to_owned();
    text.extend(
        BENCHMARKS.iter().map(|(name, _, description)| format!("  {name:<11} {description}\n")),
    );
    text + "\nThe names in parentheses are optional environment variables.\n"
}
