//! Reads a commit's main tree without LMDB, and compares every page with the ledger.

use super::{PageLedger, Version};
use crate::backend::meta::{Meta, PAGE_HEADER};
use crate::backend::page::{Kind, Page, Value};
use crate::error::Fault;

/// Receives an entry's raw key and value, and returns whether to continue.
type ScanVisitor<'e> = &'e mut dyn FnMut(&[u8], &[u8]) -> Result<bool, Fault>;

/// The main tree of a commit that a transaction keeps from being overwritten.
#[derive(Clone, Copy)]
pub(in crate::backend) struct CheckedTree<'a> {
    pub(super) ledger: &'a PageLedger,
    pub(super) meta: Meta,
}

impl<'a> CheckedTree<'a> {
    /// The tree that a reader of `version` sees. Waits while that commit is being read back.
    pub fn of(ledger: &'a PageLedger, version: &Version) -> Result<CheckedTree<'a>, Fault> {
        let failed = || {
            Fault::corrupt(format!(
                "{} is corrupt: its last commit failed verification",
                ledger.path.display()
            ))
        };
        Ok(CheckedTree { ledger, meta: version.wait().ok_or_else(failed)? })
    }

    /// Passes the entries from `low` up to but excluding `high` to `each`, until it returns false.
    pub fn scan(&self, low: &[u8], high: &[u8], each: ScanVisitor<'_>) -> Result<(), Fault> {
        let Some(height) = self.meta.main.depth.checked_sub(1) else { return Ok(()) };
        self.scan_subtree(self.meta.main.root, height, (low, high), each).map(drop)
    }

    /// Checks the pages on which LMDB's lookup of `key` depends.
    pub fn check_path(&self, key: &[u8]) -> Result<(), Fault> {
        // The parts of a row extend its key by one byte, and may start in the next leaf.
        self.scan(key, &[key, &[1]].concat(), &mut |_, _| Ok(false))?;
        let found = Meta::readable(&self.ledger.path, &self.ledger.file);
        if found.iter().any(|found| *found == self.meta || found.txn > self.meta.txn) {
            return Ok(());
        }
        Err(self.meta.corrupt(&self.ledger.path, super::LOST_COMMIT))
    }

    /// Returns whether the scan continues after this subtree.
    fn scan_subtree(
        &self,
        number: u64,
        height: u16,
        (low, high): (&[u8], &[u8]),
        each: ScanVisitor<'_>,
    ) -> Result<bool, Fault> {
        let kind = Kind::at_height(height);
        let bytes = self.read_page(number, kind)?;
        let page = Page::checked(&bytes, kind);
        let first = page.find(low);
        // Only the first node can be below the range, and only the last page reaches beyond it.
        let is_last = page.key(page.len() - 1) >= high;
        for at in first..page.len() {
            let key = page.key(at);
            let is_beyond = is_last && key >= high;
            let continues = match kind {
                // LMDB ignores the key of a branch page's first node.
                Kind::Branch => {
                    (at == first || !is_beyond)
                        && self.scan_subtree(page.child(at), height - 1, (low, high), each)?
                }
                Kind::Leaf if at == first && key < low => true,
                Kind::Leaf => !is_beyond && self.visit(key, page.value(at), each)?,
            };
            if !continues {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn visit(&self, key: &[u8], value: Value<'_>, each: ScanVisitor<'_>) -> Result<bool, Fault> {
        match value {
            Value::Inline(value) => each(key, value),
            Value::Overflow { page, bytes } => {
                each(key, &self.read_overflow(page, bytes, true)?[PAGE_HEADER..][..bytes as usize])
            }
        }
    }

    /// Reads a value's overflow pages: all of them if `is_whole`, otherwise the first. Only the
    /// first is compared with the ledger, because it holds the checksum of the others.
    pub(super) fn read_overflow(
        &self,
        number: u64,
        bytes: u64,
        is_whole: bool,
    ) -> Result<Vec<u8>, Fault> {
        let mut pages = Vec::new();
        self.ledger.source().read_overflow(
            self.meta.page_bytes,
            number,
            bytes,
            is_whole,
            &mut pages,
        )?;
        self.ledger.check_page(number, &pages[..self.meta.page_bytes as usize])?;
        Ok(pages)
    }

    /// Reads and validates a branch page or a leaf.
    pub(super) fn read_page(&self, number: u64, kind: Kind) -> Result<Vec<u8>, Fault> {
        let bytes = self.read_any(number)?;
        let checked = Page::check(&bytes, number, kind, &mut Vec::new());
        checked
            .map_err(|what| self.ledger.source().corrupt(number * self.meta.page_bytes, what))?;
        Ok(bytes)
    }

    /// Reads a page of any type.
    pub(super) fn read_any(&self, number: u64) -> Result<Vec<u8>, Fault> {
        let bytes = self
            .ledger
            .source()
            .read_new(number * self.meta.page_bytes, self.meta.page_bytes as usize)?;
        self.ledger.check_page(number, &bytes)?;
        Ok(bytes)
    }
}
