//! ReadIndex: linearizable reads without a log entry (thesis §6.4).
//!
//! The leader batches reads into rounds. It records its commit index, sends the round number in a
//! heartbeat, and releases the reads once a majority has acknowledged that round or a later one.
//! Round numbers only increase, so a response to an older heartbeat never confirms a newer read.
//!
//! A follower sends the leader one request for all its waiting reads. Request numbers increase too,
//! and start at a random value, so that a response to a request from before a restart is not
//! mistaken for a current one.
//!
//! Reads wait until the leader's first entry is committed. A leader change drops all pending reads,
//! and the server retries them. Scripts: `read_index`, `forwarded_read`.

use std::collections::VecDeque;

use super::types::{Index, MemberId, ReadState};

/// The origin of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reader {
    /// A local client, with the id from [`Event::ReadIndex`](super::Event::ReadIndex).
    Local(u64),
    /// A follower, with its request number.
    Remote(MemberId, u64),
}

/// Reads that wait for the leader to confirm its leadership.
#[derive(Debug, Default)]
pub(super) struct ReadOnly {
    /// Reads that arrived since the last round started.
    pending: Vec<Reader>,
    /// The number of the latest round.
    round: u64,
    /// Unconfirmed rounds, oldest first.
    rounds: VecDeque<Round>,
}

#[derive(Debug)]
struct Round {
    number: u64,
    index: Index,
    readers: Vec<Reader>,
}

impl ReadOnly {
    pub(super) fn add(&mut self, reader: Reader) {
        self.pending.push(reader);
    }

    /// Queues a follower's request, ignoring retransmissions. A follower has one request
    /// outstanding at a time, so a new one replaces its earlier one.
    pub(super) fn add_remote(&mut self, member: MemberId, number: u64) {
        let reader = Reader::Remote(member, number);
        let in_round = self.rounds.iter().any(|round| round.readers.contains(&reader));
        if in_round || self.pending.contains(&reader) {
            return;
        }
        let older = |reader: &Reader| matches!(reader, Reader::Remote(from, _) if *from == member);
        for round in &mut self.rounds {
            round.readers.retain(|reader| !older(reader));
        }
        self.rounds.retain(|round| !round.readers.is_empty());
        self.pending.retain(|reader| !older(reader));
        self.add(reader);
    }

    pub(super) fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    pub(super) fn round(&self) -> u64 {
        self.round
    }

    /// Moves the pending reads into a new round with read index `index`.
    pub(super) fn begin_round(&mut self, index: Index) {
        self.round += 1;
        self.rounds.push_back(Round {
            number: self.round,
            index,
            readers: std::mem::take(&mut self.pending),
        });
    }

    /// Completes all rounds up to `number`, and returns their readers with their read indexes.
    pub(super) fn confirm(&mut self, number: u64) -> Vec<(Reader, Index)> {
        let confirmed = self.rounds.partition_point(|round| round.number <= number);
        let rounds = self.rounds.drain(..confirmed);
        rounds
            .flat_map(|round| round.readers.into_iter().map(move |reader| (reader, round.index)))
            .collect()
    }

    /// The ids of unconfirmed local reads, after leadership is lost. Followers fail their own reads
    /// when they notice the change.
    pub(super) fn into_lost(self) -> impl Iterator<Item = u64> {
        let readers = self.rounds.into_iter().flat_map(|round| round.readers).chain(self.pending);
        readers.filter_map(|reader| match reader {
            Reader::Local(id) => Some(id),
            Reader::Remote(..) => None,
        })
    }
}

/// A follower's reads. At most one ReadIndex request is outstanding.
#[derive(Debug)]
pub(super) struct Forwarded {
    /// The number of the latest request.
    number: u64,
    /// The reads that the outstanding request covers.
    in_flight: Vec<u64>,
    /// The commit index when it was first sent.
    committed: Index,
    ticks_since_sent: u32,
    /// Reads that arrived after it was sent. They need a request of their own, because its read
    /// index may predate them.
    pending: Vec<u64>,
}

impl Forwarded {
    /// `start` must be random, so that request numbers differ between restarts.
    pub(super) fn new(start: u64) -> Forwarded {
        Forwarded {
            number: start,
            in_flight: Vec::new(),
            committed: Index(0),
            ticks_since_sent: 0,
            pending: Vec::new(),
        }
    }

    pub(super) fn add(&mut self, id: u64) {
        self.pending.push(id);
    }

    /// Starts a request and returns its number, if reads are pending and no request is outstanding.
    pub(super) fn next_request(&mut self, committed: Index) -> Option<u64> {
        if self.pending.is_empty() || !self.in_flight.is_empty() {
            return None;
        }
        self.number = self.number.wrapping_add(1);
        self.committed = committed;
        self.in_flight = std::mem::take(&mut self.pending);
        self.ticks_since_sent = 0;
        Some(self.number)
    }

    /// Advances the retry timer. Returns the request number to resend after `retry_ticks` ticks
    /// without a response.
    pub(super) fn tick(&mut self, retry_ticks: u32) -> Option<u64> {
        self.ticks_since_sent += 1;
        if self.in_flight.is_empty() || self.ticks_since_sent < retry_ticks {
            return None;
        }
        self.ticks_since_sent = 0;
        Some(self.number)
    }

    /// Whether `index`, the response to request `number`, omits an entry that was committed before
    /// the request was sent.
    pub(super) fn omits_committed(&self, number: u64, index: Index) -> bool {
        number == self.number && !self.in_flight.is_empty() && index < self.committed
    }

    /// Appends the reads of request `number` to `out`. Ignores a stale response.
    pub(super) fn handle_response(&mut self, number: u64, index: Index, out: &mut Vec<ReadState>) {
        if number == self.number {
            out.extend(self.in_flight.drain(..).map(|id| ReadState { id, index }));
        }
    }

    /// Removes and returns all unconfirmed reads, after the leader changed or became unknown.
    pub(super) fn take(&mut self) -> impl Iterator<Item = u64> {
        std::mem::take(&mut self.in_flight).into_iter().chain(std::mem::take(&mut self.pending))
    }
}
