//! Guards: targeted mutations. Each guard removes one safety-critical check or step and lists the
//! tests that must then fail.
//!
//! The entries are in the `*.guards` files in this directory, and `entry.rs` describes their
//! syntax. The default test run checks that every entry still matches the source.
//! `make soak SUITE=guards` applies each mutation to a copy of the tree and runs its tests.
//! `GUARD=` selects the guards whose title, location, file or test names contain the given text.

mod entry;
mod sandbox;
mod switches;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use entry::{Guard, Test};
use sandbox::{Built, Restore, Sandbox, Verdict};

/// Lower bound on the number of guards, to detect entries that are silently not loaded.
const MIN_GUARDS: usize = 120;

fn tree() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

fn guards() -> Vec<Guard> {
    let dir = tree().join("tests/mutation/guards");
    let entries = std::fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().path());
    let mut files: Vec<PathBuf> = entries.filter(|path| path.extension().is_some_and(|kind| kind == "guards")).collect();
    files.sort();
    files.iter().flat_map(|path| entry::read(path)).collect()
}

/// Adds the names of all `#[test]` functions under `dir` to `names`.
fn test_names(dir: &Path, names: &mut BTreeSet<String>) {
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            test_names(&path, names);
        } else if path.extension().is_some_and(|kind| kind == "rs") {
            let text = std::fs::read_to_string(&path).unwrap();
            let attributes = text.split("#[test]").skip(1);
            let name = |rest: &str| Some(rest.split_once("fn ")?.1.split_once('(')?.0.to_owned());
            names.extend(attributes.filter_map(name));
        }
    }
}

#[test]
fn guards_match_the_source() {
    let mut names = BTreeSet::new();
    test_names(&tree().join("src"), &mut names);
    test_names(&tree().join("tests"), &mut names);
    let mut problems = Vec::new();
    let mut titles = BTreeSet::new();
    for guard in guards() {
        if let Err(reason) = guard.mutated(&tree()) {
            problems.push(format!("{}: {reason}", guard.location));
        }
        if !titles.insert(guard.title.clone()) {
            problems.push(format!("{}: duplicate guard title", guard.location));
        }
        for test in guard.tests.iter().filter(|test| !names.contains(test.function())) {
            problems.push(format!("{}: there is no test {}", guard.location, test.name));
        }
    }
    assert!(titles.len() >= MIN_GUARDS, "found only {} guards, expected at least {MIN_GUARDS}", titles.len());
    assert!(problems.is_empty(), "stale guard entries; update them to match the source:\n{}", problems.join("\n"));
}

/// A mutation may make a test hang, so a timeout counts as a failure. The report marks those.
#[test]
#[ignore = "builds a copy of the tree, and runs hundreds of tests one by one: make soak SUITE=guards"]
fn soak_mutations_fail_their_tests() {
    let wanted = std::env::var("GUARD").unwrap_or_default();
    let chosen: Vec<Guard> = guards().into_iter().filter(|guard| guard.matches(&wanted)).collect();
    assert!(!chosen.is_empty(), "no guard matches {wanted:?}");
    let sandbox = Sandbox::new(&tree());
    let (switched, switched_files) = sandbox.insert_switches(&chosen);

    let mut baseline: BTreeMap<Test, Verdict> = BTreeMap::new();
    for test in chosen.iter().flat_map(|guard| &guard.tests) {
        if !baseline.contains_key(test) {
            let program = match sandbox.build(test.target) {
                Built::Binary(program) => program,
                Built::Error(reason) => panic!("the tree does not build with the mutation switches inserted: {reason}"),
            };
            baseline.insert(test.clone(), sandbox.run(&program, test));
        }
    }
    let failing: Vec<_> = baseline.iter().filter(|(_, verdict)| **verdict != Verdict::Passed).collect();
    println!("{} guards, {} tests; not passing without a mutation: {failing:?}", chosen.len(), baseline.len());

    let mut survived = Vec::new();
    let mut evaluate = |at: usize, _reverted_on_drop: Restore| {
        let guard = &chosen[at];
        let outcome = outcome(&sandbox, guard);
        let word = if outcome.is_ok() { "killed" } else { "SURVIVED" };
        println!("{:3}/{} {word:8}  {}: {}", at + 1, chosen.len(), guard.title, outcome.clone().unwrap_or_else(|reason| reason));
        if let Err(reason) = outcome {
            survived.push(format!("{}: {}: {reason}", guard.location, guard.title));
        }
    };
    switched.iter().for_each(|at| evaluate(*at, sandbox.switch(*at)));
    drop(switched_files);
    // Each guard without a switch needs its own build.
    for (at, guard) in chosen.iter().enumerate().filter(|(at, _)| !switched.contains(at)) {
        evaluate(at, sandbox.replace(&guard.file, &guard.mutated(&sandbox.root).expect("the guard matches the source")));
    }
    assert!(failing.is_empty(), "tests that do not pass without a mutation: {failing:?}");
    assert!(survived.is_empty(), "{} of {} mutations survived:\n{}", survived.len(), chosen.len(), survived.join("\n"));
}

/// Runs the tests of `guard`, whose mutation must be active. Returns their names if all fail, and
/// otherwise the reason why the mutation survived.
fn outcome(sandbox: &Sandbox, guard: &Guard) -> Result<String, String> {
    let mut failed = Vec::new();
    for test in &guard.tests {
        match sandbox.build(test.target) {
            Built::Error(reason) => return Err(format!("the mutated tree does not build: {reason}")),
            Built::Binary(program) => match sandbox.run(&program, test) {
                Verdict::Failed => failed.push(test.name.clone()),
                Verdict::TimedOut => failed.push(format!("{} (timed out)", test.name)),
                Verdict::Passed => return Err(format!("{} still passes", test.name)),
                Verdict::NotFound => return Err(format!("there is no test {}", test.name)),
            },
        }
    }
    Ok(failed.join(", "))
}
