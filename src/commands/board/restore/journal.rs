//! The files that one restore leaves for the next.
//!
//! | File | Contents | Lifetime |
//! |---|---|---|
//! | `revision` | The revision of the last restored store, in decimal | Until the package is purged |
//! | `unfinished` | The source of that restore, as reports name it, and the flags that select a state | Until the command has ended |
//! | `command` | Its command line, for `bramble status` | Until the next restore |
//! | `backup` | The name of the scheduled backup that it has chosen, if any | Until the next restore |
//! | `salvage.db` | A snapshot of the old store, if that is the state to restore | Until the command has ended |
//! | `files/` | Carried files that were not put back | Until the package is purged |

use std::fs;
use std::path::Path;

use bramble_core::backup::{BackupFile, Source};
use bramble_core::pending_file::sync_dir;
use bramble_core::server::DatedRevision;

use super::arguments::RestoreArgs;
use crate::board::machine::folder;
use crate::board::machine::paths::{
    RESTORE_BACKUP, RESTORE_COMMAND, RESTORE_DIR, RESTORE_REVISION, RESTORE_UNFINISHED, SALVAGE,
};
use crate::board::operation::pending::unfinished_restore;
use crate::terminal::Result;

/// The record of the last restore.
pub struct LastRestore {
    /// Its revision, or 0. Clients may have seen it, even if its store is now unreadable and the
    /// clock is wrong.
    pub last: DatedRevision,
    unfinished: Option<String>,
}

impl LastRestore {
    /// Reads the record. A damaged revision counts as none, because the card may be failing.
    pub fn read() -> LastRestore {
        let last = DatedRevision::read(Path::new(RESTORE_REVISION));
        LastRestore { last: last.unwrap_or_default(), unfinished: unfinished_restore() }
    }

    /// Whether a store at `revision` is the result of the interrupted restore. After a reboot, it
    /// may hold new writes.
    pub fn has_restored(&self, revision: i64) -> bool {
        self.is_unfinished() && (1..=revision).contains(&self.last.revision)
    }

    /// Whether the interrupted restore had the same `source`, and the same words for the state.
    pub fn resembles(&self, source: &Source, request: &RestoreArgs) -> bool {
        self.unfinished == Some(label(source, request))
    }

    /// Whether the last restore was interrupted or has failed.
    pub fn is_unfinished(&self) -> bool {
        self.unfinished.is_some()
    }
}

/// Creates the directory of the journal.
pub fn create() -> Result<()> {
    folder::create_dir(RESTORE_DIR, 0o700)
}

/// Records a restore that is about to replace the store. `revision` must exceed that of the old
/// store.
pub fn begin(
    source: &Source,
    request: &RestoreArgs,
    file: Option<&BackupFile>,
    revision: i64,
) -> Result<()> {
    folder::write(RESTORE_REVISION, &format!("{revision}\n"))?;
    folder::write(RESTORE_BACKUP, file.map_or("", |file| &file.name))?;
    folder::write(RESTORE_COMMAND, &(request.command() + if request.yes { " --yes" } else { "" }))?;
    folder::write(RESTORE_UNFINISHED, &label(source, request))
}

/// The scheduled backup that the last restore has chosen.
pub fn restored_file() -> Option<BackupFile> {
    BackupFile::parse(&fs::read_to_string(RESTORE_BACKUP).ok()?, 0)
}

fn label(source: &Source, request: &RestoreArgs) -> String {
    format!("{source}{}", request.selection())
}

/// Removes a salvage that no longer stands for the old store.
pub fn remove_salvage() -> Result<()> {
    folder::remove_unsynced(SALVAGE)?;
    Ok(sync_dir(Path::new(RESTORE_DIR))?)
}
