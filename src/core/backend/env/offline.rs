//! Opens checkpoint files while no server is running.

use std::path::Path;
use std::sync::{Arc, Mutex, RwLock};

use heed::{CommitOrAbort, EnvFlags, EnvOpenOptions};

use super::error::fault;
use super::files::remove_temporary_files;
use super::open::has_content;
use super::{Backend, Generation, Lmdb, MAP_UNIT, Options, WriteError};
use crate::backend::head::Head;
use crate::backend::ledger::PageLedger;
use crate::backend::sigbus;
use crate::error::Fault;

impl Backend {
    /// Opens the file without changing anything in its directory, so this works on a read-only file
    /// system. Returns `None` if the file is missing or blank. The caller holds the data
    /// directory's lock.
    pub(crate) fn open_read_only(path: &Path) -> Result<Option<Backend>, Fault> {
        if !has_content(path)? {
            return Ok(None);
        }
        let ledger = Arc::new(PageLedger::open(path, path, Head::read(path).as_ref())?);
        let mut builder = EnvOpenOptions::new().read_txn_without_tls();
        // LMDB raises the map size to that of the committed pages.
        builder.map_size(MAP_UNIT as usize);
        // SAFETY: NO_LOCK is sound without a concurrent writer. READ_ONLY rules one out in this
        // process, and the data directory's lock does in others.
        unsafe { builder.flags(EnvFlags::NO_SUB_DIR | EnvFlags::READ_ONLY | EnvFlags::NO_LOCK) };
        // SAFETY: the same lock keeps the file unchanged while it is mapped.
        let env = unsafe { builder.open(path) }.map_err(|error| fault(path, "open", &error))?;
        let lmdb = Lmdb::try_new(env, |env| {
            let tree = env.open_databases_and_commit(env.read_txn()?, |opener, txn| {
                let options = opener.database_options().types().key_comparator();
                let tree = options.open(txn)?.expect("the unnamed database always exists");
                Ok::<_, heed::Error>(CommitOrAbort::<_, ()>::Commit(tree))
            })?;
            Ok(tree.unwrap_commit())
        });
        let lmdb = lmdb.map_err(|error: heed::Error| fault(path, "open", &error))?;
        sigbus::register(path);
        Ok(Some(Backend {
            path: path.to_owned(),
            staging_path: Mutex::new(None),
            options: Options { map_bytes: MAP_UNIT, no_fsync: false },
            current: RwLock::new(Some(Arc::new(Generation { lmdb, ledger }))),
            writer: Mutex::new(()),
            keeps_head: false,
        }))
    }

    /// Whether the copy of its head shows that the file at `path` has had a commit.
    pub(crate) fn has_had_commit(path: &Path) -> bool {
        Head::path(path).exists()
    }

    /// The applied index in the copy of the head of the file at `path`; 0 without an intact copy.
    pub(crate) fn index_in_head(path: &Path) -> u64 {
        Head::read(path).map_or(0, |head| head.seal.applied)
    }

    /// Whether the file is missing, empty or zeroed.
    pub(crate) fn is_blank(path: &Path) -> Result<bool, Fault> {
        Ok(!has_content(path)?)
    }

    /// The applied index of a later commit that the file has lost entirely, if there is a record of
    /// one.
    pub(crate) fn lost_index(&self) -> Result<Option<u64>, Fault> {
        let Some(head) = Head::read(&self.path) else { return Ok(None) };
        Ok(self.ledger()?.is_behind(&head)?.then_some(head.seal.applied))
    }

    /// Like [`Backend::create_staged`], but first removes the files of an interrupted attempt,
    /// whose names would be used again.
    pub(crate) fn create_replacement(path: &Path, options: Options) -> Result<Backend, Fault> {
        remove_temporary_files(path)?;
        Backend::create_staged(path, options).map_err(WriteError::into_fault)
    }
}
