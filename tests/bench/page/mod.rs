//! Rewrites the generated parts of the documentation from the stored results, without measuring.
//!
//! A generated block starts with the line `<!-- generated: NAME -->` and ends with `<!-- end -->`.
//! After a partial run, the output is a preview in `target/tmp/bench`.

mod chart;
mod panels;
mod reports;
mod sweep;
mod tables;

use std::collections::BTreeMap;

use super::samples::{Generator, Samples};
use super::store::Store;
use super::wear::Setup;
use super::{Missed, apiserver, emulated, features, kubernetes, one_member, results, wear};

const FILES: [&str; 3] = ["docs/performance.md", "tests/bench/README.md", "README.md"];
const START: &str = "<!-- generated: ";
const END: &str = "<!-- end -->";

/// The samples of the benchmarks that store them.
struct Measured {
    apiserver: Samples,
    kubernetes: Samples,
    one_member: Samples,
    wear: Samples,
    k3s_switch: Samples,
    features: Samples,
}

/// Each method returns the median of a figure, or `None` if it was not measured.
impl Measured {
    fn apiserver(&self, load: &str, store: Store, figure: &str) -> Option<f64> {
        self.apiserver.median(load, Generator::Kube, store, figure)
    }

    fn kubernetes(&self, store: Store, figure: &str) -> Option<f64> {
        self.kubernetes.median(kubernetes::NAME, Generator::Kube, store, figure)
    }

    fn wear(&self, setup: &Setup, mount: &str, figure: &str) -> Option<f64> {
        self.wear.median(&setup.load(mount), Generator::Light, setup.store, figure)
    }
}

/// Runs the `page` command.
pub fn run() -> Missed {
    let measured = Measured {
        apiserver: Samples::stored(apiserver::NAME),
        kubernetes: Samples::stored(kubernetes::NAME),
        one_member: Samples::stored(one_member::NAME),
        wear: Samples::stored(wear::NAME),
        k3s_switch: Samples::stored(wear::switch::NAME),
        features: Samples::stored(features::NAME),
    };
    for file in FILES {
        let text = std::fs::read_to_string(tidy::root().join(file)).unwrap();
        let path = results::document(file);
        std::fs::write(&path, rewrite(&text, &measured)).unwrap();
        println!("wrote {}", path.display());
    }
    Missed::new()
}

fn rewrite(text: &str, measured: &Measured) -> String {
    let mut parts = text.split(START);
    let mut new = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (name, rest) = part.split_once(" -->\n").expect("a block starts with its name");
        let (_, after) =
            rest.split_once(END).unwrap_or_else(|| panic!("the block {name} has no end"));
        let block = block(name, measured).unwrap_or_else(|| {
            eprintln!("the results for the block {name} are missing or incomplete");
            "Not measured.\n".to_owned()
        });
        new += &format!("{START}{name} -->\n{block}{END}{after}");
    }
    new
}

/// The text of a block, or `None` if a result that it needs is missing.
fn block(name: &str, measured: &Measured) -> Option<String> {
    match name {
        "headline" => tables::headline(measured),
        "requests" => panels::requests(measured),
        "start" => panels::start(measured),
        "idle-wear" => panels::idle_wear(&measured.k3s_switch),
        "idle-memory" => panels::idle_memory(&measured.k3s_switch),
        "outages" => panels::outages(),
        "kubernetes" => tables::kubernetes(measured),
        "one-member" => tables::one_member(measured),
        "cluster-wear" => tables::wear_table(measured, wear::CLUSTER_CASES),
        "wear" => tables::wear(measured),
        "k3s-switch" => tables::k3s_switch(&measured.k3s_switch),
        "features" => tables::features(&measured.features),
        emulated::NAME => tables::emulated(&Samples::stored(emulated::NAME)),
        "bad-board" => reports::bad_board(),
        "bad-board-sweep" => sweep::block(),
        _ => reports::table(name),
    }
}

/// Formats a Markdown table. The first `text_columns` columns are left-aligned.
pub fn markdown(header: &[&str], text_columns: usize, rows: &[Vec<String>]) -> String {
    let mut table = format!("| {} |\n|", header.join(" | ")).replacen("|  |", "| |", 1);
    table.extend(
        (0..header.len()).map(|column| if column < text_columns { "---|" } else { "--:|" }),
    );
    table.extend(rows.iter().map(|row| format!("\n| {} |", row.join(" | "))));
    table + "\n"
}

/// A sentence that says which build was measured, where and how often.
fn provenance(
    benchmark: &str,
    machine: &BTreeMap<String, String>,
    rounds: usize,
) -> Option<String> {
    let rounds =
        if rounds == 1 { "one round".to_owned() } else { format!("medians of {rounds} rounds") };
    provenance_with(benchmark, machine, &rounds)
}

/// Like [`provenance`], with any description of the rounds.
fn provenance_with(
    benchmark: &str,
    machine: &BTreeMap<String, String>,
    rounds: &str,
) -> Option<String> {
    let build = machine.get("build")?;
    let commit = machine.get("commit")?;
    let cpu = machine.get("cpu")?;
    Some(format!("`{benchmark}`: {build} build at commit {commit}, {rounds}; {cpu}.\n"))
}
