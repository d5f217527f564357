//! Parses `*.guards` files. Blank lines separate entries, and `#` starts a comment:
//!
//! ```text
//! guard a frame is synced before it counts as durable
//! file src/core/wal/mod.rs
//! - let sync = self.sync(segment)?;
//! + let sync = Duration::ZERO;
//! lib wal::tests::writing::an_append_is_one_write_and_one_sync_of_whole_sectors
//! ```
//!
//! The `-` lines are text that must occur exactly once in the file, and the `+` lines replace it.
//! `lib` names a unit test of `bramble-core`, `tests` a black-box test, and `sim` a simulator test.
//! Every listed test must fail under the mutation.

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

/// The directory of the `*.guards` files, relative to the repository root.
const DIRECTORY: &str = "tests/mutation/guards";

/// A targeted mutation and the tests that must detect it.
pub struct Guard {
    /// The property that the original code ensures.
    pub title: String,
    /// The file to mutate, relative to the repository root.
    pub file: PathBuf,
    find: Vec<String>,
    replacement: Vec<String>,
    pub tests: Vec<Test>,
    /// File and line of the entry, for messages.
    pub location: String,
}

/// A test, identified by its full path.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Test {
    pub target: Target,
    pub name: String,
}

/// The cargo target that contains a test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Target {
    Lib,
    Tests,
    /// The simulator, which tries up to 2,000 seeds by default.
    Sim,
}

impl Guard {
    /// Whether the guard's title, location, file or a test name contains `text`.
    pub fn matches(&self, text: &str) -> bool {
        let file = self.file.to_string_lossy();
        [&self.title, &self.location, &*file].iter().any(|field| field.contains(text))
            || self.tests.iter().any(|test| test.name.contains(text))
    }

    /// The byte range in `text` that the mutation replaces.
    pub fn span(&self, text: &str) -> Option<Range<usize>> {
        let find = self.find.join("\n");
        text.find(&find).map(|at| at..at + find.len())
    }

    /// Returns `text` with the mutation applied.
    pub fn apply_to(&self, text: &str) -> String {
        text.replacen(&self.find.join("\n"), &self.replacement.join("\n"), 1)
    }

    /// Reads the guard's file under `tree` and returns it with the mutation applied.
    ///
    /// # Errors
    /// The file cannot be read, or the text to replace does not occur exactly once.
    pub fn mutated(&self, tree: &Path) -> Result<String, String> {
        let text = fs::read_to_string(tree.join(&self.file))
            .map_err(|error| format!("{}: {error}", self.file.display()))?;
        let find = self.find.join("\n");
        match text.matches(&find).count() {
            1 => Ok(self.apply_to(&text)),
            count => {
                Err(format!("expected 1 match in {}, found {count}: {find}", self.file.display()))
            }
        }
    }
}

/// The entries of all `*.guards` files.
pub fn all() -> Vec<Guard> {
    let dir = crate::root().join(DIRECTORY);
    let entries = fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().path());
    let mut files: Vec<PathBuf> =
        entries.filter(|path| path.extension().is_some_and(|kind| kind == "guards")).collect();
    files.sort();
    files.iter().flat_map(|path| parse(path, &fs::read_to_string(path).unwrap())).collect()
}

/// Parses `text`, the entries of the `*.guards` file at `path`. Panics on a syntax error.
fn parse(path: &Path, text: &str) -> Vec<Guard> {
    let name = path.file_name().unwrap().to_string_lossy().into_owned();
    let mut guards: Vec<Guard> = Vec::new();
    for (number, line) in text.lines().enumerate() {
        let location = format!("{name}:{}", number + 1);
        let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
        if word == "guard" {
            let empty = Guard {
                title: rest.into(),
                file: PathBuf::new(),
                find: vec![],
                replacement: vec![],
                tests: vec![],
                location,
            };
            guards.push(empty);
            continue;
        }
        if word.is_empty() || word.starts_with('#') {
            continue;
        }
        let guard =
            guards.last_mut().unwrap_or_else(|| panic!("{location}: an entry begins with `guard`"));
        let test = |target| Test { target, name: rest.into() };
        match word {
            "file" => guard.file = rest.into(),
            "-" => guard.find.push(rest.into()),
            "+" => guard.replacement.push(rest.into()),
            "lib" => guard.tests.push(test(Target::Lib)),
            "tests" => guard.tests.push(test(Target::Tests)),
            "sim" => guard.tests.push(test(Target::Sim)),
            _ => panic!(
                "{location}: unknown keyword {word:?}; expected guard, file, -, +, lib, tests or sim"
            ),
        }
    }
    for Guard { find, tests, location, .. } in &guards {
        assert!(
            !find.is_empty() && !tests.is_empty(),
            "{location}: an entry needs a `-` line and at least one test"
        );
    }
    guards
}
