//! The checkpoint's format: the batch that the event loop writes, and the metadata that recovery
//! reads.
//!
//! The rows, applied index, leases, alarms and membership of one applied index are always written
//! in one LMDB transaction.

use std::collections::BTreeMap;

use crate::backend::{Backend, Reader, Table, WriteError, Writer};
use crate::error::Fault;
use crate::lease::{LeaseId, LeaseRecord};
use crate::mvcc;
use crate::raft::{Index, LogId, Term};
use crate::server::state::tables::{
    FORMAT_WITH_AUTH, META_FORMAT, Put, Tables, read_leases, write_auth_format, write_lease,
};
use crate::wal;

/// The version of the tables of a checkpoint without auth state.
const FORMAT: u64 = 1;
const META_CLUSTER: &[u8] = b"cluster_id";
const META_MEMBER: &[u8] = b"member_id";
const META_APPLIED_INDEX: &[u8] = b"applied_index";
const META_APPLIED_TERM: &[u8] = b"applied_term";
/// Index and term of the entry after which the WAL is retained for lagging followers. If absent,
/// the applied entry.
const META_KEPT: &[u8] = b"kept";
/// The number of the WAL that continues this checkpoint; see [`wal_dir`](super::wal_dir). If
/// absent, 0.
const META_LOG: &[u8] = b"log";
/// The applied index at a clean shutdown, and 0 while the member runs. Releases before 0.11.0 neither
/// write nor clear it, so it proves a clean shutdown only while it equals the applied index.
const META_STOPPED_AT: &[u8] = b"stopped_at";

/// The leases changed since the last checkpoint. `None` deletes a lease.
pub(crate) type LeaseChanges = BTreeMap<LeaseId, Option<LeaseRecord>>;

/// The member that a checkpoint belongs to, and its position in that member's WAL.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Position {
    pub identity: wal::Identity,
    pub applied: LogId,
    /// The number of the WAL that continues the checkpoint.
    pub log: u64,
    /// The WAL has every entry after this one.
    pub kept: LogId,
}

/// What a checkpoint tells about the writes that only its member's WAL has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Completeness {
    /// A clean shutdown has written it, so there are none.
    Complete,
    /// The member has run since, so there may be some.
    Incomplete,
    /// An earlier release or an offline command has written it.
    Unrecorded,
}

impl Completeness {
    pub fn read(backend: &Backend) -> Result<Completeness, Fault> {
        let mut reader = backend.reader()?;
        let applied = number(&mut reader, META_APPLIED_INDEX)?;
        Ok(match number(&mut reader, META_STOPPED_AT)? {
            Some(0) => Completeness::Incomplete,
            Some(index) if Some(index) == applied => Completeness::Complete,
            Some(_) | None => Completeness::Unrecorded,
        })
    }
}

/// Makes the checkpoint [`Completeness::Incomplete`].
pub(crate) fn write_running(writer: &mut Writer<'_>) -> Result<(), WriteError> {
    writer.put(Table::Meta, META_STOPPED_AT, &0_u64.to_be_bytes())
}

/// The changes that one incremental checkpoint writes.
pub(crate) struct CheckpointBatch {
    pub position: Position,
    /// Whether `position` differs from the previous checkpoint's.
    pub has_moved: bool,
    pub rows: mvcc::Checkpoint,
    pub leases: LeaseChanges,
    /// `None` if unchanged since the last checkpoint.
    pub tables: Option<Tables>,
    /// Whether the checkpoint has auth state, changed or not.
    pub has_auth: bool,
    /// Whether a clean shutdown writes it, with everything that the member has applied.
    pub is_final: bool,
}

/// The contents of a checkpoint, other than its rows.
#[derive(Default)]
pub(crate) struct Stored {
    pub identity: Option<wal::Identity>,
    pub applied: LogId,
    pub log: u64,
    pub kept: LogId,
    pub leases: Vec<LeaseRecord>,
    pub tables: Tables,
}

impl CheckpointBatch {
    /// Whether there is anything to write. Retries for compacted rows that a reader still needs
    /// produce empty batches.
    pub fn has_changes(&self) -> bool {
        let has_changed = !self.leases.is_empty() || self.tables.is_some();
        self.is_final || self.has_moved || has_changed || !self.rows.is_empty()
    }

    pub fn write(&self, writer: &mut Writer<'_>) -> Result<(), WriteError> {
        if self.position.kept == self.position.applied {
            writer.delete(Table::Meta, META_KEPT)?;
        }
        self.position.write(&mut |table, key, value| writer.put(table, key, value))?;
        if self.is_final {
            writer.put(
                Table::Meta,
                META_STOPPED_AT,
                &self.position.applied.index.0.to_be_bytes(),
            )?;
        } else {
            write_running(writer)?;
        }
        if self.has_auth {
            write_auth_format(&mut |table, key, value| writer.put(table, key, value))?;
        }
        for (id, record) in &self.leases {
            match record {
                Some(record) => {
                    write_lease(record, &mut |table, key, value| writer.put(table, key, value))?
                }
                None => writer.delete(Table::Lease, &id.0.to_be_bytes())?,
            }
        }
        if let Some(tables) = &self.tables {
            tables.overwrite(writer)?;
        }
        self.rows.write(writer)
    }
}

impl Position {
    pub fn write(&self, put: Put<'_>) -> Result<(), WriteError> {
        let mut number = |name: &[u8], value: u64| put(Table::Meta, name, &value.to_be_bytes());
        number(META_FORMAT, FORMAT)?;
        number(META_CLUSTER, self.identity.cluster_id)?;
        number(META_MEMBER, self.identity.member_id)?;
        number(META_APPLIED_INDEX, self.applied.index.0)?;
        number(META_APPLIED_TERM, self.applied.term.0)?;
        if self.log != 0 {
            number(META_LOG, self.log)?;
        }
        if self.kept == self.applied {
            return Ok(());
        }
        let index = self.kept.index.0.to_be_bytes();
        let term = self.kept.term.0.to_be_bytes();
        put(Table::Meta, META_KEPT, &[index, term].concat())
    }
}

impl Stored {
    /// Reads everything except the rows. An empty file yields the default.
    pub fn read(backend: &Backend) -> Result<Stored, Fault> {
        let mut reader = backend.reader()?;
        let Some(format) = number(&mut reader, META_FORMAT)? else { return Ok(Stored::default()) };
        if ![FORMAT, FORMAT_WITH_AUTH].contains(&format) {
            return Err(Fault::new(format!(
                "the checkpoint has format {format}, but this bramble supports formats up to {FORMAT_WITH_AUTH}: use the version that wrote it"
            )));
        }
        let mut required = |name: &[u8]| {
            let missing = || {
                Fault::corrupt(format!(
                    "the checkpoint is corrupt: {} is missing",
                    String::from_utf8_lossy(name)
                ))
            };
            number(&mut reader, name)?.ok_or_else(missing)
        };
        let identity = wal::Identity {
            cluster_id: required(META_CLUSTER)?,
            member_id: required(META_MEMBER)?,
        };
        let applied = LogId {
            index: Index(required(META_APPLIED_INDEX)?),
            term: Term(required(META_APPLIED_TERM)?),
        };
        let log = number(&mut reader, META_LOG)?.unwrap_or(0);
        let kept = match reader.get(Table::Meta, META_KEPT)? {
            None => applied,
            Some(kept) => decode_kept(kept).filter(|kept| *kept < applied).ok_or_else(|| {
                Fault::corrupt("the checkpoint is corrupt: its WAL retention point is invalid")
            })?,
        };
        let leases = read_leases(&reader)?;
        let tables = Tables::read(&mut reader)?;
        // The first log entries add the members, without which no leader could be elected. A
        // converted etcd may not have applied them yet.
        if applied.index > Index(0) && tables.membership.list().is_empty() {
            return Err(Fault::corrupt("the checkpoint is corrupt: it has no members"));
        }
        if tables.auth.is_used() != (format == FORMAT_WITH_AUTH) {
            // Starting without the lost users would let everyone in.
            return Err(Fault::corrupt(
                "the checkpoint is corrupt: its auth state does not match its format",
            ));
        }
        Ok(Stored { identity: Some(identity), applied, log, kept, leases, tables })
    }

    /// Reads what a salvaged checkpoint still has. `identity` is set only if the position is
    /// complete.
    pub fn read_partial(backend: &Backend) -> Result<Stored, Fault> {
        let mut reader = backend.reader()?;
        let leases = read_leases(&reader).unwrap_or_default();
        let tables = Tables::read(&mut reader).ok();
        // Tables that have lost all members may have lost other rows too.
        let tables = tables.filter(|tables| !tables.membership.list().is_empty());
        let mut stored = Stored { leases, tables: tables.unwrap_or_default(), ..Stored::default() };
        let numbers = [META_CLUSTER, META_MEMBER, META_APPLIED_INDEX, META_APPLIED_TERM, META_LOG];
        if let [Some(cluster_id), Some(member_id), Some(index), Some(term), log] =
            numbers.map(|name| number(&mut reader, name).ok().flatten())
        {
            stored.identity = Some(wal::Identity { cluster_id, member_id });
            stored.applied = LogId { index: Index(index), term: Term(term) };
            stored.kept = stored.applied;
            stored.log = log.unwrap_or(0);
        }
        Ok(stored)
    }
}

fn number(reader: &mut Reader, name: &[u8]) -> Result<Option<u64>, Fault> {
    let Some(bytes) = reader.get(Table::Meta, name)? else { return Ok(None) };
    let wrong = |_| {
        Fault::corrupt(format!(
            "the checkpoint is corrupt: {} is not a number",
            String::from_utf8_lossy(name)
        ))
    };
    bytes.try_into().map(u64::from_be_bytes).map(Some).map_err(wrong)
}

fn decode_kept(value: &[u8]) -> Option<LogId> {
    let (index, term) = value.split_first_chunk::<8>()?;
    let term = Term(u64::from_be_bytes(term.try_into().ok()?));
    Some(LogId { term, index: Index(u64::from_be_bytes(*index)) })
}
