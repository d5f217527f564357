//! Differential tests: sends the same requests to etcd 3.7.5 and to the server under test. The
//! responses must be equal, except for the differences listed in [`normalise`].
//!
//! A case starts with two empty servers and is determined by its seed. A failing case is shrunk by
//! dropping and simplifying steps. The result is a text file that can be saved in `kept/` as a
//! regression case, which `make test-all` replays.
//!
//! `make soak SUITE=diff SEED=1 N=200000` runs the soak test with `N` requests.
//!
//! ```text
//! step.rs       client operations and their text form
//! method.rs     gRPC methods by name
//! generate/     random steps
//! side.rs       runs a step against one server
//! deployment.rs a server or cluster, and waits for etcd's background work
//! callers.rs    tokens and the current caller
//! compactions.rs which of etcd's cached hashes are certain
//! watches.rs    records and checks a watch stream
//! outcome.rs    renders responses as text
//! normalise.rs  the permitted differences, with reasons
//! shrink.rs     minimises a failing case
//! kept/         regression cases
//! ```

mod callers;
mod compactions;
mod deployment;
mod generate;
mod method;
mod normalise;
mod outcome;
mod shrink;
mod side;
mod step;
mod watches;

use std::fmt::Write;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use deployment::Deployment;
use generate::{Generator, Profile};
use side::{Implementation, Side, Tally};
use step::{End, Step};

use crate::support::cluster::members::Cluster;
use crate::support::random::Random;
use crate::support::{Server, oracle, under_test};

/// etcd's default, which adds its headers to every HTTP response. Bramble's refuses other origins.
const ANY_ORIGIN: &str = "--cors=*";

/// Steps per case: enough to build up history, and few enough to replay quickly.
const STEPS: usize = 500;

/// The replay budget for shrinking one case. Each replay starts two servers and takes about a
/// second.
const REPLAYS: u64 = 400;

struct Pair {
    etcd: Side,
    ours: Side,
}

/// The kind of server that receives the requests.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Topology {
    /// A single member. The server under test also gets these flags.
    Single(Flags),
    /// A follower in a three-member cluster.
    Follower,
}

/// Flags for the server under test that must not affect any response.
type Flags = &'static [&'static str];

/// Relaxed durability for leases and for some keys. Generated ranges fall both inside and across
/// the prefixes.
const RELAXED: Flags = &["--relaxed-prefixes=a,z", "--relaxed-leases", "--relaxed-interval=200ms"];

/// Header lines of a regression case: run it with [`RELAXED`]; it may stop early because etcd
/// crashes.
const IS_RELAXED: &str = "# relaxed\n";
const ENDS_ETCD: &str = "# ends etcd\n";

impl Pair {
    fn start(profile: Profile, topology: Topology) -> Pair {
        match topology {
            Topology::Single(flags) => Pair::single(profile, flags),
            Topology::Follower => Pair::of_followers(profile),
        }
    }

    fn of_followers(profile: Profile) -> Pair {
        // Long timeouts prevent spurious elections when six members share a busy machine.
        let timeouts = ["--heartbeat-interval=100", "--election-timeout=3000"];
        let flags = [
            &["--advertise-client-urls=http://127.0.0.1:2", ANY_ORIGIN],
            profile.flags(),
            &timeouts,
        ]
        .concat();
        let ours = Cluster::of(under_test(), 3, &flags);
        let etcd = ours.twin(oracle("etcd"), &[&flags[..], &["--unsafe-no-fsync=true"]].concat());
        let side = |implementation, cluster| {
            Side::new(implementation, Deployment::follower_of(cluster), profile)
        };
        Pair { etcd: side(Implementation::Etcd, etcd), ours: side(Implementation::Ours, ours) }
    }

    fn single(profile: Profile, flags: Flags) -> Pair {
        let prepare = |binary| {
            // Ids derive from the advertised URLs, so equal URLs give equal ids. Nothing connects
            // to them.
            let mut builder = Server::builder()
                .binary(binary)
                .flag("--initial-advertise-peer-urls=http://127.0.0.1:1")
                .flag("--initial-cluster=m1=http://127.0.0.1:1")
                .flag("--advertise-client-urls=http://127.0.0.1:2");
            for flag in profile.flags().iter().chain(&[ANY_ORIGIN]) {
                builder = builder.flag(*flag);
            }
            builder
        };
        // Durability is not compared here, so etcd may skip fsync.
        let mut etcd = prepare(oracle("etcd")).flag("--unsafe-no-fsync=true").prepare();
        let mut ours =
            flags.iter().fold(prepare(under_test()), |ours, flag| ours.flag(*flag)).prepare();
        etcd.spawn();
        ours.spawn();
        etcd.wait_ready();
        ours.wait_ready();
        Pair {
            etcd: Side::new(Implementation::Etcd, Deployment::Single(etcd), profile),
            ours: Side::new(Implementation::Ours, Deployment::Single(ours), profile),
        }
    }

    /// Runs a step on both servers. Returns false if the case must stop because etcd hit a known
    /// crash or lost the request.
    ///
    /// # Errors
    /// The outcomes of etcd and of the server under test, if they differ or the step panicked.
    fn run(&mut self, step: &Step) -> Result<bool, (String, String)> {
        let etcd = run_step(&mut self.etcd, step);
        let ours = run_step(&mut self.ours, step);
        if normalise::is_known_crash(&etcd, &ours)
            || normalise::is_lost_in_election(&etcd)
            || etcd != ours && self.etcd.log_contains(normalise::LOST_ROW)
        {
            return Ok(false);
        }
        if etcd == ours && !etcd.starts_with(PANIC) { Ok(true) } else { Err((etcd, ours)) }
    }
}

const PANIC: &str = "step panicked: ";

/// Runs a step and returns its outcome. A failed assertion or a timeout becomes an outcome too.
fn run_step(side: &mut Side, step: &Step) -> String {
    catch_unwind(AssertUnwindSafe(|| side.run(step))).unwrap_or_else(|panic| {
        let text = panic
            .downcast_ref::<String>()
            .map(String::as_str)
            .or_else(|| panic.downcast_ref::<&str>().copied());
        format!("{PANIC}{}", text.unwrap_or("no message"))
    })
}

/// A failed case: the steps that ran, and both outcomes of the last one.
struct Failure {
    profile: Profile,
    topology: Topology,
    steps: Vec<Step>,
    etcd: String,
    ours: String,
}

/// Runs the steps that `next` yields, until it ends or the servers differ.
fn run(
    profile: Profile,
    topology: Topology,
    mut next: impl FnMut(&Side, usize) -> Option<Step>,
) -> (Tally, Option<Failure>) {
    let mut pair = Pair::start(profile, topology);
    let mut steps = Vec::new();
    let mut failure = None;
    while let Some(step) = next(&pair.etcd, steps.len()) {
        steps.push(step);
        match pair.run(&steps[steps.len() - 1]) {
            Ok(true) => {}
            Ok(false) => {
                pair.etcd.tally.cut_short += 1;
                break;
            }
            Err((etcd, ours)) => {
                failure = Some(Failure { profile, topology, steps, etcd, ours });
                break;
            }
        }
    }
    (pair.etcd.tally, failure)
}

fn run_seed(
    seed: u64,
    profile: Profile,
    count: usize,
    topology: Topology,
) -> (Tally, Option<Failure>) {
    let mut generator = Generator::new(Random::from_seed(seed), profile);
    run(profile, topology, |etcd, at| match at.cmp(&count) {
        std::cmp::Ordering::Less => Some(match generator.next(etcd) {
            // With relaxed durability the revision jumps after a crash, by design: the server
            // cannot know which writes were lost.
            Step::Restart(End::Kill) if topology == Topology::Single(RELAXED) => {
                Step::Restart(End::Terminate)
            }
            // Skip the steps that could change the membership or the leader.
            step if topology == Topology::Follower && step.changes_membership_or_leader() => {
                Step::EndWatches
            }
            step => step,
        }),
        std::cmp::Ordering::Equal => Some(Step::EndWatches),
        std::cmp::Ordering::Greater => None,
    })
}

fn replay(profile: Profile, topology: Topology, steps: &[Step]) -> (Tally, Option<Failure>) {
    // End each case by comparing the events that its watches received.
    run(profile, topology, |_, at| {
        if at == steps.len() { Some(Step::EndWatches) } else { steps.get(at).cloned() }
    })
}

fn minimise(failure: Failure, replays: usize) -> Failure {
    let mut last = None;
    let Failure { profile, topology, steps, .. } = &failure;
    // A step that hangs would cost a full timeout in every replay.
    let replays = if failure.etcd.starts_with(PANIC) || failure.ours.starts_with(PANIC) {
        replays / 20
    } else {
        replays
    };
    shrink::minimise(steps.clone(), replays, |steps| {
        let failure = replay(*profile, *topology, steps).1?;
        let steps = failure.steps.clone();
        last = Some(failure);
        Some(steps)
    });
    last.unwrap_or(failure)
}

impl Failure {
    /// Formats the case as a file for `kept/`.
    fn to_case_file(&self) -> String {
        let steps: String = self.steps.iter().map(|step| format!("{step}\n")).collect();
        let relaxed = if self.topology == Topology::Single(RELAXED) { IS_RELAXED } else { "" };
        format!("# profile: {:?}\n{relaxed}{steps}", self.profile)
    }

    fn report(&self, case: &str) -> String {
        format!(
            "the servers differ in the last step of {case}:\n{:.20000}{}",
            self.to_case_file(),
            self.difference()
        )
    }

    /// Formats the last step, both outcomes and their differing lines.
    fn difference(&self) -> String {
        let step = self.steps.last().map(Step::to_string).unwrap_or_default();
        let mut text =
            format!("{step:.2000}\netcd:\n{:.10000}\nours:\n{:.10000}\n", self.etcd, self.ours);
        let lines = self.etcd.lines().zip(self.ours.lines());
        for (etcd, ours) in lines.filter(|(etcd, ours)| etcd != ours).take(20) {
            let _ = writeln!(text, "etcd {etcd:.4000}\nours {ours:.4000}");
        }
        text
    }
}

fn kept_cases() -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("compat/differential/kept");
    let mut files: Vec<PathBuf> =
        std::fs::read_dir(folder).expect("kept cases").map(|entry| entry.unwrap().path()).collect();
    files.sort();
    files
}

#[test]
fn regression_cases_match_etcd() {
    let differ = |file: PathBuf| {
        let text = std::fs::read_to_string(&file).expect("a kept case");
        let topology = Topology::Single(if text.contains(IS_RELAXED) { RELAXED } else { &[] });
        let (tally, failure) = replay(Profile::from_header(&text), topology, &step::parse(&text));
        if tally.cut_short > 0 && !text.contains(ENDS_ETCD) {
            return Some(format!("{} stopped before its last step\n", file.display()));
        }
        failure.map(|failure| failure.report(&file.display().to_string()))
    };
    let failed: Vec<String> = kept_cases().into_iter().filter_map(differ).collect();
    assert!(failed.is_empty(), "{}", failed.concat());
}

#[test]
fn random_requests_match_etcd() {
    for seed in 0..Profile::BASIC.len() as u64 {
        if let (_, Some(failure)) =
            run_seed(seed, Profile::of(seed), STEPS / 2, Topology::Single(&[]))
        {
            panic!("{}", failure.report(&format!("the case with SEED={seed}")));
        }
    }
}

#[test]
fn relaxed_durability_matches_etcd() {
    for seed in 100..102 + Profile::BASIC.len() as u64 {
        if let (_, Some(failure)) =
            run_seed(seed, Profile::of(seed), STEPS / 2, Topology::Single(RELAXED))
        {
            panic!("{}", failure.report(&format!("the case with SEED={seed} and {RELAXED:?}")));
        }
    }
}

#[test]
fn follower_matches_etcd_follower() {
    // The other profiles test request validation, which is the same on every member.
    let depends = |seed: &u64| {
        matches!(
            Profile::of(*seed),
            Profile::Plain | Profile::Restarts | Profile::Leases | Profile::Operator
        )
    };
    for seed in (200..200 + Profile::BASIC.len() as u64).filter(depends) {
        if let (_, Some(failure)) = run_seed(seed, Profile::of(seed), STEPS / 2, Topology::Follower)
        {
            panic!("{}", failure.report(&format!("the case with SEED={seed} at followers")));
        }
    }
}

#[test]
fn json_requests_match_etcd() {
    assert_matches(300, Profile::Gateway, Topology::Single(&[]));
}

#[test]
fn auth_with_simple_tokens_matches_etcd() {
    assert_matches(301, Profile::Auth, Topology::Single(&[]));
}

#[test]
fn auth_with_jwt_matches_etcd() {
    assert_matches(302, Profile::Jwt, Topology::Single(&[]));
}

#[test]
fn auth_at_a_follower_matches_etcd() {
    assert_matches(303, Profile::Auth, Topology::Follower);
}

fn assert_matches(seed: u64, profile: Profile, topology: Topology) {
    if let (_, Some(failure)) = run_seed(seed, profile, STEPS, topology) {
        panic!("{}", failure.report(&format!("the {profile:?} case with SEED={seed}")));
    }
}

/// Runs cases from seed `SEED` on, until `N` requests were sent. Continues after a failure to
/// report as many as possible.
#[test]
#[ignore = "soak test: make soak SUITE=diff SEED= N="]
fn soak_random_requests_match_etcd() {
    soak(|seed| (Profile::of(seed), Topology::Single(if seed % 4 == 3 { RELAXED } else { &[] })));
}

/// Like [`soak_random_requests_match_etcd`], with auth and through the JSON gateway.
#[test]
#[ignore = "soak test: make soak SUITE=diff SEED= N="]
fn soak_auth_and_gateway_match_etcd() {
    soak(|seed| {
        let topology = match seed % 8 {
            3 => Topology::Single(RELAXED),
            7 => Topology::Follower,
            _ => Topology::Single(&[]),
        };
        (Profile::EXTENDED[(seed % Profile::EXTENDED.len() as u64) as usize], topology)
    });
}

/// `case` gives each seed's profile and topology. `REPLAYS` overrides the budget for shrinking.
fn soak(case: fn(u64) -> (Profile, Topology)) {
    let number = |name: &str, default: u64| {
        std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
    };
    let first = number("SEED", 1);
    let total = number("N", 200_000);
    let mut failed = Vec::new();
    let mut all = Tally::default();
    for seed in first.. {
        let (profile, topology) = case(seed);
        let (tally, failure) = run_seed(seed, profile, STEPS, topology);
        all = all + tally;
        if let Some(failure) = failure {
            println!(
                "SEED={seed} differs after {} steps; shrinking\n{}",
                failure.steps.len(),
                failure.difference()
            );
            let small = minimise(failure, number("REPLAYS", REPLAYS) as usize);
            let file = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("differs-{seed}.txt"));
            std::fs::write(&file, small.to_case_file()).expect("the case file is writable");
            println!(
                "{}to keep it: mv {} tests/compat/differential/kept/",
                small.report(&format!("SEED={seed}")),
                file.display()
            );
            failed.push(seed);
        }
        println!("after SEED={seed}: {all:?}");
        assert!(all.cut_short <= 3 + (seed - first) / 5, "too many cases stopped early");
        if all.requests >= total && all.streams >= total / 100 {
            break;
        }
    }
    assert!(failed.is_empty(), "cases that differ: {failed:?}");
}
