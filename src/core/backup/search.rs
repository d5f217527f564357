//! Finds the backups on a disk, when the owner has named the disk and not their directory.

use std::io;
use std::path::{Path, PathBuf};

use super::destination::{Destination, SUBDIRECTORY};
use super::directory;
use super::names::{BackupFile, describe_state};
use crate::error::Fault;
use crate::escape::shell_word;

/// The most entries of one level that are searched.
const MAX_ENTRIES: usize = 200;
/// How many levels are searched for backups that have moved.
const MOVED_DEPTH: usize = 4;

/// The backups near the top of one directory, with their directories. It does not go deeper, because
/// callers trust the result, and Pods may have their volumes there.
pub fn backups_below(top: &Path) -> Vec<(PathBuf, BackupFile)> {
    search(top, 1)
}

/// The backups in `top`, in `depth` levels of directories below it, and in the [`SUBDIRECTORY`] of
/// each. Below a directory with backups are only their logs, and those that were set aside.
fn search(top: &Path, depth: usize) -> Vec<(PathBuf, BackupFile)> {
    let mut found = Vec::new();
    let mut level = vec![top.to_owned()];
    for remaining in (0..=depth).rev() {
        let mut next = Vec::new();
        for dir in level {
            for dir in [dir.join(SUBDIRECTORY), dir.clone()] {
                let backups = Destination::Directory(dir.clone()).backups().unwrap_or_default();
                found.extend(backups.into_iter().map(|backup| (dir.clone(), backup)));
            }
            let is_leaf = dir != top && found.last().is_some_and(|(last, _)| *last == dir);
            if remaining > 0 && !is_leaf && next.len() < MAX_ENTRIES {
                next.extend(directory::access(&dir, subdirectories).unwrap_or_default());
            }
        }
        next.truncate(MAX_ENTRIES);
        level = next;
    }
    found
}

/// The entries of `dir` that are directories, or links that may lead to one.
fn subdirectories(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = dir.read_dir()?.flatten();
    let dirs = entries.filter(|entry| entry.file_type().is_ok_and(|kind| !kind.is_file()));
    Ok(dirs.take(MAX_ENTRIES).map(|entry| entry.path()).collect())
}

impl Destination {
    /// The [`SUBDIRECTORY`] if that has the latest backups, and otherwise this destination.
    ///
    /// # Errors
    /// If another directory of this one has a later backup. The backups may have moved there, even
    /// under another name, and only the owner knows.
    pub fn or_nested(self) -> Result<Destination, Fault> {
        let Destination::Directory(top) = &self else { return Ok(self) };
        let usual = top.join(SUBDIRECTORY);
        directory::check_responds(&usual)?;
        let nested = Destination::Directory(usual.clone());
        let backups = if usual.is_dir() { nested.backups()? } else { Vec::new() };
        let Some(last) = backups.iter().max_by_key(|backup| order(backup)) else { return Ok(self) };
        match search(top, MOVED_DEPTH).into_iter().max_by_key(|(_, backup)| order(backup)) {
            Some((other, later)) if other == *top && order(&later) > order(last) => Ok(self),
            Some((other, later)) if other != usual && order(&later) > order(last) => {
                Err(Fault::new(format!(
                    "{} has backups in two directories: {} ends with {}, and {} with {}. Name one of them instead",
                    shell_word(top),
                    shell_word(&other),
                    describe_state(later.revision, later.time),
                    shell_word(&usual),
                    describe_state(last.revision, last.time),
                )))
            }
            _ => Ok(nested),
        }
    }
}

/// Orders the backups of several directories, whose sequence numbers are unrelated. The date only
/// separates equal revisions.
fn order(backup: &BackupFile) -> impl Ord + use<> {
    (backup.revision, backup.time)
}
