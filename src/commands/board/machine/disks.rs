//! Finds backups and stores on the mounted disks and shares.
//!
//! A mount that hangs, or a directory that cannot be listed, may have either. The results name it,
//! with the cause.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bramble_core::backup::{
    BackupFile, Chain, Destination, SUBDIRECTORY, is_present, run_until_hung, subdirectories,
};
use bramble_core::data_dir::DataDir;
use bramble_core::error::Fault;
use bramble_core::host::Mount;

use super::mounts::{MOUNT_PARENTS, Mounts};
use crate::terminal::Result;

/// The data directory on a disk. Unlike the mount point, it is missing while the disk is.
pub const STORE_SUBDIRECTORY: &str = "bramble-store";
/// The directories that Bramble creates on a disk.
const OWN_NAMES: &[&str] = &[SUBDIRECTORY, STORE_SUBDIRECTORY];
/// How long the search waits for a mount, which may be a dead share or a sleeping disk.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(20);

/// A full backup and its log.
pub struct ListedBackup {
    pub file: BackupFile,
    /// The highest revision of both, or why the log cannot be listed.
    pub revision: Result<i64, String>,
}

/// The backups in one directory, or why it cannot be listed.
pub type Listing = Result<Vec<ListedBackup>, String>;

/// The mount points of the disks with a store that `bramble disk` has put there, other than the present
/// one in `data_dir`. Those that cannot be searched have an error.
pub fn with_stores(data_dir: &Path) -> Result<BTreeMap<PathBuf, Result<(), String>>> {
    // Pods can write to their volumes, which are mounted below the kubelet's directory.
    let mut points = mount_points(|mount| {
        mount.source.starts_with("/dev/")
            && !mount.point.starts_with("/var/lib/kubelet")
            && !mount.is_remote()
    })?;
    if let Ok(present) = data_dir.canonicalize() {
        points.retain(|point| point.join(STORE_SUBDIRECTORY) != present);
    }
    let has_store = |point: &Path| {
        let dir = point.join(STORE_SUBDIRECTORY);
        Ok(is_present(&dir, OWN_NAMES)? && is_present(&DataDir::at(&dir).snap, OWN_NAMES)?)
    };
    let found = in_parallel(&points, has_store).filter(|(_, has_store)| *has_store != Ok(false));
    Ok(found.map(|(point, has_store)| (point, has_store.map(drop))).collect())
}

/// The directories near the top of each disk and share that have backups, or cannot be listed.
pub fn backups() -> Result<BTreeMap<PathBuf, Listing>> {
    let points = mount_points(|mount| {
        let is_storage = mount.source.starts_with("/dev/") || mount.is_remote();
        // Pods can write to their volumes, which are mounted below /var/lib.
        let is_system = mount.point.parent().is_none()
            || ["/var/lib", "/proc", "/run"].iter().any(|dir| mount.point.starts_with(dir));
        is_storage && !is_system
            || MOUNT_PARENTS.iter().any(|parent| mount.point.starts_with(parent))
    })?;
    let all = points.clone();
    let mut found = BTreeMap::new();
    for (point, searched) in in_parallel(&points, move |point| search(point, &all)) {
        found.extend(searched.unwrap_or_else(|why| BTreeMap::from([(point, Err(why))])));
    }
    Ok(found)
}

/// The backups in `dir`. A missing directory is an error, because its disk may be unplugged.
pub fn backups_in(dir: &Path) -> Listing {
    in_parallel(&BTreeSet::from([dir.to_owned()]), list).next().expect("each path has a result").1
}

fn mount_points(is_wanted: fn(&Mount) -> bool) -> Result<BTreeSet<PathBuf>> {
    Ok(Mounts::current()?.0.into_iter().filter(is_wanted).map(|mount| mount.point).collect())
}

/// Runs `read` on each of `paths`. One that hangs, or gets no thread, yields an error.
fn in_parallel<T: Send + 'static>(
    paths: &BTreeSet<PathBuf>,
    read: impl Fn(&Path) -> Result<T, Fault> + Clone + Send + 'static,
) -> impl Iterator<Item = (PathBuf, Result<T, String>)> {
    let reads = paths.iter().cloned().map(|path| {
        let read = read.clone();
        move || (path.clone(), read(&path).map_err(|fault| fault.to_string()))
    });
    let mut results = BTreeMap::from_iter(run_until_hung(reads, SEARCH_TIMEOUT).flatten());
    for path in paths {
        results.entry(path.clone()).or_insert_with(|| Err("its mount has not responded".into()));
    }
    results.into_iter()
}

/// Lists `top`, its directories, and the [`SUBDIRECTORY`] of each. It does not go deeper, because
/// callers trust the result, and Pods may have their volumes there. Each of the mount `points` has
/// its own search.
fn search(top: &Path, points: &BTreeSet<PathBuf>) -> Result<BTreeMap<PathBuf, Listing>, Fault> {
    let mut found = BTreeMap::new();
    if !is_present(top, OWN_NAMES)? {
        return Ok(found);
    }
    let mut dirs = BTreeSet::from([top.to_owned()]);
    dirs.extend(subdirectories(top)?);
    dirs.retain(|dir| dir == top || !points.contains(dir));
    let nested = Vec::from_iter(dirs.iter().map(|dir| dir.join(SUBDIRECTORY)));
    dirs.extend(nested.into_iter().filter(|dir| !points.contains(dir)));
    for dir in dirs {
        let listing = match is_present(&dir, OWN_NAMES) {
            Ok(false) => continue,
            Ok(true) => list(&dir),
            Err(fault) => Err(fault),
        };
        if !listing.as_ref().is_ok_and(Vec::is_empty) {
            found.insert(dir, listing.map_err(|fault| fault.to_string()));
        }
    }
    Ok(found)
}

fn list(dir: &Path) -> Result<Vec<ListedBackup>, Fault> {
    let destination = Destination::Directory(dir.to_owned());
    let with_log = |file| {
        let revision = Chain::list(&destination, &file).map(|chain| chain.highest_revision());
        ListedBackup { file, revision: revision.map_err(|fault| fault.to_string()) }
    };
    Ok(destination.backups()?.into_iter().map(with_log).collect())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn search_names_the_backups_and_an_unreadable_directory_of_bramble() {
        let disk = tempfile::tempdir().unwrap();
        let top = disk.path();
        for dir in ["", "a", "b/bramble", "c/too-deep", "mounted"] {
            fs::create_dir_all(top.join(dir)).unwrap();
            fs::write(top.join(dir).join("pi-000001-20270101T000000Z-rev2.db.gz"), "").unwrap();
        }
        for name in ["bramble", "foreign"] {
            symlink(name, top.join(name)).unwrap();
        }
        let found = search(top, &BTreeSet::from([top.to_owned(), top.join("mounted")])).unwrap();
        let counts = Vec::from_iter(found.iter().map(|(dir, listing)| {
            let name = dir.strip_prefix(top).unwrap().to_str().unwrap();
            (name, listing.as_ref().ok().map(Vec::len))
        }));
        assert_eq!(
            counts,
            [("", Some(1)), ("a", Some(1)), ("b/bramble", Some(1)), ("bramble", None)]
        );
    }
}
