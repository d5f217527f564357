//! The newest consistent state of a stopped member, whether its files are intact or not.

use std::path::Path;

use super::Progress;
use super::input::Backup;
use crate::error::Fault;
use crate::server::StateView;
use crate::server::offline::{Salvage, StoppedMember};
use crate::wal::Identity;

/// A stopped member's state. No server can open the member while this value exists.
pub struct MemberState {
    pub revision: i64,
    /// Number of live keys.
    pub keys: usize,
    /// The defect that made a salvage necessary; `None` if the files are intact.
    pub corruption: Option<String>,
    /// The data that is or may be missing, one phrase per loss. Even an intact member may have lost writes at a power cut.
    pub losses: Vec<String>,
    /// Whether the member has peers, which may have acknowledged later writes.
    pub has_peers: bool,
    /// Known only if the files are intact.
    pub identity: Option<Identity>,
    view: StateView,
    /// Declared last, because it must outlive the view.
    _member: StoppedMember,
}

impl MemberState {
    /// Reads `dir`, a data directory or a `member` directory. A salvage needs space in `scratch`.
    pub fn read(dir: &Path, wal_dir: Option<&Path>, scratch: &Path) -> Result<MemberState, Fault> {
        let mut member = StoppedMember::open(dir, wal_dir, scratch)?;
        let verified = member.verify();
        let identity = verified.as_ref().ok().map(|verified| verified.identity);
        let corruption = verified.as_ref().err().map(|fault| fault.cause().to_owned());
        let Salvage { stats, view, losses, has_peers } = match verified {
            Ok(verified) if verified.notes.is_empty() => {
                let has_peers = verified.view.tables.membership.voters().count() > 1;
                Salvage { stats: verified.stats, view: verified.view, losses: Vec::new(), has_peers }
            }
            Err(fault) if !fault.is_corruption() => return Err(fault),
            other => {
                // LMDB opens a file only once per process.
                drop(other);
                member.salvage(false)?
            }
        };
        Ok(MemberState {
            revision: stats.current,
            keys: stats.keys,
            corruption,
            losses,
            has_peers,
            identity,
            view,
            _member: member,
        })
    }

    /// Exports the state to an unnamed file in `scratch`, and releases the member.
    pub fn into_backup(self, scratch: &Path, progress: Progress<'_>) -> Result<Backup, Fault> {
        Backup::of_view(self.view, scratch, progress)
    }
}
