//! Finds a member's directory, and tells from its locks whether a server is running on it.

use std::fs::{self, File, TryLockError};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use crate::data_dir::{DataDir, MEMBER};
use crate::error::Fault;

/// The `member` directory of which `file` is the `snap/db`, if it is one.
pub fn member_of_checkpoint(file: &Path) -> Option<PathBuf> {
    let dirs = DataDir::of_checkpoint(&file.canonicalize().ok()?)?;
    (dirs.lock().exists() || dirs.wal.exists()).then_some(dirs.member)
}

/// Fails if Bramble or etcd runs on `dir`, a data directory or a `member` directory. A member that
/// was renamed within its data directory while it ran counts too. An unreadable directory passes,
/// and is left for the caller's next step to report.
pub fn check_stopped(dir: &Path) -> Result<(), Fault> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let members = entries
        .filter(|entry| entry.file_name().as_encoded_bytes().starts_with(MEMBER.as_bytes()))
        .map(|entry| entry.path());
    members
        .chain([dir.to_owned()])
        .try_for_each(|member| check_member_stopped(&DataDir::of_member(&member), dir))
}

/// Fails if a server runs on the store `dirs`. The error names `dir`.
pub(super) fn check_member_stopped(dirs: &DataDir, dir: &Path) -> Result<(), Fault> {
    if is_locked(&dirs.lock()) {
        return Err(in_use(dir));
    }
    if is_locked(&dirs.db) {
        return Err(Fault::new(format!("{dir:?} is in use by another process. Stop etcd first")));
    }
    Ok(())
}

/// Fails if `dir` is the `--wal-dir` of a running member.
pub(crate) fn check_wal_dir_stopped(dir: &Path) -> Result<(), Fault> {
    if is_locked(dir) { Err(in_use(dir)) } else { Ok(()) }
}

pub(super) fn in_use(dir: &Path) -> Fault {
    Fault::new(format!("{dir:?} is in use by a running member. Stop it first"))
}

/// Whether another process holds an exclusive lock on `path`.
fn is_locked(path: &Path) -> bool {
    let file = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path);
    file.is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
}
