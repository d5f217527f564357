//! Reads the tables of an SQLite database that no process has open, including the transactions in
//! its WAL file. The format is described at <https://www.sqlite.org/fileformat2.html>.
//!
//! No library fits: SQLite's own would add 1.1 MB to the binary and writes to a database when it
//! recovers the WAL, and the pure-Rust readers that handle a WAL have had only a first release. A
//! table scan needs no SQL.
//!
//! The reader never writes and trusts no input. It reads each page at most once per scan, and holds
//! one record at a time. SQLite's pages have no checksums, so the reader detects a corrupt
//! structure but not an altered value.
//!
//! | Module | Job |
//! |---|---|
//! | [`files`] | Opens the files, and detects other users of them |
//! | [`wal`] | Finds the committed pages in the WAL file |
//! | [`pager`] | Reads a page from whichever file has its newest version |
//! | [`btree`] | Walks a table in rowid order |
//! | [`record`] | Decodes the columns of a row |

mod btree;
mod files;
mod pager;
mod record;
mod wal;

use std::fs::File;
use std::path::Path;

pub(super) use crate::backup::SQLITE_MAGIC as MAGIC;
use crate::error::Fault;
use btree::Filter;
use files::{Files, Unpack};
use pager::Pager;
pub(super) use record::Value;

/// The root page of `sqlite_schema`.
const SCHEMA_ROOT: u32 = 1;

/// An open database.
pub(super) struct Database {
    pager: Pager,
}

/// A table of the schema.
pub(super) struct Table {
    root: u32,
    /// Its `CREATE TABLE` statement.
    pub sql: String,
}

impl Database {
    /// Opens the database at `path`. Fails if it is in use, needs a rollback, or has a corrupt
    /// header or WAL.
    pub fn open(path: &Path) -> Result<Database, Fault> {
        Ok(Database { pager: Pager::open(Files::open(path)?)? })
    }

    /// Opens `file`, which holds the contents of the compressed or encrypted database at `path`.
    /// `unpack` opens its WAL file.
    pub fn open_packed(path: &Path, file: File, unpack: Unpack<'_>) -> Result<Database, Fault> {
        Ok(Database { pager: Pager::open(Files::open_packed(path, file, unpack)?)? })
    }

    /// Whether the database is in WAL mode but has no WAL file, as after a clean shutdown or an
    /// incomplete copy.
    pub fn lacks_wal(&self) -> bool {
        self.pager.is_wal_mode && self.pager.files.wal.is_none()
    }

    /// Fails if another process has opened or changed the database since [`Database::open`].
    pub fn check_unchanged(&self) -> Result<(), Fault> {
        self.pager.files.check_unchanged()
    }

    /// Looks up a table by name.
    pub fn table(&self, name: &str) -> Result<Option<Table>, Fault> {
        let mut found = None;
        btree::scan(&self.pager, SCHEMA_ROOT, &|_| true, &|_, _| {}, &mut |_, payload| {
            let columns = record::decode(payload)
                .ok_or_else(|| corrupt("an entry of the schema is malformed"))?;
            if let [
                Value::Bytes(b"table"),
                Value::Bytes(own),
                _,
                Value::Integer(root),
                Value::Bytes(sql),
            ] = columns
                && own == name.as_bytes()
            {
                let root = u32::try_from(root)
                    .map_err(|_| corrupt("the schema has an invalid page number"))?;
                found = Some(Table { root, sql: String::from_utf8_lossy(sql).into_owned() });
            }
            Ok(())
        })?;
        Ok(found)
    }

    /// The highest rowid that the `AUTOINCREMENT` table `name` has ever had, or 0 if that is not
    /// recorded.
    pub fn last_rowid(&self, name: &str) -> Result<i64, Fault> {
        let Some(sequences) = self.table("sqlite_sequence")? else { return Ok(0) };
        let mut last = 0;
        self.scan(&sequences, &|_| true, &|_, _| {}, |_, [table, rowid]| {
            match rowid {
                _ if table != Value::Bytes(name.as_bytes()) => {}
                Value::Integer(rowid) => last = last.max(rowid),
                Value::Null | Value::Real | Value::Bytes(_) => {
                    return Err(corrupt("sqlite_sequence holds no integer"));
                }
            }
            Ok(())
        })?;
        Ok(last)
    }

    /// Passes the rowid and the first `N` columns of each wanted row to `visit`, in rowid order.
    /// `progress` receives the bytes read so far and the size of the database.
    pub fn scan<const N: usize>(
        &self,
        table: &Table,
        is_wanted: Filter<'_>,
        progress: &dyn Fn(u64, u64),
        mut visit: impl FnMut(i64, [Value<'_>; N]) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        btree::scan(&self.pager, table.root, is_wanted, progress, &mut |rowid, payload| {
            visit(
                rowid,
                record::decode(payload)
                    .ok_or_else(|| corrupt(&format!("row {rowid} is malformed")))?,
            )
        })
    }
}

/// The fault for a database that violates its format.
pub(super) fn corrupt(cause: &str) -> Fault {
    Fault::new(format!("the database is corrupt: {cause}. Migrate a backup of it"))
}

/// The big-endian number at `offset`, which the caller has checked.
fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    u32::from_be_bytes(*bytes[offset..].first_chunk().expect("the offset is in range"))
}
