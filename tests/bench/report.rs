//! A table that compares Bramble with etcd, printed and saved as text.

use std::fmt::Display;

use super::{Missed, machine, results, targets};
use crate::support::measure::Pair;

/// A table under construction. Each row is printed when it is added.
pub struct Report {
    name: String,
    text: String,
    rows: usize,
    notes: Vec<String>,
    missed: Missed,
}

impl Report {
    /// Starts the report of the benchmark `name`. `disk` describes the servers' storage.
    pub fn new(name: &str, disk: &str) -> Report {
        let mut report = Report {
            name: name.to_owned(),
            text: String::new(),
            rows: 0,
            notes: Vec::new(),
            missed: Missed::new(),
        };
        let machine = machine::describe();
        for field in ["date", "commit", "bramble", "build", "etcd", "cpu", "memory", "kernel"] {
            report.line(&format!("{field}: {}", machine[field]));
        }
        report.line(&format!("disk: {disk}"));
        report.line("");
        report.line(&format!(
            "| {:<58} | {:>10} | {:>10} | {:>6} | {:>8} |",
            "", "Bramble", "etcd", "ratio", "target"
        ));
        report.line(&format!("|{:-<60}|{:->11}:|{:->11}:|{:->7}:|{:->9}:|", "", "", "", "", ""));
        report
    }

    fn line(&mut self, line: &str) {
        println!("{line}");
        self.text.extend([line, "\n"]);
    }

    fn add_row(
        &mut self,
        title: &str,
        figures: Pair<f64>,
        decimals: usize,
        target: &str,
        is_missed: bool,
    ) {
        let Pair { ours, etcd } = figures;
        let ratio = if etcd > 0.0 { format!("{:.3}", ours / etcd) } else { "-".to_owned() };
        let mark = if is_missed { " MISSED" } else { "" };
        let theirs = if etcd.is_nan() { "-".to_owned() } else { format!("{etcd:.decimals$}") };
        self.line(&format!(
            "| {title:<58} | {ours:>10.decimals$} | {theirs:>10} | {ratio:>6} | {target:>8} |{mark}"
        ));
        self.rows += 1;
    }

    /// Like [`Report::row`], for one of the [`targets`]. Only such a row can fail the benchmark.
    pub fn budget(&mut self, title: &str, figures: Pair<f64>, max: f64) {
        self.missed.extend(targets::at_most(title.trim(), Some(figures.ours), max));
        self.row(title, figures, Some(max));
    }

    /// Adds a row of costs. The target, if there is one, is that Bramble's is at most `max`.
    pub fn row(&mut self, title: &str, figures: Pair<f64>, max: Option<f64>) {
        let is_missed = max.is_some_and(|max| figures.ours > max);
        self.add_row(
            title,
            figures,
            2,
            &max.map_or(String::new(), |max| format!("<= {max:.2}")),
            is_missed,
        );
    }

    /// Adds a cost that etcd has no counterpart of. The target, if there is one, is that it is at
    /// most `max`.
    pub fn own_row(&mut self, title: &str, ours: f64, max: Option<f64>) {
        self.row(title, Pair { ours, etcd: f64::NAN }, max);
    }

    /// Adds a row of rates. The target is that Bramble's is at least `factor` times etcd's.
    pub fn rate(&mut self, title: &str, figures: Pair<f64>, factor: f64) {
        let is_missed = figures.ours < factor * figures.etcd;
        self.add_row(title, figures, 0, &format!(">= {factor}x"), is_missed);
    }

    /// Adds a row in which more is better. The target, if there is one, is that Bramble's figure is
    /// at least `min`.
    pub fn at_least(&mut self, title: &str, figures: Pair<f64>, min: Option<f64>) {
        let is_missed = min.is_some_and(|min| figures.ours < min);
        self.add_row(
            title,
            figures,
            0,
            &min.map_or(String::new(), |min| format!(">= {min}")),
            is_missed,
        );
    }

    /// Adds a note below the table.
    pub fn note(&mut self, note: &str) {
        self.notes.push(note.to_owned());
    }

    /// Adds the raw measurements of both servers as notes.
    pub fn raw(&mut self, title: &str, figures: &Pair<impl Display>) {
        self.note(&format!("{title}: Bramble: {}", figures.ours));
        self.note(&format!("{title}: etcd: {}", figures.etcd));
    }

    /// Prints the notes, saves the report and returns the exceeded budgets.
    pub fn finish(mut self) -> Missed {
        assert!(self.rows > 0, "nothing was measured: check LOADS and ROUNDS");
        self.line("");
        for note in std::mem::take(&mut self.notes) {
            self.line(&note);
        }
        results::save(&format!("{}.txt", self.name), &self.text);
        self.missed
    }
}
