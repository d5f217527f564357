//! `bramble-mutants DIR`: mutation testing with a single build. `DIR` contains `tree`, a copy of
//! the sources, and `list.json`, the output of `cargo mutants --list --json` for it.
//!
//! All mutants are written into the copy, each behind a runtime switch, and those that do not
//! compile are omitted. Each test runs once to record the mutants it reaches. Each mutant is then
//! activated for those tests, fastest first, until one fails. The survivors are listed in
//! `DIR/missed`.

mod build;
mod rewrite;
mod run;

use std::path::PathBuf;

use serde_json::Value;

/// A small source change. Its id is its index in the list.
pub struct Mutant {
    /// The description from cargo-mutants: file, line, column, change and function.
    name: String,
    file: String,
    /// The kind of change, as named by cargo-mutants.
    genre: String,
    /// Start of the changed code. Line and column are 1-based.
    line: usize,
    column: usize,
    replacement: String,
}

impl Mutant {
    fn of(value: &Value) -> Mutant {
        let text = |key: &str| value[key].as_str().expect("list.json has this field").to_owned();
        let number = |key: &str| value["span"]["start"][key].as_u64().expect("list.json has this field") as usize;
        let (line, column) = (number("line"), number("column"));
        Mutant { name: text("name"), file: text("file"), genre: text("genre"), line, column, replacement: text("replacement") }
    }

    /// Whether to skip this mutant. Nested `Result` return values are numerous and uninformative,
    /// and formatting and metrics do not affect correctness.
    fn is_uninteresting(&self) -> bool {
        ["fmt::Display", "fmt::Debug", "metrics", "with Ok(Ok", "with Ok(Err"].iter().any(|word| self.name.contains(word))
    }
}

fn main() {
    let work_dir = PathBuf::from(std::env::args().nth(1).expect("usage: bramble-mutants DIR"));
    let list = std::fs::read(work_dir.join("list.json")).expect("read list.json");
    let list: Value = serde_json::from_slice(&list).expect("list.json is valid JSON");
    let mutants: Vec<Mutant> = list.as_array().expect("list.json is an array").iter().map(Mutant::of).collect();
    let (binaries, left_out) = build::with_all(&work_dir, &mutants);
    let selected: Vec<usize> =
        (0..mutants.len()).filter(|id| !left_out.contains(id) && !mutants[*id].is_uninteresting()).collect();
    println!("testing {} of {} mutants", selected.len(), mutants.len());
    let missed = run::campaign(&work_dir, &binaries, selected);
    let lines: Vec<String> = missed.iter().map(|id| format!("{}\n", mutants[*id].name)).collect();
    std::fs::write(work_dir.join("missed"), lines.concat()).expect("write the list of survivors");
    println!("{} survivors in {}", missed.len(), work_dir.join("missed").display());
}
