//! Write transactions on the checkpoint.

use std::ops::Bound;
use std::sync::atomic::Ordering;
use std::time::Instant;

use heed::{MdbError, PutFlags, RwTxn};

use super::files::sync_parent;
use super::{Backend, Tree, WriteError};
use crate::backend::parts::{self, LastLeaf, may_be_split};
use crate::backend::table::{Table, add_checksum, add_checksum_to_part, tree_key};
use crate::metrics;

impl Backend {
    /// Runs `fill` on a new batch and commits it durably.
    ///
    /// # Errors
    /// Returns the error of `fill` or of the commit. The batch is then not written.
    pub fn write(&self, fill: impl FnOnce(&mut Writer<'_>) -> Result<(), WriteError>) -> Result<(), WriteError> {
        let _write_lock = self.writer.lock().expect("a writer panicked");
        let written = self.commit(fill);
        if matches!(written, Err(WriteError::Full(_))) {
            self.reopen_after_full().map_err(WriteError::Fault)?;
        }
        written?;
        // The caller releases WAL segments once this returns, so the file's directory entry must be
        // durable too. A killed process may have left it unsynced, so each process syncs it once.
        if !self.dir_synced.load(Ordering::Relaxed) {
            sync_parent(&self.path).map_err(WriteError::Fault)?;
            self.dir_synced.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    fn commit(&self, fill: impl FnOnce(&mut Writer<'_>) -> Result<(), WriteError>) -> Result<(), WriteError> {
        let generation = self.generation().map_err(WriteError::Fault)?;
        let txn = generation.borrow_owner().write_txn().map_err(|e| self.write_error("start writing", e))?;
        let tree = generation.borrow_dependent();
        let stat = tree.stat(&txn).map_err(|e| self.write_error("start writing", e))?;
        let last_leaf = LastLeaf::new(stat.page_size as usize, stat.leaf_pages);
        let mut writer = Writer { txn, tree, last_leaf, backend: self, key: Vec::new(), value: Vec::new() };
        fill(&mut writer)?;
        let started = Instant::now();
        writer.txn.commit().map_err(|e| self.write_error("write", e))?;
        metrics::BACKEND_COMMIT.observe(started.elapsed());
        Ok(())
    }
}

/// An open write transaction, which collects one batch.
pub struct Writer<'b> {
    txn: RwTxn<'b>,
    tree: &'b Tree<'b>,
    last_leaf: LastLeaf,
    backend: &'b Backend,
    key: Vec<u8>,
    value: Vec<u8>,
}

impl Writer<'_> {
    /// Sets `key` to `value`, replacing any previous value.
    ///
    /// # Errors
    /// Returns `Full` if the map or the disk is full.
    pub fn put(&mut self, table: Table, key: &[u8], value: &[u8]) -> Result<(), WriteError> {
        tree_key(table, key, &mut self.key);
        if may_be_split(&self.key) {
            self.delete(table, key)?;
        }
        add_checksum(&self.key, value, &mut self.value);
        self.tree.put(&mut self.txn, &self.key, &self.value).map_err(|e| self.backend.write_error("write", e))
    }

    /// Like [`Writer::put`], optimized for a key above all others in the tree. It fills pages
    /// completely, splitting rows if necessary.
    ///
    /// # Errors
    /// Returns `Full` if the map or the disk is full.
    pub fn append(&mut self, table: Table, key: &[u8], value: &[u8]) -> Result<(), WriteError> {
        tree_key(table, key, &mut self.key);
        let appended = if may_be_split(&self.key) && !self.last_leaf.keeps_whole(value.len()) && self.is_highest_key()? {
            self.append_parts(value)
        } else {
            add_checksum(&self.key, value, &mut self.value);
            self.append_entry()
        };
        match appended {
            // The key is not the highest, for example when a batch is rewritten after a crash.
            Err(heed::Error::Mdb(MdbError::KeyExist)) => self.put(table, key, value),
            other => other.map_err(|e| self.backend.write_error("write", e)),
        }
    }

    fn is_highest_key(&self) -> Result<bool, WriteError> {
        let last = self.tree.last(&self.txn).map_err(|e| self.backend.write_error("read", e))?;
        Ok(last.is_none_or(|(last, _)| last < &self.key[..]))
    }

    fn append_parts(&mut self, mut row: &[u8]) -> heed::Result<()> {
        for number in 0.. {
            let (part, rest) = row.split_at(self.last_leaf.next_part_len(row.len()));
            self.key.push(number);
            add_checksum_to_part(&self.key, &parts::encode_remaining(row.len()), part, &mut self.value);
            self.append_entry()?;
            self.key.pop();
            row = rest;
            if row.is_empty() {
                break;
            }
        }
        Ok(())
    }

    fn append_entry(&mut self) -> heed::Result<()> {
        self.tree.put_with_flags(&mut self.txn, PutFlags::APPEND, &self.key, &self.value)?;
        self.last_leaf.appended(self.key.len(), self.value.len(), self.tree.stat(&self.txn)?.leaf_pages);
        Ok(())
    }

    /// Removes `key` if it exists.
    ///
    /// # Errors
    /// Returns `Full` if the map or the disk is full: even a deletion copies pages.
    pub fn delete(&mut self, table: Table, key: &[u8]) -> Result<(), WriteError> {
        tree_key(table, key, &mut self.key);
        let mut existed = self.delete_entry()?;
        if !existed && may_be_split(&self.key) {
            for number in 0.. {
                self.key.push(number);
                existed = self.delete_entry()?;
                self.key.pop();
                if !existed {
                    break;
                }
            }
        }
        Ok(())
    }

    fn delete_entry(&mut self) -> Result<bool, WriteError> {
        self.tree.delete(&mut self.txn, &self.key).map_err(|e| self.backend.write_error("write", e))
    }

    /// Removes every row of a table.
    ///
    /// # Errors
    /// As [`Writer::delete`].
    pub fn clear(&mut self, table: Table) -> Result<(), WriteError> {
        let (low, high) = ([table as u8], [table as u8 + 1]);
        let range = (Bound::Included(&low[..]), Bound::Excluded(&high[..]));
        self.tree.delete_range(&mut self.txn, &range).map(|_| ()).map_err(|e| self.backend.write_error("write", e))
    }
}
