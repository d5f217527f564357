//! Rebuilds a single member's checkpoint from its anchored backup and its own WAL.
//!
//! That loses nothing: the backup is the state at a known entry, and the WAL is an unbroken chain
//! from that entry to at least as far as any trace in the old checkpoint shows that the member had
//! come.
//!
//! The repair requires all of these:
//!
//! - The backup has the anchor's SHA-256. That rules out an older backup, another store's, and one
//!   of a history that a restore has forked.
//! - The WAL has the anchor's ids and entry, and an unbroken CRC chain from there. That rules out a
//!   foreign WAL, and any gap.
//! - The WAL has lost no synced frame, and reaches every index and revision in the old checkpoint,
//!   `db.head` and the names of this history's backups. That rules out an outdated copy of the WAL.
//! - The resulting cluster has one member. That rules out later writes on a peer.
//!
//! If the WAL no longer reaches the anchor, the backup's log is replayed first, and its last piece
//! names the entry. That piece must have the anchor's membership, which no log carries.
//!
//! The WAL is read once before anything is written. The replay then holds one segment and 4 MiB of
//! rows at a time, and writes a checkpoint at the commit index. That is verified on the device and
//! renamed into place. The WAL does not change, so an interrupted repair starts over.

use std::path::Path;
use std::sync::Arc;

use super::repair::Reached;
use super::replay::Replay;
use super::salvage::{Salvage, describe_tail};
use super::{CheckpointBuilder, InitialState, LEASE_CONFIG};
use crate::backend::Backend;
use crate::data_dir::DataDir;
use crate::error::Fault;
use crate::host::ReadOnlyDisk;
use crate::raft::{Entry, LogId};
use crate::server::state::LoadedState;
use crate::server::storage::anchor::Anchor;
use crate::server::storage::checkpoint::Position;
use crate::server::storage::{WAL_NUMBERS, wal_dir};
use crate::wal::{self, Checkpointed, Recovery, Wal};

/// Bytes of rows per checkpoint transaction, which are held in memory until then.
const BATCH_BYTES: usize = 4 << 20;

/// A backup that the member's WAL is known to continue.
pub(crate) struct RollForward<'a> {
    anchor: &'a Anchor,
    dirs: &'a DataDir,
    /// The last entry in the backup: the anchor's, or that at the end of the backup's log.
    start: LogId,
    reached: Reached,
    /// The size of the entries to replay.
    log_bytes: u64,
}

/// A staged checkpoint at the WAL's commit index, and in memory the state at the WAL's end.
pub(crate) struct RolledForward {
    backend: Arc<Backend>,
    replay: Replay,
    /// The revision of the WAL's last entry, before any skip for a power cut.
    revision: i64,
    /// The writes that even an intact WAL may lack at its end, as after a power cut.
    tail_loss: Option<String>,
}

impl<'a> RollForward<'a> {
    /// Checks everything that needs neither the backup nor a write.
    pub fn check(
        dirs: &'a DataDir,
        anchor: &'a Anchor,
        start: LogId,
    ) -> Result<RollForward<'a>, Fault> {
        let plan =
            RollForward { anchor, dirs, start, reached: Reached::by_path(&dirs.db)?, log_bytes: 0 };
        let mut log_bytes = 0;
        let recovery = plan.read_wal(&mut |entry| {
            log_bytes += (entry.data.len() + size_of::<Entry>()) as u64;
            Ok(())
        });
        let recovery = recovery.map_err(|fault| {
            Fault::new(format!("the WAL does not continue that backup ({})", fault.cause()))
        })?;
        let last = recovery.log.last.index;
        let mut others = WAL_NUMBERS.into_iter().filter(|number| *number != anchor.wal_number);
        let is_superseded = others.any(|number| Wal::last_seen(&wal_dir(&dirs.wal, number)) > last);
        if recovery.has_lost_synced_frames || last < plan.reached.index || is_superseded {
            return Err(Fault::new(format!(
                "the WAL ends at index {last}, and the member had come further"
            )));
        }
        Ok(RollForward { log_bytes, ..plan })
    }

    /// Starts the checkpoint for a backup of `backup_bytes`: in `scratch` if that is given, and
    /// otherwise beside the old one.
    pub fn builder(
        &self,
        backup_bytes: u64,
        scratch: Option<&Path>,
    ) -> Result<CheckpointBuilder, Fault> {
        // One short entry can add a tombstone for every key.
        let bytes = 2 * (backup_bytes + self.log_bytes);
        scratch.map_or_else(
            || CheckpointBuilder::create(&self.dirs.db, bytes, false),
            |dir| CheckpointBuilder::unnamed(dir, bytes),
        )
    }

    /// Replays the WAL onto the backup, whose rows are in `builder`.
    pub fn replay(
        &self,
        mut builder: CheckpointBuilder,
        state: InitialState,
    ) -> Result<RolledForward, Fault> {
        builder.write_state(&state, self.position(self.start))?;
        let backend = builder.into_backend()?;
        let loaded = LoadedState::load(backend.clone(), state.leases, state.tables, LEASE_CONFIG)?
            .check_leases()?;
        let mut replay = Replay::new(loaded, self.start);
        let mut recovery = self.read_wal(&mut |entry| {
            replay.apply(vec![entry])?;
            if replay.state.store.stats().recent_bytes < BATCH_BYTES {
                Ok(())
            } else {
                self.write(&replay, &backend)
            }
        })?;
        self.write(&replay, &backend)?;
        replay.apply(std::mem::take(&mut recovery.log.entries))?;
        let revision = replay.state.store.current();
        let tail_loss = describe_tail(&recovery, revision);
        replay.apply_recovered(&mut recovery)?;
        let rolled = RolledForward { backend, replay, revision, tail_loss };
        rolled.check_reaches(self.reached.revision)?;
        if rolled.replay.state.members().list().len() > 1 {
            return Err(Fault::new(
                "the member has had peers since that backup, and they may hold later writes",
            ));
        }
        Ok(rolled)
    }

    /// Visits the committed entries after the backup, and recovers the others.
    fn read_wal(
        &self,
        each: &mut dyn FnMut(Entry) -> Result<(), Fault>,
    ) -> Result<Recovery, Fault> {
        let dir = wal_dir(&self.dirs.wal, self.anchor.wal_number);
        let identity = self.anchor.identity();
        let applied = Wal::for_each_committed(&ReadOnlyDisk, &dir, identity, self.start, each)?;
        wal::read_only(
            &dir,
            Checkpointed { identity: Some(identity), kept: applied.index, applied },
            Some(&self.dirs.member),
        )
    }

    /// Writes the replayed changes. Rows that a replayed compaction has removed are left out.
    fn write(&self, replay: &Replay, backend: &Backend) -> Result<(), Fault> {
        let store = &replay.state.store;
        while store.prune_step() {}
        loop {
            replay.write_checkpoint(backend, self.position(replay.applied))?;
            if !store.has_compaction_backlog() {
                return Ok(());
            }
        }
    }

    fn position(&self, applied: LogId) -> Position {
        Position {
            identity: self.anchor.identity(),
            applied,
            log: self.anchor.wal_number,
            kept: applied,
        }
    }
}

impl RolledForward {
    /// Fails if the state ends before `revision`, which the member is known to have had.
    pub fn check_reaches(&self, revision: i64) -> Result<(), Fault> {
        match self.revision {
            last if last < revision => Err(Fault::new(format!(
                "the WAL ends at revision {last}, and the member had reached {revision}"
            ))),
            _ => Ok(()),
        }
    }

    pub fn into_salvage(self) -> Salvage {
        let RolledForward { replay, tail_loss, .. } = self;
        Salvage {
            stats: replay.state.store.stats(),
            view: replay.view(),
            losses: Vec::from_iter(tail_loss),
            has_peers: false,
        }
    }

    /// Syncs the checkpoint and verifies it on the device, ready to be installed.
    pub(in crate::server) fn into_verified(self) -> Result<Arc<Backend>, Fault> {
        let RolledForward { backend, replay, .. } = self;
        drop(replay);
        backend.sync()?;
        backend.scrub(&mut |_| true)?;
        Ok(backend)
    }
}
