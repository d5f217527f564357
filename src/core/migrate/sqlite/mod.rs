//! Opens an SQLite database that no process has open, including the transactions in its WAL file.
//! No file is written or created, so the database may be on a read-only file system.
//!
//! SQLite ignores a WAL from its first invalid frame on, and reads the missing end of a file as
//! zeros. Both would lose data silently, so the files are checked first. Pages have no checksums,
//! so a corrupt structure is detected, but an altered value is not.
//!
//! | Module | Job |
//! |---|---|
//! | [`files`] | Finds the files, and detects other users of them |
//! | [`complete`] | Checks that the files hold every committed page |

mod complete;
mod files;

use std::fs::File;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::thread;

use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use rusqlite::config::DbConfig;
use rusqlite::limits::Limit;
use rusqlite::{Connection, ErrorCode, OpenFlags};

pub(super) use crate::backup::SQLITE_MAGIC as MAGIC;
use crate::error::Fault;
use files::{Files, Unpack};

/// Largest value that is read into memory. kine's request limit is 2 MiB.
const MAX_VALUE_BYTES: i32 = 16 << 20;

/// Steps of `quick_check` beside those for pages: one for each of at most 100 findings, and a few
/// instructions for each index.
const SPARE_CHECK_STEPS: u64 = 1000;

/// An open database.
pub(super) struct Database {
    pub connection: Connection,
    /// A second connection, for the thread of [`Database::while_checking`].
    checker: Connection,
    files: Files,
    /// Whether the database is in WAL mode but has no WAL file, as after a clean shutdown or an
    /// incomplete copy.
    pub lacks_wal: bool,
    /// The size of all pages.
    pub bytes: u64,
    page_count: u64,
}

impl Database {
    /// Opens the database at `path`. Fails if it is in use, needs a rollback, is truncated, or has
    /// a corrupt header or WAL.
    pub fn open(path: &Path) -> Result<Database, Fault> {
        let files = Files::open(path)?;
        Database::connect(&files.main.path.clone(), files)
    }

    /// Opens `file`, which holds the contents of the compressed or encrypted database at `path`.
    /// `unpack` opens its WAL file. SQLite opens files only by name, so they have names in
    /// `scratch` until this function returns.
    pub fn open_packed(
        path: &Path,
        file: File,
        unpack: Unpack<'_>,
        scratch: &Path,
    ) -> Result<Database, Fault> {
        let files = Files::open_packed(path, file, unpack)?;
        let dir = tempfile::tempdir_in(scratch)
            .map_err(|error| Fault::io("unpack into", scratch, &error))?;
        Database::connect(&files.link_into(dir.path())?, files)
    }

    fn connect(path: &Path, files: Files) -> Result<Database, Fault> {
        let header = complete::check(&files)?;
        let has_wal = files.wal.as_ref().is_some_and(|wal| wal.length > 0);
        Ok(Database {
            connection: connect(path, has_wal).map_err(unreadable)?,
            checker: connect(path, has_wal).map_err(unreadable)?,
            lacks_wal: header.is_wal_mode && files.wal.is_none(),
            bytes: header.page_count * header.page_bytes,
            page_count: header.page_count,
            files,
        })
    }

    /// Fails if another process has opened or changed the database since [`Database::open`].
    pub fn check_unchanged(&self) -> Result<(), Fault> {
        self.files.check_unchanged()
    }

    /// Calls `read`, while another thread checks the b-trees of `table`. A query alone does not
    /// notice that a corrupt page has lost a row. Both read the same pages, so the disk is read
    /// once.
    ///
    /// `read` must fetch the last column of every row, and check the types of all columns.
    pub fn while_checking(
        &mut self,
        table: &str,
        read: impl FnOnce(&Connection) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        let checker = &mut self.checker;
        let page_count = self.page_count;
        let check = move || check_trees(checker, table, page_count);
        thread::scope(|scope| {
            let thread = thread::Builder::new()
                .spawn_scoped(scope, check)
                .map_err(|error| Fault::new(format!("cannot start a thread: {error}")))?;
            let result = read(&self.connection);
            let finding = thread.join().expect("the check does not panic").map_err(unreadable)?;
            finding.map_or(result, |finding| Err(corrupt(&finding)))
        })
    }
}

/// Returns the first defect in the b-trees of `table` and of its indexes.
///
/// `quick_check` walks the trees and compares their numbers of entries. It then reads all rows again
/// for the types of their columns, which the progress handler cuts short. That handler is due after
/// a number of steps that the walk cannot reach: there, SQLite counts one step per page.
fn check_trees(
    connection: &mut Connection,
    table: &str,
    page_count: u64,
) -> rusqlite::Result<Option<String>> {
    let steps = i32::try_from(page_count + SPARE_CHECK_STEPS).ok();
    connection.progress_handler(steps.unwrap_or(0), Some(|| true))?;
    let query = format!("PRAGMA quick_check({table})");
    let report: String = match connection.query_row(&query, [], |row| row.get(0)) {
        Err(error) if error.sqlite_error_code() == Some(ErrorCode::OperationInterrupted) => {
            return Ok(None);
        }
        report => report?,
    };
    // A line of asterisks names the database, and each further line is a finding.
    let finding = report.lines().find(|line| !line.starts_with('*')).unwrap_or(&report);
    Ok((finding != "ok").then(|| finding.to_owned()))
}

/// An ordinary read-only connection would create `-wal` and `-shm` files. An immutable one creates
/// none, but ignores the WAL. In exclusive mode, SQLite indexes the WAL in memory; the VFS without
/// locks grants that mode to a reader. See <https://www.sqlite.org/wal.html#noshm>.
///
/// As root, SQLite gives an existing WAL file the database's owner, as it does for k3s.
fn connect(path: &Path, has_wal: bool) -> rusqlite::Result<Connection> {
    let path = percent_encode(path.as_os_str().as_bytes(), NON_ALPHANUMERIC);
    let uri = format!("file:{path}?{}", if has_wal { "vfs=unix-none" } else { "immutable=1" });
    let flags = OpenFlags::SQLITE_OPEN_READ_ONLY
        | OpenFlags::SQLITE_OPEN_URI
        | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let connection = Connection::open_with_flags(uri, flags)?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
    connection.set_limit(Limit::SQLITE_LIMIT_LENGTH, MAX_VALUE_BYTES)?;
    // A scan reads each page once, so a cache of 64 KiB suffices. Setting it opens the WAL file.
    connection.execute_batch(
        "PRAGMA locking_mode = EXCLUSIVE; PRAGMA cell_size_check = ON; PRAGMA cache_size = -64",
    )?;
    Ok(connection)
}

/// The fault for an error of SQLite while it reads.
pub(super) fn unreadable(error: rusqlite::Error) -> Fault {
    match error.sqlite_error_code() {
        Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase) => corrupt(&error.to_string()),
        Some(ErrorCode::TooBig) => {
            Fault::new(format!("it has a value above the limit of {MAX_VALUE_BYTES} bytes"))
        }
        _ => Fault::new(format!("SQLite cannot read it: {error}")),
    }
}

/// The fault for a database that violates its format.
pub(super) fn corrupt(cause: &str) -> Fault {
    Fault::new(format!("the database is corrupt: {cause}. Migrate a backup of it"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a new version of SQLite interrupts its check before the end of the trees.
    #[test]
    fn lost_row_is_found_in_any_part_of_a_large_table() {
        const PAGE_BYTES: usize = 512;
        /// The first byte of a leaf of an index, and of a table.
        const LEAF_TYPES: [u8; 2] = [10, 13];
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db");
        let fill = "PRAGMA page_size = 512; CREATE TABLE t (a INTEGER); CREATE INDEX i ON t (a);
            WITH n(a) AS (SELECT 1 UNION ALL SELECT a + 1 FROM n LIMIT 60000) INSERT INTO t SELECT a FROM n";
        Connection::open(&path).unwrap().execute_batch(fill).unwrap();
        let intact = std::fs::read(&path).unwrap();
        assert!((intact.len() / PAGE_BYTES) as u64 > 2 * SPARE_CHECK_STEPS);
        let check = || Database::open(&path).unwrap().while_checking("t", |_| Ok(()));
        check().unwrap();
        for kind in LEAF_TYPES {
            let pages = (PAGE_BYTES..intact.len()).step_by(PAGE_BYTES);
            let leaves = Vec::from_iter(pages.filter(|start| intact[*start] == kind));
            for leaf in [leaves[0], leaves[leaves.len() - 1]] {
                let mut file = intact.clone();
                // The low byte of the number of cells.
                file[leaf + 4] -= 1;
                std::fs::write(&path, file).unwrap();
                assert!(check().unwrap_err().to_string().contains("is corrupt"), "at {leaf}");
            }
        }
    }
}
