//! Opens an SQLite database that no process has open, including the transactions in its WAL file.
//! No file is written or created, so the database may be on a read-only file system.
//!
//! SQLite ignores a WAL from its first invalid frame on, and reads the missing end of a file as
//! zeros. Both would lose data silently, so the files are checked first. Pages have no checksums,
//! so a corrupt structure or an altered key is detected, but an altered value is not.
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
use crate::error::{Fault, IoContext as _};
use files::{Files, Unpack};

/// Largest value that is read into memory. kine's request limit is 2 MiB.
const MAX_VALUE_BYTES: i32 = 16 << 20;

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
        let dir = tempfile::tempdir_in(scratch).at("unpack into", scratch)?;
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
            files,
        })
    }

    /// Fails if another process has opened or changed the database since [`Database::open`].
    pub fn check_unchanged(&self) -> Result<(), Fault> {
        self.files.check_unchanged()
    }

    /// Calls `read`, while another thread checks the database. A query alone does not notice that a
    /// corrupt page has lost a row, or that a row no longer matches its indexes. Both read the same
    /// pages at about the same time, so they share the kernel's cache.
    pub fn while_checking(
        &mut self,
        read: impl FnOnce(&Connection) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        let checker = &mut self.checker;
        let check = move || first_defect(checker);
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

/// Returns the first finding of SQLite's `integrity_check`.
fn first_defect(connection: &Connection) -> rusqlite::Result<Option<String>> {
    // The check looks each row up in every index, so it needs more cache than a scan: 8 MiB.
    connection.execute_batch("PRAGMA cache_size = -8192")?;
    let report: String = connection.query_row("PRAGMA integrity_check(1)", [], |row| row.get(0))?;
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
