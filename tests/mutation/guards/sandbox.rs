//! A copy of the source tree in which mutations are applied. It has its own target directory, so
//! that builds are incremental.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use tidy::guards::{Guard, Target, Test};

use super::switches;
use crate::support::command::Running;

/// The paths to copy. Tests include pages of the manual, and the units.
const PARTS: [&str; 6] = ["Cargo.toml", "Cargo.lock", "docs", "src", "systemd", "tests"];
/// Binaries that the tests need. The directory is symlinked instead of copied.
const LINKED: &str = "tests/oracle/bin";
/// The file in the copy that holds the number of the active switch.
const SWITCH: &str = "broken";
/// Timeout for a full build on a slow, busy machine.
const BUILD_LIMIT: Duration = Duration::from_secs(1800);
/// Number of seeds within which the simulator must detect a mutation, unless `SEEDS` is set.
const SIMULATED_RUNS: &str = "2000";
/// Timeout for those seeds on a slow, busy machine.
const SIMULATION_LIMIT: Duration = Duration::from_secs(3600);
/// Timeout for one test: several times the duration of the longest.
const TEST_LIMIT: Duration = Duration::from_secs(90);

pub struct Sandbox {
    tree: PathBuf,
    /// Root of the copy. Mutations apply to the copy, so the original can be edited during a run.
    pub root: PathBuf,
    target: PathBuf,
    /// Exclusive lock, since concurrent runs would revert each other's mutations.
    _lock: fs::File,
}

/// The result of a build.
pub enum Built {
    /// The path of the test binary.
    Binary(PathBuf),
    /// The compiler's error output.
    Error(String),
}

/// The result of running one test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Passed,
    Failed,
    TimedOut,
    /// There is no test of that name.
    NotFound,
}

/// Restores a modified file in the copy when dropped.
pub struct Restore {
    path: PathBuf,
    original: String,
}

impl Drop for Restore {
    fn drop(&mut self) {
        fs::write(&self.path, &self.original).expect("restore the mutated file");
    }
}

impl Sandbox {
    /// Creates the copy, or updates the one from an earlier run.
    pub fn new(tree: &Path) -> Sandbox {
        let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("guards");
        let root = dir.join("tree");
        fs::create_dir_all(&root).unwrap();
        let lock = fs::File::create(dir.join("lock")).unwrap();
        lock.lock().unwrap();
        let sandbox =
            Sandbox { tree: tree.to_owned(), root, target: dir.join("target"), _lock: lock };
        for part in PARTS {
            sandbox.copy(Path::new(part)).unwrap();
        }
        sandbox
    }

    /// Copies `part` recursively. Unchanged files are not rewritten, so cargo does not rebuild
    /// them.
    fn copy(&self, part: &Path) -> io::Result<()> {
        let from = self.tree.join(part);
        let to = self.root.join(part);
        if part == Path::new(LINKED) {
            if to.symlink_metadata().is_err() {
                std::os::unix::fs::symlink(from, to)?;
            }
        } else if from.is_dir() {
            fs::create_dir_all(&to)?;
            for old in fs::read_dir(&to)? {
                let old = old?;
                if !from.join(old.file_name()).exists() {
                    if old.path().is_dir() {
                        fs::remove_dir_all(old.path())?
                    } else {
                        fs::remove_file(old.path())?
                    }
                }
            }
            for entry in fs::read_dir(&from)? {
                self.copy(&part.join(entry?.file_name()))?;
            }
        } else {
            let text = fs::read(&from)?;
            if fs::read(&to).ok().as_ref() != Some(&text) {
                fs::write(&to, text)?;
            }
        }
        Ok(())
    }

    /// Replaces the contents of a file in the copy until the result is dropped.
    #[must_use]
    pub fn replace(&self, file: &Path, text: &str) -> Restore {
        let path = self.root.join(file);
        let original = fs::read_to_string(&path).unwrap();
        fs::write(&path, text).unwrap();
        Restore { path, original }
    }

    /// Inserts a runtime switch, initially off, for every guard that supports one. Returns the
    /// indices of those guards and the modified files, which are restored when dropped.
    pub fn insert_switches(&self, guards: &[Guard]) -> (BTreeSet<usize>, Vec<Restore>) {
        let root = Path::new("src/core/lib.rs");
        let mut by_file = BTreeMap::from([(root, Vec::new())]);
        for (number, guard) in
            guards.iter().enumerate().filter(|(_, guard)| guard.file.starts_with("src/core"))
        {
            by_file.entry(&guard.file).or_default().push((number, guard));
        }
        let mut switched = BTreeSet::new();
        let mut files = Vec::new();
        for (file, guards) in by_file {
            let (mut text, numbers) =
                switches::insert(&fs::read_to_string(self.root.join(file)).unwrap(), &guards);
            if file == root {
                text += &switches::reader(&self.root.join(SWITCH));
            }
            switched.extend(numbers);
            files.push(self.replace(file, &text));
        }
        fs::write(self.root.join(SWITCH), "none").unwrap();
        (switched, files)
    }

    /// Activates mutation `number` in processes started from now until the result is dropped.
    #[must_use]
    pub fn switch(&self, number: usize) -> Restore {
        self.replace(Path::new(SWITCH), &number.to_string())
    }

    /// Builds the tests of a target.
    pub fn build(&self, target: Target) -> Built {
        let mut command = Command::new(env!("CARGO"));
        command.args([
            "test",
            "--locked",
            "--workspace",
            "--no-run",
            "--message-format=json-render-diagnostics",
        ]);
        match target {
            Target::Lib => {
                let others = ["bramble", "bramble-commands", "bramble-tests", "tidy"];
                command
                    .args(["--profile", "dev", "--lib"])
                    .args(others.map(|package| format!("--exclude={package}")))
            }
            Target::Tests => command.args(["--test", "tests"]),
            Target::Sim => command.args(["--test", "sim"]),
        };
        command.current_dir(&self.root).env("CARGO_TARGET_DIR", &self.target);
        let (output, ended) = Running::start(command, "").finish_within(BUILD_LIMIT);
        assert!(ended, "the build timed out:\n{}", output.stderr);
        if output.code != Some(0) {
            return Built::Error(output.stderr);
        }
        let messages = output.text();
        let executable = |line: &str| {
            let message: serde_json::Value = serde_json::from_str(line).ok()?;
            let is_test = message["profile"]["test"].as_bool()?;
            message["executable"].as_str().filter(|_| is_test).map(PathBuf::from)
        };
        Built::Binary(messages.lines().find_map(executable).expect("cargo reports the test binary"))
    }

    /// Runs one test in its own process, since a mutation may abort the process.
    pub fn run(&self, program: &Path, test: &Test) -> Verdict {
        let mut command = Command::new(program);
        command
            .args(["--include-ignored", "--exact", &test.name])
            .current_dir(&self.root)
            .env_remove("BRAMBLE_BIN");
        let simulates = test.target == Target::Sim;
        if simulates {
            command.env("SEEDS", std::env::var("SEEDS").as_deref().unwrap_or(SIMULATED_RUNS));
        }
        let limit = if simulates { SIMULATION_LIMIT } else { TEST_LIMIT };
        let (output, ended) = Running::start(command, "").finish_within(limit);
        if !ended {
            return Verdict::TimedOut;
        }
        match output.code {
            Some(0) if output.text().contains(" 1 passed;") => Verdict::Passed,
            Some(0) => Verdict::NotFound,
            _ => Verdict::Failed,
        }
    }
}
