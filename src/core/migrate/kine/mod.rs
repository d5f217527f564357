//! kine's SQLite file, which k3s keeps as `state.db`, as the source of a migration. [`export`] is
//! the way back.
//!
//! The table `kine` has one row per revision, and its rowid is the revision. It lacks two things
//! that etcd's API needs:
//!
//! - **Versions.** They are counted from 1 over the rows that remain of each key.
//! - **Leases.** A row has only a TTL, which kine also returns as the lease id. Each distinct TTL
//!   becomes a lease with that id, so the keys expire as they would after a restart of kine, and a
//!   client can go on using an id that it has cached.
//!
//! kine's compaction can stall, and the file then grows to many times the live data.
//! [`History::Drop`] reads the whole table once, and afterwards only the pages that hold a current
//! row.
//!
//! The next write gets a revision above every id that kine has issued, also those of rows that were
//! deleted by hand.
//!
//! With `--drop-history`, every key keeps its value, revisions and lease, and the store is
//! compacted at its newest revision. Memory and disk space then depend on the live keys, not on the
//! size of the file.

mod export;
mod keys;
mod row;
mod table;

use std::collections::{BTreeMap, BTreeSet};

use super::sqlite::{Database, corrupt};
use super::survey::{RowVisitor, Survey};
use crate::backup::{Imported, Progress};
use crate::error::Fault;
use crate::lease::{LeaseId, LeaseRecord, MAX_TTL_SECS};
use crate::mvcc::{Revision, RowFields};
use crate::server::offline::{CheckpointBuilder, InitialState};
use crate::server::{Member, Membership, Tables};
pub use export::KineExport;
use keys::LiveKeys;
use row::Row;

/// Selects the revisions that a migration from kine keeps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum History {
    /// All that kine has not compacted.
    #[default]
    Keep,
    /// Only the current one of each key, as if the store had been compacted at its newest revision.
    Drop,
}

/// A kine database whose rows are all well-formed.
pub(super) struct Kine {
    database: Database,
    revision: i64,
    /// -1 if the store was never compacted.
    compacted: i64,
    leases: BTreeSet<i64>,
    /// With [`History::Drop`], the ids of the rows to import, and their versions.
    current_rows: Option<BTreeMap<i64, i64>>,
    /// Estimated size of the checkpoint with [`History::Drop`].
    pub current_bytes: u64,
}

impl Kine {
    /// Reads `database` once for its revisions, leases and keys.
    pub fn open(
        mut database: Database,
        history: History,
        progress: Progress<'_>,
    ) -> Result<Kine, Fault> {
        table::check_schema(&database.connection)?;
        let mut revision = table::last_issued_id(&database.connection)?.max(1);
        let mut compacted = 0;
        let mut leases = BTreeSet::new();
        let mut keys = LiveKeys::default();
        let total = database.bytes;
        database.while_checking("kine", |connection| {
            table::scan(connection, &|done| progress("Checking", done, total), &mut |id, row| {
                revision = revision.max(id);
                keys.apply(id, &row);
                match row {
                    Row::Compaction(revision) => compacted = compacted.max(revision),
                    Row::Put { lease, .. } if lease != 0 => _ = leases.insert(lease),
                    Row::Put { .. } | Row::Delete { .. } | Row::Gap => {}
                }
                Ok(())
            })
        })?;
        // A compaction removes tombstones, so it may have removed the last row.
        revision = revision.max(compacted);
        let compacted = match history {
            History::Drop => revision,
            History::Keep if compacted == 0 => -1,
            History::Keep => compacted,
        };
        let current_rows = (history == History::Drop).then(|| keys.current_rows(revision));
        Ok(Kine {
            database,
            revision,
            compacted,
            leases,
            current_rows,
            current_bytes: keys.store_bytes(),
        })
    }

    /// Findings that do not prevent the migration.
    pub fn notes(&self) -> Vec<String> {
        let note = "the database has no -wal file, which is normal after a clean shutdown. If it is a copy, make sure that the \
                    original has none either: that file holds the newest writes";
        self.database.lacks_wal.then(|| note.to_owned()).into_iter().collect()
    }

    /// Reads every row.
    pub fn survey(&self, progress: Progress<'_>) -> Result<Survey, Fault> {
        let survey = Survey::take(self.compacted, self.leases.clone(), |visit| {
            self.scan("Reading", progress, visit)
        })?;
        Ok(survey.at_least(self.revision))
    }

    /// Writes the rows to `checkpoint`, and returns the rest of the state for a cluster of
    /// `members`.
    pub fn import(
        &self,
        members: Vec<Member>,
        checkpoint: &mut CheckpointBuilder,
        progress: Progress<'_>,
    ) -> Result<Imported, Fault> {
        self.scan("Converting", progress, &mut |revision, row| {
            checkpoint.append_row(revision, &row)
        })?;
        // kine never expires a key with a negative TTL.
        let ttl_secs = |id: i64| if id < 0 { MAX_TTL_SECS } else { id.min(MAX_TTL_SECS) };
        let lease = |id: &i64| LeaseRecord {
            id: LeaseId(*id),
            ttl_secs: ttl_secs(*id),
            remaining_secs: None,
        };
        let state = InitialState {
            revision: self.revision,
            compacted: self.compacted,
            leases: self.leases.iter().map(lease).collect(),
            tables: Tables { membership: Membership::of(members, [], None), ..Tables::default() },
        };
        Ok(Imported { state, warnings: Vec::new() })
    }

    /// Fails if another process has opened or changed the database since [`Kine::open`].
    pub fn check_unchanged(&self) -> Result<(), Fault> {
        self.database.check_unchanged()
    }

    /// Passes each put and delete that is imported to `visit`, as etcd would have stored it.
    fn scan(
        &self,
        step: &'static str,
        progress: Progress<'_>,
        visit: RowVisitor<'_>,
    ) -> Result<(), Fault> {
        let current = self.current_rows.as_ref();
        let mut keys = LiveKeys::default();
        let mut convert = |id, row: Row<'_>| {
            let version = current.map_or_else(|| keys.apply(id, &row), |rows| rows[&id]);
            let fields = match &row {
                Row::Compaction(_) | Row::Gap => return Ok(()),
                Row::Delete { key } => RowFields { key, ..RowFields::default() },
                &Row::Put { ref key, value, create_revision, lease, .. } => {
                    RowFields { key, create_revision, mod_revision: id, version, value, lease }
                }
            };
            if !fields.is_valid(id) {
                return Err(corrupt(&format!("row {id} is inconsistent")));
            }
            visit(Revision::first_of(id), fields)
        };
        let connection = &self.database.connection;
        let progress = |done| progress(step, done, self.database.bytes);
        let result = match current {
            None => table::scan(connection, &progress, &mut convert),
            Some(rows) => table::look_up(connection, rows, &progress, &mut convert),
        };
        // A concurrent writer makes an intact database look corrupt.
        result.map_err(|fault| self.check_unchanged().err().unwrap_or(fault))
    }
}
