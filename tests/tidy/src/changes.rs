//! Selects the guards whose source, tests or definition differ from a commit.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::guards::{self, Guard, Target, Test};

/// The differences between a commit and the work tree.
pub struct Changes {
    /// The changed, deleted and untracked files, relative to the repository root.
    pub files: Vec<PathBuf>,
    /// The guards that the commit defines.
    pub old_guards: Vec<Guard>,
}

impl Changes {
    /// Compares the work tree at `root` with `commit`.
    ///
    /// # Errors
    /// Git cannot be run, or does not know the commit.
    pub fn since(root: &Path, commit: &str) -> Result<Changes, String> {
        let tracked =
            git(root, &["diff", "--name-only", "--no-renames", "--end-of-options", commit, "--"])?;
        let untracked = git(root, &["ls-files", "--others", "--exclude-standard"])?;
        let files = tracked.lines().chain(untracked.lines()).map(PathBuf::from).collect();
        let mut old_guards = Vec::new();
        for file in git(root, &["ls-tree", "-r", "--name-only", commit, guards::DIRECTORY])?.lines()
        {
            if file.ends_with(".guards") {
                old_guards.extend(guards::parse(
                    Path::new(file),
                    &git(root, &["show", &format!("{commit}:{file}")])?,
                ));
            }
        }
        Ok(Changes { files, old_guards })
    }

    /// Whether the guard's file, the sources of its tests, or its definition has changed.
    pub fn affect(&self, guard: &Guard) -> bool {
        let is_new = !self.old_guards.iter().any(|old| old.has_definition_of(guard));
        let sources: Vec<PathBuf> =
            guard.tests.iter().flat_map(test_sources).chain([guard.file.clone()]).collect();
        is_new
            || self.files.iter().any(|file| sources.iter().any(|source| file.starts_with(source)))
    }
}

/// The files and directories that hold a test and its helpers, relative to the repository root.
/// Some may not exist.
pub fn test_sources(test: &Test) -> Vec<PathBuf> {
    let modules: Vec<&str> = test.name.split("::").collect();
    let module = |path: PathBuf| vec![path.with_extension("rs"), path];
    match test.target {
        Target::Sim => vec!["tests/sim".into()],
        Target::Tests if modules[0] == "golden" => vec!["tests/golden".into()],
        Target::Tests => [
            module(["tests", modules[0], modules[1]].iter().collect()),
            vec!["tests/support".into()],
        ]
        .concat(),
        Target::Lib => {
            let subject = Path::new("src/core")
                .join(modules.iter().take_while(|name| **name != "tests").collect::<PathBuf>());
            // The module `tests` may be inline.
            [
                module(subject.join("tests")),
                vec![subject.with_extension("rs"), subject.join("mod.rs")],
            ]
            .concat()
        }
    }
}

/// Runs git in `root`, and returns its output.
fn git(root: &Path, args: &[&str]) -> Result<String, String> {
    let output = Command::new("git")
        .args(args)
        .current_dir(root)
        .output()
        .map_err(|error| format!("cannot run git: {error}"))?;
    if !output.status.success() {
        return Err(format!(
            "git {} has failed: {}",
            args.join(" "),
            String::from_utf8_lossy(&output.stderr).trim()
        ));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
