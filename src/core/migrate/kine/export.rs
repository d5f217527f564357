//! Writes the current state of a snapshot as kine's database, or as the SQL that creates it.
//!
//! kine has one row per revision, so it cannot hold a history in which one revision deletes several
//! keys, as the expiry of a lease does. The export therefore has each key's current row only,
//! followed by the row that marks the history as compacted. That last row also carries the store's
//! revision, so a client that has seen every event continues without a new list.
//!
//! Each key's row has `prev_revision` 0. The last row is kine's `compact_rev_key`, whose id is both
//! the revision and the compacted revision. kine creates its indexes at startup.
//!
//! An export to kine's table, by `k3s leave` or `snapshot export`, has these limits:
//!
//! - kine holds one key per revision. Kubernetes writes no more than that, but further keys of
//!   another client's transaction get new revisions.
//! - kine has no users and roles, and reserves the key `compact_rev_key`. Those are left out.

use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use rusqlite::Connection;

use super::row::{APISERVER_COMPACT_REV_KEY, COMPACT_REV_KEY};
use super::{History, Kine};
use crate::backup::{Backup, Progress, check_rows, read_leases, schema};
use crate::error::{Fault, IoContext as _};
use crate::host::crc32c::{crc32c, crc32c_append};
use crate::migrate::sqlite::Database;
use crate::mvcc::RowFields;
use crate::plural::counted;

const PROLOGUE: &str = "BEGIN;\nCREATE TABLE kine (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT, created INTEGER, \
                        deleted INTEGER, create_revision INTEGER, prev_revision INTEGER, lease INTEGER, value BLOB, old_value BLOB);\n";

/// The rows that kine gets from one snapshot.
pub struct KineExport<'a> {
    backup: &'a Backup,
    /// The modification revision of each live key.
    live: HashMap<Box<[u8]>, i64>,
    /// The seconds that each lease has left, by its id.
    ttls: BTreeMap<i64, i64>,
    /// The snapshot's revision.
    revision: i64,
    /// Number of keys that share their revision with an earlier key, and therefore get a new one.
    renumbered: usize,
}

impl<'a> KineExport<'a> {
    /// Checks every row of `backup`, and finds the current ones.
    pub fn new(backup: &'a Backup, progress: Progress<'_>) -> Result<KineExport<'a>, Fault> {
        let mut live: HashMap<Box<[u8]>, i64> = HashMap::new();
        let revision = check_rows(&backup.database, progress, &mut |row| {
            _ = if row.is_tombstone() {
                live.remove(row.key)
            } else {
                live.insert(row.key.into(), row.mod_revision)
            };
        })?;
        // kine reserves both names, and its versions encode kube-apiserver's key differently.
        // kube-apiserver creates it again.
        live.remove(COMPACT_REV_KEY);
        live.remove(APISERVER_COMPACT_REV_KEY);
        let mut revisions: Vec<i64> = live.values().copied().collect();
        revisions.sort_unstable();
        revisions.dedup();
        let leases = read_leases(&backup.database)?;
        let ttls = leases
            .iter()
            .map(|lease| (lease.id.0, lease.remaining_secs.unwrap_or(lease.ttl_secs)))
            .collect();
        Ok(KineExport { backup, renumbered: live.len() - revisions.len(), live, ttls, revision })
    }

    /// Number of exported keys.
    pub fn keys(&self) -> usize {
        self.live.len()
    }

    /// The revision of the resulting database, at which it is also compacted.
    pub fn last_id(&self) -> i64 {
        self.revision + self.renumbered as i64 + 1
    }

    /// One sentence for each way in which the result differs from the snapshot's current state.
    pub fn warnings(&self) -> Vec<String> {
        let renumbered = (self.renumbered > 0).then(|| {
            format!(
                "{} will get a newer revision, because kine cannot store several keys under one",
                counted(self.renumbered, "key")
            )
        });
        self.backup.warnings.iter().cloned().chain(renumbered).collect()
    }

    /// Writes input for the `sqlite3` program.
    pub fn write_sql(&self, out: &mut dyn Write, progress: Progress<'_>) -> Result<(), Fault> {
        let unwritable = |error: io::Error| Fault::new(format!("cannot write the SQL: {error}"));
        // This keeps the rows out of a database that already has the table.
        out.write_all(b".bail on\n").map_err(unwritable)?;
        self.statements(progress, &mut |sql| out.write_all(sql).map_err(unwritable))?;
        out.flush().map_err(unwritable)
    }

    /// Creates a database at `path` that only this user can read, syncs it, and reads it back.
    pub fn write_database(&self, path: &Path, progress: Progress<'_>) -> Result<(), Fault> {
        let file = File::options().write(true).create_new(true).mode(0o600).open(path);
        drop(file.at("create", path)?);
        let unwritable = |error| Fault::new(format!("cannot write {}: {error}", path.display()));
        let connection = Connection::open(path).map_err(unwritable)?;
        self.statements(progress, &mut |sql| {
            let sql = str::from_utf8(sql).expect("the statements are ASCII");
            connection.execute_batch(sql).map_err(unwritable)
        })?;
        drop(connection);
        self.compare(path, progress)
    }

    /// Passes the SQL to `execute`. It is one transaction, so a part of it creates nothing.
    fn statements(
        &self,
        progress: Progress<'_>,
        execute: &mut dyn FnMut(&[u8]) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        execute(PROLOGUE.as_bytes())?;
        let mut sql = Vec::new();
        self.scan(progress, &mut |row| {
            sql.clear();
            write_insert(&row, &mut sql).expect("a vector accepts every write");
            execute(&sql)
        })?;
        let id = self.last_id();
        let last = format!(
            "INSERT INTO kine VALUES ({id}, 'compact_rev_key', 1, 0, 0, {id}, 0, X'', NULL);\nCOMMIT;\n"
        );
        execute(last.as_bytes())
    }

    /// Fails unless the SQLite database at `path` has exactly the exported rows.
    fn compare(&self, path: &Path, progress: Progress<'_>) -> Result<(), Fault> {
        let mut expected = Checksums::default();
        self.scan(progress, &mut |row| expected.add(&row))?;
        let mut kine = Kine::open(Database::open(path)?, History::Keep, progress)?;
        let mut found = Checksums::default();
        let survey = kine.scan("Comparing", progress, &mut |_, row| found.add(row))?;
        if found == expected && [survey.revision, survey.compacted] == [self.last_id(); 2] {
            return Ok(());
        }
        Err(Fault::new(format!(
            "{} differs from the store that it was made from. Check the disk",
            path.display()
        )))
    }

    /// Visits the current row of each key, with its id as `mod_revision` and its TTL as `lease`.
    fn scan(
        &self,
        progress: Progress<'_>,
        visit: &mut dyn FnMut(RowFields<'_>) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        let database = &self.backup.database;
        let mut previous = 0;
        let mut spare_id = self.revision;
        let mut done = 0;
        database.scan(schema::KEY, &mut |key, value| {
            done += (key.len() + value.len()) as u64;
            progress("Exporting", done, database.size());
            let (_, mut row) = schema::decode_row(key, value)?;
            if self.live.get(row.key) != Some(&row.mod_revision) {
                return Ok(());
            }
            if std::mem::replace(&mut previous, row.mod_revision) == row.mod_revision {
                spare_id += 1;
                row.mod_revision = spare_id;
            }
            visit(RowFields { lease: self.ttls.get(&row.lease).copied().unwrap_or(0), ..row })
        })
    }
}

/// Keys and values are written in hexadecimal, so none of their bytes can end a literal.
fn write_insert(row: &RowFields<'_>, sql: &mut Vec<u8>) -> io::Result<()> {
    let RowFields { key, create_revision, mod_revision: id, value, lease, .. } = *row;
    let (created, create_revision) =
        if create_revision == id { (1, 0) } else { (0, create_revision) };
    write!(sql, "INSERT INTO kine VALUES ({id}, CAST(X'")?;
    append_hex(key, sql);
    write!(sql, "' AS TEXT), {created}, 0, {create_revision}, 0, {lease}, X'")?;
    append_hex(value, sql);
    sql.write_all(b"', NULL);\n")
}

/// The digits are computed, because the compiler vectorises that but not a table.
fn append_hex(bytes: &[u8], sql: &mut Vec<u8>) {
    let digit = |nibble: u8| nibble + if nibble < 10 { b'0' } else { b'a' - 10 };
    let start = sql.len();
    sql.resize(start + 2 * bytes.len(), 0);
    for (pair, byte) in sql[start..].as_chunks_mut().0.iter_mut().zip(bytes) {
        *pair = [digit(byte >> 4), digit(byte & 0xf)];
    }
}

/// The checksum of each row by its id, without the version, which kine lacks.
#[derive(Default, PartialEq, Eq)]
struct Checksums(BTreeMap<i64, u32>);

impl Checksums {
    fn add(&mut self, row: &RowFields<'_>) -> Result<(), Fault> {
        let numbers = [row.create_revision, row.lease, row.key.len() as i64].map(i64::to_be_bytes);
        let checksum =
            [row.key, row.value].into_iter().fold(crc32c(numbers.as_flattened()), crc32c_append);
        match self.0.insert(row.mod_revision, checksum) {
            None => Ok(()),
            Some(_) => {
                Err(schema::corrupt(&format!("revision {} is out of order", row.mod_revision)))
            }
        }
    }
}
