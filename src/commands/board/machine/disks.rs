//! Finds backups and stores on the mounted disks and shares.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use bramble_core::backup::{BackupFile, backups_below, run_until_hung};
use bramble_core::data_dir::DataDir;
use bramble_core::host::Mount;

use super::mounts::{MOUNT_PARENTS, Mounts};
use crate::terminal::Result;

/// The data directory on a disk. Unlike the mount point, it is missing while the disk is.
pub const STORE_SUBDIRECTORY: &str = "bramble-store";
/// How long the search waits for a mount, which may be a dead share or a sleeping disk.
pub const SEARCH_TIMEOUT: Duration = Duration::from_secs(20);

/// The newest of the wanted backups, with its directory.
pub fn newest_backup(
    is_wanted: impl Fn(&BackupFile) -> bool,
) -> Result<Option<(PathBuf, BackupFile)>> {
    let found = backups()?.into_iter().filter(|(_, backup)| is_wanted(backup));
    Ok(found.max_by_key(|(_, backup)| (backup.revision, backup.time, backup.sequence)))
}

/// The mount points of the disks with a store that `bramble disk` has put there.
pub fn with_stores() -> Vec<PathBuf> {
    let has_store =
        |mount: &Mount| DataDir::at(&mount.point.join(STORE_SUBDIRECTORY)).snap.is_dir();
    // Pods can write to their volumes, which are mounted below the kubelet's directory.
    let is_disk = |mount: &Mount| {
        mount.source.starts_with("/dev/") && !mount.point.starts_with("/var/lib/kubelet")
    };
    let mounts = Mount::current().into_iter().flatten();
    let disks = mounts.filter(|mount| is_disk(mount) && !mount.is_remote() && has_store(mount));
    disks.map(|mount| mount.point).collect()
}

/// The backups near the top of each disk and share, with their directories.
pub fn backups() -> Result<Vec<(PathBuf, BackupFile)>> {
    let is_disk = |mount: &Mount| {
        let is_storage = mount.source.starts_with("/dev/") || mount.is_remote();
        // Pods can write to their volumes, which are mounted below /var/lib.
        let is_system = mount.point.parent().is_none()
            || ["/var/lib", "/proc", "/run"].iter().any(|dir| mount.point.starts_with(dir));
        is_storage && !is_system
            || MOUNT_PARENTS.iter().any(|parent| mount.point.starts_with(parent))
    };
    let searches = Mounts::current()?
        .0
        .into_iter()
        .filter(is_disk)
        .map(|mount| move || backups_below(&mount.point));
    // A mount that gets no thread, or answers too late, counts as having no backups.
    Ok(run_until_hung(searches, SEARCH_TIMEOUT).flat_map(io::Result::unwrap_or_default).collect())
}
