//! Raft types that other modules share.

use std::fmt;

use bytes::Bytes;

/// A term: Raft's logical clock (paper §5.1). 0 is before the first election.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Term(pub u64);

/// A log index. The first entry has index 1; 0 precedes it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Index(pub u64);

/// A member's id; never 0. `Display` prints lower-case hexadecimal, as etcd does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberId(pub u64);

/// Identifies a log entry. The derived ordering compares the term first, so `candidate >= local` is
/// Raft's "at least as up-to-date" (paper §5.4.1). Do not reorder the fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogId {
    /// The term in which a leader created the entry.
    pub term: Term,
    /// The entry's position in the log.
    pub index: Index,
}

/// State that must be durable before any message that depends on it is sent (paper figure 2,
/// "persistent state").
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The latest term seen.
    pub term: Term,
    /// The candidate that this member voted for in `term`.
    pub vote: Option<MemberId>,
    /// The highest index known to be committed. It may lag, because an advance alone is persisted
    /// only when it commits a configuration change.
    pub commit: Index,
}

/// The type of a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryKind {
    /// Opaque bytes for the state machine; empty in the no-op entry that starts a leader's term
    /// (paper §8).
    Normal,
    /// A membership change. The server defines the encoding.
    ConfChange,
}

/// A log entry. Clones share the payload, so they are cheap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Term and index.
    pub id: LogId,
    /// The entry's type.
    pub kind: EntryKind,
    /// The payload.
    pub data: Bytes,
}

/// The cluster configuration. Learners receive entries but do not vote.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConfState {
    /// Voting members, sorted.
    pub voters: Vec<MemberId>,
    /// Non-voting members, sorted.
    pub learners: Vec<MemberId>,
}

/// State for the WAL to persist next. The entries are contiguous. If the first one's index is at or
/// below the log's last index, they replace the log from that index on (paper §5.3).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Unsynced {
    /// The hard state, if it changed.
    pub hard_state: Option<HardState>,
    /// New entries, in index order.
    pub entries: Vec<Entry>,
}

/// Sequence number of a persist (one [`Effects::persist`](super::Effects::persist) batch). The
/// first is 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct PersistSeq(pub u64);

/// A confirmed linearizable read and its read index (thesis §6.4).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadState {
    /// The id from [`Event::ReadIndex`](super::Event::ReadIndex).
    pub id: u64,
    /// The read may be served once this index is applied.
    pub index: Index,
}

/// The current term and its leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// This member's term.
    pub term: Term,
    /// The leader of that term, if it is known.
    pub leader: Option<MemberId>,
}

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for Index {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.0)
    }
}

impl fmt::Display for LogId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.term, self.index)
    }
}

/// The highest term or index that is accepted from a peer. No cluster reaches it, and it keeps an
/// increment from overflowing.
const MAX_COUNTER: u64 = u64::MAX >> 1;

impl Term {
    /// Whether a peer may have reached this term.
    pub(crate) fn is_in_range(self) -> bool {
        self.0 <= MAX_COUNTER
    }
}

impl LogId {
    /// Whether a peer may hold this entry.
    pub(crate) fn is_in_range(self) -> bool {
        self.term.is_in_range() && self.index.0 <= MAX_COUNTER
    }
}
