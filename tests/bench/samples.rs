//! Raw samples in JSON Lines format, one line per measurement, and their medians.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Write;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::results;
use super::store::Store;
use crate::support::measure::{Figures, env_number, env_var};

/// The number of rounds to measure, from `ROUNDS` (default 3).
pub fn rounds() -> usize {
    env_number("ROUNDS").unwrap_or(3)
}

/// The load generator that produced a sample.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Generator {
    /// The generator in `support::load`.
    Light,
    /// etcd's own `benchmark` tool.
    Benchmark,
    /// `kube-client`, which uses etcd's Go client.
    Kube,
}

/// One measurement of one load on one server.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Sample {
    pub load: String,
    pub by: Generator,
    pub server: Store,
    /// Index of the round. Each round measures all servers back to back.
    pub round: usize,
    pub figures: Figures,
}

/// One line of the file. The first line describes the machine, and the others are samples.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Record {
    Sample(Sample),
    Machine(BTreeMap<String, String>),
}

/// The samples of one benchmark run.
pub struct Samples {
    path: PathBuf,
    /// The machine, versions, date and commit of the run.
    pub machine: BTreeMap<String, String>,
    samples: Vec<Sample>,
}

impl Samples {
    /// Starts a run of the benchmark `name`, recorded in a scratch file until [`Samples::save`].
    ///
    /// If `RESULTS` names a file, the run appends to that file and includes its samples.
    pub fn create(name: &str) -> Samples {
        let path = env_var("RESULTS").map(PathBuf::from).unwrap_or_else(|| {
            let path = results::scratch(&format!("{name}.jsonl"));
            File::create(&path).unwrap();
            path
        });
        let mut samples = Samples::read(path);
        if samples.machine.is_empty() {
            samples.machine = super::machine::describe();
            samples.append(&Record::Machine(samples.machine.clone()));
        }
        samples
    }

    /// Reads the stored samples of the benchmark `name`, or the file that `RESULTS` names.
    pub fn stored(name: &str) -> Samples {
        Samples::read(
            env_var("RESULTS")
                .map_or_else(|| results::latest(&format!("{name}.jsonl")), PathBuf::from),
        )
    }

    fn read(path: PathBuf) -> Samples {
        let text = std::fs::read_to_string(&path).unwrap_or_default();
        let mut samples = Samples { path, machine: BTreeMap::new(), samples: Vec::new() };
        for line in text.lines() {
            match serde_json::from_str(line)
                .unwrap_or_else(|error| panic!("{}: {error}: {line}", samples.path.display()))
            {
                Record::Sample(sample) => samples.samples.push(sample),
                Record::Machine(machine) => samples.machine = machine,
            }
        }
        samples
    }

    /// Saves a completed run with [`results::save`], unless `RESULTS` chose another file. Returns
    /// whether the stored result was replaced.
    pub fn save(&self, name: &str) -> bool {
        assert!(!self.samples.is_empty(), "nothing was measured: check LOADS and ROUNDS");
        env_var("RESULTS").is_none()
            && results::save(
                &format!("{name}.jsonl"),
                &std::fs::read_to_string(&self.path).unwrap(),
            )
    }

    /// Adds a sample, prints it and writes it immediately, so that an interrupted run loses
    /// nothing.
    pub fn add(&mut self, sample: Sample) {
        let Sample { load, by, server, round, figures } = &sample;
        let figures: Vec<String> =
            figures.iter().map(|(name, figure)| format!("{name}={figure:.3}")).collect();
        println!("{load} {by:?} {server:?} {round}: {}", figures.join(" "));
        self.append(&Record::Sample(sample.clone()));
        self.samples.push(sample);
    }

    fn append(&self, record: &Record) {
        let mut file = File::options().create(true).append(true).open(&self.path).unwrap();
        writeln!(file, "{}", serde_json::to_string(record).unwrap()).unwrap();
    }

    /// The median of a figure over all rounds, or `None` if it was never measured.
    pub fn median(
        &self,
        load: &str,
        by: Generator,
        server: impl Into<Store>,
        figure: &str,
    ) -> Option<f64> {
        let found = self.sorted(load, by, server.into(), figure);
        found.get(found.len() / 2).copied()
    }

    /// The figure of each round, in ascending order.
    pub fn sorted(&self, load: &str, by: Generator, server: Store, figure: &str) -> Vec<f64> {
        let of =
            |sample: &&Sample| sample.load == load && sample.by == by && sample.server == server;
        let mut found: Vec<f64> = self
            .samples
            .iter()
            .filter(of)
            .filter_map(|sample| sample.figures.get(figure))
            .copied()
            .collect();
        found.sort_by(f64::total_cmp);
        found
    }

    /// The measured loads, each with its generator.
    pub fn loads(&self) -> BTreeSet<(&str, Generator)> {
        self.samples.iter().map(|sample| (sample.load.as_str(), sample.by)).collect()
    }

    /// The smallest number of rounds of any load.
    pub fn rounds(&self) -> usize {
        let mut counts: BTreeMap<_, usize> = BTreeMap::new();
        for sample in &self.samples {
            *counts.entry((&sample.load, sample.by, sample.server)).or_default() += 1;
        }
        counts.values().min().copied().unwrap_or(0)
    }
}
