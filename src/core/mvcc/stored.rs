//! Reads and validates the rows in the checkpoint. Nothing here takes the store's lock.

use bytes::Bytes;
use data_encoding::HEXLOWER;

use super::Revision;
use super::row::RowFields;
use crate::backend::{Backend, Reader, Table};
use crate::error::Fault;

/// Maximum rows that a long scan reads per lock acquisition or read transaction.
pub(super) const STEP_ROWS: usize = 1000;

/// Reads rows from the checkpoint. Opens its read transaction on first use.
pub(super) struct RowSource<'a> {
    pub backend: &'a Backend,
    pub reader: &'a mut Option<Reader>,
}

impl RowSource<'_> {
    fn reader(&mut self) -> Result<&mut Reader, Fault> {
        if self.reader.is_none() {
            *self.reader = Some(self.backend.reader()?);
        }
        Ok(self.reader.as_mut().expect("just opened"))
    }

    pub fn stored_ref(&mut self, revision: Revision) -> Result<&[u8], Fault> {
        match self.reader()?.get(Table::Row, &revision.to_key())? {
            Some(row) => Ok(row),
            None => Err(missing(revision)),
        }
    }

    /// Closes the reader every [`STEP_ROWS`] rows; `rows` is the count so far in this pass.
    /// Defragmentation waits for open readers and blocks new ones, so none may stay open for long.
    /// The next reader sees the same rows, because they are pinned or the store is locked.
    pub fn on_row_read(&mut self, rows: usize) {
        if rows.is_multiple_of(STEP_ROWS) {
            *self.reader = None;
        }
    }

    pub fn stored(&mut self, revision: Revision) -> Result<Bytes, Fault> {
        self.stored_ref(revision).map(Bytes::copy_from_slice)
    }
}

pub(super) fn missing(revision: Revision) -> Fault {
    Fault::corrupt(format!(
        "revision {}/{} is in the key index but missing from the checkpoint",
        revision.main, revision.sub
    ))
}

/// Decodes the key of a row in a checkpoint that has been loaded. The load has validated every row,
/// and a scan compares each page with the ledger, so the row needs no other check.
pub(super) fn revision_of(key: &[u8]) -> Result<Revision, Fault> {
    Revision::from_key(key).ok_or_else(|| invalid(key))
}

/// Decodes and validates a key and row from the checkpoint. An invalid one is a corruption fault.
pub(super) fn validate_row<'r>(
    key: &[u8],
    row: &'r [u8],
) -> Result<(Revision, RowFields<'r>), Fault> {
    let revision = Revision::from_key(key);
    let fields = RowFields::parse(row);
    let valid = revision.zip(fields).filter(|(revision, fields)| fields.is_valid(revision.main));
    valid.ok_or_else(|| invalid(key))
}

fn invalid(key: &[u8]) -> Fault {
    let name = HEXLOWER.encode(key);
    Fault::corrupt(format!(
        "checkpoint row {name} is invalid: it was written by a newer version or modified externally"
    ))
}
