//! The key index: the revisions of one key, without values. The counterpart of etcd's `keyIndex`.
//!
//! A generation is the life of a key from the put that creates it to the tombstone that deletes it.

use std::ops::Range;

use super::Revision;
use super::row::{RowFields, key_in_row};

/// One revision of a key, with a tombstone flag and the length of its row. Packed into 16 bytes,
/// because every retained revision has one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(C, packed(4))]
pub struct IndexEntry {
    main: i64,
    sub_and_kind: u32,
    row_bytes: u32,
}

const TOMBSTONE: u32 = Revision::SUB_END;

impl IndexEntry {
    fn new(row: KeyMetadata) -> IndexEntry {
        assert!(row.revision.sub < TOMBSTONE, "more than 2^31 writes in one transaction");
        IndexEntry {
            main: row.revision.main,
            sub_and_kind: row.revision.sub | if row.is_tombstone() { TOMBSTONE } else { 0 },
            row_bytes: u32::try_from(row.row_bytes).expect("a row is far shorter than 4 GiB"),
        }
    }

    /// The length of the encoded row. With it, sizes are known without reading the disk.
    pub fn row_bytes(self) -> usize {
        self.row_bytes as usize
    }

    /// The revision of the row.
    pub fn revision(self) -> Revision {
        Revision { main: self.main, sub: self.sub_and_kind & !TOMBSTONE }
    }

    /// A number that sorts like the revision. Unlike two fields, it is compared without a branch.
    pub fn order(&self) -> i128 {
        i128::from(self.main) << u32::BITS | i128::from(self.sub_and_kind & !TOMBSTONE)
    }

    /// Whether the row is a tombstone.
    pub fn is_tombstone(self) -> bool {
        self.sub_and_kind & TOMBSTONE != 0
    }
}

/// Most keys have a single revision between compactions. `One` saves them an allocation.
#[derive(Clone, Debug)]
enum Entries {
    One(IndexEntry),
    Many(Vec<IndexEntry>),
}

/// All revisions of one key above the compacted revision, plus the newest one at or below it if
/// that is still visible. Never empty.
#[derive(Clone, Debug)]
pub struct KeyIndex {
    entries: Entries,
    /// The revision of the put that created the newest generation.
    create_revision: i64,
    /// The number of puts in the newest generation.
    version: i64,
}

/// The metadata of a row, as far as the key index records it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyMetadata {
    /// The revision of the row; its `main` is the `mod_revision`.
    pub revision: Revision,
    /// The row's `create_revision`; 0 for a tombstone.
    pub create_revision: i64,
    /// The row's `version`.
    pub version: i64,
    /// The length of the encoded row.
    pub row_bytes: usize,
}

impl KeyMetadata {
    /// The metadata of a row with these fields, whose encoding has `row_bytes` bytes.
    pub fn of(revision: Revision, fields: &RowFields<'_>, row_bytes: usize) -> KeyMetadata {
        let RowFields { create_revision, version, .. } = *fields;
        KeyMetadata { revision, create_revision, version, row_bytes }
    }

    /// The metadata of the tombstone of `key`.
    pub fn tombstone(revision: Revision, key: &[u8]) -> KeyMetadata {
        KeyMetadata { revision, create_revision: 0, version: 0, row_bytes: key_in_row(key).end }
    }

    /// Whether the row is a tombstone.
    pub fn is_tombstone(&self) -> bool {
        self.create_revision == 0
    }
}

impl KeyIndex {
    /// Creates an index from the first known row. That is a tombstone after a compaction at exactly
    /// its revision.
    pub fn new(row: KeyMetadata) -> KeyIndex {
        let entries = Entries::One(IndexEntry::new(row));
        KeyIndex { entries, create_revision: row.create_revision, version: row.version }
    }

    /// All entries, oldest first.
    pub fn entries(&self) -> &[IndexEntry] {
        match &self.entries {
            Entries::One(entry) => std::slice::from_ref(entry),
            Entries::Many(entries) => entries,
        }
    }

    /// The newest entry.
    pub fn newest(&self) -> IndexEntry {
        *self.entries().last().expect("a key index is never empty")
    }

    /// Appends a row. Its revision must be higher than all existing ones.
    pub fn append(&mut self, row: KeyMetadata) {
        if !row.is_tombstone() {
            (self.create_revision, self.version) = (row.create_revision, row.version);
        }
        let entry = IndexEntry::new(row);
        assert!(entry.revision() > self.newest().revision(), "a key's revisions must increase");
        match &mut self.entries {
            Entries::One(first) => self.entries = Entries::Many(vec![*first, entry]),
            Entries::Many(entries) => entries.push(entry),
        }
    }

    /// The key's current metadata; `None` if the key is deleted.
    pub fn live(&self) -> Option<KeyMetadata> {
        let newest = self.newest();
        (!newest.is_tombstone()).then_some(KeyMetadata {
            revision: newest.revision(),
            create_revision: self.create_revision,
            version: self.version,
            row_bytes: newest.row_bytes(),
        })
    }

    /// The revision of the row visible to a read at `main`; `None` if the key did not exist then.
    pub fn at(&self, main: i64) -> Option<Revision> {
        self.entry_at(main).map(IndexEntry::revision)
    }

    /// Like [`KeyIndex::at`], and returns the whole entry.
    pub fn entry_at(&self, main: i64) -> Option<IndexEntry> {
        let entries = self.entries();
        let newest = self.newest();
        // Fast path: most reads are at the current revision.
        let seen = if newest.main <= main {
            newest
        } else {
            *entries[..self.older_than(main + 1)].last()?
        };
        (!seen.is_tombstone()).then_some(seen)
    }

    /// The revision of the row that was visible just before transaction `main`. It is the `prev_kv`
    /// of all events of that transaction for this key.
    pub fn before(&self, main: i64) -> Option<Revision> {
        self.at(main - 1)
    }

    /// Whether the index contains `revision`.
    pub fn contains(&self, revision: Revision) -> bool {
        self.entries().binary_search_by_key(&revision, |entry| entry.revision()).is_ok()
    }

    /// The entries that transaction `main` has written.
    pub fn written_at(&self, main: i64) -> &[IndexEntry] {
        &self.entries()[self.older_than(main)..self.older_than(main + 1)]
    }

    /// The entries that transaction `main` and later ones have written.
    pub fn written_from(&self, main: i64) -> &[IndexEntry] {
        &self.entries()[self.older_than(main)..]
    }

    /// The entries with these `revisions`.
    pub fn within(&self, revisions: &Range<Revision>) -> &[IndexEntry] {
        let below = |bound| self.entries().partition_point(|entry| entry.revision() < bound);
        &self.entries()[below(revisions.start)..below(revisions.end)]
    }

    fn older_than(&self, main: i64) -> usize {
        self.entries().partition_point(|entry| entry.main < main)
    }

    /// The metadata of the put at `revision`, if it belongs to the newest generation. For an older
    /// generation the caller has to read the row.
    pub fn describe(&self, revision: Revision) -> Option<KeyMetadata> {
        let mut version = self.version;
        for (newer, entry) in self.entries().iter().rev().enumerate() {
            if entry.revision() == revision {
                return Some(KeyMetadata {
                    revision,
                    create_revision: self.create_revision,
                    version,
                    row_bytes: entry.row_bytes(),
                });
            }
            match entry.is_tombstone() {
                false => version -= 1,
                true if newer == 0 => {}
                true => return None,
            }
        }
        None
    }

    /// Removes the revisions that no read at or above `main` can see, and appends them to
    /// `dropped`. Returns false if none remains, in which case the caller must discard the index.
    ///
    /// The newest revision up to `main` is kept if it is a put. A tombstone is kept only if it is
    /// at exactly `main`, because a watch that starts there must still receive the delete event.
    pub fn compact(&mut self, main: i64, dropped: &mut Vec<IndexEntry>) -> bool {
        let entries = self.entries();
        let older = self.older_than(main + 1);
        let keep_newest = older > 0 && {
            let newest = entries[older - 1];
            !newest.is_tombstone() || newest.main == main
        };
        let removed = older - usize::from(keep_newest);
        if removed == 0 {
            return true;
        }
        dropped.extend_from_slice(&entries[..removed]);
        match &entries[removed..] {
            [] => return false,
            [one] => self.entries = Entries::One(*one),
            rest => self.entries = Entries::Many(rest.to_vec()),
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn revision(main: i64) -> Revision {
        Revision::first_of(main)
    }

    fn put(revision: Revision, create_revision: i64, version: i64) -> KeyMetadata {
        KeyMetadata { revision, create_revision, version, row_bytes: 0 }
    }

    /// put 2, put 4, delete 6, put 8
    fn index() -> KeyIndex {
        let mut index = KeyIndex::new(put(revision(2), 2, 1));
        index.append(put(revision(4), 2, 2));
        index.append(KeyMetadata::tombstone(revision(6), b"k"));
        index.append(put(revision(8), 8, 1));
        index
    }

    #[test]
    fn read_sees_newest_revision_at_or_below_it() {
        let seen: Vec<_> = (1..=9).map(|main| index().at(main).map(|r| r.main)).collect();
        assert_eq!(seen, [None, Some(2), Some(2), Some(4), Some(4), None, None, Some(8), Some(8)]);
    }

    #[test]
    fn prev_kv_does_not_cross_a_tombstone() {
        assert_eq!(index().before(4), Some(revision(2)));
        assert_eq!(index().before(6), Some(revision(4)));
        assert_eq!(index().before(8), None);
    }

    #[test]
    fn prev_kv_precedes_the_whole_transaction() {
        let mut twice = KeyIndex::new(put(revision(2), 2, 1));
        twice.append(put(Revision { main: 5, sub: 0 }, 2, 2));
        twice.append(KeyMetadata::tombstone(Revision { main: 5, sub: 1 }, b"k"));
        assert_eq!(twice.before(5), Some(revision(2)));
    }

    #[test]
    fn describes_only_the_newest_generation() {
        let described = |index: &KeyIndex, main| {
            index.describe(revision(main)).map(|d| (d.create_revision, d.version))
        };
        assert_eq!(described(&index(), 8), Some((8, 1)));
        assert_eq!(described(&index(), 4), None);
        let mut deleted = KeyIndex::new(put(revision(2), 2, 1));
        deleted.append(put(revision(4), 2, 2));
        deleted.append(KeyMetadata::tombstone(revision(6), b"k"));
        assert_eq!(described(&deleted, 4), Some((2, 2)));
        assert_eq!(described(&deleted, 2), Some((2, 1)));
    }

    #[test]
    fn compaction_keeps_visible_revisions() {
        for main in 0..=9 {
            let mut compacted = index();
            let mut dropped = Vec::new();
            assert!(compacted.compact(main, &mut dropped));
            for later in main..=9 {
                assert_eq!(
                    compacted.at(later),
                    index().at(later),
                    "compacted at {main}, read at {later}"
                );
            }
            assert_eq!(dropped.len() + compacted.entries().len(), 4);
        }
    }

    #[test]
    fn compaction_keeps_tombstone_only_at_its_revision() {
        let mut deleted = KeyIndex::new(put(revision(2), 2, 1));
        deleted.append(KeyMetadata::tombstone(revision(6), b"k"));
        let mut dropped = Vec::new();
        let mut at = deleted.clone();
        assert!(at.compact(6, &mut dropped));
        assert_eq!((dropped.len(), at.entries().len()), (1, 1));
        assert!(!deleted.compact(7, &mut dropped));
    }
}
