//! Prints the steps that remain for the owner of k3s at the end of a command.

use bramble_core::finding::Finding;
use bramble_core::server::K3sReport;

use super::assessment::Assessment;
use super::publication::publish;
use crate::board::model::board::Board;
use crate::board::model::k3s::installer;
use crate::board::model::k3s::record::K3sRecord;
use crate::board::model::k3s::state::{CONTINUE, RESTART, SWITCH, State};
use crate::board::model::k3s::token::Fit;
use crate::board::model::prerequisites;
use crate::terminal::print_lines;

/// Prints what the owner should do about k3s, if anything.
pub fn print_findings() {
    print_steps(publish().iter().flat_map(|report| &report.findings));
}

/// Prints the problem of a k3s that does not use the store, if there is one.
pub fn print_problem() {
    print_steps(publish().as_ref().and_then(K3sReport::problem));
}

/// Tells the operator how Kubernetes gets to use a replaced store. `record` describes the k3s
/// that used that store.
pub fn print_step_after_replacement(record: Option<&K3sRecord>) {
    let Ok(Assessment { facts: Some(facts), board, service, .. }) = Assessment::take() else {
        return print_findings();
    };
    publish();
    let has_k3s =
        facts.is_installed() || facts.fit() != Fit::NoCluster || facts.tokens.file.is_some();
    // The next step would start the wrong version.
    if facts.is_installed() {
        print_installer_step(record, &board);
    }
    match State::of(&facts) {
        state if !has_k3s || matches!(state, State::Unmanaged | State::Agent) => {
            return println_escaped!(
                "Next, restart kube-apiserver, kube-controller-manager, kube-scheduler and the kubelet, or any other clients."
            );
        }
        State::Diverged => {
            println_escaped!(
                "k3s is set to use {}, and its files were left alone.",
                facts.datastore.name()
            );
            println_lossy!("Next, to give it this cluster instead: {CONTINUE}");
        }
        State::Switched if !facts.is_installed() => {}
        State::Switched if !facts.role.has_process() => println_lossy!("Next: {RESTART}"),
        // A board that rejoins restarts its own k3s.
        State::Switched if facts.is_local || service.boards.is_some() => {}
        State::Switched => println_lossy!("Next, on any other k3s server: {RESTART}"),
        State::External => println_lossy!("Next, on every control plane node: {RESTART}"),
        State::NotSwitched | State::DataMissing | State::LockedOut if facts.is_installed() => {
            print_findings()
        }
        _ => println_lossy!("Next: {SWITCH}"),
    }
    if !facts.is_installed() {
        print_installer_step(record, &board);
    }
}

/// Prints how to install k3s as `record` describes it, unless it is installed in that way.
pub fn print_installer_step(record: Option<&K3sRecord>, board: &Board) {
    let installed =
        board.service().ok().and_then(|service| K3sRecord::installed(board.k3s().ok(), service));
    print_lines("", prerequisites::missing(record));
    match (record, installed) {
        (Some(record), None) => {
            println_escaped!("Then install k3s as it was: {}", installer::line(record))
        }
        (Some(record), Some(installed)) if !installer::is_same(record, &installed) => {
            let line = installer::line(record);
            println_escaped!(
                "Warning: this cluster's k3s had another version or other flags. To install that one: {line}"
            );
        }
        (None, None) => println_escaped!(
            "Then install k3s with its old settings. On any other k3s server, restart it."
        ),
        (_, Some(_)) => {}
    }
}

fn print_steps<'a>(findings: impl IntoIterator<Item = &'a Finding>) {
    for finding in findings {
        println_escaped!("{}", finding.message);
        print_lines("Next: ", &finding.command);
    }
}
