//! The steps that remain for the owner of a new card. The status warns of each until it is seen to
//! be done, or until the owner removes its record.

use std::fs;
use std::path::{Path, PathBuf};

use bramble_core::finding::{Finding, FindingId};

use super::backups::settings::has_chosen_destination;
use super::volumes::awaited;
use crate::board::machine::folder;
use crate::board::machine::paths::REMAINING;
use crate::board::model::board::Board;
use crate::terminal::Result;

/// A step, whose record holds one detail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remaining {
    /// The backups stay on the card. The detail is their former destination.
    Backups,
    /// The volumes await their files. The detail is an [`Awaited`](awaited::Awaited).
    Volumes,
}

impl Remaining {
    pub fn record(self, detail: &str) -> Result<()> {
        folder::write_private(self.path(), detail)
    }

    /// The warning, if the step remains. It needs root.
    pub fn finding(self, board: &Board) -> Option<Finding> {
        let detail = self.detail(board)?;
        let (id, problem, command) = match self {
            Remaining::Backups => (
                FindingId::OffBoardBackupsEnded,
                format!(
                    "The backups went to {detail}, but now stay on this card: name a disk or a bucket"
                ),
                "sudo bramble backup /mnt/usb".into(),
            ),
            Remaining::Volumes => (
                FindingId::VolumesNotRestored,
                "The volumes await their files: restore those from restic's repository".into(),
                awaited::command(),
            ),
        };
        let message =
            format!("{problem}. To give that up, run `sudo rm {}`.", self.path().display());
        Some(Finding::new(id, message).run(command))
    }

    /// Removes the records of the steps that are done. The caller holds the board's lock.
    pub fn remove_done(board: &Board) {
        if Remaining::Backups.detail(board).is_none() {
            // A record that stays is still seen to be done.
            _ = fs::remove_file(Remaining::Backups.path());
        }
    }

    /// The detail of the step, unless it is done.
    fn detail(self, board: &Board) -> Option<String> {
        let detail = folder::read(self.path()).ok()?;
        let is_done = match self {
            // Only the command that fills the volumes can tell.
            Remaining::Volumes => false,
            Remaining::Backups => board.service().is_ok_and(has_chosen_destination),
        };
        (!is_done).then_some(detail)
    }

    fn path(self) -> PathBuf {
        match self {
            Remaining::Backups => Path::new(REMAINING).with_added_extension("backups"),
            Remaining::Volumes => awaited::Awaited::path(),
        }
    }
}
