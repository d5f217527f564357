//! The LMDB environment behind a [`Backend`]. Each submodule adds one group of operations.

mod defrag;
mod error;
mod files;
mod offline;
mod open;
mod reader;
mod replace;
mod scrub;
#[cfg(test)]
mod tests;
mod writer;

use std::path::PathBuf;
use std::sync::{Arc, Mutex, RwLock};

use heed::types::Bytes as Raw;
use heed::{Database, Env, WithoutTls};
use self_cell::self_cell;

use super::ledger::PageLedger;
use super::table::KeyOrder;
use crate::error::Fault;
use crate::host::disk_reads::ReadGuard;

pub use error::WriteError;
pub use reader::Reader;
pub use writer::Writer;

/// Granularity of the map size. LMDB needs a multiple of the page size (lmdb.h), and 64 KiB is one
/// on every supported kernel.
const MAP_UNIT: u64 = 64 << 10;
/// The largest map on a 32-bit system, in bytes.
pub(crate) const MAX_32_BIT_MAP_BYTES: u64 = 1 << 30;

type Tree<'e> = Database<'e, Raw, Raw, KeyOrder>;

self_cell!(
    /// An open LMDB environment and its database handle.
    struct Lmdb {
        owner: Env<WithoutTls>,
        #[covariant]
        dependent: Tree,
    }
);

/// One opening of the file. Reopening it, as defragmentation does, starts a new generation.
struct Generation {
    lmdb: Lmdb,
    ledger: Arc<PageLedger>,
}

impl Generation {
    fn env(&self) -> &Env<WithoutTls> {
        self.lmdb.borrow_owner()
    }

    fn tree(&self) -> &Tree<'_> {
        self.lmdb.borrow_dependent()
    }
}

/// Options for opening the checkpoint file.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Address space to map, in bytes. The file cannot grow beyond it.
    ///
    /// It is raised to 1.5 times the file's size if that is more, because deletions also need
    /// pages. It is rounded up to 64 KiB, and limited to 1 GiB on 32-bit targets.
    pub map_bytes: u64,
    /// Skips syncs (`--unsafe-no-fsync`).
    pub no_fsync: bool,
}

/// An open checkpoint file.
pub struct Backend {
    /// The file's final path.
    path: PathBuf,
    /// The file's path until it is installed. See [`Backend::create_staged`].
    staging_path: Mutex<Option<PathBuf>>,
    options: Options,
    /// `None` if reopening the file failed. The process is then exiting.
    current: RwLock<Option<Arc<Generation>>>,
    /// Serializes write transactions, and excludes them during defragmentation and loading.
    writer: Mutex<()>,
    /// Whether this process maintains the copy of the file's head, once the file is installed.
    keeps_head: bool,
}

/// The checkpoint's size in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    /// The length of the file.
    pub file: u64,
    /// The total size of the pages that hold data.
    pub in_use: u64,
}

impl Backend {
    /// Returns the current size of the file.
    ///
    /// # Errors
    /// Fails if the file could not be reopened earlier.
    pub fn size(&self) -> Result<Size, Fault> {
        let _reading = ReadGuard::begin();
        let generation = self.generation()?;
        let env = generation.env();
        let stat = env.unnamed_database_stat();
        // heed needs a new file descriptor for this, and may not get one. The file ends at its last
        // page unless a commit failed.
        let file = env.real_disk_size().unwrap_or_else(|_| {
            (env.info().last_page_number as u64 + 1) * u64::from(stat.page_size)
        });
        let pages = 2 + stat.branch_pages + stat.leaf_pages + stat.overflow_pages;
        let in_use = (pages as u64).saturating_mul(u64::from(stat.page_size));
        Ok(Size { file, in_use: in_use.min(file) })
    }

    /// Returns the size in bytes that the file can grow to. It is less than requested if address
    /// space was short.
    ///
    /// # Errors
    /// Fails if the file could not be reopened earlier.
    pub(crate) fn map_bytes(&self) -> Result<u64, Fault> {
        Ok(self.generation()?.env().info().map_size as u64)
    }

    /// The file's current path: the staging path, or else the final one.
    fn current_path(&self) -> PathBuf {
        self.staging_path
            .lock()
            .expect("a writer panicked")
            .clone()
            .unwrap_or_else(|| self.path.clone())
    }

    fn generation(&self) -> Result<Arc<Generation>, Fault> {
        self.current
            .read()
            .expect("a defragmentation panicked")
            .clone()
            .ok_or_else(|| self.not_open())
    }

    /// The ledger of the current file. Holding it does not delay a reopening.
    fn ledger(&self) -> Result<Arc<PageLedger>, Fault> {
        Ok(self.generation()?.ledger.clone())
    }

    /// Updates the copy of the file's head. The caller holds the write lock.
    fn save_head(&self) -> Result<(), Fault> {
        if self.keeps_head && self.staging_path.lock().expect("a writer panicked").is_none() {
            self.ledger()?.head()?.inspect(|head| head.save(&self.path));
        }
        Ok(())
    }

    fn not_open(&self) -> Fault {
        Fault::new(format!(
            "cannot use the checkpoint {}: reopening it failed earlier",
            self.path.display()
        ))
    }
}
