//! The page verifier: walks LMDB's B+trees with plain reads and validates each page before
//! following it.
//!
//! LMDB 0.9 trusts its pages. A flipped bit in a branch page, a node length or the free list can
//! make it read beyond the map, abort on an assertion, or overwrite a page in use. The verifier
//! therefore runs before LMDB opens the file. It checks page numbers and types, the bounds and
//! order of nodes, and that no page is used twice. Plain reads report an unreadable sector as an
//! error instead of a signal. Startup reads all rows anyway, so verification adds no disk reads.
//!
//! A stale page (a write that the disk acknowledged and lost) can be well-formed. `digest.rs`
//! detects that.
//!
//! It depends on LMDB 0.9's private page layout, as decoded by `meta.rs` and `page.rs`, and on the
//! format of the free list.

use super::meta::{Meta, PAGE_HEADER, Record, word_at};
use super::page::{Kind, Page, Value};
use super::page_reader::PageReader;
use crate::error::Fault;

const WORD: usize = size_of::<usize>();

/// A visitor that receives each entry's raw key and value, including table prefix and checksum.
pub(super) type Visitor<'e> = &'e mut dyn FnMut(&[u8], &[u8]) -> Result<(), Fault>;

/// Steers a [`Walk`], and learns of its pages. `()` walks everything and stops at the first defect.
pub(super) trait Observer {
    /// Whether to visit the subtree or the overflow value that starts at this page.
    fn enters(&mut self, _page: u64) -> bool {
        true
    }

    /// Whether to read overflow values beyond their first page. If not, the visitor receives them
    /// truncated.
    fn reads_values(&self) -> bool {
        true
    }

    /// Receives each visited page, with its contents if they were read.
    fn on_page(&mut self, _page: u64, _bytes: Option<&[u8]>) -> Result<(), Fault> {
        Ok(())
    }

    /// Whether to continue after a corrupt subtree or value.
    fn accepts_gap(&mut self, _is_branch: bool) -> bool {
        false
    }
}

impl Observer for () {}

/// A walk over one commit.
pub(super) struct Walk<'p> {
    source: PageReader<'p>,
    meta: Meta,
    observer: &'p mut dyn Observer,
    /// Whether a part of the current tree was skipped, so that its size is unknown.
    is_partial: bool,
    seen: Seen,
    /// Buffer for the overflow pages of a value.
    value: Vec<u8>,
    nodes: Vec<(usize, usize)>,
    /// Reusable page buffers, one per tree level.
    pages: Vec<Vec<u8>>,
}

/// A bitmap of the pages visited so far.
struct Seen {
    bits: Vec<u64>,
    pages: u64,
}

impl Seen {
    /// Marks a page as visited. Returns false if it is a meta page, lies outside the file, or was
    /// already marked.
    fn insert(&mut self, page: u64) -> bool {
        if !(2..self.pages).contains(&page) {
            return false;
        }
        let Some(word) = usize::try_from(page / 64).ok().and_then(|at| self.bits.get_mut(at))
        else {
            return false;
        };
        let bit = 1 << (page % 64);
        let new = *word & bit == 0;
        *word |= bit;
        new
    }
}

/// How a tree's keys are compared.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Order {
    Bytes,
    /// Native-endian integers of one word each.
    Integers,
}

/// The state of the walk over one tree.
struct Tree<'t, 'e> {
    record: Record,
    found: Record,
    order: Order,
    /// Leaves whose lower bound is at or above this key are counted but not read.
    until: Option<&'t [u8]>,
    each: Visitor<'e>,
}

impl Tree<'_, '_> {
    fn is_valid_key(&self, key: &[u8]) -> bool {
        self.order == Order::Bytes || key.len() == WORD
    }

    /// Compares two keys, which must be valid for this tree.
    fn is_before(&self, a: &[u8], b: &[u8]) -> bool {
        match self.order {
            Order::Bytes => a < b,
            Order::Integers => word_at(a, 0) < word_at(b, 0),
        }
    }
}

/// The key range of a subtree: inclusive lower bound and exclusive upper bound.
type Bounds<'k> = (Option<&'k [u8]>, Option<&'k [u8]>);

impl<'p> Walk<'p> {
    pub fn new(
        source: PageReader<'p>,
        meta: Meta,
        observer: &'p mut dyn Observer,
    ) -> Result<Walk<'p>, Fault> {
        let pages = (source.len()? / meta.page_bytes).min(meta.last_page + 1);
        let words = usize::try_from(pages.div_ceil(64))
            .map_err(|_| Fault::new("the checkpoint is larger than memory"))?;
        let seen = Seen { bits: vec![0; words], pages };
        Ok(Walk {
            source,
            meta,
            observer,
            is_partial: false,
            seen,
            value: Vec::new(),
            nodes: Vec::new(),
            pages: Vec::new(),
        })
    }

    /// Verifies the main tree, and passes its entries to `each` in key order. Leaves that hold only
    /// keys from `until` on are not read.
    pub fn main_tree(&mut self, until: Option<&[u8]>, each: Visitor<'_>) -> Result<(), Fault> {
        self.tree(Tree {
            record: self.meta.main,
            found: Record::default(),
            order: Order::Bytes,
            until,
            each,
        })
    }

    /// Verifies the free list, also against the pages that this walk has visited.
    pub fn free_list(&mut self) -> Result<FreeList, Fault> {
        let mut list = FreeList::default();
        let mut keep = |txn: &[u8], pages: &[u8]| {
            list.add(word_at(txn, 0), pages);
            Ok(())
        };
        self.tree(Tree {
            record: self.meta.free,
            found: Record::default(),
            order: Order::Integers,
            until: None,
            each: &mut keep,
        })?;
        self.check_free_pages(&list)?;
        Ok(list)
    }

    /// Passes `fault` on, unless it is corruption that this walk skips.
    fn skip(&mut self, fault: Fault, is_branch: bool) -> Result<(), Fault> {
        if !fault.is_corruption() || !self.observer.accepts_gap(is_branch) {
            return Err(fault);
        }
        self.is_partial = true;
        Ok(())
    }

    fn enters(&mut self, number: u64) -> bool {
        let enters = self.observer.enters(number);
        self.is_partial |= !enters;
        enters
    }

    fn tree(&mut self, mut tree: Tree<'_, '_>) -> Result<(), Fault> {
        self.is_partial = false;
        if tree.record.depth > 0 {
            let Record { root, depth, .. } = tree.record;
            self.subtree(&mut tree, root, depth - 1, (None, None))?;
        }
        let Record { flags, depth, root, .. } = tree.record;
        let mut found = Record { flags, depth, root, ..tree.found };
        if tree.until.is_some() {
            (found.entries, found.overflow_pages) =
                (tree.record.entries, tree.record.overflow_pages);
        }
        if found != tree.record && !self.is_partial {
            return Err(self.corrupt(
                self.meta.page,
                "the tree's size does not match the meta page: rows are missing",
            ));
        }
        Ok(())
    }

    /// `height` is the number of levels below the page.
    fn subtree(
        &mut self,
        tree: &mut Tree<'_, '_>,
        number: u64,
        height: u16,
        bounds: Bounds<'_>,
    ) -> Result<(), Fault> {
        if !self.seen.insert(number) {
            return Err(self.corrupt(number, "the page is used twice, or lies outside the file"));
        }
        if !self.enters(number) {
            return Ok(());
        }
        let kind = Kind::at_height(height);
        match kind {
            Kind::Leaf => tree.found.leaf_pages += 1,
            Kind::Branch => tree.found.branch_pages += 1,
        }
        if kind == Kind::Leaf
            && tree.until.is_some_and(|until| bounds.0.is_some_and(|low| low >= until))
        {
            return Ok(());
        }
        let mut bytes = self.pages.pop().unwrap_or_default();
        bytes.resize(self.meta.page_bytes as usize, 0);
        self.source.read_at(number * self.meta.page_bytes, &mut bytes)?;
        self.observer.on_page(number, Some(&bytes))?;
        let mut nodes = std::mem::take(&mut self.nodes);
        let page = Page::check(&bytes, number, kind, &mut nodes);
        self.nodes = nodes;
        let page = page.map_err(|what| self.corrupt(number, what))?;
        match kind {
            Kind::Leaf => self.leaf(tree, number, &page, bounds)?,
            Kind::Branch => self.branch(tree, number, &page, height, bounds)?,
        }
        self.pages.push(bytes);
        Ok(())
    }

    fn branch(
        &mut self,
        tree: &mut Tree<'_, '_>,
        number: u64,
        page: &Page<'_>,
        height: u16,
        (low, high): Bounds<'_>,
    ) -> Result<(), Fault> {
        // LMDB ignores the first node's key: all keys below the second node's belong to the first
        // child.
        let mut from = low;
        for at in 0..page.len() {
            let to = if at + 1 < page.len() { Some(page.key(at + 1)) } else { high };
            if to.is_some_and(|to| {
                !tree.is_valid_key(to) || from.is_some_and(|from| !tree.is_before(from, to))
            }) {
                return Err(self.corrupt(number, "the branch page's keys are out of order"));
            }
            self.subtree(tree, page.child(at), height - 1, (from, to))
                .or_else(|fault| self.skip(fault, height > 1))?;
            from = to;
        }
        Ok(())
    }

    fn leaf(
        &mut self,
        tree: &mut Tree<'_, '_>,
        number: u64,
        page: &Page<'_>,
        (low, high): Bounds<'_>,
    ) -> Result<(), Fault> {
        let mut last = None;
        for at in 0..page.len() {
            let key = page.key(at);
            let follows = tree.is_valid_key(key)
                && match last {
                    Some(last) => tree.is_before(last, key),
                    None => low.is_none_or(|low| !tree.is_before(key, low)),
                };
            if !follows || high.is_some_and(|high| !tree.is_before(key, high)) {
                return Err(self.corrupt(number, "the leaf page's keys are out of order"));
            }
            last = Some(key);
            tree.found.entries += 1;
            match page.value(at) {
                Value::Inline(value) => (tree.each)(key, value)?,
                Value::Overflow { page, .. } if !self.enters(page) => {}
                Value::Overflow { page, bytes } => match self.overflow(page, bytes) {
                    Ok(pages) => {
                        tree.found.overflow_pages += pages;
                        (tree.each)(
                            key,
                            &self.value
                                [PAGE_HEADER..self.value.len().min(PAGE_HEADER + bytes as usize)],
                        )?;
                    }
                    Err(fault) => self.skip(fault, false)?,
                },
            }
        }
        Ok(())
    }

    /// Reads the overflow pages that start at page `number` and hold a value of `bytes` bytes.
    /// Returns how many they are.
    fn overflow(&mut self, number: u64, bytes: u64) -> Result<u64, Fault> {
        let page_bytes = self.meta.page_bytes;
        let pages = self.source.read_overflow(
            page_bytes,
            number,
            bytes,
            self.observer.reads_values(),
            &mut self.value,
        )?;
        let mut contents = self.value.chunks_exact(page_bytes as usize);
        for page in number..number + pages {
            if !self.seen.insert(page) {
                return Err(self.corrupt(page, "the page is used twice, or lies outside the file"));
            }
            self.observer.on_page(page, contents.next())?;
        }
        Ok(pages)
    }

    fn check_free_pages(&mut self, list: &FreeList) -> Result<(), Fault> {
        if list.is_malformed {
            return Err(self.corrupt_free_list("it is out of order"));
        }
        let mut beyond = 0;
        for &page in &list.pages {
            if (self.seen.pages..=self.meta.last_page).contains(&page) {
                beyond += 1;
            } else if !self.seen.insert(page) {
                return Err(
                    self.corrupt_free_list(&format!("page {page} is in use or listed twice"))
                );
            }
        }
        // The file may end before pages that were never written, but all of those must be free.
        if beyond != self.meta.last_page + 1 - self.seen.pages {
            return Err(self.corrupt(self.seen.pages, "the file ends before its last page"));
        }
        Ok(())
    }

    fn corrupt_free_list(&self, what: &str) -> Fault {
        self.corrupt(
            self.meta.free.root.min(self.meta.last_page),
            &format!("the free list is invalid: {what}"),
        )
    }

    fn corrupt(&self, page: u64, what: &str) -> Fault {
        self.source.corrupt(page.saturating_mul(self.meta.page_bytes), what)
    }
}

/// The records of LMDB's free list. Each has the pages that one transaction freed.
#[derive(Default)]
pub(super) struct FreeList {
    pub pages: Vec<u64>,
    /// The transaction of the last record.
    pub txn: u64,
    pub is_malformed: bool,
}

impl FreeList {
    /// Adds a record: a length followed by page numbers in descending order (LMDB's `MDB_IDL`).
    pub fn add(&mut self, txn: u64, record: &[u8]) {
        let mut words = record.as_chunks::<WORD>().0.iter().map(|word| word_at(word, 0));
        let len = words.next().unwrap_or(0);
        let start = self.pages.len();
        self.pages.extend(words.take(len as usize));
        let added = &self.pages[start..];
        self.is_malformed |= added.len() as u64 != len || !added.is_sorted_by(|a, b| a > b);
        self.txn = txn;
    }
}
