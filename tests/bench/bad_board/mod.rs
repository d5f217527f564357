//! Measures what the kube-apiserver of one board sees when that board's member, or another of the
//! three, fails.
//!
//! `LOADS` selects by the start of a name such as `stalled-reads-leader-bramble`. Each such trial
//! has its own cluster for all its rounds. The trials mostly wait, so they run side by side, in two
//! stages.
//!
//! Short events start at least 6 s apart. The second stage has the clusters that need much CPU
//! time: `returns` and `repair`, which take turns, and etcd's bad cards. Bramble's `stalled-writes`
//! runs at nice -10, because a neighbour's reconnecting API server can keep the cores for longer
//! than that row's target. The benchmark needs root and an otherwise idle machine, and takes about
//! 15 minutes.
//!
//! # Setup
//!
//! A real kube-apiserver has the loopback endpoint of one of three members. Clients and peers use
//! mutual TLS. Three kube-schedulers stand in for k3s's elections. One that exits counts as a lost
//! election, and is restarted after the round.
//!
//! Bramble has the settings of the package and of `cluster init`, including the elections' timings,
//! but no revocation list or metrics listener. etcd has the default elections, k3s's heartbeat of
//! 500 ms and election timeout of 5 s, and its own gRPC port.
//!
//! # Events
//!
//! - `silent`: another member gets SIGSTOP, and SIGCONT after 30 s.
//! - `returns`: another member is killed, and misses 20,000 puts of 256 bytes. The requests begin
//!   when it starts again.
//! - `stalled-reads`: the local member's device completes no read, write or flush for 60 s. Its
//!   database is defragmented first, and evicted from the page cache.
//! - `stalled-writes`: its file system is frozen for 60 s.
//! - `full`: other files take all free space for 30 s.
//! - `read-only`: it is killed, as by a failed write, and its file system is read-only for 30 s. It
//!   is restarted whenever it exits.
//! - `upgrade`: it gets SIGTERM, and starts again as soon as it has exited.
//! - `repair`: 256 KiB of its 100 MB store are overwritten. It finds that in a hash request, exits,
//!   starts after the unit's `RestartSec`, and fetches a peer's state. Each round resets the
//!   member's count of repairs.
//!
//! `case.rs` has each event's target for the outage, and no election may be lost. A round in which
//! Bramble misses a target or fails a request leaves its logs in `target/tmp`.

mod boards;
mod case;
mod requests;
pub mod sweep;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Barrier, Mutex};
use std::time::Duration;
use std::{fmt, thread};

use super::report::Report;
use super::{Missed, machine};
use crate::support::measure::{Pair, Side, wanted};
use boards::{Boards, Round};
pub use case::Case;
use case::Event;

/// The benchmark's name.
pub const NAME: &str = "bad-board";
/// The report's rows for each case.
pub const FIGURES: [&str; 4] =
    ["outage, s", "slowest request, s", "failed requests", "lost elections"];
/// The start of the report's note that gives the number of rounds.
pub const ROUNDS_NOTE: &str = "maxima and sums of";

/// How many control planes start at the same time.
const CONCURRENT_STARTS: usize = 3;
/// Keeps the stalls of a leader and of a follower from starting and ending together.
const LEADER_OFFSET: Duration = Duration::from_secs(15);
/// The nice value of a trial whose target is shorter than the other trials' bursts of CPU time.
const PREFERRED_NICE: i32 = -10;

/// One case on one server.
struct Trial {
    case: Case,
    side: Side,
    /// The rounds that have ended.
    rounds: Vec<Round>,
}

impl Trial {
    /// Whether the trial needs much CPU time. With a bad card, etcd loses elections, whose holders
    /// must start again.
    fn is_heavy(&self) -> bool {
        matches!(self.case.event, Event::Returns | Event::Repair)
            || self.side == Side::Etcd && self.case.event.needs_card()
    }

    fn start(&self) -> Boards {
        if self.case.event == Event::StalledWrites && !self.is_heavy() {
            // On Linux, this applies to the calling thread, and to the threads and processes that
            // it starts.
            rustix::process::setpriority_process(None, PREFERRED_NICE)
                .expect("this benchmark needs root");
        }
        Boards::start(self.case, self.side)
    }

    fn measure(&mut self, mut boards: Boards, rounds: usize) {
        if self.case.is_leader && self.case.event.needs_card() {
            thread::sleep(LEADER_OFFSET);
        }
        for number in 1..=rounds {
            let round = boards.run_round();
            println!("{self} {number}: {round}");
            let is_missed =
                round.requests.outage > self.case.event.target() || round.lost_elections > 0;
            if self.side == Side::Bramble && (is_missed || !round.requests.errors.is_empty()) {
                boards.save_logs(&self.to_string());
            }
            self.rounds.push(round);
        }
    }

    /// The values of [`FIGURES`], if any round has ended.
    fn figures(&self) -> Option<[f64; 4]> {
        let outage = self.rounds.iter().map(|round| round.requests.outage).max()?;
        let slowest = self.rounds.iter().map(|round| round.requests.slowest).max()?;
        let failed: usize = self.rounds.iter().map(|round| round.requests.errors.len()).sum();
        let lost: usize = self.rounds.iter().map(|round| round.lost_elections).sum();
        Some([outage.as_secs_f64(), slowest.as_secs_f64(), failed as f64, lost as f64])
    }
}

impl fmt::Display for Trial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.case, if self.side == Side::Bramble { "bramble" } else { "etcd" })
    }
}

/// Runs the `bad-board` benchmark.
pub fn run() -> Missed {
    let rounds = crate::samples::rounds();
    let mut trials: Vec<Trial> = Case::all()
        .flat_map(|case| Side::ALL.map(|side| Trial { case, side, rounds: Vec::new() }))
        .collect();
    // etcd does not repair a member.
    trials.retain(|trial| {
        wanted(&trial.to_string()) && (trial.side, trial.case.event) != (Side::Etcd, Event::Repair)
    });
    let (heavy, light) = trials.iter_mut().partition(|trial| trial.is_heavy());
    for stage in [light, heavy] {
        run_side_by_side(stage, rounds);
    }
    let mut missed = report(&trials, rounds);
    let incomplete = trials.iter().filter(|trial| trial.rounds.len() < rounds);
    missed.extend(
        incomplete
            .map(|trial| format!("{trial} completed {} of {rounds} rounds", trial.rounds.len())),
    );
    missed
}

/// Starts all clusters, and then measures them. A panic ends only its own trial.
fn run_side_by_side(trials: Vec<&mut Trial>, rounds: usize) {
    let permits = [(); CONCURRENT_STARTS].map(Mutex::new);
    let all_started = &Barrier::new(trials.len());
    thread::scope(|scope| {
        for (trial, permit) in trials.into_iter().zip(permits.iter().cycle()) {
            let thread = thread::Builder::new().name(trial.to_string());
            let run = move || {
                let permit = permit.lock();
                let boards = catch_unwind(|| trial.start());
                drop(permit);
                all_started.wait();
                if let Ok(boards) = boards {
                    _ = catch_unwind(AssertUnwindSafe(|| trial.measure(boards, rounds)));
                }
            };
            thread.spawn_scoped(scope, run).unwrap();
        }
    });
}

fn report(trials: &[Trial], rounds: usize) -> Missed {
    let mut report =
        Report::new(NAME, "ext4 on a loop device for a bad card; otherwise shared by all members");
    for case in Case::all().filter(|case| trials.iter().any(|trial| trial.case == *case)) {
        let figures = Pair::from_fn(|side| {
            trials.iter().find(|trial| trial.case == case && trial.side == side)?.figures()
        });
        let targets = [Some(case.event.target().as_secs_f64()), None, None, Some(0.0)];
        for (index, title) in FIGURES.iter().enumerate() {
            report.row(
                &format!("{case}: {title}"),
                figures.map(|all| all.map_or(f64::NAN, |all| all[index])),
                targets[index],
            );
        }
    }
    let fewest = trials.iter().map(|trial| trial.rounds.len()).min().unwrap_or(rounds);
    let counts = if fewest < rounds { format!("{fewest} to {rounds}") } else { rounds.to_string() };
    report.note(&format!(
        "{ROUNDS_NOTE} {counts} rounds, with {}",
        machine::describe()["kubernetes"]
    ));
    for trial in trials {
        let sent: usize = trial.rounds.iter().map(|round| round.requests.sent).sum();
        let slowest: Vec<f64> =
            trial.rounds.iter().map(|round| round.requests.slowest.as_secs_f64()).collect();
        report.note(&format!(
            "{trial}: {sent} requests; the slowest of each round, s: {slowest:.3?}"
        ));
    }
    report.finish()
}
