//! Finds the backups on a disk, when the owner has named the disk and not their directory.

use std::path::{Path, PathBuf};

use super::destination::{Destination, SUBDIRECTORY};
use super::directory;
use super::names::{BackupFile, describe_state};
use crate::error::Fault;
use crate::escape::shell_word;

/// The most entries at the top of a disk that are searched.
const MAX_ENTRIES: usize = 200;

/// The backups near the top of one directory, with their directories.
pub fn backups_below(top: &Path) -> Vec<(PathBuf, BackupFile)> {
    let list = |top: &Path| {
        Ok(Vec::from_iter(top.read_dir()?.flatten().take(MAX_ENTRIES).map(|entry| entry.path())))
    };
    let entries = directory::access(top, list).unwrap_or_default().into_iter();
    let mut found = Vec::new();
    for dir in entries.chain([top.to_owned()]).flat_map(|dir| [dir.join(SUBDIRECTORY), dir]) {
        let backups = Destination::Directory(dir.clone()).backups().unwrap_or_default();
        found.extend(backups.into_iter().map(|backup| (dir.clone(), backup)));
    }
    found
}

impl Destination {
    /// The [`SUBDIRECTORY`] if that has backups, and otherwise this destination.
    ///
    /// # Errors
    /// If another directory of this one has a later backup of the same member. The backups may have
    /// moved there, and only the owner knows.
    pub fn or_nested(self) -> Result<Destination, Fault> {
        let Destination::Directory(top) = &self else { return Ok(self) };
        let usual = top.join(SUBDIRECTORY);
        directory::check_responds(&usual)?;
        let nested = Destination::Directory(usual.clone());
        let backups = if usual.is_dir() { nested.backups()? } else { Vec::new() };
        let Some(last) = backups.iter().max_by_key(|backup| order(backup)) else { return Ok(self) };
        let same_member =
            backups_below(top).into_iter().filter(|(_, backup)| backup.member == last.member);
        match same_member.max_by_key(|(_, backup)| order(backup)) {
            Some((other, later)) if other != usual && order(&later) > order(last) => {
                Err(Fault::new(format!(
                    "{} has backups of {} in two directories: {} ends with {}, and {} with {}. Name one of them instead",
                    shell_word(top),
                    last.member,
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
