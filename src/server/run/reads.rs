//! Linearizable reads that wait for Raft's ReadIndex (Raft thesis §6.4). A single voter bypasses
//! this.

use std::collections::VecDeque;
use std::time::Duration;

use crate::error::{Error, Fault};
use crate::metrics;
use crate::raft::{Core, Event, Index, ReadState};
use crate::server::message::{Responder, respond};

#[derive(Default)]
pub(super) struct Reads {
    next_id: u64,
    /// Submitted to Raft: the read's id and start time.
    submitted: VecDeque<(u64, Duration, Responder<()>)>,
    /// Dropped by Raft because the leader changed or was unknown. They are retried.
    lost: Vec<(Duration, Responder<()>)>,
    /// Confirmed by the leader, and waiting for this index to be applied.
    confirmed: Vec<(Index, Duration, Responder<()>)>,
}

impl Reads {
    /// Submits a read that started at `at` to Raft.
    pub fn request(&mut self, core: &mut Core, at: Duration, responder: Responder<()>) -> Result<(), Fault> {
        let id = self.next_id;
        self.next_id += 1;
        self.submitted.push_back((id, at, responder));
        core.step(Event::ReadIndex(id))
    }

    /// Resubmits lost reads once there is a leader, which is safe because reads change nothing. Returns
    /// true if there were any.
    pub fn retry_lost(&mut self, core: &mut Core) -> Result<bool, Fault> {
        if self.lost.is_empty() || core.leader().is_none() {
            return Ok(false);
        }
        for (at, responder) in std::mem::take(&mut self.lost) {
            self.request(core, at, responder)?;
        }
        Ok(true)
    }

    /// Records the index from which a read may be served.
    pub fn on_confirmed(&mut self, read: ReadState) {
        if let Some((at, responder)) = self.take(read.id) {
            self.confirmed.push((read.index, at, responder));
        }
    }

    /// Queues a read that Raft has dropped for a retry.
    pub fn on_lost(&mut self, id: u64) {
        let lost = self.take(id);
        self.lost.extend(lost);
    }

    /// Responds to the confirmed reads whose index has been applied.
    pub fn serve(&mut self, applied: Index) {
        for (_, _, responder) in self.confirmed.extract_if(.., |(index, ..)| *index <= applied) {
            respond(responder, Ok(()));
        }
    }

    /// Fails the reads that are older than `timeout`.
    pub fn time_out(&mut self, now: Duration, timeout: Duration) {
        let is_late = |at: Duration| at + timeout <= now;
        let mut late: Vec<Responder<()>> =
            self.lost.extract_if(.., |(at, _)| is_late(*at)).map(|(_, responder)| responder).collect();
        late.extend(self.confirmed.extract_if(.., |(_, at, _)| is_late(*at)).map(|(_, _, responder)| responder));
        // Retried reads are not ordered by start time.
        if self.submitted.iter().any(|(_, at, _)| is_late(*at)) {
            let expired: VecDeque<_>;
            (expired, self.submitted) = std::mem::take(&mut self.submitted).into_iter().partition(|(_, at, _)| is_late(*at));
            late.extend(expired.into_iter().map(|(_, _, responder)| responder));
        }
        for responder in late {
            metrics::SLOW_READ_INDEXES.inc();
            metrics::READ_INDEXES_FAILED.inc();
            respond(responder, Err(Error::Timeout));
        }
    }

    fn take(&mut self, id: u64) -> Option<(Duration, Responder<()>)> {
        let position = self.submitted.iter().position(|(submitted, ..)| *submitted == id)?;
        self.submitted.remove(position).map(|(_, at, responder)| (at, responder))
    }
}
