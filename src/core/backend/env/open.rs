//! Creates, opens and reopens the LMDB environment.

use std::fs;
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, RwLock};

use heed::{CommitOrAbort, Env, EnvFlags, EnvOpenOptions, WithoutTls};

use super::error::{fault, is_broken};
use super::files::{
    initial_temp_path, lock_path, make_durable, remove_if_exists, remove_temporary_files,
    unique_sibling,
};
use super::{Backend, Generation, Lmdb, MAP_UNIT, MAX_32_BIT_MAP_BYTES, Options};
use crate::backend::head::Head;
use crate::backend::ledger::PageLedger;
use crate::backend::meta::extend_to_mapped_length;
use crate::backend::sigbus;
use crate::error::{Fault, IoContext as _};
use crate::host::check_claim;

/// Size of LMDB's reader table. A thread holds a reader for one short pass and never across an
/// await, so this covers the executor threads, the event loop, the checkpoint thread and the
/// blocking pool's 500 threads.
const MAX_READERS: u32 = 1000;
/// Size of the lock file: one cache line per reader, plus a header (lmdb.h). LMDB accepts a longer
/// file.
pub(super) const LOCK_FILE_BYTES: u64 = (MAX_READERS as u64 + 24) * 64;

impl Backend {
    /// Opens the file at `path`, creating it if it is missing. The caller must hold the data
    /// directory's lock.
    ///
    /// # Errors
    /// Fails if the file is not a Bramble checkpoint, is corrupt or truncated, or cannot be mapped.
    pub fn open(path: &Path, options: Options) -> Result<Backend, Fault> {
        remove_temporary_files(path)?;
        if !has_content(path)? {
            create_empty(path)?;
        }
        if !options.no_fsync {
            make_durable(path)?;
        }
        let ledger = Arc::new(PageLedger::open(path, path, Head::read(path).as_ref())?);
        extend_to_mapped_length(path)?;
        let generation = Generation { lmdb: Lmdb::open(path, options)?, ledger };
        sigbus::register(path);
        let backend = Backend {
            path: path.to_owned(),
            staging_path: Mutex::new(None),
            options,
            current: RwLock::new(Some(Arc::new(generation))),
            writer: Mutex::new(()),
            keeps_head: !options.no_fsync,
        };
        // A process that died during a read leaves its slot in an on-disk lock file, where it would
        // pin old pages.
        let generation = backend.generation()?;
        generation
            .env()
            .clear_stale_readers()
            .map_err(|e| backend.fault("check the readers of", &e))?;
        Ok(backend)
    }

    /// Reopens the environment after a `Full` error, if that can help.
    ///
    /// LMDB refuses all transactions once a meta page write has failed (mdb.c, `MDB_FATAL_ERROR`),
    /// even for lack of space. It restores the old meta page, so reopening finds the last committed
    /// batch. Reopening may also obtain a larger map than before, if the file that a snapshot
    /// replaced was still mapped then.
    pub(super) fn reopen_after_full(&self) -> Result<(), Fault> {
        let needs_reopen = {
            let generation = self.generation()?;
            let env = generation.env();
            is_broken(&env.read_txn())
                || (env.info().map_size as u64) < map_bytes(self.options.map_bytes)
        };
        if !needs_reopen {
            return Ok(());
        }
        let ledger = self.ledger()?;
        let current_path = self.current_path();
        // Use a unique name, as in `swap_in`. Without hard links, fall back to the file's own path.
        let name = unique_sibling(&self.path, "compact");
        let linked = fs::hard_link(&current_path, &name).is_ok();
        let opened = self.reopen(if linked { &name } else { &current_path }, ledger, || Ok(()));
        // Best effort: the next startup also removes it.
        let _ = fs::remove_file(&name);
        if opened.is_ok() && current_path == self.path {
            sigbus::register(&current_path);
        }
        opened
    }

    /// Closes the file, runs `between`, and opens the file at `next`, which `ledger` describes.
    /// Readers wait meanwhile.
    pub(super) fn reopen(
        &self,
        next: &Path,
        ledger: Arc<PageLedger>,
        between: impl FnOnce() -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        let mut current = self.current.write().expect("a reader panicked");
        // The lock prevents new references, and LMDB closes the file when the last existing one is
        // dropped.
        let Some(old) = current.take() else { return Err(self.not_open()) };
        let closing = old.env().clone().prepare_for_closing();
        drop(old);
        if self.current_path() == self.path {
            sigbus::unregister();
        }
        closing.wait();
        between()?;
        ledger.check_meta()?;
        *current = Some(Arc::new(Generation { lmdb: Lmdb::open(next, self.options)?, ledger }));
        Ok(())
    }
}

impl Lmdb {
    pub(super) fn open(path: &Path, options: Options) -> Result<Lmdb, Fault> {
        check_claim(path).at("open", path)?;
        let env = open_env(path, options)?;
        Lmdb::try_new(env, |env| {
            let txn = env.write_txn()?;
            let tree = env.create_databases_and_commit(txn, |opener, txn| {
                let options = opener.database_options().types().key_comparator();
                options.create(txn).map(CommitOrAbort::<_, ()>::Commit)
            })?;
            Ok(tree.unwrap_commit())
        })
        .map_err(|e: heed::Error| fault(path, "open", &e))
    }
}

/// Creates an empty checkpoint under a temporary name and renames it, so that a crash never leaves
/// a partial file at `path`.
fn create_empty(path: &Path) -> Result<(), Fault> {
    let temporary = initial_temp_path(path);
    let closing = {
        let lmdb = Lmdb::open(&temporary, Options { map_bytes: 16 * MAP_UNIT, no_fsync: true })?;
        lmdb.borrow_owner().clone().prepare_for_closing()
    };
    closing.wait();
    fs::File::open(&temporary).and_then(|file| file.sync_all()).at("sync", &temporary)?;
    fs::rename(&temporary, path).at("rename", &temporary)?;
    let lock = lock_path(&temporary);
    remove_if_exists(&lock).at("remove", &lock)
}

/// Whether the file exists and has a nonzero byte. A power cut during the first startup may leave
/// it empty or zeroed. It is then treated as new, and WAL recovery verifies that no checkpoint was
/// lost.
pub(super) fn has_content(path: &Path) -> Result<bool, Fault> {
    let mut file = match fs::File::open(path) {
        Ok(file) => file,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(e) => return Err(Fault::unreadable(path, &e)),
    };
    let mut chunk = vec![0; 64 << 10];
    loop {
        match file.read(&mut chunk) {
            Ok(0) => return Ok(false),
            Ok(read) if chunk[..read].iter().any(|byte| *byte != 0) => return Ok(true),
            Ok(_) => {}
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) => return Err(Fault::unreadable(path, &e)),
        }
    }
}

/// Preallocates LMDB's lock file. LMDB maps it, and touching an unallocated page on a full disk
/// would raise SIGBUS.
pub(super) fn allocate_lock_file(path: &Path) -> Result<(), Fault> {
    let lock = lock_path(path);
    let file =
        fs::OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(&lock);
    let file = file.at("open", &lock)?;
    let len = file.metadata().at("stat", &lock)?.len();
    if len < LOCK_FILE_BYTES {
        file.write_all_at(&vec![0; LOCK_FILE_BYTES as usize], 0).at("write", &lock)?;
    }
    Ok(())
}

/// Opens the LMDB environment at `path`, with a smaller map if address space is short.
fn open_env(path: &Path, options: Options) -> Result<Env<WithoutTls>, Fault> {
    let link = MemoryLock::link(path);
    if link.is_none() {
        allocate_lock_file(path)?;
    }
    let file_bytes = fs::metadata(path).map_or(0, |file| file.len());
    let mut map_bytes =
        usize::try_from(map_bytes(options.map_bytes.max(file_bytes + file_bytes / 2)))
            .unwrap_or(MAX_32_BIT_MAP_BYTES as usize);
    loop {
        let mut builder = EnvOpenOptions::new().read_txn_without_tls();
        builder.map_size(map_bytes).max_readers(MAX_READERS).max_dbs(0);
        let mut flags = EnvFlags::NO_SUB_DIR | EnvFlags::NO_READ_AHEAD;
        if options.no_fsync {
            flags |= EnvFlags::NO_SYNC;
        }
        // SAFETY: none of the flags affects memory safety: the map stays read-only (no WRITE_MAP)
        // and LMDB's locks stay on (no NO_LOCK). NO_SYNC only gives up durability.
        unsafe { builder.flags(flags) };
        // SAFETY: the map is sound while nothing else modifies the file. The process holds the data
        // directory's lock, the file is private to its owner (0600 in a 0700 directory), and only
        // this module opens it, once at a time.
        match unsafe { builder.open(path) } {
            Ok(env) => return Ok(env),
            // Small 32-bit boards may lack that much contiguous address space, so try half.
            Err(heed::Error::Io(e))
                if e.raw_os_error() == Some(rustix::io::Errno::NOMEM.raw_os_error())
                    && map_bytes > 64 << 20 =>
            {
                map_bytes = (map_bytes / 2).next_multiple_of(MAP_UNIT as usize);
            }
            Err(error) => return Err(fault(path, "open", &error)),
        }
    }
}

/// An in-memory lock file for LMDB, symlinked at the path where LMDB expects it until the
/// environment is open.
///
/// Every read transaction writes to the mapped lock file. On disk, the kernel write-protects the
/// page after each writeback, and the next page fault waits for the file system's journal, so a
/// stalled disk would stall reads. No other process needs the file, because the data directory is
/// locked.
struct MemoryLock {
    link: PathBuf,
    _memory: rustix::fd::OwnedFd,
}

impl MemoryLock {
    /// Creates the memory file and the link. Returns `None` without `memfd_create` or `/proc`; LMDB
    /// then uses a regular file.
    fn link(path: &Path) -> Option<MemoryLock> {
        let link = lock_path(path);
        let memory =
            rustix::fs::memfd_create("bramble-readers", rustix::fs::MemfdFlags::CLOEXEC).ok()?;
        let name = format!("/proc/self/fd/{}", rustix::fd::AsRawFd::as_raw_fd(&memory));
        fs::metadata(&name).ok()?;
        // A crash or an earlier on-disk lock file may occupy the path.
        remove_if_exists(&link).ok()?;
        std::os::unix::fs::symlink(name, &link).ok()?;
        Some(MemoryLock { link, _memory: memory })
    }
}

impl Drop for MemoryLock {
    fn drop(&mut self) {
        if let Err(error) = remove_if_exists(&self.link) {
            log::debug!(path:% = self.link.display(), error:% = error; "cannot remove the link to LMDB's lock file");
        }
    }
}

/// Limits a requested map size to the address space, and rounds it up to [`MAP_UNIT`].
fn map_bytes(requested: u64) -> u64 {
    let limit = if cfg!(target_pointer_width = "32") { MAX_32_BIT_MAP_BYTES } else { 1 << 46 };
    requested.min(limit).next_multiple_of(MAP_UNIT)
}
