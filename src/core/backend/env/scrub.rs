//! The scrub: verifies the checkpoint as the device holds it, while the member runs.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

use super::Backend;
use crate::error::Fault;

impl Backend {
    /// Checks that the device holds the meta pages and every page of the last commit as they were
    /// verified when they were loaded or written, which covers structure, row checksums and digest.
    ///
    /// It writes nothing, holds no lock while it reads, and leaves the page cache alone. After each
    /// read of at most 256 KiB it calls `pace` with the bytes read, and stops if that returns
    /// false. After a defragmentation it starts again, and it stops if a snapshot has replaced the
    /// file.
    ///
    /// # Errors
    /// A corruption fault if a page differs or is unreadable, or if the file was deleted.
    pub(crate) fn scrub(&self, pace: &mut dyn FnMut(usize) -> bool) -> Result<(), Fault> {
        self.verify()?;
        loop {
            let ledger = self.ledger()?;
            let path = self.current_path();
            let is_current = || self.ledger().is_ok_and(|current| Arc::ptr_eq(&current, &ledger));
            let is_replaced = || ledger.file().metadata().is_ok_and(|file| file.nlink() == 0);
            if is_replaced()
                && self.path.metadata().is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
            {
                return Err(Fault::corrupt(format!(
                    "{} was deleted while in use",
                    self.path.display()
                )));
            }
            let mut is_stopped = false;
            let compared = ledger.compare_device(&path, &mut |bytes| {
                is_stopped = !pace(bytes);
                !is_stopped && is_current() && !is_replaced()
            });
            if is_stopped || is_current() {
                return if is_replaced() { Ok(()) } else { compared };
            }
        }
    }
}
