//! Keeps the HashKV result of recent compaction revisions, as etcd does.
//!
//! A compaction at R removes rows that the hash at R included. The store therefore hashes those
//! rows before it prunes the index, and returns the hash to clients afterwards, together with the
//! previous compacted revision. The cache is not persistent. The corruption check between members
//! does not use it, because members restart at different times.

use std::collections::{BTreeMap, VecDeque};

use super::Revision;
use super::row::is_tombstone;
use crate::host::crc32c::crc32c_append;

/// How many compactions keep their hash (etcd's value).
const CACHED_COMPACTIONS: usize = 10;

/// The result of HashKV.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashKv {
    /// The checksum.
    pub hash: u32,
    /// The compacted revision when the hash was computed.
    pub compact_revision: i64,
    /// The highest revision that the hash covers.
    pub revision: i64,
    /// The store's current revision.
    pub current: i64,
}

/// A compaction whose hash is still to be computed. The index is not pruned meanwhile.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct UnhashedCompaction {
    pub previous: i64,
    pub revision: i64,
}

/// The CRC-32C and the length of a part of HashKV's input.
#[derive(Clone, Copy, Default)]
pub(super) struct Checksum {
    pub crc: u32,
    len: usize,
}

impl Checksum {
    /// The part that precedes the rows.
    pub fn of_bucket_name() -> Checksum {
        let mut checksum = Checksum::default();
        checksum.add(b"key");
        checksum
    }

    pub fn add_row(&mut self, revision: Revision, row: &[u8]) {
        self.add(revision.to_etcd_key(is_tombstone(row), &mut [0; 18]));
        self.add(row);
    }

    /// Continues with the part that `next` describes.
    pub fn append(&mut self, next: Checksum) {
        self.crc = crc32c::crc32c_combine(self.crc, next.crc, next.len);
        self.len += next.len;
    }

    fn add(&mut self, bytes: &[u8]) {
        self.crc = crc32c_append(self.crc, bytes);
        self.len += bytes.len();
    }
}

/// The hash of a compaction, except for the older rows that the store still holds
/// (`deferred_hash.rs`).
pub(super) struct DeferredHash {
    pub compaction: UnhashedCompaction,
    /// The rows after the previous compacted revision.
    pub newer: Checksum,
    /// The older rows that later compactions have removed.
    pub removed: BTreeMap<Revision, Checksum>,
}

#[derive(Default)]
pub(super) struct HashCache {
    /// The complete hashes of recent compactions, oldest first.
    pub compactions: VecDeque<HashKv>,
    /// The hashes of the consecutive compactions after those.
    pub deferred: VecDeque<DeferredHash>,
    /// The hashes most recently returned to clients. A compaction at one of their revisions reuses
    /// it if the store is too large to hash.
    pub requested: VecDeque<HashKv>,
}

impl HashCache {
    /// Drops the oldest hashes beyond [`CACHED_COMPACTIONS`].
    pub fn evict(&mut self) {
        while self.compactions.len() + self.deferred.len() > CACHED_COMPACTIONS {
            if self.compactions.pop_front().is_none() {
                self.deferred.pop_front();
            }
        }
    }
}

/// Appends `item`, and drops the oldest item beyond [`CACHED_COMPACTIONS`].
pub(super) fn push_bounded<T>(list: &mut VecDeque<T>, item: T) {
    if list.len() == CACHED_COMPACTIONS {
        list.pop_front();
    }
    list.push_back(item);
}
