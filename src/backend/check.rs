//! The page verifier: walks LMDB's B+trees with plain reads and validates each page before
//! following it.
//!
//! LMDB 0.9 trusts its pages. A flipped bit in a branch page, a node length or the free list can
//! make it read beyond the map, abort on an assertion, or overwrite a page in use. The verifier
//! therefore runs before LMDB opens the file. It checks page numbers and types, the bounds and
//! order of nodes, and that no page is used twice. Plain reads report an unreadable sector as an
//! error instead of a signal. Startup reads all rows anyway, so verification adds no disk reads.
//!
//! The verifier cannot detect a stale page (a write that the disk acknowledged and lost) that holds
//! the same number of rows within the same key bounds.
//!
//! It depends on LMDB 0.9's private page layout, as decoded by `meta.rs` and `page.rs`, and on the
//! format of the free list.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::REMEDY;
use super::meta::{Meta, PAGE_HEADER, Record, word_at};
use super::page::{Kind, Page, Value, overflow_pages};
use crate::error::Fault;

const WORD: usize = size_of::<usize>();

/// A visitor that receives each entry's raw key and value, including table prefix and checksum.
pub(super) type Visitor<'e> = &'e mut dyn FnMut(&[u8], &[u8]) -> Result<(), Fault>;

/// Verifies all branch pages, the free list, and the leaves that can hold keys below `rows`.
pub(super) fn check_structure(path: &Path, rows: &[u8]) -> Result<(), Fault> {
    Walk::open(path)?.run(Some(rows), &mut |_, _| Ok(()))
}

/// Verifies the whole file, and passes every entry to `each` in key order.
pub(super) fn check_all(path: &Path, each: Visitor<'_>) -> Result<(), Fault> {
    Walk::open(path)?.run(None, each)
}

/// Like [`check_all`] for the commit that `meta` describes, but calls `on_gap` in place of each
/// corrupt part and continues.
pub(super) fn check_readable(path: &Path, meta: Meta, each: Visitor<'_>, on_gap: &dyn Fn()) -> Result<(), Fault> {
    let file = File::open(path).map_err(|e| Fault::io("open", path, &e))?;
    let mut walk = Walk { on_gap: Some(on_gap), ..Walk::new(path, file, meta)? };
    walk.tree(Tree { record: meta.main, found: Record::default(), order: Order::Bytes, until: None, each })
}

struct Walk<'p> {
    /// If set, corrupt subtrees and values are skipped.
    on_gap: Option<&'p dyn Fn()>,
    has_gaps: bool,
    path: &'p Path,
    file: File,
    meta: Meta,
    seen: Seen,
    /// Buffer for a value on overflow pages.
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
        let Some(word) = usize::try_from(page / 64).ok().and_then(|at| self.bits.get_mut(at)) else { return false };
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
    fn open(path: &'p Path) -> Result<Walk<'p>, Fault> {
        let file = File::open(path).map_err(|e| Fault::io("open", path, &e))?;
        let meta = Meta::newest(path, &file)?;
        Walk::new(path, file, meta)
    }

    fn new(path: &'p Path, file: File, meta: Meta) -> Result<Walk<'p>, Fault> {
        let len = file.metadata().map_err(|e| Fault::io("stat", path, &e))?.len();
        let pages = (len / meta.page_bytes).min(meta.last_page + 1);
        let words = usize::try_from(pages.div_ceil(64)).map_err(|_| Fault::new("the checkpoint is larger than memory"))?;
        let seen = Seen { bits: vec![0; words], pages };
        Ok(Walk {
            on_gap: None,
            has_gaps: false,
            path,
            file,
            meta,
            seen,
            value: Vec::new(),
            nodes: Vec::new(),
            pages: Vec::new(),
        })
    }

    /// Passes `fault` on, unless it is corruption that this walk skips.
    fn skip(&mut self, fault: Fault) -> Result<(), Fault> {
        let Some(on_gap) = self.on_gap.filter(|_| fault.is_corruption()) else { return Err(fault) };
        self.has_gaps = true;
        on_gap();
        Ok(())
    }

    fn run(&mut self, until: Option<&[u8]>, each: Visitor<'_>) -> Result<(), Fault> {
        let main = self.meta.main;
        self.tree(Tree { record: main, found: Record::default(), order: Order::Bytes, until, each })?;
        let mut lists: Vec<Box<[u8]>> = Vec::new();
        let mut keep = |_: &[u8], list: &[u8]| {
            lists.push(list.into());
            Ok(())
        };
        let free = self.meta.free;
        self.tree(Tree { record: free, found: Record::default(), order: Order::Integers, until: None, each: &mut keep })?;
        self.free_pages(&lists)
    }

    fn tree(&mut self, mut tree: Tree<'_, '_>) -> Result<(), Fault> {
        if tree.record.depth > 0 {
            let Record { root, depth, .. } = tree.record;
            self.subtree(&mut tree, root, depth - 1, (None, None))?;
        }
        let Record { flags, depth, root, .. } = tree.record;
        let mut found = Record { flags, depth, root, ..tree.found };
        if tree.until.is_some() {
            (found.entries, found.overflow_pages) = (tree.record.entries, tree.record.overflow_pages);
        }
        if found != tree.record && !self.has_gaps {
            return Err(self.corrupt(self.meta.page, "the tree's size does not match the meta page: rows are missing"));
        }
        Ok(())
    }

    /// `height` is the number of levels below the page.
    fn subtree(&mut self, tree: &mut Tree<'_, '_>, number: u64, height: u16, bounds: Bounds<'_>) -> Result<(), Fault> {
        if !self.seen.insert(number) {
            return Err(self.corrupt(number, "the page is used twice, or lies outside the file"));
        }
        let kind = if height == 0 { Kind::Leaf } else { Kind::Branch };
        match kind {
            Kind::Leaf => tree.found.leaf_pages += 1,
            Kind::Branch => tree.found.branch_pages += 1,
        }
        if kind == Kind::Leaf && tree.until.is_some_and(|until| bounds.0.is_some_and(|low| low >= until)) {
            return Ok(());
        }
        let mut bytes = self.pages.pop().unwrap_or_default();
        bytes.resize(self.meta.page_bytes as usize, 0);
        self.read(number, &mut bytes)?;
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
            if to.is_some_and(|to| !tree.is_valid_key(to) || from.is_some_and(|from| !tree.is_before(from, to))) {
                return Err(self.corrupt(number, "the branch page's keys are out of order"));
            }
            self.subtree(tree, page.child(at), height - 1, (from, to)).or_else(|fault| self.skip(fault))?;
            from = to;
        }
        Ok(())
    }

    fn leaf(&mut self, tree: &mut Tree<'_, '_>, number: u64, page: &Page<'_>, (low, high): Bounds<'_>) -> Result<(), Fault> {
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
                Value::Overflow { page, bytes } => match self.overflow(page, bytes) {
                    Ok(pages) => {
                        tree.found.overflow_pages += pages;
                        (tree.each)(key, &self.value)?;
                    }
                    Err(fault) => self.skip(fault)?,
                },
            }
        }
        Ok(())
    }

    /// Reads a value of `bytes` bytes from the overflow pages that start at page `number`. Returns
    /// how many pages it occupies.
    fn overflow(&mut self, number: u64, bytes: u64) -> Result<u64, Fault> {
        let mut header = [0; PAGE_HEADER];
        let begins = (2..self.seen.pages).contains(&number);
        if begins {
            self.read(number, &mut header)?;
        }
        let pages = overflow_pages(&header, number).filter(|_| begins).unwrap_or(0);
        if (PAGE_HEADER as u64 + bytes).div_ceil(self.meta.page_bytes) > pages {
            return Err(self.corrupt(number, "expected the overflow pages of a value"));
        }
        for page in number..number + pages {
            if !self.seen.insert(page) {
                return Err(self.corrupt(page, "the page is used twice, or lies outside the file"));
            }
        }
        let mut value = std::mem::take(&mut self.value);
        value.resize(bytes as usize, 0);
        self.read_at(number * self.meta.page_bytes + PAGE_HEADER as u64, &mut value)?;
        self.value = value;
        Ok(pages)
    }

    /// Verifies the free lists. Each is a length followed by page numbers in descending order
    /// (LMDB's `MDB_IDL`).
    fn free_pages(&mut self, lists: &[Box<[u8]>]) -> Result<(), Fault> {
        let mut beyond = 0;
        for list in lists {
            let mut words = list.chunks_exact(WORD).map(|word| word_at(word, 0));
            let mut last = u64::MAX;
            for _ in 0..words.next().unwrap_or(0) {
                let Some(page) = words.next().filter(|page| *page < last) else {
                    return Err(self.corrupt_free_list("it is out of order"));
                };
                last = page;
                if (self.seen.pages..=self.meta.last_page).contains(&page) {
                    beyond += 1;
                } else if !self.seen.insert(page) {
                    return Err(self.corrupt_free_list(&format!("page {page} is in use or listed twice")));
                }
            }
        }
        // The file may end before pages that were never written, but all of those must be free.
        if beyond != self.meta.last_page + 1 - self.seen.pages {
            return Err(self.corrupt(self.seen.pages, "the file ends before its last page"));
        }
        Ok(())
    }

    fn corrupt_free_list(&self, what: &str) -> Fault {
        self.corrupt(self.meta.free.root.min(self.meta.last_page), &format!("the free list is invalid: {what}"))
    }

    fn read(&self, number: u64, bytes: &mut [u8]) -> Result<(), Fault> {
        self.read_at(number * self.meta.page_bytes, bytes)
    }

    fn read_at(&self, at: u64, bytes: &mut [u8]) -> Result<(), Fault> {
        self.file.read_exact_at(bytes, at).map_err(|e| match e.kind() {
            io::ErrorKind::UnexpectedEof => Fault::corrupt_at(self.path.to_owned(), at, "the file ends here", REMEDY),
            _ => Fault::corrupt(format!("cannot read {} at byte {at}: {e}", self.path.display())),
        })
    }

    fn corrupt(&self, page: u64, what: &str) -> Fault {
        Fault::corrupt_at(self.path.to_owned(), page.saturating_mul(self.meta.page_bytes), what, REMEDY)
    }
}
