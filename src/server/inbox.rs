//! The loop's inbox: clients' proposals, which are bounded, and the server's own words, which must never be lost.

use std::sync::{Condvar, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_channel::oneshot;

use super::checkpoint;
use super::command::Command;
use super::copy::Arrived;
use super::handle::Response;
use super::membership::Change;
use super::seams::Unanswered;
use super::state::StateView;
use crate::error::{Error, Fault};
use crate::lease::LeaseId;
use crate::mvcc::HashKv;
use crate::pb::etcdserverpb::PeerAnswer;
use crate::raft::{Body, MemberId, Message};
use crate::wal;

/// A reply to whoever asked; nobody listens if the client has gone.
pub(super) type Reply<T> = oneshot::Sender<Result<T, Error>>;

/// A command on its way into the log.
pub(super) struct Proposal {
    /// Tells it apart from all others, and stands in its data.
    pub id: u64,
    pub command: Command,
    /// The command, encoded.
    pub data: Bytes,
    /// None for the server's own, and those of other members.
    pub reply: Option<Reply<Response>>,
    /// Another member's: it wants to know whether this one has put it into its log.
    pub taken: Option<Reply<()>>,
}

impl Proposal {
    /// Whether its client has gone before anybody took it: then it must not happen later.
    pub fn is_given_up(&self) -> bool {
        self.reply.as_ref().is_some_and(|reply| reply.is_canceled())
    }
}

/// Everything else that the loop is told.
pub(super) enum Ask {
    /// Tell when a read is as new as now.
    ReadIndex(Reply<()>),
    /// What another member says.
    Peer(Message),
    /// Name the members that have acknowledged entries to this one, as the leader.
    Begun(Reply<Vec<MemberId>>),
    /// Change the membership, as the leader.
    Change(Change, Reply<Response>),
    /// Hand the leader's office to this voter, or to the one that has most of the log.
    HandOver(Option<MemberId>, Reply<()>),
    /// Ask the leader.
    Question(Bytes, Reply<PeerAnswer>),
    /// Tell when this member can answer as the leader, or that it does not lead.
    Office(Reply<()>),
    /// This member's disk has no room.
    LacksRoom(MemberId),
    /// Tell when this lease, which has run out, is gone. Refused as `NotLeader` if this member does not decide that, or no longer.
    Ended(LeaseId, Reply<()>),
    /// What was asked under this number has an answer, or will have none.
    Answered(u64, Result<Bytes, Unanswered>),
    /// Take a view of the replicated state, for a backup.
    View(Reply<StateView>),
    /// Hash history up to this revision.
    Hash(i64, Reply<HashKv>),
    /// Others say that this member is none any more.
    Removed,
    /// The process of another member has ended, as far as its connection tells.
    Gone(MemberId),
    /// A copy of the state has come whole, and this message with it.
    Copied(Message, Box<Arrived>),
    /// This member has got the copy of the state that it was sent, or has not.
    CopySent(MemberId, bool),
    /// Tell when the compaction at this revision has left nothing on disk.
    Scrubbed(i64, Reply<()>),
    Defragment(Reply<()>),
    /// Answer at once: somebody looks whether the loop is stuck.
    Answer(Reply<()>),
    Wal(wal::Report),
    Checkpoint(checkpoint::Outcome),
    /// The process has to end.
    Fail(Fault),
    /// The process should end.
    Stop,
}

/// Proposals that may wait, and their bytes. A client waits for each of its own, so more than this means that the disk has
/// stalled under many clients, or a client that does not wait.
const MAX_PROPOSALS: usize = 10_000;
const MAX_BYTES: usize = 32 << 20;
/// The same for messages of other members, who send again what was dropped.
const MAX_MESSAGES: usize = 10_000;
const MAX_MESSAGE_BYTES: usize = 32 << 20;
/// Memory for so many is kept from one burst to the next.
const KEPT: usize = 1024;

#[derive(Default)]
pub(super) struct Inbox {
    queues: Mutex<Queues>,
    arrived: Condvar,
}

#[derive(Default)]
pub(super) struct Queues {
    pub proposals: Vec<Proposal>,
    pub asks: Vec<Ask>,
    bytes: usize,
    messages: usize,
    message_bytes: usize,
    closed: bool,
}

impl Inbox {
    /// Queues a proposal, or refuses it.
    pub fn propose(&self, proposal: Proposal) -> Result<(), Error> {
        let mut queues = self.lock();
        if queues.closed {
            return Err(Error::Stopped);
        }
        if queues.proposals.len() >= MAX_PROPOSALS || queues.bytes >= MAX_BYTES {
            return Err(Error::TooManyRequests);
        }
        queues.bytes += proposal.data.len();
        queues.proposals.push(proposal);
        self.wake(queues);
        Ok(())
    }

    /// Queues what another member says, or drops it: the loop has more to do than it can.
    pub fn receive(&self, message: Message) {
        let mut queues = self.lock();
        if queues.closed || queues.messages >= MAX_MESSAGES || queues.message_bytes >= MAX_MESSAGE_BYTES {
            return;
        }
        queues.messages += 1;
        queues.message_bytes += match &message.body {
            Body::Append { entries, .. } => entries.iter().map(|entry| entry.data.len()).sum(),
            _ => 0,
        };
        queues.asks.push(Ask::Peer(message));
        self.wake(queues);
    }

    /// Queues a word of the server's own. After [`Inbox::close`] it is dropped, and with it any reply in it.
    pub fn ask(&self, ask: Ask) {
        let mut queues = self.lock();
        if !queues.closed {
            queues.asks.push(ask);
            self.wake(queues);
        }
    }

    fn wake(&self, queues: std::sync::MutexGuard<'_, Queues>) {
        let first = queues.proposals.len() + queues.asks.len() == 1;
        drop(queues);
        if first {
            self.arrived.notify_one();
        }
    }

    /// Takes all that is there, after waiting for something at most `timeout`. `into` is emptied first and lends its memory.
    pub fn take(&self, timeout: Duration, into: &mut Queues) {
        into.proposals.clear();
        into.proposals.shrink_to(KEPT);
        into.asks.clear();
        into.asks.shrink_to(KEPT);
        let mut queues = self.lock();
        if queues.proposals.is_empty() && queues.asks.is_empty() && !timeout.is_zero() {
            queues = self.arrived.wait_timeout(queues, timeout).expect("a sender panicked").0;
        }
        std::mem::swap(&mut queues.proposals, &mut into.proposals);
        std::mem::swap(&mut queues.asks, &mut into.asks);
        (queues.bytes, queues.messages, queues.message_bytes) = (0, 0, 0);
    }

    /// Whether anything waits.
    pub fn has_mail(&self) -> bool {
        let queues = self.lock();
        !queues.proposals.is_empty() || !queues.asks.is_empty()
    }

    /// Refuses everything from now on; what waits is dropped, which tells its clients that the server has stopped.
    pub fn close(&self) {
        let mut queues = self.lock();
        queues.closed = true;
        queues.proposals.clear();
        queues.asks.clear();
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Queues> {
        self.queues.lock().expect("a sender panicked")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pb::etcdserverpb::CompactionRequest;
    use crate::raft::{Entry, EntryKind, Index, LogId, Term};

    fn proposal(bytes: usize) -> Proposal {
        let command = Command::Compaction(CompactionRequest::default());
        Proposal { id: 0, command, data: vec![0; bytes].into(), reply: None, taken: None }
    }

    /// How many proposals of this length are taken before one is refused, and that the room is there again once they are taken out.
    fn taken(bytes: usize) -> usize {
        let inbox = Inbox::default();
        let fill = || (0..).find(|_| inbox.propose(proposal(bytes)) == Err(Error::TooManyRequests)).unwrap();
        let first = fill();
        inbox.ask(Ask::Stop);
        let mut queues = Queues::default();
        inbox.take(Duration::ZERO, &mut queues);
        assert_eq!((queues.proposals.len(), queues.asks.len()), (first, 1), "the server's own words are never refused");
        assert_eq!(fill(), first);
        first
    }

    #[test]
    fn what_waits_is_bounded_by_number_and_by_bytes() {
        assert_eq!(taken(10), MAX_PROPOSALS);
        assert_eq!(taken(1 << 20), MAX_BYTES >> 20);
    }

    #[test]
    fn messages_of_others_are_dropped_when_too_many_wait() {
        let append = |bytes: usize| {
            let id = LogId { term: Term(1), index: Index(1) };
            let entries = vec![Entry { id, kind: EntryKind::Normal, data: vec![0; bytes].into() }];
            let body = Body::Append { prev: LogId::default(), entries, commit: Index(0) };
            Message { from: MemberId(1), to: MemberId(2), term: Term(1), body }
        };
        for (bytes, most) in [(0, MAX_MESSAGES), (1 << 20, MAX_MESSAGE_BYTES >> 20)] {
            let (inbox, mut queues) = (Inbox::default(), Queues::default());
            for _ in 0..2 {
                (0..=most).for_each(|_| inbox.receive(append(bytes)));
                inbox.take(Duration::ZERO, &mut queues);
                assert_eq!(queues.asks.len(), most);
            }
        }
    }

    #[test]
    fn a_closed_inbox_drops_what_waits_and_takes_nothing() {
        let inbox = Inbox::default();
        let (reply, mut answer) = oneshot::channel();
        inbox.propose(Proposal { reply: Some(reply), ..proposal(1) }).unwrap();
        inbox.close();
        assert!(answer.try_recv().is_err(), "whoever waits is told");
        assert_eq!(inbox.propose(proposal(1)), Err(Error::Stopped));
        inbox.ask(Ask::Stop);
        let mut queues = Queues::default();
        inbox.take(Duration::ZERO, &mut queues);
        assert!(queues.asks.is_empty() && queues.proposals.is_empty());
    }
}
