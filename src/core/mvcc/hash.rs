//! HashKV: a checksum of the history that is the same on every member, and the same as etcd's for
//! the same revisions.
//!
//! The hash is CRC-32C over the bucket name `key`, then over each included row in revision order:
//! its key in etcd's database, then its encoded `KeyValue`. That key is `main` and `sub`, eight
//! big-endian bytes each, separated by `_` and followed by `t` for a tombstone.
//!
//! With compacted revision C and requested revision R, a row is included if C < main <= R or if it
//! is visible to a read at R. A tombstone at C is not included. If no key exists at R, a row at or
//! below C is included if it is visible to a read at C: in that case etcd hashes every row it has
//! not removed, and these are the rows that remain once its compaction has finished.
//!
//! At the revision of a recent compaction, clients get the hash from [`super::hash_cache`] instead.

use std::ops::RangeInclusive;

use super::Revision;
use super::hash_cache::{Checksum, HashKv};
use super::read::StoreResult;
use super::row::key_of;
use super::row_batch::RowBatch;
use super::state::State;
use super::store::Store;
use crate::error::Error;

/// Bytes of rows hashed per lock acquisition. The last row may exceed the limit.
const STEP_BYTES: usize = 256 << 10;

impl Store {
    /// Hashes the history up to `revision`, or up to the current revision if it is 0. Releases the
    /// lock between short steps, so writes continue.
    ///
    /// # Errors
    /// `Compacted` (also if a compaction overtakes the hash) or `FutureRevision` for the client; a
    /// fault if the checkpoint cannot be read.
    pub fn hash_kv(&self, revision: i64) -> StoreResult<HashKv> {
        let state = self.state();
        let compacted = state.compacted;
        let current = state.current;
        if revision > 0 && revision < compacted {
            return Ok(Err(Error::Compacted));
        }
        if revision > current {
            return Ok(Err(Error::FutureRevision));
        }
        if let Err(error) = state.gaps.check_read(revision, compacted) {
            return Ok(Err(error));
        }
        let upto = if revision == 0 { current } else { revision };
        let snapshots_installed = state.snapshots_installed;
        // The pin keeps later compactions from removing rows that the hash includes.
        let _pin = self.pin(compacted);
        let seen_at = if state.is_empty_at(upto) { compacted } else { upto };
        drop(state);
        let mut checksum = Checksum::of_bucket_name();
        // An installed snapshot may never have had the rows, and a later compaction prunes their
        // index entries.
        let is_valid = |state: &State| {
            state.snapshots_installed == snapshots_installed && state.compacted <= seen_at
        };
        // etcd accepts a negative revision and hashes no rows for it.
        let scanned = self.scan_rows(0..=upto, is_valid, |state, revision, row| {
            // The result must not depend on how far this member has got with removing compacted
            // rows.
            if revision.main > compacted || state.is_visible(key_of(row), revision, seen_at) {
                checksum.add_row(revision, row);
            }
        })?;
        Ok(scanned.map(|()| HashKv {
            hash: checksum.crc,
            compact_revision: compacted,
            revision: upto,
            current,
        }))
    }

    /// Calls `each` for the rows of the main revisions `mains` in order, including compacted rows
    /// that are not deleted yet. Releases the lock between short steps. The result is `Compacted`
    /// unless `is_valid` holds in each step.
    pub(super) fn scan_rows(
        &self,
        mains: RangeInclusive<i64>,
        is_valid: impl Fn(&State) -> bool,
        mut each: impl FnMut(&State, Revision, &[u8]),
    ) -> StoreResult<()> {
        let valid_state = || Some(self.state()).filter(|state| is_valid(state));
        let mut batch = RowBatch::default();
        let mut next = (!mains.is_empty()).then(|| Revision::first_of(*mains.start()));
        while let Some(from) = next {
            let Some(state) = valid_state() else { return Ok(Err(Error::Compacted)) };
            next = batch.read(state, from, *mains.end(), STEP_BYTES)?;
            let Some(state) = valid_state() else { return Ok(Err(Error::Compacted)) };
            for (revision, row) in batch.iter() {
                each(&state, revision, row);
            }
        }
        Ok(Ok(()))
    }
}
