//! Enters a commit in the ledger, by reading back the pages that it wrote and those that it
//! replaced.
//!
//! LMDB copies on write, so a page of the new tree is either shared with the old tree, together
//! with everything below it, or has a number that the old tree does not use.

use std::collections::BTreeSet;

use super::sums::PageSums;
use super::{LOST_COMMIT, PageLedger, Phase, WRONG_DIGEST};
use crate::backend::check::{Observer, Walk};
use crate::backend::digest::Seal;
use crate::backend::meta::Meta;
use crate::backend::summary::Summary;
use crate::backend::table::{checksum_fault, verify_checksum};
use crate::error::Fault;

/// The pages of a new tree.
struct Written<'a> {
    ledger: &'a PageLedger,
    /// Whether to visit the pages that the previous commit has too.
    enters_shared: bool,
    /// The roots of the subtrees and values that were not visited.
    shared: BTreeSet<u64>,
    /// The visited pages, with their checksums.
    pages: Vec<(u64, u32)>,
}

impl<'a> Written<'a> {
    fn new(ledger: &'a PageLedger, enters_shared: bool) -> Written<'a> {
        Written { ledger, enters_shared, shared: BTreeSet::new(), pages: Vec::new() }
    }
}

impl Observer for Written<'_> {
    fn enters(&mut self, page: u64) -> bool {
        let skips = !self.enters_shared && self.ledger.sums().is_live(page);
        if skips {
            self.shared.insert(page);
        }
        !skips
    }

    fn on_page(&mut self, page: u64, bytes: Option<&[u8]>) -> Result<(), Fault> {
        let bytes = bytes.expect("this observer reads whole values");
        let sum = PageSums::sum_of(bytes);
        self.pages.push((page, sum));
        let old = self.ledger.sums().live(page);
        if old.is_none_or(|old| old == sum) {
            Ok(())
        } else {
            Err(self.ledger.changed(page, bytes.len() as u64))
        }
    }
}

/// The pages of the old tree that the new one lacks.
struct Replaced<'a> {
    ledger: &'a PageLedger,
    shared: &'a BTreeSet<u64>,
    pages: Vec<u64>,
}

impl Observer for Replaced<'_> {
    fn enters(&mut self, page: u64) -> bool {
        !self.shared.contains(&page)
    }

    fn reads_values(&self) -> bool {
        false
    }

    fn on_page(&mut self, page: u64, bytes: Option<&[u8]>) -> Result<(), Fault> {
        self.pages.push(page);
        bytes.map_or(Ok(()), |bytes| self.ledger.check_page(page, bytes))
    }
}

impl PageLedger {
    /// Verifies and records the commit that LMDB has just made, whose seal is `seal`.
    pub fn record_commit(&self, seal: Seal) -> Result<(), Fault> {
        let recorded = self.read_back(seal);
        let mut last = self.last();
        last.next_version.get_or_init(|| recorded.as_ref().ok().map(|(meta, _)| *meta));
        (last.meta, last.free_list_pages) = recorded?;
        last.version = std::mem::take(&mut last.next_version);
        last.digest = Some(seal.digest);
        last.applied = seal.applied;
        Ok(())
    }

    /// Updates the page checksums. Returns the new meta page, and the pages that hold the free
    /// list.
    fn read_back(&self, seal: Seal) -> Result<(Meta, Vec<u64>), Fault> {
        let meta = Meta::newest(&self.path, &self.file)?;
        if meta.txn != seal.txn {
            return Err(meta.corrupt(&self.path, LOST_COMMIT));
        }
        if self.last().phase == Phase::Building {
            let added = meta.last_page.saturating_sub(self.last().meta.last_page);
            crate::host::count_written((1 + added) * meta.page_bytes);
            // LMDB follows the free list in the next commit.
            Walk::new(self.source(), meta, &mut ())?.free_list()?;
            return Ok((meta, Vec::new()));
        }
        let (written, mut freed) = self.read_changes(meta, seal)?;
        let mut free_list = Written::new(self, true);
        let listed = Walk::new(self.source(), meta, &mut free_list)?.free_list()?;
        let pages = 1 + written.len() + free_list.pages.len();
        crate::host::count_written(pages as u64 * meta.page_bytes);
        let is_current = freed.is_empty() || listed.txn == meta.txn;
        freed.extend(&self.last().free_list_pages);

        let mut sums = self.sums.write().expect("a writer panicked");
        for page in &freed {
            sums.free(*page);
        }
        for (page, sum) in written.iter().chain(&free_list.pages) {
            sums.set(*page, *sum);
        }
        if !is_current || listed.pages.iter().any(|page| sums.is_live(*page)) {
            return Err(meta.corrupt(
                &self.path,
                "the free list is not that of the last commit: the disk has lost a write",
            ));
        }
        Ok((meta, free_list.pages.into_iter().map(|(page, _)| page).collect()))
    }

    /// Checks that the main tree has changed as `seal` says. Returns its new pages with their
    /// checksums, and its freed pages.
    #[allow(clippy::type_complexity)] // The comment above describes the pair.
    fn read_changes(&self, meta: Meta, seal: Seal) -> Result<(Vec<(u64, u32)>, Vec<u64>), Fault> {
        let old_meta = self.last().meta;
        let mut found = Summary { digest: self.verified_digest()?, ..Summary::default() };
        let mut written = Written::new(self, false);
        Walk::new(self.source(), meta, &mut written)?.main_tree(None, &mut |key, stored| {
            verify_checksum(key, stored).ok_or_else(|| checksum_fault(&self.path, key))?;
            found.add(key, stored);
            Ok(())
        })?;
        let mut replaced = Replaced { ledger: self, shared: &written.shared, pages: Vec::new() };
        Walk::new(self.source(), old_meta, &mut replaced)?.main_tree(
            None,
            &mut |key, stored| {
                found.digest.remove(key, stored);
                Ok(())
            },
        )?;
        if found.seal != Some(seal) || found.digest != seal.digest {
            return Err(meta.corrupt(&self.path, WRONG_DIGEST));
        }
        Ok((written.pages, replaced.pages))
    }
}
