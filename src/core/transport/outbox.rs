//! The send queue of one connection. Any thread may push without blocking; the connection's task
//! encodes the messages as frames, in order. The queue is bounded in bytes, and its contents can
//! outlive a connection and go out on the next one.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::{Mutex, MutexGuard};
use std::task::Poll;

use bytes::Bytes;
use event_listener::Event;
use futures_util::task::AtomicWaker;

use super::frame::{self, Put};
use crate::outgoing::Outgoing;
use crate::raft::{Body, Message};

/// Bytes encoded per batch: enough for an efficient write, yet small compared with the queue.
const BATCH_BYTES: usize = 256 * 1024;
/// Bytes charged per message and per entry, in addition to the payload.
const OVERHEAD: usize = 64;

/// Frame kinds used after the handshake.
pub mod kind {
    /// A Raft message.
    pub const MESSAGE: u8 = 16;
    /// A keepalive that needs no response.
    pub const BEAT: u8 = 17;
    /// A keepalive with the sender's timestamp, which [`PONG`] echoes.
    pub const PING: u8 = 18;
    /// The response to [`PING`], with the same timestamp.
    pub const PONG: u8 = 19;
    /// A request number (u64) and a peer request.
    pub const REQUEST: u8 = 20;
    /// The request's number (u64) and the response.
    pub const RESPONSE: u8 = 21;
    /// A chunk of a snapshot.
    pub const CHUNK: u8 = 22;
    /// The end of a snapshot: its total length (u64) and CRC-32C (u32).
    pub const END: u8 = 23;
    /// The receiver has the snapshot on disk.
    pub const DONE: u8 = 24;
    /// The receiver rejected the snapshot; the body is the reason.
    pub const FAILED: u8 = 25;
}

/// A queued outbound message.
#[derive(Debug)]
pub enum Outbound {
    /// [`kind::MESSAGE`]
    Message(Message),
    /// [`kind::BEAT`], [`kind::PING`], [`kind::PONG`]
    Keepalive(u8, u64),
    /// [`kind::REQUEST`]
    Request(u64, Bytes),
    /// [`kind::RESPONSE`]
    Response(u64, Bytes),
    /// A frame of a snapshot transfer: its kind and body.
    Raw(u8, Bytes),
}

impl Outbound {
    fn kind(&self) -> u8 {
        match self {
            Outbound::Message(_) => kind::MESSAGE,
            Outbound::Keepalive(kind, _) | Outbound::Raw(kind, _) => *kind,
            Outbound::Request(..) => kind::REQUEST,
            Outbound::Response(..) => kind::RESPONSE,
        }
    }

    fn size(&self) -> usize {
        OVERHEAD
            + match self {
                Outbound::Message(Message { body: Body::Append { entries, .. }, .. }) => {
                    entries.iter().map(|entry| OVERHEAD + entry.data.len()).sum()
                }
                Outbound::Request(_, bytes)
                | Outbound::Response(_, bytes)
                | Outbound::Raw(_, bytes) => bytes.len(),
                Outbound::Message(_) | Outbound::Keepalive(..) => 0,
            }
    }
}

impl frame::Body for Outbound {
    fn write(&self, to: &mut impl Put) {
        match self {
            Outbound::Message(message) => message.write(to),
            Outbound::Keepalive(_, time) => to.put(&time.to_le_bytes()),
            Outbound::Request(number, bytes) | Outbound::Response(number, bytes) => {
                to.put(&number.to_le_bytes());
                to.share(bytes);
            }
            Outbound::Raw(_, bytes) => to.share(bytes),
        }
    }
}

/// The policy of a full queue for a new message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overflow {
    /// Drop the oldest messages. Suits heartbeats and votes, where only the latest matters.
    DropOldest,
    /// Reject the new message. Suits entries, which are useless without their predecessors.
    Refuse,
}

/// A bounded send queue.
#[derive(Debug)]
pub struct Outbox {
    limit: usize,
    overflow: Overflow,
    queue: Mutex<Queue>,
    /// Wakes the task that writes to the connection.
    sender: AtomicWaker,
    /// Notified when messages leave the queue.
    space_freed: Event,
}

#[derive(Debug, Default)]
struct Queue {
    messages: VecDeque<Outbound>,
    size: usize,
    /// The queue accepts no more messages.
    is_closed: bool,
}

impl Outbox {
    /// Creates a queue that holds up to `limit` bytes.
    pub fn new(limit: usize, overflow: Overflow) -> Outbox {
        Outbox {
            limit,
            overflow,
            queue: Mutex::default(),
            sender: AtomicWaker::new(),
            space_freed: Event::new(),
        }
    }

    /// Queues a message. Returns false if it was rejected or older messages were dropped for it. A
    /// message larger than the limit is accepted if the queue is empty.
    pub fn push(&self, outbound: Outbound) -> bool {
        let mut queue = self.lock();
        if queue.is_closed {
            return false;
        }
        let size = outbound.size();
        let mut all_kept = true;
        while queue.size + size > self.limit && !queue.messages.is_empty() {
            all_kept = false;
            match self.overflow {
                Overflow::Refuse => return false,
                Overflow::DropOldest => drop(queue.pop()),
            }
        }
        queue.size += size;
        queue.messages.push_back(outbound);
        drop(queue);
        self.sender.wake();
        all_kept
    }

    /// Waits until a message with `bytes` of payload fits, or the queue is closed.
    pub async fn wait_for_capacity(&self, bytes: usize) {
        loop {
            let listener = self.space_freed.listen();
            // A closed queue is empty.
            let size = self.lock().size;
            if size == 0 || size + bytes + OVERHEAD <= self.limit {
                return;
            }
            listener.await;
        }
    }

    /// Waits until the queue is not empty. Only one task may wait at a time.
    pub async fn wait_nonempty(&self) {
        poll_fn(|cx| {
            self.sender.register(cx.waker());
            if self.lock().messages.is_empty() { Poll::Pending } else { Poll::Ready(()) }
        })
        .await;
    }

    /// Removes a batch of the oldest messages and encodes them into `out`.
    pub fn take(&self, out: &mut Outgoing<()>) {
        let mut taken = Vec::new();
        let mut size = 0;
        let mut queue = self.lock();
        while size < BATCH_BYTES
            && let Some(outbound) = queue.pop()
        {
            size += outbound.size();
            taken.push(outbound);
        }
        drop(queue);
        self.space_freed.notify(usize::MAX);
        // Compute the checksums outside the lock.
        for outbound in &taken {
            frame::put(out, outbound.kind(), outbound);
        }
    }

    /// Discards the queued messages and rejects all future ones.
    pub fn close(&self) {
        self.lock().is_closed = true;
        self.clear();
    }

    /// Removes and returns all queued messages.
    pub fn clear(&self) -> Vec<Outbound> {
        let mut queue = self.lock();
        queue.size = 0;
        let messages = std::mem::take(&mut queue.messages);
        drop(queue);
        self.space_freed.notify(usize::MAX);
        messages.into()
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().expect("lock poisoned")
    }
}

impl Queue {
    fn pop(&mut self) -> Option<Outbound> {
        let outbound = self.messages.pop_front()?;
        self.size -= outbound.size();
        Some(outbound)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keepalive(number: u64) -> Outbound {
        Outbound::Keepalive(kind::PING, number)
    }

    fn numbers(outbox: &Outbox) -> Vec<u64> {
        let number = |outbound| match outbound {
            Outbound::Keepalive(_, number) => number,
            other => panic!("{other:?}"),
        };
        outbox.clear().into_iter().map(number).collect()
    }

    #[test]
    fn overflow_policy_keeps_newest_or_oldest() {
        for (overflow, kept) in [(Overflow::DropOldest, [2, 3, 4]), (Overflow::Refuse, [0, 1, 2])] {
            let outbox = Outbox::new(3 * OVERHEAD, overflow);
            let taken: Vec<bool> = (0..5).map(|number| outbox.push(keepalive(number))).collect();
            assert_eq!(taken, [true, true, true, false, false]);
            assert_eq!(numbers(&outbox), kept);
            // Clearing the queue has freed its whole capacity.
            assert!((0..3).all(|number| outbox.push(keepalive(number))));
        }
    }

    #[test]
    fn oversized_message_needs_an_empty_queue() {
        let outbox = Outbox::new(1000, Overflow::Refuse);
        let large = || Outbound::Raw(kind::CHUNK, vec![0; 5000].into());
        assert!(outbox.push(large()));
        assert!(!outbox.push(large()) && !outbox.push(keepalive(1)));
        outbox.take(&mut Outgoing::new());
        assert!(outbox.push(keepalive(1)) && !outbox.push(large()));
    }

    #[test]
    fn take_wakes_capacity_waiters() {
        let outbox = Outbox::new(1000, Overflow::Refuse);
        outbox.push(Outbound::Raw(kind::CHUNK, vec![0; 900].into()));
        let mut space_freed = Box::pin(outbox.wait_for_capacity(500));
        assert!(smol::block_on(futures_lite::future::poll_once(&mut space_freed)).is_none());
        outbox.take(&mut Outgoing::new());
        smol::block_on(space_freed);
    }

    #[test]
    fn close_wakes_capacity_waiters() {
        let outbox = Outbox::new(1000, Overflow::Refuse);
        let large = || Outbound::Raw(kind::CHUNK, vec![0; 900].into());
        outbox.push(large());
        let mut space_freed = Box::pin(outbox.wait_for_capacity(500));
        assert!(smol::block_on(futures_lite::future::poll_once(&mut space_freed)).is_none());
        outbox.close();
        smol::block_on(space_freed);
        assert!(!outbox.push(large()));
        smol::block_on(outbox.wait_for_capacity(5000));
    }
}
