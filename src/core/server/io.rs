//! The event loop's I/O traits. The server implements them with threads and sockets; the simulator
//! implements them with queues and decides when each makes progress. No method may block unless it
//! says so. Results come back through the inbox.

use std::fs::File;
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::thread;
use std::time::Duration;

use bytes::Bytes;

use super::message::Job;
use super::state::membership::Membership;
use super::storage::checkpoint::CheckpointBatch;
use super::storage::snapshot::SnapshotReader;
use crate::raft::{Index, MemberId, Message, Unsynced};
use crate::wal;

/// Everything that the event loop does I/O through.
pub(super) struct Io {
    pub wal: Box<dyn WalIo>,
    pub checkpointer: Box<dyn CheckpointIo>,
    pub peers: Box<dyn PeerIo>,
    /// Locks on the data and WAL directories, held until every thread that may write there has
    /// exited.
    pub locks: Vec<File>,
}

impl Io {
    /// Closes the WAL, writes `last` if the WAL then covers it, and waits for the checkpoint
    /// thread.
    ///
    /// Returns after `timeout` even if the disk has stalled. The unfinished writes were never
    /// acknowledged as durable.
    pub fn close(self, last: Option<Box<CheckpointBatch>>, timeout: Duration) {
        // The peer connections stay open until this function returns.
        let Io { wal, checkpointer, peers: _peers, locks } = self;
        let (done, is_done) = sync_channel::<()>(1);
        let finish = move || {
            let synced = wal.close();
            if let Some(batch) = last.filter(|batch| batch.position.applied.index <= synced) {
                checkpointer.submit(Job::Checkpoint(batch));
            }
            drop(checkpointer);
            // Only now may another process use the directories.
            drop(locks);
            drop(done);
        };
        if let Err(error) = thread::Builder::new().name("leave".into()).spawn(finish) {
            log::warn!(error:% = error; "cannot start the shutdown thread: exiting without waiting for the disk");
        } else if is_done.recv_timeout(timeout) == Err(RecvTimeoutError::Timeout) {
            log::warn!(
                "timed out waiting for the disk during shutdown: acknowledged writes are safe"
            );
        }
    }
}

/// The WAL writer. It reports progress in order, as [`wal::Report`]s.
pub(super) trait WalIo: Send {
    /// Queues a batch that is reported once it is synced. Returns its sequence number, starting at
    /// 1.
    fn submit(&self, batch: Unsynced) -> u64;
    /// Like [`WalIo::submit`], but the batch is reported as soon as it is written.
    fn submit_relaxed(&self, batch: Unsynced) -> u64;
    /// Like [`WalIo::submit`], for a follower whose commit index is `committed`.
    fn submit_replicated(&self, batch: Unsynced, committed: Index) -> u64;
    /// Writes this batch and all later ones to `log`, a new and empty WAL.
    fn switch_to(&self, log: wal::Wal, batch: Unsynced) -> u64;
    /// Requests a sync of everything submitted so far.
    fn sync(&self);
    /// How long the oldest unsynced write has waited; zero if there is none.
    fn unsynced_for(&self) -> Duration;
    /// Allows the entries up to `up_to` to be deleted, because a durable checkpoint covers them.
    fn release(&self, up_to: Index);
    /// Continues in a new segment after the batches submitted so far.
    fn rotate(&self);
    /// Bytes written since startup.
    fn written_bytes(&self) -> u64;
    /// The work done since startup.
    fn activity(&self) -> wal::Activity;
    /// Says whether the disk has time to prepare the spares for the next burst.
    fn set_idle(&self, is_idle: bool);
    /// Finishes the queued work and returns the last durable index. Blocks on the disk.
    fn close(self: Box<Self>) -> Index;
}

impl WalIo for wal::Writer {
    fn submit(&self, batch: Unsynced) -> u64 {
        wal::Writer::submit(self, batch)
    }

    fn submit_replicated(&self, batch: Unsynced, committed: Index) -> u64 {
        wal::Writer::submit_replicated(self, batch, committed)
    }

    fn submit_relaxed(&self, batch: Unsynced) -> u64 {
        wal::Writer::submit_relaxed(self, batch)
    }

    fn switch_to(&self, log: wal::Wal, batch: Unsynced) -> u64 {
        wal::Writer::submit_to_new_wal(self, log, batch)
    }

    fn sync(&self) {
        wal::Writer::sync(self);
    }

    fn unsynced_for(&self) -> Duration {
        wal::Writer::unsynced_for(self)
    }

    fn release(&self, up_to: Index) {
        wal::Writer::release(self, up_to);
    }

    fn rotate(&self) {
        wal::Writer::rotate(self);
    }

    fn written_bytes(&self) -> u64 {
        wal::Writer::written_bytes(self)
    }

    fn activity(&self) -> wal::Activity {
        wal::Writer::activity(self)
    }

    fn set_idle(&self, is_idle: bool) {
        wal::Writer::set_idle(self, is_idle);
    }

    fn close(self: Box<Self>) -> Index {
        wal::Writer::close(*self)
    }
}

/// Runs checkpoint jobs in order and reports their [`Outcome`](super::message::Outcome)s. Dropping
/// it waits for the queued jobs.
pub(super) trait CheckpointIo: Send {
    /// Queues a job.
    fn submit(&self, job: Job);
}

/// Sends to other members. Delivery is not guaranteed.
pub(super) trait PeerIo: Send {
    /// Sends each Raft message to its recipient.
    fn send(&mut self, messages: Vec<Message>);
    /// Sets the members and their peer URLs. Called at startup and after each change.
    fn set_members(&mut self, members: &Membership);
    /// How long this member has been connected to a peer, if it can send requests to it. A
    /// connection may work in only one direction.
    fn connected_for(&self, member: MemberId) -> Option<Duration>;
    /// Whether this member can send requests to a peer.
    fn can_reach(&self, member: MemberId) -> bool {
        self.connected_for(member).is_some()
    }
    /// Sends a peer request once. The outcome arrives as `Input::PeerResponse` with this number.
    fn request(&mut self, to: MemberId, number: u64, body: Bytes);
    /// Like [`PeerIo::request`], but the request does not queue behind others.
    fn probe(&mut self, to: MemberId, number: u64, body: Bytes) {
        self.request(to, number, body);
    }
    /// A count of the bytes from a peer, which also rises while a long message arrives.
    fn received_bytes(&self, _: MemberId) -> u64 {
        0
    }
    /// Starts to stream a snapshot to the recipient of `message`, which handles that message once
    /// it has all the data. The outcome arrives as `Input::SnapshotSent`. Reading `snapshot` blocks
    /// on the disk.
    fn send_snapshot(&mut self, message: Message, snapshot: Box<SnapshotReader>);
}

/// Drops everything. For a member that has no transport.
pub(super) struct NoPeers;

impl PeerIo for NoPeers {
    fn send(&mut self, _: Vec<Message>) {}

    fn connected_for(&self, _: MemberId) -> Option<Duration> {
        None
    }

    fn set_members(&mut self, _: &Membership) {}

    fn request(&mut self, _: MemberId, _: u64, _: Bytes) {}

    fn send_snapshot(&mut self, _: Message, _: Box<SnapshotReader>) {}
}
