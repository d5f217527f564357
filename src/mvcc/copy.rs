//! Copies of the whole store for other members: handed out in pages while reads and writes go on, and taken over in one step.

use std::sync::atomic::Ordering;
use std::sync::{Arc, RwLockReadGuard};

use super::Revision;
use super::state::{Pruning, State};
use super::store::{COMPACTED, REVISION, Store, StoredRows};
use crate::error::Fault;

/// The store at one revision, to be taken page by page. No lock, no read transaction and no rows are held between two pages.
///
/// Of compacted rows, some are removed already and others not yet. A copy with a put and without its deletion would be a key that exists
/// again, so it has just the rows that the index names, and the index is not pruned until it is done.
pub struct StoreCopy {
    store: Arc<Store>,
    at: i64,
    compacted: i64,
    next: Option<Revision>,
    replaced: u64,
    /// No compacted row was awaiting removal when the copy began, so the index names every row.
    is_scrubbed: bool,
    _copying: Arc<()>,
}

impl Store {
    /// A copy of the store as it is now.
    pub fn copy(self: &Arc<Self>) -> StoreCopy {
        let state = self.state();
        StoreCopy {
            at: state.current,
            compacted: state.compacted,
            next: Some(Revision::default()),
            replaced: state.replaced,
            is_scrubbed: state.pruning == Pruning::Done && state.garbage.is_empty(),
            _copying: self.copying.clone(),
            store: self.clone(),
        }
    }

    /// Everything that `other` holds takes the place of what is here, which must be an earlier state of the same history. Readers that
    /// have begun go on with what they have chosen.
    pub fn replace(&self, other: Store) {
        let mut new = other.into_state();
        let mut state = self.state_mut();
        assert!(new.current >= state.current, "a copy at revision {} cannot follow {}", new.current, state.current);
        new.replaced = state.replaced + 1;
        let old = std::mem::replace(&mut *state, new);
        self.current.store(state.current, Ordering::Release);
        drop(state);
        // Freeing a whole index takes a while, and nobody has to wait for it.
        drop(old);
    }
}

impl StoreCopy {
    /// The revision it is of.
    pub fn revision(&self) -> i64 {
        self.at
    }

    /// The compacted revision; -1 before the first compaction.
    pub(crate) fn compacted(&self) -> i64 {
        self.compacted
    }

    /// Starts again from the first row. Every pass yields the same rows.
    pub(crate) fn rewind(&mut self) {
        self.next = Some(Revision::default());
    }

    /// Calls `each(revision, row)` for the next rows, in revision order, until they have `max_bytes`. Returns false when there is none left.
    ///
    /// # Errors
    /// A fault if the checkpoint cannot be read, or if the store was itself replaced by a copy: this one is of no use then.
    pub fn page(&mut self, max_bytes: usize, mut each: impl FnMut(Revision, &[u8])) -> Result<bool, Fault> {
        let mut is_empty = true;
        // Rows that the index does not name make no page.
        while is_empty && let Some(from) = self.next.take() {
            let mut take = |state: &State, revision: Revision, row: &[u8]| {
                // Only compaction removes rows from the index, so newer rows need no lookup.
                let is_indexed = || state.index.get(super::read::head(row).key).is_some_and(|index| index.names(revision));
                if revision.main > self.compacted || self.is_scrubbed || is_indexed() {
                    is_empty = false;
                    each(revision, row);
                }
            };
            let state = state_of(&self.store, self.replaced)?;
            let next = if state.recent.covers(from) {
                let (mut bytes, mut next) = (0, None);
                for (revision, row) in state.recent.from(from) {
                    if bytes >= max_bytes || revision.main > self.at {
                        next = Some(revision);
                        break;
                    }
                    bytes += row.len();
                    take(&state, revision, row);
                }
                next
            } else {
                let (backend, boundary) = (state.backend.clone(), state.recent.first());
                // The lock is not held while a reader is open, or waited for: a defragmentation waits for all readers, and others for that.
                drop(state);
                let StoredRows { rows, next } = StoredRows::read(backend.reader()?, from, boundary, max_bytes)?;
                let state = state_of(&self.store, self.replaced)?;
                rows.iter()
                    .filter(|(revision, _)| revision.main <= self.at)
                    .for_each(|(revision, row)| take(&state, *revision, row));
                next.or(boundary)
            };
            self.next = next.filter(|next| next.main <= self.at);
        }
        Ok(self.next.is_some())
    }

    /// What else the copy's checkpoint has to hold of the store, by name.
    pub fn numbers(&self) -> [(&'static [u8], i64); 2] {
        [(REVISION, self.at), (COMPACTED, self.compacted)]
    }
}

/// What is copied, if it is still there.
fn state_of(store: &Store, replaced: u64) -> Result<RwLockReadGuard<'_, State>, Fault> {
    let state = store.state();
    if state.replaced != replaced {
        return Err(Fault::new("the store was replaced by a copy while it was copied itself"));
    }
    Ok(state)
}
