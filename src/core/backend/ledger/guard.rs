//! Compares the pages that a batch will copy with the ledger, before LMDB follows them.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use super::{CheckedTree, PageLedger};
use crate::backend::page::{Kind, Page, Value};
use crate::error::Fault;

/// Checks the last commit's pages on demand, for one batch.
pub(in crate::backend) struct WriteGuard<'a> {
    tree: CheckedTree<'a>,
    /// The pages that have been checked.
    checked: BTreeSet<u64>,
    /// The contents of the branch pages on the paths so far.
    branches: BTreeMap<u64, Vec<u8>>,
    /// The end of the last path. A batch changes its keys mostly in order.
    leaf: Option<Leaf>,
    is_end_checked: bool,
}

/// A leaf that has been checked, together with the path to it.
struct Leaf {
    /// The range of keys that the leaf covers.
    bounds: Bounds,
    has_checked_neighbours: bool,
    /// The key, first page and length of each value on overflow pages.
    overflows: Vec<(Vec<u8>, u64, u64)>,
}

/// An inclusive lower and an exclusive upper bound.
type Bounds = (Vec<u8>, Option<Vec<u8>>);

impl Leaf {
    fn covers(&self, key: &[u8]) -> bool {
        *self.bounds.0 <= *key && self.bounds.1.as_deref().is_none_or(|high| key < high)
    }
}

impl<'a> WriteGuard<'a> {
    /// Checks the meta pages and the free list, on which every commit builds.
    pub fn new(ledger: &'a PageLedger) -> Result<WriteGuard<'a>, Fault> {
        let tree = CheckedTree { ledger, meta: ledger.check_meta()? };
        let free_list_pages = ledger.last().free_list_pages.clone();
        free_list_pages.into_iter().try_for_each(|page| tree.read_any(page).map(drop))?;
        Ok(WriteGuard {
            tree,
            checked: BTreeSet::new(),
            branches: BTreeMap::new(),
            leaf: None,
            is_end_checked: false,
        })
    }

    /// Checks the path to `key`.
    pub fn before_put(&mut self, key: &[u8]) -> Result<(), Fault> {
        self.check_path(key, false)
    }

    /// Checks the path to the last leaf.
    pub fn before_append(&mut self) -> Result<(), Fault> {
        if std::mem::replace(&mut self.is_end_checked, true) {
            Ok(())
        } else {
            self.check_path(&[u8::MAX], false)
        }
    }

    /// Checks the path to `key`, and the neighbours with which LMDB may rebalance its pages.
    /// Repeated merges can reach further, which [`PageLedger::record_commit`] checks afterwards.
    pub fn before_delete(&mut self, key: &[u8]) -> Result<(), Fault> {
        self.check_path(key, true)
    }

    /// Checks the pages of the keys from `low` up to `high`.
    pub fn before_scan(&self, low: &[u8], high: &[u8]) -> Result<(), Fault> {
        self.tree.scan(low, high, &mut |_, _| Ok(true))
    }

    fn check_path(&mut self, key: &[u8], with_neighbours: bool) -> Result<(), Fault> {
        let Some(height) = self.tree.meta.main.depth.checked_sub(1) else { return Ok(()) };
        if !self.leaf.as_ref().is_some_and(|leaf| {
            leaf.covers(key) && (leaf.has_checked_neighbours || !with_neighbours)
        }) {
            self.leaf = Some(self.descend(key, height, with_neighbours)?);
        }
        // LMDB frees as many overflow pages as the first one says.
        let overflow =
            self.leaf.iter().flat_map(|leaf| &leaf.overflows).find(|(other, ..)| other == key);
        overflow.map_or(Ok(()), |(_, page, bytes)| {
            self.tree.read_overflow(*page, *bytes, false).map(drop)
        })
    }

    fn descend(&mut self, key: &[u8], height: u16, with_neighbours: bool) -> Result<Leaf, Fault> {
        let mut number = self.tree.meta.main.root;
        let mut bounds = Bounds::default();
        for _ in 0..height {
            number = self.check_branch(number, key, with_neighbours, &mut bounds)?;
        }
        let bytes = self.tree.read_page(number, Kind::Leaf)?;
        self.checked.insert(number);
        let leaf = Page::checked(&bytes, Kind::Leaf);
        let overflow = |at| match leaf.value(at) {
            Value::Overflow { page, bytes } => Some((leaf.key(at).to_vec(), page, bytes)),
            Value::Inline(_) => None,
        };
        Ok(Leaf {
            bounds,
            has_checked_neighbours: with_neighbours,
            overflows: (0..leaf.len()).filter_map(overflow).collect(),
        })
    }

    /// Checks a branch page. Returns its child that covers `key`, and narrows `bounds` to that
    /// child.
    fn check_branch(
        &mut self,
        number: u64,
        key: &[u8],
        with_neighbours: bool,
        bounds: &mut Bounds,
    ) -> Result<u64, Fault> {
        let bytes = match self.branches.entry(number) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(self.tree.read_page(number, Kind::Branch)?),
        };
        let page = Page::checked(bytes, Kind::Branch);
        let at = page.find(key);
        for neighbour in [at.wrapping_sub(1), at + 1] {
            if with_neighbours
                && neighbour < page.len()
                && self.checked.insert(page.child(neighbour))
            {
                self.tree.read_any(page.child(neighbour))?;
            }
        }
        if at > 0 {
            page.key(at).clone_into(&mut bounds.0);
        }
        if at + 1 < page.len() {
            bounds.1 = Some(page.key(at + 1).to_vec());
        }
        Ok(page.child(at))
    }
}
