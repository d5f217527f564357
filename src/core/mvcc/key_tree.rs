//! The map from keys to their [`KeyIndex`]: an in-memory B+tree. The counterpart of etcd's
//! `treeIndex`.
//!
//! Unlike a `BTreeMap`, it makes no allocation per key, stores shared prefixes once per node, and
//! counts the keys of a range without visiting them. Kubernetes's keys take half of the memory.
//!
//! Invariants:
//! - All leaves are at the same depth. A branch has at least two children, and only the root can be
//!   an empty leaf.
//! - A branch has one key between each two children: above all keys to its left, and at most the
//!   first to its right.
//!
//! The tree holds no values, and is in memory only: startup rebuilds it from the checkpoint's rows
//! (`loader.rs`).
//!
//! # Layout
//!
//! A node has at most 64 keys, or fewer if they exceed 16 KiB. It stores their shared prefix once,
//! and the first four bytes of each suffix as an integer, so a search compares the prefix once and
//! then mostly integers. A full node splits where those integers change, such as between two
//! namespaces, so that both parts get longer prefixes. A node's arrays grow by a quarter and are
//! trimmed when it splits, so memory use depends little on the order of writes. Only compaction
//! removes keys; a node that falls below 16 keys and 4 KiB merges with a neighbour.
//!
//! # Counting
//!
//! A range response has the `count` of all its keys, whatever its limit. Counting them one by one
//! would make a paged list quadratic. Each node therefore records how many keys in its subtree
//! exist now, and the newest revision written there. A count at that revision or a later one uses
//! the number without descending. It visits only the leaves at both ends of the range, and those
//! written since the revision that it reads.

use std::ops::{ControlFlow, Range};
use std::slice;
use std::sync::Arc;

use super::key_index::{KeyIndex, KeyMetadata};
use super::key_range::KeyRange;
use super::key_set::KeySet;
use super::sorted_keys::{Key, SortedKeys, release, reserve};

/// A node with more keys is split.
const MAX_KEYS: usize = KeySet::CAPACITY;
/// A node with fewer keys is underfull, unless they are long. A split between two groups of keys
/// leaves at least this many on each side.
const MIN_KEYS: usize = MAX_KEYS / 4;
/// A node whose keys occupy more bytes is split too, so that an insertion moves few bytes.
const MAX_BYTES: usize = 16 << 10;
/// Fewest keys of a node that is split. Each half of a branch then has a key and two children.
const MIN_SPLIT_KEYS: usize = 3;
/// Memory per key in bytes, besides the key itself: its slot, its index with one revision, and its
/// share of spare capacity and of the nodes.
const KEY_OVERHEAD: u64 = 70;

/// Returns the metadata of a key's new row, given the key's index if it has one.
pub type NextRow<'f> = &'f mut dyn FnMut(Option<&KeyIndex>) -> KeyMetadata;

/// One end of a range of keys; `None` if it lies outside the subtree.
type Bound<'k> = Option<&'k [u8]>;

/// Every key that has a retained revision, in key order.
#[derive(Default)]
pub struct KeyTree {
    root: Node,
    len: usize,
    /// The total length of the keys at the current revision.
    live_key_bytes: u64,
}

#[derive(Default)]
struct Node {
    /// Copied on write while a [`KeySet`] shares them.
    keys: Arc<SortedKeys>,
    items: Items,
    /// The number of keys in this subtree whose newest revision is a put.
    live: usize,
    /// No main revision in this subtree is higher, so `live` holds for reads from this revision on.
    newest: i64,
}

enum Items {
    /// One index per key.
    Leaf(Vec<KeyIndex>),
    /// One more child than keys.
    Branch(Vec<Node>),
}

impl Default for Items {
    fn default() -> Items {
        Items::Leaf(Vec::new())
    }
}

impl KeyTree {
    /// The number of keys, including deleted ones that are not yet compacted.
    pub fn len(&self) -> usize {
        self.len
    }

    /// The number of keys at the current revision.
    pub fn live_keys(&self) -> usize {
        self.root.live
    }

    /// Estimated memory use in bytes of the keys at the current revision, if none shared a prefix
    /// and each had one revision.
    pub fn estimated_bytes(&self) -> u64 {
        self.live_keys() as u64 * KEY_OVERHEAD + self.live_key_bytes
    }

    /// The total length of the keys at the current revision.
    pub fn live_key_bytes(&self) -> u64 {
        self.live_key_bytes
    }

    /// The keys of `range` that exist, in key order, without copying them.
    pub fn live_sets(&self, range: &KeyRange<'_>) -> Vec<KeySet> {
        let mut sets = Vec::new();
        let mut iter = self.range(range);
        while let Some(first) = iter.positions.next().or_else(|| iter.next_leaf()) {
            let live = [first]
                .into_iter()
                .chain(&mut iter.positions)
                .filter(|at| iter.indexes[*at].live().is_some());
            sets.extend(Some(KeySet::new(iter.keys.clone(), live)).filter(|set| set.len() > 0));
        }
        sets
    }

    /// The index of `key`.
    pub fn get(&self, key: &[u8]) -> Option<&KeyIndex> {
        let (leaf, indexes) = self.root.leaf_for(key);
        leaf.search(key).ok().map(|at| &indexes[at])
    }

    /// The keys of `range` with their indexes, in key order.
    pub fn range<'t, 'r>(&'t self, range: &KeyRange<'r>) -> Iter<'t, 'r> {
        let (first, end) = match *range {
            KeyRange::One(key) => {
                let (keys, indexes) = self.root.leaf_for(key);
                let positions = keys.search(key).map_or(0..0, |at| at..at + 1);
                return Iter { keys, indexes, positions, later: Vec::new(), end: None };
            }
            KeyRange::From(first) => (first, None),
            KeyRange::Between(first, end) => (first, Some(end)),
        };
        let mut iter =
            Iter { keys: &self.root.keys, indexes: &[], positions: 0..0, later: Vec::new(), end };
        iter.descend(&self.root, Some(first));
        iter
    }

    /// The number of keys in `range` that exist at main revision `main`. It visits only the leaves
    /// at both ends of the range and those written after `main`.
    pub fn count(&self, range: &KeyRange<'_>, main: i64) -> usize {
        match *range {
            KeyRange::One(key) => {
                usize::from(self.get(key).is_some_and(|index| index.at(main).is_some()))
            }
            KeyRange::From(first) => self.root.count(Some(first), None, main),
            KeyRange::Between(..) if range.is_empty() => 0,
            KeyRange::Between(first, end) => self.root.count(Some(first), Some(end), main),
        }
    }

    /// Passes the indexes of the keys in `range` to `each` until it breaks. It leaves out the
    /// subtrees that were last written before main revision `main`.
    pub fn visit_written(
        &self,
        range: &KeyRange<'_>,
        main: i64,
        each: &mut impl FnMut(&KeyIndex) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        match *range {
            KeyRange::One(key) => self.get(key).into_iter().try_for_each(each),
            KeyRange::From(first) => self.root.visit_written(Some(first), None, main, each),
            KeyRange::Between(..) if range.is_empty() => ControlFlow::Continue(()),
            KeyRange::Between(first, end) => {
                self.root.visit_written(Some(first), Some(end), main, each)
            }
        }
    }

    /// Estimates from the tree's top levels in which of `parts` equal parts of the tree `key` lies.
    pub fn quantile(&self, key: &[u8], parts: usize) -> usize {
        let mut node = &self.root;
        let mut first = 0;
        let mut width = parts;
        while width > 1
            && let Items::Branch(children) = &node.items
        {
            let at = child_for(&node.keys, key);
            (node, first, width) =
                (&children[at], first + at * width / children.len(), width / children.len());
        }
        first
    }

    /// Appends a row, whose metadata `next_row` returns, to the index of `key`. Adds the key if it
    /// is new.
    pub fn append(&mut self, key: &[u8], next_row: NextRow<'_>) {
        let Appended { is_new, was_live, row } = self.root.append(key, next_row);
        self.len += usize::from(is_new);
        self.live_key_bytes += u64::from(!row.is_tombstone()) * key.len() as u64;
        self.live_key_bytes -= u64::from(was_live) * key.len() as u64;
        if self.root.is_overfull() {
            let mut root = Node::new(
                SortedKeys::default(),
                Items::Branch(vec![std::mem::take(&mut self.root)]),
            );
            root.split_child(0);
            self.root = root;
        }
    }

    /// Passes the keys from `first` on to `each` until it breaks. It leaves out the subtrees that
    /// were last written before main revision `main`. `each` may compact an index, but not append
    /// to it.
    pub fn visit_from(
        &mut self,
        first: &[u8],
        main: i64,
        each: &mut dyn FnMut(Key<'_>, &mut KeyIndex) -> ControlFlow<()>,
    ) {
        let _ = self.root.visit_from(first, main, each);
    }

    /// Removes `key`, which must be in the tree with a tombstone as its newest revision.
    pub fn remove(&mut self, key: &[u8]) {
        self.root.remove(key);
        self.len -= 1;
        if let Items::Branch(children) = &mut self.root.items
            && children.len() == 1
        {
            self.root = children.remove(0);
        }
    }
}

/// The effect of [`Node::append`], which every node on the path records.
struct Appended {
    is_new: bool,
    was_live: bool,
    row: KeyMetadata,
}

impl Node {
    fn new(keys: SortedKeys, items: Items) -> Node {
        let mut node = Node { keys: Arc::new(keys), items, live: 0, newest: 0 };
        node.recount();
        node
    }

    fn recount(&mut self) {
        let add = |(live, newest): (usize, i64), (more, main)| (live + more, newest.max(main));
        (self.live, self.newest) = match &self.items {
            Items::Leaf(indexes) => indexes
                .iter()
                .map(|index| (usize::from(index.live().is_some()), index.newest().revision().main))
                .fold((0, 0), add),
            Items::Branch(children) => {
                children.iter().map(|child| (child.live, child.newest)).fold((0, 0), add)
            }
        };
    }

    fn is_overfull(&self) -> bool {
        self.keys.len() > MAX_KEYS
            || self.keys.size() > MAX_BYTES && self.keys.len() >= MIN_SPLIT_KEYS
    }

    fn is_underfull(&self) -> bool {
        self.keys.len() < MIN_KEYS && self.keys.size() < MAX_BYTES / 4
    }

    fn leaf_for(&self, key: &[u8]) -> (&Arc<SortedKeys>, &[KeyIndex]) {
        let mut node = self;
        loop {
            match &node.items {
                Items::Leaf(indexes) => return (&node.keys, indexes),
                Items::Branch(children) => node = &children[child_for(&node.keys, key)],
            }
        }
    }

    /// Counts the keys in `[first, end)` that exist at `main`.
    fn count(&self, first: Bound<'_>, end: Bound<'_>, main: i64) -> usize {
        if first.is_none() && end.is_none() && self.newest <= main {
            return self.live;
        }
        match &self.items {
            Items::Leaf(indexes) => {
                let indexes = &indexes[self.positions(first, end)];
                indexes.iter().filter(|index| index.at(main).is_some()).count()
            }
            Items::Branch(children) => self
                .subtrees(children, first, end)
                .map(|(child, first, end)| child.count(first, end, main))
                .sum(),
        }
    }

    fn visit_written(
        &self,
        first: Bound<'_>,
        end: Bound<'_>,
        main: i64,
        each: &mut impl FnMut(&KeyIndex) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        if self.newest < main {
            return ControlFlow::Continue(());
        }
        match &self.items {
            Items::Leaf(indexes) => indexes[self.positions(first, end)].iter().try_for_each(each),
            Items::Branch(children) => self
                .subtrees(children, first, end)
                .try_for_each(|(child, first, end)| child.visit_written(first, end, main, each)),
        }
    }

    /// The positions of this leaf's keys in `[first, end)`.
    fn positions(&self, first: Bound<'_>, end: Bound<'_>) -> Range<usize> {
        let position = |key| self.keys.count_below(key);
        first.map_or(0, position)..end.map_or(self.keys.len(), position)
    }

    /// Those of this branch's `children` that overlap `[first, end)`, each with its own bounds.
    fn subtrees<'n, 'k>(
        &self,
        children: &'n [Node],
        first: Bound<'k>,
        end: Bound<'k>,
    ) -> impl Iterator<Item = (&'n Node, Bound<'k>, Bound<'k>)> + use<'n, 'k> {
        let from = first.map_or(0, |first| child_for(&self.keys, first));
        let to = end.map_or(self.keys.len(), |end| self.keys.count_below(end));
        (from..=to).map(move |at| {
            let first = if at == from { first } else { None };
            let end = if at == to { end } else { None };
            (&children[at], first, end)
        })
    }

    /// May leave this node overfull, for its parent to split.
    fn append(&mut self, key: &[u8], next_row: NextRow<'_>) -> Appended {
        let appended = match &mut self.items {
            Items::Leaf(indexes) => match self.keys.search(key) {
                Ok(at) => {
                    let index = &mut indexes[at];
                    let was_live = index.live().is_some();
                    let row = next_row(Some(index));
                    index.append(row);
                    Appended { is_new: false, was_live, row }
                }
                Err(at) => {
                    let row = next_row(None);
                    Arc::make_mut(&mut self.keys).insert(at, key);
                    reserve(indexes, 1);
                    indexes.insert(at, KeyIndex::new(row));
                    Appended { is_new: true, was_live: false, row }
                }
            },
            Items::Branch(children) => {
                let at = child_for(&self.keys, key);
                let appended = children[at].append(key, next_row);
                if children[at].is_overfull() {
                    self.split_child(at);
                }
                appended
            }
        };
        self.live =
            self.live + usize::from(!appended.row.is_tombstone()) - usize::from(appended.was_live);
        self.newest = self.newest.max(appended.row.revision.main);
        appended
    }

    fn visit_from(
        &mut self,
        first: &[u8],
        main: i64,
        each: &mut dyn FnMut(Key<'_>, &mut KeyIndex) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        if self.newest < main {
            return ControlFlow::Continue(());
        }
        match &mut self.items {
            Items::Leaf(indexes) => (self.keys.count_below(first)..indexes.len())
                .try_for_each(|at| each(self.keys.get(at), &mut indexes[at])),
            Items::Branch(children) => children[child_for(&self.keys, first)..]
                .iter_mut()
                .try_for_each(|child| child.visit_from(first, main, each)),
        }
    }

    /// May leave this node underfull, for its parent to merge.
    fn remove(&mut self, key: &[u8]) {
        match &mut self.items {
            Items::Leaf(indexes) => {
                let at = self.keys.search(key).expect("the key to remove must be in the tree");
                assert!(indexes.remove(at).live().is_none(), "only a deleted key is removed");
                release(indexes);
                Arc::make_mut(&mut self.keys).remove(at);
            }
            Items::Branch(children) => {
                let at = child_for(&self.keys, key);
                children[at].remove(key);
                if children[at].is_underfull() {
                    self.merge_children(at.saturating_sub(1));
                }
            }
        }
    }

    fn children(&mut self) -> &mut Vec<Node> {
        let Items::Branch(children) = &mut self.items else {
            unreachable!("only a branch splits and merges its children")
        };
        children
    }

    /// The position of the first key that a split takes from this node. A node that has outgrown
    /// [`MAX_KEYS`] by one key is split between two groups of keys, such as namespaces, so that each
    /// part gets a long prefix. A tiny part could stay tiny, and the other would split again at once.
    fn split_position(&self) -> usize {
        let len = self.keys.len();
        let is_any_part_valid = len == MAX_KEYS + 1 && self.keys.size() <= MAX_BYTES;
        match self.keys.boundary() {
            Some(at) if is_any_part_valid && at.min(len - at) >= MIN_KEYS => at,
            _ => len / 2,
        }
    }

    /// Splits child `at`. Neither part keeps spare capacity, because keys that arrive in order
    /// never return to one of them.
    fn split_child(&mut self, at: usize) {
        let children = self.children();
        let left = &mut children[at];
        let middle = left.split_position();
        let len = left.keys.len();
        let mut separator = left.keys.get(middle).to_vec();
        let right = match &mut left.items {
            Items::Leaf(indexes) => {
                separator.truncate(left.keys.shared_len(middle - 1, middle) + 1);
                Node::new(left.keys.copy(middle..len), Items::Leaf(split_off(indexes, middle)))
            }
            Items::Branch(children) => Node::new(
                left.keys.copy(middle + 1..len),
                Items::Branch(split_off(children, middle + 1)),
            ),
        };
        left.keys = Arc::new(left.keys.copy(0..middle));
        left.recount();
        reserve(children, 1);
        children.insert(at + 1, right);
        Arc::make_mut(&mut self.keys).insert(at, &separator);
    }

    /// Merges children `at` and `at + 1`, and splits the result again if it is too large.
    fn merge_children(&mut self, at: usize) {
        let separator = self.keys.get(at).to_vec();
        Arc::make_mut(&mut self.keys).remove(at);
        let children = self.children();
        let right = children.remove(at + 1);
        release(children);
        let left = &mut children[at];
        match (&mut left.items, right.items) {
            (Items::Leaf(indexes), Items::Leaf(more)) => extend(indexes, more),
            (Items::Branch(children), Items::Branch(more)) => {
                Arc::make_mut(&mut left.keys).push(&separator);
                extend(children, more);
            }
            _ => unreachable!("all leaves are at the same depth"),
        }
        for at in 0..right.keys.len() {
            Arc::make_mut(&mut left.keys).push(&right.keys.get(at).to_vec());
        }
        left.recount();
        if left.is_overfull() {
            self.split_child(at);
        }
    }
}

/// The position of the child that can hold `key`, in a branch with these keys.
fn child_for(separators: &SortedKeys, key: &[u8]) -> usize {
    separators.search(key).map_or_else(|at| at, |at| at + 1)
}

fn split_off<T>(list: &mut Vec<T>, at: usize) -> Vec<T> {
    let rest = list.split_off(at);
    list.shrink_to_fit();
    rest
}

fn extend<T>(list: &mut Vec<T>, mut more: Vec<T>) {
    list.reserve_exact(more.len());
    list.append(&mut more);
}

/// An iterator over the keys of a range and their indexes.
pub struct Iter<'t, 'r> {
    /// The keys of the current leaf.
    keys: &'t Arc<SortedKeys>,
    indexes: &'t [KeyIndex],
    /// The positions in the current leaf that are still to be returned.
    positions: Range<usize>,
    /// For each branch above the current leaf, its children that are still to be visited.
    later: Vec<slice::Iter<'t, Node>>,
    end: Option<&'r [u8]>,
}

impl<'t> Iter<'t, '_> {
    /// Moves to the first key of the subtree that is not below `first`.
    fn descend(&mut self, mut node: &'t Node, first: Option<&[u8]>) {
        self.indexes = loop {
            match &node.items {
                Items::Leaf(indexes) => break indexes,
                Items::Branch(children) => {
                    let at = first.map_or(0, |first| child_for(&node.keys, first));
                    self.later.push(children[at + 1..].iter());
                    node = &children[at];
                }
            }
        };
        let keys = &node.keys;
        self.keys = keys;
        self.positions = node.positions(first, self.end);
        if self.positions.end < keys.len() {
            self.later.clear();
        }
    }

    /// Moves to the next leaf and returns the position of its first key; `None` after the range's
    /// last key.
    fn next_leaf(&mut self) -> Option<usize> {
        loop {
            match self.later.last_mut()?.next() {
                Some(node) => {
                    self.descend(node, None);
                    return self.positions.next();
                }
                None => self.later.pop(),
            };
        }
    }
}

impl<'t> Iterator for Iter<'t, '_> {
    type Item = (Key<'t>, &'t KeyIndex);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let at = self.positions.next().or_else(|| self.next_leaf())?;
        Some((self.keys.get(at), &self.indexes[at]))
    }
}

#[cfg(test)]
mod tests;
