//! Loads a checkpoint as startup would.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::LEASE_CONFIG;
use super::replay::Replay;
use crate::backend::Backend;
use crate::error::Fault;
use crate::mvcc::Stats;
use crate::server::state::{LoadedState, RowObserver};
use crate::server::storage::checkpoint::Stored;
use crate::wal::Checkpointed;

/// A checkpoint whose pages, rows and leases have been verified, without the entries of its WAL.
pub(crate) struct LoadedCheckpoint {
    pub(super) replay: Replay,
    /// The part of the log that the checkpoint includes.
    pub(super) checkpointed: Checkpointed,
    /// The number of the WAL that continues it.
    pub(super) wal_number: u64,
}

impl LoadedCheckpoint {
    /// Reads the file once, and passes its rows to `each_row`.
    pub(super) fn load(
        backend: Arc<Backend>,
        each_row: RowObserver<'_>,
    ) -> Result<LoadedCheckpoint, Fault> {
        let Stored { identity, applied, log, kept, leases, tables } = Stored::read(&backend)?;
        let loaded = LoadedState::read_back(backend, leases, tables, LEASE_CONFIG, each_row)?;
        Ok(LoadedCheckpoint {
            replay: Replay::new(loaded.check_leases()?, applied),
            checkpointed: Checkpointed { identity, kept: kept.index, applied },
            wal_number: log,
        })
    }

    pub(super) fn backend(&self) -> Arc<Backend> {
        self.replay.state.store.backend()
    }

    pub fn stats(&self) -> Stats {
        self.replay.state.store.stats()
    }

    pub fn lease_ids(&self) -> BTreeSet<i64> {
        self.replay.state.lessor().records().map(|lease| lease.id.0).collect()
    }
}
