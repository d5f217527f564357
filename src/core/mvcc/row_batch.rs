//! One step of a long scan in revision order. It copies its rows, so that the scan holds neither the
//! store's lock nor a read transaction while it works on them.

use std::ops::Range;
use std::sync::RwLockReadGuard;

use super::Revision;
use super::state::State;
use super::stored::{STEP_ROWS, revision_of};
use crate::backend::Table;
use crate::error::Fault;

/// Consecutive rows, including compacted ones that are not deleted yet.
#[derive(Default)]
pub(super) struct RowBatch {
    /// Each row's position in `bytes`.
    rows: Vec<(Revision, Range<usize>)>,
    bytes: Vec<u8>,
}

impl RowBatch {
    /// Replaces the batch with the rows from `from` up to main revision `last`. Stops after
    /// `max_bytes` or [`STEP_ROWS`] rows, and returns the revision to continue from, if any.
    ///
    /// It releases the lock before it opens a reader. Defragmentation waits for open readers and
    /// blocks new ones, so holding the lock would stall the whole store.
    ///
    /// # Errors
    /// A fault if the checkpoint cannot be read.
    pub fn read(
        &mut self,
        state: RwLockReadGuard<'_, State>,
        from: Revision,
        last: i64,
        max_bytes: usize,
    ) -> Result<Option<Revision>, Fault> {
        self.rows.clear();
        self.bytes.clear();
        let mut add = |revision: Revision, row: &[u8]| {
            let start = self.bytes.len();
            let fits = revision.main <= last && start < max_bytes && self.rows.len() < STEP_ROWS;
            if fits {
                self.bytes.extend_from_slice(row);
                self.rows.push((revision, start..self.bytes.len()));
            }
            fits
        };
        let mut next = None;
        if state.recent.covers(from) {
            for (revision, row) in state.recent.from(from) {
                if !add(revision, &row) {
                    next = Some(revision);
                    break;
                }
            }
        } else {
            let backend = state.backend.clone();
            let in_memory = state.recent.first();
            drop(state);
            next = in_memory;
            backend.reader()?.scan(Table::Row, &from.to_key(), |key, row| {
                let revision = revision_of(key)?;
                if in_memory.is_some_and(|first| revision >= first) {
                    return Ok(false);
                }
                let is_added = add(revision, row);
                if !is_added {
                    next = Some(revision);
                }
                Ok(is_added)
            })?;
        }
        Ok(next.filter(|next| next.main <= last))
    }

    /// Drops the rows that `is_wanted` rejects.
    pub fn retain(&mut self, is_wanted: impl Fn(Revision, &[u8]) -> bool) {
        self.rows.retain(|(revision, range)| is_wanted(*revision, &self.bytes[range.clone()]));
    }

    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = (Revision, &[u8])> {
        self.rows.iter().map(|(revision, range)| (*revision, &self.bytes[range.clone()]))
    }
}
