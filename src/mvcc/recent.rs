//! The rows that are newer than the checkpoint, in revision order.

use std::collections::VecDeque;

use bytes::Bytes;

use super::Revision;

/// Bytes of bookkeeping charged per row, so that many small rows add up too.
const ROW_OVERHEAD: usize = 64;

/// Rows that are in the WAL and in memory, but not yet in the checkpoint.
#[derive(Default)]
pub struct Recent {
    rows: VecDeque<(Revision, Bytes)>,
    bytes: usize,
}

impl Recent {
    /// Appends a row. `revision` must be higher than all existing ones.
    pub fn push(&mut self, revision: Revision, row: Bytes) {
        assert!(self.rows.back().is_none_or(|(last, _)| *last < revision), "revisions must increase");
        self.bytes += row.len() + ROW_OVERHEAD;
        self.rows.push_back((revision, row));
    }

    /// The row at `revision`, if it is in memory.
    pub fn get(&self, revision: Revision) -> Option<&Bytes> {
        let at = self.find(revision)?;
        Some(&self.rows[at].1).filter(|row| !row.is_empty())
    }

    /// Returns the row's position. Most transactions write one row, so the revision's distance from
    /// the first row is tried before a binary search.
    fn find(&self, revision: Revision) -> Option<usize> {
        let (first, _) = self.rows.front()?;
        let ahead = u64::try_from(revision.main - first.main).ok()?;
        // A revision bump can exceed `usize` on a 32-bit target.
        let likely = usize::try_from(ahead).unwrap_or(usize::MAX);
        match self.rows.get(likely) {
            Some((found, _)) if *found == revision => Some(likely),
            _ => self.rows.binary_search_by_key(&revision, |(revision, _)| *revision).ok(),
        }
    }

    /// Whether a row at `revision` would be in memory rather than in the checkpoint.
    pub fn covers(&self, revision: Revision) -> bool {
        self.rows.front().is_some_and(|(first, _)| *first <= revision)
    }

    /// The revision of the first row. Earlier rows are in the checkpoint.
    pub fn first(&self) -> Option<Revision> {
        self.from(Revision::default()).next().map(|(first, _)| first)
    }

    /// Rows from `revision` on.
    pub fn from(&self, revision: Revision) -> impl Iterator<Item = (Revision, &Bytes)> {
        let at = self.rows.partition_point(|(row, _)| *row < revision);
        self.rows.range(at..).filter(|(_, row)| !row.is_empty()).map(|(revision, row)| (*revision, row))
    }

    /// Releases a compacted row, so that it is never written to the checkpoint. An empty
    /// placeholder keeps its position.
    pub fn forget(&mut self, revision: Revision) {
        if let Some(at) = self.find(revision) {
            self.bytes -= self.rows[at].1.len();
            self.rows[at].1 = Bytes::new();
        }
    }

    /// Removes the rows up to and including `revision`, once the checkpoint has them. They are
    /// returned so that the caller can free them outside the lock, along with any capacity that a
    /// write burst added to the queue.
    #[must_use]
    pub fn split_through(&mut self, revision: Revision) -> VecDeque<(Revision, Bytes)> {
        let at = self.rows.partition_point(|(row, _)| *row <= revision);
        let newer = self.rows.split_off(at);
        let older = std::mem::replace(&mut self.rows, newer);
        self.bytes -= older.iter().map(|(_, row)| row.len() + ROW_OVERHEAD).sum::<usize>();
        older
    }

    /// Approximate memory use in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn revision(main: i64, sub: u32) -> Revision {
        Revision { main, sub }
    }

    #[test]
    fn lookup_handles_multi_row_transactions_and_gaps() {
        const FAR: i64 = 1 << 40;
        let mut recent = Recent::default();
        let written = [(2, 0), (3, 0), (3, 1), (4, 0), (6, 0), (6, 1), (9, 0), (FAR, 0)].map(|(main, sub)| revision(main, sub));
        for revision in written {
            recent.push(revision, Bytes::from(format!("{revision:?}")));
        }
        for main in (1..11).chain([FAR - 1, FAR, FAR + 1]) {
            for sub in 0..3 {
                let sought = revision(main, sub);
                let expected = written.contains(&sought).then(|| Bytes::from(format!("{sought:?}")));
                assert_eq!(recent.get(sought).cloned(), expected, "{sought:?}");
            }
        }
    }

    #[test]
    fn removed_rows_are_not_found() {
        let mut recent = Recent::default();
        for main in 2..6 {
            recent.push(revision(main, 0), Bytes::from(format!("row {main}")));
        }
        recent.forget(revision(4, 0));
        assert_eq!(recent.split_through(revision(2, 9)).len(), 1);
        assert_eq!(recent.get(revision(2, 0)), None);
        assert_eq!(recent.get(revision(3, 0)).unwrap(), "row 3");
        assert_eq!(recent.get(revision(4, 0)), None);
        assert_eq!(recent.from(revision(3, 1)).map(|(r, _)| r.main).collect::<Vec<_>>(), [5]);
        assert_eq!(recent.split_through(revision(9, 0)).len(), 3);
        assert_eq!(recent.bytes(), 0);
    }
}
