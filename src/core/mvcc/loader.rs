//! Builds the key tree at startup, from rows that arrive in revision order.
//!
//! Consecutive rows lie far apart in a large tree, so each insertion would wait for several cache
//! misses. The loader therefore distributes a batch of rows over buckets of neighbouring keys, and
//! inserts one bucket after another. That is cheaper than sorting the batch, and gives nearly the
//! same locality.
//!
//! There are 256 buckets, chosen by the tree's top levels. A batch holds 16 bytes for each key
//! already in the tree, which bounds the extra memory. Meanwhile the `read-ahead` thread has the
//! kernel read the file sequentially.

use super::key_index::KeyMetadata;
use super::key_tree::KeyTree;

/// With a million keys, a bucket's part of the tree is about 300 KB, which fits a Raspberry Pi's L2
/// cache.
const BUCKETS: usize = 256;
/// The size of a batch in bytes per key in the tree: several rows for each leaf, and a quarter of
/// the tree's memory.
const BATCH_BYTES_PER_KEY: usize = 16;
/// A tree with fewer keys fits the cache, so rows go straight into it.
const MIN_BATCHED_KEYS: usize = 4096;

/// A key tree under construction.
#[derive(Default)]
pub struct Loader {
    tree: KeyTree,
    /// The current batch. The tree does not change while it fills, so all rows of a key share a
    /// bucket and stay in order.
    buckets: Vec<Bucket>,
    batch_bytes: usize,
}

#[derive(Clone, Default)]
struct Bucket {
    /// The keys of `rows`, concatenated.
    keys: Vec<u8>,
    /// Each row with the length of its key.
    rows: Vec<(KeyMetadata, usize)>,
}

impl Loader {
    /// Adds a row. The rows of each key must arrive in revision order.
    pub fn add(&mut self, key: &[u8], row: KeyMetadata) {
        if self.tree.len() < MIN_BATCHED_KEYS {
            return self.tree.append(key, &mut |_| row);
        }
        if self.buckets.is_empty() {
            self.buckets = vec![Bucket::default(); BUCKETS];
        }
        let bucket = &mut self.buckets[self.tree.quantile(key, BUCKETS)];
        bucket.keys.extend_from_slice(key);
        bucket.rows.push((row, key.len()));
        self.batch_bytes += key.len() + size_of::<(KeyMetadata, usize)>();
        if self.batch_bytes / BATCH_BYTES_PER_KEY >= self.tree.len() {
            self.flush();
        }
    }

    /// Returns the tree with all rows.
    pub fn finish(mut self) -> KeyTree {
        self.flush();
        self.tree
    }

    fn flush(&mut self) {
        for bucket in self.buckets.drain(..) {
            let mut keys = &bucket.keys[..];
            for (row, key_len) in bucket.rows {
                let (key, rest) = keys.split_at(key_len);
                self.tree.append(key, &mut |_| row);
                keys = rest;
            }
        }
        self.batch_bytes = 0;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::mvcc::watch::testing::Rng;
    use crate::mvcc::{KeyRange, Revision};

    #[test]
    fn batches_keep_each_keys_rows_in_order() {
        let mut rng = Rng::new(1);
        let mut loader = Loader::default();
        let mut model = BTreeMap::<_, Vec<_>>::new();
        for main in 1..30_000 {
            let keys = if rng.one_in(4) { 10 } else { 4 * MIN_BATCHED_KEYS };
            let key = format!("/key/{}", rng.below(keys)).into_bytes();
            let revision = Revision::first_of(main);
            loader
                .add(&key, KeyMetadata { revision, create_revision: 1, version: 1, row_bytes: 0 });
            model.entry(key).or_default().push(revision);
        }
        let tree = loader.finish();
        assert!(tree.len() > 2 * MIN_BATCHED_KEYS);
        let loaded = tree.range(&KeyRange::From(b""));
        assert!(
            loaded
                .map(|(key, index)| (
                    key.to_vec(),
                    index.entries().iter().map(|entry| entry.revision()).collect()
                ))
                .eq(model)
        );
    }
}
