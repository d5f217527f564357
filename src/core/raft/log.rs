//! The in-memory Raft log, with its submitted, durable, committed and applied positions.
//!
//! Invariants: `base <= applied <= emitted <= committed <= last`, `emitted <=
//! submitted` and `durable <= submitted <= last`. `emitted` passes `durable` only under the
//! conditions of [`Log::apply_limit`], or from [`Log::restore`] until the snapshot is persisted.
//!
//! # Applying ahead of the WAL
//!
//! A committed entry is durable on a majority, so a member applies it and responds without waiting
//! for its own disk. It still acknowledges only synced entries to Raft, and a leader counts itself
//! only after its sync. A single voter is its own majority, so it is never ahead.
//!
//! The lead is limited to 16 MiB of unsynced entries, and a follower receives at most 8 MiB that it
//! has not acknowledged. A low `--memory-limit` reduces both (`memory/table.rs`). Beyond that, the
//! member leaves service (`server/availability.rs`).
//!
//! There is no lead while the WAL's disk has less than 32 MiB free, because the checkpoint that
//! frees a full WAL must not wait for it. If the disk fills between two samples, which are a second
//! apart, that checkpoint may need free space or a restart.
//!
//! A leader with a stalled disk keeps its role while it applies every entry within an election
//! timeout.
//!
//! The lead is safe in each of these cases:
//!
//! - **A checkpoint:** it waits until the WAL is synced up to its index.
//! - **A new leader replaces entries, or sends a snapshot:** nothing is applied ahead until that is
//!   durable. The WAL is thus a prefix of the applied log, and cannot hold another entry at a
//!   checkpoint's index.
//! - **A new term:** no message leaves before the term and the vote are durable.
//! - **A membership change:** it is applied only once its commit is durable here, and later entries
//!   wait for it.
//! - **A restart loses applied entries:** the member never acknowledged them, and receives them
//!   again. It takes no clients until then, unless no other member serves.
//! - **A backup, a snapshot for a peer, or a hash:** each covers only committed entries. Only a
//!   single member ties a backup to its WAL. A backup log that is ahead of the restarted store
//!   waits for the catch-up.
//! - **`cluster recover`:** it keeps what the survivor has synced, and skips revisions. Like any
//!   member outside the majority, the survivor may lack acknowledged writes, including those to
//!   which it responded.

use std::collections::VecDeque;

use crate::error::{Fault, FaultKind, Verdict};

use super::types::{Entry, EntryKind, Index, LogId, PersistSeq, Term};

/// Compaction does not shrink a buffer with a capacity of at most this many entries.
const SHRINK_ABOVE: usize = 1024;

#[derive(Debug)]
pub(super) struct Log {
    /// The last compacted entry, which precedes `entries`.
    base: LogId,
    entries: VecDeque<Entry>,
    /// The sum of the entries' [`footprint`]s.
    bytes: usize,
    /// The last index submitted to the WAL.
    submitted: Index,
    durable: Index,
    committed: Index,
    /// Indexes of committed configuration changes whose commit is not durable yet, oldest first.
    volatile_conf_commits: VecDeque<Index>,
    /// The last index returned to the caller for applying.
    emitted: Index,
    applied: Index,
    submitted_seq: PersistSeq,
    durable_seq: PersistSeq,
    outstanding: VecDeque<Persist>,
    /// The sum of their bytes.
    unsynced_bytes: usize,
    /// While no more bytes than this are unsynced, entries may be applied before they are durable.
    max_lead_bytes: usize,
    /// The persist that carries the last truncation or snapshot.
    rewrite_seq: PersistSeq,
}

/// A persist that is not durable yet.
#[derive(Debug)]
struct Persist {
    seq: PersistSeq,
    /// The last index and the commit index that it makes durable.
    last: Index,
    commit: Index,
    /// The sum of its entries' [`footprint`]s.
    bytes: usize,
}

impl Log {
    /// Restores the log after a restart: all `entries` are durable, and everything up to `base` is
    /// applied.
    pub(super) fn new(base: LogId, entries: Vec<Entry>, commit: Index) -> Result<Log, Fault> {
        check_sequence(base, &entries)?;
        let last = entries.last().map_or(base, |entry| entry.id).index;
        if commit > last {
            return Err(Fault::new(format!(
                "raft: the log ends at {last}, but entries up to {commit} are known to be committed: the WAL has lost entries"
            )));
        }
        Ok(Log {
            base,
            bytes: entries.iter().map(footprint).sum(),
            entries: entries.into(),
            submitted: last,
            durable: last,
            committed: commit.max(base.index),
            volatile_conf_commits: VecDeque::new(),
            emitted: base.index,
            applied: base.index,
            submitted_seq: PersistSeq(0),
            durable_seq: PersistSeq(0),
            outstanding: VecDeque::new(),
            unsynced_bytes: 0,
            max_lead_bytes: 0,
            rewrite_seq: PersistSeq(0),
        })
    }

    pub(super) fn base(&self) -> LogId {
        self.base
    }

    pub(super) fn last(&self) -> LogId {
        self.entries.back().map_or(self.base, |entry| entry.id)
    }

    pub(super) fn committed(&self) -> Index {
        self.committed
    }

    /// The commit index that may be sent to peers and applied. It stops short of any configuration
    /// change whose commit is not durable here yet.
    ///
    /// Liveness: a removed member shuts down once it learns of its removal. If this member then
    /// crashed and forgot that the removal was committed, it would wait forever for that member's
    /// vote.
    pub(super) fn safe_commit(&self) -> Index {
        self.volatile_conf_commits.front().map_or(self.committed, |change| Index(change.0 - 1))
    }

    /// [`Log::safe_commit`] with its term.
    pub(super) fn safe_commit_id(&self) -> LogId {
        let index = self.safe_commit();
        let term =
            self.term_at(index).expect("the log reaches from its base to beyond the commit index");
        LogId { term, index }
    }

    /// Whether a configuration change above index `commit` is committed, so that a newer commit
    /// index must be persisted.
    pub(super) fn has_conf_commit_after(&self, commit: Index) -> bool {
        self.volatile_conf_commits.back().is_some_and(|change| *change > commit)
    }

    pub(super) fn durable(&self) -> Index {
        self.durable
    }

    pub(super) fn applied(&self) -> Index {
        self.applied
    }

    pub(super) fn durable_seq(&self) -> PersistSeq {
        self.durable_seq
    }

    pub(super) fn submitted_seq(&self) -> PersistSeq {
        self.submitted_seq
    }

    /// The oldest persist that is not durable yet.
    pub(super) fn oldest_outstanding(&self) -> Option<PersistSeq> {
        self.outstanding.front().map(|persist| persist.seq)
    }

    /// The term of the entry at `index`, or `None` if that is below the base or beyond the end.
    pub(super) fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.base.index {
            return Some(self.base.term);
        }
        self.entry(index).map(|entry| entry.id.term)
    }

    /// The last entry with an index of at most `index` and a term of at most `term`, or else the
    /// base. Terms never decrease along the log, so a binary search works.
    pub(super) fn find_conflict_by_term(&self, index: Index, term: Term) -> LogId {
        let count =
            self.entries.partition_point(|entry| entry.id.index <= index && entry.id.term <= term);
        if count == 0 { self.base } else { self.entries[count - 1].id }
    }

    /// Entries from `from` on, up to `max_bytes` in total. The first entry is returned whatever its
    /// size.
    pub(super) fn slice(&self, from: Index, max_bytes: usize) -> Vec<Entry> {
        let Some(start) = self.position(from) else { return Vec::new() };
        let mut bytes = 0;
        let fits = |entry: &&Entry| {
            let first = bytes == 0;
            bytes += footprint(entry);
            first || bytes <= max_bytes
        };
        self.entries.range(start.min(self.entries.len())..).take_while(fits).cloned().collect()
    }

    /// The entries with `after < index <= to`.
    pub(super) fn between(&self, after: Index, to: Index) -> impl Iterator<Item = &Entry> + '_ {
        let start = after.0.saturating_sub(self.base.index.0) as usize;
        let end = to.0.saturating_sub(self.base.index.0) as usize;
        self.entries.range(start.min(end)..end)
    }

    /// Appends an entry on the leader. This is a leader's only way to add to its log, and it never
    /// truncates (Leader Append-Only, paper §5.3).
    pub(super) fn push(&mut self, entry: Entry) {
        assert_eq!(entry.id.index.0, self.last().index.0 + 1, "a leader only appends");
        self.bytes += footprint(&entry);
        self.entries.push_back(entry);
    }

    /// Adds a leader's `entries`, whose predecessor must be in the log.
    ///
    /// Safety: the tail is truncated only at an entry whose term conflicts (paper figure 2,
    /// AppendEntries step 3). A delayed, shorter request must not remove entries that were
    /// acknowledged since.
    pub(super) fn merge(&mut self, entries: Vec<Entry>) {
        let known = entries
            .iter()
            .take_while(|entry| self.term_at(entry.id.index) == Some(entry.id.term))
            .count();
        let mut new = entries.into_iter().skip(known).peekable();
        let Some(first) = new.peek().map(|entry| entry.id.index) else { return };
        if first <= self.last().index {
            self.truncate(first);
        }
        let bytes = &mut self.bytes;
        self.entries.extend(new.inspect(|entry| *bytes += footprint(entry)));
    }

    /// Fails if `prev` or one of `entries` conflicts with a committed entry. The current leader
    /// holds every committed entry (Leader Completeness, paper §5.4.3), so a conflict means that
    /// Raft's assumptions were violated.
    pub(super) fn check_history(&self, prev: LogId, entries: &[Entry]) -> Result<(), Fault> {
        let committed_term = self
            .term_at(self.committed)
            .expect("the log reaches from its base to beyond the commit index");
        // Terms never decrease along a log, which also shows a conflict outside the entries that
        // are held.
        let differs = |id: &LogId| match id.index > self.committed {
            true => id.term < committed_term,
            false => {
                self.term_at(id.index).map_or(id.term > self.base.term, |term| term != id.term)
            }
        };
        let ids = entries.iter().map(|entry| entry.id).take_while(|id| id.index <= self.committed);
        std::iter::once(prev)
            .chain(ids)
            .find(differs)
            .map_or(Ok(()), |id| Err(self.conflict(&format!("entry {id}"))))
    }

    /// The fault for a leader whose `evidence` shows that it lacks a committed entry.
    pub(super) fn conflict(&self, evidence: &str) -> Fault {
        let cause = format!(
            "raft: the leader's {evidence} conflicts with the committed log (commit index {}). Two clusters are mixed up, or a \
             member has lost its disk and came back under its old id",
            self.committed
        );
        Fault::of(FaultKind::Verdict(Verdict::Conflict), cause)
    }

    /// The entry at `index`, unless that is the base or outside the log.
    pub(super) fn entry(&self, index: Index) -> Option<&Entry> {
        self.entries.get(self.position(index)?)
    }

    /// Removes the entries from `first` on, which must be uncommitted. Outstanding persists are
    /// capped too, so that their completion does not mark the replacement entries as durable.
    fn truncate(&mut self, first: Index) {
        assert!(
            first > self.committed,
            "cannot truncate at entry {first}: the commit index is {}",
            self.committed
        );
        let keep = Index(first.0 - 1);
        let cut = self.entries.drain((keep.0 - self.base.index.0) as usize..);
        self.bytes -= cut.map(|entry| footprint(&entry)).sum::<usize>();
        self.submitted = self.submitted.min(keep);
        self.durable = self.durable.min(keep);
        for persist in &mut self.outstanding {
            persist.last = persist.last.min(keep);
        }
        self.rewrite_seq = PersistSeq(self.submitted_seq.0 + 1);
    }

    /// Replaces the whole log with a snapshot that ends at `last`. Nothing counts as durable until
    /// the next persist completes, because the outstanding ones belong to the old log.
    pub(super) fn restore(&mut self, last: LogId) {
        assert!(
            last.index > self.committed,
            "the snapshot at {last} is not beyond the commit index {}",
            self.committed
        );
        (self.entries, self.bytes) = (VecDeque::new(), 0);
        self.base = last;
        (self.submitted, self.committed, self.emitted, self.applied) =
            (last.index, last.index, last.index, last.index);
        self.durable = Index(0);
        self.volatile_conf_commits.clear();
        for persist in &mut self.outstanding {
            persist.last = Index(0);
        }
        self.rewrite_seq = PersistSeq(self.submitted_seq.0 + 1);
    }

    /// Advances the commit index to `index`, capped at the last entry. Returns whether it advanced.
    pub(super) fn commit_to(&mut self, index: Index) -> bool {
        let index = index.min(self.last().index);
        if index <= self.committed {
            return false;
        }
        let changes =
            self.between(self.committed, index).filter(|entry| entry.kind == EntryKind::ConfChange);
        let changes: Vec<Index> = changes.map(|entry| entry.id.index).collect();
        self.volatile_conf_commits.extend(changes);
        self.committed = index;
        true
    }

    pub(super) fn has_unsubmitted(&self) -> bool {
        self.submitted < self.last().index
    }

    /// Returns the entries not yet submitted to the WAL, and marks them as submitted.
    pub(super) fn take_unsubmitted(&mut self) -> Vec<Entry> {
        let entries = self.between(self.submitted, self.last().index).cloned().collect();
        self.submitted = self.last().index;
        entries
    }

    /// Registers a persist that covers all submitted entries, of which `entries` are new, and the
    /// commit index `commit`.
    pub(super) fn begin_persist(&mut self, entries: &[Entry], commit: Index) -> PersistSeq {
        self.submitted_seq.0 += 1;
        let bytes = entries.iter().map(footprint).sum();
        self.unsynced_bytes += bytes;
        self.outstanding.push_back(Persist {
            seq: self.submitted_seq,
            last: self.submitted,
            commit,
            bytes,
        });
        self.submitted_seq
    }

    /// Records that all persists up to `seq` are durable.
    pub(super) fn persisted(&mut self, seq: PersistSeq) -> Result<(), Fault> {
        if seq > self.submitted_seq {
            return Err(Fault::new(format!(
                "raft: persist {} was reported but only {} were made",
                seq.0, self.submitted_seq.0
            )));
        }
        while let Some(Persist { seq, last, commit, bytes }) =
            self.outstanding.pop_front_if(|persist| persist.seq <= seq)
        {
            self.durable = self.durable.max(last);
            self.durable_seq = seq;
            self.unsynced_bytes -= bytes;
            while self.volatile_conf_commits.pop_front_if(|change| *change <= commit).is_some() {}
        }
        Ok(())
    }

    pub(super) fn set_max_lead_bytes(&mut self, bytes: usize) {
        self.max_lead_bytes = bytes;
    }

    pub(super) fn is_lead_half_used(&self) -> bool {
        self.unsynced_bytes > self.max_lead_bytes / 2
    }

    /// The last index that may be applied.
    ///
    /// Safety: a committed entry is durable on a majority, so it outlives this member's copy. The
    /// state machine leads the WAL only while the WAL is a prefix of this log. An index then
    /// suffices to tell whether the WAL covers a checkpoint.
    fn apply_limit(&self) -> Index {
        let may_lead =
            self.unsynced_bytes < self.max_lead_bytes && self.rewrite_seq <= self.durable_seq;
        if may_lead { self.safe_commit() } else { self.safe_commit().min(self.durable) }
    }

    pub(super) fn has_unemitted(&self) -> bool {
        self.emitted < self.apply_limit()
    }

    /// Returns the next entries to apply: committed, in index order and each once (State Machine
    /// Safety, paper §5.4.3).
    pub(super) fn take_committed(&mut self) -> Vec<Entry> {
        let to = self.apply_limit();
        assert!(
            to <= self.committed && to.max(self.durable) <= self.submitted,
            "the log's indexes are out of order at {to}"
        );
        let entries = self.between(self.emitted, to).cloned().collect();
        self.emitted = self.emitted.max(to);
        entries
    }

    /// Records that the state machine has applied everything up to `index`.
    pub(super) fn applied_to(&mut self, index: Index) -> Result<(), Fault> {
        if index > self.emitted {
            return Err(Fault::new(format!(
                "raft: {index} was applied, but only {} was committed and durable",
                self.emitted
            )));
        }
        self.applied = self.applied.max(index);
        Ok(())
    }

    /// Records that everything up to `index` was applied before the restart.
    pub(super) fn restore_applied(&mut self, index: Index) {
        assert!(
            index <= self.last().index,
            "{index} was applied, and the log ends at {}",
            self.last()
        );
        self.committed = self.committed.max(index);
        (self.emitted, self.applied) = (self.emitted.max(index), self.applied.max(index));
    }

    /// Discards the entries up to `index`, which a checkpoint covers.
    pub(super) fn compact(&mut self, index: Index) {
        assert!(
            index <= self.applied,
            "compaction to {index}, but only {} is applied",
            self.applied
        );
        let Some(term) = self.term_at(index) else { return };
        let discarded = self.entries.drain(..(index.0 - self.base.index.0) as usize);
        self.bytes -= discarded.map(|entry| footprint(&entry)).sum::<usize>();
        self.base = LogId { term, index };
        if self.entries.capacity() > SHRINK_ABOVE
            && self.entries.len() < self.entries.capacity() / 4
        {
            self.entries.shrink_to(self.entries.len() * 2);
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The lowest compaction index that leaves at most `max_bytes` of entries.
    pub(super) fn compaction_index_for(&self, max_bytes: usize) -> Index {
        let mut bytes = self.bytes;
        let must_go = |entry: &&Entry| {
            let too_many = bytes > max_bytes;
            bytes -= footprint(entry);
            too_many
        };
        self.entries
            .iter()
            .take_while(must_go)
            .last()
            .map_or(self.base.index, |entry| entry.id.index)
    }

    /// The offset that `index` has, or would have, in `entries`. `None` at or below the base.
    fn position(&self, index: Index) -> Option<usize> {
        index
            .0
            .checked_sub(self.base.index.0 + 1)
            .and_then(|position| usize::try_from(position).ok())
    }
}

/// An entry's approximate size in memory or in a message, in bytes: its payload plus a fixed
/// overhead.
pub(super) fn footprint(entry: &Entry) -> usize {
    entry.data.len() + size_of::<Entry>()
}

/// Whether `entries` follow `prev` with consecutive indexes and non-decreasing terms.
pub(super) fn is_contiguous(prev: LogId, entries: &[Entry]) -> bool {
    let mut before = prev;
    entries.iter().all(|entry| {
        let fits =
            before.index.0.checked_add(1) == Some(entry.id.index.0) && entry.id.term >= before.term;
        before = entry.id;
        fits
    })
}

fn check_sequence(base: LogId, entries: &[Entry]) -> Result<(), Fault> {
    if is_contiguous(base, entries) {
        return Ok(());
    }
    let ids = entries.iter().map(|entry| entry.id);
    let (before, after) = std::iter::once(base)
        .chain(ids.clone())
        .zip(ids)
        .find(|(before, after)| after.index.0 != before.index.0 + 1 || after.term < before.term)
        .expect("a non-contiguous sequence has a break");
    Err(Fault::new(format!(
        "raft: the log goes from {before} to {after}: entries are missing or out of order in the WAL"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Adds an entry as a follower does, and starts to persist it.
    fn receive(log: &mut Log, index: u64, term: u64, bytes: usize) -> PersistSeq {
        let id = LogId { term: Term(term), index: Index(index) };
        log.merge(vec![Entry { id, kind: EntryKind::Normal, data: vec![0; bytes].into() }]);
        let entries = log.take_unsubmitted();
        log.begin_persist(&entries, log.committed())
    }

    fn commit(log: &mut Log, index: u64) -> usize {
        log.commit_to(Index(index));
        log.take_committed().len()
    }

    #[test]
    fn lead_ends_at_its_limit_and_at_an_unsynced_truncation() {
        let mut log = Log::new(LogId::default(), Vec::new(), Index(0)).unwrap();
        log.set_max_lead_bytes(1000);
        let first = receive(&mut log, 1, 1, 600);
        assert_eq!(commit(&mut log, 1), 1);
        receive(&mut log, 2, 1, 600);
        assert_eq!(commit(&mut log, 2), 0);
        log.persisted(first).unwrap();
        assert_eq!(commit(&mut log, 2), 1);

        let stale = receive(&mut log, 3, 1, 0);
        let replacement = receive(&mut log, 3, 2, 0);
        receive(&mut log, 4, 2, 0);
        log.persisted(stale).unwrap();
        assert_eq!(commit(&mut log, 4), 0);
        log.persisted(replacement).unwrap();
        assert_eq!(commit(&mut log, 4), 2);
    }
}
