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
//! An import scans the table once, and surveys the rows as it writes them. Beside that scan, SQLite
//! checks the table's b-trees.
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

use std::collections::BTreeMap;

use super::space::Footprint;
use super::sqlite::{Database, corrupt};
use super::survey::{Digest, Survey};
use crate::backup::Progress;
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

/// Receives rows in revision order.
type RowVisitor<'a> = &'a mut dyn FnMut(Revision, &RowFields<'_>) -> Result<(), Fault>;

/// A database with kine's table.
pub(super) struct Kine {
    database: Database,
    /// With [`History::Drop`], the result of reading the whole table.
    current: Option<CurrentRows>,
}

struct CurrentRows {
    /// It lacks the rows' size and digest.
    survey: Survey,
    /// The ids of the rows to import, and their versions.
    versions: BTreeMap<i64, i64>,
}

impl Kine {
    /// Checks the schema. With [`History::Drop`], it also reads the table to find the current rows.
    pub fn open(
        mut database: Database,
        history: History,
        progress: Progress<'_>,
    ) -> Result<Kine, Fault> {
        table::check_schema(&database.connection)?;
        if history == History::Keep {
            return Ok(Kine { database, current: None });
        }
        let total = database.bytes;
        let progress = |done| progress("Checking", done, total);
        let (survey, keys) = read_table(&mut database, &progress, &mut |_, _, _| Ok(()))?;
        let versions = keys.current_rows(survey.revision);
        let survey = Survey { compacted: survey.revision, ..survey };
        Ok(Kine { database, current: Some(CurrentRows { survey, versions }) })
    }

    /// Findings that do not prevent the migration.
    pub fn notes(&self) -> Vec<String> {
        let note = "the database has no -wal file, which is normal after a clean shutdown. If it is a copy, make sure that the \
                    original has none either: that file holds the newest writes";
        self.database.lacks_wal.then(|| note.to_owned()).into_iter().collect()
    }

    /// A size that the checkpoint does not exceed, unless the rows are tiny and kine's indexes are
    /// missing.
    pub fn estimated_bytes(&self) -> u64 {
        let current = self.current.as_ref().and_then(|current| current.survey.current_bytes);
        current.unwrap_or(self.database.bytes)
    }

    /// Reads every row that an import would write.
    pub fn survey(&mut self, progress: Progress<'_>) -> Result<Survey, Fault> {
        self.scan("Reading", progress, &mut |_, _| Ok(()))
    }

    /// Writes the rows to `checkpoint`. Returns their survey, and the rest of the state for a
    /// cluster of `members`.
    pub fn import(
        &mut self,
        members: Vec<Member>,
        checkpoint: &mut CheckpointBuilder,
        progress: Progress<'_>,
    ) -> Result<(Survey, InitialState), Fault> {
        let survey =
            self.scan("Converting", progress, &mut |at, row| checkpoint.append_row(at, row))?;
        // kine never expires a key with a negative TTL.
        let ttl_secs = |id: i64| if id < 0 { MAX_TTL_SECS } else { id.min(MAX_TTL_SECS) };
        let lease = |id: &i64| LeaseRecord {
            id: LeaseId(*id),
            ttl_secs: ttl_secs(*id),
            remaining_secs: None,
        };
        let state = InitialState {
            revision: survey.revision,
            compacted: survey.compacted,
            leases: survey.leases.iter().map(lease).collect(),
            tables: Tables { membership: Membership::of(members, [], None), ..Tables::default() },
        };
        Ok((survey, state))
    }

    /// Fails if another process has opened or changed the database since [`Kine::open`].
    pub fn check_unchanged(&self) -> Result<(), Fault> {
        self.database.check_unchanged()
    }

    /// Passes each put and delete that is imported to `visit`, as etcd would have stored it.
    fn scan(
        &mut self,
        step: &'static str,
        progress: Progress<'_>,
        visit: RowVisitor<'_>,
    ) -> Result<Survey, Fault> {
        let mut footprint = Footprint::default();
        let mut digest = Digest::default();
        let mut convert = |id, row: Row<'_>, version| {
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
            footprint.add_row(fields.encoded_len());
            digest.add(Revision::first_of(id), &fields);
            visit(Revision::first_of(id), &fields)
        };
        let total = self.database.bytes;
        let progress = |done| progress(step, done, total);
        let survey = match &self.current {
            None => read_table(&mut self.database, &progress, &mut convert).map(|read| read.0),
            Some(CurrentRows { survey, versions }) => {
                let visit = &mut |id, row: Row<'_>| convert(id, row, versions[&id]);
                table::look_up(&self.database.connection, versions, &progress, visit)
                    .map(|()| survey.clone())
            }
        };
        // First, because a concurrent writer makes an intact database look corrupt.
        self.check_unchanged()?;
        Ok(Survey { footprint, digest, ..survey? })
    }
}

/// Receives a row's id, its meaning, and the version that it gives its key.
type VersionedVisitor<'a> = &'a mut dyn FnMut(i64, Row<'_>, i64) -> Result<(), Fault>;

/// Checks the whole table, and visits each row. The survey lacks the rows' size and digest.
fn read_table(
    database: &mut Database,
    progress: &dyn Fn(u64),
    visit: VersionedVisitor<'_>,
) -> Result<(Survey, LiveKeys), Fault> {
    let revision = table::last_issued_id(&database.connection)?.max(1);
    let mut survey = Survey { revision, compacted: -1, ..Survey::default() };
    let mut keys = LiveKeys::default();
    database.while_checking(|connection| {
        table::scan(connection, progress, &mut |id, row| {
            survey.revision = survey.revision.max(id);
            match row {
                Row::Compaction(at @ 1..) => survey.compacted = survey.compacted.max(at),
                Row::Put { lease, .. } if lease != 0 => _ = survey.leases.insert(lease),
                Row::Compaction(_) | Row::Put { .. } | Row::Delete { .. } | Row::Gap => {}
            }
            let version = keys.apply(id, &row);
            visit(id, row, version)
        })
    })?;
    // A compaction removes tombstones, so it may have removed the last row.
    survey.revision = survey.revision.max(survey.compacted);
    survey.keys = keys.count();
    survey.current_bytes = Some(keys.store_bytes());
    Ok((survey, keys))
}
