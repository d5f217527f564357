//! Creates, locks and syncs the directories of a starting member.
//!
//! The log line `write path` names the file systems of the WAL and the checkpoint. Its `wal-io` is
//! `direct` if a small write costs one sector (ext4 on Linux 6.1 or later), and `buffered` if it
//! costs a page. If `copy-on-write` is true, every overwrite needs a free block. If there is no
//! space to rewrite a file without copy-on-write, the server warns, starts, and tries again at the
//! next start.

use std::fs;
use std::io::{self, Read};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::thread;
use std::time::Duration;

use rustix::fs::{FlockOperation, flock};

use super::bootstrap::{FirstStart, Origin};
use crate::data_dir::{DataDir, Marker};
use crate::error::{Fault, IoContext as _};
use crate::host::{Disk, Host, OsDisk, WritePath, disable_copy_on_write};
use crate::server::progress;
use crate::server::storage::{WAL_NUMBERS, has_wal, wal_dir};
use crate::wal::Wal;

/// How long startup waits for an exiting process to release the data directory.
const LOCK_WAIT: Duration = Duration::from_secs(10);

impl DataDir {
    /// Fails if a separate `--wal-dir` has outlived its data directory. Its entries would otherwise
    /// be replayed as this member's.
    pub(super) fn check_wal_is_empty(&self, host: &Host) -> Result<(), Fault> {
        if has_wal(host, &self.wal)? {
            return Err(Fault::new(format!(
                "{} holds the WAL of another store, but {} is new: restore the data directory, or empty the WAL \
                 directory too to start with an empty store",
                self.wal.display(),
                self.root.display()
            )));
        }
        Ok(())
    }

    /// The identity and initial members of an empty store. Fails if the directory is marked as
    /// restored, because the operator then expects data.
    pub(super) fn origin<'f>(&self, first: &'f FirstStart<'_>) -> Result<&'f Origin, Fault> {
        if self.has(Marker::Restored) {
            return Err(Fault::new(format!(
                "{} is marked as restored but holds no data: copy the backup into it, or delete {} to start with an empty store",
                self.root.display(),
                self.marker(Marker::Restored).display()
            )));
        }
        first.origin()
    }

    /// Syncs a restored directory. Its files may still be in the page cache, and the writes about
    /// to be acknowledged depend on all of them.
    pub(super) fn sync_restored(&self) -> Result<(), Fault> {
        for dir in [&self.root, &self.wal] {
            let synced = fs::File::open(dir).and_then(|dir| Ok(rustix::fs::syncfs(dir)?));
            synced.at("sync", dir)?;
        }
        Ok(())
    }

    /// Locks the data directory, and the WAL directory if it is separate. The kernel releases the
    /// locks when the process exits for any reason.
    pub(super) fn acquire_locks(&self, wal_is_separate: bool) -> Result<Vec<fs::File>, Fault> {
        let path = self.lock();
        let file = fs::OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(&path);
        let file = lock(file.at("open", &path)?, &path, "data")?;
        // The pid is only for another process's error message. A full disk must not prevent
        // startup, because only a running server can free space.
        if let Err(error) = write_pid(&file) {
            log::warn!(path:% = path.display(), error:% = error; "cannot write the process id to the lock file");
        }
        let mut locks = vec![file];
        if wal_is_separate {
            let dir = fs::File::open(&self.wal).at("open", &self.wal)?;
            locks.push(lock(dir, &self.wal, "WAL")?);
        }
        Ok(locks)
    }

    /// Fails if the device rejects a write to the `lock` file. The member would otherwise start,
    /// and exit at its first entry.
    pub(super) fn check_is_writable(&self, lock: &fs::File) -> Result<(), Fault> {
        match write_pid(lock)
            .and_then(|()| lock.sync_data())
            .map_err(|error| Fault::io("write", &self.lock(), &error))
        {
            Err(fault) if fault.is_from_disk() => Err(fault),
            _ => Ok(()),
        }
    }

    /// Creates any missing directories.
    pub(super) fn create(&self, disk: &dyn Disk) -> Result<(), Fault> {
        for dir in [&self.root, &self.snap] {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).at("create", dir)?;
        }
        disk.create_dir(&self.wal).at("create", &self.wal)?;
        let mode = fs::metadata(&self.root).at("stat", &self.root)?.permissions().mode();
        if mode & 0o077 != 0 {
            let path = self.root.display();
            let mode = format!("{:o}", mode & 0o777);
            log::warn!(path:% = path, mode:% = mode; "other users can access the data directory: it should be 0700");
        }
        Ok(())
    }

    /// On btrfs, makes the WAL and the checkpoint overwrite their blocks in place. Call it under
    /// the lock, before they are opened. The server also runs with copy-on-write, so a failed
    /// rewrite is only logged.
    pub(super) fn disable_copy_on_write(&self) -> Result<(), Fault> {
        let wals = WAL_NUMBERS.map(|number| wal_dir(&self.wal, number));
        for dir in wals.iter().chain([&self.snap]) {
            match disable_copy_on_write(dir, is_store_file) {
                Ok(false) => continue,
                Ok(true) => {}
                Err(error) => log::warn!(
                    path:% = dir.display(), error:% = error;
                    "cannot turn off copy-on-write, so a full disk may block deletes and compaction; the next start tries again"
                ),
            }
            // A power cut must not bring back a replaced file, which would lack later writes.
            OsDisk.sync_dir(dir).at("sync", dir)?;
        }
        Ok(())
    }

    /// Logs how writes reach the disk. `wal_number` selects the WAL in use.
    pub(super) fn log_write_path(&self, wal_number: u64) {
        let wal = WritePath::of(&wal_dir(&self.wal, wal_number), is_store_file);
        let checkpoint = WritePath::of(&self.snap, is_store_file);
        log::info!(
            "wal-io" = if wal.is_direct { "direct" } else { "buffered" },
            "wal-file-system" = wal.file_system,
            "checkpoint-file-system" = checkpoint.file_system,
            "copy-on-write" = wal.is_copy_on_write || checkpoint.is_copy_on_write;
            "write path"
        );
    }

    /// Syncs every directory on the paths to the WAL and the checkpoint, which must be durable
    /// before the first write is acknowledged. An interrupted start may have created any of them
    /// without a sync.
    pub(super) fn sync_ancestors(&self, disk: &dyn Disk) -> Result<(), Fault> {
        let mut dirs: Vec<&Path> =
            [&self.snap, &self.wal].into_iter().flat_map(|dir| dir.ancestors()).collect();
        dirs.sort_unstable();
        dirs.dedup();
        for dir in dirs.into_iter().rev() {
            let named = if dir.is_empty() { Path::new(".") } else { dir };
            match disk.sync_dir(named) {
                Ok(()) => {}
                Err(error) if dir.starts_with(&self.root) || dir.starts_with(&self.wal) => {
                    return Err(Fault::io("sync", named, &error));
                }
                // An ancestor may be searchable but not readable. This process then did not create
                // it.
                Err(error) => {
                    log::debug!(path:% = named.display(), error:% = error; "cannot sync directory")
                }
            }
        }
        Ok(())
    }
}

fn write_pid(file: &fs::File) -> io::Result<()> {
    let pid = format!("{}\n", std::process::id());
    file.write_all_at(pid.as_bytes(), 0)?;
    file.set_len(pid.len() as u64)
}

/// Takes an exclusive lock on `file`, which was opened from `path`, waiting up to [`LOCK_WAIT`].
fn lock(mut file: fs::File, path: &Path, kind: &str) -> Result<fs::File, Fault> {
    let step = Duration::from_millis(50);
    let mut waited = Duration::ZERO;
    while let Err(error) = flock(&file, FlockOperation::NonBlockingLockExclusive) {
        if error != rustix::io::Errno::WOULDBLOCK {
            return Err(Fault::io("lock", path, &error.into()));
        }
        if waited == Duration::ZERO {
            log::warn!(path:% = path.display(); "waiting for another process to release the {kind} directory");
            progress::report(&format!(
                "waiting for another process to release the {kind} directory"
            ));
        }
        if waited >= LOCK_WAIT {
            let mut pid = String::new();
            // The pid is only for the message. Reading fails if `file` is a directory.
            let _ = file.read_to_string(&mut pid);
            let holder = if pid.trim().is_empty() {
                "another process".to_owned()
            } else {
                format!("process {}", pid.trim())
            };
            return Err(Fault::new(format!(
                "the {kind} directory is in use by {holder}: {} is locked. Stop it first",
                path.display()
            )));
        }
        thread::sleep(step);
        waited += step;
    }
    Ok(file)
}

/// Whether a file name is that of the checkpoint, the copy of its head, a WAL segment or a spare
/// segment.
fn is_store_file(name: &str) -> bool {
    matches!(name, "db" | "db.head") || Wal::is_overwritten_name(name)
}
