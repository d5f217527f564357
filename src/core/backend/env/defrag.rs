//! Defragmentation: rewrites the checkpoint file without its free pages.

use std::cell::Cell;
use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::Instant;

use heed::CompactionOption;

use super::Backend;
use super::error::is_resource_denied;
use super::files::{remove_if_exists, sync_parent, unique_sibling};
use crate::backend::ledger::PageLedger;
use crate::backend::{sigbus, throttle};
use crate::error::{Fault, IoContext as _, is_no_space};
use crate::host::{check_claim, free_bytes, inherit_owner};
use crate::metrics;

/// Disk space in bytes that defragmentation must leave free.
const MIN_FREE_BYTES: u64 = 1 << 20;

impl Backend {
    /// Rewrites the file without its free pages. Writes wait throughout; reads wait only while the
    /// files are swapped.
    ///
    /// It reads through the page cache and verifies the new file on the device, so it also repairs
    /// a file that only the device holds corrupt.
    ///
    /// While `has_other_writers` returns true, the rewrite uses at most half of the disk's time. It
    /// gives up with `Interrupted` once `must_cancel` returns true.
    ///
    /// # Errors
    /// The inner error means that disk space, permissions or a process limit prevented the rewrite;
    /// the old file stays in use. A fault means that the old file is corrupt, the disk failed, or
    /// the swap failed.
    pub fn defragment(
        &self,
        has_other_writers: &dyn Fn() -> bool,
        must_cancel: &dyn Fn() -> bool,
    ) -> Result<io::Result<()>, Fault> {
        // A cancelled verification is incomplete, so the cancellation must last.
        let cancelled = Cell::new(false);
        let is_cancelled = || {
            cancelled.set(cancelled.get() || must_cancel());
            cancelled.get()
        };
        let _write_lock = self.writer.lock().expect("a writer panicked");
        if self.staging_path.lock().expect("a writer panicked").is_some() {
            // A staged file was just written, and its final path still belongs to another file.
            return Ok(Ok(()));
        }
        check_claim(&self.path).at("defragment", &self.path)?;
        let _inflight = metrics::DEFRAGS_INFLIGHT.hold();
        let started = Instant::now();
        let copy = unique_sibling(&self.path, "compact");
        let copied = self.verified_copy(&copy, has_other_writers, &is_cancelled);
        if !matches!(copied, Ok(Ok(_))) {
            // Free the partial file's space. Best effort: the next startup also removes it.
            let _ = fs::remove_file(&copy);
        }
        let ledger = match copied? {
            Ok(ledger) => ledger,
            Err(error) => return Ok(Err(error)),
        };
        let old = fs::OpenOptions::new().write(true).open(&self.path);
        self.swap_in(&copy, Arc::new(ledger))?;
        // Keep the old file open across the rename. Otherwise the rename would free all its blocks
        // at once and stall other I/O.
        if let Err(error) =
            old.and_then(|old| throttle::truncate_gradually(&old, has_other_writers))
        {
            log::debug!(error:% = error; "cannot truncate the old checkpoint file gradually");
        }
        metrics::DEFRAG.observe(started.elapsed());
        Ok(Ok(()))
    }

    /// Writes a compacted copy, verifies that the device holds the same entries in it, and returns
    /// its ledger.
    fn verified_copy(
        &self,
        copy: &Path,
        has_other_writers: &dyn Fn() -> bool,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<io::Result<PageLedger>, Fault> {
        let pace = || {
            let mut pace = throttle::pace(has_other_writers);
            move |bytes| pace(bytes) && !is_cancelled()
        };
        let old = self.ledger()?;
        old.verified_digest()?;
        // LMDB's copy trusts every page. These reads also fill the page cache for it.
        old.compare_pages(old.file(), &mut pace())?;
        if is_cancelled() {
            return Ok(Err(io::ErrorKind::Interrupted.into()));
        }
        if let Err(error) = self.copy_to(copy, has_other_writers, is_cancelled)? {
            return Ok(Err(error));
        }
        let verified = match fs::File::open(copy) {
            Ok(file) => old.verify_copy(file),
            Err(error) => return Ok(Err(error)),
        };
        let verified = verified.and_then(|new| new.compare_device(copy, &mut pace()).map(|()| new));
        let describe = |fault: Fault| {
            fault
                .leading_to(format!(
                    "the copy {} fails verification: {}",
                    copy.display(),
                    fault.cause()
                ))
                .into_corruption()
        };
        let new = verified.map_err(describe)?;
        Ok(if is_cancelled() { Err(io::ErrorKind::Interrupted.into()) } else { Ok(new) })
    }

    /// Writes and syncs a compacted copy. Checks the free space first, because filling the disk
    /// would affect other processes too.
    fn copy_to(
        &self,
        copy: &Path,
        has_other_writers: &dyn Fn() -> bool,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<io::Result<()>, Fault> {
        let needed = self.size()?.in_use + MIN_FREE_BYTES;
        if free_bytes(&self.path).is_ok_and(|free| free < needed) {
            let why =
                format!("not enough free disk space: the defragmented file needs {needed} bytes");
            return Ok(Err(io::Error::new(io::ErrorKind::StorageFull, why)));
        }
        let generation = self.generation()?;
        let env = generation.env();
        let copied = thread::scope(|scope| {
            remove_if_exists(copy)?;
            let mut file = fs::OpenOptions::new()
                .read(true)
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(copy)?;
            inherit_owner(&file, &fs::metadata(&self.path)?)?;
            // LMDB copies as fast as it can. The pipe applies backpressure.
            let (pages, sink) = io::pipe()?;
            let into = move || {
                sigbus::in_lmdb(|| {
                    env.copy_to_file(
                        &mut fs::File::from(OwnedFd::from(sink)),
                        CompactionOption::Enabled,
                    )
                })
            };
            let copier = thread::Builder::new().name("copy".into()).spawn_scoped(scope, into)?;
            // Report a write error from this side: LMDB would only see a broken pipe.
            throttle::write(pages, &mut file, has_other_writers, is_cancelled)?;
            copier.join().expect("panics abort the process")?;
            Ok(file.sync_all()?)
        });
        match copied {
            Ok(()) => Ok(Ok(())),
            Err(heed::Error::Io(error))
                if is_no_space(&error)
                    || is_resource_denied(&error)
                    || error.kind() == io::ErrorKind::Interrupted =>
            {
                Ok(Err(error))
            }
            // Any other I/O error is fatal. It concerns the new file, because the old one is read
            // through its map.
            Err(heed::Error::Io(error)) => Err(Fault::io("write", copy, &error)),
            Err(error) => Err(self.fault("copy", &error)),
        }
    }

    /// Replaces the file with `copy`, blocking readers while it reopens. On failure, the path holds
    /// one of the two files, with the same rows.
    pub(super) fn swap_in(&self, copy: &Path, ledger: Arc<PageLedger>) -> Result<(), Fault> {
        let path = &self.path;
        check_claim(path).at("replace", path)?;
        // LMDB would create an empty file if `copy` were missing.
        self.reopen(copy, ledger, || fs::metadata(copy).map(drop).at("open", copy))?;
        // The file is opened under its unique name and renamed afterwards. heed refuses to open one
        // path twice, and a reader may still hold the file that was at the final path before a
        // snapshot replaced it.
        fs::rename(copy, path).at("rename onto", path)?;
        sync_parent(path)?;
        sigbus::register(path);
        self.save_head()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::{Options, Table};

    #[test]
    fn cancellation_at_any_step_keeps_the_old_file() {
        let dir = tempfile::tempdir().unwrap();
        let backend =
            Backend::open(&dir.path().join("db"), Options { map_bytes: 64 << 20, no_fsync: true })
                .unwrap();
        backend
            .write(|writer| {
                (0..20_u8).try_for_each(|n| writer.put(Table::Row, &[n], &[n; 100_000]))
            })
            .unwrap();
        backend.write(|writer| (0..10).try_for_each(|n| writer.delete(Table::Row, &[n]))).unwrap();
        let state = || (backend.size().unwrap().file, fs::read_dir(dir.path()).unwrap().count());
        let before = state();
        let completes = |step: u32| {
            assert_eq!(state(), before);
            let calls = Cell::new(0);
            let result =
                backend.defragment(&|| false, &|| calls.replace(calls.get() + 1) == step).unwrap();
            assert_eq!(result.is_ok(), calls.get() <= step);
            result.is_ok()
        };
        assert!((0..).position(completes).unwrap() > 3);
        assert!(state().0 < before.0);
    }

    #[test]
    fn cancelled_comparison_starts_no_copy() {
        let dir = tempfile::tempdir().unwrap();
        let backend =
            Backend::open(&dir.path().join("db"), Options { map_bytes: 64 << 20, no_fsync: true })
                .unwrap();
        backend.write(|writer| writer.put(Table::Row, b"a", b"1")).unwrap();
        let copy = dir.path().join("copy");
        let copied = backend.verified_copy(&copy, &|| false, &|| true).unwrap();
        assert!(copied.is_err_and(|error| error.kind() == io::ErrorKind::Interrupted));
        assert!(!copy.exists());
    }
}
