//! Continues a new checkpoint with log entries, to give a member the Raft state that it had in
//! another program.

use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::replay::Replay;
use super::{InitialState, LoadedCheckpoint, LogStart};
use crate::data_dir::{DataDir, Marker};
use crate::error::{Fault, IoContext as _};
use crate::host::{Disk, OsDisk};
use crate::lease::LeaseRecord;
use crate::mvcc::Stats;
use crate::raft::{Entry, LogId};
use crate::server::state::tables::Tables;
use crate::server::storage::wal_dir;
use crate::wal::{self, Wal};

/// Bytes of entries per WAL frame, and of rows per checkpoint transaction. Both are held in memory
/// until then.
const BATCH_BYTES: usize = 1 << 20;

/// A checkpoint under a temporary name and its WAL, to which entries are added in order.
pub(crate) struct MemberBuilder {
    start: LogStart,
    db: PathBuf,
    /// Its state includes the entries that have been added.
    checkpoint: LoadedCheckpoint,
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
    fn of(replay: &Replay) -> Expected {
        let Replay { ref state, applied } = *replay;
        let Stats { current, compacted, keys, .. } = state.store.stats();
        let leases = state.lessor().records().collect();
        Expected { applied, revisions: (current, compacted), keys, leases, tables: state.tables() }
    }
}

/// A verified checkpoint under a temporary name, and its durable WAL. Dropping it removes the
/// checkpoint.
pub(crate) struct StagedMember(LoadedCheckpoint);

impl MemberBuilder {
    /// Creates a WAL under `wal_root` for the entries that follow `checkpoint`, which was written
    /// with `state` and is to replace `db`.
    pub fn new(
        checkpoint: LoadedCheckpoint,
        mut state: InitialState,
        start: LogStart,
        db: &Path,
        wal_root: &Path,
    ) -> Result<MemberBuilder, Fault> {
        let found = Expected::of(&checkpoint.replay);
        state.leases.sort_unstable_by_key(|lease| lease.id);
        if (found.applied, &found.leases, &found.tables)
            != (start.applied, &state.leases, &state.tables)
        {
            return Err(verification_failed());
        }
        Ok(MemberBuilder {
            start,
            db: db.to_owned(),
            checkpoint,
            wal: start.create_wal(wal_root)?,
            wal_root: wal_root.to_owned(),
            unwritten: Vec::new(),
            unwritten_bytes: 0,
            committed: (start.applied.index == start.hard_state.commit).then_some(found),
        })
    }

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
        self.checkpoint.replay.apply(vec![entry])?;
        self.checkpoint_if_due()
    }

    /// Whether the state machine now rejects `command`, an encoded entry that must have no effect.
    pub fn rejects(&self, command: Bytes) -> Result<bool, Fault> {
        self.checkpoint.replay.execute_entry(command).map(|is_accepted| !is_accepted)
    }

    /// Makes both files durable, reads them back as startup would, and compares them with what was
    /// written.
    pub fn finish(mut self) -> Result<StagedMember, Fault> {
        self.write_wal()?;
        let MemberBuilder { start, db, mut checkpoint, wal, wal_root, committed, .. } = self;
        let expected = committed.expect("the caller has added every committed entry");
        let last = wal.last();
        let has_peers = [&expected.tables, &checkpoint.replay.state.tables()]
            .iter()
            .any(|t| t.membership.list().len() > 1);
        drop(wal);
        // Otherwise the file and its state are still those that were read back.
        if checkpoint.replay.applied != start.applied {
            let backend = checkpoint.backend();
            // One key index at a time.
            drop(checkpoint);
            backend.sync()?;
            checkpoint = LoadedCheckpoint::load(backend, &mut |_, _| {})?;
        }
        let checkpointed =
            wal::Checkpointed { identity: Some(start.identity), ..checkpoint.checkpointed };
        let log = wal::read_only(&wal_dir(&wal_root, start.wal_number), checkpointed, None)?.log;
        if Expected::of(&checkpoint.replay) != expected
            || (log.last, log.hard_state) != (last, start.hard_state)
        {
            return Err(verification_failed());
        }
        // The WAL's own directory may be new.
        OsDisk.sync_dir(&wal_root).at("sync", &wal_root)?;
        if has_peers {
            DataDir::of_checkpoint(&db)
                .expect("a member is built in a data directory")
                .set(Marker::Unverified)?;
        }
        Ok(StagedMember(checkpoint))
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
        let replay = &self.checkpoint.replay;
        let Replay { state, applied } = replay;
        let is_final = applied.index == self.start.hard_state.commit;
        if self.committed.is_some() || !is_final && state.store.stats().recent_bytes < BATCH_BYTES {
            return Ok(());
        }
        replay.write_checkpoint(&self.checkpoint.backend(), self.start.position(*applied))?;
        self.committed = is_final.then(|| Expected::of(replay));
        Ok(())
    }
}

impl StagedMember {
    /// Renames the checkpoint into place, durably.
    pub fn install(self) -> Result<LoadedCheckpoint, Fault> {
        self.0.backend().install().map(|()| self.0)
    }
}

fn verification_failed() -> Fault {
    Fault::new(
        "verification failed: the new files differ from what was written. Check the disk and the memory",
    )
}
