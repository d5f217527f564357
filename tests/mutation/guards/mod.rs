//! Guards: targeted mutations. Each guard removes one safety-critical check or step and lists the
//! tests that must then fail.
//!
//! The entries are in the `*.guards` files in this directory, and [`tidy::guards`] describes their
//! syntax. `make tidy` checks that every entry still matches the source.
//! `make soak SUITE=guards` applies each mutation to a copy of the tree and runs its tests.
//! `GUARD=` selects the guards whose title, location, file or test names contain the given text.

mod sandbox;
mod switches;

use std::collections::BTreeMap;

use sandbox::{Built, Restore, Sandbox, Verdict};
use tidy::guards::{self, Guard, Test};

/// A mutation may make a test hang, so a timeout counts as a failure. The report marks those.
#[test]
#[ignore = "builds a copy of the tree, and runs hundreds of tests one by one: make soak SUITE=guards"]
fn soak_mutations_fail_their_tests() {
    let wanted = std::env::var("GUARD").unwrap_or_default();
    let chosen: Vec<Guard> =
        guards::all().into_iter().filter(|guard| guard.matches(&wanted)).collect();
    assert!(!chosen.is_empty(), "no guard matches {wanted:?}");
    let sandbox = Sandbox::new(tidy::root());
    let (switched, switched_files) = sandbox.insert_switches(&chosen);

    let mut baseline: BTreeMap<Test, Verdict> = BTreeMap::new();
    for test in chosen.iter().flat_map(|guard| &guard.tests) {
        if !baseline.contains_key(test) {
            let program = match sandbox.build(test.target) {
                Built::Binary(program) => program,
                Built::Error(reason) => {
                    panic!("the tree does not build with the mutation switches inserted: {reason}")
                }
            };
            baseline.insert(test.clone(), sandbox.run(&program, test));
        }
    }
    let failing: Vec<_> =
        baseline.iter().filter(|(_, verdict)| **verdict != Verdict::Passed).collect();
    println!(
        "{} guards, {} tests; not passing without a mutation: {failing:?}",
        chosen.len(),
        baseline.len()
    );

    let mut survived = Vec::new();
    let mut evaluate = |at: usize, _reverted_on_drop: Restore| {
        let guard = &chosen[at];
        let outcome = outcome(&sandbox, guard);
        let word = if outcome.is_ok() { "killed" } else { "SURVIVED" };
        println!(
            "{:3}/{} {word:8}  {}: {}",
            at + 1,
            chosen.len(),
            guard.title,
            outcome.clone().unwrap_or_else(|reason| reason)
        );
        if let Err(reason) = outcome {
            survived.push(format!("{}: {}: {reason}", guard.location, guard.title));
        }
    };
    switched.iter().for_each(|at| evaluate(*at, sandbox.switch(*at)));
    drop(switched_files);
    // Each guard without a switch needs its own build.
    for (at, guard) in chosen.iter().enumerate().filter(|(at, _)| !switched.contains(at)) {
        evaluate(
            at,
            sandbox.replace(
                &guard.file,
                &guard.mutated(&sandbox.root).expect("the guard matches the source"),
            ),
        );
    }
    assert!(failing.is_empty(), "tests that do not pass without a mutation: {failing:?}");
    assert!(
        survived.is_empty(),
        "{} of {} mutations survived:\n{}",
        survived.len(),
        chosen.len(),
        survived.join("\n")
    );
}

/// Runs the tests of `guard`, whose mutation must be active. Returns their names if all fail, and
/// otherwise the reason why the mutation survived.
fn outcome(sandbox: &Sandbox, guard: &Guard) -> Result<String, String> {
    let mut failed = Vec::new();
    for test in &guard.tests {
        match sandbox.build(test.target) {
            Built::Error(reason) => {
                return Err(format!("the mutated tree does not build: {reason}"));
            }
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
