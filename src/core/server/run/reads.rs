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
    /// Submitted to Raft, by id.
    submitted: VecDeque<(u64, Read)>,
    /// Dropped by Raft because the leader changed or was unknown. They are retried.
    lost: Vec<Read>,
    /// Confirmed by the leader, and waiting for this index to be applied.
    confirmed: Vec<(Index, Read)>,
}

struct Read {
    at: Duration,
    /// False if the caller only needs the leader to be confirmed.
    awaits_apply: bool,
    responder: Responder<()>,
}

impl Reads {
    /// Submits a read that started at `at` to Raft.
    pub fn request(
        &mut self,
        core: &mut Core,
        at: Duration,
        responder: Responder<()>,
    ) -> Result<(), Fault> {
        self.submit(core, Read { at, awaits_apply: true, responder })
    }

    /// Like [`Reads::request`], but responds without waiting for the read index to be applied.
    pub fn confirm_leader(
        &mut self,
        core: &mut Core,
        at: Duration,
        responder: Responder<()>,
    ) -> Result<(), Fault> {
        self.submit(core, Read { at, awaits_apply: false, responder })
    }

    fn submit(&mut self, core: &mut Core, read: Read) -> Result<(), Fault> {
        let id = self.next_id;
        self.next_id += 1;
        self.submitted.push_back((id, read));
        core.step(Event::ReadIndex(id))
    }

    /// Resubmits lost reads once there is a leader, which is safe because reads change nothing.
    /// Returns true if there were any.
    pub fn retry_lost(&mut self, core: &mut Core) -> Result<bool, Fault> {
        if self.lost.is_empty() || core.leader().is_none() {
            return Ok(false);
        }
        for read in std::mem::take(&mut self.lost) {
            self.submit(core, read)?;
        }
        Ok(true)
    }

    /// Records the index from which a read may be served, and returns the read's start time.
    pub fn on_confirmed(&mut self, state: ReadState) -> Option<Duration> {
        let read = self.take(state.id)?;
        let at = read.at;
        self.confirmed.push((if read.awaits_apply { state.index } else { Index(0) }, read));
        Some(at)
    }

    /// Queues a read that Raft has dropped for a retry.
    pub fn on_lost(&mut self, id: u64) {
        let lost = self.take(id);
        self.lost.extend(lost);
    }

    /// Responds to the confirmed reads whose index has been applied.
    pub fn serve(&mut self, applied: Index) {
        for (_, read) in self.confirmed.extract_if(.., |(index, ..)| *index <= applied) {
            respond(read.responder, Ok(()));
        }
    }

    /// Fails the reads that are older than `timeout`.
    pub fn time_out(&mut self, now: Duration, timeout: Duration) {
        let is_late = |read: &Read| read.at + timeout <= now;
        let mut late: Vec<Read> = self.lost.extract_if(.., |read| is_late(read)).collect();
        late.extend(self.confirmed.extract_if(.., |(_, read)| is_late(read)).map(|(_, read)| read));
        // Retried reads are not ordered by start time.
        if self.submitted.iter().any(|(_, read)| is_late(read)) {
            let expired: VecDeque<_>;
            (expired, self.submitted) = std::mem::take(&mut self.submitted)
                .into_iter()
                .partition(|(_, read)| is_late(read));
            late.extend(expired.into_iter().map(|(_, read)| read));
        }
        for Read { responder, .. } in late {
            metrics::SLOW_READ_INDEXES.inc();
            metrics::READ_INDEXES_FAILED.inc();
            respond(responder, Err(Error::Timeout));
        }
    }

    fn take(&mut self, id: u64) -> Option<Read> {
        let position = self.submitted.iter().position(|(submitted, ..)| *submitted == id)?;
        self.submitted.remove(position).map(|(_, read)| read)
    }
}
