//! Finds backups and stores on the mounted disks and shares.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use bramble_core::backup::{BackupFile, Chain, Destination, backups_below, run_until_hung};
use bramble_core::data_dir::DataDir;
use bramble_core::host::Mount;

use super::mounts::{MOUNT_PARENTS, Mounts};
use crate::terminal::Result;

/// The data directory on a disk. Unlike the mount point, it is missing while the disk is.
pub const STORE_SUBDIRECTORY: &str = "bramble-store";
/// How long the search waits for a mount, which may be a dead share or a sleeping disk.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(20);

/// The newest of the wanted backups, with its directory.
pub fn newest_backup(
    is_wanted: impl Fn(&BackupFile) -> bool,
) -> Result<Option<(PathBuf, BackupFile)>> {
    let found = search(Mounts::current()?).into_iter().filter(|(_, backup)| is_wanted(backup));
    Ok(found.max_by_key(|(_, backup)| (backup.revision, backup.time, backup.sequence)))
}

/// The highest revision that any backups or their logs reach, with their directory.
pub fn furthest_revision() -> Result<Option<(i64, PathBuf)>> {
    let dirs = BTreeSet::from_iter(search(Mounts::current()?).into_iter().map(|(dir, _)| dir));
    let reach = |dir: PathBuf| {
        let chains = Destination::Directory(dir.clone()).chains().ok()?;
        Some((chains.iter().map(Chain::highest_revision).max()?, dir))
    };
    Ok(dirs.into_iter().filter_map(reach).max())
}

/// The mount point of a disk with a store that `bramble disk` has put there.
pub fn with_store() -> Option<PathBuf> {
    let has_store =
        |mount: &Mount| DataDir::at(&mount.point.join(STORE_SUBDIRECTORY)).snap.is_dir();
    // Pods can write to their volumes, which are mounted below the kubelet's directory.
    let is_disk = |mount: &Mount| {
        mount.source.starts_with("/dev/") && !mount.point.starts_with("/var/lib/kubelet")
    };
    Some(
        Mount::current()
            .ok()?
            .find(|mount| is_disk(mount) && !mount.is_remote() && has_store(mount))?
            .point,
    )
}

/// The backups near the top of each disk and share, with their directories.
fn search(mounts: Mounts) -> Vec<(PathBuf, BackupFile)> {
    let is_disk = |mount: &Mount| {
        let is_storage = mount.source.starts_with("/dev/") || mount.is_remote();
        // Pods can write to their volumes, which are mounted below /var/lib.
        let is_system = mount.point.parent().is_none()
            || ["/var/lib", "/proc", "/run"].iter().any(|dir| mount.point.starts_with(dir));
        is_storage && !is_system
            || MOUNT_PARENTS.iter().any(|parent| mount.point.starts_with(parent))
    };
    let searches =
        mounts.0.into_iter().filter(is_disk).map(|mount| move || backups_below(&mount.point));
    // A mount that gets no thread, or answers too late, counts as having no backups.
    run_until_hung(searches, SEARCH_TIMEOUT).flat_map(io::Result::unwrap_or_default).collect()
}
