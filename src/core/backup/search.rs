//! Finds the backups on a disk, when the owner has named the disk and not their directory.

use std::collections::BTreeMap;
use std::fs::DirEntry;
use std::path::{Path, PathBuf};

use rustix::io::Errno;

use super::destination::{Destination, SUBDIRECTORY};
use super::directory;
use super::names::{BackupFile, describe_state};
use crate::error::{Fault, IoContext as _};
use crate::escape::shell_word;

/// The most entries of one level that are searched.
const MAX_ENTRIES: usize = 200;
/// How many levels are searched for backups that have moved.
const MOVED_DEPTH: usize = 4;

/// The backups in each directory that has been listed.
type Listings = BTreeMap<PathBuf, Vec<BackupFile>>;

/// Which directory of a disk has the latest backups.
enum Latest {
    /// The top directory. It also counts if the [`SUBDIRECTORY`] has no backups.
    Top,
    Subdirectory,
    /// Another one. The fault names it beside the [`SUBDIRECTORY`].
    Other(Fault),
}

/// Whether a directory below `top` has later backups than its [`SUBDIRECTORY`], so that
/// [`Destination::or_nested`] names both.
pub fn has_moved_backups(top: &Path) -> bool {
    matches!(find_latest(top), Ok(Latest::Other(_)))
}

/// Adds to `listings` the directory `top`, [`MOVED_DEPTH`] levels of directories below it, and the
/// [`SUBDIRECTORY`] of each. Below a directory with backups are only their logs, and those that were
/// set aside.
fn search(top: &Path, mut listings: Listings) -> Result<Listings, Fault> {
    let mut level = vec![top.to_owned()];
    for remaining in (0..=MOVED_DEPTH).rev() {
        let mut next = Vec::new();
        for dir in level {
            if !is_present(&dir, &[SUBDIRECTORY])? {
                continue;
            }
            let nested = dir.join(SUBDIRECTORY);
            if !listings.contains_key(&nested) && is_present(&nested, &[SUBDIRECTORY])? {
                listings.insert(nested.clone(), Destination::Directory(nested).backups()?);
            }
            if !listings.contains_key(&dir) {
                listings.insert(dir.clone(), Destination::Directory(dir.clone()).backups()?);
            }
            let is_leaf = dir != top && !listings[&dir].is_empty();
            if remaining > 0 && !is_leaf && next.len() < MAX_ENTRIES {
                next.extend(subdirectories(&dir)?);
            }
        }
        next.truncate(MAX_ENTRIES);
        level = next;
    }
    Ok(listings)
}

/// Whether `dir` is a directory that Bramble can have written to.
///
/// # Errors
/// If that is unknown. A directory that denies access counts only if it has one of `own_names`.
pub fn is_present(dir: &Path, own_names: &[&str]) -> Result<bool, Fault> {
    let Err(error) = directory::access(dir, |dir| dir.read_dir().map(drop)) else {
        return Ok(true);
    };
    let is_own = || {
        own_names.iter().any(|name| dir.ends_with(name))
            && directory::access(dir, Path::symlink_metadata).is_ok()
    };
    match Errno::from_io_error(&error) {
        Some(Errno::NOENT | Errno::NOTDIR) => Ok(false),
        // A share's `lost+found`, another user's FUSE mount or a broken link.
        Some(Errno::ACCESS | Errno::PERM | Errno::LOOP) if !is_own() => Ok(false),
        _ => Err(Fault::io("list", dir, &error)),
    }
}

fn flatten(listings: Listings) -> impl Iterator<Item = (PathBuf, BackupFile)> {
    listings
        .into_iter()
        .flat_map(|(dir, backups)| backups.into_iter().map(move |backup| (dir.clone(), backup)))
}

/// The entries of `dir`, up to a limit, that are directories, or links that may lead to one.
pub fn subdirectories(dir: &Path) -> Result<Vec<PathBuf>, Fault> {
    let list = |dir: &Path| {
        let is_file = |entry: &DirEntry| entry.file_type().is_ok_and(|kind| kind.is_file());
        let dirs = dir.read_dir()?.filter(|entry| !entry.as_ref().is_ok_and(is_file));
        dirs.take(MAX_ENTRIES).map(|entry| Ok(entry?.path())).collect()
    };
    directory::access(dir, list).at("list", dir)
}

/// Fails if a directory that may have the latest backups cannot be read.
fn find_latest(top: &Path) -> Result<Latest, Fault> {
    let usual = top.join(SUBDIRECTORY);
    directory::check_responds(&usual)?;
    let nested = Destination::Directory(usual.clone());
    let backups = if usual.is_dir() { nested.backups()? } else { Vec::new() };
    let Some(last) = backups.iter().max_by_key(|backup| order(backup)).cloned() else {
        return Ok(Latest::Top);
    };
    let found = search(top, Listings::from([(usual.clone(), backups)])).map_err(|fault| {
        let usual = shell_word(&usual);
        Fault::new(format!(
            "{fault}. It may have later backups. To ignore it, name {usual} instead"
        ))
    })?;
    let found = flatten(found);
    let later = found.filter(|(_, backup)| order(backup) > order(&last));
    Ok(match later.max_by_key(|(_, backup)| order(backup)) {
        None => Latest::Subdirectory,
        Some((dir, _)) if dir == top => Latest::Top,
        Some((dir, later)) => Latest::Other(Fault::new(format!(
            "{} has backups in two directories: {} ends with {}, and {} with {}. Name one of them instead",
            shell_word(top),
            shell_word(&dir),
            describe_state(later.revision, later.time),
            shell_word(&usual),
            describe_state(last.revision, last.time),
        ))),
    })
}

impl Destination {
    /// The [`SUBDIRECTORY`] if that has the latest backups, and otherwise this destination.
    ///
    /// # Errors
    /// If another directory of this one has a later backup. The backups may have moved there, even
    /// under another name, and only the owner knows.
    pub fn or_nested(self) -> Result<Destination, Fault> {
        let Destination::Directory(top) = &self else { return Ok(self) };
        match find_latest(top)? {
            Latest::Top => Ok(self),
            Latest::Subdirectory => Ok(self.join(SUBDIRECTORY)),
            Latest::Other(fault) => Err(fault),
        }
    }
}

/// Orders the backups of several directories, whose sequence numbers are unrelated. The date only
/// separates equal revisions.
fn order(backup: &BackupFile) -> impl Ord + use<> {
    (backup.revision, backup.time)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// A disk that has a backup at each revision, in the directory beside it.
    fn disk_with(backups: &[(&str, i64)]) -> tempfile::TempDir {
        let disk = tempfile::tempdir().unwrap();
        for (dir, revision) in backups {
            let dir = disk.path().join(dir);
            fs::create_dir_all(&dir).unwrap();
            let name = format!("pi-000001-20270101T000000Z-rev{revision}.db.gz");
            fs::write(dir.join(name), "").unwrap();
        }
        disk
    }

    fn resolve(top: &Path) -> Result<PathBuf, String> {
        let resolved = Destination::Directory(top.to_owned()).or_nested();
        resolved.map(|place| place.to_string().into()).map_err(|fault| fault.to_string())
    }

    #[test]
    fn top_directory_is_taken_only_if_it_has_the_later_backups() {
        for (revision, expected) in [(4, "bramble"), (5, "bramble"), (6, "")] {
            let disk = disk_with(&[("bramble", 5), ("", revision)]);
            assert_eq!(resolve(disk.path()), Ok(disk.path().join(expected)), "{revision}");
            assert!(!has_moved_backups(disk.path()));
        }
    }

    #[test]
    fn later_backups_in_another_directory_are_named() {
        let disk = disk_with(&[("bramble", 5), ("a/b/c/d/bramble", 6)]);
        assert!(resolve(disk.path()).unwrap_err().contains("/a/b/c/d/bramble ends with"));
        assert!(has_moved_backups(disk.path()));
    }

    #[test]
    fn unreadable_subdirectory_is_no_move() {
        let disk = disk_with(&[("bramble", 5)]);
        let endless = disk.path().join("bramble/pi-000002-20270101T000000Z-rev6.db.gz");
        std::os::unix::fs::symlink(&endless, &endless).unwrap();
        assert!(resolve(disk.path()).unwrap_err().starts_with("cannot inspect"));
        assert!(!has_moved_backups(disk.path()));
    }

    #[test]
    fn unreadable_directory_may_have_later_backups() {
        let disk = disk_with(&[("bramble", 5), ("a/b", 4)]);
        let endless = |name| {
            let link = disk.path().join(name);
            std::os::unix::fs::symlink(&link, &link).unwrap();
        };
        endless("bramble-store");
        assert_eq!(resolve(disk.path()), Ok(disk.path().join("bramble")));
        endless("a/bramble");
        assert!(resolve(disk.path()).unwrap_err().contains("It may have later backups"));
    }
}
