//! Checks that every mutation guard still quotes the source, and names tests that exist.

use std::collections::BTreeSet;
use std::path::Path;

use tidy::{guards, root};

/// Lower bound on the number of guards, to detect entries that are silently not loaded.
const MIN_GUARDS: usize = 120;

/// Adds the paths of all `#[test]` functions under `dir` to `names`. `prefix` is the path of that
/// directory's module.
fn test_names(dir: &Path, prefix: &str, names: &mut BTreeSet<String>) {
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let module = match path.file_stem().unwrap().to_str().unwrap() {
            "main" | "mod" => prefix.to_owned(),
            stem => format!("{prefix}{stem}::"),
        };
        if path.is_dir() {
            test_names(&path, &module, names);
        } else if path.extension().is_some_and(|kind| kind == "rs") {
            let text = std::fs::read_to_string(&path).unwrap();
            let module = if text.contains("\nmod tests {") { module + "tests::" } else { module };
            let attributes = text.split("#[test]").skip(1);
            let name = |rest: &str| {
                Some(format!("{module}{}", rest.split_once("fn ")?.1.split_once('(')?.0))
            };
            names.extend(attributes.filter_map(name));
        }
    }
}

#[test]
fn guards_match_the_source() {
    let mut names = BTreeSet::new();
    for dir in ["src/core", "tests", "tests/sim"] {
        test_names(&root().join(dir), "", &mut names);
    }
    let mut problems = Vec::new();
    let mut titles = BTreeSet::new();
    for guard in guards::all() {
        if let Err(reason) = guard.mutated(root()) {
            problems.push(format!("{}: {reason}", guard.location));
        }
        if !titles.insert(guard.title.clone()) {
            problems.push(format!("{}: duplicate guard title", guard.location));
        }
        for test in guard.tests.iter().filter(|test| !names.contains(&test.name)) {
            problems.push(format!("{}: there is no test {}", guard.location, test.name));
        }
    }
    assert!(
        titles.len() >= MIN_GUARDS,
        "found only {} guards, expected at least {MIN_GUARDS}",
        titles.len()
    );
    assert!(
        problems.is_empty(),
        "stale guard entries; update them to match the source:\n{}",
        problems.join("\n")
    );
}
