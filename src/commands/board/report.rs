//! Shows the state of this board's k3s: to the server for its status page, and to the owner.
//!
//! Only root can read k3s's files. `bramble-files.service` therefore writes the result to
//! `/run/bramble-k3s-1.json` whenever they change, and every five minutes. The server shows it, and
//! `sudo bramble status` refreshes it first. The names of claims go to
//! `/run/bramble-volumes-1.json`, which only the service's group can read.

use std::path::Path;

use bramble_core::escape::shell_word;
use bramble_core::finding::Finding;
use bramble_core::finding::Severity::Warning;
use bramble_core::server::{K3sReport, VolumeReport};

use super::model::backups::k3s_copy;
use super::model::k3s::facts::{K3sFacts, StoreKind, carried_files};
use super::model::k3s::handover::{Handover, UNFINISHED};
use super::model::k3s::installation::{Installation, Role};
use super::model::k3s::node::{self, NodeRole};
use super::model::k3s::record::K3sRecord;
use super::model::k3s::state::{self, CONTINUE, RESTART, RESTORE, SHOW_INSTALLER, SWITCH, State};
use super::model::k3s::token::Fit;
use super::model::k3s::{coverage, elections, installer};
use super::model::prerequisites;
use super::model::volumes::{self, Volumes, timer};
use crate::board::machine::folder::{self, Readers};
use crate::board::machine::{access, disks};
use crate::board::model::remaining::Remaining;
use crate::board::model::service::{Service, k3s};
use crate::terminal::{CommandError, Result, print_lines};

/// The result of an inspection.
pub struct Assessment {
    pub report: K3sReport,
    /// `None` if k3s's settings cannot be interpreted.
    pub facts: Option<K3sFacts>,
    service: Service,
}

impl Assessment {
    /// Inspects k3s, and asks the service about its store. It takes no lock.
    pub fn take() -> Result<Assessment> {
        access::check_is_root("only root can read k3s's settings")?;
        let service = Service::inspect()?;
        let board = Installation::read().map(|k3s| (K3sFacts::ask(&k3s, &service), k3s));
        let mut report = board.as_ref().map_or_else(unreadable, |(facts, _)| state::assess(facts));
        if let Ok((facts, k3s)) = &board
            && facts.runs_on_store()
            && facts.carries_settings()
            && facts.unfinished.is_none()
            && service.config.backups.is_some()
        {
            report.findings.extend(coverage::check(k3s, &service.config.dirs().carried_files()));
        }
        if let Ok((facts, k3s)) = &board {
            if facts.runs_on_store()
                && let Some(message) = elections::discarded(&k3s.settings, &k3s.drop_in.origin())
            {
                report.findings.push(state::finding(K3sReport::ADVICE, &message, RESTART));
                report.discarded_timings = Some(message);
            }
            report.findings.extend(Remaining::Volumes.finding());
            report.findings.extend(withheld_settings(facts, &service));
            if State::of(facts) == State::Switched {
                report.findings.extend(k3s_copy::finding());
            }
            if let Ok(volumes) = Volumes::of(k3s, &service) {
                match volumes::coverage::report(&volumes, &service) {
                    Ok(coverage) => report.volumes = coverage,
                    Err(why) if facts.is_serving => report.findings.push(Finding::new(
                        "volume-backup",
                        Warning,
                        format!("Bramble cannot tell which volumes are saved, because it cannot read them from the store: {why}."),
                    )),
                    Err(_) => {}
                }
                report.findings.extend(timer::check(
                    report.volumes.as_ref(),
                    &service,
                    k3s.role != Role::Absent,
                ));
            }
            if let Some(finding) = unrestored_backup(facts, &service) {
                // Without an argument, that command would not search the disk.
                let others = report.findings.iter_mut();
                for other in others.filter(|other| other.command.as_deref() == Some(RESTORE)) {
                    other.command.clone_from(&finding.command);
                }
                report.findings.insert(0, finding);
            }
        }
        if let Ok(Some(record)) = Handover::read() {
            report.findings =
                vec![state::finding("switch-unfinished", UNFINISHED, &record.command_line())];
        }
        Ok(Assessment { report, facts: board.ok().map(|(facts, _)| facts), service })
    }

    /// The lines of `k3s status`, each with its label.
    pub fn lines(&self) -> Vec<(&'static str, String)> {
        let mut lines = vec![("k3s", self.report.summary.clone())];
        for Finding { severity, message, command, .. } in &self.report.findings {
            lines.push((severity.name(), message.clone()));
            let mut command = command.clone();
            if command.as_deref() == Some(SHOW_INSTALLER)
                && let Some(record) = K3sRecord::find(&carried_files(&self.service))
            {
                lines.extend(
                    prerequisites::missing(Some(&record)).into_iter().map(|line| ("", line)),
                );
                command = Some(installer::line(&record));
            }
            lines.extend(command.map(|command| ("", format!("run: {command}"))));
        }
        let Some(facts) = self.facts.as_ref().filter(|facts| State::of(facts) == State::Switched)
        else {
            return lines;
        };
        let config = &self.service.config;
        let access = match (facts.is_open, self.service.has_loopback_tls()) {
            (true, _) => "open, without a certificate",
            (false, true) => "root only, by mutual TLS",
            (false, false) => "TLS",
        };
        let is_relaxed = config.relaxed.is_some() && config.initial_cluster.len() <= 1;
        let syncs = match (is_relaxed, self.service.tuning.low_wear) {
            (false, _) => "every write",
            (true, true) => "every write, except Events and Kubernetes's heartbeats",
            (true, false) => "every write, except under the prefixes that you have chosen",
        };
        let stops_elections = facts.stops_elections || facts.owner_stops_elections;
        lines.extend([
            ("store", config.data_dir.display().to_string()),
            ("access", access.into()),
            ("syncs", syncs.into()),
            ("elections", if stops_elections { "off, except k3s's own" } else { "on" }.into()),
            (
                "requests",
                format!(
                    "up to {}",
                    bramble_core::go::format_bytes(config.max_request_bytes as u64)
                ),
            ),
        ]);
        lines
    }

    /// The report, with a finding if k3s depends on a service that is down.
    pub fn with_service_state(mut self) -> Assessment {
        if self
            .facts
            .as_ref()
            .is_some_and(|facts| State::of(facts) == State::Switched && !facts.is_serving)
        {
            let message = "k3s is set to use Bramble, which is not running on this board.";
            self.report
                .findings
                .insert(0, state::finding("k3s-datastore", message, "sudo bramble status"));
        }
        self
    }

    /// Whether the status page should mention k3s.
    fn is_of_interest(&self) -> bool {
        !self.report.findings.is_empty()
            || self
                .facts
                .as_ref()
                .is_some_and(|facts| !matches!(facts.role, Role::Absent | Role::Kubeadm))
    }
}

/// A server's new card that has joined its cluster, but has not got k3s's files.
fn withheld_settings(facts: &K3sFacts, service: &Service) -> Option<Finding> {
    let (_, board) = service.boards.as_ref()?;
    let lacks_files =
        facts.role == Role::Absent && !facts.has_record && facts.tokens.file.is_none();
    let was_server = || {
        facts.store.bootstrap_key.is_some()
            && node::role(service, &board.name, &[]) == Some(NodeRole::Server)
    };
    let message = "This board was a k3s server, but its settings are not back, so do not install k3s yet. Delete its Node if it is to be \
                   no server. Otherwise mount its backup disk, and run this where you keep the directory bramble-cluster, with \
                   --identity FILE if the backups are encrypted.";
    (lacks_files && was_server()).then(|| {
        state::finding(
            "k3s-datastore",
            message,
            &format!("bramble cluster replace {} --ssh", board.name),
        )
    })
}

/// A new card that has a disk with its predecessor's store or backups.
fn unrestored_backup(facts: &K3sFacts, service: &Service) -> Option<Finding> {
    if !(facts.is_serving && facts.store.kind == StoreKind::Empty && service.has_default_backups())
    {
        return None;
    }
    if let Some(point) = disks::with_store() {
        let message = "The store is empty, but a disk has one. If this is a new card, adopt that store, which loses nothing.";
        return Some(state::finding(
            K3sReport::ADVICE,
            message,
            &format!("sudo bramble disk {}", shell_word(&point)),
        ));
    }
    if let Some(dir) = k3s_copy::only_saved_state(service) {
        let message = "The store is empty, but k3s's server/db has a backup of a cluster. If this is a new card, restore it.";
        let command = format!("{RESTORE} {}", shell_word(&dir));
        return Some(state::finding(K3sReport::ADVICE, message, &command));
    }
    let (dir, backup) = disks::newest_backup(|_| true).ok()??;
    let message = format!(
        "The store is empty, but a disk has backups of {}. If this is a single board's new card, restore them. In a cluster, run \
         `bramble cluster replace` instead.",
        backup.member
    );
    Some(state::finding(K3sReport::ADVICE, message, &format!("{RESTORE} {}", shell_word(&dir))))
}

/// Whether the board needs a report and has none yet, as just after a boot.
pub fn is_missing() -> bool {
    !Path::new(K3sReport::PATH).exists()
        && (k3s::query().is_some() || Remaining::Volumes.finding().is_some())
}

/// Gives the server a new report, and returns it. A failure leaves the server without one.
pub fn publish() -> Option<K3sReport> {
    let assessment = Assessment::take().ok().filter(Assessment::is_of_interest);
    let readers =
        assessment.as_ref().map_or(Readers::Root, |assessment| assessment.service.found.readers());
    let report = assessment.map(|assessment| assessment.report);
    let volumes = report.as_ref().and_then(|report| report.volumes.as_ref());
    folder::publish(VolumeReport::PATH, volumes, readers);
    let public = report.clone().map(|report| K3sReport {
        volumes: report.volumes.map(VolumeReport::without_names),
        ..report
    });
    folder::publish(K3sReport::PATH, public.as_ref(), Readers::Everyone);
    report
}

/// Prints what the owner should do about k3s, if anything.
pub fn print_findings() {
    print_steps(publish().iter().flat_map(|report| &report.findings));
}

/// Prints the problem of a k3s that does not use the store, if there is one.
pub fn print_problem() {
    print_steps(publish().as_ref().and_then(K3sReport::problem));
}

/// Tells the operator how Kubernetes gets to use a replaced store. `record` is the one that came
/// with it.
pub fn print_step_after_replacement(record: Option<&K3sRecord>) {
    let Ok(Assessment { facts: Some(facts), service, .. }) = Assessment::take() else {
        return print_findings();
    };
    publish();
    let has_k3s =
        facts.is_installed() || facts.fit() != Fit::NoCluster || facts.tokens.file.is_some();
    // The next step would start the wrong version.
    if facts.is_installed() {
        print_installer_step(record, &service);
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
        print_installer_step(record, &service);
    }
}

/// Prints how to install k3s as `record` describes it, unless it is installed in that way.
pub fn print_installer_step(record: Option<&K3sRecord>, service: &Service) {
    let installed = K3sRecord::installed(service);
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

fn unreadable(error: &CommandError) -> K3sReport {
    let message = format!("Bramble cannot tell which datastore k3s uses, because it {error}.");
    let findings = vec![Finding::new("k3s-datastore", Warning, message)];
    K3sReport {
        state: "unknown".into(),
        summary: "has settings that cannot be read".into(),
        findings,
        ..K3sReport::default()
    }
}
