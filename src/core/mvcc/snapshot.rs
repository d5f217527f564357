//! Snapshots of the whole store, for Raft followers and for backups. A snapshot is read in pages
//! while reads and writes continue, and is installed in one step.

use std::ops::Range;
use std::sync::atomic::Ordering;
use std::sync::{Arc, RwLockReadGuard};

use super::Revision;
use super::key_index::IndexEntry;
use super::key_range::KeyRange;
use super::row::key_of;
use super::row_batch::RowBatch;
use super::state::{Pruning, State};
use super::store::{COMPACTED, REVISION, Store};
use super::stored::STEP_ROWS;
use crate::error::Fault;

/// The fewest entries that one pass over the key index yields, unless it is the last. A large index
/// yields a quarter of its keys, or of the entries so far. The entries then take a small share of
/// its memory, and a long history needs few passes.
const MIN_SORTED_ENTRIES: usize = if cfg!(test) { 8 } else { 64 << 10 };

/// A view of the store at one revision, read page by page. It holds no lock and no read transaction
/// between pages.
///
/// Compaction removes rows gradually, so the checkpoint may hold only some of a key's compacted
/// rows. A snapshot with a put but without its tombstone would resurrect the key. The snapshot
/// therefore contains exactly the rows in the key index, and index pruning is suspended until the
/// snapshot is dropped.
pub struct StoreSnapshot {
    store: Arc<Store>,
    at: i64,
    compacted: i64,
    /// The first row of the next page; `None` after the last page.
    next: Option<Revision>,
    /// The buffer of a page.
    batch: RowBatch,
    /// [`State::snapshots_installed`] when this snapshot was opened.
    snapshots_installed: u64,
    /// No compacted row was awaiting removal when the snapshot was opened, so every row is in the
    /// key index.
    is_fully_compacted: bool,
    _open_snapshots: Arc<()>,
}

impl Store {
    /// Opens a snapshot at the current revision.
    pub fn snapshot(self: &Arc<Self>) -> StoreSnapshot {
        let state = self.state();
        StoreSnapshot {
            at: state.current,
            compacted: state.compacted,
            next: Some(Revision::default()),
            batch: RowBatch::default(),
            snapshots_installed: state.snapshots_installed,
            is_fully_compacted: state.pruning == Pruning::Done && state.garbage.is_empty(),
            _open_snapshots: self.open_snapshots.clone(),
            store: self.clone(),
        }
    }

    /// Installs a snapshot: replaces the contents of this store with those of `other`. Reads in
    /// progress continue with the rows they have selected.
    ///
    /// # Panics
    /// If `other` has a lower revision. This store must be an earlier state of the same history.
    pub(crate) fn install_snapshot(&self, other: Store) {
        let mut new = other.into_state();
        let mut state = self.state_mut();
        assert!(
            new.current >= state.current,
            "snapshot revision {} is below the store's revision {}",
            new.current,
            state.current
        );
        new.snapshots_installed = state.snapshots_installed + 1;
        let old = std::mem::replace(&mut *state, new);
        self.current.store(state.current, Ordering::Release);
        drop(state);
        // Freeing a whole index is slow, so do it outside the lock.
        drop(old);
    }
}

impl StoreSnapshot {
    /// The main revision of the snapshot.
    pub fn revision(&self) -> i64 {
        self.at
    }

    /// Returns a function that reads the store's current revision without locking.
    pub(crate) fn store_revision(&self) -> impl Fn() -> i64 + use<> {
        let store = self.store.clone();
        move || store.current.load(Ordering::Relaxed)
    }

    /// [`Store::hash_kv`] of the store, for a caller that no longer writes to it.
    pub(crate) fn hash_kv(&self, revision: i64) -> super::StoreResult<super::HashKv> {
        self.store.hash_kv(revision)
    }

    /// The compacted revision; -1 before the first compaction.
    pub(crate) fn compacted(&self) -> i64 {
        self.compacted
    }

    /// Continues from the first row at or after main revision `main`.
    pub(crate) fn seek(&mut self, main: i64) {
        self.next = Some(Revision::first_of(main));
    }

    /// Calls `each(revision, row)` for the next rows in revision order, until they total
    /// `max_bytes`. No lock is held meanwhile. Returns whether more pages follow.
    ///
    /// # Errors
    /// A fault if the checkpoint cannot be read, or if another snapshot has been installed in the
    /// store, which invalidates this one.
    pub fn page(
        &mut self,
        max_bytes: usize,
        mut each: impl FnMut(Revision, &[u8]),
    ) -> Result<bool, Fault> {
        while let Some(from) = self.next.take() {
            let state = lock_state(&self.store, self.snapshots_installed)?;
            self.next = self.batch.read(state, from, self.at, max_bytes)?;
            let state = lock_state(&self.store, self.snapshots_installed)?;
            if !self.is_fully_compacted {
                // Only compaction removes rows from the index, so newer rows need no lookup.
                self.batch.retain(|revision, row| {
                    revision.main > self.compacted
                        || state.index.get(key_of(row)).is_some_and(|key| key.contains(revision))
                });
            }
            drop(state);
            // Keep reading if every row was skipped, so that only the last page can be empty.
            if !self.batch.is_empty() {
                for (revision, row) in self.batch.iter() {
                    each(revision, row);
                }
                break;
            }
        }
        Ok(self.next.is_some())
    }

    /// Passes the index entries of the rows up to main revision `main` to `each`, in revision order
    /// and in batches. No row is read, and no lock is held during `each`.
    ///
    /// # Errors
    /// Any error of `each`, or a fault if another snapshot has been installed in the store.
    pub(crate) fn visit_entries(
        &self,
        main: i64,
        mut each: impl FnMut(&[IndexEntry]) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        let mut left = Revision::default()..Revision::first_of(main.min(self.at) + 1);
        let keys = self.store.state().index.len();
        let mut visited = 0;
        while !left.is_empty() {
            let kept = MIN_SORTED_ENTRIES.max(keys.max(visited) / 4);
            let (entries, end) = self.oldest_entries(left.clone(), kept)?;
            visited += entries.len();
            entries.chunks(STEP_ROWS).try_for_each(&mut each)?;
            left.start = end;
        }
        Ok(())
    }

    /// Makes one pass over the key index. Returns the entries at the start of `wanted`, in order,
    /// and the revision at which they end. They are at least `kept`, unless no more are wanted.
    fn oldest_entries(
        &self,
        mut wanted: Range<Revision>,
        kept: usize,
    ) -> Result<(Vec<IndexEntry>, Revision), Fault> {
        let mut entries = Vec::new();
        let mut next = Some(Vec::new());
        while let Some(from) = next {
            let state = lock_state(&self.store, self.snapshots_installed)?;
            let mut keys = state.keys(&KeyRange::From(&from));
            for (_, index) in keys.by_ref().take(STEP_ROWS) {
                entries.extend(index.within(&wanted).iter().take(2 * kept));
                if entries.len() >= 2 * kept {
                    break;
                }
            }
            next = keys.next().map(|(key, _)| key.to_vec());
            drop(keys);
            drop(state);
            if entries.len() >= 2 * kept {
                wanted.end =
                    entries.select_nth_unstable_by_key(kept, IndexEntry::order).1.revision();
                entries.truncate(kept);
            }
        }
        entries.sort_unstable_by_key(IndexEntry::order);
        Ok((entries, wanted.end))
    }

    /// The names and values of the `Meta` table entries that a checkpoint built from this snapshot
    /// needs besides the rows.
    pub(crate) fn meta_entries(&self) -> [(&'static [u8], i64); 2] {
        [(REVISION, self.at), (COMPACTED, self.compacted)]
    }
}

/// Locks the store's state for reading. Fails if a snapshot was installed after this one was
/// opened.
fn lock_state(
    store: &Store,
    snapshots_installed: u64,
) -> Result<RwLockReadGuard<'_, State>, Fault> {
    let state = store.state();
    if state.snapshots_installed != snapshots_installed {
        return Err(Fault::new(
            "cannot read the store snapshot: a newer snapshot was installed while it was open",
        ));
    }
    Ok(state)
}
