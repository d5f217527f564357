//! kine's SQLite file, which k3s keeps as `state.db`, as the source of a migration.
//!
//! The table `kine` has one row per revision, and its rowid is the revision. It lacks two things that etcd's API needs:
//!
//! - **Versions.** They are counted from 1 over the rows that remain of each key.
//! - **Leases.** A row has only a TTL, which kine also returns as the lease id. Each distinct TTL becomes a lease with that id,
//!   so the keys expire as they would after a restart of kine, and a client can go on using an id that it has cached.

mod row;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::sqlite::{Database, Table, corrupt};
use super::survey::{RowVisitor, Survey};
use crate::backup::{Imported, Progress};
use crate::error::Fault;
use crate::lease::{LeaseId, LeaseRecord, MAX_TTL_SECS};
use crate::mvcc::{Revision, RowFields, encode_row};
use crate::server::offline::{CheckpointBuilder, InitialState};
use crate::server::{Member, Membership, Tables};
use row::{COLUMNS, Row};

/// A kine database whose rows are all well-formed.
pub(super) struct Kine {
    database: Database,
    table: Table,
    revision: i64,
    /// -1 if the store was never compacted.
    compacted: i64,
    leases: BTreeSet<i64>,
}

impl Kine {
    /// Opens the database at `path`, and reads it once for its revisions and leases.
    pub fn open(path: &Path, progress: Progress<'_>) -> Result<Kine, Fault> {
        let database = Database::open(path)?;
        let table = find_table(&database)?;
        let (mut revision, mut compacted, mut leases) = (1, 0, BTreeSet::new());
        database.scan(&table, &|done, total| progress("Checking", done, total), |id, columns| {
            revision = id;
            match Row::parse(id, &columns)? {
                Row::Compaction(revision) => compacted = compacted.max(revision),
                Row::Put { lease, .. } if lease != 0 => _ = leases.insert(lease),
                Row::Put { .. } | Row::Delete { .. } | Row::Gap => {}
            }
            Ok(())
        })?;
        // A compaction removes tombstones, so it may have removed the last row.
        revision = revision.max(compacted);
        Ok(Kine { database, table, revision, compacted: if compacted == 0 { -1 } else { compacted }, leases })
    }

    /// Findings that do not prevent the migration.
    pub fn notes(&self) -> Vec<String> {
        let note = "the database has no -wal file, which is normal after a clean shutdown. If it is a copy, make sure that the \
                    original has none either: that file holds the newest writes";
        self.database.lacks_wal().then(|| note.to_owned()).into_iter().collect()
    }

    /// Reads every row.
    pub fn survey(&self, progress: Progress<'_>) -> Result<Survey, Fault> {
        let survey = Survey::take(self.compacted, self.leases.clone(), |visit| self.scan("Reading", progress, visit))?;
        Ok(survey.at_least(self.revision))
    }

    /// Writes the rows to `checkpoint`, and returns the rest of the state for a cluster of `members`.
    pub fn import(
        &self,
        members: Vec<Member>,
        checkpoint: &mut CheckpointBuilder,
        progress: Progress<'_>,
    ) -> Result<Imported, Fault> {
        self.scan("Converting", progress, &mut |revision, row| checkpoint.append_row(revision, encode_row(&row)))?;
        // kine never expires a key with a negative TTL.
        let ttl_secs = |id: i64| if id < 0 { MAX_TTL_SECS } else { id.min(MAX_TTL_SECS) };
        let lease = |id: &i64| LeaseRecord { id: LeaseId(*id), ttl_secs: ttl_secs(*id), remaining_secs: None };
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

    /// Passes each put and delete to `visit` as etcd would have stored it.
    fn scan(&self, step: &'static str, progress: Progress<'_>, visit: RowVisitor<'_>) -> Result<(), Fault> {
        let mut versions: BTreeMap<Box<[u8]>, i64> = BTreeMap::new();
        self.database.scan(&self.table, &|done, total| progress(step, done, total), |id, columns| {
            let row = Row::parse(id, &columns)?;
            let fields = match &row {
                Row::Compaction(_) | Row::Gap => return Ok(()),
                Row::Delete { key } => {
                    versions.remove(&**key);
                    RowFields { key, ..RowFields::default() }
                }
                &Row::Put { ref key, value, create_revision, lease, version } => {
                    let last = versions.entry((**key).into()).or_default();
                    *last = version.unwrap_or(if create_revision == id { 1 } else { *last + 1 });
                    RowFields { key, create_revision, mod_revision: id, version: *last, value, lease }
                }
            };
            if !fields.is_valid(id) {
                return Err(corrupt(&format!("row {id} is inconsistent")));
            }
            visit(Revision::first_of(id), fields)
        })
    }
}

/// Columns are read by position, so their names are checked against the `CREATE TABLE` statement.
fn find_table(database: &Database) -> Result<Table, Fault> {
    let table = database.table("kine")?;
    let table = table.ok_or_else(|| Fault::new("it is an SQLite database without the table `kine`, so k3s did not write it"))?;
    let definitions = table.sql.split_once('(').map_or("", |(_, definitions)| definitions);
    let names = definitions.split(',').map(|column| column.split_whitespace().next().unwrap_or("").trim_matches(['"', '`']));
    if !names.eq(COLUMNS) {
        return Err(Fault::new(format!(
            "its table `kine` has an unknown schema. This release reads the columns {}",
            COLUMNS.join(", ")
        )));
    }
    Ok(table)
}
