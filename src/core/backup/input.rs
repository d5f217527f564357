//! Opens anything that can stand for a snapshot: a backup file, a stream, a stopped member's
//! directory or a copy of its checkpoint.

use std::fs::File;
use std::io::{self, IsTerminal, Read, Seek, Write};
use std::path::Path;

use super::attachments::Attachments;
pub use super::open_error::OpenError;
use super::target::STANDARD_STREAM;
use super::unpack::{self, Payload, SQLITE_MAGIC, Unpacked, Unpacker};
pub use super::unpack::{HashCheck, ReadOptions};
use super::{Progress, checksum, export, schema};
use crate::bbolt::Database;
use crate::error::{Fault, FaultKind};
use crate::escape::shell_word;
use crate::server::StateView;
use crate::server::offline::{
    Completeness, StoppedMember, check_stopped, member_of_checkpoint, read_checkpoint,
};

const INCOMPLETE: &str = "it is the checkpoint of a member that was running or had not shut down cleanly, so it lacks up to the \
                          last hour of writes";
const UNRECORDED: &str = "this is a member's checkpoint without its WAL. Unless the member had been stopped cleanly, it lacks up \
                          to the last hour of writes";
/// Such a release leaves the record of an earlier shutdown in place until its first checkpoint.
const UNLESS_ROLLED_BACK: &str = "this is a member's checkpoint without its WAL. It records a clean shutdown, and has every \
                                  write unless a release before 0.11.0 has run on it since";
const PREFER_MEMBER: &str = "If you have the whole `member` directory, name that instead";

/// An open snapshot. It holds only a descriptor, so its source may be renamed.
pub struct Backup {
    pub(crate) database: Database,
    pub attachments: Attachments,
    /// One sentence for each way in which the backup may be incomplete.
    pub warnings: Vec<String>,
    /// Whether damaged or missing files of scheduled backups have left saved data out.
    pub is_partial: bool,
}

impl Backup {
    /// Opens the source at `path`, where `-` is standard input.
    pub fn open(
        path: &Path,
        options: ReadOptions<'_>,
        progress: Progress<'_>,
    ) -> Result<Backup, OpenError> {
        let unavailable = |error: io::Error| OpenError::Unavailable(Fault::new(error.to_string()));
        if path == Path::new(STANDARD_STREAM) {
            return Backup::from_pipe(io::stdin().lock(), options, progress);
        }
        let mut file =
            crate::host::retry_as_owner(path, || File::open(path)).map_err(unavailable)?;
        let metadata = file.metadata().map_err(unavailable)?;
        if metadata.is_dir() {
            return Backup::of_member(path, options.scratch, progress);
        }
        if !metadata.is_file() {
            return Backup::from_pipe(file, options, progress);
        }
        if let Some(member) = member_of_checkpoint(path) {
            check_stopped(&member).map_err(OpenError::Unavailable)?;
        }
        let head = unpack::read_head(&mut file).map_err(unreadable)?;
        if unpack::is_checkpoint(&head) {
            return Backup::of_checkpoint(path, options, progress);
        }
        Ok(Backup::check(
            Unpacker::new(options, progress).file(file, &head)?,
            options.check,
            progress,
        )?)
    }

    /// Reads a backup file from `reader`. An error of the reader itself is
    /// [`OpenError::Unavailable`].
    pub(crate) fn from_reader(
        reader: &mut dyn Read,
        options: ReadOptions<'_>,
        progress: Progress<'_>,
    ) -> Result<Backup, OpenError> {
        let mut watched = WatchedReader { reader, failure: None };
        let unpacked = Unpacker::new(options, progress).stream(&mut watched);
        if let Some(fault) = watched.failure {
            return Err(OpenError::Unavailable(fault));
        }
        Ok(Backup::check(unpacked?, options.check, progress)?)
    }

    fn from_pipe(
        mut pipe: impl Read + IsTerminal,
        options: ReadOptions<'_>,
        progress: Progress<'_>,
    ) -> Result<Backup, OpenError> {
        if pipe.is_terminal() {
            return Err(OpenError::Unavailable(Fault::new(
                "it is a terminal. Name a file, or redirect the input",
            )));
        }
        Backup::from_reader(&mut pipe, options, progress)
    }

    /// Exports `view` to an unnamed file in `scratch`.
    pub(super) fn of_view(
        view: StateView,
        scratch: &Path,
        progress: Progress<'_>,
    ) -> Result<Backup, Fault> {
        let unwritable = |error| Fault::io("write a temporary file in", scratch, &error);
        let mut file = unpack::scratch_file(scratch).map_err(unwritable)?;
        export::write_snapshot(
            view,
            &mut |bytes| file.write_all(bytes).map_err(unwritable),
            progress,
        )?;
        Backup::check(file.into(), HashCheck::Required, progress)
    }

    fn of_member(dir: &Path, scratch: &Path, progress: Progress<'_>) -> Result<Backup, OpenError> {
        let mut member = StoppedMember::open(dir, None, scratch).map_err(OpenError::Unavailable)?;
        let verified = member.verify().map_err(|fault| match fault.is_corruption() {
            true => Fault::new(format!(
                "{}. To save what is readable, run `bramble verify` with --data-dir and --salvage FILE, and any --wal-dir",
                fault.cause()
            )),
            false => fault,
        })?;
        verified.check_has_data()?;
        let backup =
            Backup::of_view(verified.view, scratch, progress).map_err(OpenError::Unavailable)?;
        Ok(Backup { warnings: verified.notes, ..backup })
    }

    fn of_checkpoint(
        path: &Path,
        options: ReadOptions<'_>,
        progress: Progress<'_>,
    ) -> Result<Backup, OpenError> {
        if options.check == HashCheck::Required {
            return Err(OpenError::Unusable(Fault::new(
                "it is a Bramble checkpoint (member/snap/db), which lacks a SHA-256 and the writes in the WAL. Name the `member` \
                 directory if you have it; otherwise run `bramble snapshot restore` with --skip-hash-check",
            )));
        }
        let (view, completeness) =
            read_checkpoint(path).map_err(|fault| Fault::new(fault.cause()))?;
        let warning = match completeness {
            Completeness::Complete => UNLESS_ROLLED_BACK,
            Completeness::Incomplete if options.check == HashCheck::Skip => {
                let file = shell_word(path);
                return Err(OpenError::Unusable(Fault::new(format!(
                    "{INCOMPLETE}. {PREFER_MEMBER}. If the file is all that you have, run `sudo bramble restore {file}`, which \
                     shows its age and asks. Without the package, see \"Copies of the data directory\" in the manual"
                ))));
            }
            Completeness::Incomplete => INCOMPLETE,
            Completeness::Unrecorded => UNRECORDED,
        };
        let warnings = vec![format!("{warning}. {PREFER_MEMBER}")];
        let backup =
            Backup::of_view(view, options.scratch, progress).map_err(OpenError::Unavailable)?;
        Ok(Backup { warnings, ..backup })
    }

    fn check(
        Unpacked { mut file, attachments }: Unpacked,
        check: HashCheck,
        progress: Progress<'_>,
    ) -> Result<Backup, Fault> {
        let database = Database::open(file.try_clone().map_err(unreadable)?)?;
        schema::check_buckets(&database)?;
        let length = file.metadata().map_err(unreadable)?.len();
        unpack::check_length(length, database.size())?;
        if check != HashCheck::Skip && checksum::has_trailer(length) {
            file.rewind().map_err(unreadable)?;
            checksum::verify(file, &|done| progress("Verifying", done, length))?;
        } else if check == HashCheck::Required {
            return Err(Fault::of(
                FaultKind::MissingHash,
                "snapshot missing hash but --skip-hash-check=false. The file is truncated, or it was copied from a data \
                 directory of etcd and needs that flag",
            ));
        }
        let warnings = attachments.as_ref().err().map(Fault::to_string).into_iter().collect();
        let attachments = attachments.unwrap_or_default();
        Ok(Backup { database, attachments, warnings, is_partial: false })
    }
}

/// Whether `path` is a regular file that holds a member's checkpoint.
pub fn is_checkpoint_file(path: &Path) -> bool {
    path.is_file() && open_with_head(path).is_ok_and(|(_, head)| unpack::is_checkpoint(&head))
}

/// The contents of a file that a migration reads.
pub enum BackupOrSqlite {
    Backup(Backup),
    /// An SQLite database, in an unnamed file.
    Sqlite(File),
}

impl BackupOrSqlite {
    /// Like [`Backup::open`] for a regular file, whose layers may also hold an SQLite database.
    pub fn open(
        path: &Path,
        options: ReadOptions<'_>,
        progress: Progress<'_>,
    ) -> Result<BackupOrSqlite, OpenError> {
        let (file, head) = open_with_head(path)?;
        if !unpack::has_layers(&head) {
            return Backup::open(path, options, progress).map(BackupOrSqlite::Backup);
        }
        let mut unpacked = Unpacker::new(options, progress)
            .expecting(Payload::SnapshotOrSqlite)
            .file(file, &head)?;
        unpacked.file.rewind().map_err(unreadable)?;
        if unpack::read_head(&mut unpacked.file).map_err(unreadable)?.starts_with(SQLITE_MAGIC) {
            return Ok(BackupOrSqlite::Sqlite(unpacked.file));
        }
        Ok(BackupOrSqlite::Backup(Backup::check(unpacked, options.check, progress)?))
    }
}

/// Opens a regular file with any contents, and removes the layers that it has.
pub fn open_unpacked(
    path: &Path,
    options: ReadOptions<'_>,
    progress: Progress<'_>,
) -> Result<File, OpenError> {
    let (file, head) = open_with_head(path)?;
    Ok(Unpacker::new(options, progress).expecting(Payload::Any).file(file, &head)?.file)
}

fn open_with_head(path: &Path) -> Result<(File, Vec<u8>), OpenError> {
    let mut file = File::open(path).map_err(|error| OpenError::Unavailable(unreadable(error)))?;
    let head = unpack::read_head(&mut file).map_err(unreadable)?;
    Ok((file, head))
}

fn unreadable(error: io::Error) -> Fault {
    Fault::new(error.to_string())
}

/// Records a reader's error, which the decoders above it would report as corruption.
pub struct WatchedReader<'a> {
    pub reader: &'a mut dyn Read,
    pub failure: Option<Fault>,
}

impl Read for WatchedReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.reader.read(buffer).inspect_err(|error| {
            if error.kind() != io::ErrorKind::Interrupted {
                self.failure = Some(Fault::new(error.to_string()));
            }
        })
    }
}
