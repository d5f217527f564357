//! Builds one set of binaries that contains all mutants.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value;

use super::{Mutant, rewrite};

/// Source of the function that every mutant calls to check whether it is active. `MUTANT` holds the
/// active mutant's id. Otherwise, if `MUTANTS_SEEN` is set, the id of each mutant reached is
/// appended to that file.
const SWITCH_SOURCE: &str = r#"
/// Whether mutant `id` is active.
#[inline]
pub fn mutated(id: u32) -> bool {
    use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
    const UNKNOWN: u32 = u32::MAX;
    const RECORDING: u32 = u32::MAX - 1;
    const NONE: u32 = u32::MAX - 2;
    static ACTIVE: AtomicU32 = AtomicU32::new(UNKNOWN);
    static SEEN: [AtomicBool; 16_384] = [const { AtomicBool::new(false) }; 16_384];
    let mut active = ACTIVE.load(Relaxed);
    if active == UNKNOWN {
        let requested = std::env::var("MUTANT").ok().and_then(|id| id.parse().ok());
        active = requested.unwrap_or(if std::env::var_os("MUTANTS_SEEN").is_some() { RECORDING } else { NONE });
        ACTIVE.store(active, Relaxed);
    }
    if active == RECORDING && !SEEN[id as usize].swap(true, Relaxed) {
        use std::io::Write;
        let path = std::env::var_os("MUTANTS_SEEN").unwrap_or_default();
        if let Ok(mut file) = std::fs::OpenOptions::new().append(true).create(true).open(path) {
            let _ = file.write_all(format!("{id}\n").as_bytes());
        }
    }
    active == id
}
"#;

/// The paths of the built binaries.
pub struct Binaries {
    /// The unit test binary and the integration test binary.
    pub tests: [PathBuf; 2],
    pub server: PathBuf,
}

/// Builds the tree with all mutants that compile. Also returns the ids of the omitted mutants.
pub fn with_all(work_dir: &Path, mutants: &[Mutant]) -> (Binaries, BTreeSet<usize>) {
    let tree = work_dir.join("tree");
    let files: BTreeSet<&str> = mutants.iter().map(|mutant| &*mutant.file).collect();
    let sources: Vec<(PathBuf, String)> = files
        .iter()
        .map(|file| tree.join(file))
        .map(|path| (path.clone(), fs::read_to_string(path).expect("read a source file")))
        .collect();
    let root = tree.join("src/lib.rs");
    let root_source = fs::read_to_string(&root).expect("read src/lib.rs") + SWITCH_SOURCE;
    fs::write(root, root_source).expect("write src/lib.rs");
    let mut broken = BTreeSet::new();
    loop {
        let mut left_out = broken.clone();
        for ((path, text), file) in sources.iter().zip(&files) {
            let here = mutants.iter().enumerate().filter(|(id, mutant)| mutant.file == *file && !broken.contains(id));
            let (rewritten, unplaced) = rewrite::with_mutants(text, here);
            left_out.extend(unplaced);
            fs::write(path, rewritten).expect("write a mutated source file");
        }
        let found = uncompilable(work_dir, &tree);
        println!("{} mutants do not compile", found.len());
        if found.is_empty() {
            return (binaries(work_dir, &tree), left_out);
        }
        broken.extend(found);
    }
}

fn cargo(work_dir: &Path, tree: &Path, arguments: &[&str]) -> Vec<Value> {
    let mut cargo = Command::new("cargo");
    cargo.args(arguments).args(["--locked", "--message-format=json"]).current_dir(tree).stderr(Stdio::null());
    cargo.env("CARGO_TARGET_DIR", work_dir.join("target")).env("RUSTFLAGS", "-Awarnings");
    cargo.env("CARGO_PROFILE_DEV_DEBUG", "false").env("CARGO_PROFILE_TEST_DEBUG", "false");
    let output = cargo.output().expect("cargo runs").stdout;
    output.split(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice(line).ok()).collect()
}

/// The ids of the mutants that cause compile errors.
fn uncompilable(work_dir: &Path, tree: &Path) -> BTreeSet<usize> {
    let mut broken = BTreeSet::new();
    for output in cargo(work_dir, tree, &["check", "--lib", "--profile=test"]) {
        if output["message"]["level"] != "error" {
            continue;
        }
        let spans = output["message"]["spans"].as_array().cloned().unwrap_or_default();
        let ids = spans.iter().find_map(|span| {
            let text = fs::read_to_string(tree.join(span["file_name"].as_str()?)).ok()?;
            let ids = rewrite::mutants_at(&text, span["byte_start"].as_u64()? as usize);
            (!ids.is_empty()).then_some(ids)
        });
        match ids {
            Some(ids) => broken.extend(ids),
            None if spans.is_empty() => {}
            None => panic!("compile error outside any mutant: {}", output["message"]["rendered"]),
        }
    }
    broken
}

fn binaries(work_dir: &Path, tree: &Path) -> Binaries {
    let output = cargo(work_dir, tree, &["test", "--no-run", "--lib", "--test=tests"]);
    let of = |name: &str| {
        let built = output.iter().find(|output| output["target"]["name"] == name && output["profile"]["test"] == true);
        PathBuf::from(built.and_then(|built| built["executable"].as_str()).expect("cargo built the test binary"))
    };
    Binaries { tests: [of("bramble"), of("tests")], server: work_dir.join("target/debug/bramble") }
}
