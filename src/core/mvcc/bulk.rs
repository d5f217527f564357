//! Reads the events of a *bulk deletion*: a transaction that deletes too many keys to hold their
//! events in memory.
//!
//! The events come from the key index, so a watcher pays only for the keys that it watches. A
//! reader holds back no compaction, because that is how a full store recovers. It fails if one
//! overtakes it.
//!
//! # Memory
//!
//! A committed entry is applied on every member and at every restart, so a deletion must fit
//! whatever its size. A range deletion or a lease's expiry takes under 64 bytes of memory per key,
//! until the next compaction.
//!
//! - **Index entry:** one allocation of 24 bytes per key, until the compaction.
//! - **Tombstones:** a reference to each leaf's key buffer and a bit mask (`mvcc/key_set.rs`),
//!   until the checkpoint. A revocation packs the keys that the lessor frees.
//! - **The later compaction:** up to 32 bytes for each row that it removes, while it sorts them.
//! - **Checkpoint:** LMDB spills its dirty pages to the file, and still commits them atomically.
//! - **Events:** none are held for a transaction whose events exceed 1 MiB. Its watchers become
//!   unsynced, and read their ranges from the key index in pages.
//! - **Watch responses:** pieces of 128 KiB (`api/v3/watch/long_response.rs`), also for a
//!   transaction with over 4 MiB of previous values.
//!
//! A watcher gets all of a deletion's events in one response, or in fragments if it has asked for
//! them. A large response is read from the store as the client takes it. If a compaction overtakes
//! that, the stream fails, and the client learns of the compaction when it resumes the watch.

use std::collections::VecDeque;
use std::sync::{Arc, RwLockReadGuard};

use bytes::Bytes;

use super::Revision;
use super::event::{EVENT_BYTES, Event, HistoryError};
use super::history::event;
use super::key_range::KeyRange;
use super::row::encode_tombstone;
use super::state::State;
use super::store::Store;
use super::stored::STEP_ROWS;

/// A deletion is a bulk deletion if its events take more bytes than this: about 2,500 Kubernetes
/// keys.
pub(super) const BULK_BYTES: usize = 1 << 20;
/// The memory of one page of events, in bytes.
const PAGE_BYTES: usize = 64 << 10;

/// A cursor over the events of one transaction in one range of keys.
#[derive(Clone)]
pub(crate) struct BulkEvents {
    store: Arc<Store>,
    main: i64,
    /// The first key of the range, until `runs` have been found.
    start: Option<Vec<u8>>,
    /// The exclusive end of the range, if it has one.
    end: Option<Vec<u8>>,
    /// The remaining events, in revision order. Each operation of the transaction adds at most two
    /// runs.
    runs: VecDeque<Run>,
}

/// Writes whose revisions are consecutive in key order.
#[derive(Clone)]
struct Run {
    /// No key of the run is lower.
    from: Vec<u8>,
    subs: std::ops::Range<u32>,
}

impl BulkEvents {
    pub(super) fn new(
        store: Arc<Store>,
        main: i64,
        start: Vec<u8>,
        end: Option<Vec<u8>>,
    ) -> BulkEvents {
        BulkEvents { store, main, start: Some(start), end, runs: VecDeque::new() }
    }

    /// Returns the next events, possibly none, or `None` after the last. May block on the disk.
    pub fn next_page(&mut self) -> Result<Option<Vec<Arc<Event>>>, HistoryError> {
        while let Some(from) = self.start.take() {
            self.start = self.find_runs(&from)?;
            if self.start.is_none() {
                self.runs.make_contiguous().sort_by_key(|run| run.subs.start);
            }
        }
        let Some(mut run) = self.runs.pop_front() else { return Ok(None) };
        let mut rows = Vec::new();
        for (revision, tombstone) in self.advance(&mut run)? {
            let row = if tombstone.is_some() {
                tombstone
            } else {
                self.store.read_row(revision, &mut None).map_err(HistoryError::Fault)?
            };
            rows.push((revision, row.ok_or(HistoryError::Compacted(self.main))?));
        }
        if !run.subs.is_empty() {
            self.runs.push_front(run);
        }
        let state = lock(&self.store, self.main)?;
        Ok(Some(rows.into_iter().map(|(revision, row)| event(&state, revision, row)).collect()))
    }

    /// Visits a bounded number of keys, and returns the one at which to continue.
    fn find_runs(&mut self, from: &[u8]) -> Result<Option<Vec<u8>>, HistoryError> {
        let state = lock(&self.store, self.main)?;
        let mut keys = state.keys(
            &self.end.as_ref().map_or(KeyRange::From(from), |end| KeyRange::Between(from, end)),
        );
        for (key, index) in keys.by_ref().take(STEP_ROWS) {
            for sub in index.written_at(self.main).iter().map(|entry| entry.revision().sub) {
                match self.runs.back_mut().filter(|run| run.subs.end == sub) {
                    Some(run) => run.subs.end += 1,
                    None => self.runs.push_back(Run { from: key.to_vec(), subs: sub..sub + 1 }),
                }
            }
        }
        Ok(keys.next().map(|(key, _)| key.to_vec()))
    }

    /// Takes the first writes of `run`, each with its row if that is a tombstone.
    fn advance(&self, run: &mut Run) -> Result<Vec<(Revision, Option<Bytes>)>, HistoryError> {
        let state = lock(&self.store, self.main)?;
        let from = std::mem::take(&mut run.from);
        let mut writes = Vec::new();
        let mut bytes = 0;
        for (visited, (key, index)) in state.keys(&KeyRange::From(&from)).enumerate() {
            if visited == STEP_ROWS || bytes >= PAGE_BYTES {
                run.from = key.to_vec();
                return Ok(writes);
            }
            for entry in index.written_at(self.main) {
                if entry.revision().sub == run.subs.start && run.subs.next().is_some() {
                    bytes += key.len() + EVENT_BYTES;
                    writes.push((
                        entry.revision(),
                        entry.is_tombstone().then(|| encode_tombstone(&key.to_vec())),
                    ));
                }
            }
            if run.subs.is_empty() {
                return Ok(writes);
            }
        }
        // A compaction at this very revision removes the first of two writes to one key.
        Err(HistoryError::Compacted(self.main))
    }
}

impl std::fmt::Debug for BulkEvents {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BulkEvents").field("main", &self.main).finish_non_exhaustive()
    }
}

/// Locks the state, unless transaction `main` has been compacted.
fn lock(store: &Store, main: i64) -> Result<RwLockReadGuard<'_, State>, HistoryError> {
    let state = store.state();
    if state.compacted > main { Err(HistoryError::Compacted(state.compacted)) } else { Ok(state) }
}
