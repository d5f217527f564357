//! Tracks WAL batches in flight, and holds back the Raft messages that depend on them.

use std::collections::VecDeque;

use crate::raft::{Message, PersistSeq};
use crate::server::io::PeerIo;

/// Most messages held back. A full disk can block the WAL for days while peers keep retrying. The
/// oldest responses are dropped, because only the latest ones matter.
const MAX_HELD_MESSAGES: usize = 1000;

#[derive(Default)]
pub(super) struct Persisting {
    /// The WAL's sequence number and Raft's, for each batch in flight.
    batches: VecDeque<(u64, PersistSeq)>,
    /// Votes and acknowledgements that may be sent only once the batch is durable (Raft paper,
    /// figure 2).
    held: VecDeque<(PersistSeq, Message)>,
}

impl Persisting {
    /// Records a batch that was submitted to the WAL.
    pub fn add(&mut self, wal_seq: u64, seq: PersistSeq) {
        self.batches.push_back((wal_seq, seq));
    }

    /// Sends `messages` as soon as batch `seq` is durable.
    pub fn send_once_durable(
        &mut self,
        messages: Vec<Message>,
        seq: PersistSeq,
        peers: &mut dyn PeerIo,
    ) {
        // `seq` is the newest batch, and batches become durable in order.
        if self.batches.is_empty() {
            peers.send(messages);
        } else {
            self.held.extend(messages.into_iter().map(|message| (seq, message)));
            self.held.drain(..self.held.len().saturating_sub(MAX_HELD_MESSAGES));
        }
    }

    /// Completes all batches up to `wal_seq` and sends their messages. Returns the newest batch
    /// that was completed, if any.
    pub fn complete(&mut self, wal_seq: u64, peers: &mut dyn PeerIo) -> Option<PersistSeq> {
        let mut newest = None;
        while let Some((_, seq)) = self.batches.pop_front_if(|(next, _)| *next <= wal_seq) {
            newest = Some(seq);
        }
        let durable = newest?;
        let ready = self.held.partition_point(|(seq, _)| *seq <= durable);
        if ready > 0 {
            peers.send(self.held.drain(..ready).map(|(_, message)| message).collect());
        }
        Some(durable)
    }
}
