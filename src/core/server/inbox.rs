//! The event loop's input queue. Proposals and Raft messages are bounded; other inputs are never
//! dropped while the loop runs.

use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::Duration;

use super::message::{Input, Proposal};
use crate::error::Error;
use crate::memory::BudgetKind;
use crate::net::poller::wakeups::{self, Sleeper, Target};
use crate::raft::{Body, Message};

/// Most queued proposals. Each client waits for its response, so reaching this means that the loop
/// has stalled under many clients, or that a client is pipelining.
const MAX_PROPOSALS: usize = 10_000;
/// Most queued Raft messages. Raft resends what is dropped.
const MAX_MESSAGES: usize = 10_000;
/// Queue capacity that is retained between bursts.
const KEPT: usize = 1024;

pub(super) struct Inbox {
    channel: Arc<Channel>,
    max_proposal_bytes: usize,
    max_message_bytes: usize,
}

#[derive(Default)]
struct Channel {
    queues: Mutex<Queues>,
    arrived: Condvar,
}

impl Channel {
    fn lock(&self) -> MutexGuard<'_, Queues> {
        self.queues.lock().expect("a panic aborts the process")
    }
}

impl Sleeper for Channel {
    fn interrupt(&self) {
        let was_waiting = std::mem::take(&mut self.lock().is_waiting);
        if was_waiting {
            self.arrived.notify_one();
        }
    }
}

/// The contents of the inbox, which the event loop takes all at once.
#[derive(Default)]
pub(super) struct Queues {
    pub proposals: Vec<Proposal>,
    pub inputs: Vec<Input>,
    bytes: usize,
    messages: usize,
    message_bytes: usize,
    closed: bool,
    /// The event loop waits for input and has not been notified. A sender that defers its wakeup
    /// leaves this set, so that it cannot delay the input of other threads.
    is_waiting: bool,
}

impl Inbox {
    /// Creates an inbox with the budgets of a `--memory-limit` of `limit`.
    pub fn new(limit: Option<u64>) -> Inbox {
        Inbox {
            channel: Arc::default(),
            max_proposal_bytes: BudgetKind::Proposals.bytes(limit),
            max_message_bytes: BudgetKind::PeerMessages.bytes(limit),
        }
    }

    /// Queues a proposal. Fails with `TooManyRequests` if the queue is full, or with `Stopped`.
    pub fn propose(&self, proposal: Proposal) -> Result<(), Error> {
        let mut queues = self.lock();
        if queues.closed {
            return Err(Error::Stopped);
        }
        if queues.proposals.len() >= MAX_PROPOSALS || queues.bytes >= self.max_proposal_bytes {
            return Err(Error::TooManyRequests);
        }
        queues.bytes += proposal.data.len();
        queues.proposals.push(proposal);
        self.wake(queues);
        Ok(())
    }

    /// Queues a Raft message, or drops it if the queue is full.
    pub fn receive(&self, message: Message) {
        let mut queues = self.lock();
        if queues.closed
            || queues.messages >= MAX_MESSAGES
            || queues.message_bytes >= self.max_message_bytes
        {
            return;
        }
        queues.messages += 1;
        queues.message_bytes += match &message.body {
            Body::Append { entries, .. } => entries.iter().map(|entry| entry.data.len()).sum(),
            _ => 0,
        };
        queues.inputs.push(Input::Raft(message));
        self.wake(queues);
    }

    /// Queues an input without limit. After [`Inbox::close`] it is dropped, which cancels its
    /// responder.
    pub fn push(&self, input: Input) {
        let mut queues = self.lock();
        if !queues.closed {
            queues.inputs.push(input);
            self.wake(queues);
        }
    }

    fn wake(&self, queues: MutexGuard<'_, Queues>) {
        let is_waiting = queues.is_waiting;
        drop(queues);
        if is_waiting {
            wakeups::wake(Target::EventLoop, &self.channel);
        }
    }

    /// Moves everything into `into`, waiting up to `timeout` if the inbox is empty. `into` is
    /// cleared first, and its buffers are reused.
    pub fn take(&self, timeout: Duration, into: &mut Queues) {
        into.proposals.clear();
        into.proposals.shrink_to(KEPT);
        into.inputs.clear();
        into.inputs.shrink_to(KEPT);
        let mut queues = self.lock();
        if queues.proposals.is_empty() && queues.inputs.is_empty() && !timeout.is_zero() {
            queues.is_waiting = true;
            queues = self
                .channel
                .arrived
                .wait_timeout(queues, timeout)
                .expect("a panic aborts the process")
                .0;
            queues.is_waiting = false;
        }
        std::mem::swap(&mut queues.proposals, &mut into.proposals);
        std::mem::swap(&mut queues.inputs, &mut into.inputs);
        (queues.bytes, queues.messages, queues.message_bytes) = (0, 0, 0);
    }

    /// Whether any input is queued.
    pub fn has_input(&self) -> bool {
        let queues = self.lock();
        !queues.proposals.is_empty() || !queues.inputs.is_empty()
    }

    /// Whether the event loop has exited.
    pub fn is_closed(&self) -> bool {
        self.lock().closed
    }

    /// Rejects all further input and drops what is queued, so that waiting clients get `Stopped`.
    pub fn close(&self) {
        let mut queues = self.lock();
        queues.closed = true;
        queues.proposals.clear();
        queues.inputs.clear();
    }

    fn lock(&self) -> MutexGuard<'_, Queues> {
        self.channel.lock()
    }
}

#[cfg(test)]
mod tests {
    use futures_channel::oneshot;

    use super::*;
    use crate::pb::etcdserverpb::CompactionRequest;
    use crate::raft::{Entry, EntryKind, Index, LogId, MemberId, Term};
    use crate::server::state::command::Command;
    use crate::server::state::request::Request;

    fn proposal(bytes: usize) -> Proposal {
        let request = Request::internal(Command::Compaction(CompactionRequest::default()));
        Proposal { id: 0, request, data: vec![0; bytes].into(), responder: None, accepted: None }
    }

    /// Returns how many proposals of this size fit, and checks that as many fit again after a
    /// drain.
    fn capacity(bytes: usize) -> usize {
        let inbox = Inbox::new(None);
        let fill = || {
            (0..).find(|_| inbox.propose(proposal(bytes)) == Err(Error::TooManyRequests)).unwrap()
        };
        let first = fill();
        inbox.push(Input::Stop);
        let mut queues = Queues::default();
        inbox.take(Duration::ZERO, &mut queues);
        assert_eq!(
            (queues.proposals.len(), queues.inputs.len()),
            (first, 1),
            "other inputs are never rejected"
        );
        assert_eq!(fill(), first);
        first
    }

    #[test]
    fn proposals_are_bounded_by_count_and_bytes() {
        assert_eq!(capacity(10), MAX_PROPOSALS);
        assert_eq!(capacity(1 << 20), BudgetKind::Proposals.bytes(None) >> 20);
    }

    #[test]
    fn excess_raft_messages_are_dropped() {
        let append = |bytes: usize| {
            let id = LogId { term: Term(1), index: Index(1) };
            let entries = vec![Entry { id, kind: EntryKind::Normal, data: vec![0; bytes].into() }];
            let body = Body::Append { prev: LogId::default(), entries, commit: Index(0) };
            Message { from: MemberId(1), to: MemberId(2), term: Term(1), body }
        };
        for (bytes, most) in
            [(0, MAX_MESSAGES), (1 << 20, BudgetKind::PeerMessages.bytes(None) >> 20)]
        {
            let inbox = Inbox::new(None);
            let mut queues = Queues::default();
            for _ in 0..2 {
                (0..=most).for_each(|_| inbox.receive(append(bytes)));
                inbox.take(Duration::ZERO, &mut queues);
                assert_eq!(queues.inputs.len(), most);
            }
        }
    }

    #[test]
    fn deferred_wakeup_does_not_delay_another_sender() {
        let inbox = Inbox::new(None);
        std::thread::scope(|scope| {
            let event_loop = scope.spawn(|| {
                let mut queues = Queues::default();
                while queues.inputs.is_empty() {
                    inbox.take(Duration::from_secs(3600), &mut queues);
                }
            });
            while !inbox.lock().is_waiting {
                std::thread::yield_now();
            }
            let _batch = wakeups::WakeBatch::open(Target::EventLoop);
            inbox.propose(proposal(1)).unwrap();
            scope.spawn(|| inbox.push(Input::Stop));
            event_loop.join().unwrap();
        });
    }

    #[test]
    fn closed_inbox_drops_and_rejects_input() {
        let inbox = Inbox::new(None);
        let (responder, mut response) = oneshot::channel();
        inbox.propose(Proposal { responder: Some(responder), ..proposal(1) }).unwrap();
        inbox.close();
        assert!(response.try_recv().is_err(), "the waiting client is notified");
        assert_eq!(inbox.propose(proposal(1)), Err(Error::Stopped));
        inbox.push(Input::Stop);
        let mut queues = Queues::default();
        inbox.take(Duration::ZERO, &mut queues);
        assert!(queues.inputs.is_empty() && queues.proposals.is_empty());
    }
}
