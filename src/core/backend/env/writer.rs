//! Write transactions on the checkpoint.

use std::time::Instant;

use heed::{MdbError, PutFlags, RwTxn};

use super::{Backend, Tree, WriteError};
use crate::backend::digest::{APPLIED_KEY, Digest, SEAL_KEY, Seal, applied_index};
use crate::backend::ledger::WriteGuard;
use crate::backend::paced_commit::paced;
use crate::backend::parts::{self, LastLeaf, may_be_split};
use crate::backend::sigbus::in_lmdb;
use crate::backend::table::{CRC_BYTES, Table, add_checksum, add_checksum_to_part, tree_key};
use crate::metrics;

impl Backend {
    /// Runs `fill` on a new batch and commits it durably.
    ///
    /// # Errors
    /// Returns the error of `fill` or of the commit. The batch is then not written.
    pub fn write(
        &self,
        fill: impl FnOnce(&mut Writer<'_>) -> Result<(), WriteError>,
    ) -> Result<(), WriteError> {
        let _write_lock = self.writer.lock().expect("a writer panicked");
        let written = self.commit(fill);
        if matches!(written, Err(WriteError::Full(_))) {
            self.reopen_after_full().map_err(WriteError::Fault)?;
        }
        if written? {
            self.save_head().map_err(WriteError::Fault)?;
        }
        Ok(())
    }

    /// Returns whether the batch changed anything.
    fn commit(
        &self,
        fill: impl FnOnce(&mut Writer<'_>) -> Result<(), WriteError>,
    ) -> Result<bool, WriteError> {
        let generation = self.generation().map_err(WriteError::Fault)?;
        let digest = generation.ledger.digest_to_continue().map_err(WriteError::Fault)?;
        let txn = generation.env().write_txn().map_err(|e| self.write_error("start writing", e))?;
        // LMDB has now read the meta page, so a later loss of that page cannot affect this batch.
        let guard = WriteGuard::new(&generation.ledger).map_err(WriteError::Fault)?;
        let tree = generation.tree();
        let stat = tree.stat(&txn).map_err(|e| self.write_error("start writing", e))?;
        let last_leaf = LastLeaf::new(stat.page_size as usize, stat.leaf_pages);
        let mut writer = Writer {
            txn,
            tree,
            guard,
            digest,
            has_changes: false,
            last_leaf,
            backend: self,
            key: Vec::new(),
            value: Vec::new(),
        };
        // LMDB spills the pages of a large batch to the file before the commit.
        self.pace(|| fill(&mut writer))?;
        if !writer.has_changes {
            return Ok(false);
        }
        let seal = writer.seal()?;
        let started = Instant::now();
        self.pace(|| in_lmdb(|| writer.txn.commit())).map_err(|e| self.write_error("write", e))?;
        metrics::BACKEND_COMMIT.observe(started.elapsed());
        generation.ledger.record_commit(seal).map_err(WriteError::Fault)?;
        Ok(true)
    }

    fn pace<T>(&self, write: impl FnOnce() -> T) -> T {
        if self.options.no_fsync { write() } else { paced(write).0 }
    }
}

/// An open write transaction, which collects one batch.
pub struct Writer<'b> {
    txn: RwTxn<'b>,
    tree: &'b Tree<'b>,
    guard: WriteGuard<'b>,
    /// The digest of the tree with this batch's changes so far.
    digest: Digest,
    has_changes: bool,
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
        self.put_entry()
    }

    fn put_entry(&mut self) -> Result<(), WriteError> {
        self.guard.before_put(&self.key).map_err(WriteError::Fault)?;
        let old = self.stored_checksum()?;
        in_lmdb(|| self.tree.put(&mut self.txn, &self.key, &self.value))
            .map_err(|e| self.backend.write_error("write", e))?;
        old.inspect(|old| self.digest.remove(&self.key, old));
        self.digest.add(&self.key, &self.value);
        self.has_changes = true;
        Ok(())
    }

    /// The checksum of the entry at the current key, if there is one.
    fn stored_checksum(&self) -> Result<Option<[u8; CRC_BYTES]>, WriteError> {
        let stored = in_lmdb(|| {
            self.tree.get(&self.txn, &self.key).map(|stored| stored?.first_chunk().copied())
        });
        stored.map_err(|e| self.backend.write_error("read", e))
    }

    /// Writes the batch's last entry, which records its digest.
    fn seal(&mut self) -> Result<Seal, WriteError> {
        self.guard.before_put(APPLIED_KEY).map_err(WriteError::Fault)?;
        let applied = self
            .tree
            .get(&self.txn, APPLIED_KEY)
            .map_err(|e| self.backend.write_error("read", e))?;
        let applied =
            applied.and_then(|stored| applied_index(stored.get(CRC_BYTES..)?)).unwrap_or(0);
        let seal = Seal { digest: self.digest, txn: self.txn.id() as u64, applied };
        SEAL_KEY.clone_into(&mut self.key);
        add_checksum(&self.key, &seal.encode(), &mut self.value);
        self.put_entry().map(|()| seal)
    }

    /// Like [`Writer::put`], optimized for a key above all others in the tree. It fills pages
    /// completely, splitting rows if necessary.
    ///
    /// # Errors
    /// Returns `Full` if the map or the disk is full.
    pub fn append(&mut self, table: Table, key: &[u8], value: &[u8]) -> Result<(), WriteError> {
        tree_key(table, key, &mut self.key);
        self.guard.before_append().map_err(WriteError::Fault)?;
        let appended = if may_be_split(&self.key)
            && !self.last_leaf.keeps_whole(value.len())
            && self.is_highest_key()?
        {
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
        let last = in_lmdb(|| self.tree.last(&self.txn))
            .map_err(|e| self.backend.write_error("read", e))?;
        Ok(last.is_none_or(|(last, _)| last < &self.key[..]))
    }

    fn append_parts(&mut self, mut row: &[u8]) -> heed::Result<()> {
        for number in 0.. {
            let (part, rest) = row.split_at(self.last_leaf.next_part_len(row.len()));
            self.key.push(number);
            add_checksum_to_part(
                &self.key,
                &parts::encode_remaining(row.len()),
                part,
                &mut self.value,
            );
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
        in_lmdb(|| {
            self.tree.put_with_flags(&mut self.txn, PutFlags::APPEND, &self.key, &self.value)
        })?;
        self.digest.add(&self.key, &self.value);
        self.has_changes = true;
        self.last_leaf.appended(
            self.key.len(),
            self.value.len(),
            self.tree.stat(&self.txn)?.leaf_pages,
        );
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
        self.guard.before_delete(&self.key).map_err(WriteError::Fault)?;
        let Some(old) = self.stored_checksum()? else { return Ok(false) };
        in_lmdb(|| self.tree.delete(&mut self.txn, &self.key))
            .map_err(|e| self.backend.write_error("write", e))?;
        self.digest.remove(&self.key, &old);
        self.has_changes = true;
        Ok(true)
    }

    /// Removes every row of a table.
    ///
    /// # Errors
    /// As [`Writer::delete`].
    pub fn clear(&mut self, table: Table) -> Result<(), WriteError> {
        let prefix = [table as u8];
        self.guard.before_scan(&prefix, &[table as u8 + 1]).map_err(WriteError::Fault)?;
        loop {
            let first = in_lmdb(|| self.tree.get_greater_than_or_equal_to(&self.txn, &prefix));
            match first.map_err(|e| self.backend.write_error("read", e))? {
                Some((key, _)) if key.starts_with(&prefix) => key.clone_into(&mut self.key),
                _ => return Ok(()),
            }
            if !self.delete_entry()? {
                return Err(self.backend.write_error("write", MdbError::Corrupted.into()));
            }
        }
    }
}
