//! Reads and verifies a stopped member's data directory without changing it.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tempfile::TempDir;

use super::running::{check_member_stopped, check_stopped, check_wal_dir_stopped, in_use};
use super::{CheckpointBuilder, LoadedCheckpoint};
use crate::backend::Backend;
use crate::data_dir::DataDir;
use crate::error::{Fault, IoContext as _};
use crate::host::Host;
use crate::mvcc::Stats;
use crate::raft::Index;
use crate::server::kubernetes::{Bootstrap, stored_bootstrap};
use crate::server::state::StateView;
use crate::server::storage::checkpoint::{Completeness, Stored};
use crate::server::storage::{has_had_wal, has_wal, wal_dir};
use crate::wal::{self, Identity};

/// A data directory that no server can open while this value exists. It must outlive any view taken
/// from it.
pub struct StoppedMember {
    /// The `member` directory.
    pub(super) member: PathBuf,
    pub(super) db: PathBuf,
    pub(super) wal: PathBuf,
    scratch_parent: PathBuf,
    scratch: Vec<TempDir>,
    /// Whether the files are a copy of a running member, whose unsynced writes are therefore all
    /// there.
    pub is_live_copy: bool,
    _lock: Option<File>,
}

/// The state of an intact member.
pub struct Verified {
    pub identity: Identity,
    pub stats: Stats,
    pub view: StateView,
    pub checkpoint_index: Index,
    pub last_index: Index,
    pub bootstrap: Option<Bootstrap>,
    /// Findings that do not prevent a start, one sentence each.
    pub notes: Vec<String>,
}

impl Verified {
    /// Fails for a member that has been added to a cluster and has yet to receive its state.
    pub fn check_has_data(&self) -> Result<(), Fault> {
        if self.last_index.0 == 0 {
            return Err(Fault::new("the member has not received any data from its cluster yet"));
        }
        Ok(())
    }
}

/// Checks a checkpoint file that no server is writing, and returns its state without that of any
/// WAL.
pub(crate) fn read_checkpoint(path: &Path) -> Result<(StateView, Completeness), Fault> {
    let no_keys = || {
        Fault::new(
            "the checkpoint has never had a key: any writes were still in the member's WAL. Name its `member` directory",
        )
    };
    let backend = Arc::new(Backend::open_read_only(path)?.ok_or_else(no_keys)?);
    let replay = LoadedCheckpoint::load(backend.clone(), &mut |_, _| {})?.replay;
    if replay.state.store.current() <= 1 {
        return Err(no_keys());
    }
    Ok((replay.view(), Completeness::read(&backend)?))
}

impl StoppedMember {
    /// Locks `data_dir`, which may also be a `member` directory. Temporary files, if any are
    /// needed, go below `scratch_parent`.
    pub fn open(
        data_dir: &Path,
        wal_dir: Option<&Path>,
        scratch_parent: &Path,
    ) -> Result<StoppedMember, Fault> {
        let dirs = DataDir::find(data_dir).with_wal(wal_dir);
        if let Err(error) = fs::read_dir(&dirs.member) {
            check_stopped(data_dir)?;
            return Err(Fault::os(
                format!("{data_dir:?} is not a readable data directory: member: {error}"),
                &error,
            ));
        }
        check_member_stopped(&dirs, data_dir)?;
        wal_dir.map_or(Ok(()), check_wal_dir_stopped)?;
        let path = dirs.lock();
        let lock = match File::open(&path) {
            // No server has run here yet.
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            opened => Some(opened.at("open", &path)?),
        };
        lock.iter().try_for_each(File::try_lock_shared).map_err(|error| match error {
            TryLockError::WouldBlock => in_use(data_dir),
            TryLockError::Error(error) => Fault::io("lock", &path, &error),
        })?;
        Ok(StoppedMember {
            db: dirs.db,
            wal: dirs.wal,
            scratch_parent: scratch_parent.to_owned(),
            scratch: Vec::new(),
            is_live_copy: false,
            _lock: lock,
            member: dirs.member,
        })
    }

    /// A `member` directory that the caller is still building, and has locked.
    pub(crate) fn staged(member: &Path, wal: &Path) -> StoppedMember {
        let DataDir { db, wal, .. } = DataDir::of_member(member).with_wal(Some(wal));
        StoppedMember {
            member: member.to_owned(),
            db,
            wal,
            scratch_parent: member.to_owned(),
            scratch: Vec::new(),
            is_live_copy: false,
            _lock: None,
        }
    }

    /// Whether the member's first start has yet to create its WAL. The files then hold nothing, and
    /// a start continues with them.
    pub fn is_unfinished(&mut self) -> bool {
        !has_had_wal(&DataDir::of_member(&self.member))
            && has_wal(&Host::real(), &self.wal).is_ok_and(|exists| !exists)
            && self
                .open_checkpoint()
                .and_then(|backend| Stored::read(&backend))
                .is_ok_and(|stored| stored.identity.is_none())
    }

    /// Checks every page and row of the checkpoint and every WAL frame that a start needs, and
    /// replays the WAL in memory.
    pub fn verify(&mut self) -> Result<Verified, Fault> {
        let checkpoint = LoadedCheckpoint::load(self.open_checkpoint()?, &mut |_, _| {})?;
        self.verify_wal(checkpoint)
    }

    /// The part of [`StoppedMember::verify`] that follows the loading of this member's checkpoint.
    pub(crate) fn verify_wal(&self, checkpoint: LoadedCheckpoint) -> Result<Verified, Fault> {
        let lost_index = checkpoint.backend().lost_index()?.map(Index);
        let LoadedCheckpoint { mut replay, checkpointed, wal_number } = checkpoint;
        let applied = checkpointed.applied;
        let dir = wal_dir(&self.wal, wal_number);
        let mut recovery = wal::read_only(&dir, checkpointed, Some(&self.member))?;
        if let Some(lost) = lost_index.filter(|lost| recovery.log.last.index < *lost) {
            let db = self.db.display();
            return Err(Fault::corrupt(format!(
                "{db} had reached index {lost}, but it and the WAL have gone back in time"
            )));
        }
        if recovery.log.last.index < applied.index {
            let dir = dir.display();
            let last = recovery.log.last;
            return Err(Fault::corrupt(format!(
                "the WAL in {dir} ends at {last}, before the checkpoint at {applied}"
            )));
        }
        if self.is_live_copy {
            recovery.log.may_have_lost = 0;
        }
        replay.apply_recovered(&mut recovery)?;
        let covered =
            |damage| format!("{damage}. The checkpoint covers those entries, so nothing is lost");
        let mut notes = Vec::from_iter(recovery.repaired.take().map(covered));
        if let Some(lost) = lost_index {
            notes.push(format!("the checkpoint at index {lost} was replaced by an earlier one, which the WAL continues"));
        }
        if recovery.has_lost_synced_frames {
            notes.push("the WAL has lost its last synced frames, and with them possibly acknowledged writes".to_owned());
            if replay.state.members().voters().count() > 1 {
                notes.push("the member therefore starts only by being replaced, or by forcing a new cluster".to_owned());
            }
        } else if recovery.is_tail_suspect {
            notes.push(
                "a power cut or disk fault may have destroyed the last acknowledged writes"
                    .to_owned(),
            );
        }
        let log = recovery.log;
        if let Some((path, offset)) = log.torn {
            notes.push(format!(
                "{} ends with an unfinished write at byte {offset}, which is ignored",
                path.display()
            ));
        }
        let unconfirmed = log.last.index.0 - log.hard_state.commit.max(applied.index).0;
        if unconfirmed > 0 && replay.state.members().voters().count() > 1 {
            notes.push(match unconfirmed {
                1 => "the last entry is included, although the member had not recorded its commit".to_owned(),
                count => format!("the last {count} entries are included, although the member had not recorded their commit"),
            });
        }
        let bootstrap = stored_bootstrap(&replay.state.store)?;
        let stats = replay.state.store.stats();
        let view = replay.view();
        Ok(Verified {
            identity: log.identity,
            stats,
            view,
            checkpoint_index: applied.index,
            last_index: log.last.index,
            bootstrap,
            notes,
        })
    }

    /// A missing or blank checkpoint counts as empty, as it does at startup.
    pub(super) fn open_checkpoint(&mut self) -> Result<Arc<Backend>, Fault> {
        match Backend::open_read_only(&self.db)? {
            Some(backend) => Ok(Arc::new(backend)),
            None => self.scratch_checkpoint(0)?.into_backend(),
        }
    }

    pub(super) fn scratch_checkpoint(
        &mut self,
        expected_bytes: u64,
    ) -> Result<CheckpointBuilder, Fault> {
        let dir = TempDir::with_prefix_in("bramble-scratch-", &self.scratch_parent);
        let dir = dir.at("create a directory in", &self.scratch_parent)?;
        let builder = CheckpointBuilder::create(&dir.path().join("db"), expected_bytes, false)?;
        self.scratch.push(dir);
        Ok(builder)
    }
}
