//! The keys of a large deletion. They share the key tree's buffers, so their length costs no
//! memory.

use std::sync::Arc;

use bytes::Bytes;

use super::sorted_keys::{Key, SortedKeys};

/// [`KeySet::pack`] starts a new set once the keys occupy this many bytes.
const PACKED_BYTES: usize = 16 << 10;

/// Some of the keys of one list, in key order.
#[derive(Clone)]
pub(crate) struct KeySet {
    list: Arc<SortedKeys>,
    /// One bit per position in `list`.
    members: u64,
}

impl KeySet {
    /// Most keys in the list.
    pub(super) const CAPACITY: usize = u64::BITS as usize;

    pub(super) fn new(list: Arc<SortedKeys>, positions: impl Iterator<Item = usize>) -> KeySet {
        assert!(list.len() <= KeySet::CAPACITY, "a leaf has too many keys");
        KeySet { list, members: positions.fold(0, |members, at| members | 1 << at) }
    }

    /// Moves distinct keys, which must be in ascending order, into sets.
    pub(super) fn pack(keys: impl Iterator<Item = Bytes>) -> Vec<KeySet> {
        let mut keys = keys.peekable();
        let mut sets = Vec::new();
        while keys.peek().is_some() {
            let mut list = SortedKeys::default();
            while let Some(key) =
                keys.next_if(|_| list.len() < KeySet::CAPACITY && list.size() < PACKED_BYTES)
            {
                list.push(&key);
            }
            let positions = 0..list.len();
            sets.push(KeySet::new(Arc::new(list), positions));
        }
        sets
    }

    pub(super) fn len(&self) -> usize {
        self.members.count_ones() as usize
    }

    /// The total length of the keys, plus `overhead` bytes for each.
    pub(super) fn bytes(&self, overhead: usize) -> usize {
        self.iter().map(|key| key.len() + overhead).sum()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = Key<'_>> {
        (0..self.list.len()).filter(|at| self.members & 1 << at != 0).map(|at| self.list.get(at))
    }

    /// Copies the keys one at a time.
    pub fn keys(&self) -> impl Iterator<Item = Vec<u8>> {
        self.iter().map(Key::to_vec)
    }
}
