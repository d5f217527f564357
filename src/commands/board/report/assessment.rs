//! Inspects this board's k3s and its volumes, and gathers the findings about them.

use bramble_core::backup::{BackupFile, Ledger};
use bramble_core::escape::shell_word;
use bramble_core::finding::{Finding, FindingId};
use bramble_core::server::K3sReport;

use crate::board::machine::{access, disks};
use crate::board::model::backups::installed_destination;
use crate::board::model::board::Board;
use crate::board::model::k3s::facts::{K3sFacts, StoreKind, has_keys};
use crate::board::model::k3s::handover::{Handover, UNFINISHED};
use crate::board::model::k3s::installation::{Installation, Role};
use crate::board::model::k3s::node::{self, NodeRole};
use crate::board::model::k3s::state::{self, RESTART, RESTORE, State};
use crate::board::model::k3s::{coverage, elections};
use crate::board::model::remaining::Remaining;
use crate::board::model::saved_states::{self, Place};
use crate::board::model::service::Service;
use crate::board::model::volumes::{self, Volumes, timer};
use crate::board::steps::backups::k3s_copy;
use crate::terminal::{CommandError, Result};

/// The result of an inspection.
pub struct Assessment {
    pub report: K3sReport,
    /// `None` if k3s's settings cannot be interpreted.
    pub facts: Option<K3sFacts>,
    pub board: Board,
    pub(super) service: Service,
}

impl Assessment {
    /// Inspects k3s, and asks the service about its store. It takes no lock.
    pub fn take() -> Result<Assessment> {
        access::check_is_root("only root can read k3s's settings")?;
        let board = Board::inspect();
        let service = board.service()?.clone();
        let assessed = board.k3s().map(|k3s| (K3sFacts::ask(k3s, &service), k3s));
        let mut report =
            assessed.as_ref().map_or_else(unreadable, |(facts, _)| state::assess(facts));
        if let Ok((facts, k3s)) = &assessed
            && facts.runs_on_store()
            && facts.carries_settings()
            && facts.unfinished.is_none()
            && service.config.backups.is_some()
        {
            report.findings.extend(coverage::check(k3s, &service.config.dirs().carried_files()));
        }
        if let Ok((facts, k3s)) = &assessed {
            if facts.runs_on_store()
                && let Some(message) = elections::discarded(&k3s.settings, &k3s.drop_in.origin())
            {
                report.findings.push(state::finding(FindingId::K3sAdvice, &message, RESTART));
                report.discarded_timings = Some(message);
            }
            report.findings.extend(Remaining::Volumes.finding(&board));
            report.findings.extend(withheld_settings(facts, k3s, &service));
            if State::of(facts) == State::Switched {
                report.findings.extend(k3s_copy::finding());
            }
            if let Ok(volumes) = Volumes::of(&board) {
                match volumes::coverage::report(&volumes, &board) {
                    Ok(coverage) => report.volumes = coverage,
                    Err(why) if facts.is_serving => report.findings.push(Finding::new(
                        FindingId::VolumeBackup,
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
            if let Some(finding) = unrestored_backup(facts, &board) {
                // Without an argument, that command would not search the disk.
                let others = report.findings.iter_mut();
                for other in others.filter(|other| other.command.as_deref() == Some(RESTORE)) {
                    other.command.clone_from(&finding.command);
                }
                report.findings.insert(0, finding);
            }
        }
        if let Ok(Some(record)) = Handover::read() {
            report.findings = vec![state::finding(
                FindingId::SwitchUnfinished,
                UNFINISHED,
                &record.command_line(),
            )];
        }
        let facts = assessed.ok().map(|(facts, _)| facts);
        Ok(Assessment { report, facts, board, service })
    }

    /// The report, with a finding if k3s depends on a service that is down.
    pub fn with_service_state(mut self) -> Assessment {
        let needs_service =
            |facts: &K3sFacts| State::of(facts) == State::Switched && !facts.uses_other_members;
        if self.facts.as_ref().is_some_and(|facts| needs_service(facts) && !facts.is_serving) {
            let message = "k3s is set to use Bramble, which is not running on this board.";
            self.report
                .findings
                .insert(0, state::finding(FindingId::K3sDatastore, message, "sudo bramble status"));
        }
        self
    }

    /// Whether the status page should mention k3s.
    pub(super) fn is_of_interest(&self) -> bool {
        !self.report.findings.is_empty()
            || self
                .facts
                .as_ref()
                .is_some_and(|facts| !matches!(facts.role, Role::Absent | Role::Kubeadm))
    }
}

/// A server's new card that has joined its cluster, but has not got k3s's files.
fn withheld_settings(facts: &K3sFacts, k3s: &Installation, service: &Service) -> Option<Finding> {
    let (_, board) = service.boards.as_ref()?;
    let lacks_files =
        facts.role == Role::Absent && !facts.has_record && facts.tokens.file.is_none();
    let was_server = || {
        facts.store.bootstrap_key.is_some()
            && node::role(service, Some(k3s), &board.name, &[]) == Some(NodeRole::Server)
    };
    let message = "This board was a k3s server, but its settings are not back, so do not install k3s yet. Delete its Node if it is to be \
                   no server. Otherwise mount its backup disk, and run this where you keep the directory bramble-cluster, with \
                   --identity FILE if the backups are encrypted.";
    (lacks_files && was_server()).then(|| {
        state::finding(
            FindingId::K3sDatastore,
            message,
            &format!("bramble cluster replace {} --ssh", board.name),
        )
    })
}

/// A new card that has a disk with its predecessor's store or backups.
fn unrestored_backup(facts: &K3sFacts, board: &Board) -> Option<Finding> {
    let service = board.service().ok()?;
    // That kind looks only at Kubernetes's keys.
    if !facts.is_serving || facts.store.kind != StoreKind::Empty || has_keys(service).ok()? {
        return None;
    }
    // A power cut raises the revision of an empty store, which then takes a backup.
    let ledger = Ledger::load(&service.config.dirs().member);
    let is_foreign = |file: &BackupFile| !ledger.has(file);
    // A plain `restore` finds the backups of a destination that the owner has named. The server
    // reports one that cannot be read.
    if !service.has_default_backups()
        && let Some(destination) = installed_destination(service)
        && let Some(last) =
            destination.backups().ok()?.into_iter().filter(is_foreign).max_by_key(|file| file.time)
    {
        let message = advise_restore("its destination", &last.member);
        return Some(state::finding(FindingId::K3sAdvice, &message, RESTORE));
    }
    if let Some(dir) = k3s_copy::only_saved_state(board) {
        let message = "The store is empty, but k3s's server/db has a backup of a cluster. If this is a new card, restore it.";
        let command = format!("{RESTORE} {}", shell_word(&dir));
        return Some(state::finding(FindingId::K3sAdvice, message, &command));
    }
    // Reading a store takes its lock, which would make a concurrent `disk` fail. So a store is
    // advised unread, and `disk` compares it with the backups.
    let (place, error) = match disks::with_stores(&service.config.data_dir).ok()?.pop_first() {
        Some((point, searched)) => (Place::Store(point), searched.err()),
        None => {
            let found = saved_states::furthest(saved_states::backups_on_disks(&is_foreign).ok()?)?;
            // This store's own backups on that disk would pass for the later ones.
            let place =
                if ledger.last.is_some() { found.place } else { found.place.or_whole_disk() };
            (place, found.revision.err())
        }
    };
    let message = match (&place, error) {
        (_, Some(why)) => format!(
            "The store is empty, and a disk that may have its data cannot be read: {why}. If this is a new card, correct that first."
        ),
        (Place::Backups { last: Some(last), .. }, None) => advise_restore("a disk", &last.member),
        _ => "The store is empty, but a disk has one. If this is a new card, adopt that store."
            .into(),
    };
    Some(state::finding(FindingId::K3sAdvice, message, &place.command()))
}

fn advise_restore(place: &str, member: &str) -> String {
    format!(
        "The store is empty, but {place} has backups of {member}. If this is a single board's new card, restore them. In a cluster, \
         run `bramble cluster replace` instead."
    )
}

fn unreadable(error: &CommandError) -> K3sReport {
    let message = format!("Bramble cannot tell which datastore k3s uses, because it {error}.");
    let findings = vec![Finding::new(FindingId::K3sDatastore, message)];
    K3sReport {
        state: "unknown".into(),
        summary: "has settings that cannot be read".into(),
        findings,
        ..K3sReport::default()
    }
}
