//! Reads from the checkpoint: read transactions, the verified initial load, and read-ahead.

use std::fs;
use std::num::NonZeroU64;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;

use heed::{RoTxn, WithoutTls};

use super::error::{fault, is_broken};
use super::{Backend, Generation, Tree};
use crate::backend::check::check_all;
use crate::backend::parts::{self, Joiner, Missing, may_be_split};
use crate::backend::table::{CRC_BYTES, Table, tree_key, verify_checksum};
use crate::error::Fault;
use crate::metrics;

/// Bytes per read-ahead request, which matches the kernel's own step.
const READ_AHEAD: u64 = 2 << 20;

/// Keeps read-ahead running until it is dropped.
pub struct ReadAhead {
    _alive: Arc<()>,
}

impl Backend {
    /// Returns a consistent view of the last committed batch. Drop it soon, because it pins the
    /// pages that it can see.
    ///
    /// # Errors
    /// Fails if LMDB cannot start a read transaction.
    pub fn reader(&self) -> Result<Reader, Fault> {
        let mut generation = self.generation()?;
        let mut started = generation.borrow_owner().clone().static_read_txn();
        if is_broken(&started) {
            // A failed commit broke the environment. The writer reopens it before unlocking, but
            // only once this reference is dropped.
            drop(generation);
            drop(self.writer.lock().expect("a writer panicked"));
            generation = self.generation()?;
            started = generation.borrow_owner().clone().static_read_txn();
        }
        let txn = started.map_err(|e| self.fault("read", &e))?;
        let (key, rows, path) = (Vec::new(), Joiner::default(), self.path.clone());
        Ok(Reader { txn, generation, path, key, rows, _open: metrics::READ_TRANSACTIONS.hold() })
    }

    /// Verifies every page of the file, and calls `each(key, value)` for the rows of `table` in key
    /// order. Use it for the initial load, before the first write.
    ///
    /// # Errors
    /// Fails if `each` does, or if the file is corrupt.
    pub fn load(&self, table: Table, mut each: impl FnMut(&[u8], &[u8]) -> Result<(), Fault>) -> Result<(), Fault> {
        let _write_lock = self.writer.lock().expect("a writer panicked");
        let mut rows = Joiner::default();
        check_all(&self.current_path(), &mut |key, stored| {
            let value = verify_checksum(key, stored).ok_or_else(|| checksum_fault(&self.path, key))?;
            match rows.take(key, value).map_err(|missing| incomplete_row_fault(&self.path, key, missing))? {
                Some((key, value)) if key[0] == table as u8 => each(&key[1..], value),
                _ => Ok(()),
            }
        })?;
        rows.end().map_err(|missing| incomplete_row_fault(&self.path, &[Table::Row as u8], missing))
    }

    /// Asks the kernel to read the whole file sequentially, until the returned value is dropped.
    /// This speeds up a full scan with a cold page cache, where LMDB would fault in one page at a
    /// time.
    pub fn read_ahead(&self) -> ReadAhead {
        let (alive_token, path) = (Arc::new(()), self.current_path());
        let alive = Arc::downgrade(&alive_token);
        let read = move || {
            let Ok(file) = fs::File::open(&path) else { return };
            let len = file.metadata().map_or(0, |meta| meta.len());
            let mut at = 0;
            while at < len && alive.strong_count() > 0 {
                let requested = rustix::fs::fadvise(&file, at, NonZeroU64::new(READ_AHEAD), rustix::fs::Advice::WillNeed);
                if requested.is_err() {
                    return;
                }
                at += READ_AHEAD;
            }
        };
        if let Err(error) = thread::Builder::new().name("read-ahead".into()).spawn(read) {
            log::debug!(error:% = error; "cannot start the read-ahead thread");
        }
        ReadAhead { _alive: alive_token }
    }
}

/// A consistent, read-only view of one committed batch.
pub struct Reader {
    txn: RoTxn<'static, WithoutTls>,
    generation: Arc<Generation>,
    path: PathBuf,
    key: Vec<u8>,
    rows: Joiner,
    _open: metrics::GaugeGuard,
}

impl Reader {
    /// Returns the value at `key`.
    ///
    /// # Errors
    /// Fails if the row is corrupt.
    pub fn get(&mut self, table: Table, key: &[u8]) -> Result<Option<&[u8]>, Fault> {
        tree_key(table, key, &mut self.key);
        let Reader { txn, generation, path, key, rows, .. } = self;
        let tree = generation.borrow_dependent();
        if let Some(value) = entry(tree, txn, path, key)? {
            return Ok(Some(value));
        }
        if !may_be_split(key) {
            return Ok(None);
        }
        for number in 0.. {
            key.push(number);
            let part = entry(tree, txn, path, key)?;
            let whole = match part {
                Some(part) => rows.add(key, part).map_err(|missing| incomplete_row_fault(path, key, missing))?,
                None if number == 0 => return Ok(None),
                None => return Err(incomplete_row_fault(path, key, Missing)),
            };
            key.pop();
            if whole {
                break;
            }
        }
        Ok(Some(rows.row()))
    }

    /// Returns the length in bytes of the value at `key`, without reading all of it.
    ///
    /// # Errors
    /// Fails if LMDB reports an error, or if the first part of a split row is corrupt.
    pub fn value_len(&mut self, table: Table, key: &[u8]) -> Result<Option<usize>, Fault> {
        tree_key(table, key, &mut self.key);
        let tree = self.generation.borrow_dependent();
        let stored = tree.get(&self.txn, &self.key).map_err(|e| fault(&self.path, "read", &e))?;
        if stored.is_some() || !may_be_split(&self.key) {
            return Ok(stored.map(|stored| stored.len().saturating_sub(CRC_BYTES)));
        }
        self.key.push(0);
        Ok(entry(tree, &self.txn, &self.path, &self.key)?.and_then(parts::whole_len))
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
        let (mut low, high) = (Vec::new(), [table as u8 + 1]);
        tree_key(table, from, &mut low);
        let range = (Bound::Included(&low[..]), Bound::Excluded(&high[..]));
        let entries = self.generation.borrow_dependent().range(&self.txn, &range).map_err(|e| fault(&self.path, "read", &e))?;
        let mut rows = Joiner::default();
        for entry in entries {
            let (key, stored) = entry.map_err(|e| fault(&self.path, "read", &e))?;
            let value = verify_checksum(key, stored).ok_or_else(|| checksum_fault(&self.path, key))?;
            if let Some((key, value)) = rows.take(key, value).map_err(|missing| incomplete_row_fault(&self.path, key, missing))?
                && !each(&key[1..], value)?
            {
                return Ok(());
            }
        }
        rows.end().map_err(|missing| incomplete_row_fault(&self.path, &high, missing))
    }
}

/// Reads one LMDB entry and verifies its checksum.
fn entry<'t>(tree: &Tree<'_>, txn: &'t RoTxn<'_, WithoutTls>, path: &Path, key: &[u8]) -> Result<Option<&'t [u8]>, Fault> {
    match tree.get(txn, key) {
        Ok(None) => Ok(None),
        Ok(Some(stored)) => verify_checksum(key, stored).map(Some).ok_or_else(|| checksum_fault(path, key)),
        Err(error) => Err(fault(path, "read", &error)),
    }
}

fn checksum_fault(path: &Path, key: &[u8]) -> Fault {
    Fault::corrupt(format!("{} is corrupt: the row {} has a wrong checksum", path.display(), hex(key)))
}

fn incomplete_row_fault(path: &Path, key: &[u8], _: Missing) -> Fault {
    Fault::corrupt(format!("{} is corrupt: the row before or at {} is incomplete", path.display(), hex(key)))
}

fn hex(key: &[u8]) -> String {
    key.iter().map(|b| format!("{b:02x}")).collect()
}
