//! A log file that is rotated by size, as etcd's `--enable-log-rotation` does.
//!
//! A thread that logs only appends to the open file. The `log-rotation` thread renames the file,
//! creates its successor, and swaps the two under the lock. A line written in between lands in the
//! renamed file, so none is lost or reordered. That thread also deletes and compresses backups.
//!
//! The crates file-rotate and logroller both add chrono, and neither has etcd's backup names.
//! file-rotate also compresses on the thread that logs.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::{mem, thread};

use super::backups::{Backups, create_like};
use crate::config::LogRotation;
use crate::host;

/// Rotation starts this many bytes below the size limit, so that the lines written meanwhile fit.
const HEADROOM: u64 = 16 << 10;
/// After a failed rotation, the file grows by this many bytes before the next attempt.
const RETRY_BYTES: u64 = 1 << 20;
/// Stack of the rotation thread, in bytes. The compressor builds its tables on the stack.
const STACK_SIZE: usize = 1 << 20;

/// A log file with a size limit.
pub(super) struct RotatingFile {
    path: PathBuf,
    backups: Backups,
    /// The size at which a new file is rotated.
    threshold: u64,
    current: Mutex<Current>,
    /// Signalled when `current` has no room left.
    full: Condvar,
}

struct Current {
    file: File,
    /// The number of bytes until the next rotation.
    room: u64,
}

impl RotatingFile {
    /// Whether `path` can be renamed without harm: it is missing or a regular file, and not an
    /// alias of a file descriptor.
    pub(super) fn is_suitable(path: &Path) -> bool {
        let is_descriptor = ["/dev/stdout", "/dev/stderr", "/dev/fd", "/proc"]
            .iter()
            .any(|prefix| path.starts_with(prefix));
        !is_descriptor && fs::metadata(path).ok().is_none_or(|metadata| metadata.is_file())
    }

    /// Opens the file, creating it and its directory if necessary, and rotates it if it is full.
    pub(super) fn open(path: &Path, settings: &LogRotation) -> io::Result<RotatingFile> {
        let backups = Backups::new(path, settings);
        DirBuilder::new().recursive(true).mode(0o755).create(backups.dir())?;
        let file = OpenOptions::new().create(true).append(true).mode(0o600).open(path)?;
        let threshold = settings.max_bytes.saturating_sub(HEADROOM).max(1);
        let current =
            Mutex::new(Current { room: threshold.saturating_sub(file.metadata()?.len()), file });
        let rotating = RotatingFile {
            path: path.to_owned(),
            backups,
            threshold,
            current,
            full: Condvar::new(),
        };
        if rotating.current().room == 0 {
            // After a failure, the rotation thread tries again and logs the error.
            _ = rotating.rotate();
        }
        Ok(rotating)
    }

    /// Starts the thread that rotates the file and maintains its backups.
    pub(super) fn start(self: Arc<Self>) -> io::Result<()> {
        let run = move || {
            loop {
                self.maintain();
                drop(self.full.wait_while(self.current(), |current| current.room > 0));
            }
        };
        thread::Builder::new()
            .name("log-rotation".into())
            .stack_size(STACK_SIZE)
            .spawn(run)
            .map(drop)
    }

    /// Appends a line. It never waits for a rotation.
    pub(super) fn write(&self, line: &[u8]) -> io::Result<()> {
        let mut current = self.current();
        current.file.write_all(line)?;
        current.room = current.room.saturating_sub(line.len() as u64);
        if current.room == 0 {
            self.full.notify_one();
        }
        Ok(())
    }

    fn current(&self) -> MutexGuard<'_, Current> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Rotates the file if it is full, and then deletes and compresses backups. Compression is
    /// slow, so the file may be rotated again meanwhile.
    pub(super) fn maintain(&self) {
        self.rotate_if_full();
        loop {
            let mut has_rotated = false;
            if let Err(fault) = self
                .backups
                .clean_up(host::system_time(), &mut || has_rotated |= self.rotate_if_full())
            {
                log::warn!(error:% = fault; "cannot clean up rotated log files");
            }
            if !has_rotated {
                return;
            }
        }
    }

    /// Returns whether the file was rotated.
    fn rotate_if_full(&self) -> bool {
        if self.current().room > 0 {
            return false;
        }
        let Err(error) = self.rotate() else { return true };
        self.current().room = RETRY_BYTES;
        log::warn!(
            path:% = self.path.display(), error:% = error;
            "cannot rotate the log file, so it keeps growing: check that its directory is writable"
        );
        false
    }

    fn rotate(&self) -> io::Result<()> {
        let backup = self.backups.unused_path(host::system_time());
        let metadata = self.current().file.metadata()?;
        match fs::rename(&self.path, &backup) {
            // Another program has moved or deleted the file.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            renamed => renamed?,
        }
        // The open file must not keep a backup's name, under which it would be compressed and
        // deleted.
        let file = create_like(&self.path, &metadata)
            .inspect_err(|_| _ = fs::rename(&backup, &self.path))?;
        let previous = mem::replace(&mut *self.current(), Current { file, room: self.threshold });
        // Closing a file can block, so it happens after the lock is released.
        drop(previous);
        Ok(())
    }
}
