//! Selects the guards whose source, tests or definition differ from a commit in more than their
//! formatting and comments.

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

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
        // The old and the new text of a Rust file that exists on both sides.
        let versions = |file: &Path| {
            file.extension().filter(|kind| *kind == "rs")?;
            let old = git(root, &["show", &format!("{commit}:{}", file.display())]).ok()?;
            Some((old, fs::read_to_string(root.join(file)).ok()?))
        };
        let mut files = Vec::from_iter(tracked.lines().chain(untracked.lines()).map(PathBuf::from));
        files.retain(|file| versions(file).is_none_or(|(old, new)| !is_same_code(&old, &new)));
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
        // A reformatted source needs new quotations, which still make the same mutation.
        for new in guards::all() {
            let is_counterpart = |old: &&mut Guard| {
                (&old.title, &old.file, &old.tests) == (&new.title, &new.file, &new.tests)
            };
            if let Some(old) = old_guards.iter_mut().find(is_counterpart)
                && !old.has_definition_of(&new)
                && let Some((old_text, new_text)) = versions(&new.file)
                && is_same_code(&old.apply_to(&old_text), &new.apply_to(&new_text))
            {
                *old = new;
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

/// Whether two Rust sources differ only in their formatting and their lines of comments. Without
/// rustfmt, other formatting counts as a difference.
pub fn is_same_code(old: &str, new: &str) -> bool {
    let code = |text: &str| {
        let is_code = |line: &&str| !line.trim().is_empty() && !line.trim_start().starts_with("//");
        Vec::from_iter(text.lines().filter(is_code)).join("\n")
    };
    let old = code(old);
    let new = code(new);
    old == new || format(&old).is_some_and(|old| Some(old) == format(&new))
}

fn format(source: &str) -> Option<Vec<u8>> {
    let mut rustfmt = Command::new("rustfmt");
    rustfmt.arg("--edition=2024").current_dir(crate::root());
    let mut child = rustfmt.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().ok()?;
    // rustfmt reads all its input before it writes.
    let written = child.stdin.take()?.write_all(source.as_bytes());
    let output = child.wait_with_output().ok()?;
    (written.is_ok() && output.status.success()).then_some(output.stdout)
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
