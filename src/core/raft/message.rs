//! Raft messages.

use super::types::{ConfState, Entry, Index, LogId, MemberId, Term};

/// A message between two members. The network may drop, duplicate, delay and reorder it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The sender.
    pub from: MemberId,
    /// The receiver.
    pub to: MemberId,
    /// The sender's term. In a [`Body::PreVote`] and in a response that grants it, the term in
    /// which the candidate would campaign.
    pub term: Term,
    /// The message type and its fields.
    pub body: Body,
}

/// The type and fields of a [`Message`].
///
/// Unlike in the paper, vote requests and responses carry the sender's commit index. A candidate
/// may be waiting for a vote only because it does not know that the voter's removal is committed,
/// and there may be no leader left to inform it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    /// Asks whether the receiver would grant a vote. Changes neither its term nor its vote (thesis
    /// §9.6).
    PreVote {
        /// The candidate's last log entry.
        last: LogId,
        /// The sender's commit index and that entry's term.
        commit: LogId,
    },
    /// The response to [`Body::PreVote`].
    PreVoteResponse {
        /// Whether the sender would vote for the candidate.
        granted: bool,
        /// The sender's commit index and that entry's term.
        commit: LogId,
    },
    /// RequestVote (paper §5.2).
    Vote {
        /// The candidate's last log entry.
        last: LogId,
        /// The election is a leadership transfer, so a live leader is no reason to ignore it
        /// (thesis §3.10, §4.2.3).
        forced: bool,
        /// The sender's commit index and that entry's term.
        commit: LogId,
    },
    /// The response to [`Body::Vote`].
    VoteResponse {
        /// Whether the sender voted for the candidate.
        granted: bool,
        /// The sender's commit index and that entry's term.
        commit: LogId,
    },
    /// AppendEntries (paper §5.3). Without entries, it carries the commit index or probes whether
    /// `prev` matches.
    Append {
        /// The entry just before `entries`.
        prev: LogId,
        /// Contiguous entries, starting at `prev.index + 1`.
        entries: Vec<Entry>,
        /// The leader's commit index.
        commit: Index,
    },
    /// A successful response to [`Body::Append`] or [`Body::Snapshot`].
    Appended {
        /// The follower's log is durable and matches the leader's up to this index: the request's
        /// last index, or the follower's commit index. Never the end of an unverified tail.
        matched: Index,
    },
    /// The follower's log has no entry that matches the request's `prev`.
    AppendRejected {
        /// `prev.index` of the request.
        prev: Index,
        /// The follower's last entry that may still match: its index is at most `prev.index` and
        /// its term at most `prev.term`.
        hint: LogId,
    },
    /// Maintains leadership, and confirms it for linearizable reads.
    Heartbeat {
        /// The leader's commit index, capped at the receiver's match index.
        commit: Index,
        /// Number of the leader's latest read round; see `read_only.rs`.
        round: u64,
    },
    /// The response to [`Body::Heartbeat`].
    HeartbeatResponse {
        /// The heartbeat's `round`.
        round: u64,
    },
    /// Completes a leadership transfer: the receiver campaigns immediately (thesis §3.10).
    TimeoutNow,
    /// InstallSnapshot (paper §7). The caller transfers the data separately, and delivers this
    /// message once the receiver has the whole snapshot on disk, not yet installed.
    Snapshot {
        /// The last entry that the snapshot covers.
        last: LogId,
        /// The configuration in effect at `last`.
        conf: ConfState,
    },
    /// A follower requests a read index for linearizable reads (thesis §6.4).
    ReadIndex {
        /// The request number. A follower never reuses one, even after a restart.
        number: u64,
    },
    /// The response to [`Body::ReadIndex`]. The sender confirmed its leadership after the request
    /// arrived.
    ReadIndexResponse {
        /// The request's `number`.
        number: u64,
        /// The reads may be served once this index is applied.
        index: Index,
    },
    /// Notifies a candidate that a newer configuration no longer contains it. The message's term is
    /// ignored, because a removed member may have a higher term than the rest of the cluster.
    Removed {
        /// The sender's applied index.
        applied: Index,
    },
}
