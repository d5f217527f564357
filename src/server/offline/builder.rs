//! Writes a checkpoint file from scratch.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use super::LEASE_CONFIG;
use crate::backend::{self, Backend, Table, WriteError, Writer};
use crate::error::Fault;
use crate::host::Host;
use crate::lease::LeaseRecord;
use crate::mvcc::{META_COMPACTED, META_REVISION, Revision, RowFields, Stats};
use crate::raft::{Index, LogId};
use crate::server::state::LoadedState;
use crate::server::state::tables::{Tables, write_lease};
use crate::server::storage::checkpoint::{Position, Stored};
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

/// A checkpoint under a temporary name. Dropping it removes the file.
pub(crate) struct CheckpointBuilder {
    backend: Backend,
    rows: Vec<(Revision, Bytes)>,
    row_bytes: usize,
}

impl CheckpointBuilder {
    /// Starts a file that can replace `path`, for about `expected_bytes` of rows.
    pub fn create(path: &Path, expected_bytes: u64) -> Result<CheckpointBuilder, Fault> {
        let options = backend::Options { map_bytes: expected_bytes.saturating_mul(2).max(64 << 20), no_fsync: false };
        Ok(CheckpointBuilder { backend: Backend::create_replacement(path, options)?, rows: Vec::new(), row_bytes: 0 })
    }

    /// Adds a row that is newer than all previous ones.
    pub fn append_row(&mut self, revision: Revision, row: Bytes) -> Result<(), Fault> {
        self.row_bytes += row.len() + size_of::<(Revision, Bytes)>();
        self.rows.push((revision, row));
        if self.row_bytes >= BATCH_BYTES { self.flush() } else { Ok(()) }
    }

    /// Replaces a row that was appended earlier.
    pub fn rewrite_row(&mut self, revision: Revision, change: impl FnOnce(RowFields<'_>) -> Bytes) -> Result<(), Fault> {
        self.flush()?;
        let key = revision.to_key();
        let row = change(self.backend.reader()?.get(Table::Row, &key)?.and_then(RowFields::parse).expect("the row was appended"));
        self.write(|writer| writer.put(Table::Row, &key, &row))
    }

    /// Verifies the checkpoint, creates an empty WAL after it in `wal_root`, and renames the file into place.
    pub fn install(self, state: InitialState, identity: Identity, wal_root: &Path) -> Result<Stats, Fault> {
        self.install_with_log(state, identity, wal_root, 0)
    }

    /// Like [`CheckpointBuilder::install`], with the WAL in a subdirectory, apart from etcd's segments in `wal_root`.
    pub fn install_beside_etcd(self, state: InitialState, identity: Identity, wal_root: &Path) -> Result<Stats, Fault> {
        self.install_with_log(state, identity, wal_root, 1)
    }

    fn install_with_log(mut self, state: InitialState, identity: Identity, wal_root: &Path, log: u64) -> Result<Stats, Fault> {
        let InitialState { revision, compacted, leases, tables } = state;
        // An empty member started with the same flags has one entry per member, in the same term. If the restored log ended at
        // that index, Raft would take the two states for equal. With a higher index, that member receives a Raft snapshot.
        let applied = LogId { term: FIRST_TERM, index: Index(tables.membership.list().len() as u64 + revision.unsigned_abs()) };
        self.write(|writer| {
            let put = &mut |table, key: &[u8], value: &[u8]| writer.put(table, key, value);
            Position { identity, applied, log, kept: applied }.write(put)?;
            put(Table::Meta, META_REVISION, &revision.to_be_bytes())?;
            put(Table::Meta, META_COMPACTED, &compacted.to_be_bytes())?;
            leases.iter().try_for_each(|lease| write_lease(lease, put))?;
            tables.write(put)
        })?;
        let backend = self.into_backend()?;
        backend.sync()?;
        let stored = Stored::read(&backend)?;
        let stats = LoadedState::load(backend.clone(), stored.leases, stored.tables, LEASE_CONFIG)?.check_leases()?.store.stats();
        let (host, dir) = (Host::real(), wal_dir(wal_root, log));
        // An interrupted attempt may have come this far.
        Wal::remove(&host, &dir)?;
        Wal::create(&host, &dir, identity, applied, wal::Options::default())?;
        backend.install()?;
        Ok(stats)
    }

    /// Writes the buffered rows and `fill` in one transaction.
    pub(super) fn write(&mut self, fill: impl FnOnce(&mut Writer<'_>) -> Result<(), WriteError>) -> Result<(), Fault> {
        self.row_bytes = 0;
        let written = self.backend.write(|writer| {
            self.rows.drain(..).try_for_each(|(revision, row)| writer.append(Table::Row, &revision.to_key(), &row))?;
            fill(writer)
        });
        // A failure here is not corruption of an existing data directory.
        written.map_err(|error| Fault::new(error.into_fault().cause()))
    }

    pub(super) fn into_backend(mut self) -> Result<Arc<Backend>, Fault> {
        self.flush()?;
        Ok(Arc::new(self.backend))
    }

    fn flush(&mut self) -> Result<(), Fault> {
        self.write(|_| Ok(()))
    }
}
