//! The newest consistent state of a stopped member, whether its files are intact or not.

use std::path::Path;

use super::Progress;
use super::input::Backup;
use crate::error::Fault;
use crate::server::StateView;
use crate::server::offline::{Salvage, StoppedMember};

/// A stopped member's state. No server can open the member while this value exists.
pub struct MemberState {
    pub revision: i64,
    /// Number of live keys.
    pub keys: usize,
    /// The defect that made a salvage necessary; `None` if the files are intact.
    pub corruption: Option<String>,
    /// The data that is or may be missing, one phrase per loss. Even an intact member may have lost writes at a power cut.
    pub losses: Vec<String>,
    view: StateView,
    /// Declared last, because it must outlive the view.
    _member: StoppedMember,
}

impl MemberState {
    /// Reads `dir`, a data directory or a `member` directory. A salvage needs space in `scratch`.
    pub fn read(dir: &Path, wal_dir: Option<&Path>, scratch: &Path) -> Result<MemberState, Fault> {
        let mut member = StoppedMember::open(dir, wal_dir, scratch)?;
        let verified = member.verify();
        let corruption = verified.as_ref().err().map(Fault::diagnosis);
        let (stats, view, losses) = match verified {
            Ok(verified) if verified.notes.is_empty() => (verified.stats, verified.view, Vec::new()),
            Err(fault) if !fault.is_corruption() => return Err(fault),
            other => {
                // LMDB opens a file only once per process.
                drop(other);
                let Salvage { stats, view, losses, .. } = member.salvage(false)?;
                (stats, view, losses)
            }
        };
        Ok(MemberState { revision: stats.current, keys: stats.keys, corruption, losses, view, _member: member })
    }

    /// Exports the state to an unnamed file in `scratch`, and releases the member.
    pub fn into_backup(self, scratch: &Path, progress: Progress<'_>) -> Result<Backup, Fault> {
        Backup::of_view(self.view, scratch, progress)
    }
}
