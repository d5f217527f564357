//! Where results are saved.
//!
//! `tests/bench/results` holds the latest full run of each benchmark, with its date and commit
//! inside. Partial runs go to `target/tmp/bench`, so that they never replace a full result.

use std::path::{Path, PathBuf};

use crate::support::measure::env_var;

/// Variables that select a subset of a benchmark or change its workload.
const PARTIAL: [&str; 8] =
    ["LOADS", "TOTAL", "VALUE_BYTES", "NODES", "MEGABYTES", "SHAPES", "ROWS", "SEED"];

fn is_partial() -> bool {
    PARTIAL.iter().any(|name| env_var(name).is_some())
}

fn stored(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("bench/results").join(file)
}

/// The path of a stored result. During a partial run, a partial result takes precedence.
pub fn latest(file: &str) -> PathBuf {
    Some(scratch(file)).filter(|path| is_partial() && path.exists()).unwrap_or_else(|| stored(file))
}

/// The path to write a generated document to, given its path in the repository. During a partial
/// run, that is a preview below `target/`.
pub fn document(file: &str) -> PathBuf {
    if is_partial() { scratch(&file.replace('/', "-")) } else { tidy::root().join(file) }
}

/// The path of a file below `target/`, whose directory is created if necessary.
pub fn scratch(file: &str) -> PathBuf {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("bench");
    std::fs::create_dir_all(&dir).unwrap();
    dir.join(file)
}

/// Saves the result of a completed run. Returns whether it replaced the stored result.
pub fn save(file: &str, text: &str) -> bool {
    let is_full = !is_partial();
    let path = if is_full { stored(file) } else { scratch(file) };
    std::fs::write(&path, text)
        .unwrap_or_else(|error| panic!("cannot write {}: {error}", path.display()));
    println!("saved to {}", path.display());
    is_full
}
