//! Appends proposals to the Raft log, and matches applied entries to the requests that proposed
//! them.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use super::forwarding::Forwarding;
use crate::error::Error;
use crate::metrics;
use crate::raft::{Core, Entry, EntryKind, Index, LogId, ProposeError};
use crate::server::message::{Proposal, Responder, respond};
use crate::server::shared::Shared;
use crate::server::state::apply::Applied;
use crate::server::state::command::Command;
use crate::server::state::request::Request;
use crate::server::storage::relaxed::{RelaxedPolicy, RelaxedTail};

/// Most proposals that are in the log and not yet applied. Raft limits their bytes; this limits
/// their number, because the state kept for each waiting client is larger than a small entry.
const MAX_PENDING: usize = 20_000;
/// Queue capacity that is retained between bursts.
const KEPT_PENDING: usize = 1024;

/// This member's proposals that are in the log and not yet applied.
pub(super) struct Proposals {
    shared: Arc<Shared>,
    queue: Pending,
    relaxed_policy: Option<RelaxedPolicy>,
    relaxed_tail: RelaxedTail,
    /// The last membership change proposed here. Nothing is relaxed until it is applied, because
    /// new members may rely on this member's log.
    last_change: Index,
}

/// Proposals in log order. A proposal survives leader changes: it succeeds if the entry applied at
/// its index has its term, and is lost otherwise (Log Matching, Raft paper §5.3).
#[derive(Default)]
struct Pending {
    proposed: VecDeque<Proposed>,
    /// Proposals whose index was taken by another entry.
    lost: Vec<Proposed>,
}
struct Proposed {
    id: LogId,
    request_id: u64,
    at: Duration,
    /// `None` if it must not be proposed again: membership changes and the leader's own decisions.
    request: Option<Request>,
    responder: Option<Responder<Applied>>,
}

impl Proposals {
    pub fn new(shared: Arc<Shared>, relaxed_policy: Option<RelaxedPolicy>) -> Proposals {
        Proposals {
            shared,
            queue: Pending::default(),
            relaxed_policy,
            relaxed_tail: RelaxedTail::default(),
            last_change: Index(0),
        }
    }

    /// Appends a proposal that arrived at `at` to the log, or queues it for the leader.
    pub fn propose(
        &mut self,
        core: &mut Core,
        forwarding: &mut Forwarding,
        applied: Index,
        proposal: Proposal,
        at: Duration,
    ) {
        let Proposal { id: request_id, request, data, responder, accepted } = proposal;
        let (term, accepted) = accepted.map(|accepted| (accepted.term, accepted.responder)).unzip();
        if term.is_some_and(|term| term.0 != 0 && term != core.term()) {
            // The sender may have concluded that the proposal is lost, and sent it again.
            return respond(accepted, Err(Error::NotLeader));
        }
        if self.queue.proposed.len() + forwarding.len() >= MAX_PENDING {
            metrics::PROPOSALS_FAILED.inc();
            respond(accepted, Err(Error::TooManyRequests));
            return respond(responder, Err(Error::TooManyRequests));
        }
        let relaxed = !request.is_strict && self.is_relaxed(&request.command, applied, core);
        match core.propose(EntryKind::Normal, data) {
            Ok(id) => {
                if relaxed {
                    self.relaxed_tail.add(id.index);
                }
                self.queue.push(Proposed { id, request_id, at, request: Some(request), responder });
                respond(accepted, Ok(()));
            }
            Err(ProposeError::NotLeader { .. } | ProposeError::Transferring)
                if accepted.is_none() =>
            {
                let data = request.encode(request_id);
                forwarding.queue_proposal(
                    at,
                    Proposal { id: request_id, request, data, responder, accepted: None },
                );
            }
            Err(error) => {
                metrics::PROPOSALS_FAILED.inc();
                respond(accepted, Err(rejection(error)));
                respond(responder, Err(rejection(error)));
            }
        }
    }

    /// Appends a command that the leader decided on by its own clock. It is never forwarded or
    /// retried, because it may be wrong under another leader: a lease that expired here may have
    /// been renewed there.
    pub fn propose_as_leader(&mut self, core: &mut Core, applied: Index, command: Command) {
        let relaxed = self.is_relaxed(&command, applied, core);
        let request_id = self.shared.request_ids.next();
        let at = self.shared.host.clock.now();
        match core.propose(EntryKind::Normal, Request::internal(command).encode(request_id)) {
            Ok(id) => {
                if relaxed {
                    self.relaxed_tail.add(id.index);
                }
                self.queue.push(Proposed { id, request_id, at, request: None, responder: None });
            }
            Err(error) => log::debug!(error:? = error; "leader's internal proposal dropped"),
        }
    }

    /// Appends a membership change. On failure, returns the responder.
    pub fn propose_change(
        &mut self,
        core: &mut Core,
        data: bytes::Bytes,
        at: Duration,
        responder: Responder<Applied>,
    ) -> Result<(), (ProposeError, Responder<Applied>)> {
        match core.propose(EntryKind::ConfChange, data) {
            Ok(id) => {
                self.last_change = id.index;
                self.queue.push(Proposed {
                    id,
                    request_id: 0,
                    at,
                    request: None,
                    responder: Some(responder),
                });
                Ok(())
            }
            Err(error) => Err((error, responder)),
        }
    }

    /// Requeues lost proposals whose clients are still waiting. One that has timed out is dropped,
    /// so that it does not take effect later.
    pub fn retry_lost(&mut self, forwarding: &mut Forwarding) {
        for Proposed { request_id, at, request, responder, .. } in
            std::mem::take(&mut self.queue.lost)
        {
            match (request, responder) {
                (Some(request), Some(responder)) => {
                    let data = request.encode(request_id);
                    forwarding.queue_proposal(
                        at,
                        Proposal {
                            id: request_id,
                            request,
                            data,
                            responder: Some(responder),
                            accepted: None,
                        },
                    );
                }
                (_, responder) => respond(responder, Err(Error::LeaderChanged)),
            }
        }
    }

    /// Whether a membership change proposed here comes after `applied`.
    pub fn has_pending_change(&self, applied: Index) -> bool {
        applied < self.last_change
    }

    /// Whether all of these consecutive entries were proposed here as relaxed.
    pub fn are_relaxed(&self, entries: &[Entry]) -> bool {
        self.relaxed_tail.contains(entries)
    }

    /// Treats all entries in the log as strict from now on.
    pub fn forget_relaxed(&mut self) {
        self.relaxed_tail = RelaxedTail::default();
    }

    /// The request and responder of the entry being applied, if it was proposed here.
    pub fn claim(&mut self, id: LogId) -> (Option<Request>, Option<Responder<Applied>>) {
        self.queue.claim(id)
    }

    /// Fails the proposals up to `last`. Whether the snapshot includes them is unknown.
    pub fn on_snapshot_installed(&mut self, last: Index) {
        while let Some(unsure) = self.queue.proposed.pop_front_if(|front| front.id.index <= last) {
            metrics::PROPOSALS_FAILED.inc();
            respond(unsure.responder, Err(Error::TimeoutLeaderFailed));
        }
    }

    /// Fails all proposals because the event loop is stopping.
    pub fn stop(&mut self) {
        metrics::PROPOSALS_FAILED.add(self.queue.proposed.len() as u64);
        for proposed in self.queue.proposed.drain(..) {
            respond(proposed.responder, Err(Error::Stopped));
        }
    }

    /// Fails the requests that are older than `timeout`. Their entries stay in the log, so the
    /// outcome is unknown. `cause` maps a start time to the error.
    pub fn time_out(
        &mut self,
        now: Duration,
        timeout: Duration,
        cause: impl Fn(Duration) -> Error,
    ) {
        // Proposals that waited for a leader are not ordered by start time.
        for proposed in
            self.queue.proposed.iter_mut().filter(|proposed| proposed.at + timeout <= now)
        {
            if let Some(responder) = proposed.responder.take() {
                metrics::PROPOSALS_FAILED.inc();
                respond(responder, Err(cause(proposed.at)));
            }
        }
    }

    /// Releases the queue capacity that a burst has left.
    pub fn shrink(&mut self) {
        if self.queue.proposed.is_empty() {
            self.queue.proposed.shrink_to(KEPT_PENDING);
        }
    }

    fn is_relaxed(&self, command: &Command, applied: Index, core: &Core) -> bool {
        let only_relaxed_pending = self.relaxed_tail.covers(applied, core.last().index);
        self.relaxed_policy.as_ref().is_some_and(|policy| {
            policy.allows(command, &self.shared.lessor(), only_relaxed_pending)
        })
    }
}

/// The client's error for a proposal that Raft rejected.
pub(super) fn rejection(error: ProposeError) -> Error {
    match error {
        ProposeError::NotLeader { .. } => Error::NotLeader,
        ProposeError::TooMuchUncommitted => Error::TooManyRequests,
        ProposeError::Transferring => Error::LeaderChanged,
        ProposeError::ConfChangePending => Error::Unhealthy,
    }
}

impl Pending {
    fn push(&mut self, proposed: Proposed) {
        // The log was truncated since these were appended. Other members may still have them, so
        // their outcome is unknown.
        while let Some(unsure) =
            self.proposed.pop_back_if(|before| before.id.index >= proposed.id.index)
        {
            metrics::PROPOSALS_FAILED.inc();
            respond(unsure.responder, Err(Error::TimeoutLeaderFailed));
        }
        self.proposed.push_back(proposed);
    }

    /// Removes the proposal that became entry `id`. Proposals at earlier indexes are lost, and so
    /// are those of earlier terms, because terms in the log never decrease.
    fn claim(&mut self, id: LogId) -> (Option<Request>, Option<Responder<Applied>>) {
        let is_decided =
            |front: &mut Proposed| front.id.index <= id.index || front.id.term < id.term;
        while let Some(front) = self.proposed.pop_front_if(is_decided) {
            if front.id == id {
                return (front.request, front.responder);
            }
            self.lost.push(front);
        }
        (None, None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::Term;

    /// If they were retried one by one as their indexes are overwritten, many would time out.
    #[test]
    fn later_term_loses_all_older_proposals_at_once() {
        let at = |term, index| LogId { term: Term(term), index: Index(index) };
        let mut queue = Pending::default();
        for id in [at(5, 10), at(5, 11), at(5, 12), at(7, 13)] {
            queue.push(Proposed {
                id,
                request_id: id.index.0,
                at: Duration::ZERO,
                request: None,
                responder: None,
            });
        }
        queue.claim(at(5, 10));
        assert_eq!(queue.lost.len(), 0);
        queue.claim(at(6, 11));
        let lost: Vec<u64> = queue.lost.iter().map(|lost| lost.request_id).collect();
        assert_eq!((lost, queue.proposed.len()), (vec![11, 12], 1));
    }
}
