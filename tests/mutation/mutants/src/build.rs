//! The build that has all mutants.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value;

use super::{Mutant, rewrite};

/// Asked by every mutant. `MUTANT` is the number of the one that is alive; if `MUTANTS_SEEN` is set, who asks is noted there.
const QUESTION: &str = r#"
/// Whether a mutant is alive.
#[inline]
pub fn mutated(id: u32) -> bool {
    use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
    const UNKNOWN: u32 = u32::MAX;
    const NOTING: u32 = u32::MAX - 1;
    const NONE: u32 = u32::MAX - 2;
    static ALIVE: AtomicU32 = AtomicU32::new(UNKNOWN);
    static SEEN: [AtomicBool; 16_384] = [const { AtomicBool::new(false) }; 16_384];
    let mut alive = ALIVE.load(Relaxed);
    if alive == UNKNOWN {
        let asked = std::env::var("MUTANT").ok().and_then(|id| id.parse().ok());
        alive = asked.unwrap_or(if std::env::var_os("MUTANTS_SEEN").is_some() { NOTING } else { NONE });
        ALIVE.store(alive, Relaxed);
    }
    if alive == NOTING && !SEEN[id as usize].swap(true, Relaxed) {
        use std::io::Write;
        let path = std::env::var_os("MUTANTS_SEEN").unwrap_or_default();
        if let Ok(mut file) = std::fs::OpenOptions::new().append(true).create(true).open(path) {
            let _ = file.write_all(format!("{id}\n").as_bytes());
        }
    }
    alive == id
}
"#;

/// What was built.
pub struct Binaries {
    /// The tests inside the crate, and those from outside.
    pub tests: [PathBuf; 2],
    pub server: PathBuf,
}

/// Builds the tree with all mutants that compile. The second are the others.
pub fn with_all(place: &Path, mutants: &[Mutant]) -> (Binaries, BTreeSet<usize>) {
    let tree = place.join("tree");
    let files: BTreeSet<&str> = mutants.iter().map(|mutant| &*mutant.file).collect();
    let sources: Vec<(PathBuf, String)> = files
        .iter()
        .map(|file| tree.join(file))
        .map(|path| (path.clone(), fs::read_to_string(path).expect("a source can be read")))
        .collect();
    let root = tree.join("src/lib.rs");
    let question = fs::read_to_string(&root).expect("the crate has a root") + QUESTION;
    fs::write(root, question).expect("the copy can be written");
    let mut broken = BTreeSet::new();
    loop {
        let mut left_out = broken.clone();
        for ((path, text), file) in sources.iter().zip(&files) {
            let here = mutants.iter().enumerate().filter(|(id, mutant)| mutant.file == *file && !broken.contains(id));
            let (rewritten, unplaced) = rewrite::with_mutants(text, here);
            left_out.extend(unplaced);
            fs::write(path, rewritten).expect("the copy can be written");
        }
        let found = broken_ones(place, &tree);
        println!("{} mutants do not compile", found.len());
        if found.is_empty() {
            return (binaries(place, &tree), left_out);
        }
        broken.extend(found);
    }
}

fn cargo(place: &Path, tree: &Path, arguments: &[&str]) -> Vec<Value> {
    let mut cargo = Command::new("cargo");
    cargo.args(arguments).args(["--locked", "--message-format=json"]).current_dir(tree).stderr(Stdio::null());
    cargo.env("CARGO_TARGET_DIR", place.join("target")).env("RUSTFLAGS", "-Awarnings");
    cargo.env("CARGO_PROFILE_DEV_DEBUG", "false").env("CARGO_PROFILE_TEST_DEBUG", "false");
    let said = cargo.output().expect("cargo runs").stdout;
    said.split(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice(line).ok()).collect()
}

/// The mutants that the compiler complains about.
fn broken_ones(place: &Path, tree: &Path) -> BTreeSet<usize> {
    let mut broken = BTreeSet::new();
    for said in cargo(place, tree, &["check", "--lib", "--profile=test"]) {
        if said["message"]["level"] != "error" {
            continue;
        }
        let spans = said["message"]["spans"].as_array().cloned().unwrap_or_default();
        let ids = spans.iter().find_map(|span| {
            let text = fs::read_to_string(tree.join(span["file_name"].as_str()?)).ok()?;
            let ids = rewrite::mutants_at(&text, span["byte_start"].as_u64()? as usize);
            (!ids.is_empty()).then_some(ids)
        });
        match ids {
            Some(ids) => broken.extend(ids),
            None if spans.is_empty() => {}
            None => panic!("no mutant, and still: {}", said["message"]["rendered"]),
        }
    }
    broken
}

fn binaries(place: &Path, tree: &Path) -> Binaries {
    let said = cargo(place, tree, &["test", "--no-run", "--lib", "--test=tests"]);
    let of = |name: &str| {
        let built = said.iter().find(|said| said["target"]["name"] == name && said["profile"]["test"] == true);
        PathBuf::from(built.and_then(|built| built["executable"].as_str()).expect("the tests compile as the crate does"))
    };
    Binaries { tests: [of("bramble"), of("tests")], server: place.join("target/debug/bramble") }
}
