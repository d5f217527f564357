//! The same requests at real etcd 3.7.3 and at the server under test: each answer must be equal, but for what [`normalise`] names.
//!
//! A run is made of cases; each begins with two empty servers and is determined by its seed. Of a case that fails the steps that do
//! not matter are dropped and the others made simpler, one replay after the other. What is left is text that can be kept: the cases in
//! `kept/` are played by every `make test`.
//!
//! `make diff SEED=1 N=200000` plays as many requests as one has time for.
//!
//! ```text
//! step.rs       what a client does, and its text form       generate/     random steps
//! method.rs     methods and requests by name                shrink.rs     smaller cases that still fail
//! side.rs       a step, played at one server                kept/         cases that once failed, or are worth a look
//! watches.rs    all that a stream of watches says
//! answer.rs     answers as text                             normalise.rs  all that may differ, with reasons
//! ```

mod answer;
mod generate;
mod method;
mod normalise;
mod shrink;
mod side;
mod step;
mod watches;

use std::fmt::Write;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use generate::{Generator, Mood};
use side::{Home, Side, Tally, Who};
use step::{End, Step};

use crate::support::cluster::members::Cluster;
use crate::support::random::Random;
use crate::support::{Server, oracle, under_test};

/// Steps of a case. Long enough for history to pile up, short enough to replay.
const STEPS: usize = 500;

/// Replays that shrinking a failed case may take; each starts two servers, and takes about a second.
const REPLAYS: usize = 400;

struct Pair {
    etcd: Side,
    ours: Side,
}

/// Who is asked.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Party {
    /// A server alone, ours with these flags, which must change no answer.
    Alone(Flags),
    /// A follower among three.
    Follower,
}

/// Flags of the server under test that must change no answer.
type Flags = &'static [&'static str];

/// Some of the keys, ranges of which lie within and across, and the leases.
const RELAXED: Flags = &["--relaxed-prefixes=a,z", "--relaxed-leases", "--relaxed-interval=200ms"];

/// Lines in the head of a kept case: it is played with [`RELAXED`]; it may end before its last step.
const IS_RELAXED: &str = "# relaxed\n";
const ENDS_ETCD: &str = "# ends etcd\n";

impl Pair {
    fn start(mood: Mood, party: Party) -> Pair {
        match party {
            Party::Alone(flags) => Pair::alone(mood, flags),
            Party::Follower => Pair::of_followers(mood),
        }
    }

    fn of_followers(mood: Mood) -> Pair {
        // No election that nobody wants, also where six members share a busy machine.
        let patient = ["--heartbeat-interval=100", "--election-timeout=3000"];
        let flags = [&["--advertise-client-urls=http://127.0.0.1:2"], mood.flags(), &patient].concat();
        let ours = Cluster::of(under_test(), 3, &flags);
        let etcd = ours.twin(oracle("etcd"), &[&flags[..], &["--unsafe-no-fsync=true"]].concat());
        let side = |who, cluster: Cluster| {
            cluster.move_leader(2);
            Side::new(who, Home::Follower(cluster, 0))
        };
        Pair { etcd: side(Who::Etcd, etcd), ours: side(Who::Ours, ours) }
    }

    fn alone(mood: Mood, flags: Flags) -> Pair {
        let prepare = |binary| {
            // Ids are made of the advertised addresses: with the same ones, answers are equal to the last number. Nobody calls there.
            let mut builder = Server::builder()
                .binary(binary)
                .flag("--initial-advertise-peer-urls=http://127.0.0.1:1")
                .flag("--initial-cluster=m1=http://127.0.0.1:1")
                .flag("--advertise-client-urls=http://127.0.0.1:2");
            for flag in mood.flags() {
                builder = builder.flag(*flag);
            }
            builder
        };
        // What etcd syncs is not what is compared here.
        let mut etcd = prepare(oracle("etcd")).flag("--unsafe-no-fsync=true").prepare();
        let mut ours = flags.iter().fold(prepare(under_test()), |ours, flag| ours.flag(*flag)).prepare();
        etcd.spawn();
        ours.spawn();
        etcd.wait_ready();
        ours.wait_ready();
        Pair { etcd: Side::new(Who::Etcd, Home::Alone(etcd)), ours: Side::new(Who::Ours, Home::Alone(ours)) }
    }

    /// Plays a step at both; false: etcd has died of it, as is known, or has lost it.
    ///
    /// # Errors
    /// What came of it at etcd, and at the other.
    fn play(&mut self, step: &Step) -> Result<bool, (String, String)> {
        let (etcd, ours) = (told(&mut self.etcd, step), told(&mut self.ours, step));
        if normalise::is_known_death(&etcd, &ours)
            || normalise::is_lost_in_an_election(&etcd)
            || etcd != ours && self.etcd.has_told(normalise::LOST)
        {
            return Ok(false);
        }
        if etcd == ours && !etcd.starts_with(PANIC) { Ok(true) } else { Err((etcd, ours)) }
    }
}

const PANIC: &str = "cannot be told: ";

/// A step's outcome. One that breaks what holds of every server, or never ends, is an outcome too.
fn told(side: &mut Side, step: &Step) -> String {
    catch_unwind(AssertUnwindSafe(|| side.play(step))).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref::<&str>().copied());
        format!("{PANIC}{}", text.unwrap_or("a panic without words"))
    })
}

/// How a case failed: all steps that were played, and what the last of them did.
struct Failure {
    mood: Mood,
    party: Party,
    steps: Vec<Step>,
    etcd: String,
    ours: String,
}

/// Plays the steps of a source until it has no more.
fn play(mood: Mood, party: Party, mut next: impl FnMut(&Side, usize) -> Option<Step>) -> (Tally, Option<Failure>) {
    let mut pair = Pair::start(mood, party);
    let mut steps = Vec::new();
    let mut failure = None;
    while let Some(step) = next(&pair.etcd, steps.len()) {
        steps.push(step);
        match pair.play(&steps[steps.len() - 1]) {
            Ok(true) => {}
            Ok(false) => {
                pair.etcd.tally.cut_short += 1;
                break;
            }
            Err((etcd, ours)) => {
                failure = Some(Failure { mood, party, steps, etcd, ours });
                break;
            }
        }
    }
    (pair.etcd.tally, failure)
}

fn play_seed(seed: u64, count: usize, party: Party) -> (Tally, Option<Failure>) {
    let mood = Mood::of(seed);
    let mut generator = Generator::new(Random::from_seed(seed), mood);
    play(mood, party, |etcd, at| match at.cmp(&count) {
        std::cmp::Ordering::Less => Some(match generator.next(etcd) {
            // After a kill revisions go on higher, on purpose: what was synced in time cannot be told from what was not.
            Step::Restart(End::Kill) if party == Party::Alone(RELAXED) => Step::Restart(End::Terminate),
            // Other members than the one that is asked may go, and the office too.
            step if party == Party::Follower && step.is_about_members() => Step::EndWatches,
            step => step,
        }),
        std::cmp::Ordering::Equal => Some(Step::EndWatches),
        std::cmp::Ordering::Greater => None,
    })
}

fn replay(mood: Mood, party: Party, steps: &[Step]) -> (Tally, Option<Failure>) {
    // A case ends with what its watches have heard.
    play(mood, party, |_, at| if at == steps.len() { Some(Step::EndWatches) } else { steps.get(at).cloned() })
}

fn shrunk(failure: Failure) -> Failure {
    let mut last = None;
    let Failure { mood, party, steps, .. } = &failure;
    // What never ends is waited for in each replay.
    let replays = if failure.etcd.starts_with(PANIC) || failure.ours.starts_with(PANIC) { REPLAYS / 20 } else { REPLAYS };
    shrink::shrunk(steps.clone(), replays, |steps| {
        let failure = replay(*mood, *party, steps).1?;
        let steps = failure.steps.clone();
        last = Some(failure);
        Some(steps)
    });
    last.unwrap_or(failure)
}

impl Failure {
    /// As a file of `kept/`.
    fn kept(&self) -> String {
        let steps: String = self.steps.iter().map(|step| format!("{step}\n")).collect();
        let relaxed = if self.party == Party::Alone(RELAXED) { IS_RELAXED } else { "" };
        format!("# mood: {:?}\n{relaxed}{steps}", self.mood)
    }

    fn told(&self, of: &str) -> String {
        format!("the servers differ in the last step of {of}:\n{:.20000}{}", self.kept(), self.difference())
    }

    /// The last step, what came of it, and the lines of that which differ.
    fn difference(&self) -> String {
        let step = self.steps.last().map(Step::to_string).unwrap_or_default();
        let mut text = format!("{step:.2000}\netcd:\n{:.10000}\nours:\n{:.10000}\n", self.etcd, self.ours);
        let lines = self.etcd.lines().zip(self.ours.lines());
        for (etcd, ours) in lines.filter(|(etcd, ours)| etcd != ours).take(20) {
            let _ = writeln!(text, "etcd {etcd:.4000}\nours {ours:.4000}");
        }
        text
    }
}

fn kept_cases() -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compat/differential/kept");
    let mut files: Vec<PathBuf> = std::fs::read_dir(folder).expect("kept cases").map(|entry| entry.unwrap().path()).collect();
    files.sort();
    files
}

#[test]
fn kept_cases_are_answered_as_etcd_answers_them() {
    let differ = |file: PathBuf| {
        let text = std::fs::read_to_string(&file).expect("a kept case");
        let party = Party::Alone(if text.contains(IS_RELAXED) { RELAXED } else { &[] });
        let (tally, failure) = replay(Mood::named_in(&text), party, &step::parse(&text));
        if tally.cut_short > 0 && !text.contains(ENDS_ETCD) {
            return Some(format!("{} was not played to its end\n", file.display()));
        }
        failure.map(|failure| failure.told(&file.display().to_string()))
    };
    let failed: Vec<String> = kept_cases().into_iter().filter_map(differ).collect();
    assert!(failed.is_empty(), "{}", failed.concat());
}

#[test]
fn random_requests_are_answered_as_etcd_answers_them() {
    for seed in 0..Mood::ALL.len() as u64 {
        if let (_, Some(failure)) = play_seed(seed, STEPS / 2, Party::Alone(&[])) {
            panic!("{}", failure.told(&format!("the case with SEED={seed}")));
        }
    }
}

#[test]
fn a_relaxed_class_changes_no_answer() {
    for seed in 100..102 + Mood::ALL.len() as u64 {
        if let (_, Some(failure)) = play_seed(seed, STEPS / 2, Party::Alone(RELAXED)) {
            panic!("{}", failure.told(&format!("the case with SEED={seed} and {RELAXED:?}")));
        }
    }
}

#[test]
fn a_follower_answers_as_etcds_followers_do() {
    // What a request may be does not depend on who is asked.
    let depends = |seed: &u64| matches!(Mood::of(*seed), Mood::Plain | Mood::Restarts | Mood::Leases | Mood::Operator);
    for seed in (200..200 + Mood::ALL.len() as u64).filter(depends) {
        if let (_, Some(failure)) = play_seed(seed, STEPS / 2, Party::Follower) {
            panic!("{}", failure.told(&format!("the case with SEED={seed} at followers")));
        }
    }
}

/// `SEED` is the first case's; `N` requests in all. Goes on after a difference, to show as many as it can.
#[test]
#[ignore = "as long as one likes: make diff SEED= N="]
fn many_random_requests_are_answered_as_etcd_answers_them() {
    let number = |name: &str, default: u64| std::env::var(name).map_or(default, |text| text.parse().expect("a number"));
    let (first, total) = (number("SEED", 1), number("N", 200_000));
    let mut failed = Vec::new();
    let mut all = Tally::default();
    for seed in first.. {
        let (tally, failure) = play_seed(seed, STEPS, Party::Alone(if seed % 4 == 3 { RELAXED } else { &[] }));
        all = all + tally;
        if let Some(failure) = failure {
            println!("SEED={seed} differs after {} steps; what of them matters?\n{}", failure.steps.len(), failure.difference());
            let small = shrunk(failure);
            let file = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("differs-{seed}.txt"));
            std::fs::write(&file, small.kept()).expect("room for a small file");
            println!("{}to keep it: mv {} tests/compat/differential/kept/", small.told(&format!("SEED={seed}")), file.display());
            failed.push(seed);
        }
        println!("after SEED={seed}: {all:?}");
        assert!(all.cut_short <= 3 + (seed - first) / 5, "too many cases are not played to their end");
        if all.requests >= total && all.streams >= total / 100 {
            break;
        }
    }
    assert!(failed.is_empty(), "cases that differ: {failed:?}");
}
