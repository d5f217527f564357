//! The rows of `registry` and `undo`, which count the server and the command. etcd has no such
//! commands, so their baseline is etcdctl reading every key from etcd.

use super::fixture::{Fixture, client};
use super::input::{LAST_KEY, NAMESPACE};
use super::meter::{self, Finished};
use super::{CPU, Row, WRITTEN};
use crate::support::Server;
use crate::support::measure::{Figures, Side};
use crate::targets::{REGISTRY_FACTOR, UNDO_PLAN_FACTOR};

const BASELINE: &str = "`get`";

pub const ROWS: &[Row] = &[
    Row::new("`registry ls`", BASELINE, |fixture, side| or_baseline(fixture, side, list))
        .at_most(CPU, REGISTRY_FACTOR),
    Row::new("`registry export`", BASELINE, |fixture, side| or_baseline(fixture, side, export))
        .at_most(CPU, REGISTRY_FACTOR),
    Row::new("`registry diff --values`", BASELINE, |fixture, side| {
        or_baseline(fixture, side, diff)
    })
    .at_most(CPU, REGISTRY_FACTOR),
    Row::new("`registry deleted`", BASELINE, |fixture, side| or_baseline(fixture, side, deleted)),
    Row::new("`undo --dry-run`", BASELINE, |fixture, side| or_baseline(fixture, side, plan))
        .at_most(CPU, UNDO_PLAN_FACTOR),
];

fn or_baseline(fixture: &Fixture, side: Side, ours: fn(&Fixture) -> Figures) -> Figures {
    if side == Side::Bramble {
        return ours(fixture);
    }
    let server = fixture.loaded(side);
    let get = meter::run_against(server, &client(side, server, "get / --prefix"));
    get.assert_printed(fixture.input.bytes, LAST_KEY);
    get.figures()
}

fn run(server: &Server, words: &str) -> Finished {
    meter::run_against(server, &client(Side::Bramble, server, words))
}

/// The number of lines of the output that contain `text`.
fn lines_with(finished: &Finished, text: &str) -> usize {
    finished.stdout().lines().filter(|line| line.contains(text)).count()
}

/// Lists the ConfigMaps of all namespaces.
fn list(fixture: &Fixture) -> Figures {
    let list = run(fixture.loaded(Side::Bramble), "registry ls configmaps");
    assert_eq!(lines_with(&list, "team-"), fixture.input.matching("/configmaps/").len());
    list.figures()
}

fn export(fixture: &Fixture) -> Figures {
    let words = format!("registry export -n {NAMESPACE} --show-secrets");
    let export = run(fixture.loaded(Side::Bramble), &words);
    let exported = lines_with(&export, &format!("namespace: {NAMESPACE}"));
    assert_eq!(exported, fixture.input.in_namespace().len());
    export.figures()
}

/// Prints the fields of the deleted namespace's objects.
fn diff(fixture: &Fixture) -> Figures {
    let words = format!("registry diff {} --values --show-secrets", fixture.input.revision());
    let diff = run(fixture.after_mistake(), &words);
    assert_eq!(lines_with(&diff, "metadata.uid"), fixture.input.in_namespace().len() + 1);
    diff.figures()
}

fn deleted(fixture: &Fixture) -> Figures {
    let deleted = run(fixture.after_mistake(), "registry deleted");
    assert_eq!(lines_with(&deleted, NAMESPACE), fixture.input.in_namespace().len() + 1);
    deleted.figures()
}

fn plan(fixture: &Fixture) -> Figures {
    let undo = run(fixture.after_mistake(), &format!("undo -n {NAMESPACE} --dry-run"));
    let plan = undo.stdout();
    let objects = fixture.input.in_namespace().len() + 1;
    assert!(plan.contains(&format!("Write {objects} objects")), "{plan}");
    let mut figures = undo.figures();
    figures.insert(WRITTEN.to_owned(), undo.written as f64 / 1e6);
    figures
}
