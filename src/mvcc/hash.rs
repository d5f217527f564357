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

use std::sync::RwLockReadGuard;

use super::Revision;
use super::hash_cache::HashKv;
use super::key_index::KeyIndex;
use super::key_range::KeyRange;
use super::read::{StoreResult, parse_row};
use super::state::State;
use super::store::Store;
use super::stored::{STEP_ROWS, StoredRows};
use crate::error::Error;
use crate::host::crc32c::crc32c_append;

/// Bytes of stored rows hashed per lock acquisition. The last row may exceed the limit.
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
        let (compacted, current) = (state.compacted, state.current);
        if revision > 0 && revision < compacted {
            return Ok(Err(Error::Compacted));
        }
        if revision > current {
            return Ok(Err(Error::FutureRevision));
        }
        let upto = if revision == 0 { current } else { revision };
        // A later compaction prunes index entries that the hash depends on.
        self.hash_rows(state, compacted, upto, |state, seen_at| state.compacted <= seen_at)
    }

    /// Hashes the history up to `upto` as it is under the compacted revision `compacted`. Before each
    /// step, `is_indexed` is asked whether the index still shows the keys as of a revision; if not, the
    /// result is `Compacted`.
    pub(super) fn hash_rows(
        &self,
        state: RwLockReadGuard<'_, State>,
        compacted: i64,
        upto: i64,
        is_indexed: impl Fn(&State, i64) -> bool,
    ) -> StoreResult<HashKv> {
        let (current, snapshots_installed) = (state.current, state.snapshots_installed);
        // The pin keeps later compactions from removing rows that the hash includes.
        let _pin = self.pin(compacted);
        let keep_all = state.keys(&KeyRange::From(b"")).all(|(_, index)| index.at(upto).is_none());
        drop(state);
        let seen_at = if keep_all { compacted } else { upto };
        let mut hasher = Hasher { hash: crc32c_append(0, b"key"), compacted, upto, seen_at };
        // etcd accepts a negative revision and hashes no rows for it.
        let mut from = (upto > 0).then(Revision::default);
        // An installed snapshot may never have had the rows.
        let is_still_valid = |state: &State| state.snapshots_installed == snapshots_installed && is_indexed(state, seen_at);
        while let Some(at) = from {
            let state = self.state();
            if !is_still_valid(&state) {
                return Ok(Err(Error::Compacted));
            }
            if state.recent.covers(at) {
                from = hasher.step(&state, at);
                continue;
            }
            let (backend, boundary) = (state.backend.clone(), state.recent.first());
            // Do not hold the lock during disk I/O.
            drop(state);
            let StoredRows { rows, next } = StoredRows::read(backend.reader()?, at, boundary, STEP_BYTES)?;
            let state = self.state();
            if !is_still_valid(&state) {
                return Ok(Err(Error::Compacted));
            }
            rows.iter().for_each(|(revision, row)| hasher.add(&state, *revision, row));
            from = next.or(boundary).filter(|next| next.main <= upto);
        }
        Ok(Ok(HashKv { hash: hasher.hash, compact_revision: compacted, revision: upto, current }))
    }
}

struct Hasher {
    hash: u32,
    compacted: i64,
    upto: i64,
    /// A row at or below `compacted` is included if it is visible at this revision.
    seen_at: i64,
}

impl Hasher {
    /// Hashes up to [`STEP_ROWS`] in-memory rows starting at `from`. Returns the revision to
    /// continue from.
    fn step(&mut self, state: &State, from: Revision) -> Option<Revision> {
        let mut rows = state.recent.from(from);
        rows.by_ref().take(STEP_ROWS).for_each(|(revision, row)| self.add(state, revision, &row));
        rows.next().map(|(revision, _)| revision).filter(|next| next.main <= self.upto)
    }

    fn add(&mut self, state: &State, revision: Revision, row: &[u8]) {
        let fields = parse_row(row);
        let tombstone = fields.is_tombstone();
        if revision.main > self.upto || !self.includes(state.index.get(fields.key), revision) {
            return;
        }
        let mut buffer = [0; 18];
        let key = revision.to_etcd_key(tombstone, &mut buffer);
        self.hash = crc32c_append(crc32c_append(self.hash, key), row);
    }

    /// Whether the hash includes a row. The result must not depend on how far this member has got
    /// with removing compacted rows. At or below the compacted revision only visible rows are
    /// included, and a tombstone is never visible.
    fn includes(&self, index: Option<&KeyIndex>, revision: Revision) -> bool {
        if revision.main > self.compacted {
            return true;
        }
        index.is_some_and(|index| index.at(self.seen_at) == Some(revision))
    }
}
