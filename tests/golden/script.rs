//! The golden script runner.
//!
//! A script consists of blocks separated by an empty line. A block has commands and `#` comments,
//! then `---`, then the expected output. The output of a command in parentheses is discarded.
//! `BLESS=1` replaces the expected output with the actual output; review the diff.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

/// Executes the commands of one script.
pub trait Runner {
    /// Runs one command; returns lines of output.
    fn run(&mut self, command: &str) -> Vec<String>;
}

/// Runs every script in `tests/golden/scripts/<suite>`, each with a new runner.
pub fn run_scripts<S: Runner>(suite: &str, new: impl Fn() -> S) {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("golden/scripts").join(suite);
    let mut scripts: Vec<PathBuf> = std::fs::read_dir(&dir)
        .expect("scripts")
        .map(|entry| entry.expect("entry").path())
        .collect();
    scripts.sort();
    assert!(!scripts.is_empty(), "no scripts in {}", dir.display());
    let mut failed = 0;
    for path in scripts {
        let expected = std::fs::read_to_string(&path).expect("script");
        let got = replay(&expected, &mut new());
        if got == expected {
            continue;
        }
        if std::env::var_os("BLESS").is_some() {
            std::fs::write(&path, got).expect("write script");
        } else {
            failed += 1;
            show_difference(&path, &expected, &got);
        }
    }
    assert_eq!(failed, 0, "scripts with unexpected output; BLESS=1 accepts the new output");
}

fn replay(script: &str, runner: &mut dyn Runner) -> String {
    let blocks: Vec<String> = script
        .trim()
        .split("\n\n")
        .map(|block| replay_block(block.trim_matches('\n'), runner))
        .collect();
    blocks.join("\n")
}

fn replay_block(block: &str, runner: &mut dyn Runner) -> String {
    let mut text = String::new();
    let mut output = Vec::new();
    let commands: Vec<&str> = block.lines().take_while(|line| *line != "---").collect();
    for line in &commands {
        writeln!(text, "{line}").expect("a string");
        if line.starts_with('#') {
            continue;
        }
        match line.strip_prefix('(').and_then(|line| line.strip_suffix(')')) {
            Some(silent) => drop(runner.run(silent)),
            None => output.extend(runner.run(line)),
        }
    }
    if commands.iter().any(|line| !line.starts_with('#')) {
        text.push_str("---\n");
    }
    output.iter().for_each(|line| writeln!(text, "{line}").expect("a string"));
    text
}

fn show_difference(path: &Path, expected: &str, got: &str) {
    let at = expected.lines().zip(got.lines()).take_while(|(a, b)| a == b).count();
    let from = |text: &str| {
        text.lines().skip(at).take(8).map(|line| format!("    {line}\n")).collect::<String>()
    };
    eprintln!(
        "{} line {}\n  expected:\n{}  got:\n{}",
        path.display(),
        at + 1,
        from(expected),
        from(got)
    );
}
