//! Walks a table's b-tree in rowid order (sections 1.6 and 1.7 of SQLite's file format).

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::pager::{HEADER_BYTES, Pager};
use super::record::varint;
use super::{corrupt, u32_at};
use crate::error::Fault;

const INTERIOR_PAGE: u8 = 5;
const LEAF_PAGE: u8 = 13;
/// SQLite's own limit on the depth of a b-tree.
const MAX_DEPTH: usize = 20;
/// Largest record that is read into memory. A row of kine holds two values, each within its request
/// limit of 2 MiB.
const MAX_RECORD_BYTES: u64 = 16 << 20;

/// Receives the rowid and the record of each row.
type Visitor<'a> = &'a mut dyn FnMut(i64, &[u8]) -> Result<(), Fault>;

/// Returns whether the caller wants any rowid in a range, which is never empty. A scan skips the
/// pages of the others.
pub type Filter<'a> = &'a dyn Fn(RangeInclusive<i64>) -> bool;

/// Visits the wanted rows of the table at page `root`. `progress` receives the bytes read so far
/// and the size of the database.
pub(super) fn scan(
    pager: &Pager,
    root: u32,
    is_wanted: Filter<'_>,
    progress: &dyn Fn(u64, u64),
    visit: Visitor<'_>,
) -> Result<(), Fault> {
    let pages = Pages { pager, progress, seen: BTreeMap::new(), count: 0 };
    Walk { pages, is_wanted, visit, lower_bound: None, record: Vec::new(), overflow: Vec::new() }
        .descend(root, 1)
}

/// Reads each page at most once, which ends cycles and bounds the time of a scan.
struct Pages<'a> {
    pager: &'a Pager,
    progress: &'a dyn Fn(u64, u64),
    /// One bit per page read, in words of 64 pages. It is sparse because the page count comes from
    /// the file.
    seen: BTreeMap<u32, u64>,
    count: u64,
}

impl Pages<'_> {
    fn read(&mut self, number: u32, page: &mut Vec<u8>) -> Result<(), Fault> {
        if !(1..=self.pager.page_count).contains(&number) {
            return Err(corrupt(&format!("it refers to page {number}, which does not exist")));
        }
        let word = self.seen.entry(number / 64).or_default();
        let bit = 1 << (number % 64);
        if *word & bit != 0 {
            return Err(corrupt(&format!("it refers to page {number} twice")));
        }
        *word |= bit;
        self.count += 1;
        let page_bytes = self.pager.page_bytes as u64;
        (self.progress)(self.count * page_bytes, u64::from(self.pager.page_count) * page_bytes);
        self.pager.read(number, page)
    }
}

struct Walk<'a, 'v> {
    pages: Pages<'a>,
    is_wanted: Filter<'a>,
    visit: Visitor<'v>,
    /// Every row to come must have a greater rowid.
    lower_bound: Option<i64>,
    record: Vec<u8>,
    overflow: Vec<u8>,
}

impl Walk<'_, '_> {
    fn descend(&mut self, number: u32, depth: usize) -> Result<(), Fault> {
        if depth > MAX_DEPTH {
            return Err(corrupt("a b-tree is too deep"));
        }
        let mut page = Vec::new();
        self.pages.read(number, &mut page)?;
        let node = Node::parse(&page, if number == 1 { HEADER_BYTES } else { 0 });
        let node = node.filter(|node| depth == 1 || !node.cells.is_empty());
        let Node { cells, last_child } =
            node.ok_or_else(|| corrupt(&format!("page {number} is malformed")))?;
        for cell in cells {
            match cell {
                Cell::Child { page, max_rowid } => {
                    let min_rowid = self.lower_bound.unwrap_or(i64::MIN).min(max_rowid);
                    if (self.is_wanted)(min_rowid..=max_rowid) {
                        self.descend(page, depth + 1)?;
                    }
                    self.advance(max_rowid, self.lower_bound <= Some(max_rowid))?;
                }
                Cell::Row { rowid, length, local, overflow } => {
                    self.advance(rowid, self.lower_bound < Some(rowid))?;
                    if (self.is_wanted)(rowid..=rowid) {
                        self.read_record(rowid, length, local, overflow)?;
                        (self.visit)(rowid, &self.record)?;
                    }
                }
            }
        }
        last_child.map_or(Ok(()), |child| self.descend(child, depth + 1))
    }

    fn advance(&mut self, rowid: i64, is_in_order: bool) -> Result<(), Fault> {
        self.lower_bound = Some(rowid);
        if is_in_order { Ok(()) } else { Err(corrupt(&format!("row {rowid} is out of order"))) }
    }

    /// Assembles a record of `length` bytes from its `local` part and the chain of overflow pages
    /// that starts at `next`.
    fn read_record(
        &mut self,
        rowid: i64,
        length: u64,
        local: &[u8],
        mut next: u32,
    ) -> Result<(), Fault> {
        if length > MAX_RECORD_BYTES {
            return Err(Fault::new(format!(
                "row {rowid} has {length} bytes, above the limit of {MAX_RECORD_BYTES}"
            )));
        }
        let length = length as usize;
        self.record.clear();
        self.record.reserve_exact(length);
        self.record.extend_from_slice(local);
        while self.record.len() < length {
            self.pages.read(next, &mut self.overflow)?;
            next = u32_at(&self.overflow, 0);
            let content = &self.overflow[4..];
            self.record
                .extend_from_slice(&content[..content.len().min(length - self.record.len())]);
        }
        if next == 0 {
            Ok(())
        } else {
            Err(corrupt(&format!("row {rowid} has too many overflow pages")))
        }
    }
}

/// A page of a table b-tree.
struct Node<'a> {
    cells: Vec<Cell<'a>>,
    /// The child after the last cell of an interior page.
    last_child: Option<u32>,
}

enum Cell<'a> {
    Child {
        page: u32,
        max_rowid: i64,
    },
    Row {
        rowid: i64,
        /// Length of the whole record.
        length: u64,
        /// The start of the record.
        local: &'a [u8],
        /// The page with its continuation, or 0.
        overflow: u32,
    },
}

impl<'a> Node<'a> {
    /// Parses the usable bytes of a page whose header is at offset `start`.
    fn parse(page: &'a [u8], start: usize) -> Option<Node<'a>> {
        let (pointers, last_child) = match page[start] {
            LEAF_PAGE => (start + 8, None),
            INTERIOR_PAGE => (start + 12, Some(u32_at(page, start + 8))),
            _ => return None,
        };
        let count = u16_at(page, start + 3)?;
        let content =
            u16_at(page, start + 5).map(|offset| if offset == 0 { 65_536 } else { offset })?;
        if pointers + 2 * count > content {
            return None;
        }
        // Cells, freeblocks and fragments fill the content area exactly. Otherwise cells overlap,
        // or a row has been lost.
        let mut used =
            usize::from(page[start + 7]) + freeblock_bytes(page, u16_at(page, start + 1)?)?;
        let mut cells = Vec::with_capacity(count);
        for index in 0..count {
            let offset = u16_at(page, pointers + 2 * index).filter(|offset| *offset >= content)?;
            let mut rest = page.get(offset..)?;
            cells.push(if last_child.is_some() {
                Cell::child(&mut rest)?
            } else {
                Cell::row(&mut rest, page.len() as u64)?
            });
            used += (page.len() - offset - rest.len()).max(4);
        }
        (content + used == page.len()).then_some(Node { cells, last_child })
    }
}

impl<'a> Cell<'a> {
    fn child(bytes: &mut &[u8]) -> Option<Cell<'a>> {
        Some(Cell::Child {
            page: u32_at(bytes.split_off(..4)?, 0),
            max_rowid: varint(bytes)?.cast_signed(),
        })
    }

    fn row(bytes: &mut &'a [u8], usable_bytes: u64) -> Option<Cell<'a>> {
        let length = varint(bytes)?;
        let rowid = varint(bytes)?.cast_signed();
        let local = bytes.split_off(..local_bytes(length, usable_bytes) as usize)?;
        let overflow =
            if local.len() as u64 == length { 0 } else { u32_at(bytes.split_off(..4)?, 0) };
        Some(Cell::Row { rowid, length, local, overflow })
    }
}

/// How much of a record of `length` bytes stays in its leaf.
fn local_bytes(length: u64, usable_bytes: u64) -> u64 {
    let most = usable_bytes - 35;
    let least = (usable_bytes - 12) * 32 / 255 - 23;
    if length <= most {
        return length;
    }
    let with_full_overflow_pages = least + (length - least) % (usable_bytes - 4);
    if with_full_overflow_pages <= most { with_full_overflow_pages } else { least }
}

/// The total size of the chain of freeblocks that starts at `offset`. They are in ascending order.
fn freeblock_bytes(page: &[u8], mut offset: usize) -> Option<usize> {
    let mut total = 0;
    while offset != 0 {
        let next = u16_at(page, offset)?;
        let size = u16_at(page, offset + 2)?;
        if next != 0 && next < offset + size.max(4) {
            return None;
        }
        (total, offset) = (total + size, next);
    }
    Some(total)
}

fn u16_at(page: &[u8], offset: usize) -> Option<usize> {
    Some(u16::from_be_bytes(*page.get(offset..)?.first_chunk()?).into())
}
