//! Finds a checkpoint's leaves without its meta pages and branch pages.
//!
//! LMDB does not erase the pages that it frees, so the file also holds stale leaves. A commit's
//! free list names them. Without one, [`Leaves::merge`] infers which entries are outdated, and only
//! the digest can prove the result.

use super::check::{FreeList, Walk};
use super::digest::{APPLIED_KEY, SEAL_KEY, Seal, applied_index};
use super::meta::{Meta, PAGE_HEADER, page_sizes, word_at};
use super::page::{Kind, Page, Value};
use super::page_reader::PageReader;
use super::table::{Table, verify_checksum};
use crate::error::Fault;

/// Pages to examine for each possible page size.
const PROBED_PAGES: u64 = 256;

/// The well-formed leaves of the main tree, live or stale, ordered by their first key.
#[derive(Default)]
pub(super) struct Leaves {
    page_bytes: u64,
    list: Vec<Leaf>,
    /// The leaf of the free list that has the latest transaction.
    free: FreeList,
    /// The highest key of an intact row, with its table prefix.
    pub last_row: Vec<u8>,
}

#[derive(Clone)]
struct Leaf {
    number: u64,
    first_key: Vec<u8>,
    /// The applied index and the seal's transaction, each 0 if the leaf lacks it.
    age: (u64, u64),
}

/// Receives an entry's raw key and value, and whether the entry seems to have been deleted. The
/// value is `None` if its overflow pages are gone.
pub(super) type MergeVisitor<'e> =
    &'e mut dyn FnMut(&[u8], Option<&[u8]>, bool) -> Result<(), Fault>;

/// A position in one leaf.
struct Cursor<'l> {
    leaf: &'l Leaf,
    bytes: Vec<u8>,
    at: usize,
}

impl Cursor<'_> {
    fn page(&self) -> Page<'_> {
        Page::checked(&self.bytes, Kind::Leaf)
    }

    fn key(&self) -> &[u8] {
        self.page().key(self.at)
    }
}

impl Leaves {
    /// Reads every page. `page_bytes` is inferred if it is unknown.
    pub fn find(source: PageReader<'_>, page_bytes: Option<u64>) -> Result<Leaves, Fault> {
        let len = source.len()?;
        let count = |size: &u64| {
            (2..PROBED_PAGES.min(len / size))
                .filter(|page| read_leaf(source, *size, *page).is_some())
                .count()
        };
        let page_bytes =
            page_bytes.or_else(|| page_sizes().max_by_key(count)).expect("there are page sizes");
        let mut leaves = Leaves { page_bytes, ..Leaves::default() };
        for number in 2..len / page_bytes {
            if let Some(bytes) = read_leaf(source, page_bytes, number) {
                leaves.add(source, number, &Page::checked(&bytes, Kind::Leaf));
            }
        }
        leaves.list.sort_by(|a, b| a.first_key.cmp(&b.first_key));
        Ok(leaves)
    }

    /// Adds a leaf to the list if it has an intact entry, which those of the free list never have.
    fn add(&mut self, source: PageReader<'_>, number: u64, page: &Page<'_>) {
        let mut age = None;
        for at in 0..page.len() {
            let key = page.key(at);
            let Some(stored) = self.read_value(source, page.value(at)) else { continue };
            let Some(value) = verify_checksum(key, &stored) else { continue };
            let age: &mut (u64, u64) = age.get_or_insert_default();
            match key {
                APPLIED_KEY => age.0 = applied_index(value).unwrap_or(0),
                SEAL_KEY => age.1 = Seal::decode(value).map_or(0, |seal| seal.txn),
                _ if key.starts_with(&[Table::Row as u8]) && *key > *self.last_row => {
                    key.clone_into(&mut self.last_row)
                }
                _ => {}
            }
        }
        match age {
            Some(age) => self.list.push(Leaf { number, first_key: page.key(0).to_vec(), age }),
            None => self.add_free_list(source, page),
        }
    }

    fn add_free_list(&mut self, source: PageReader<'_>, page: &Page<'_>) {
        let mut free = FreeList::default();
        for at in 0..page.len() {
            let record = self
                .read_value(source, page.value(at))
                .filter(|_| page.key(at).len() == size_of::<usize>());
            let Some(record) = record else { return };
            free.add(word_at(page.key(at), 0), &record);
        }
        if !free.is_malformed && free.txn > self.free.txn {
            self.free = free;
        }
    }

    /// The highest applied index in any leaf.
    pub fn applied(&self) -> u64 {
        self.list.iter().map(|leaf| leaf.age.0).max().unwrap_or(0)
    }

    /// The leaves that belong to the commit of `meta`, according to its free list.
    pub fn of_commit(&self, source: PageReader<'_>, meta: Meta) -> Result<Leaves, Fault> {
        Ok(self.without(Walk::new(source, meta, &mut ())?.free_list()?.pages, meta.last_page))
    }

    /// All leaves, except those on a part of the free list that the last sealed commit wrote.
    pub fn not_known_free(&self) -> Leaves {
        let txn = self.list.iter().map(|leaf| leaf.age).max().map_or(0, |age| age.1);
        self.without(
            if self.free.txn == txn { self.free.pages.clone() } else { Vec::new() },
            u64::MAX,
        )
    }

    fn without(&self, mut free: Vec<u64>, last_page: u64) -> Leaves {
        free.sort_unstable();
        let is_live =
            |leaf: &&Leaf| leaf.number <= last_page && free.binary_search(&leaf.number).is_err();
        Leaves {
            page_bytes: self.page_bytes,
            list: self.list.iter().filter(is_live).cloned().collect(),
            ..Leaves::default()
        }
    }

    /// Visits each key of any leaf once, in order.
    pub fn merge(&self, source: PageReader<'_>, each: MergeVisitor<'_>) -> Result<(), Fault> {
        let newest = self.list.iter().map(|leaf| leaf.age).max().filter(|age| age.0 > 0);
        let mut waiting = self.list.iter().peekable();
        // The leaves whose range includes the current key.
        let mut open: Vec<Cursor<'_>> = Vec::new();
        loop {
            let key = open.iter().map(Cursor::key).min().map(<[u8]>::to_vec);
            if let Some(leaf) =
                waiting.next_if(|leaf| key.as_ref().is_none_or(|key| leaf.first_key <= *key))
            {
                open.extend(read_leaf(source, self.page_bytes, leaf.number).map(|bytes| Cursor {
                    leaf,
                    bytes,
                    at: 0,
                }));
                continue;
            }
            let Some(key) = key else { return Ok(()) };
            let mut lacking = open.iter().filter(|cursor| cursor.key() != key);
            // Rows are only appended, so a leaf that has rows on both sides of this one was written
            // after its deletion. In the other tables, only the newest leaf is known to be right.
            let is_deleted = lacking.any(|cursor| {
                key.starts_with(&[Table::Row as u8]) || Some(cursor.leaf.age) == newest
            });
            each(&key, self.best_value(source, &open, &key).as_deref(), is_deleted)?;
            open.retain_mut(|cursor| {
                cursor.at += usize::from(cursor.key() == key);
                cursor.at < cursor.page().len()
            });
        }
    }

    /// The newest intact value of `key` in the `open` leaves, or else a corrupt one.
    fn best_value(
        &self,
        source: PageReader<'_>,
        open: &[Cursor<'_>],
        key: &[u8],
    ) -> Option<Vec<u8>> {
        let holders = open.iter().filter(|cursor| cursor.key() == key);
        let values = holders.filter_map(|cursor| {
            Some((cursor.leaf.age, self.read_value(source, cursor.page().value(cursor.at))?))
        });
        values
            .max_by_key(|(age, stored)| (verify_checksum(key, stored).is_some(), *age))
            .map(|(_, stored)| stored)
    }

    fn read_value(&self, source: PageReader<'_>, value: Value<'_>) -> Option<Vec<u8>> {
        match value {
            Value::Inline(value) => Some(value.to_vec()),
            Value::Overflow { page, bytes } => {
                let mut pages = Vec::new();
                source.read_overflow(self.page_bytes, page, bytes, true, &mut pages).ok()?;
                Some(pages[PAGE_HEADER..][..bytes as usize].to_vec())
            }
        }
    }
}

/// Returns page `number` if it is a well-formed leaf whose keys ascend.
fn read_leaf(source: PageReader<'_>, page_bytes: u64, number: u64) -> Option<Vec<u8>> {
    let mut bytes = vec![0; page_bytes as usize];
    source.read_at(number * page_bytes, &mut bytes).ok()?;
    let page = Page::check(&bytes, number, Kind::Leaf, &mut Vec::new()).ok()?;
    let is_ordered = (1..page.len()).all(|at| page.key(at - 1) < page.key(at));
    is_ordered.then_some(bytes)
}
