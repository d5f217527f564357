//! The rows that are newer than the checkpoint, in revision order.

use std::borrow::Cow;
use std::collections::VecDeque;

use bytes::Bytes;

use super::Revision;
use super::key_set::KeySet;
use super::row::encode_tombstone;
use super::sorted_keys::Key;

/// Bytes of bookkeeping charged per row, so that many small rows add up too.
pub(super) const ROW_OVERHEAD: usize = 64;

/// Rows that are in the WAL and in memory, but not yet in the checkpoint.
#[derive(Clone, Default)]
pub struct Recent {
    rows: VecDeque<(Revision, Bytes)>,
    /// The rows of large deletions, which are not in `rows`.
    tombstones: VecDeque<Tombstones>,
    bytes: usize,
}

/// Tombstones with consecutive revisions. They are encoded only when they are read.
#[derive(Clone)]
struct Tombstones {
    first: Revision,
    keys: KeySet,
    /// One bit per key, set once its tombstone is compacted.
    forgotten: u64,
}

impl Tombstones {
    fn revision(&self, at: usize) -> Revision {
        Revision { sub: self.first.sub + at as u32, ..self.first }
    }

    /// The keys whose tombstones are not compacted.
    fn kept(&self) -> impl Iterator<Item = (Revision, Key<'_>)> {
        let kept = self.keys.iter().enumerate().filter(|(at, _)| self.forgotten & 1 << at == 0);
        kept.map(|(at, key)| (self.revision(at), key))
    }

    fn rows(&self) -> impl Iterator<Item = (Revision, Bytes)> {
        self.kept().map(|(revision, key)| (revision, encode_tombstone(&key.to_vec())))
    }
}

impl Recent {
    /// Appends a row. `revision` must be higher than all existing ones.
    pub fn push(&mut self, revision: Revision, row: Bytes) {
        assert!(
            self.rows.back().is_none_or(|(last, _)| *last < revision),
            "revisions must increase"
        );
        self.bytes += row.len() + ROW_OVERHEAD;
        self.rows.push_back((revision, row));
    }

    /// Appends the tombstones of `keys`, from revision `first` on.
    pub fn push_tombstones(&mut self, first: Revision, keys: KeySet) {
        self.bytes += keys.bytes(ROW_OVERHEAD);
        self.tombstones.push_back(Tombstones { first, keys, forgotten: 0 });
    }

    /// The row at `revision`, if [`Recent::push`] has added it.
    pub fn get(&self, revision: Revision) -> Option<&Bytes> {
        let at = self.find(revision)?;
        Some(&self.rows[at].1).filter(|row| !row.is_empty())
    }

    /// The tombstone at `revision`, if [`Recent::push_tombstones`] has added it.
    pub fn tombstone(&self, revision: Revision) -> Option<Bytes> {
        let run = self.tombstones.get(self.find_tombstones(revision))?;
        let (_, key) = run.kept().find(|(at, _)| *at == revision)?;
        Some(encode_tombstone(&key.to_vec()))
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
            || self.tombstones.front().is_some_and(|run| run.first <= revision)
    }

    /// The revision of the first row. Earlier rows are in the checkpoint.
    pub fn first(&self) -> Option<Revision> {
        self.from(Revision::default()).next().map(|(first, _)| first)
    }

    /// Rows from `revision` on.
    pub fn from(&self, revision: Revision) -> impl Iterator<Item = (Revision, Cow<'_, Bytes>)> {
        let at = self.rows.partition_point(|(row, _)| *row < revision);
        let mut rows = self.rows.range(at..).filter(|(_, row)| !row.is_empty()).peekable();
        let runs = self.tombstones.range(self.find_tombstones(revision)..);
        let mut tombstones =
            runs.flat_map(Tombstones::rows).skip_while(move |(at, _)| *at < revision).peekable();
        std::iter::from_fn(move || {
            match tombstones.next_if(|(at, _)| rows.peek().is_none_or(|(next, _)| at < next)) {
                Some((at, row)) => Some((at, Cow::Owned(row))),
                None => rows.next().map(|(at, row)| (*at, Cow::Borrowed(row))),
            }
        })
    }

    /// The position of the first run that ends after `revision`.
    fn find_tombstones(&self, revision: Revision) -> usize {
        self.tombstones.partition_point(|run| run.revision(run.keys.len()) <= revision)
    }

    /// The rows that [`Recent::push`] has added. A compacted one is empty.
    pub fn pushed(&self) -> &VecDeque<(Revision, Bytes)> {
        &self.rows
    }

    /// Releases a compacted row, so that it is never written to the checkpoint. An empty
    /// placeholder keeps its position. Returns what [`Recent::get`] would have.
    pub fn forget(&mut self, revision: Revision) -> Option<Bytes> {
        let at = self.find_tombstones(revision);
        if let Some(run) = self.tombstones.get_mut(at).filter(|run| run.first <= revision) {
            run.forgotten |= 1 << (revision.sub - run.first.sub);
        }
        let at = self.find(revision)?;
        let row = std::mem::take(&mut self.rows[at].1);
        self.bytes -= row.len();
        Some(row).filter(|row| !row.is_empty())
    }

    /// Removes the rows up to and including `revision`, once the checkpoint has them. They are
    /// returned so that the caller can free them outside the lock, along with any capacity that a
    /// write burst added to the queue.
    #[must_use]
    pub fn split_through(&mut self, revision: Revision) -> Recent {
        let rows = self.rows.split_off(self.rows.partition_point(|(row, _)| *row <= revision));
        let tombstones =
            self.tombstones.split_off(self.tombstones.partition_point(|run| run.first <= revision));
        let bytes = rows
            .iter()
            .map(|(_, row)| row.len() + ROW_OVERHEAD)
            .chain(tombstones.iter().map(|run| run.keys.bytes(ROW_OVERHEAD)))
            .sum();
        self.bytes -= bytes;
        std::mem::replace(self, Recent { rows, tombstones, bytes })
    }

    /// The approximate size in bytes of the rows once they are encoded.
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
        let written = [(2, 0), (3, 0), (3, 1), (4, 0), (6, 0), (6, 1), (9, 0), (FAR, 0)]
            .map(|(main, sub)| revision(main, sub));
        for revision in written {
            recent.push(revision, Bytes::from(format!("{revision:?}")));
        }
        for main in (1..11).chain([FAR - 1, FAR, FAR + 1]) {
            for sub in 0..3 {
                let sought = revision(main, sub);
                let expected =
                    written.contains(&sought).then(|| Bytes::from(format!("{sought:?}")));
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
        assert_eq!(recent.split_through(revision(2, 9)).rows.len(), 1);
        assert_eq!(recent.get(revision(2, 0)), None);
        assert_eq!(recent.get(revision(3, 0)).unwrap(), "row 3");
        assert_eq!(recent.get(revision(4, 0)), None);
        assert_eq!(recent.from(revision(3, 1)).map(|(r, _)| r.main).collect::<Vec<_>>(), [5]);
        assert_eq!(recent.split_through(revision(9, 0)).rows.len(), 3);
        assert_eq!(recent.bytes(), 0);
    }
}
