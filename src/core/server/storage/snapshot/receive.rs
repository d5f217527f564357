//! Decodes, verifies and commits a received snapshot.
//!
//! If Raft accepts the snapshot, the event loop switches to the new state at once. Three steps
//! follow on disk:
//!
//! 1. The hard state is written to the new WAL.
//! 2. The new checkpoint, which names its WAL, is renamed over the old one.
//! 3. The old WAL is removed.
//!
//! A crash before the rename leaves the old state with the old WAL; one after it leaves the new
//! state with the new WAL. No message that depends on the snapshot is sent until the rename is
//! durable. Watchers then read the events that they missed from the key history, or are canceled as
//! compacted.

use std::sync::Arc;
use std::time::Instant;

use prost::Message as _;

use super::{MAGIC, MAGIC_WITH_AUTH, ROW_HEADER_BYTES};
use crate::auth::SnapshotTokens;
use crate::backend::{self, Backend, Table, WriteError};
use crate::error::{Fault, FaultKind};
use crate::host::crc32c::crc32c_append;
use crate::lease;
use crate::metrics;
use crate::raft::{ConfState, LogId};
use crate::server::state::LoadedState;
use crate::server::state::tables::{META_AUTH, write_auth_format};
use crate::server::storage::checkpoint::{Position, Stored, write_running};
use crate::server::storage::damaged::DamagedFiles;
use crate::server::storage::{ReceivePermit, Storage, next_wal_number, wal_dir};
use crate::wal::Wal;

/// Bytes of rows written to the new file per transaction.
const BATCH_BYTES: usize = 1 << 20;
/// Upper bound on a row's value. A row is no larger than a request, whose limit is configurable.
const MAX_VALUE_BYTES: u32 = 1 << 30;

/// A snapshot that is being received. Dropping it deletes the partial file.
pub struct SnapshotReceiver {
    storage: Arc<Storage>,
    announced: LogId,
    conf: Option<ConfState>,
    lease_config: lease::Config,
    backend: Backend,
    /// Received bytes that have not been decoded yet.
    bytes: Vec<u8>,
    batch: Vec<(Table, Vec<u8>, Vec<u8>)>,
    batch_bytes: usize,
    crc: u32,
    has_magic: bool,
    has_auth: bool,
    tokens: SnapshotTokens,
    ended: bool,
    permit: ReceivePermit,
    started: Instant,
}

impl SnapshotReceiver {
    /// Starts to receive a snapshot that ends at `announced`, and has the members `conf` if those
    /// were announced too.
    ///
    /// # Errors
    /// The announcement is invalid, another snapshot is being received, or the disk is full.
    pub(crate) fn new(
        storage: &Arc<Storage>,
        announced: LogId,
        conf: Option<ConfState>,
        lease_config: lease::Config,
    ) -> Result<SnapshotReceiver, Fault> {
        if !announced.is_in_range() {
            return Err(invalid("ends at an impossible entry"));
        }
        let permit = storage.start_receiving()?;
        let backend = Backend::create_staged(&storage.dirs.db, storage.db_options)
            .map_err(WriteError::into_fault)?;
        log::info!(applied:% = announced; "receiving snapshot");
        Ok(SnapshotReceiver {
            storage: storage.clone(),
            lease_config,
            announced,
            conf,
            backend,
            bytes: Vec::new(),
            batch: Vec::new(),
            batch_bytes: 0,
            crc: 0,
            has_magic: false,
            has_auth: false,
            tokens: SnapshotTokens::default(),
            ended: false,
            permit,
            started: Instant::now(),
        })
    }

    /// Decodes and stores the next chunk of the stream. Blocks on the disk.
    ///
    /// # Errors
    /// The stream is malformed or the disk is full. The snapshot must then be dropped.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), Fault> {
        self.bytes.extend_from_slice(bytes);
        let mut at = 0;
        while let Some(taken) = self.take(at)? {
            at += taken;
        }
        self.bytes.drain(..at);
        Ok(())
    }

    /// Decodes the item at offset `at` and returns its length, or `None` if it is incomplete.
    fn take(&mut self, at: usize) -> Result<Option<usize>, Fault> {
        let rest = &self.bytes[at..];
        if rest.is_empty() {
            return Ok(None);
        }
        if self.ended {
            return Err(invalid("has data after its end"));
        }
        let len = if !self.has_magic {
            MAGIC.len()
        } else if rest[0] == 0 {
            1 + size_of::<u32>()
        } else if let Some(header) = rest.first_chunk::<ROW_HEADER_BYTES>() {
            let [_, k0, k1, v0, v1, v2, v3] = *header;
            let value = u32::from_le_bytes([v0, v1, v2, v3]);
            if value > MAX_VALUE_BYTES {
                return Err(invalid("has an oversized row"));
            }
            ROW_HEADER_BYTES + usize::from(u16::from_le_bytes([k0, k1])) + value as usize
        } else {
            return Ok(None);
        };
        let Some(item) = rest.get(..len) else { return Ok(None) };
        if !self.has_magic {
            self.has_auth = item == MAGIC_WITH_AUTH;
            if item != MAGIC && !self.has_auth {
                return Err(invalid(
                    "has an unsupported format: run the same version of bramble on all members",
                ));
            }
            self.has_magic = true;
            self.crc = crc32c_append(0, item);
            return Ok(Some(len));
        }
        if item[0] == 0 {
            self.ended = true;
            let is_valid = item[1..] == crc32c_append(self.crc, &item[..1]).to_le_bytes();
            return if is_valid { Ok(Some(len)) } else { Err(invalid("has a wrong checksum")) };
        }
        self.crc = crc32c_append(self.crc, item);
        let table =
            Table::from_prefix(item[0]).ok_or_else(|| invalid("has a row of an unknown table"))?;
        let (key, value) =
            item[ROW_HEADER_BYTES..].split_at(usize::from(u16::from_le_bytes([item[1], item[2]])));
        if (table, key) == (Table::Meta, META_AUTH) {
            self.tokens =
                SnapshotTokens::decode(value).map_err(|_| invalid("has malformed auth state"))?;
        }
        self.batch.push((table, key.to_vec(), value.to_vec()));
        self.batch_bytes += len;
        if self.batch_bytes >= BATCH_BYTES {
            self.write_batch()?;
        }
        Ok(Some(len))
    }

    fn write_batch(&mut self) -> Result<(), Fault> {
        let batch = std::mem::take(&mut self.batch);
        self.batch_bytes = 0;
        let fill = |writer: &mut backend::Writer<'_>| {
            batch.iter().try_for_each(|(table, key, value)| match table {
                Table::Row => writer.append(*table, key, value),
                _ => writer.put(*table, key, value),
            })
        };
        if self.storage.space_for_snapshot() < BATCH_BYTES as u64 {
            DamagedFiles::of(&self.storage.host, &self.storage.dirs).discard_for_space()?;
        }
        let available = self.storage.space_for_snapshot();
        if available < BATCH_BYTES as u64 {
            let written = self.backend.size().map_or(0, |size| size.file);
            // A lower bound: the rest of the snapshot is of unknown size.
            self.storage.set_snapshot_needs(Some(available + written + BATCH_BYTES as u64));
            return Err(Fault::of(FaultKind::NoSpace, "not enough disk space for the snapshot"));
        }
        self.backend.write(fill).map_err(WriteError::into_fault)
    }

    /// Syncs the snapshot, verifies all of it and creates its WAL. Blocks on the disk.
    ///
    /// # Errors
    /// The stream is incomplete or does not match its announcement.
    pub(crate) fn finish(mut self) -> Result<Box<ReceivedSnapshot>, Fault> {
        let storage = self.storage.clone();
        let tokens = std::mem::take(&mut self.tokens);
        let (state, commit) = self.verify(next_wal_number(storage.wal_number()))?;
        let wal = storage.create_next_wal(commit.applied)?;
        Ok(Box::new(ReceivedSnapshot { state, tokens, wal, commit }))
    }

    /// Syncs and verifies the snapshot, as a checkpoint that the WAL with the number `log`
    /// continues.
    pub(crate) fn verify(mut self, log: u64) -> Result<(LoadedState, SnapshotCommit), Fault> {
        if !self.ended {
            return Err(invalid("is truncated"));
        }
        self.write_batch()?;
        let storage = self.storage;
        let applied = self.announced;
        let old_log = storage.wal_number();
        let position = Position { identity: storage.identity, applied, log, kept: applied };
        let write_position = |writer: &mut backend::Writer<'_>| {
            write_running(writer)?;
            let put = &mut |table, key: &[u8], value: &[u8]| writer.put(table, key, value);
            position.write(put)?;
            if self.has_auth { write_auth_format(put) } else { Ok(()) }
        };
        self.backend.write(write_position).map_err(WriteError::into_fault)?;
        let written = Instant::now();
        self.backend.sync()?;
        metrics::SNAPSHOT_SYNC.observe(written.elapsed());
        metrics::SNAPSHOT_SAVE.observe(self.started.elapsed());
        let backend = Arc::new(self.backend);
        let stored = Stored::read(&backend)?;
        if self.conf.is_some_and(|conf| stored.tables.membership.conf_state() != conf) {
            return Err(invalid("has different members than announced"));
        }
        let state =
            LoadedState::load(backend.clone(), stored.leases, stored.tables, self.lease_config)?;
        if !state.missing_leases.is_empty() {
            return Err(invalid("has keys attached to missing leases"));
        }
        storage.set_snapshot_needs(None);
        let commit = SnapshotCommit { backend, applied, log, old_log, _permit: self.permit };
        Ok((state, commit))
    }
}

/// A verified snapshot that is on disk under a temporary name and not yet installed.
pub(crate) struct ReceivedSnapshot {
    pub state: LoadedState,
    pub tokens: SnapshotTokens,
    /// An empty WAL that starts after the snapshot.
    pub wal: Wal,
    pub commit: SnapshotCommit,
}

/// The last step of a snapshot installation. It may run only once the new WAL holds the hard state,
/// or a crash could lose this member's vote.
pub(crate) struct SnapshotCommit {
    backend: Arc<Backend>,
    applied: LogId,
    log: u64,
    old_log: u64,
    _permit: ReceivePermit,
}

impl SnapshotCommit {
    /// The last entry that the snapshot covers.
    pub fn applied(&self) -> LogId {
        self.applied
    }

    /// Renames the snapshot over the checkpoint and deletes the old WAL, unless that continues it.
    pub fn run(self, storage: &Storage) -> Result<LogId, Fault> {
        self.backend.install()?;
        storage.set_wal_number(self.log);
        if self.old_log != self.log
            && let Err(fault) =
                Wal::remove(&storage.host, &wal_dir(&storage.dirs.wal, self.old_log))
        {
            log::warn!(error:% = fault; "cannot delete the old WAL: the next start will retry");
        }
        Ok(self.applied)
    }
}

fn invalid(problem: &str) -> Fault {
    Fault::new(format!("the snapshot {problem}"))
}
