//! Continues a new checkpoint with log entries, to give a member the Raft state that it had in
//! another program.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use super::replay::Replay;
use super::{CheckpointBuilder, InitialState, LEASE_CONFIG, LogStart};
use crate::backend::Backend;
use crate::data_dir::{DataDir, Marker};
use crate::error::Fault;
use crate::host::{Disk, OsDisk};
use crate::lease::LeaseRecord;
use crate::mvcc::Stats;
use crate::raft::{Entry, LogId};
use crate::server::state::tables::Tables;
use crate::server::state::{LoadedState, ReplicatedState};
use crate::server::storage::checkpoint::Stored;
use crate::server::storage::wal_dir;
use crate::wal::{self, Wal};

/// Bytes of entries per WAL frame, and of rows per checkpoint transaction. Both are held in memory
/// until then.
const BATCH_BYTES: usize = 1 << 20;

/// A checkpoint under a temporary name and its WAL, to which entries are added in order.
pub(crate) struct MemberBuilder {
    start: LogStart,
    backend: Arc<Backend>,
    db: PathBuf,
    replay: Replay,
    wal: Wal,
    wal_root: PathBuf,
    unwritten: Vec<Entry>,
    unwritten_bytes: usize,
    /// The state at the commit index, once it has been written.
    committed: Option<Expected>,
}

/// The expected contents of a checkpoint that is read back.
#[derive(PartialEq)]
struct Expected {
    applied: LogId,
    revisions: (i64, i64),
    keys: usize,
    leases: Vec<LeaseRecord>,
    tables: Tables,
}

impl Expected {
    fn of(state: &ReplicatedState, applied: LogId) -> Expected {
        let Stats { current, compacted, keys, .. } = state.store.stats();
        let leases = state.lessor().records().collect();
        Expected { applied, revisions: (current, compacted), keys, leases, tables: state.tables() }
    }
}

/// A verified checkpoint under a temporary name, and its durable WAL. Dropping it removes the
/// checkpoint.
pub(crate) struct StagedMember {
    backend: Arc<Backend>,
    stats: Stats,
}

impl CheckpointBuilder {
    /// Completes the checkpoint with `state`, and creates a WAL under `wal_root` for the entries
    /// that follow.
    pub fn continue_with_log(
        mut self,
        state: InitialState,
        start: LogStart,
        wal_root: &Path,
    ) -> Result<MemberBuilder, Fault> {
        self.write_state(&state, start.position(start.applied))?;
        let db = self.path.clone();
        let backend = self.into_backend()?;
        let loaded = LoadedState::load(backend.clone(), state.leases, state.tables, LEASE_CONFIG)?
            .check_leases()?;
        let mut builder = MemberBuilder {
            start,
            backend,
            db,
            replay: Replay::new(loaded, start.applied),
            wal: start.create_wal(wal_root)?,
            wal_root: wal_root.to_owned(),
            unwritten: Vec::new(),
            unwritten_bytes: 0,
            committed: None,
        };
        builder.checkpoint_if_due()?;
        Ok(builder)
    }
}

impl MemberBuilder {
    /// Adds the next entry. It is logged if it follows [`LogStart::kept`], and applied if it
    /// follows [`LogStart::applied`]. The effect of an uncommitted entry stays in memory, where
    /// only [`MemberBuilder::rejects`] sees it.
    pub fn add(&mut self, entry: Entry) -> Result<(), Fault> {
        if entry.id.index > self.start.kept.index {
            self.unwritten_bytes += entry.data.len() + size_of::<Entry>();
            self.unwritten.push(entry.clone());
        }
        if self.unwritten_bytes >= BATCH_BYTES {
            self.write_wal()?;
        }
        self.replay.apply(vec![entry])?;
        self.checkpoint_if_due()
    }

    /// Whether the state machine now rejects `command`, an encoded entry that must have no effect.
    pub fn rejects(&self, command: Bytes) -> Result<bool, Fault> {
        self.replay.execute_entry(command).map(|is_accepted| !is_accepted)
    }

    /// Makes both files durable, reads them back as startup would, and compares them with what was
    /// written.
    pub fn finish(mut self) -> Result<StagedMember, Fault> {
        self.write_wal()?;
        let MemberBuilder { start, backend, db, replay, wal, wal_root, committed, .. } = self;
        let expected = committed.expect("the caller has added every committed entry");
        let last = wal.last();
        let has_peers = [&expected.tables, &replay.state.tables()]
            .iter()
            .any(|t| t.membership.list().len() > 1);
        // One key index at a time.
        drop((replay, wal));
        backend.sync()?;
        let Stored { applied, kept, leases, tables, .. } = Stored::read(&backend)?;
        let state = ReplicatedState::new(
            LoadedState::load(backend.clone(), leases, tables, LEASE_CONFIG)?.check_leases()?,
        );
        let checkpoint =
            wal::Checkpointed { identity: Some(start.identity), kept: kept.index, applied };
        let log = wal::read_only(&wal_dir(&wal_root, start.wal_number), checkpoint, None)?.log;
        if Expected::of(&state, applied) != expected
            || (log.last, log.hard_state) != (last, start.hard_state)
        {
            return Err(Fault::new(
                "verification failed: the new files differ from what was written. Check the disk and the memory",
            ));
        }
        // The WAL's own directory may be new.
        OsDisk.sync_dir(&wal_root).map_err(|error| Fault::io("sync", &wal_root, &error))?;
        if has_peers {
            DataDir::of_checkpoint(&db)
                .expect("a member is built in a data directory")
                .set(Marker::Unverified)?;
        }
        Ok(StagedMember { backend, stats: state.store.stats() })
    }

    fn write_wal(&mut self) -> Result<(), Fault> {
        self.unwritten_bytes = 0;
        let appended =
            self.wal.append(Some(self.start.hard_state), &std::mem::take(&mut self.unwritten));
        appended.map(drop).map_err(|error| error.into_fault(&self.wal_root))
    }

    /// Writes the applied state if its rows take too much memory, and for the last time at the
    /// commit index.
    fn checkpoint_if_due(&mut self) -> Result<(), Fault> {
        let Replay { state, applied } = &self.replay;
        let is_final = applied.index == self.start.hard_state.commit;
        if self.committed.is_some() || !is_final && state.store.stats().recent_bytes < BATCH_BYTES {
            return Ok(());
        }
        self.replay.write_checkpoint(&self.backend, self.start.position(*applied))?;
        self.committed = is_final.then(|| Expected::of(state, *applied));
        Ok(())
    }
}

impl StagedMember {
    /// Renames the checkpoint into place, durably.
    pub fn install(self) -> Result<Stats, Fault> {
        self.backend.install().map(|()| self.stats)
    }
}
