//! Writes a checkpoint file from scratch.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use tempfile::TempDir;

use super::replay::Replay;
use super::{LEASE_CONFIG, LoadedCheckpoint};
use crate::backend::{self, Backend, Table, WriteError, Writer};
use crate::error::{Fault, IoContext as _};
use crate::host::Host;
use crate::lease::LeaseRecord;
use crate::mvcc::{META_COMPACTED, META_REVISION, Revision, RowFields};
use crate::raft::{HardState, Index, LogId};
use crate::server::state::tables::{Tables, write_lease};
use crate::server::state::{LoadedState, RowObserver, StateView};
use crate::server::storage::checkpoint::Position;
use crate::server::storage::{FIRST_TERM, wal_dir};
use crate::wal::{self, Identity, Wal};

/// Bytes of rows per transaction, which LMDB holds in memory until it commits.
const BATCH_BYTES: usize = 1 << 20;

/// The state that a restored cluster starts with, apart from its rows.
pub(crate) struct InitialState {
    pub revision: i64,
    /// -1 if the store was never compacted.
    pub compacted: i64,
    pub leases: Vec<LeaseRecord>,
    pub tables: Tables,
}

/// A member's identity and Raft state.
#[derive(Clone, Copy)]
pub(crate) struct LogStart {
    pub identity: Identity,
    /// The last entry that the initial state includes.
    pub applied: LogId,
    /// The WAL gets the entries after this one, which must be committed.
    pub kept: LogId,
    /// The checkpoint will include the entries up to this commit index.
    pub hard_state: HardState,
    /// The number of the WAL; see [`wal_dir`].
    pub wal_number: u64,
}

impl LogStart {
    /// The start of an empty log, for a new cluster that has `state`.
    pub fn of_new_cluster(state: &InitialState, identity: Identity, wal_number: u64) -> LogStart {
        // An empty member started with the same flags has one entry per member, in the same term.
        // If the restored log ended at that index, Raft would take the two states for equal. With a
        // higher index, that member receives a Raft snapshot.
        let index =
            Index(state.tables.membership.list().len() as u64 + state.revision.unsigned_abs());
        let applied = LogId { term: FIRST_TERM, index };
        let hard_state = HardState { term: FIRST_TERM, vote: None, commit: index };
        LogStart { identity, applied, kept: applied, hard_state, wal_number }
    }

    pub(super) fn position(&self, applied: LogId) -> Position {
        Position {
            identity: self.identity,
            applied,
            log: self.wal_number,
            kept: self.kept.min(applied),
        }
    }

    /// Creates the WAL under `wal_root`, in place of any that an interrupted attempt has left.
    pub(super) fn create_wal(&self, wal_root: &Path) -> Result<Wal, Fault> {
        self.remove_wal(wal_root)?;
        Wal::create(
            &Host::real(),
            &wal_dir(wal_root, self.wal_number),
            self.identity,
            self.kept,
            wal::Options::default(),
        )
    }

    /// Removes the WAL under `wal_root`, to which no installed checkpoint may refer.
    pub fn remove_wal(&self, wal_root: &Path) -> Result<(), Fault> {
        Wal::remove(&Host::real(), &wal_dir(wal_root, self.wal_number))
    }
}

/// A checkpoint under a temporary name. Dropping it removes the file.
pub(crate) struct CheckpointBuilder {
    backend: Backend,
    /// The rows of the next transaction, each with its end in `row_bytes`.
    rows: Vec<(Revision, usize)>,
    row_bytes: Vec<u8>,
}

impl CheckpointBuilder {
    /// Starts a file that can replace `path`, for about `expected_bytes` of rows.
    /// With `no_fsync`, it is never synced.
    pub fn create(
        path: &Path,
        expected_bytes: u64,
        no_fsync: bool,
    ) -> Result<CheckpointBuilder, Fault> {
        let options = backend::Options {
            map_bytes: expected_bytes.saturating_mul(2).max(64 << 20),
            no_fsync,
        };
        let backend = Backend::create_replacement(path, options)?;
        Ok(CheckpointBuilder { backend, rows: Vec::new(), row_bytes: Vec::new() })
    }

    /// Starts a file in `scratch` that has no name, so that an interrupted process leaves no keys
    /// behind. It cannot be installed.
    pub fn unnamed(scratch: &Path, expected_bytes: u64) -> Result<CheckpointBuilder, Fault> {
        let dir = TempDir::with_prefix_in("bramble-scratch-", scratch);
        let dir = dir.at("create a directory in", scratch)?;
        CheckpointBuilder::create(&dir.path().join("db"), expected_bytes, true)
    }

    /// Adds a row that is newer than all previous ones.
    pub fn append_row(&mut self, revision: Revision, row: &RowFields<'_>) -> Result<(), Fault> {
        row.encode_into(&mut self.row_bytes);
        self.end_row(revision)
    }

    /// Like [`CheckpointBuilder::append_row`], for a row that is copied from another checkpoint.
    pub(super) fn copy_row(&mut self, revision: Revision, row: &[u8]) -> Result<(), Fault> {
        self.row_bytes.extend_from_slice(row);
        self.end_row(revision)
    }

    fn end_row(&mut self, revision: Revision) -> Result<(), Fault> {
        self.rows.push((revision, self.row_bytes.len()));
        let batch_bytes = self.row_bytes.len() + size_of_val(self.rows.as_slice());
        if batch_bytes >= BATCH_BYTES { self.flush() } else { Ok(()) }
    }

    /// Replaces a row that was appended earlier.
    pub fn rewrite_row(
        &mut self,
        revision: Revision,
        change: impl FnOnce(RowFields<'_>) -> Bytes,
    ) -> Result<(), Fault> {
        self.flush()?;
        let key = revision.to_key();
        let row = change(
            self.backend
                .reader()?
                .get(Table::Row, &key)?
                .and_then(RowFields::parse)
                .expect("the row was appended"),
        );
        self.write(|writer| writer.put(Table::Row, &key, &row))
    }

    /// Verifies the checkpoint, creates an empty WAL after it in `wal_root`, and renames the file
    /// into place. `each_row` receives the rows as they are read back.
    pub fn install(
        self,
        state: InitialState,
        identity: Identity,
        wal_root: &Path,
        each_row: RowObserver<'_>,
    ) -> Result<LoadedCheckpoint, Fault> {
        let start = LogStart::of_new_cluster(&state, identity, 0);
        let loaded = self.load(&state, start, each_row)?;
        start.create_wal(wal_root)?;
        loaded.backend().install()?;
        Ok(loaded)
    }

    /// Completes the checkpoint with `state`, syncs it and loads it. `each_row` receives the rows
    /// as they are read back.
    pub fn load(
        mut self,
        state: &InitialState,
        start: LogStart,
        each_row: RowObserver<'_>,
    ) -> Result<LoadedCheckpoint, Fault> {
        self.write_state(state, start.position(start.applied))?;
        let backend = self.into_backend()?;
        backend.sync()?;
        LoadedCheckpoint::load(backend, each_row)
    }

    /// Loads the checkpoint with `state`, without installing it.
    pub fn into_view(mut self, state: InitialState) -> Result<StateView, Fault> {
        let start = LogStart::of_new_cluster(&state, Identity { cluster_id: 0, member_id: 0 }, 0);
        self.write_state(&state, start.position(start.applied))?;
        let loaded =
            LoadedState::load(self.into_backend()?, state.leases, state.tables, LEASE_CONFIG)?;
        Ok(Replay::new(loaded, start.applied).view())
    }

    /// Writes everything but the rows.
    pub(super) fn write_state(
        &mut self,
        state: &InitialState,
        position: Position,
    ) -> Result<(), Fault> {
        let InitialState { revision, compacted, leases, tables } = state;
        self.write(|writer| {
            let put = &mut |table, key: &[u8], value: &[u8]| writer.put(table, key, value);
            position.write(put)?;
            put(Table::Meta, META_REVISION, &revision.to_be_bytes())?;
            put(Table::Meta, META_COMPACTED, &compacted.to_be_bytes())?;
            leases.iter().try_for_each(|lease| write_lease(lease, put))?;
            tables.write(put)
        })
    }

    /// Writes the buffered rows and `fill` in one transaction.
    pub(super) fn write(
        &mut self,
        fill: impl FnOnce(&mut Writer<'_>) -> Result<(), WriteError>,
    ) -> Result<(), Fault> {
        let written = self.backend.write(|writer| {
            let mut start = 0;
            for &(revision, end) in &self.rows {
                writer.append(Table::Row, &revision.to_key(), &self.row_bytes[start..end])?;
                start = end;
            }
            fill(writer)
        });
        self.rows.clear();
        self.row_bytes.clear();
        // A failure here is not corruption of an existing data directory.
        written.map_err(WriteError::into_fault).map_err(|fault| fault.leading_to(fault.cause()))
    }

    pub(super) fn into_backend(mut self) -> Result<Arc<Backend>, Fault> {
        self.flush()?;
        Ok(Arc::new(self.backend))
    }

    fn flush(&mut self) -> Result<(), Fault> {
        self.write(|_| Ok(()))
    }
}
