//! A model of a member's log that holds entry ids only.

use bramble_core::raft::{Entry, HardState, LogId, Unsynced};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogModel {
    /// The entry that precedes `ids`.
    base: LogId,
    ids: Vec<LogId>,
    pub hard_state: HardState,
}

impl LogModel {
    pub fn new(base: LogId, entries: &[Entry], hard_state: HardState) -> LogModel {
        LogModel { base, ids: entries.iter().map(|entry| entry.id).collect(), hard_state }
    }

    /// Applies a persist, and returns the id of the entry that precedes its first entry.
    pub fn append(&mut self, unsynced: &Unsynced) -> LogId {
        if let Some(first) = unsynced.entries.first() {
            self.ids.retain(|id| id.index < first.id.index);
        }
        let before = self.last();
        self.ids.extend(unsynced.entries.iter().map(|entry| entry.id));
        self.hard_state = unsynced.hard_state.unwrap_or(self.hard_state);
        before
    }

    /// Replaces the log with a snapshot that ends at `base`.
    pub fn restore(&mut self, base: LogId) {
        (self.base, self.ids) = (base, Vec::new());
    }

    /// Discards the entries up to `base`.
    pub fn compact(&mut self, base: LogId) {
        if base.index > self.base.index {
            self.base = base;
            self.ids.retain(|id| id.index > base.index);
        }
    }

    pub fn last(&self) -> LogId {
        self.ids.last().copied().unwrap_or(self.base)
    }

    /// Whether the entry is in the log, or at or below its base.
    pub fn holds(&self, id: LogId) -> bool {
        id.index <= self.base.index || self.ids.contains(&id)
    }

    /// Whether this log, recovered at startup, contains all of `durable`.
    pub fn has_all_of(&self, durable: &LogModel) -> bool {
        let ours = self.hard_state;
        let theirs = durable.hard_state;
        let voted = (ours.term, ours.vote) == (theirs.term, theirs.vote)
            || theirs.term == bramble_core::raft::Term(0);
        voted && ours.commit >= theirs.commit && durable.ids.iter().all(|&id| self.holds(id))
    }
}
