//! Keeps a running member out of a data directory that is no longer its own.
//!
//! `kubeadm reset` empties the directory while the member still runs, and the next `join` requires
//! it to stay empty. Another member may even have started in it. Code that opens or creates a
//! member's file by name therefore calls [`check_claim`] first.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::RwLock;

use crate::data_dir::DataDir;

/// The directories of the server in this process.
static CLAIM: RwLock<Option<Claim>> = RwLock::new(None);

struct Claim {
    data_dir: PathBuf,
    wal_dir: Option<PathBuf>,
    /// The inode of `member/lock`. The server keeps the file open, so no other file can get this
    /// number.
    lock_inode: u64,
}

impl Claim {
    fn covers(&self, path: &Path) -> bool {
        path.starts_with(&self.data_dir)
            || self.wal_dir.as_ref().is_some_and(|dir| path.starts_with(dir))
    }

    /// A lock file that was deleted by itself does not count, and neither does an I/O error, which
    /// the caller will meet too.
    fn is_lost(&self) -> bool {
        let is_missing = |error: io::Error| error.kind() == io::ErrorKind::NotFound;
        match lock_inode(&self.data_dir) {
            Ok(inode) => inode != self.lock_inode,
            Err(error) => {
                is_missing(error)
                    && fs::metadata(DataDir::at(&self.data_dir).db).is_err_and(is_missing)
            }
        }
    }
}

fn lock_inode(data_dir: &Path) -> io::Result<u64> {
    Ok(fs::metadata(DataDir::at(data_dir).lock())?.ino())
}

/// Records the directories that this process has just locked.
pub(crate) fn claim_directories(data_dir: &Path, wal_dir: Option<&Path>) {
    let claim = |lock_inode| Claim {
        data_dir: data_dir.to_owned(),
        wal_dir: wal_dir.map(Path::to_owned),
        lock_inode,
    };
    *CLAIM.write().expect("a panic aborts the process") = lock_inode(data_dir).ok().map(claim);
}

/// Forgets the directories of an earlier server in this process.
pub(crate) fn release_directories() {
    *CLAIM.write().expect("a panic aborts the process") = None;
}

/// Fails with `NotFound` if `path` is in the claimed directories, and the member's files have been
/// deleted or replaced.
pub(crate) fn check_claim(path: &Path) -> io::Result<()> {
    let claim = CLAIM.read().expect("a panic aborts the process");
    if claim.as_ref().is_some_and(|claim| claim.covers(path) && claim.is_lost()) {
        return Err(io::Error::new(
            io::ErrorKind::NotFound,
            "the data directory was emptied or replaced while the member ran",
        ));
    }
    Ok(())
}
