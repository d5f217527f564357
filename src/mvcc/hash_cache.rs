//! Keeps the HashKV result of recent compaction revisions, as etcd does.
//!
//! A compaction at R removes rows that the hash at R included. The store therefore computes that hash
//! before it prunes the index, and returns it to clients afterwards, together with the previous compacted
//! revision. The cache is not persistent. The corruption check between members does not use it, because
//! members restart at different times and older releases have no cache.

use std::collections::VecDeque;
use std::sync::MutexGuard;

use super::hash::HashKv;
use super::read::StoreResult;
use super::state::State;
use super::store::Store;
use crate::error::Fault;

/// How many compactions keep their hash (etcd's value).
const CACHED_COMPACTIONS: usize = 10;
/// Largest store, in bytes in use, that a compaction hashes. Hashing reads every row, which for a larger
/// store would occupy an SD card for too long at every compaction.
const MAX_HASHED_BYTES: u64 = 64 << 20;

/// A compaction whose hash is still to be computed. The index is not pruned meanwhile.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct UnhashedCompaction {
    previous: i64,
    revision: i64,
}

#[derive(Default)]
pub(super) struct HashCache {
    /// The hashes of the latest compactions, oldest first.
    compactions: VecDeque<HashKv>,
    /// The hashes most recently returned to clients. A compaction at one of their revisions reuses it,
    /// whatever the size of the store.
    requested: VecDeque<HashKv>,
}

fn push_bounded<T>(list: &mut VecDeque<T>, item: T) {
    if list.len() == CACHED_COMPACTIONS {
        list.pop_front();
    }
    list.push_back(item);
}

impl State {
    /// Records that the store is about to be compacted at `revision`.
    pub fn schedule_compaction_hash(&mut self, revision: i64) {
        if revision > 0 {
            push_bounded(&mut self.unhashed, UnhashedCompaction { previous: self.compacted, revision });
        }
    }
}

impl Store {
    /// Like [`Store::hash_kv`], but at the revision of a recent compaction it returns the hash from before
    /// that compaction.
    ///
    /// # Errors
    /// As [`Store::hash_kv`].
    pub(crate) fn hash_kv_cached(&self, revision: i64) -> StoreResult<HashKv> {
        self.hash_compactions()?;
        if let Some(cached) = self.hash_cache().compactions.iter().find(|hash| hash.revision == revision) {
            return Ok(Ok(HashKv { current: self.current(), ..*cached }));
        }
        let result = self.hash_kv(revision)?;
        if let Ok(hash) = result {
            push_bounded(&mut self.hash_cache().requested, hash);
        }
        Ok(result)
    }

    /// Computes and caches the hashes of the compactions that have none yet.
    ///
    /// # Errors
    /// A fault if the checkpoint cannot be read. That compaction then has no cached hash.
    pub(super) fn hash_compactions(&self) -> Result<(), Fault> {
        let mut cache = self.hash_cache();
        loop {
            let Some(compaction) = self.state().unhashed.front().copied() else { return Ok(()) };
            let hash = self.hash_before(compaction, &cache);
            self.state_mut().unhashed.retain(|other| *other != compaction);
            if let Some(hash) = hash? {
                push_bounded(&mut cache.compactions, hash);
            }
        }
    }

    /// The hash at a compaction's revision as it was before that compaction. `None` if the store is too
    /// large, or a snapshot has replaced its history.
    fn hash_before(&self, compaction: UnhashedCompaction, cache: &HashCache) -> Result<Option<HashKv>, Fault> {
        let UnhashedCompaction { previous, revision } = compaction;
        if let Some(hash) = cache.requested.iter().find(|hash| (hash.compact_revision, hash.revision) == (previous, revision)) {
            return Ok(Some(*hash));
        }
        if self.size()?.in_use > MAX_HASHED_BYTES {
            return Ok(None);
        }
        let is_unpruned = |state: &State| state.unhashed.contains(&compaction);
        Ok(self.hash_rows(self.state(), previous, revision, |state, _| is_unpruned(state))?.ok())
    }

    /// Lock order: this, then the state.
    fn hash_cache(&self) -> MutexGuard<'_, HashCache> {
        self.hash_cache.lock().expect("hash cache lock poisoned")
    }
}
