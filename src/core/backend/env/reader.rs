//! Reads from the checkpoint: read transactions, and the verified initial load.

use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;

use data_encoding::HEXLOWER;
use heed::{RoTxn, WithoutTls};

use super::error::{fault, is_broken};
use super::{Backend, Generation, Tree};
use crate::backend::digest::SEAL_KEY;
use crate::backend::ledger::{CheckedTree, Version};
use crate::backend::parts::{Joiner, Missing, may_be_split};
use crate::backend::sigbus::in_lmdb;
use crate::backend::table::{Table, checksum_fault, tree_key, verify_checksum};
use crate::error::Fault;
use crate::host::disk_reads::ReadGuard;
use crate::metrics;

impl Backend {
    /// Returns a consistent view of the last committed batch. Drop it soon, because it pins the
    /// pages that it can see.
    ///
    /// # Errors
    /// Fails if LMDB cannot start a read transaction, or if the meta page has lost that batch.
    pub fn reader(&self) -> Result<Reader, Fault> {
        let _reading = ReadGuard::begin();
        loop {
            let (generation, txn) = self.read_txn()?;
            // `None` means that another batch was committed since the transaction began.
            let Some(version) = generation.ledger.version(txn.id() as u64)? else { continue };
            let stat = generation.tree().stat(&txn).map_err(|e| self.fault("read", &e))?;
            generation.ledger.check_size(&version, stat.entries as u64, stat.leaf_pages as u64)?;
            let _open = metrics::READ_TRANSACTIONS.hold();
            return Ok(Reader {
                txn,
                generation,
                version,
                key: Vec::new(),
                rows: Joiner::default(),
                was_split: false,
                _open,
            });
        }
    }

    fn read_txn(&self) -> Result<(Arc<Generation>, RoTxn<'static, WithoutTls>), Fault> {
        let mut generation = self.generation()?;
        let mut started = generation.env().clone().static_read_txn();
        if is_broken(&started) {
            // A failed commit broke the environment. The writer reopens it before unlocking, but
            // only once this reference is dropped.
            drop(generation);
            drop(self.writer.lock().expect("a writer panicked"));
            generation = self.generation()?;
            started = generation.env().clone().static_read_txn();
        }
        Ok((generation, started.map_err(|e| self.fault("read", &e))?))
    }

    /// Verifies every page of the file, unless a load or a commit has done that.
    ///
    /// # Errors
    /// Fails if the file is corrupt.
    pub(crate) fn verify(&self) -> Result<(), Fault> {
        if !self.ledger()?.is_verified() {
            let _write_lock = self.writer.lock().expect("a writer panicked");
            self.ledger()?.verified_digest()?;
        }
        Ok(())
    }

    /// Verifies every page of the file, and calls `each(key, value)` for the rows of `table` in key
    /// order. Use it for the initial load, before the first write.
    ///
    /// # Errors
    /// Fails if `each` does, or if the file is corrupt.
    pub fn load(
        &self,
        table: Table,
        mut each: impl FnMut(&[u8], &[u8]) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        let _write_lock = self.writer.lock().expect("a writer panicked");
        let mut rows = Joiner::default();
        self.ledger()?.verify(&mut |key, value| match rows
            .take(key, value)
            .map_err(|missing| incomplete_row_fault(&self.path, key, missing))?
        {
            Some((key, value)) if key[0] == table as u8 => each(&key[1..], value),
            _ => Ok(()),
        })?;
        rows.end()
            .map_err(|missing| incomplete_row_fault(&self.path, &[Table::Row as u8], missing))?;
        self.save_head()
    }
}

/// A consistent, read-only view of one committed batch.
pub struct Reader {
    txn: RoTxn<'static, WithoutTls>,
    generation: Arc<Generation>,
    version: Version,
    key: Vec<u8>,
    rows: Joiner,
    /// The last row that was read is stored in parts, so the next one probably is too.
    was_split: bool,
    _open: metrics::GaugeGuard,
}

impl Reader {
    /// Returns the value at `key`.
    ///
    /// # Errors
    /// Fails if the row is corrupt.
    pub fn get(&mut self, table: Table, key: &[u8]) -> Result<Option<&[u8]>, Fault> {
        tree_key(table, key, &mut self.key);
        let _reading = ReadGuard::begin();
        let Reader { txn, generation, version, key, rows, was_split, .. } = self;
        let path = generation.ledger.path();
        let found = in_lmdb(|| find(generation.tree(), txn, path, key, rows, was_split))?;
        // A row never changes, so one with a valid checksum is right even on a stale page. Any
        // other result depends on the pages that led to it.
        if found.is_none() || table != Table::Row {
            CheckedTree::of(&generation.ledger, version)?.check_path(key)?;
        }
        Ok(found)
    }

    /// Calls `each(key, value)` for the rows of `table` in key order, starting at `from`, until it
    /// returns false.
    ///
    /// # Errors
    /// Fails if `each` does, or if a row is corrupt.
    pub fn scan(
        &self,
        table: Table,
        from: &[u8],
        mut each: impl FnMut(&[u8], &[u8]) -> Result<bool, Fault>,
    ) -> Result<(), Fault> {
        let mut low = Vec::new();
        tree_key(table, from, &mut low);
        let _reading = ReadGuard::begin();
        let path = self.generation.ledger.path();
        let mut rows = Joiner::default();
        // LMDB's cursor would skip the rows that a stale page lacks.
        CheckedTree::of(&self.generation.ledger, &self.version)?.scan(
            &low,
            &[table as u8 + 1],
            &mut |key, stored| {
                let value =
                    verify_checksum(key, stored).ok_or_else(|| checksum_fault(path, key))?;
                match rows
                    .take(key, value)
                    .map_err(|missing| incomplete_row_fault(path, key, missing))?
                {
                    Some((key, value)) if key != SEAL_KEY => {
                        let _paused = ReadGuard::pause();
                        each(&key[1..], value)
                    }
                    _ => Ok(true),
                }
            },
        )?;
        rows.end().map_err(|missing| incomplete_row_fault(path, &[table as u8 + 1], missing))
    }
}

/// Looks `key` up through LMDB, and joins its parts in `rows` if it has any.
fn find<'t>(
    tree: &Tree<'_>,
    txn: &'t RoTxn<'_, WithoutTls>,
    path: &Path,
    key: &[u8],
    rows: &'t mut Joiner,
    was_split: &mut bool,
) -> Result<Option<&'t [u8]>, Fault> {
    if !(*was_split && may_be_split(key)) {
        let value = entry(tree, txn, path, key)?;
        if value.is_some() || !may_be_split(key) {
            return Ok(value);
        }
    }
    // A cursor finds the whole row or all of its parts in one descent, but it allocates.
    let from_key = (Bound::Included(key), Bound::Unbounded);
    for found in tree.range(txn, &from_key).map_err(|e| fault(path, "read", &e))? {
        let (found_key, stored) = found.map_err(|e| fault(path, "read", &e))?;
        if !found_key.starts_with(key) {
            break;
        }
        let value =
            verify_checksum(found_key, stored).ok_or_else(|| checksum_fault(path, found_key))?;
        *was_split = found_key.len() > key.len();
        if !*was_split {
            return Ok(Some(value));
        }
        if rows
            .add(found_key, value)
            .map_err(|missing| incomplete_row_fault(path, found_key, missing))?
        {
            return Ok(Some(rows.row()));
        }
    }
    rows.end().map(|()| None).map_err(|missing| incomplete_row_fault(path, key, missing))
}

/// Reads one LMDB entry and verifies its checksum.
fn entry<'t>(
    tree: &Tree<'_>,
    txn: &'t RoTxn<'_, WithoutTls>,
    path: &Path,
    key: &[u8],
) -> Result<Option<&'t [u8]>, Fault> {
    match tree.get(txn, key) {
        Ok(None) => Ok(None),
        Ok(Some(stored)) => {
            verify_checksum(key, stored).map(Some).ok_or_else(|| checksum_fault(path, key))
        }
        Err(error) => Err(fault(path, "read", &error)),
    }
}

fn incomplete_row_fault(path: &Path, key: &[u8], _: Missing) -> Fault {
    Fault::corrupt(format!(
        "{} is corrupt: the row before or at {} is incomplete",
        path.display(),
        HEXLOWER.encode(key)
    ))
}
