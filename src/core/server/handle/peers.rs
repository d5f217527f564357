//! Handles Raft messages, requests and snapshots from other members. The transport calls these
//! methods on its own threads.

use bytes::Bytes;
use futures_channel::oneshot;
use prost::Message as _;

use super::Handle;
use crate::auth::{Access, AuthError};
use crate::error::{Error, Fault};
use crate::host::disk_reads;
use crate::pb::etcdserverpb::{
    self as pb, HashKvResponse, LeaseKeepAliveResponse, LeaseTimeToLiveResponse, MemberListRequest,
};
use crate::pb::peerpb::{ClusterState, HealthAnswer, PeerAnswer, PeerQuestion, RepairResponse};
use crate::raft::{Body, MemberId, Message, Term};
use crate::server::availability::PATIENCE;
use crate::server::message::{Acceptance, Input, Proposal};
use crate::server::peer::{NoResponse, caller_of, denial, encode_response, error_code, voters_of};
use crate::server::state::command::Command;
use crate::server::state::membership::Change;
use crate::server::state::request::Request;
use crate::server::storage::FIRST_TERM;
use crate::server::storage::snapshot::SnapshotReceiver;
use crate::server::waiting::{WaitReport, WaitState};

/// The largest peer response in bytes. Every member accepts this much regardless of its
/// `--max-request-bytes`. Only the key list of a lease can exceed it.
pub const MAX_PEER_RESPONSE_BYTES: usize = 16 << 20;

impl Handle {
    /// Queues a Raft message without blocking. Under overload the message is dropped, which Raft
    /// tolerates. The announcement of a snapshot belongs to [`Handle::receive_snapshot`], and is
    /// dropped too.
    #[doc(hidden)]
    pub fn receive(&self, message: Message) {
        // Raft would discard its log for the sake of a snapshot that has not arrived.
        if !matches!(message.body, Body::Snapshot { .. }) {
            self.shared.inbox.receive(message);
        }
    }

    /// Handles an encoded peer request and returns the encoded response, also for malformed input.
    /// `from` is 0 for a member that has no id yet.
    #[doc(hidden)]
    pub async fn handle_peer_request(&self, from: MemberId, request: Bytes) -> Bytes {
        let result = match PeerQuestion::decode(request) {
            Ok(request) if request.relay => {
                self.drain_relayed(&request.drain);
                return self.relay_offer().encode_to_vec().into();
            }
            // A sender that has not joined may otherwise only ask for the member list.
            Ok(request) if from.0 == 0 => {
                let cluster = if request.members.is_some() {
                    Some(self.cluster_for_joiner().await)
                } else {
                    None
                };
                Ok(PeerAnswer { cluster, ..PeerAnswer::default() })
            }
            Ok(request) if request.health => {
                return self.answer_health_question(from).encode_to_vec().into();
            }
            Ok(request) if request.log.is_some() || request.chunk.is_some() => {
                match self.handle_repair_request(from, request).await {
                    Ok(response) => return response.encode_to_vec().into(),
                    Err(error) => Err(error),
                }
            }
            Ok(request) => self.handle_request(from, request).await,
            Err(error) => {
                log::warn!(from:% = from, error:% = error; "cannot decode peer request");
                Err(Error::Timeout)
            }
        };
        let bytes = encode_response(result);
        if bytes.len() <= MAX_PEER_RESPONSE_BYTES {
            return bytes;
        }
        log::warn!(from:% = from, bytes = bytes.len(); "peer response is too large: send this request to the leader");
        encode_response(Err(Error::RequestTooLarge))
    }

    fn answer_health_question(&self, from: MemberId) -> HealthAnswer {
        let silence = self.shared.health.members.on_question(from, self.shared.host.clock.now());
        let requester_silence_ms = silence.and_then(|silence| silence.as_millis().try_into().ok());
        HealthAnswer { requester_silence_ms, ..self.health_answer() }
    }

    async fn handle_repair_request(
        &self,
        from: MemberId,
        request: PeerQuestion,
    ) -> Result<RepairResponse, Error> {
        let mut response = RepairResponse::default();
        if let Some(query) = request.log {
            if let Some(state) = WaitState::parse(&query.state) {
                let report = WaitReport { state, last_index: query.last_index };
                self.shared.health.members.on_wait_report(
                    from,
                    report,
                    self.shared.host.clock.now(),
                );
            }
            let (responder, report) = oneshot::channel();
            self.shared.inbox.push(Input::ReportLog(from, query, responder));
            response.log = Some(report.await.unwrap_or(Err(Error::Stopped))?);
        } else if let Some(request) = request.chunk {
            let (responder, chunk) = oneshot::channel();
            self.shared.inbox.push(Input::SendChunk(from, request, responder));
            response.chunk = Some(chunk.await.unwrap_or(Err(Error::Stopped))?);
        }
        Ok(response)
    }

    /// Describes the cluster to a member that has no id yet. That member may have just been added
    /// or may have lost its disk, so the leader provides a linearizable view if there is a leader.
    async fn cluster_for_joiner(&self) -> ClusterState {
        let cluster = self.cluster();
        let is_second = voters_of(&cluster).count() == 2
            && voters_of(&cluster).any(|voter| !cluster.started.contains(&voter));
        if self.shared.raft.leader().is_none() || is_second {
            // The sender may be the member that the quorum lacks, and the leader may be about to
            // step down.
            return cluster;
        }
        let request =
            PeerQuestion { members: Some(MemberListRequest::default()), ..PeerQuestion::default() };
        let from_leader = self
            .at_leader(|| self.cluster_as_leader(), &request, |response| response.cluster)
            .await;
        from_leader.unwrap_or_else(|_| self.cluster())
    }

    /// The leader's linearizable view of the cluster.
    async fn cluster_as_leader(&self) -> Result<ClusterState, Error> {
        let (responder, started) = oneshot::channel();
        self.shared.inbox.push(Input::StartedMembers(responder));
        let started = started.await.unwrap_or(Err(Error::Stopped))?;
        // Confirm that this member was still the leader when it listed them.
        self.read_index().await?;
        let mut cluster = ClusterState { is_certain: true, ..self.cluster() };
        cluster.started.extend(started.into_iter().map(|id| id.0));
        Ok(cluster)
    }

    async fn handle_request(
        &self,
        from: MemberId,
        request: PeerQuestion,
    ) -> Result<PeerAnswer, Error> {
        if let Err(error) = self.authorize_forwarded(&request) {
            return Ok(denial(error));
        }
        let mut response = PeerAnswer::default();
        if !request.proposals.is_empty() {
            response.taken = self.accept_forwarded(request.proposals, Term(request.term)).await;
        } else if request.probe {
            // No lock and no event loop: a leader that is only busy must still respond. If a hung
            // read blocks the event loop, the heartbeats stop too, and after this refusal the
            // followers elect another.
            if self.shared.raft.leader() != Some(self.member_id())
                || disk_reads::hung_for() >= PATIENCE
            {
                return Err(Error::NotLeader);
            }
            response.leader_term = self.shared.raft.term().0;
        } else if let Some(renew) = request.renew {
            let ttl = match self.renew_as_leader(renew.id).await {
                Err(Error::NotLeader) => {
                    self.await_leadership().await?;
                    self.renew_as_leader(renew.id).await?
                }
                renewed => renewed?,
            };
            response.renewed = Some(LeaseKeepAliveResponse {
                id: renew.id,
                ttl,
                ..LeaseKeepAliveResponse::default()
            });
        } else if let Some(query) = request.time_to_live {
            if self.lease_times_as_leader(query.id, false) == Err(Error::NotLeader) {
                self.await_leadership().await?;
            }
            // Another member may have applied the grant or a put first and already responded to the
            // client.
            self.read_index().await?;
            let times = self.lease_times_as_leader(query.id, query.keys)?;
            let ttl = times.remaining_secs;
            let granted_ttl = times.granted_secs;
            response.time_to_live = Some(LeaseTimeToLiveResponse {
                id: query.id,
                ttl,
                granted_ttl,
                keys: times.keys,
                header: None,
            });
        } else if let Some(change) = request.change {
            let change = Change::of(change).ok_or(Error::Unhealthy)?;
            self.change_as_leader(change).await?;
            response.cluster = Some(self.cluster());
        } else if let Some(query) = request.hash {
            let (responder, hashed) = oneshot::channel();
            self.shared.inbox.push(Input::Hash(query.revision, responder));
            let hash = hashed.await.unwrap_or(Err(Error::Stopped))?;
            let compact_revision = hash.compact_revision;
            let hash_revision = hash.revision;
            response.hash = Some(HashKvResponse {
                header: None,
                hash: hash.hash,
                compact_revision,
                hash_revision,
            });
            response.is_copy = self.shared.repairs.record().is_copy;
        } else if request.lacks_room {
            self.shared.inbox.push(Input::PeerDiskFull(from));
        } else if request.members.is_some() {
            response.cluster = Some(self.cluster_as_leader().await?);
        }
        Ok(response)
    }

    /// Checks the client behind a request that does not go through the state machine. The sender's
    /// auth state may be outdated.
    fn authorize_forwarded(&self, request: &PeerQuestion) -> Result<(), AuthError> {
        if let Some(renew) = &request.renew {
            self.check_lease(&caller_of(request), Access::Write, renew.id)?;
        }
        if request.change.is_some() { self.check_root(&caller_of(request)) } else { Ok(()) }
    }

    /// Waits until this leader is established. Before that it does not know the leases' deadlines.
    async fn await_leadership(&self) -> Result<(), Error> {
        let (responder, response) = oneshot::channel();
        self.shared.inbox.push(Input::AwaitLeadership(responder));
        response.await.unwrap_or(Err(Error::Stopped))
    }

    /// Appends forwarded proposals to the log, in `term` unless that is 0. Returns an error code
    /// for each, 0 if it was appended.
    async fn accept_forwarded(&self, proposals: Vec<Bytes>, term: Term) -> Vec<u32> {
        let submitted: Vec<_> =
            proposals.into_iter().map(|data| self.submit_forwarded(data, term)).collect();
        let mut codes = Vec::with_capacity(submitted.len());
        for submitted in submitted {
            let result = match submitted {
                Ok(result) => result.await.unwrap_or(Err(Error::Stopped)),
                Err(error) => Err(error),
            };
            codes.push(result.map_or_else(|error| error_code(&error), |()| 0));
        }
        codes
    }

    fn submit_forwarded(
        &self,
        data: Bytes,
        term: Term,
    ) -> Result<oneshot::Receiver<Result<(), Error>>, Error> {
        let (request, id) = Request::decode(data.clone()).map_err(|fault| {
            log::warn!(error:% = fault; "rejecting forwarded proposal");
            Error::RequestTooLarge
        })?;
        let is_privileged = matches!(
            request.command,
            Command::Compaction(_) | Command::Alarm(_) | Command::MemberUpdate(..)
        );
        if is_privileged
            && self.auth_enabled()
            && request.caller.is_anonymous()
            && !request.requires_root
        {
            // The sender has checked nothing: it has missed that auth was enabled.
            return Err(Error::Unhealthy);
        }
        self.shared.admit_command(&request.command)?;
        let (responder, result) = oneshot::channel();
        self.shared.inbox.propose(Proposal {
            id,
            request,
            data,
            responder: None,
            accepted: Some(Acceptance { term, responder }),
        })?;
        Ok(result)
    }

    /// Delivers the response to this member's peer request `number`, or the reason why there is
    /// none.
    #[doc(hidden)]
    pub fn on_peer_response(&self, number: u64, response: Result<Bytes, NoResponse>) {
        self.shared.inbox.push(Input::PeerResponse(number, response));
    }

    /// Reports that `member` of this cluster has dialed this process, for whichever id.
    pub(in crate::server) fn on_dialed(&self, member: MemberId) {
        self.shared.inbox.push(Input::Dialed(member));
    }

    /// Reports that another member has rejected this one as removed.
    #[doc(hidden)]
    pub fn on_removed(&self) {
        self.shared.inbox.push(Input::Removed);
    }

    /// Reports that `member` has connected, and was admitted.
    pub(in crate::server) fn on_peer_up(&self, member: MemberId) {
        self.shared.inbox.push(Input::PeerUp(member));
    }

    /// Reports that this member has connected to another.
    pub(in crate::server) fn on_connected(&self) {
        self.shared.inbox.push(Input::Connected);
    }

    /// Reports that the connection to `member` indicates that its process has exited.
    #[doc(hidden)]
    pub fn on_peer_down(&self, member: MemberId) {
        self.shared.inbox.push(Input::PeerDown(member));
    }

    /// Reports whether the snapshot that was sent to `to` has been delivered.
    #[doc(hidden)]
    pub fn on_snapshot_sent(&self, to: MemberId, delivered: bool) {
        self.shared.inbox.push(Input::SnapshotSent(to, delivered));
    }

    /// The local view of the cluster, for a member that is bootstrapping or joining.
    fn cluster(&self) -> ClusterState {
        let members = self.shared.state.members();
        let list = members.list();
        ClusterState {
            cluster_id: self.shared.storage.identity().cluster_id,
            members: list.iter().map(pb::Member::from).collect(),
            started: list
                .iter()
                .filter(|member| member.has_started())
                .map(|member| member.id.0)
                .collect(),
            removed: members.removed().map(|id| id.0).collect(),
            told_by: self.member_id().0,
            is_certain: false,
            applied: self.shared.raft.applied().0,
            is_in_first_term: self.shared.raft.term() == FIRST_TERM,
        }
    }

    /// Starts to receive the snapshot that a Raft message announces.
    ///
    /// # Errors
    /// A fault to log, which is not fatal here: another snapshot is being received, the disk is
    /// full, or the message announces no snapshot.
    #[doc(hidden)]
    pub fn receive_snapshot(&self, message: &Message) -> Result<SnapshotReceiver, Fault> {
        match &message.body {
            Body::Snapshot { last, conf } => {
                let lease_config = self.shared.lessor().config().clone();
                SnapshotReceiver::new(&self.shared.storage, *last, Some(conf.clone()), lease_config)
            }
            _ => Err(Fault::new("the message announces no snapshot")),
        }
    }

    /// Verifies a completely received snapshot and passes it to the event loop. Blocks on the disk.
    ///
    /// # Errors
    /// A fault to log, which is not fatal here: the snapshot is corrupt or does not match its
    /// announcement.
    #[doc(hidden)]
    pub fn finish_snapshot(
        &self,
        message: Message,
        snapshot: SnapshotReceiver,
    ) -> Result<(), Fault> {
        let received = snapshot.finish()?;
        self.shared.inbox.push(Input::SnapshotReceived(message, received));
        Ok(())
    }

    /// The members that this one has removed by force.
    pub(in crate::server) fn abandoned_members(&self) -> Vec<MemberId> {
        self.shared.repairs.record().abandoned.iter().map(|member| MemberId(member.id)).collect()
    }

    /// This member's id.
    pub fn member_id(&self) -> MemberId {
        self.shared.member_id()
    }
}
