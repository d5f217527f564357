//! The store's in-memory state, and the single-row operations that reads and writes are built from.
//! The caller does the locking.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;

use super::Revision;
use super::gaps::Gaps;
use super::hash_cache::{UnhashedCompaction, push_bounded};
use super::key_index::{IndexEntry, KeyIndex, KeyMetadata};
use super::key_range::KeyRange;
use super::key_set::KeySet;
use super::key_tree::{Iter, KeyTree};
use super::recent::Recent;
use super::row::{RowFields, encode_row, encode_tombstone, key_in_row};
use super::stored::RowSource;
use crate::backend::Backend;
use crate::error::Fault;

/// The key index, the rows not yet checkpointed, and the revisions that bound the history.
pub(super) struct State {
    /// The checkpoint, which holds every row that is not in `recent`.
    pub backend: Arc<Backend>,
    /// The number of snapshots installed since startup. Work that spans several lock acquisitions
    /// uses it to detect that the state was replaced.
    pub snapshots_installed: u64,
    pub index: KeyTree,
    pub recent: Recent,
    /// The newest main revision.
    pub current: i64,
    /// The compacted revision; -1 before the first compaction. Reads below it are rejected.
    pub compacted: i64,
    /// The skipped revisions that are not compacted.
    pub gaps: Gaps,
    /// The compactions whose hash must be computed before pruning continues, oldest first.
    pub unhashed: VecDeque<UnhashedCompaction>,
    /// The progress of pruning the index for `compacted`.
    pub pruning: Pruning,
    /// The revisions that the current pruning pass has removed from the index, one list per step.
    pub pruned: Vec<Vec<IndexEntry>>,
    /// The compacted revision of the last complete pass. A key that was last written before it has
    /// nothing left to prune.
    pruned_for: i64,
    /// Pruned revisions whose rows a checkpoint still has to delete, oldest pass first.
    pub garbage: VecDeque<Garbage>,
    /// `current` and `compacted` as of the last checkpoint; `None` before the first one.
    pub checkpointed: Option<(i64, i64)>,
    /// Whether the last captured checkpoint is not known to be durable.
    pub has_pending_checkpoint: bool,
}

/// The progress of a pruning pass over the key index. A pass runs in steps, so that it never holds
/// the lock for long.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Pruning {
    /// The index contains no compacted revisions.
    Done,
    /// The pass resumes at this key.
    From(Box<[u8]>),
    /// The pass has visited every key, but its revisions have not yet moved to `garbage`.
    Walked,
}

/// Revisions that one pruning pass removed from the key index and whose rows still exist.
///
/// They are sorted by revision, for two reasons. First, that is the order of rows on disk, so each
/// LMDB page is rewritten once; in key order every row would be on a different page. Second, it
/// deletes each key's rows oldest first. If a tombstone were deleted before an older put, a crash
/// between the two would resurrect the key.
pub(super) struct Garbage {
    /// The compacted revision that the pass pruned for.
    pub compacted: i64,
    revisions: Vec<IndexEntry>,
    /// The number of leading `revisions` whose rows have been deleted.
    removed: usize,
}

impl Garbage {
    /// Merges the steps of a pass. This sorts, so do not call it under the store's lock.
    pub fn new(compacted: i64, pruned: Vec<Vec<IndexEntry>>) -> Garbage {
        let mut revisions = Vec::with_capacity(pruned.iter().map(Vec::len).sum());
        for step in pruned {
            revisions.extend(step);
        }
        revisions.sort_unstable_by_key(IndexEntry::order);
        Garbage { compacted, revisions, removed: 0 }
    }

    /// The revisions whose rows still have to be deleted.
    pub fn left(&self) -> &[IndexEntry] {
        &self.revisions[self.removed..]
    }
}

/// The effect of a write on one key.
#[derive(Debug)]
pub struct Change {
    /// The revision of the new row.
    pub revision: Revision,
    /// The key, a slice of `row`.
    pub key: Bytes,
    /// The new row; a tombstone for a deletion.
    pub row: Bytes,
    /// The lease that the key is now attached to; 0 for none or a deletion.
    pub lease: i64,
    /// Whether the key was deleted.
    pub deleted: bool,
    /// The revision of the key's row before the transaction; `None` if the key did not exist then,
    /// or if this put creates it.
    pub prev: Option<Revision>,
}

impl Change {
    fn deletion(revision: Revision, key: &[u8], prev: Option<Revision>) -> Change {
        let row = encode_tombstone(key);
        Change { revision, key: key_of(&row, key), row, lease: 0, deleted: true, prev }
    }
}

impl State {
    pub fn new(backend: Arc<Backend>) -> State {
        State {
            backend,
            snapshots_installed: 0,
            index: KeyTree::default(),
            recent: Recent::default(),
            current: 1,
            compacted: -1,
            gaps: Gaps::default(),
            unhashed: VecDeque::new(),
            pruning: Pruning::Done,
            pruned: Vec::new(),
            pruned_for: -1,
            garbage: VecDeque::new(),
            checkpointed: None,
            has_pending_checkpoint: false,
        }
    }

    /// The number of pruned revisions whose rows no checkpoint has deleted yet.
    pub fn garbage_len(&self) -> usize {
        self.garbage.iter().map(|garbage| garbage.left().len()).sum()
    }

    /// Keys of a range with their index, in key order.
    pub fn keys<'s, 'r>(&'s self, range: &KeyRange<'r>) -> Iter<'s, 'r> {
        self.index.range(range)
    }

    /// The key's current metadata; `None` if the key does not exist.
    pub fn live(&self, key: &[u8]) -> Option<KeyMetadata> {
        self.index.get(key).and_then(KeyIndex::live)
    }

    /// Whether no key exists at main revision `at`.
    pub fn is_empty_at(&self, at: i64) -> bool {
        self.keys(&KeyRange::From(b"")).all(|(_, index)| index.at(at).is_none())
    }

    /// Whether a read of `key` at main revision `at` returns the row at `revision`. A tombstone is
    /// never visible.
    pub fn is_visible(&self, key: &[u8], revision: Revision, at: i64) -> bool {
        self.index.get(key).is_some_and(|index| index.at(at) == Some(revision))
    }

    /// Reads the row at `revision`, which must be in the key index.
    pub fn row(&self, revision: Revision, source: &mut RowSource<'_>) -> Result<Bytes, Fault> {
        match self.recent.get(revision) {
            Some(row) => Ok(row.clone()),
            None => source.stored(revision),
        }
    }

    /// Writes `key` at `revision`.
    pub fn put(&mut self, revision: Revision, key: &[u8], value: &[u8], lease: i64) -> Change {
        let mut prev = None;
        let mut fields = RowFields {
            key,
            create_revision: revision.main,
            mod_revision: revision.main,
            version: 1,
            value,
            lease,
        };
        self.index.append(key, &mut |index| {
            // A put after a delete in the same transaction starts a new generation and has no
            // prev_kv.
            if let Some(index) = index
                && let Some(live) = index.live()
            {
                prev = index.before(revision.main);
                fields.create_revision = live.create_revision;
                fields.version = live.version + 1;
            }
            KeyMetadata::of(revision, &fields, fields.encoded_len())
        });
        let row = encode_row(&fields);
        self.recent.push(revision, row.clone());
        Change { revision, key: key_of(&row, key), row, lease, deleted: false, prev }
    }

    /// Deletes `key`, which must exist, at `revision`.
    pub fn delete(&mut self, revision: Revision, key: &[u8]) -> Change {
        let change = Change::deletion(revision, key, self.index_tombstone(revision, key));
        self.recent.push(revision, change.row.clone());
        change
    }

    /// Deletes `keys`, which must exist, from revision `first` on. Appends the changes to
    /// `changes`, if they are wanted.
    pub fn delete_set(
        &mut self,
        first: Revision,
        keys: &KeySet,
        mut changes: Option<&mut Vec<Change>>,
    ) {
        for (sub, key) in (first.sub..).zip(keys.keys()) {
            let revision = Revision { sub, ..first };
            let prev = self.index_tombstone(revision, &key);
            if let Some(changes) = &mut changes {
                changes.push(Change::deletion(revision, &key, prev));
            }
        }
        self.recent.push_tombstones(first, keys.clone());
    }

    /// Returns [`Change::prev`].
    fn index_tombstone(&mut self, revision: Revision, key: &[u8]) -> Option<Revision> {
        let mut prev = None;
        self.index.append(key, &mut |index| {
            prev = index
                .filter(|index| index.live().is_some())
                .expect("the key to delete must exist")
                .before(revision.main);
            KeyMetadata::tombstone(revision, key)
        });
        prev
    }

    /// Records that the store is about to be compacted at `revision`.
    pub fn schedule_compaction_hash(&mut self, revision: i64) {
        if revision > 0 {
            push_bounded(
                &mut self.unhashed,
                UnhashedCompaction { previous: self.compacted, revision },
            );
        }
    }

    /// Runs one pruning step: up to `limit` keys, or until `limit` revisions are removed. Returns
    /// whether the pass is complete, in which case the caller passes `pruned` to
    /// [`State::add_garbage`].
    pub fn prune(&mut self, limit: usize) -> bool {
        let Pruning::From(from) = &self.pruning else { return true };
        let mut dropped = Vec::new();
        let mut empty = Vec::new();
        let mut visited = 0;
        let mut next = Pruning::Walked;
        self.index.visit_from(from, self.pruned_for, &mut |key, index| {
            if visited == limit || dropped.len() >= limit {
                next = Pruning::From(key.to_vec().into());
                return ControlFlow::Break(());
            }
            visited += 1;
            if !index.compact(self.compacted, &mut dropped) {
                empty.push(key.to_vec());
            }
            ControlFlow::Continue(())
        });
        if next == Pruning::Walked {
            self.pruned_for = self.compacted;
        }
        self.pruning = next;
        for key in empty {
            self.index.remove(&key);
        }
        if !dropped.is_empty() {
            self.pruned.push(dropped);
        }
        self.pruning == Pruning::Walked
    }

    /// Queues the result of a pruning pass for deletion. The next pass may already have started.
    pub fn add_garbage(&mut self, garbage: Garbage) {
        if !garbage.left().is_empty() {
            self.garbage.push_back(garbage);
        }
        if self.pruning == Pruning::Walked {
            self.pruning = Pruning::Done;
        }
    }

    /// Drops the first `removed` garbage revisions, whose rows a checkpoint has deleted. Returns
    /// the finished passes, so that the caller can free them outside the lock.
    #[must_use]
    pub fn drop_garbage(&mut self, mut removed: usize) -> Vec<Garbage> {
        let mut finished = Vec::new();
        while let Some(garbage) = self.garbage.front_mut().filter(|_| removed > 0) {
            let taken = removed.min(garbage.left().len());
            garbage.removed += taken;
            removed -= taken;
            if garbage.left().is_empty() {
                finished.extend(self.garbage.pop_front());
            } else if garbage.removed > garbage.left().len() {
                // The last rows of a large pass may wait an hour for their checkpoint.
                garbage.revisions = garbage.left().to_vec();
                garbage.removed = 0;
            }
        }
        finished
    }
}

/// The slice of a row that is its key.
fn key_of(row: &Bytes, key: &[u8]) -> Bytes {
    row.slice(key_in_row(key))
}
