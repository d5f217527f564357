//! The newest consistent state of a stopped member, whether its files are intact or not.

use std::path::Path;

use super::Progress;
use super::input::Backup;
use crate::error::Fault;
use crate::server::offline::{Condition, Salvage, StoppedMember, Verified};

/// A stopped member's state. No server can open the member while this value exists.
pub struct MemberState {
    /// Even an intact member may have losses, from a power cut.
    pub newest: Salvage,
    /// The corruption that made a salvage necessary; `None` if the files are intact.
    pub defect: Option<Fault>,
    /// Declared last, because it must outlive the view.
    _member: StoppedMember,
}

impl MemberState {
    /// Reads `dir`, a data directory or a `member` directory. A salvage needs space in `scratch`.
    pub fn read(dir: &Path, wal_dir: Option<&Path>, scratch: &Path) -> Result<MemberState, Fault> {
        let mut member = StoppedMember::open(dir, wal_dir, scratch)?;
        let (newest, defect) = match member.inspect()? {
            Condition::Intact(Verified { stats, view, notes, .. }) if notes.is_empty() => {
                (Salvage { stats, view, losses: Vec::new(), has_peers: false }, None)
            }
            Condition::Intact(verified) => {
                // Only a salvage names the losses, and LMDB opens a file only once per process.
                drop(verified);
                (member.salvage(false)?, None)
            }
            Condition::Corrupt { defect, salvage } => (salvage, Some(defect)),
            Condition::Lost(fault) => return Err(Fault::new(fault.diagnosis())),
        };
        Ok(MemberState { newest, defect, _member: member })
    }

    /// Exports the state to an unnamed file in `scratch`, and releases the member.
    pub fn into_backup(self, scratch: &Path, progress: Progress<'_>) -> Result<Backup, Fault> {
        Backup::of_view(self.newest.view, scratch, progress)
    }
}
