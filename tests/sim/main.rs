//! Deterministic cluster simulation. The real Raft core and WAL run in one thread on simulated
//! disks, clocks and network; `servers` does the same with whole servers. A seed determines a run
//! exactly, and a thousand runs take seconds.
//!
//! The ignored tests, whose names begin with `soak_`, run `SEEDS` seeds, starting at `SEED`, on all
//! cores. A failing run prints its last events and how to replay it.
//!
//! | File | Contents |
//! |---|---|
//! | `world.rs` | The event queue and the network |
//! | `member.rs`, `storage.rs`, `state_machine.rs` | One member, its disk and its replicated state |
//! | `clients.rs`, `faults.rs` | The workload and the injected faults |
//! | `checker.rs`, `rules.rs` | The cluster's safety properties, and the rules of each member |
//! | `coverage.rs` | Counts of the situations reached |
//!
//! The faults are lost, duplicated and delayed messages; one-way and two-way partitions; kills and
//! power loss, also during a write; failed syncs; full, slow, stalled and lost disks; paused
//! processes; and clocks that drift or jump. The guards in `sim.guards` plant bugs that the
//! simulator must find within 2,000 seeds, or in a scripted run.
//!
//! After the last fault, a cluster of Raft cores must have a leader and complete requests within 20
//! election timeouts, and its members must be equal within 40.

mod checker;
mod clients;
mod coverage;
mod faults;
mod log_capture;
mod log_model;
mod member;
mod random;
mod rules;
mod servers;
mod state_machine;
mod storage;
mod world;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use checker::CheckResult;
use coverage::{Coverage, REQUIRED, REQUIRED_OF_SERVERS};
use world::World;

/// A failing seed and its error.
type Failure = (u64, String);

/// One simulation run, determined by its seed.
trait Simulation {
    fn new(seed: u64, traced: bool) -> Self;
    fn run(&mut self) -> CheckResult;
    /// Returns the run's coverage, its trace and a digest of its events.
    fn finish(self) -> (Coverage, Vec<String>, u64);
}

impl Simulation for World {
    fn new(seed: u64, traced: bool) -> World {
        World::new(seed, traced)
    }

    fn run(&mut self) -> CheckResult {
        World::run(self)
    }

    fn finish(self) -> (Coverage, Vec<String>, u64) {
        (self.observers.coverage, self.trace.unwrap_or_default(), self.sum)
    }
}

impl Simulation for servers::World {
    fn new(seed: u64, traced: bool) -> servers::World {
        servers::World::new(seed, traced)
    }

    fn run(&mut self) -> CheckResult {
        servers::World::run(self)
    }

    fn finish(self) -> (Coverage, Vec<String>, u64) {
        (self.facts.coverage, self.trace.unwrap_or_default(), self.sum)
    }
}

impl Simulation for servers::Election {
    fn new(seed: u64, traced: bool) -> servers::Election {
        servers::Election::new(seed, traced)
    }

    fn run(&mut self) -> CheckResult {
        servers::Election::run(self)
    }

    fn finish(self) -> (Coverage, Vec<String>, u64) {
        self.world.finish()
    }
}

/// Runs one seed. A panic in the product counts as a failure.
fn run_seed<P: Simulation>(seed: u64, traced: bool) -> (P, Option<String>) {
    let mut world = P::new(seed, traced);
    let outcome = catch_unwind(AssertUnwindSafe(|| world.run()));
    let failed = match outcome {
        Ok(result) => result.err(),
        Err(panic) => Some(format!("panic: {}", panic_message(&*panic))),
    };
    (world, failed)
}

fn panic_message(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned())).unwrap_or_default()
}

/// Runs `seeds` seeds on all cores, stopping after `max_failures` failures. Returns the failures
/// sorted by seed.
fn run_seeds<P: Simulation>(first: u64, seeds: u64, max_failures: u64) -> (Coverage, Vec<Failure>) {
    let next = AtomicU64::new(first);
    let result = Mutex::new((Coverage::default(), Vec::<Failure>::new()));
    let work = || {
        let mut coverage = Coverage::default();
        while (result.lock().expect("a run's panic is caught").1.len() as u64) < max_failures {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= first + seeds {
                break;
            }
            let (world, failed) = run_seed::<P>(seed, false);
            coverage.merge(&world.finish().0);
            if let Some(why) = failed {
                result.lock().expect("a run's panic is caught").1.push((seed, why));
            }
        }
        result.lock().expect("a run's panic is caught").0.merge(&coverage);
    };
    let cores = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| (0..cores).for_each(|_| drop(scope.spawn(work))));
    let (coverage, mut failed) = result.into_inner().expect("a run's panic is caught");
    failed.sort();
    (coverage, failed)
}

/// Runs `seeds` seeds, starting at `first`. `BROKEN` sets the number of failures to collect before
/// stopping. All are listed, and the last `TRACE` events of the first are printed.
///
/// # Panics
/// If a run fails. The message names the seed.
fn check_seeds<P: Simulation>(first: u64, seeds: u64) -> Coverage {
    let (coverage, failed) = run_seeds::<P>(first, seeds, env_number("BROKEN", 1));
    failed.iter().skip(1).for_each(|(seed, why)| println!("seed {seed}: {why}"));
    if let Some((seed, why)) = failed.first() {
        let seed = *seed;
        log_capture::listen();
        let (_, trace, _) = run_seed::<P>(seed, true).0.finish();
        trace[trace.len().saturating_sub(env_number("TRACE", 200) as usize)..]
            .iter()
            .for_each(|line| println!("{line}"));
        panic!(
            "seed {seed}: {why}\nreplay it with `SEED={seed} SEEDS=1 cargo test --workspace --test sim -- --ignored --nocapture` (the first seed was {first})"
        );
    }
    coverage
}

fn env_number(variable: &str, default: u64) -> u64 {
    std::env::var(variable).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

#[test]
fn raft_survives_faults() {
    check_seeds::<World>(1, env_number("SEEDS", 60));
}

#[test]
fn servers_survive_faults() {
    check_seeds::<servers::World>(1, env_number("SEEDS", 30));
}

#[test]
fn elections_end_in_time() {
    check_seeds::<servers::Election>(1, env_number("SEEDS", 100));
}

/// A short fork that repeats a term, an abandoned state transfer, a half removed WAL, and an
/// interrupted first snapshot.
#[test]
fn servers_survive_rare_faults() {
    for seed in [2811, 124, 7666, 3666, 4158, 4357] {
        check_seeds::<servers::World>(seed, 1);
    }
}

#[test]
fn same_seed_replays_the_same_run() {
    fn check<P: Simulation>() {
        let trace = |seed| {
            let (world, result) = run_seed::<P>(seed, true);
            let (_, trace, sum) = world.finish();
            (result, sum, trace)
        };
        for seed in [1, 2, 3] {
            let one = trace(seed);
            let other = trace(seed);
            let differs = one.2.iter().zip(&other.2).find(|(one, other)| one != other);
            assert!(one == other, "seed {seed} is not deterministic: {differs:#?}");
        }
        assert!(trace(1).1 != trace(2).1, "different seeds must give different runs");
    }
    check::<World>();
    check::<servers::World>();
    check::<servers::Election>();
}

/// `SEED` is the first seed and `SEEDS` the number of runs.
#[test]
#[ignore = "long-running: make soak SUITE=sim SEED= SEEDS="]
fn soak_raft() {
    soak::<World>(REQUIRED);
}

#[test]
#[ignore = "long-running: make soak SUITE=sim SEED= SEEDS="]
fn soak_servers() {
    soak::<servers::World>(&REQUIRED_OF_SERVERS);
}

#[test]
#[ignore = "long-running: make soak SUITE=sim SEED= SEEDS="]
fn soak_elections() {
    soak::<servers::Election>(&[]);
}

fn soak<P: Simulation>(required: &[&str]) {
    let first = env_number("SEED", 1);
    let seeds = env_number("SEEDS", 1000);
    let coverage = check_seeds::<P>(first, seeds);
    println!("{coverage}{seeds} runs from seed {first} passed");
    let missing = coverage.missing(required);
    assert!(seeds < 1000 || missing.is_empty(), "situations never reached: {missing:#?}");
}
