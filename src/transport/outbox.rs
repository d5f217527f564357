//! What waits to leave by one connection. In: parcels, from any thread, never waiting. Out: frames, in that order, for the task that owns
//! the connection. Always: bounded in bytes; what it holds survives a connection, for the next one.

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

/// Made into frames at a time: enough for one good write, and little beside what waits.
const TURN: usize = 256 * 1024;
/// What a parcel weighs beside its bytes.
const FIXED: usize = 64;

/// The kinds of frames after the first exchange.
pub mod kind {
    /// A message of Raft.
    pub const MESSAGE: u8 = 16;
    /// A sign of life that wants no answer.
    pub const BEAT: u8 = 17;
    /// A sign of life that wants [`PONG`], with the sender's time.
    pub const PING: u8 = 18;
    /// The same time back.
    pub const PONG: u8 = 19;
    /// A number and a question.
    pub const QUESTION: u8 = 20;
    /// The question's number, and the answer.
    pub const ANSWER: u8 = 21;
    /// A piece of a copy of the state.
    pub const PIECE: u8 = 22;
    /// Its end: bytes in all, u64, and their CRC-32C, u32.
    pub const END: u8 = 23;
    /// The copy is on disk.
    pub const DONE: u8 = 24;
    /// The copy is not taken; why.
    pub const FAILED: u8 = 25;
}

/// One thing to send.
#[derive(Debug)]
pub enum Parcel {
    /// [`kind::MESSAGE`]
    Message(Message),
    /// [`kind::BEAT`], [`kind::PING`], [`kind::PONG`]
    Sign(u8, u64),
    /// [`kind::QUESTION`]
    Question(u64, Bytes),
    /// [`kind::ANSWER`]
    Answer(u64, Bytes),
    /// A frame of a copy's connection.
    Raw(u8, Bytes),
}

impl Parcel {
    fn kind(&self) -> u8 {
        match self {
            Parcel::Message(_) => kind::MESSAGE,
            Parcel::Sign(kind, _) | Parcel::Raw(kind, _) => *kind,
            Parcel::Question(..) => kind::QUESTION,
            Parcel::Answer(..) => kind::ANSWER,
        }
    }

    fn weight(&self) -> usize {
        FIXED
            + match self {
                Parcel::Message(Message { body: Body::Append { entries, .. }, .. }) => {
                    entries.iter().map(|entry| FIXED + entry.data.len()).sum()
                }
                Parcel::Question(_, bytes) | Parcel::Answer(_, bytes) | Parcel::Raw(_, bytes) => bytes.len(),
                Parcel::Message(_) | Parcel::Sign(..) => 0,
            }
    }
}

impl frame::Body for Parcel {
    fn write(&self, to: &mut impl Put) {
        match self {
            Parcel::Message(message) => message.write(to),
            Parcel::Sign(_, time) => to.put(&time.to_le_bytes()),
            Parcel::Question(number, bytes) | Parcel::Answer(number, bytes) => {
                to.put(&number.to_le_bytes());
                to.share(bytes);
            }
            Parcel::Raw(_, bytes) => to.share(bytes),
        }
    }
}

/// What happens when there is no room.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Full {
    /// The oldest makes room: of heartbeats and votes the last is the one that counts.
    DropOldest,
    /// The new one is not taken: entries are of use only behind those before them.
    Refuse,
}

/// The queue.
#[derive(Debug)]
pub struct Outbox {
    limit: usize,
    full: Full,
    waiting: Mutex<Waiting>,
    /// The task that sends.
    sender: AtomicWaker,
    /// Something was taken out.
    room: Event,
}

#[derive(Debug, Default)]
struct Waiting {
    parcels: VecDeque<Parcel>,
    weight: usize,
    /// Nobody takes anything any more.
    is_closed: bool,
}

impl Outbox {
    /// For `limit` bytes.
    pub fn new(limit: usize, full: Full) -> Outbox {
        Outbox { limit, full, waiting: Mutex::default(), sender: AtomicWaker::new(), room: Event::new() }
    }

    /// Takes a parcel. The numbers of what was dropped for it, or it itself, count as failures: false. One that is larger than all
    /// there may be is taken when nothing else waits.
    pub fn push(&self, parcel: Parcel) -> bool {
        let mut waiting = self.lock();
        if waiting.is_closed {
            return false;
        }
        let weight = parcel.weight();
        let mut all_kept = true;
        while waiting.weight + weight > self.limit && !waiting.parcels.is_empty() {
            all_kept = false;
            match self.full {
                Full::Refuse => return false,
                Full::DropOldest => drop(waiting.pop()),
            }
        }
        waiting.weight += weight;
        waiting.parcels.push_back(parcel);
        drop(waiting);
        self.sender.wake();
        all_kept
    }

    /// Waits until a parcel of this many bytes would be taken, or none ever will.
    pub async fn room_for(&self, bytes: usize) {
        loop {
            let listener = self.room.listen();
            // A closed one is empty.
            let weight = self.lock().weight;
            if weight == 0 || weight + bytes + FIXED <= self.limit {
                return;
            }
            listener.await;
        }
    }

    /// Waits until there is something to send. For one task at a time.
    pub async fn filled(&self) {
        poll_fn(|cx| {
            self.sender.register(cx.waker());
            if self.lock().parcels.is_empty() { Poll::Pending } else { Poll::Ready(()) }
        })
        .await;
    }

    /// Makes frames of what has waited longest.
    pub fn take(&self, out: &mut Outgoing<()>) {
        let mut taken = Vec::new();
        let mut weight = 0;
        let mut waiting = self.lock();
        while weight < TURN
            && let Some(parcel) = waiting.pop()
        {
            weight += parcel.weight();
            taken.push(parcel);
        }
        drop(waiting);
        self.room.notify(usize::MAX);
        // Checksums are reckoned without the lock.
        taken.iter().for_each(|parcel| frame::put(out, parcel.kind(), parcel));
    }

    /// The connection has ended, and there will be no other for it.
    pub fn close(&self) {
        self.lock().is_closed = true;
        self.clear();
    }

    /// Throws away what waits.
    pub fn clear(&self) -> Vec<Parcel> {
        let mut waiting = self.lock();
        waiting.weight = 0;
        let parcels = std::mem::take(&mut waiting.parcels);
        drop(waiting);
        self.room.notify(usize::MAX);
        parcels.into()
    }

    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().expect("no panic while it was held")
    }
}

impl Waiting {
    fn pop(&mut self) -> Option<Parcel> {
        let parcel = self.parcels.pop_front()?;
        self.weight -= parcel.weight();
        Some(parcel)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sign(number: u64) -> Parcel {
        Parcel::Sign(kind::PING, number)
    }

    fn numbers(outbox: &Outbox) -> Vec<u64> {
        let number = |parcel| match parcel {
            Parcel::Sign(_, number) => number,
            other => panic!("{other:?}"),
        };
        outbox.clear().into_iter().map(number).collect()
    }

    #[test]
    fn the_last_heartbeats_are_kept_and_the_first_entries() {
        for (full, kept) in [(Full::DropOldest, [2, 3, 4]), (Full::Refuse, [0, 1, 2])] {
            let outbox = Outbox::new(3 * FIXED, full);
            let taken: Vec<bool> = (0..5).map(|number| outbox.push(sign(number))).collect();
            assert_eq!(taken, [true, true, true, false, false]);
            assert_eq!(numbers(&outbox), kept);
            // Nothing is counted twice.
            assert!((0..3).all(|number| outbox.push(sign(number))));
        }
    }

    #[test]
    fn what_is_larger_than_the_limit_goes_alone() {
        let outbox = Outbox::new(1000, Full::Refuse);
        let large = || Parcel::Raw(kind::PIECE, vec![0; 5000].into());
        assert!(outbox.push(large()));
        assert!(!outbox.push(large()) && !outbox.push(sign(1)));
        outbox.take(&mut Outgoing::new());
        assert!(outbox.push(sign(1)) && !outbox.push(large()));
    }

    #[test]
    fn whoever_waits_for_room_is_woken_by_what_leaves() {
        let outbox = Outbox::new(1000, Full::Refuse);
        outbox.push(Parcel::Raw(kind::PIECE, vec![0; 900].into()));
        let mut room = Box::pin(outbox.room_for(500));
        assert!(smol::block_on(futures_lite::future::poll_once(&mut room)).is_none());
        outbox.take(&mut Outgoing::new());
        smol::block_on(room);
    }

    #[test]
    fn nobody_waits_for_room_where_nothing_leaves_any_more() {
        let outbox = Outbox::new(1000, Full::Refuse);
        let large = || Parcel::Raw(kind::PIECE, vec![0; 900].into());
        outbox.push(large());
        let mut room = Box::pin(outbox.room_for(500));
        assert!(smol::block_on(futures_lite::future::poll_once(&mut room)).is_none());
        outbox.close();
        smol::block_on(room);
        assert!(!outbox.push(large()));
        smol::block_on(outbox.room_for(5000));
    }
}
