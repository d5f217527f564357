//! The keys of one [tree](super::key_tree) node, packed into one buffer.
//!
//! Neighbouring keys share long prefixes, such as `/registry/pods/team-007/web-`. The prefix is
//! stored and compared once per node, and most other comparisons are of integers.

use std::cmp::Ordering;
use std::ops::Range;

/// Longest shared prefix in bytes. An unrelated key makes every key of the node store the prefix
/// again, so this bounds the memory that one insertion can add.
const MAX_PREFIX: usize = 256;

/// A short list of distinct keys in ascending order.
#[derive(Clone, Default)]
pub struct SortedKeys {
    /// The shared prefix, followed by the rest (the suffix) of each key.
    bytes: Vec<u8>,
    prefix_len: usize,
    slots: Vec<Slot>,
}

#[derive(Clone, Copy)]
struct Slot {
    /// The [`head`] of the suffix.
    head: u32,
    /// The offset in [`SortedKeys::bytes`] at which the suffix ends.
    end: u32,
}

/// A borrowed key, whose bytes are not contiguous.
#[derive(Clone, Copy)]
pub struct Key<'k> {
    keys: &'k SortedKeys,
    at: usize,
}

impl Key<'_> {
    /// The length in bytes.
    pub fn len(self) -> usize {
        self.keys.prefix_len + self.keys.suffix(self.at).len()
    }

    /// Copies the key.
    pub fn to_vec(self) -> Vec<u8> {
        let mut key = Vec::with_capacity(self.len());
        self.append_to(&mut key);
        key
    }

    /// Appends the key to `buffer`.
    pub fn append_to(self, buffer: &mut Vec<u8>) {
        buffer.extend_from_slice(self.keys.prefix());
        buffer.extend_from_slice(self.keys.suffix(self.at));
    }
}

impl SortedKeys {
    /// The number of keys.
    pub fn len(&self) -> usize {
        self.slots.len()
    }

    /// The bytes that the keys occupy.
    pub fn size(&self) -> usize {
        self.bytes.len()
    }

    /// The bytes allocated, including spare capacity.
    #[cfg(test)]
    pub(crate) fn heap_bytes(&self) -> usize {
        self.bytes.capacity() + self.slots.capacity() * size_of::<Slot>()
    }

    /// The key at position `at`.
    pub fn get(&self, at: usize) -> Key<'_> {
        Key { keys: self, at }
    }

    fn prefix(&self) -> &[u8] {
        &self.bytes[..self.prefix_len]
    }

    fn start(&self, at: usize) -> usize {
        at.checked_sub(1).map_or(self.prefix_len, |before| self.slots[before].end as usize)
    }

    fn suffix(&self, at: usize) -> &[u8] {
        &self.bytes[self.start(at)..self.slots[at].end as usize]
    }

    /// The length of the prefix that the keys at two positions share.
    pub fn shared_len(&self, first: usize, second: usize) -> usize {
        self.prefix_len + shared_len(self.suffix(first), self.suffix(second))
    }

    /// The position nearest to the middle at which the [`head`] changes. Either side of it has a
    /// longer prefix than all keys together, or heads that tell its keys apart.
    pub fn boundary(&self) -> Option<usize> {
        let boundaries =
            (1..self.len()).filter(|at| self.slots[at - 1].head != self.slots[*at].head);
        boundaries.min_by_key(|at| at.abs_diff(self.len() / 2))
    }

    /// The position of `key`, or as the error the position at which to insert it.
    pub fn search(&self, key: &[u8]) -> Result<usize, usize> {
        let Some(suffix) = key.strip_prefix(self.prefix()) else {
            return Err(if key < self.prefix() { 0 } else { self.len() });
        };
        let head = head(suffix);
        // The heads are searched without branches, which the processor could not predict.
        let mut low = self.slots.partition_point(|slot| slot.head < head);
        let is_equal = |at: usize| self.slots.get(at).is_some_and(|slot| slot.head == head);
        let mut high = if is_equal(low + 1) {
            self.slots.partition_point(|slot| slot.head <= head)
        } else {
            low + usize::from(is_equal(low))
        };
        while low < high {
            let middle = low.midpoint(high);
            match self.suffix(middle).cmp(suffix) {
                Ordering::Less => low = middle + 1,
                Ordering::Equal => return Ok(middle),
                Ordering::Greater => high = middle,
            }
        }
        Err(low)
    }

    /// The number of keys below `key`.
    pub fn count_below(&self, key: &[u8]) -> usize {
        self.search(key).unwrap_or_else(|at| at)
    }

    /// Inserts `key` at position `at`, which must keep the order.
    pub fn insert(&mut self, at: usize, key: &[u8]) {
        if self.slots.is_empty() {
            self.prefix_len = key.len().min(MAX_PREFIX);
            self.bytes = key[..self.prefix_len].to_vec();
        } else if !key.starts_with(self.prefix()) {
            *self = self.copy_with_prefix(0..self.len(), shared_len(self.prefix(), key));
        }
        let suffix = &key[self.prefix_len..];
        let start = self.start(at);
        let old_len = self.bytes.len();
        let end = start + suffix.len();
        reserve(&mut self.bytes, suffix.len());
        self.bytes.extend_from_slice(suffix);
        self.bytes.copy_within(start..old_len, end);
        self.bytes[start..end].copy_from_slice(suffix);
        let added = offset(self.bytes.len()) - offset(old_len);
        for slot in &mut self.slots[at..] {
            slot.end += added;
        }
        reserve(&mut self.slots, 1);
        self.slots.insert(at, Slot { head: head(suffix), end: offset(end) });
    }

    /// Appends `key`, which must be above all others.
    pub fn push(&mut self, key: &[u8]) {
        self.insert(self.len(), key);
    }

    /// Removes the key at position `at`.
    pub fn remove(&mut self, at: usize) {
        let start = self.start(at);
        let end = self.slots.remove(at).end as usize;
        self.bytes.drain(start..end);
        let removed = offset(end - start);
        for slot in &mut self.slots[at..] {
            slot.end -= removed;
        }
        release(&mut self.bytes);
        release(&mut self.slots);
    }

    /// Copies the keys at `positions`, which must not be empty, with the longest prefix that they
    /// share.
    pub fn copy(&self, positions: Range<usize>) -> SortedKeys {
        let prefix_len = self.shared_len(positions.start, positions.end - 1).min(MAX_PREFIX);
        self.copy_with_prefix(positions, prefix_len)
    }

    fn copy_with_prefix(&self, positions: Range<usize>, prefix_len: usize) -> SortedKeys {
        // Either the old prefix's tail moves into each suffix, or each suffix's start moves into
        // the prefix.
        let (kept, tail) = self.prefix().split_at(prefix_len.min(self.prefix_len));
        let gained = prefix_len - kept.len();
        let suffixes = self.start(positions.end) - self.start(positions.start);
        let mut bytes = Vec::with_capacity(
            prefix_len + suffixes + positions.len() * tail.len() - positions.len() * gained,
        );
        bytes.extend_from_slice(kept);
        bytes.extend_from_slice(&self.suffix(positions.start)[..gained]);
        let mut slots = Vec::with_capacity(positions.len());
        for at in positions {
            let start = bytes.len();
            bytes.extend_from_slice(tail);
            bytes.extend_from_slice(&self.suffix(at)[gained..]);
            slots.push(Slot { head: head(&bytes[start..]), end: offset(bytes.len()) });
        }
        SortedKeys { bytes, prefix_len, slots }
    }
}

/// The first four bytes, padded with zeros, as a number. If the heads of two suffixes differ, they
/// order the suffixes.
fn head(suffix: &[u8]) -> u32 {
    match suffix.first_chunk() {
        Some(first) => u32::from_be_bytes(*first),
        None => suffix.iter().zip([24, 16, 8]).map(|(byte, shift)| u32::from(*byte) << shift).sum(),
    }
}

fn shared_len(first: &[u8], second: &[u8]) -> usize {
    first.iter().zip(second).take_while(|(first, second)| first == second).count()
}

fn offset(bytes: usize) -> u32 {
    u32::try_from(bytes).expect("a node is split long before its keys reach 4 GiB")
}

/// Makes room for `more` items. The list grows by a quarter, because doubling would leave much of
/// the index unused.
pub fn reserve<T>(list: &mut Vec<T>, more: usize) {
    if list.capacity() - list.len() < more {
        list.reserve_exact(more + list.len() / 4);
    }
}

/// Frees a list's spare capacity once less than half of it is used.
pub fn release<T>(list: &mut Vec<T>) {
    if list.len() < list.capacity() / 2 {
        list.shrink_to_fit();
    }
}
