//! Defragments a stopped member's checkpoint.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::Path;
use std::sync::Arc;

use tempfile::NamedTempFile;

use super::LoadedCheckpoint;
use super::running::{check_member_stopped, in_use};
use crate::backend::{self, Backend};
use crate::data_dir::DataDir;
use crate::error::{Fault, IoContext as _};
use crate::host::inherit_owner;

/// The file is not written through the map, and the map grows to the file's size.
const MIN_MAP_BYTES: u64 = 64 << 20;

/// Rewrites the checkpoint of `data_dir` without its free pages. One rename replaces it by a
/// verified copy that has the same owner, so an interruption leaves the member intact. The WAL is
/// not needed.
pub fn defragment(data_dir: &Path) -> Result<(), Fault> {
    let dirs = DataDir::find(data_dir);
    let db = &dirs.db;
    let metadata = fs::metadata(db).at("stat", db)?;
    check_member_stopped(&dirs, data_dir)?;
    let path = dirs.lock();
    if !path.exists() {
        // Leave nothing behind in a directory that is not Bramble's.
        Backend::open_read_only(db)?;
    }
    let lock = open_lock(&dirs, &metadata).at("open", &path)?;
    lock.try_lock().map_err(|error| match error {
        TryLockError::WouldBlock => in_use(data_dir),
        TryLockError::Error(error) => Fault::io("lock", &path, &error),
    })?;
    let Some(backend) = Backend::open_read_only(db)? else { return Ok(()) };
    check_intact(backend, db)?;
    let backend =
        Backend::open(db, backend::Options { map_bytes: MIN_MAP_BYTES, no_fsync: false })?;
    backend.defragment(&|| false, &|| false)?.at("defragment", db)
}

/// Opens the lock file. A restored directory has none yet, and the server must be able to open the
/// one that it gets here.
fn open_lock(dirs: &DataDir, owner: &fs::Metadata) -> io::Result<File> {
    let path = dirs.lock();
    if !path.exists() {
        let new = NamedTempFile::with_prefix_in("lock.", &dirs.member)?;
        inherit_owner(new.as_file(), owner)?;
        match new.persist_noclobber(&path) {
            Err(failure) if failure.error.kind() != io::ErrorKind::AlreadyExists => {
                return Err(failure.error);
            }
            _ => {}
        }
    }
    File::open(path)
}

/// A rewrite discards the earlier commit and the record of a lost one, which startup needs for a
/// repair.
fn check_intact(backend: Backend, db: &Path) -> Result<(), Fault> {
    if let Some(lost) = backend.lost_index()? {
        return Err(Fault::corrupt(format!(
            "{} has lost its commit at index {lost}",
            db.display()
        )));
    }
    LoadedCheckpoint::load(Arc::new(backend), &mut |_, _| {}).map(drop)
}
