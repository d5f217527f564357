//! Runs the fuzz targets without libFuzzer: replays the corpus, then tries mutations of it from a
//! fixed seed, for `FUZZ_SECONDS` if that is set. `make fuzz` runs the same targets with coverage
//! guidance.
//!
//! The corpus is in `tests/robustness/fuzz/corpus/<target>/`. An input that found a bug is named
//! after the bug. The others were selected for coverage.

pub mod targets;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::support::measure::env_number;
use crate::support::random::Random;
use targets::{TARGETS, Target};

/// Maximum number of mutations per target in `make test`. A time limit applies too, because the
/// cost of one input differs a thousandfold between targets.
const MUTATIONS: u64 = 20_000;
const TIME_LIMIT: Duration = Duration::from_secs(3);
const MAX_INPUT_BYTES: usize = 64 * 1024;

#[test]
fn grpc_calls() {
    replay_and_mutate("calls");
}

#[test]
fn certificate_chains() {
    // Mutations reach the last rules of path validation only from chains that are valid.
    let corpus = corpus(targets::named("certificates").unwrap());
    assert!(corpus.iter().any(|(_, input)| targets::certificates::is_accepted(input)));
    replay_and_mutate("certificates");
}

#[test]
fn checkpoint_file() {
    replay_and_mutate("checkpoint");
}

#[test]
fn dns_responses() {
    replay_and_mutate("dns");
}

#[test]
fn systemd_variables() {
    replay_and_mutate("environment");
}

#[test]
fn mount_tables() {
    replay_and_mutate("mounts");
}

#[test]
fn etcd_directory() {
    replay_and_mutate("etcd_directory");
}

#[test]
fn flags_and_environment() {
    replay_and_mutate("flags");
}

#[test]
fn grpc_framing() {
    replay_and_mutate("frames");
}

#[test]
fn json_gateway() {
    replay_and_mutate("gateway");
}

#[test]
fn http1_requests() {
    replay_and_mutate("http1");
}

#[test]
fn http2_frames() {
    replay_and_mutate("http2");
}

#[test]
fn raft_log_entries() {
    replay_and_mutate("log");
}

#[test]
fn peer_connections() {
    replay_and_mutate("members");
}

#[test]
fn kubernetes_objects() {
    replay_and_mutate("registry");
}

#[test]
fn kubernetes_values() {
    replay_and_mutate("stored_value");
}

#[test]
fn request_messages() {
    replay_and_mutate("requests");
}

#[test]
fn restic_settings() {
    replay_and_mutate("restic_settings");
}

#[test]
fn volume_tags() {
    replay_and_mutate("volume_tags");
}

#[test]
fn board_list() {
    replay_and_mutate("roster");
}

#[test]
fn backup_log() {
    replay_and_mutate("backup_log");
}

#[test]
fn snapshot_restore() {
    replay_and_mutate("snapshot");
}

#[test]
fn sqlite_file() {
    replay_and_mutate("sqlite");
}

#[test]
fn tls_files_and_handshake() {
    replay_and_mutate("tls");
}

#[test]
fn wal_recovery() {
    replay_and_mutate("wal");
}

#[test]
fn config_file() {
    replay_and_mutate("yaml");
}

/// Covers every entry of `TARGETS`, including any that lacks a test above.
#[test]
fn every_target_has_a_corpus() {
    for target in TARGETS {
        assert!(!corpus(target).is_empty(), "{} has no corpus", target.name);
    }
}

fn replay_and_mutate(name: &str) {
    let target = targets::named(name).expect("the target is listed in TARGETS");
    let corpus = corpus(target);
    let runner = Runner::new(target);
    for (path, input) in &corpus {
        println!("{}", path.display());
        runner.run(input);
    }
    let mut random = Random::from_seed(
        std::env::var("SEED").map_or(1, |seed| seed.parse().expect("SEED is a number")),
    );
    let (mutations, time_limit) = env_number("FUZZ_SECONDS")
        .map_or((MUTATIONS, TIME_LIMIT), |seconds| (u64::MAX, Duration::from_secs(seconds)));
    let started = Instant::now();
    let mut runs = 0;
    while runs < mutations && started.elapsed() <= time_limit {
        runner.run(&mutated(&corpus, &mut random));
        runs += 1;
    }
    println!("{name}: {runs} mutations");
}

/// The paths and contents of a target's corpus files, sorted by name.
fn corpus(target: &Target) -> Vec<(PathBuf, Vec<u8>)> {
    let dir =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("robustness/fuzz/corpus").join(target.name);
    let entries = fs::read_dir(&dir).unwrap_or_else(|error| panic!("{}: {error}", dir.display()));
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths.into_iter().map(|path| (path.clone(), fs::read(path).unwrap())).collect()
}

/// Saves each input to a file before running it, so that the input survives an abort.
struct Runner<'a> {
    target: &'a Target,
    path: PathBuf,
}

impl<'a> Runner<'a> {
    fn new(target: &'a Target) -> Runner<'a> {
        let path =
            Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("fuzz-{}.last", target.name));
        println!("on failure, the failing input is in {}", path.display());
        Runner { target, path }
    }

    fn run(&self, input: &[u8]) {
        fs::write(&self.path, input).unwrap();
        (self.target.run)(input);
    }
}

/// Picks a corpus input and applies one to eight random mutations.
fn mutated(corpus: &[(PathBuf, Vec<u8>)], random: &mut Random) -> Vec<u8> {
    let pick = |random: &mut Random| corpus[random.below(corpus.len() as u64) as usize].1.clone();
    let mut input = pick(random);
    for _ in 0..=random.below(8) {
        let at = random.below(input.len() as u64 + 1) as usize;
        let end = (at + 1 + random.below(16) as usize).min(input.len());
        match random.below(7) {
            0 if at < input.len() => input[at] ^= 1 << random.below(8),
            1 if at < input.len() => input[at] = random.next() as u8,
            2 if at < input.len() => {
                input[at] = [0, 1, 127, 128, 254, 255][random.below(6) as usize]
            }
            3 => drop(input.drain(at..end)),
            4 => {
                let chunk: Vec<u8> = (0..=random.below(16)).map(|_| random.next() as u8).collect();
                input.splice(at..at, chunk);
            }
            5 => {
                let chunk = input[at..end].to_vec();
                input.splice(at..at, chunk);
            }
            _ => {
                let other = pick(random);
                let from = random.below(other.len() as u64 + 1) as usize;
                input.truncate(at);
                input.extend_from_slice(&other[from..]);
            }
        }
    }
    input.truncate(MAX_INPUT_BYTES);
    input
}
