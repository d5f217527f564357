//! Forwards proposals to the leader, and tracks this member's other peer requests.
//!
//! A proposal is sent again only if it certainly took no effect; otherwise it could be applied
//! twice. That is so if the leader rejected it or never received it, or if it was *fenced* and has
//! missed its term: a leader appends a fenced proposal only in the term that the request names. The
//! client gets its response when this member applies the entry. While there is no leader,
//! everything waits.
//!
//! A follower forwards the proposals of one event loop iteration together, and the leader reports
//! for each whether it was appended. The follower matches an applied entry to its client by the
//! request id. If another entry is applied at a proposal's index, that proposal certainly took no
//! effect.
//!
//! A silent leader reports nothing, so the follower fences its proposals. Once the follower has
//! applied an entry of a later term, those that it has not seen are lost, and it sends them again.
//! It does not if it has installed a snapshot meanwhile. Other requests for the leader, except
//! membership changes, are idempotent and go to the new leader at once.
//!
//! Reads get their read index from Raft and are served locally. Without a leader, reads and writes
//! wait, so clients notice an election only if it outlasts their deadline. Watches are fed by local
//! applies.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;

use crate::error::Error;
use crate::metrics;
use crate::mvcc::HashKv;
use crate::pb::etcdserverpb::HashKvResponse;
use crate::pb::peerpb::{PeerAnswer, PeerQuestion};
use crate::raft::{MemberId, Term};
use crate::server::io::PeerIo;
use crate::server::message::{Proposal, Responder, respond};
use crate::server::peer::{NoResponse, decode_response, encode_request, error_from_code};
use crate::server::state::apply::Applied;

/// A batch of forwarded proposals is closed once it has this many bytes.
const BATCH_BYTES: usize = 1 << 20;

#[derive(Default)]
pub(super) struct Forwarding {
    /// Proposals that no leader has accepted, with their start times.
    waiting: VecDeque<(Duration, Proposal)>,
    /// Proposals sent to the leader, by request id.
    sent: HashMap<u64, Sent>,
    /// Other requests for the leader that have not been sent.
    unsent: Vec<PeerRequest>,
    /// Peer requests awaiting a response, by number.
    in_flight: BTreeMap<u64, InFlight>,
    last_number: u64,
    /// Backoff after the supposed leader rejected a request or was unreachable.
    not_before: Duration,
    /// The term of the last applied entry.
    applied_term: Term,
}

/// A proposal that was sent to a leader.
struct Sent {
    at: Duration,
    proposal: Proposal,
    /// The number of the peer request that carried it.
    number: u64,
    /// The only term in which it can enter the log, if this member will see that happen.
    fence: Option<Term>,
}

/// An encoded peer request, with its start time.
struct PeerRequest {
    at: Duration,
    body: Bytes,
    responder: Responder<PeerAnswer>,
}

impl PeerRequest {
    /// Whether handling the request twice does no harm. Of the requests for the leader, only a
    /// membership change is not idempotent.
    fn is_idempotent(&self) -> bool {
        PeerQuestion::decode(self.body.clone()).is_ok_and(|request| request.change.is_none())
    }
}

enum InFlight {
    /// Forwarded proposals, by request id.
    Proposals(Vec<u64>),
    /// A request for this member's hash.
    Hash(MemberId),
    /// A request for whichever member is the leader, and the member that it was sent to.
    Leader(MemberId, PeerRequest),
}

/// The outcome of [`Forwarding::request_hash`].
pub(super) struct PeerHash {
    pub member: MemberId,
    pub outcome: HashOutcome,
}

pub(super) enum HashOutcome {
    /// With `is_copy`, the member's state is an unconfirmed copy of another's.
    Hashed {
        hash: HashKv,
        is_copy: bool,
    },
    /// The member has not reached the revision.
    Behind,
    /// The member has compacted the revision.
    Compacted,
    /// The request certainly did not reach the member.
    Unheard,
    Failed,
}

impl HashOutcome {
    fn of(response: Result<Bytes, NoResponse>) -> HashOutcome {
        match response.map(decode_response) {
            Ok(Ok(PeerAnswer { hash: Some(response), is_copy, .. })) => {
                let HashKvResponse { hash, compact_revision, hash_revision: revision, .. } =
                    response;
                let hash = HashKv { hash, compact_revision, revision, current: revision };
                HashOutcome::Hashed { hash, is_copy }
            }
            Ok(Err(Error::FutureRevision)) => HashOutcome::Behind,
            Ok(Err(Error::Compacted)) => HashOutcome::Compacted,
            Err(NoResponse::Unheard) => HashOutcome::Unheard,
            Ok(_) | Err(NoResponse::Unknown) => HashOutcome::Failed,
        }
    }
}

impl Forwarding {
    /// The number of proposals that are waiting or sent.
    pub fn len(&self) -> usize {
        self.waiting.len() + self.sent.len()
    }

    /// Queues a proposal that arrived at `at` for the leader.
    pub fn queue_proposal(&mut self, at: Duration, proposal: Proposal) {
        self.waiting.push_back((at, proposal));
    }

    /// The responder for an entry being applied, if it was forwarded from here.
    pub fn claim(&mut self, id: u64) -> Option<Responder<Applied>> {
        if self.sent.is_empty() { None } else { self.sent.remove(&id)?.proposal.responder }
    }

    /// Fails all queued requests because the event loop is stopping.
    pub fn stop(&mut self) {
        metrics::PROPOSALS_FAILED.add(self.len() as u64);
        let sent = self.sent.drain().map(|(_, sent)| (sent.at, sent.proposal));
        for (_, proposal) in self.waiting.drain(..).chain(sent) {
            respond(proposal.responder, Err(Error::Stopped));
        }
        for request in self.unsent.drain(..) {
            respond(request.responder, Err(Error::Stopped));
        }
    }

    /// Fails the requests that are older than `timeout`. `cause` maps a start time to the error.
    pub fn time_out(
        &mut self,
        now: Duration,
        timeout: Duration,
        cause: impl Fn(Duration) -> Error,
    ) {
        // Their clients may have retried, and the request memory budget counts only waiting
        // clients.
        self.waiting.retain(|(_, proposal)| !proposal.is_canceled());
        let is_late = |at: Duration| at + timeout <= now;
        let late = self
            .sent
            .extract_if(|_, sent| is_late(sent.at))
            .map(|(_, sent)| (sent.at, sent.proposal));
        let mut late: Vec<(Duration, Proposal)> = late.collect();
        if self.waiting.iter().any(|(at, _)| is_late(*at)) {
            let (expired, waiting) = std::mem::take(&mut self.waiting)
                .into_iter()
                .partition::<VecDeque<_>, _>(|(at, _)| is_late(*at));
            self.waiting = waiting;
            late.extend(expired);
        }
        for (at, proposal) in late {
            metrics::PROPOSALS_FAILED.inc();
            respond(proposal.responder, Err(cause(at)));
        }
        let unsent = self.unsent.extract_if(.., |request| is_late(request.at));
        for request in unsent {
            respond(request.responder, Err(cause(request.at)));
        }
        self.in_flight.retain(|_, pending| !matches!(pending, InFlight::Leader(_, request) if request.responder.is_canceled()));
    }

    /// Queues a request for the leader. It fails with `NotLeader` if this member is the leader.
    pub fn queue_request(&mut self, at: Duration, body: Bytes, responder: Responder<PeerAnswer>) {
        self.unsent.push(PeerRequest { at, body, responder });
    }

    /// Sends `member` an encoded hash request.
    pub fn request_hash(&mut self, member: MemberId, body: Bytes, peers: &mut dyn PeerIo) {
        peers.request(member, self.register(InFlight::Hash(member)), body);
    }

    fn register(&mut self, request: InFlight) -> u64 {
        self.last_number += 1;
        self.in_flight.insert(self.last_number, request);
        self.last_number
    }

    /// Marks the next batch of proposals as sent in the next peer request, and returns their data
    /// and ids.
    fn next_batch(&mut self, fence: Term) -> (Vec<Bytes>, Vec<u64>) {
        let mut proposals = Vec::new();
        let mut ids = Vec::new();
        let mut bytes = 0;
        while bytes < BATCH_BYTES
            && let Some((at, proposal)) = self.waiting.pop_front()
        {
            if proposal.is_canceled() {
                continue;
            }
            bytes += proposal.data.len();
            proposals.push(proposal.data.clone());
            ids.push(proposal.id);
            self.sent.insert(
                proposal.id,
                Sent { at, proposal, number: self.last_number + 1, fence: Some(fence) },
            );
        }
        (proposals, ids)
    }

    pub fn has_unsent(&self) -> bool {
        !self.waiting.is_empty() || !self.unsent.is_empty()
    }

    /// Whether the backoff has elapsed.
    pub fn may_send(&self, now: Duration) -> bool {
        now >= self.not_before
    }

    /// Ends the backoff, and requeues the idempotent requests that an earlier leader has not
    /// responded to. If that leader has lost power, its connection takes seconds to time out.
    pub fn on_leader_changed(&mut self, leader: Option<MemberId>) {
        self.not_before = Duration::ZERO;
        let Some(leader) = leader else { return };
        for (number, pending) in std::mem::take(&mut self.in_flight) {
            match pending {
                InFlight::Leader(to, request) if to != leader && request.is_idempotent() => {
                    self.unsent.push(request)
                }
                pending => drop(self.in_flight.insert(number, pending)),
            }
        }
    }

    /// Requeues the proposals that were fenced to a term before `applied_term`. Terms in the log
    /// never decrease, so every entry of that term that will ever commit is applied, and none
    /// claimed them.
    pub fn retry_lost(&mut self, applied_term: Term) {
        if std::mem::replace(&mut self.applied_term, applied_term) == applied_term {
            return;
        }
        let is_lost = |sent: &Sent| sent.fence.is_some_and(|fence| fence < applied_term);
        // Sorted by request id, which is the order of arrival.
        let lost: BTreeSet<u64> =
            self.sent.iter().filter(|(_, sent)| is_lost(sent)).map(|(id, _)| *id).collect();
        for id in lost.iter().rev() {
            if let Some(sent) = self.sent.remove(id) {
                self.waiting.push_front((sent.at, sent.proposal));
            }
        }
    }

    /// Forgets the fences: whether the snapshot includes the sent proposals is unknown.
    pub fn on_snapshot_installed(&mut self) {
        for sent in self.sent.values_mut() {
            sent.fence = None;
        }
    }

    /// Sends all queued proposals and requests to another member that is the leader of `term`.
    pub fn send_all(&mut self, leader: MemberId, term: Term, peers: &mut dyn PeerIo) {
        while !self.waiting.is_empty() {
            let (proposals, ids) = self.next_batch(term);
            if ids.is_empty() {
                break;
            }
            let number = self.register(InFlight::Proposals(ids));
            peers.request(
                leader,
                number,
                encode_request(&PeerQuestion {
                    proposals,
                    term: term.0,
                    ..PeerQuestion::default()
                }),
            );
        }
        for request in std::mem::take(&mut self.unsent) {
            let body = request.body.clone();
            peers.request(leader, self.register(InFlight::Leader(leader, request)), body);
        }
    }

    /// Takes the queued proposals, for this member to propose as the new leader.
    pub fn take_unsent_proposals(&mut self) -> impl Iterator<Item = (Duration, Proposal)> + use<> {
        std::mem::take(&mut self.waiting)
            .into_iter()
            .filter(|(_, proposal)| !proposal.is_canceled())
    }

    /// Fails the queued requests with `NotLeader`, so that their callers handle them locally.
    pub fn return_unsent_requests(&mut self) {
        for request in self.unsent.drain(..) {
            respond(request.responder, Err(Error::NotLeader));
        }
    }

    /// Handles the outcome of peer request `number`, and returns it if it was a hash request. A
    /// request that is safe to retry is queued again, with a backoff until `retry_at`.
    pub fn on_response(
        &mut self,
        number: u64,
        response: Result<Bytes, NoResponse>,
        retry_at: Duration,
    ) -> Option<PeerHash> {
        match self.in_flight.remove(&number)? {
            InFlight::Hash(member) => {
                return Some(PeerHash { member, outcome: HashOutcome::of(response) });
            }
            InFlight::Proposals(ids) => {
                self.on_proposals_response(number, &ids, response, retry_at)
            }
            InFlight::Leader(_, request) => match response.map(decode_response) {
                Ok(Err(Error::NotLeader)) | Err(NoResponse::Unheard) => {
                    self.unsent.push(request);
                    self.not_before = retry_at;
                }
                Ok(result) => respond(request.responder, result),
                Err(NoResponse::Unknown) => {
                    respond(request.responder, Err(Error::TimeoutConnectionLost))
                }
            },
        }
        None
    }

    fn on_proposals_response(
        &mut self,
        number: u64,
        ids: &[u64],
        response: Result<Bytes, NoResponse>,
        retry_at: Duration,
    ) {
        let errors: Vec<Option<Error>> = match response.map(decode_response) {
            Ok(Ok(response)) => response.taken.into_iter().map(error_from_code).collect(),
            Err(NoResponse::Unheard) => vec![Some(Error::NotLeader); ids.len()],
            // They may be in the log, so their clients wait until they are applied or time out.
            Ok(Err(_)) | Err(NoResponse::Unknown) => return,
        };
        for (id, error) in ids.iter().zip(errors) {
            let Some(error) = error else { continue };
            // A proposal that was sent again belongs to the later request.
            if self.sent.get(id).is_some_and(|sent| sent.number != number) {
                continue;
            }
            let Some(Sent { at, proposal, .. }) = self.sent.remove(id) else { continue };
            if matches!(
                error,
                Error::NotLeader | Error::NoLeader | Error::LeaderChanged | Error::Stopped
            ) {
                self.waiting.push_back((at, proposal));
                self.not_before = retry_at;
            } else {
                metrics::PROPOSALS_FAILED.inc();
                respond(proposal.responder, Err(error));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pb::etcdserverpb::PutRequest;
    use crate::server::state::command::Command;
    use crate::server::state::request::Request;

    /// Otherwise a client that retries every second would leave one request in memory for each
    /// second without a leader.
    #[test]
    fn canceled_proposals_are_dropped() {
        let mut forwarding = Forwarding::default();
        let (responder, client) = futures_channel::oneshot::channel();
        let request = Request::internal(Command::Put(PutRequest::default()));
        let at = Duration::ZERO;
        forwarding.queue_proposal(
            at,
            Proposal {
                id: 1,
                request,
                data: Bytes::new(),
                responder: Some(responder),
                accepted: None,
            },
        );
        let tick = |forwarding: &mut Forwarding| {
            forwarding.time_out(at, Duration::from_secs(5), |_| Error::Timeout)
        };
        tick(&mut forwarding);
        assert_eq!(forwarding.len(), 1);
        drop(client);
        tick(&mut forwarding);
        assert_eq!(forwarding.len(), 0);
    }
}
