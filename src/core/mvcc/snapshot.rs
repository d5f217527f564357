//! Snapshots of the whole store, for Raft followers and for backups. A snapshot is read in pages
//! while reads and writes continue, and is installed in one step.

use std::sync::atomic::Ordering;
use std::sync::{Arc, RwLockReadGuard};

use super::Revision;
use super::state::{Pruning, State};
use super::store::{COMPACTED, REVISION, Store};
use super::stored::StoredRows;
use crate::error::Fault;

/// A view of the store at one revision, read page by page. It holds no lock, read transaction or
/// rows between pages.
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

    /// Starts again from the first row. Every pass yields the same rows.
    pub(crate) fn rewind(&mut self) {
        self.next = Some(Revision::default());
    }

    /// Continues from the first row at or after main revision `main`.
    pub(crate) fn seek(&mut self, main: i64) {
        self.next = Some(Revision::first_of(main));
    }

    /// Calls `each(revision, row)` for the next rows in revision order, until they total
    /// `max_bytes`. Returns whether more pages follow.
    ///
    /// # Errors
    /// A fault if the checkpoint cannot be read, or if another snapshot has been installed in the
    /// store, which invalidates this one.
    pub fn page(
        &mut self,
        max_bytes: usize,
        mut each: impl FnMut(Revision, &[u8]),
    ) -> Result<bool, Fault> {
        let mut is_empty = true;
        // Keep reading if every row was skipped, so that only the last page can be empty.
        while is_empty && let Some(from) = self.next.take() {
            let mut emit = |state: &State, revision: Revision, row: &[u8]| {
                // Only compaction removes rows from the index, so newer rows need no lookup.
                let is_indexed = || {
                    state
                        .index
                        .get(super::row::parse_row(row).key)
                        .is_some_and(|index| index.contains(revision))
                };
                if revision.main > self.compacted || self.is_fully_compacted || is_indexed() {
                    is_empty = false;
                    each(revision, row);
                }
            };
            let state = lock_state(&self.store, self.snapshots_installed)?;
            let next = if state.recent.covers(from) {
                let mut bytes = 0;
                let mut next = None;
                for (revision, row) in state.recent.from(from) {
                    if bytes >= max_bytes || revision.main > self.at {
                        next = Some(revision);
                        break;
                    }
                    bytes += row.len();
                    emit(&state, revision, &row);
                }
                next
            } else {
                let backend = state.backend.clone();
                let boundary = state.recent.first();
                // Release the lock before opening a reader. Defragmentation waits for open readers
                // and blocks new ones, so holding the lock would stall the whole store.
                drop(state);
                let StoredRows { rows, next } =
                    StoredRows::read(backend.reader()?, from, boundary, max_bytes)?;
                let state = lock_state(&self.store, self.snapshots_installed)?;
                rows.iter()
                    .filter(|(revision, _)| revision.main <= self.at)
                    .for_each(|(revision, row)| emit(&state, *revision, row));
                next.or(boundary)
            };
            self.next = next.filter(|next| next.main <= self.at);
        }
        Ok(self.next.is_some())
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
