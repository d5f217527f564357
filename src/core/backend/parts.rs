//! Splits rows into parts to fill LMDB's pages.
//!
//! LMDB stores a value within one leaf or, from about 2 KB, on its own overflow pages. Three rows
//! of 1.1 KB therefore occupy a 4 KB page, and so does one row of 2.1 KB. An appended row that
//! would leave much of a page empty is split at the page's end instead.
//!
//! A part's key is the row's key plus the part number, starting at 0. Its value starts with the
//! number of the row's bytes that remain, including its own. A reader thus detects a missing part.

use super::meta::PAGE_HEADER;
use super::page::NODE_HEADER;
use super::table::{CRC_BYTES, ROW_KEY, Table};

const PREFIX_BYTES: usize = 4;
/// Overhead in a part's value: the checksum and the remaining length.
const PART_OVERHEAD: usize = CRC_BYTES + PREFIX_BYTES;
/// Smallest free space in bytes that is worth a part, which costs 40 bytes of overhead and one more
/// lookup.
const MIN_PART_BYTES: usize = 128;

/// Whether the entry with this key may be stored in parts.
pub(super) fn may_be_split(tree_key: &[u8]) -> bool {
    tree_key.len() == ROW_KEY && tree_key[0] == Table::Row as u8
}

/// Whether this is the key of a part of a row.
pub(super) fn is_part(tree_key: &[u8]) -> bool {
    tree_key.split_last().is_some_and(|(_, row)| may_be_split(row))
}

/// Encodes a part's prefix: the number of the row's bytes in this part and all later ones.
pub(super) fn encode_remaining(bytes: usize) -> [u8; PREFIX_BYTES] {
    u32::try_from(bytes).expect("a row is far shorter than 4 GiB").to_be_bytes()
}

/// Tracks the free space in the tree's last leaf, by LMDB 0.9's rules (mdb.c: `mdb_leaf_size`,
/// `me_nodemax`).
pub(super) struct LastLeaf {
    page_bytes: usize,
    leaves: usize,
    /// Free bytes in the leaf, or 0 while that is unknown. A wrong value only wastes space.
    free: usize,
}

impl LastLeaf {
    /// Starts tracking a tree that has `leaves` leaf pages.
    pub fn new(page_bytes: usize, leaves: usize) -> LastLeaf {
        LastLeaf { page_bytes, leaves, free: 0 }
    }

    /// The largest node that needs no overflow pages. Two such nodes fill a leaf.
    fn longest_node(&self) -> usize {
        (self.page_bytes - PAGE_HEADER) / 2 / 2 * 2 - 2
    }

    /// Bytes that a node with these key and value lengths occupies in its leaf.
    fn node_bytes(&self, key: usize, value: usize) -> usize {
        let whole = NODE_HEADER + key + value;
        let here = if whole > self.longest_node() {
            NODE_HEADER + key + size_of::<usize>()
        } else {
            whole
        };
        (here + 2).next_multiple_of(2)
    }

    /// Records an appended node. `leaves` is the tree's leaf count afterwards.
    pub fn appended(&mut self, key: usize, value: usize, leaves: usize) {
        if leaves > self.leaves {
            (self.leaves, self.free) = (leaves, self.page_bytes - PAGE_HEADER);
        }
        self.free = self.free.saturating_sub(self.node_bytes(key, value));
    }

    /// Whether a row of `row` bytes should be stored unsplit.
    pub fn keeps_whole(&self, row: usize) -> bool {
        if NODE_HEADER + ROW_KEY + CRC_BYTES + row > self.longest_node() {
            return self.next_part_len(row) == row;
        }
        self.node_bytes(ROW_KEY, CRC_BYTES + row) <= self.free
            || self.part_capacity() < MIN_PART_BYTES
    }

    /// How many of a row's `left` remaining bytes the next part should hold.
    pub fn next_part_len(&self, left: usize) -> usize {
        // Use overflow pages if the part nearly fills them.
        let pages = (PAGE_HEADER + PART_OVERHEAD + left + MIN_PART_BYTES) / self.page_bytes;
        if pages > 0 {
            return left.min(pages * self.page_bytes - PAGE_HEADER - PART_OVERHEAD);
        }
        let longest = self.longest_node() - NODE_HEADER - (ROW_KEY + 1) - PART_OVERHEAD;
        let free = self.part_capacity();
        left.min(longest).min(if free < MIN_PART_BYTES { longest } else { free })
    }

    /// Bytes of row data that fit in the leaf as one part.
    fn part_capacity(&self) -> usize {
        self.free.saturating_sub(self.node_bytes(ROW_KEY + 1, PART_OVERHEAD))
    }
}

/// The error for a missing or misplaced part.
#[derive(Debug)]
pub(super) struct Missing;

/// The key and value of a complete row or other entry.
type Whole<'r> = (&'r [u8], &'r [u8]);

/// Reassembles split rows.
#[derive(Default)]
pub(super) struct Joiner {
    key: Vec<u8>,
    row: Vec<u8>,
    /// Bytes missing from the current row.
    left: usize,
}

impl Joiner {
    /// Accepts the tree's next entry, with its checksum removed. Returns the entry itself, the row
    /// that this part completes, or `None` if more parts must follow.
    pub fn take<'r>(
        &'r mut self,
        key: &'r [u8],
        value: &'r [u8],
    ) -> Result<Option<Whole<'r>>, Missing> {
        if !is_part(key) {
            return self.end().map(|()| Some((key, value)));
        }
        Ok(self.add(key, value)?.then_some((&self.key, &self.row)))
    }

    /// Accepts the next part. Returns true if it completes [`Joiner::row`].
    pub fn add(&mut self, key: &[u8], value: &[u8]) -> Result<bool, Missing> {
        let (number, row) = key.split_last().ok_or(Missing)?;
        let (left, bytes) = value.split_first_chunk::<PREFIX_BYTES>().ok_or(Missing)?;
        let left = u32::from_be_bytes(*left) as usize;
        if *number == 0 && self.left == 0 {
            self.key.clear();
            self.key.extend_from_slice(row);
            self.row.clear();
            self.left = left;
        }
        if self.key != row || self.left != left || bytes.is_empty() || bytes.len() > left {
            return Err(Missing);
        }
        self.row.extend_from_slice(bytes);
        self.left -= bytes.len();
        Ok(self.left == 0)
    }

    /// The most recently reassembled row.
    pub fn row(&self) -> &[u8] {
        &self.row
    }

    /// Checks that no row is left incomplete.
    pub fn end(&self) -> Result<(), Missing> {
        if self.left == 0 { Ok(()) } else { Err(Missing) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: usize = 4096;

    fn key(n: u32) -> Vec<u8> {
        let mut key = vec![Table::Row as u8];
        key.extend_from_slice(&[0; 8]);
        key.extend_from_slice(&n.to_be_bytes());
        key
    }

    /// Simulates appending `rows` rows of `len` bytes. Returns the number of pages and the number
    /// of nodes.
    fn pages(len: usize, rows: usize) -> (usize, usize) {
        let mut last_leaf = LastLeaf::new(PAGE, 0);
        let mut leaves = 0;
        let mut free = 0;
        let mut overflow = 0;
        let mut parts = 0;
        let mut append = |last_leaf: &mut LastLeaf, key: usize, value: usize| {
            let node_bytes = last_leaf.node_bytes(key, value);
            if node_bytes > free {
                (leaves, free) = (leaves + 1, PAGE - PAGE_HEADER);
            }
            free -= node_bytes;
            if NODE_HEADER + key + value > last_leaf.longest_node() {
                overflow += (PAGE_HEADER + value).div_ceil(PAGE);
            }
            parts += 1;
            last_leaf.appended(key, value, leaves);
        };
        for _ in 0..rows {
            if last_leaf.keeps_whole(len) {
                append(&mut last_leaf, ROW_KEY, CRC_BYTES + len);
                continue;
            }
            let mut left = len;
            while left > 0 {
                let part = last_leaf.next_part_len(left);
                append(&mut last_leaf, ROW_KEY + 1, PART_OVERHEAD + part);
                left -= part;
            }
        }
        (leaves + overflow, parts)
    }

    #[test]
    fn pages_are_filled_at_any_row_length() {
        for len in (1..PAGE).step_by(7).chain([4 * PAGE, 10_000, 100_000, 1_500_000]) {
            let (pages, parts) = pages(len, 300);
            // Allow for each part's overhead, and for gaps too small to fill.
            let most = 300 * (len + 32)
                + parts.saturating_sub(300) * 40
                + pages * (PAGE_HEADER + MIN_PART_BYTES + 40);
            assert!(
                (pages - 1) * PAGE <= most,
                "rows of {len} bytes, {parts} parts: {pages} pages, {} allowed",
                most / PAGE
            );
            assert!(parts <= 4 * 300, "rows of {len} bytes are in {parts} parts");
        }
    }

    #[test]
    fn parts_rejoin_and_gaps_are_detected() {
        let row: Vec<u8> = (0..100).collect();
        let part = |number: u8, from: usize, to: usize| {
            let mut key = key(7);
            let mut value = encode_remaining(100 - from).to_vec();
            key.push(number);
            value.extend_from_slice(&row[from..to]);
            (key, value)
        };
        let parts = [part(0, 0, 60), part(1, 60, 90), part(2, 90, 100)];
        let join = |missing: usize| {
            let mut joiner = Joiner::default();
            let mut rows = Vec::new();
            let others = [(key(6), b"before".to_vec()), (key(8), b"after".to_vec())];
            let entries = others[..1]
                .iter()
                .chain(&parts)
                .chain(&others[1..])
                .enumerate()
                .filter(|(n, _)| *n != missing);
            for (_, (key, value)) in entries {
                rows.extend(
                    joiner.take(key, value)?.map(|(key, value)| (key.to_vec(), value.to_vec())),
                );
            }
            joiner.end().map(|()| rows)
        };
        assert_eq!(
            join(9).unwrap(),
            [(key(6), b"before".to_vec()), (key(7), row.clone()), (key(8), b"after".to_vec())]
        );
        for missing in 1..=3 {
            assert!(join(missing).is_err(), "without part {missing}");
        }
    }
}
