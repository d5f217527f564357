//! Builds a new checkpoint file next to the current one, and installs it atomically. Snapshot
//! installation and restore use this.

use std::fs;
use std::path::Path;
use std::sync::{Arc, Mutex, RwLock};

use super::files::{lock_path, remove_if_exists, sync_parent, unique_sibling};
use super::{Backend, Generation, Lmdb, Options, WriteError};
use crate::backend::head::Head;
use crate::backend::ledger::PageLedger;
use crate::backend::sigbus;
use crate::error::{Fault, IoContext as _};

impl Backend {
    /// Creates an empty, staged file that can later replace the one at `path`, which stays in use
    /// until then. Writes to it are not durable before [`Backend::sync`], and are read back
    /// by [`Backend::load`] or [`Backend::verify`].
    ///
    /// # Errors
    /// Returns a fault if the file cannot be created.
    pub(crate) fn create_staged(path: &Path, options: Options) -> Result<Backend, WriteError> {
        let staging_path = unique_sibling(path, "new");
        let lmdb = Lmdb::open(&staging_path, Options { no_fsync: true, ..options })
            .map_err(WriteError::Fault)?;
        let ledger =
            Arc::new(PageLedger::for_building(&staging_path, path).map_err(WriteError::Fault)?);
        Ok(Backend {
            path: path.to_owned(),
            staging_path: Mutex::new(Some(staging_path)),
            options,
            current: RwLock::new(Some(Arc::new(Generation { lmdb, ledger }))),
            writer: Mutex::new(()),
            keeps_head: !options.no_fsync,
        })
    }

    /// Closes a completed staged file, syncs it, and reopens it with its final options.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn sync(&self) -> Result<(), Fault> {
        let current_path = self.current_path();
        let ledger = self.ledger()?;
        self.reopen(&current_path, ledger, || {
            if self.options.no_fsync {
                return Ok(());
            }
            fs::File::open(&current_path).and_then(|file| file.sync_all()).at("sync", &current_path)
        })
    }

    /// Atomically renames a staged file to its final path. Readers of the replaced file are
    /// unaffected.
    ///
    /// # Errors
    /// Fails on an I/O error, or if the file is corrupt. The path then holds one of the two files,
    /// intact.
    pub fn install(&self) -> Result<(), Fault> {
        self.verify()?;
        let Some(staging_path) = self.staging_path.lock().expect("a writer panicked").take() else {
            return Ok(());
        };
        let _write_lock = self.writer.lock().expect("a writer panicked");
        fs::rename(&staging_path, &self.path).at("rename onto", &self.path)?;
        if !self.options.no_fsync {
            sync_parent(&self.path)?;
        }
        sigbus::register(&self.path);
        // In a new data directory, the first start writes the copy.
        if Head::path(&self.path).exists() { self.save_head() } else { Ok(()) }
    }
}

impl Drop for Backend {
    /// Removes a staged file that was never installed.
    fn drop(&mut self) {
        let Some(staging_path) = self.staging_path.get_mut().ok().and_then(Option::take) else {
            return;
        };
        for file in [&staging_path, &lock_path(&staging_path)] {
            if let Err(error) = remove_if_exists(file) {
                log::debug!(path:% = file.display(), error:% = error; "cannot remove a staged file; the next startup will");
            }
        }
    }
}
