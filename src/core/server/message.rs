//! The messages that the event loop receives, and the jobs that it sends to the checkpoint thread.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_channel::oneshot;

use super::peer::NoResponse;
use super::state::StateView;
use super::state::apply::Applied;
use super::state::membership::Change;
use super::state::request::Request;
use super::storage::checkpoint::CheckpointBatch;
use super::storage::snapshot::{ChunkedSnapshot, ReceivedSnapshot, SnapshotCommit};
use crate::error::{Error, Fault};
use crate::lease::LeaseId;
use crate::mvcc::HashKv;
use crate::pb::peerpb::{Chunk, ChunkRequest, LogQuery, LogReport, PeerAnswer};
use crate::raft::{Index, LogId, MemberId, Message, Term};
use crate::wal;

/// Sends the result of a request to its caller. It is canceled if the caller has gone away.
pub(super) type Responder<T> = oneshot::Sender<Result<T, Error>>;

/// Sends `result`, if there is a caller and it is still waiting.
pub(super) fn respond<T>(responder: impl Into<Option<Responder<T>>>, result: Result<T, Error>) {
    if let Some(responder) = responder.into() {
        let _ = responder.send(result);
    }
}

/// A command to be appended to the Raft log.
pub(super) struct Proposal {
    /// The request id, which is also encoded in `data`.
    pub id: u64,
    pub request: Request,
    /// The encoded request.
    pub data: Bytes,
    /// Receives the result of applying the command. `None` for internal and forwarded proposals.
    pub responder: Option<Responder<Applied>>,
    /// Set for a proposal that another member has forwarded.
    pub accepted: Option<Acceptance>,
}

/// The conditions and the outcome of appending a forwarded proposal.
pub(super) struct Acceptance {
    /// The only term in which the proposal may be appended; 0 for any.
    pub term: Term,
    /// Receives whether it was appended to the log.
    pub responder: Responder<()>,
}

impl Proposal {
    /// Whether the client has gone away. Such a proposal must not enter the log later.
    pub fn is_canceled(&self) -> bool {
        self.responder.as_ref().is_some_and(|responder| responder.is_canceled())
    }
}

/// Every input to the event loop other than a [`Proposal`].
pub(super) enum Input {
    /// Respond once the local state includes every write committed before this request.
    ReadIndex(Responder<()>),
    /// Respond once a quorum has confirmed the leader. Unlike `ReadIndex`, this does not wait for
    /// the disk.
    ConfirmLeader(Responder<()>),
    /// A Raft message from another member.
    Raft(Message),
    /// List the members that have acknowledged entries to this leader.
    StartedMembers(Responder<Vec<MemberId>>),
    /// Propose a membership change. Leader only.
    ChangeMembership(Change, Responder<Applied>),
    /// Transfer leadership to this voter, or to the most up-to-date one.
    TransferLeadership(Option<MemberId>, Responder<()>),
    /// Send an encoded peer request to the leader.
    ForwardToLeader(Bytes, Responder<PeerAnswer>),
    /// Respond once this leader has applied an entry of its term, or with `NotLeader`.
    AwaitLeadership(Responder<()>),
    /// Another member reports that its disk is full.
    PeerDiskFull(MemberId),
    /// Respond once this expired lease is revoked, or with `NotLeader` if this member is not the
    /// leader.
    AwaitRevoke(LeaseId, Responder<()>),
    /// The outcome of the peer request with this number.
    PeerResponse(u64, Result<Bytes, NoResponse>),
    /// Take a view of the replicated state, for a backup.
    View(Responder<StateView>),
    /// Hash the history up to this revision.
    Hash(i64, Responder<HashKv>),
    /// Describe the Raft log to this member, which waits at startup.
    ReportLog(MemberId, LogQuery, Responder<LogReport>),
    /// Send that member a chunk of the applied state.
    SendChunk(MemberId, ChunkRequest, Responder<Chunk>),
    /// This member of the same cluster has dialed this process, for whichever id.
    Dialed(MemberId),
    /// Another member reports that this member has been removed.
    Removed,
    /// Another member has connected, and was admitted.
    PeerUp(MemberId),
    /// This member has connected to another.
    Connected,
    /// The connection to another member indicates that its process has exited.
    PeerDown(MemberId),
    /// A complete snapshot has been received, with the Raft message that announced it.
    SnapshotReceived(Message, Box<ReceivedSnapshot>),
    /// Sending a snapshot to this member has finished; `true` if it was delivered.
    SnapshotSent(MemberId, bool),
    /// Respond once the rows compacted at this revision are deleted from disk.
    AwaitPhysicalCompaction(i64, Responder<()>),
    /// Checkpoint the applied state, then defragment the file.
    Defragment(Responder<()>),
    /// Respond immediately. The watchdog uses this to detect a stuck event loop.
    Ping(Responder<()>),
    /// Progress of the WAL thread.
    Wal(wal::Report),
    /// The result of a [`Job`].
    Checkpoint(Outcome),
    /// Exit with a fatal error.
    Fail(Fault),
    /// Shut down cleanly.
    Stop,
}

/// Work for the checkpoint thread.
pub(super) enum Job {
    Checkpoint(Box<CheckpointBatch>),
    /// Prune the key index for the last compaction.
    Prune,
    /// Rewrite the file without free pages, once for all these callers.
    Defragment(Vec<Responder<()>>),
    /// Like `Defragment`, but give up instead of delaying writes.
    AutoDefragment,
    /// Replace the checkpoint and the WAL with those of an installed snapshot.
    CommitSnapshot(SnapshotCommit),
    /// Hash the history up to this revision (0 for the current one). Without a responder, the
    /// result goes to the event loop.
    Hash(i64, Option<Responder<HashKv>>),
    /// Read the chunk at this offset.
    ReadChunk(Arc<Mutex<ChunkedSnapshot>>, u64, Responder<Chunk>),
    /// Return free heap memory to the kernel, which takes too long for the event loop.
    TrimHeap,
    /// Compare the memory use with its limit, which may trim the heap too.
    SampleMemory,
    /// Verify the checkpoint, and the WAL after this entry. It runs beside the other jobs, because
    /// it takes minutes.
    Scrub(Index),
    /// Rewrite the checkpoint from the page cache, because the device's copy is corrupt.
    Rewrite,
    /// Delete the files that an earlier repair has kept.
    DiscardDamaged,
    /// Delete the checkpoint and end the process, so that the next start fetches a peer's state.
    /// The decision expires at this time.
    DiscardCheckpoint(Duration),
    /// Write the repair log if it has changed.
    SaveRepairLog,
}

/// Corruption that a scrub has found.
pub(super) struct Damage {
    pub part: Part,
    pub fault: Fault,
}

/// A part of a member's files.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Part {
    Wal,
    Checkpoint,
}

/// The result of a [`Job`].
pub(super) enum Outcome {
    /// The checkpoint now covers `applied`. `blocked` means that compacted rows remain and none
    /// could be deleted, because reads in progress still need them. `compacted_bytes` is as for
    /// [`Outcome::Pruned`].
    Written { applied: LogId, took: Duration, blocked: bool, compacted_bytes: u64 },
    /// The disk is full. The next checkpoint has to include this batch's changes.
    Full(Box<CheckpointBatch>),
    /// The key index is pruned. The file holds this many bytes of compacted rows.
    Pruned(u64),
    /// Defragmentation has finished or failed.
    Defragmented,
    /// Whether an automatic defragmentation has replaced the file.
    AutoDefragmented(bool),
    /// The hash that the event loop requested.
    Hashed(HashKv),
    /// The snapshot that ends at this entry is now the durable checkpoint.
    SnapshotCommitted(LogId),
    /// The corruption that a scrub found, or the reason why it could not run.
    Scrubbed(Result<Option<Damage>, Fault>),
    /// A rewrite has finished; `false` if it lacked disk space or another resource. It fails if
    /// memory has no good copy.
    Rewritten(Result<bool, Fault>),
}
