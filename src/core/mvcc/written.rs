//! Finds in the key index the revisions that have written to some ranges of keys.
//!
//! A watcher of quiet keys then reads only its own rows, however long the history is. The search
//! holds the store's lock, so it gives up after a bounded number of steps. That happens if many of
//! the keys have changed, and a scan of the history then finds many events too.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::{ControlFlow, RangeInclusive};

use super::Revision;
use super::key_range::KeyRange;
use super::key_tree::KeyTree;

/// The search for a small and for a full page gives up after this many steps. Passing a key that
/// has not changed takes one.
const MAX_STEPS: RangeInclusive<usize> = 1 << 15..=1 << 18;
/// The cost of descending to a range.
const STEPS_PER_RANGE: usize = 256;
/// The cost of noting and sorting a revision.
const STEPS_PER_REVISION: usize = if cfg!(test) { 128 } else { 32 };
/// Every page repeats the search, so a row also costs a step for this many of its bytes.
const BYTES_PER_STEP: usize = 16;
/// The limit of that cost. A few large rows need many pages, but each search for them is short.
const MAX_STEPS_FOR_BYTES: usize = 96;

/// Distinct revisions in ascending order. They are sorted as they are taken, because a page of
/// history may need only the first few.
pub(super) struct Written(BinaryHeap<Reverse<Revision>>);

impl Written {
    /// The revisions in `ranges` from main revision `from` on; `None` if finding them takes too
    /// long for a page of `page_bytes`.
    pub fn find(
        index: &KeyTree,
        ranges: &[KeyRange<'_>],
        from: i64,
        page_bytes: usize,
    ) -> Option<Written> {
        let max_steps = page_bytes.clamp(*MAX_STEPS.start(), *MAX_STEPS.end());
        let mut revisions = Vec::new();
        let mut steps = 0;
        let mut spend = |more: usize| {
            steps += more;
            if steps > max_steps { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        };
        for range in ranges {
            spend(STEPS_PER_RANGE).continue_value()?;
            let visited = index.visit_written(range, from, &mut |key| {
                for entry in key.written_from(from) {
                    let for_bytes = MAX_STEPS_FOR_BYTES.min(entry.row_bytes() / BYTES_PER_STEP);
                    spend(STEPS_PER_REVISION + for_bytes)?;
                    revisions.push(Reverse(entry.revision()));
                }
                spend(1)
            });
            visited.continue_value()?;
        }
        Some(Written(revisions.into()))
    }
}

impl Iterator for Written {
    type Item = Revision;

    fn next(&mut self) -> Option<Revision> {
        let first = self.0.pop()?;
        // Ranges can overlap.
        while self.0.peek() == Some(&first) {
            self.0.pop();
        }
        Some(first.0)
    }
}
