//! The files that one restore leaves for the next, beside its [`Replacement`] in the journal.
//!
//! | File | Contents | Lifetime |
//! |---|---|---|
//! | `revision` | The revision of the last restored store, in decimal | Until the package is purged |
//! | `salvage.db` | A snapshot of the old store, if that is the state to restore | Until the command has ended |
//! | `files/` | Carried files that were not put back | Until the package is purged |

use std::path::Path;

use bramble_core::backup::{BackupFile, Destination, Source};
use bramble_core::config::lossless;
use bramble_core::pending_file::sync_dir;
use bramble_core::server::DatedRevision;

use super::arguments::RestoreArgs;
use crate::board::machine::folder;
use crate::board::machine::paths::{RESTORE_DIR, RESTORE_REVISION, SALVAGE};
use crate::board::model::journal::{LocalSource, Replacement};
use crate::terminal::Result;

/// The record of the last restore.
pub struct LastRestore {
    /// Its revision, or 0. Clients may have seen it, even if its store is now unreadable and the
    /// clock is wrong.
    pub last: DatedRevision,
    unfinished: Option<Replacement>,
}

impl LastRestore {
    /// Reads the record. A damaged revision counts as none, because the card may be failing.
    pub fn read() -> LastRestore {
        let last = DatedRevision::read(Path::new(RESTORE_REVISION));
        LastRestore { last: last.unwrap_or_default(), unfinished: Replacement::read() }
    }

    /// Whether a store at `revision` is the result of the interrupted restore. After a reboot, it
    /// may hold new writes.
    pub fn has_restored(&self, revision: i64) -> bool {
        self.is_unfinished() && (1..=revision).contains(&self.last.revision)
    }

    /// Whether the interrupted restore had the same `source`, and the same words for the state.
    pub fn resembles(&self, source: &Source, request: &RestoreArgs) -> bool {
        self.unfinished.as_ref().is_some_and(|last| last.label == label(source, request))
    }

    /// The source of the interrupted restore, if `request` repeats its command line and names one.
    /// That name may lead elsewhere by now, as when a disk has got backups in another directory.
    pub fn source_of(&self, request: &RestoreArgs) -> Option<Source> {
        let last = self.unfinished.as_ref()?;
        if request.source.is_empty() || last.arguments.line != request.command() {
            return None;
        }
        let directory = |text| Destination::Directory(lossless::path(text));
        Some(match last.source.as_ref()? {
            LocalSource::Scheduled(dir) => Source::Scheduled(directory(dir)),
            LocalSource::File { dir, name } => Source::File(directory(dir), name.clone()),
            LocalSource::Store(dir) => Source::Store(lossless::path(dir)),
        })
    }

    /// The command that continues the interrupted restore. It asks for confirmation.
    pub fn line(&self) -> Option<&str> {
        Some(&self.unfinished.as_ref()?.arguments.line)
    }

    /// Whether the last restore was interrupted or has failed.
    pub fn is_unfinished(&self) -> bool {
        self.unfinished.is_some()
    }
}

/// Creates the directory of these files.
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
    let replacement = Replacement {
        arguments: request.to_arguments(),
        yes: request.yes,
        label: label(source, request),
        source: to_local(source),
        backup: file.map(|file| file.name.clone()),
    };
    replacement.save()
}

/// The scheduled backup that the interrupted restore has chosen.
pub fn restored_file() -> Option<BackupFile> {
    BackupFile::parse(&Replacement::read()?.backup?, 0)
}

fn label(source: &Source, request: &RestoreArgs) -> String {
    format!("{source}{}", request.selection())
}

fn to_local(source: &Source) -> Option<LocalSource> {
    let encode = |path: &Path| lossless::encode(path.as_os_str().as_encoded_bytes());
    match source {
        Source::Scheduled(Destination::Directory(dir)) => Some(LocalSource::Scheduled(encode(dir))),
        Source::File(Destination::Directory(dir), name) => {
            Some(LocalSource::File { dir: encode(dir), name: name.clone() })
        }
        Source::Store(dir) => Some(LocalSource::Store(encode(dir))),
        Source::Scheduled(Destination::Bucket(_))
        | Source::File(Destination::Bucket(_), _)
        | Source::Stream(_) => None,
    }
}

/// Removes a salvage that no longer stands for the old store.
pub fn remove_salvage() -> Result<()> {
    folder::remove_unsynced(SALVAGE)?;
    Ok(sync_dir(Path::new(RESTORE_DIR))?)
}
