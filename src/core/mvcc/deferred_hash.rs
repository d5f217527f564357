//! Defers the expensive part of a compaction's hash until a client asks for it.
//!
//! The hash of a compaction from C to R covers the *base*, which is the rows up to C that are
//! visible at R, and then all rows after C up to R. The compaction removes no row of its base, so
//! it has to read only the rows after C. Later compactions do remove rows of that base, and record
//! their checksums first. CRCs can be concatenated, so the result is that of one scan.

use super::Revision;
use super::hash_cache::{Checksum, DeferredHash, HashCache, HashKv, UnhashedCompaction};
use super::row::key_of;
use super::state::State;
use super::store::Store;
use super::stored::RowSource;
use crate::error::Fault;

/// Most rows that a deferred hash records as removed from its base. Beyond that, it is completed
/// instead.
pub(super) const MAX_REMOVED_ROWS: usize = 2048;

impl Store {
    /// Adds the hash of `compaction` to the deferred ones, unless a snapshot has replaced its
    /// history. Some key must exist at its revision.
    ///
    /// # Errors
    /// A fault if the checkpoint cannot be read.
    pub(super) fn defer_hash(
        &self,
        compaction: UnhashedCompaction,
        cache: &mut HashCache,
    ) -> Result<(), Fault> {
        let is_unpruned = |state: &State| state.unhashed.contains(&compaction);
        let newest_base = cache.deferred.back().map_or(-1, |hash| hash.compaction.previous);
        let mut newer = Checksum::default();
        let mut superseded = Vec::new();
        let scanned = self.scan_rows(
            compaction.previous + 1..=compaction.revision,
            is_unpruned,
            |state, revision, row| {
                newer.add_row(revision, row);
                if newest_base > 0 && superseded.len() <= MAX_REMOVED_ROWS {
                    let index = state.index.get(key_of(row));
                    superseded.extend(
                        index
                            .and_then(|index| index.before(revision.main))
                            .filter(|old| old.main <= newest_base),
                    );
                }
            },
        )?;
        if scanned.is_err() {
            return Ok(());
        }
        if cache
            .deferred
            .iter()
            .any(|hash| hash.removed.len() + superseded.len() > MAX_REMOVED_ROWS)
        {
            self.complete_hashes(cache)?;
            superseded.clear();
        }
        for revision in superseded {
            let Some(checksum) = self.row_checksum(revision, is_unpruned)? else { return Ok(()) };
            for hash in
                cache.deferred.iter_mut().filter(|hash| revision.main <= hash.compaction.previous)
            {
                hash.removed.insert(revision, checksum);
            }
        }
        cache.deferred.push_back(DeferredHash { compaction, newer, removed: Default::default() });
        Ok(())
    }

    /// The checksum of a row that exists while `is_valid` holds. `None` if it no longer holds.
    fn row_checksum(
        &self,
        revision: Revision,
        is_valid: impl Fn(&State) -> bool,
    ) -> Result<Option<Checksum>, Fault> {
        let state = self.state();
        if !is_valid(&state) {
            return Ok(None);
        }
        let recent = state.recent.get(revision).cloned();
        let backend = state.backend.clone();
        // Do not hold the lock during disk I/O.
        drop(state);
        let row = recent.map_or_else(
            || RowSource { backend: &backend, reader: &mut None }.stored(revision),
            Ok,
        )?;
        let mut checksum = Checksum::default();
        checksum.add_row(revision, &row);
        Ok(Some(checksum))
    }

    /// Completes all deferred hashes with one scan of the store. Drops them if a snapshot has
    /// replaced their history.
    ///
    /// # Errors
    /// A fault if the checkpoint cannot be read. The hashes are then dropped too.
    pub(super) fn complete_hashes(&self, cache: &mut HashCache) -> Result<(), Fault> {
        let Some(newest) = cache.deferred.back().map(|hash| hash.compaction) else { return Ok(()) };
        let mut hashes: Vec<_> =
            cache.deferred.drain(..).map(|hash| (hash, Checksum::of_bucket_name())).collect();
        // The caller holds the cache's lock, so a later compaction stays unhashed, and prunes
        // nothing.
        let is_indexed = |state: &State| {
            state.unhashed.front().map_or(state.compacted, |next| next.previous) == newest.revision
        };
        let scanned = self.scan_rows(0..=newest.previous, is_indexed, |state, revision, row| {
            if !state.is_visible(key_of(row), revision, newest.revision) {
                return;
            }
            for (hash, checksum) in
                hashes.iter_mut().filter(|(hash, _)| revision.main <= hash.compaction.previous)
            {
                while let Some(removed) =
                    hash.removed.first_entry().filter(|removed| *removed.key() < revision)
                {
                    checksum.append(removed.remove());
                }
                checksum.add_row(revision, row);
            }
        })?;
        if scanned.is_err() {
            return Ok(());
        }
        for (DeferredHash { compaction, newer, removed }, mut checksum) in hashes {
            for next in removed.into_values().chain([newer]) {
                checksum.append(next);
            }
            let UnhashedCompaction { previous, revision } = compaction;
            cache.compactions.push_back(HashKv {
                hash: checksum.crc,
                compact_revision: previous,
                revision,
                current: revision,
            });
        }
        Ok(())
    }
}
