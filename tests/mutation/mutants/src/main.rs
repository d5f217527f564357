//! `bramble-mutants PLACE`: a campaign of mutants in one build. PLACE holds `tree`, a copy of the sources, and `list.json`, what `cargo mutants
//! --list --json` has found in it.
//!
//! All mutants are written into the copy, each behind a question whether it is alive; what does not compile is left out. One run of each test
//! tells which mutants it reaches. Then each mutant is alive for the tests that reach it, the quickest first, until one of them falls. In
//! PLACE/missed stands what none has noticed.

mod build;
mod rewrite;
mod run;

use std::path::PathBuf;

use serde_json::Value;

/// A small change of the source. Its number is its place in the list.
pub struct Mutant {
    /// File, line, column, what is changed into what, and where.
    name: String,
    file: String,
    /// What kind of change it is, in cargo-mutants' words.
    genre: String,
    /// Of the changed part; both count from 1.
    line: usize,
    column: usize,
    replacement: String,
}

impl Mutant {
    fn of(value: &Value) -> Mutant {
        let text = |key: &str| value[key].as_str().expect("cargo-mutants tells it").to_owned();
        let number = |key: &str| value["span"]["start"][key].as_u64().expect("cargo-mutants tells it") as usize;
        let (line, column) = (number("line"), number("column"));
        Mutant { name: text("name"), file: text("file"), genre: text("genre"), line, column, replacement: text("replacement") }
    }

    /// Answers that have nothing to do with the function say little, and are many; nor do words and figures for people.
    fn is_dull(&self) -> bool {
        ["fmt::Display", "fmt::Debug", "metrics", "with Ok(Ok", "with Ok(Err"].iter().any(|word| self.name.contains(word))
    }
}

fn main() {
    let place = PathBuf::from(std::env::args().nth(1).expect("usage: bramble-mutants PLACE"));
    let list = std::fs::read(place.join("list.json")).expect("list.json is there");
    let list: Value = serde_json::from_slice(&list).expect("list.json is cargo-mutants' list");
    let mutants: Vec<Mutant> = list.as_array().expect("it is a list").iter().map(Mutant::of).collect();
    let (binaries, left_out) = build::with_all(&place, &mutants);
    let alive: Vec<usize> = (0..mutants.len()).filter(|id| !left_out.contains(id) && !mutants[*id].is_dull()).collect();
    println!("{} of {} mutants are tried", alive.len(), mutants.len());
    let missed = run::campaign(&place, &binaries, alive);
    let lines: Vec<String> = missed.iter().map(|id| format!("{}\n", mutants[*id].name)).collect();
    std::fs::write(place.join("missed"), lines.concat()).expect("the list can be written");
    println!("{} survivors in {}", missed.len(), place.join("missed").display());
}
