//! Tells the next command and the status which commands have not finished.
//!
//! Besides the journal, that follows from the record of a hand-over, the link that `disk` leaves,
//! and the trial settings of `backup`. The server shows the findings in
//! `/run/bramble-unfinished-1.json`, whose name has the version of its format.

use std::fs;
use std::path::Path;

use bramble_core::data_dir::DataDir;
use bramble_core::escape::shell_word;
use bramble_core::finding::Severity::{self, Warning};
use bramble_core::finding::{Finding, FindingId};
use bramble_core::server::UNFINISHED_COMMANDS;

use super::admission::{Kind, Progress, Situation};
use crate::board::machine::folder::{self, Readers};
use crate::board::machine::paths::{CLUSTER_DROP_IN, SALVAGE};
use crate::board::model::backups::settings::is_on_trial;
use crate::board::model::board::Board;
use crate::board::model::journal::{Arguments, Replacement, SwitchRecord};
use crate::board::model::k3s::Handover;
use crate::board::model::k3s::handover::{IF_LOST, UNFINISHED};
use crate::board::model::k3s::state::can_resume;
use crate::board::model::lockout;
use crate::board::model::remaining::Remaining;
use crate::board::model::service::Unit;
use crate::board::report::Assessment;
use crate::terminal::{CommandError, Result, failure};

/// The commands that have an entry with their arguments, in the order in which to continue them.
const NOTED: [Kind; 7] = [
    Kind::Disk,
    Kind::Restore,
    Kind::Recover,
    Kind::Rejoin,
    Kind::Install,
    Kind::Backup,
    Kind::Undo,
];

/// A command that was interrupted, or still runs.
pub struct Pending {
    progress: Progress,
    arguments: Arguments,
}

/// All unfinished commands, as far as this user can read their records. A damaged record is left to
/// its own command.
pub fn read(data_dir: Option<&Path>) -> Vec<Pending> {
    let mut all = Vec::new();
    if let Ok(Some(record)) = Handover::read() {
        all.push(Pending {
            progress: Progress::HandingOver { has_the_data: record.stage.runs_bramble() },
            arguments: Arguments::public(record.command_line()),
        });
    }
    if let Ok(Some(record)) = SwitchRecord::read() {
        let is_current = Assessment::take()
            .is_ok_and(|assessment| assessment.facts.as_ref().is_some_and(can_resume));
        all.push(Pending {
            progress: Progress::Switching { is_current },
            arguments: Arguments::public(record.command.line()),
        });
    }
    let empty = data_dir.map(DataDir::at).filter(|dirs| !dirs.member.exists());
    all.extend(NOTED.into_iter().filter_map(|kind| read_one(kind, empty.as_ref())));
    all
}

/// The furthest record of the command `kind`. `empty` is the service's data directory, if that has
/// no store.
fn read_one(kind: Kind, empty: Option<&DataDir>) -> Option<Pending> {
    let begun = Arguments::read(kind.name());
    let moved_to = empty.and_then(|dirs| fs::read_link(dirs.moved_link()).ok());
    let (progress, arguments) = match (kind, moved_to) {
        (Kind::Disk, Some(target)) => {
            let line = format!("sudo bramble disk {}", shell_word(&target));
            (Progress::Moved, Arguments::public(line))
        }
        (Kind::Restore, _) if let Some(replacement) = Replacement::read() => {
            let mut arguments = replacement.arguments;
            // The agreement does not hold for a store that may have had writes since.
            if replacement.yes && empty.is_some() {
                arguments.line += " --yes";
            }
            (Progress::Restoring, arguments)
        }
        (Kind::Backup, _) if begun.is_none() && is_on_trial() => {
            (Progress::Begun(kind), Arguments::public("sudo bramble backup"))
        }
        _ => (Progress::Begun(kind), begun?),
    };
    Some(Pending { progress, arguments })
}

/// Fails if an unfinished command must be continued before `kind` can run.
pub(super) fn admit(kind: Kind, board: &Board) -> Result<()> {
    let service = board.directories()?;
    let all = read(Some(&service.config.data_dir));
    if all.iter().any(|pending| pending.progress.is_continued_by(kind)) {
        return Ok(());
    }
    let situation = Situation {
        takes_backups: service.found.is_running() || is_on_trial(),
        has_lost_disk: service.check_disk_is_mounted().is_err(),
        is_cluster_member: Path::new(CLUSTER_DROP_IN).exists(),
    };
    if let Some(pending) = all.iter().find(|pending| !pending.progress.admits(kind, situation)) {
        return Err(refusal(&pending.way_out(&service.config.data_dir), &pending.arguments.line));
    }
    for pending in &all {
        println_escaped!("Note: `{}` was interrupted.", pending.arguments.line);
    }
    Ok(())
}

/// The error for an unfinished command, which `line` continues. `way_out` is the sentence for an
/// owner who cannot run that.
pub fn refusal(way_out: &str, line: &str) -> CommandError {
    failure("an earlier command has not finished")
        .unchanged()
        .remedy(format!("{way_out}. Otherwise, continue it with: {line}"))
}

/// Removes the entry of the command that has `ended`, and all records of the `completed` ones. If a
/// power cut undoes this, their next run merely repeats its last step.
pub(super) fn close(ended: Option<Kind>, completed: &[Kind]) -> Result<()> {
    if let Some(kind) = ended {
        // An entry that cannot be removed only keeps the status warning.
        _ = Arguments::remove(kind.name());
    }
    for kind in completed {
        Arguments::remove(kind.name())?;
    }
    if completed.contains(&Kind::Restore) {
        folder::remove_unsynced(SALVAGE)?;
        Replacement::remove()?;
    }
    Ok(())
}

/// Tells the running server of the unfinished commands and steps, other than those in k3s's
/// report, and of lost access. It needs root, and takes no lock.
pub fn publish() {
    let board = Board::inspect();
    let lockouts = lockout::findings(&board);
    publish_with(|| {
        Remaining::Backups.finding(&board).into_iter().chain(lockouts.clone()).collect()
    });
}

/// Gathers the findings about `board` now, and returns the rest of [`publish`], which runs no
/// program. The caller holds the board's lock.
pub(super) fn prepare_publishing(board: &Board) -> impl FnOnce() + use<> {
    let others = Vec::from_iter(
        Remaining::Backups.finding(board).into_iter().chain(lockout::findings(board)),
    );
    move || publish_with(|| others.clone())
}

/// Publishes the unfinished commands, followed by the `others`.
fn publish_with(others: impl Fn() -> Vec<Finding>) {
    let mut published = None;
    // A command may end, and publish that, between the reading and the writing.
    loop {
        let mut findings = Vec::from_iter(
            NOTED.into_iter().filter_map(|kind| Some(read_one(kind, None)?.public_finding(kind))),
        );
        findings.extend(others());
        if published.as_ref() == Some(&findings) {
            return;
        }
        // The command line of an undo names namespaces and objects.
        let readers = if findings.iter().any(|finding| finding.id == FindingId::UndoUnfinished) {
            Unit::query().map_or(Readers::Root, |unit| unit.readers())
        } else {
            Readers::Everyone
        };
        folder::publish(UNFINISHED_COMMANDS, (!findings.is_empty()).then_some(&findings), readers);
        published = Some(findings);
    }
}

impl Pending {
    /// Whether the command may have stopped the service, or taken its store.
    pub fn explains_outage(&self) -> bool {
        match self.progress {
            Progress::Begun(Kind::Backup) => is_on_trial(),
            progress => progress != Progress::Begun(Kind::Undo),
        }
    }

    /// The report for the status.
    pub fn finding(&self, severity: Severity) -> Finding {
        let (id, subject) = match self.progress {
            Progress::HandingOver { .. } => {
                return Finding::new(FindingId::SwitchUnfinished, UNFINISHED)
                    .with_severity(severity)
                    .run(self.arguments.line.clone());
            }
            Progress::Switching { .. } => {
                (FindingId::SwitchUnfinished, "A change of k3s's datastore")
            }
            Progress::Restoring | Progress::Begun(Kind::Restore) => {
                (FindingId::RestoreUnfinished, "A restore")
            }
            Progress::Moved | Progress::Begun(Kind::Disk) => {
                (FindingId::MoveUnfinished, "A move of the store")
            }
            Progress::Begun(Kind::Backup) => {
                (FindingId::BackupUnfinished, "A change of the backups")
            }
            Progress::Begun(Kind::Undo) => (FindingId::UndoUnfinished, "An undo that restarts k3s"),
            Progress::Begun(_) => (FindingId::ClusterUnfinished, "A change of this board's member"),
        };
        Finding::new(id, format!("{subject} has not finished: unless it still runs, repeat it."))
            .with_severity(severity)
            .run(self.arguments.line.clone())
    }

    /// The report for the status page. Its readers must not learn a bucket's options, or where a
    /// key is.
    fn public_finding(&self, kind: Kind) -> Finding {
        let Arguments { line, is_private, .. } = &self.arguments;
        let file = if self.progress == Progress::Restoring {
            Replacement::file()
        } else {
            Arguments::file(kind.name())
        };
        let shown = if *is_private { format!("sudo cat {}", file.display()) } else { line.clone() };
        self.finding(Warning).run(shown)
    }

    /// The sentence for an owner who cannot continue the command.
    fn way_out(&self, data_dir: &Path) -> String {
        let dir = shell_word(data_dir);
        match self.progress {
            Progress::HandingOver { .. } => IF_LOST.into(),
            Progress::Switching { .. } => "If it fails, see `sudo bramble k3s status`".into(),
            Progress::Restoring => {
                format!("To keep a store that is in place, run `sudo bramble restore {dir}`")
            }
            Progress::Moved => format!("If the new disk is lost, run `sudo bramble disk {dir}`"),
            Progress::Begun(kind) if Arguments::read(kind.name()).is_none() => {
                "Its trial settings also end with a reboot".into()
            }
            Progress::Begun(kind) => {
                format!("To give it up, run `sudo rm {}`", Arguments::file(kind.name()).display())
            }
        }
    }
}
