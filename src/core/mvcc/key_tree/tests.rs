//! Compares the tree with a `BTreeMap` under random operations, and checks its invariants and its
//! size.

use std::collections::BTreeMap;

use super::*;
use crate::mvcc::Revision;
use crate::mvcc::watch::testing::Rng;

/// The tree, its model, and the newest main revision.
#[derive(Default)]
struct Pair {
    tree: KeyTree,
    model: BTreeMap<Vec<u8>, KeyIndex>,
    main: i64,
}

impl Pair {
    fn write(&mut self, key: &[u8], is_put: bool) {
        self.main += 1;
        let row = KeyMetadata {
            revision: Revision::first_of(self.main),
            create_revision: i64::from(is_put),
            version: 1,
            row_bytes: 0,
        };
        self.tree.append(key, &mut |index| {
            assert_eq!(index.map(KeyIndex::entries), self.model.get(key).map(KeyIndex::entries));
            row
        });
        self.model
            .entry(key.to_vec())
            .and_modify(|index| index.append(row))
            .or_insert_with(|| KeyIndex::new(row));
    }

    /// Compacts the keys from `first` on, at a revision above all writes.
    fn compact(&mut self, first: &[u8]) {
        self.main += 1;
        let main = self.main;
        let mut empty = Vec::new();
        self.tree.visit_from(first, 0, &mut |key, index| {
            if !index.compact(main, &mut Vec::new()) {
                empty.push(key.to_vec());
            }
            ControlFlow::Continue(())
        });
        empty.iter().for_each(|key| self.tree.remove(key));
        self.model.retain(|key, index| &key[..] < first || index.compact(main, &mut Vec::new()));
    }

    fn check_range(&self, range: &KeyRange<'_>, main: i64) {
        let expected: Vec<_> = self.model.iter().filter(|(key, _)| range.contains(key)).collect();
        let found = self.tree.range(range).map(|(key, index)| (key.to_vec(), index.entries()));
        assert!(
            found.eq(expected.iter().map(|(key, index)| (key.to_vec(), index.entries()))),
            "{range:?}"
        );
        assert_eq!(
            self.tree.count(range, main),
            expected.iter().filter(|(_, index)| index.at(main).is_some()).count()
        );
    }

    /// Checks the whole tree, and returns its height.
    fn check(&self) -> usize {
        self.check_range(&KeyRange::From(b""), self.main);
        assert_eq!(self.tree.len(), self.model.len());
        let live = self.model.iter().filter(|(_, index)| index.live().is_some());
        assert_eq!(
            self.tree.estimated_bytes(),
            live.map(|(key, _)| KEY_OVERHEAD + key.len() as u64).sum::<u64>()
        );
        for (key, index) in &self.model {
            assert_eq!(self.tree.get(key).map(KeyIndex::entries), Some(index.entries()));
        }
        check_node(&self.tree.root)
    }
}

/// Checks a subtree's shape and counts, and returns its height.
fn check_node(node: &Node) -> usize {
    assert!(node.keys.len() <= MAX_KEYS);
    match &node.items {
        Items::Leaf(indexes) => {
            assert_eq!(indexes.len(), node.keys.len());
            assert_eq!(node.live, indexes.iter().filter_map(KeyIndex::live).count());
            assert!(indexes.iter().all(|index| index.newest().revision().main <= node.newest));
            1
        }
        Items::Branch(children) => {
            assert!(children.len() >= 2 && children.len() == node.keys.len() + 1);
            assert_eq!(node.live, children.iter().map(|child| child.live).sum::<usize>());
            assert!(
                children.iter().all(|child| child.newest <= node.newest && child.keys.len() > 0)
            );
            let heights: Vec<_> = children.iter().map(check_node).collect();
            assert!(heights.iter().all(|height| *height == heights[0]));
            heights[0] + 1
        }
    }
}

/// A key that is often a prefix of others, or differs from them only in trailing zeros or after
/// `padding` bytes.
fn random_key(rng: &mut Rng, padding: usize) -> Vec<u8> {
    let mut key = [&b""[..], b"/registry/pods/", b"/registry/pods/team/", b"/registry/secrets/"]
        [rng.below(4)]
    .to_vec();
    key.resize(key.len() + padding * rng.below(3), b'x');
    key.extend((0..rng.below(9)).map(|_| [0, 1, b'x', 0xff][rng.below(4)]));
    key
}

#[test]
fn tree_matches_a_btree_map_as_it_grows_and_shrinks() {
    // Long keys exceed the longest shared prefix, and make a deep tree of small nodes.
    for (seed, padding, writes) in [(1, 0, 4000), (2, 200, 1500), (3, 5000, 200)] {
        let mut rng = Rng::new(seed);
        let mut pair = Pair::default();
        let mut height = 0;
        for deleted_of_8 in [0, 1, 4, 7, 0, 8] {
            for _ in 0..writes * usize::from(deleted_of_8 < 8) {
                pair.write(&random_key(&mut rng, padding), true);
            }
            for key in pair.model.keys().cloned().collect::<Vec<_>>() {
                if rng.below(8) < deleted_of_8 {
                    pair.write(&key, false);
                }
            }
            for _ in 0..10 {
                let first = random_key(&mut rng, padding);
                let end = random_key(&mut rng, padding);
                let main = pair.main - rng.below(writes) as i64 * rng.below(2) as i64;
                for range in
                    [KeyRange::One(&first), KeyRange::From(&first), KeyRange::Between(&first, &end)]
                {
                    pair.check_range(&range, main);
                }
            }
            height = height.max(pair.check());
            pair.compact(&random_key(&mut rng, padding));
            pair.check();
        }
        pair.compact(b"");
        assert!(height >= 3, "seed {seed} must split and merge branches");
        assert_eq!((pair.check(), pair.tree.len()), (1, 0));
    }
}

#[test]
fn every_key_and_separator_works_as_a_bound() {
    let mut pair = Pair::default();
    let keys: Vec<_> = (0..200).map(|n| format!("{n:03}").into_bytes()).collect();
    keys.iter().for_each(|key| pair.write(key, true));
    for key in keys.iter().flat_map(|key| [&key[..], &key[..2]]) {
        for range in [KeyRange::From(key), KeyRange::Between(b"", key), KeyRange::Between(key, key)]
        {
            pair.check_range(&range, 150);
        }
    }
}

#[test]
fn leaves_end_where_namespaces_do() {
    fn leaves(node: &Node) -> Vec<&SortedKeys> {
        match &node.items {
            Items::Leaf(_) => vec![&node.keys],
            Items::Branch(children) => children.iter().flat_map(leaves).collect(),
        }
    }
    let mut pair = Pair::default();
    for n in 0..2000 {
        pair.write(format!("/team-{}/settings-{n:07}", n % 7).as_bytes(), true);
    }
    pair.check();
    for keys in leaves(&pair.tree.root) {
        assert!(keys.shared_len(0, keys.len() - 1) >= "/team-0/settings-".len());
    }
}

/// The heap bytes of a subtree whose keys have one revision each, with 16 bytes of overhead per
/// allocation.
fn heap_bytes(node: &Node) -> usize {
    let items = match &node.items {
        Items::Leaf(indexes) => indexes.capacity() * size_of::<KeyIndex>(),
        Items::Branch(children) => {
            children.capacity() * size_of::<Node>() + children.iter().map(heap_bytes).sum::<usize>()
        }
    };
    items + size_of::<(SortedKeys, [usize; 2])>() + node.keys.heap_bytes() + 4 * 16
}

#[test]
fn kubernetes_keys_take_under_80_bytes_in_any_order() {
    const KEYS: usize = 10_000;
    for stride in [1, KEYS - 1, 6151] {
        let mut pair = Pair::default();
        for n in (0..KEYS).map(|n| n * stride % KEYS) {
            pair.write(
                format!("/registry/pods/team-{:03}/web-7d4b9c8f6d-{n:07}", n / 500).as_bytes(),
                true,
            );
        }
        let per_key = heap_bytes(&pair.tree.root) / KEYS;
        assert!(per_key < 80, "{per_key} bytes per key with stride {stride}");
    }
}

/// Each key sorts just after a group that fills a leaf.
#[test]
fn keys_beside_a_full_group_get_no_leaves_of_their_own() {
    let mut pair = Pair::default();
    for last in 0..MAX_KEYS as u8 {
        pair.write(&[&[1; 30][..], &[last]].concat(), true);
    }
    for shared in 0..20 {
        for last in (5..u8::MAX).rev() {
            pair.write(&[&vec![1; shared][..], &[last]].concat(), true);
        }
    }
    pair.check();
    let per_key = heap_bytes(&pair.tree.root) / pair.tree.len();
    assert!(per_key < 80, "{per_key} bytes per key");
}
