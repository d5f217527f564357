//! The work in memory that follows a compaction: hashing the history that it removes, and then
//! pruning the key index.

use std::sync::MutexGuard;
use std::time::Instant;

use super::hash_cache::{HashCache, HashKv, UnhashedCompaction, push_bounded};
use super::read::StoreResult;
use super::state::{Garbage, Pruning};
use super::store::{PRUNE_STEP, Store};
use crate::error::Fault;
use crate::metrics;

/// Largest store, in bytes in use, that a compaction hashes. After many changes, that reads every
/// row, which for a larger store would occupy an SD card for too long.
const MAX_HASHED_BYTES: u64 = 64 << 20;

impl Store {
    /// Prunes part of the key index for the latest compaction. Returns whether to call again: false
    /// once pruning is complete, or while an open snapshot suspends it. The first step after a
    /// compaction also hashes the history that it is about to remove, and may block on the disk.
    ///
    /// A corrupt row that the hash meets is only logged.
    pub(crate) fn prune_step(&self) -> bool {
        self.try_prune_step().unwrap_or_else(|fault| {
            log::error!(error:% = fault; "cannot hash the history before a compaction");
            true
        })
    }

    /// Like [`Store::prune_step`].
    ///
    /// # Errors
    /// A fault if the hash cannot read the checkpoint. The next step continues without that hash.
    pub(crate) fn try_prune_step(&self) -> Result<bool, Fault> {
        self.hash_compactions()?;
        Ok(self.prune_index_step())
    }

    fn prune_index_step(&self) -> bool {
        let mut state = self.state_mut();
        if self.has_open_snapshot() {
            return false;
        }
        if !state.unhashed.is_empty() {
            return true;
        }
        let started = Instant::now();
        let is_walked = state.prune(PRUNE_STEP);
        metrics::INDEX_COMPACTION_PAUSE.observe(started.elapsed());
        if !is_walked {
            return true;
        }
        let compacted = state.compacted;
        let pruned = std::mem::take(&mut state.pruned);
        drop(state);
        let garbage = Garbage::new(compacted, pruned);
        let mut state = self.state_mut();
        state.add_garbage(garbage);
        state.pruning != Pruning::Done
    }

    /// Whether [`Store::prune_step`] has work and is not suspended.
    pub(crate) fn needs_pruning(&self) -> bool {
        self.state().pruning != Pruning::Done && !self.has_open_snapshot()
    }

    /// Like [`Store::hash_kv`], but at the revision of a recent compaction it returns the hash from
    /// before that compaction.
    ///
    /// # Errors
    /// As [`Store::hash_kv`].
    pub(crate) fn hash_kv_cached(&self, revision: i64) -> StoreResult<HashKv> {
        self.hash_compactions()?;
        let mut cache = self.hash_cache();
        if cache.deferred.iter().any(|hash| hash.compaction.revision == revision) {
            self.complete_hashes(&mut cache)?;
        }
        if let Some(cached) = cache.compactions.iter().find(|hash| hash.revision == revision) {
            return Ok(Ok(HashKv { current: self.current(), ..*cached }));
        }
        drop(cache);
        let result = self.hash_kv(revision)?;
        if let Ok(hash) = result {
            push_bounded(&mut self.hash_cache().requested, hash);
        }
        Ok(result)
    }

    /// Caches the hashes of the compactions that have none yet.
    ///
    /// # Errors
    /// A fault if the checkpoint cannot be read. That compaction then has no cached hash.
    fn hash_compactions(&self) -> Result<(), Fault> {
        let mut cache = self.hash_cache();
        loop {
            let Some(compaction) = self.state().unhashed.front().copied() else { return Ok(()) };
            let result = self.cache_hash(compaction, &mut cache);
            cache.evict();
            self.state_mut().unhashed.retain(|other| *other != compaction);
            result?;
        }
    }

    /// Caches the hash at a compaction's revision as it was before that compaction, unless the
    /// store is too large, or a snapshot has replaced its history.
    fn cache_hash(
        &self,
        compaction: UnhashedCompaction,
        cache: &mut HashCache,
    ) -> Result<(), Fault> {
        let UnhashedCompaction { previous, revision } = compaction;
        if cache.deferred.back().is_some_and(|last| last.compaction.revision != previous) {
            // The compactions in between have removed rows without recording them.
            cache.deferred.clear();
        }
        if self.size()?.in_use <= MAX_HASHED_BYTES {
            return self.defer_hash(compaction, cache);
        }
        self.complete_hashes(cache)?;
        let hash = cache
            .requested
            .iter()
            .find(|hash| (hash.compact_revision, hash.revision) == (previous, revision))
            .copied();
        cache.compactions.extend(hash);
        Ok(())
    }

    /// Lock order: this, then the state.
    fn hash_cache(&self) -> MutexGuard<'_, HashCache> {
        self.hash_cache.lock().expect("hash cache lock poisoned")
    }
}
