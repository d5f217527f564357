//! Finds the reasons why backups that were written and read back still do not count.
//!
//! It looks at the files as they are, because a file system may ignore the owner and the mode that
//! were requested.
//!
//! The check runs on the backup thread, because a share can hang. A remount therefore shows only at
//! the next backup.

use std::fmt;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use crate::host::{Owner, Volatility, existing_ancestor, volatility};

/// The warning for [`Destination::is_unconfirmed`](super::Destination::is_unconfirmed), as a clause.
pub const UNCONFIRMED: &str = "a FUSE mount may keep the backups on this board, as in a cache, and Bramble cannot see that. \
                               Instead of an rclone mount, give `bramble backup` the bucket's s3:// URL";

/// The permission bits of other users. Those of the group are three places higher.
const READ: u32 = 0o4;
const ENTER: u32 = 0o1;

/// A defect of a destination directory. `Display` gives a clause with the remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Defect {
    Volatile(PathBuf, Volatility),
    /// Other users can read an unencrypted backup in this directory.
    Readable(PathBuf),
}

/// The defects of `dir`, in which the service's `owner` has written the `plain_files`. Every
/// operation may block.
pub fn find(dir: &Path, plain_files: &[PathBuf], owner: Owner) -> Vec<Defect> {
    let mut defects = Vec::from_iter(
        existing_ancestor(dir).and_then(volatility).map(|kind| Defect::Volatile(dir.into(), kind)),
    );
    if plain_files.iter().any(|file| is_readable(file, owner)) {
        defects.push(Defect::Readable(dir.into()));
    }
    defects
}

/// Whether a user other than root and `owner` can reach and read `file`.
fn is_readable(file: &Path, owner: Owner) -> bool {
    let Ok(file) = file.canonicalize() else { return false };
    let permits = |path: &Path, access| {
        path.metadata().is_ok_and(|entry| permits_others(&entry, access, owner))
    };
    permits(&file, READ) && file.ancestors().skip(1).all(|dir| permits(dir, ENTER))
}

fn permits_others(entry: &Metadata, access: u32, owner: Owner) -> bool {
    let has_other_user = ![0, owner.user].contains(&entry.uid());
    let has_other_group = ![0, owner.group].contains(&entry.gid());
    entry.mode() & access != 0
        || has_other_group && entry.mode() & (access << 3) != 0
        || has_other_user
}

impl fmt::Display for Defect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Defect::Volatile(dir, kind) => {
                write!(
                    f,
                    "{} is {kind}: send the backups to a bucket, or to a disk that is mounted without an overlay",
                    dir.display()
                )
            }
            Defect::Readable(dir) => write!(
                f,
                "other users can read the Secrets in {}: mount NTFS, FAT or SMB with uid=bramble,umask=077 or file_mode=0600, or \
                 encrypt the backups and delete the plain ones",
                dir.display()
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn file_is_readable_only_through_open_directories() {
        let dir = tempfile::tempdir_in("/tmp").unwrap();
        let file = dir.path().join("backup");
        fs::write(&file, "").unwrap();
        let owner = Owner::of(&file).unwrap();
        for (dir_mode, file_mode, expected) in [
            (0o755, 0o600, false),
            (0o755, 0o660, false),
            (0o700, 0o777, false),
            (0o711, 0o604, true),
        ] {
            fs::set_permissions(dir.path(), Permissions::from_mode(dir_mode)).unwrap();
            fs::set_permissions(&file, Permissions::from_mode(file_mode)).unwrap();
            assert_eq!(is_readable(&file, owner), expected, "{dir_mode:o} {file_mode:o}");
        }
    }
}
