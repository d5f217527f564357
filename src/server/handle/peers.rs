//! What other members say, ask and send. The transport calls this, on threads of its own.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_channel::oneshot;
use prost::Message as _;

use super::Handle;
use crate::error::{Error, Fault};
use crate::pb::etcdserverpb::{
    self as pb, ClusterState, HashKvResponse, LeaseKeepAliveResponse, LeaseTimeToLiveResponse, MemberListRequest, PeerAnswer,
    PeerQuestion,
};
use crate::raft::{Body, MemberId, Message};
use crate::server::bootstrap::voters_of;
use crate::server::command::Command;
use crate::server::copy::Incoming;
use crate::server::inbox::{Ask, Proposal};
use crate::server::membership::Change;
use crate::server::questions::{answer, number_of};
use crate::server::seams::Unanswered;

/// What every member takes beside a request of the longest kind, whatever its `--max-request-bytes`. Only the keys of a lease can be more.
pub const LONGEST_ANSWER: usize = 16 << 20;

impl Handle {
    /// What another member says. Never waits; it may be dropped, as on any network.
    pub fn receive(&self, message: Message) {
        self.shared.inbox.receive(message);
    }

    /// Answers what another member asks; one that has no id yet is 0. Bytes that make no sense are answered too.
    pub async fn answer_peer(&self, from: MemberId, question: Bytes) -> Bytes {
        let answered = match PeerQuestion::decode(question) {
            // Whoever has not joined yet may be anybody.
            Ok(question) if from.0 == 0 => {
                let cluster = if question.members.is_some() { Some(self.cluster_for_newcomer().await) } else { None };
                Ok(PeerAnswer { cluster, ..PeerAnswer::default() })
            }
            Ok(question) => self.answer_question(from, question).await,
            Err(error) => {
                log::warn!("another member's question cannot be read: {error}");
                Err(Error::Timeout)
            }
        };
        let bytes = answer(answered);
        if bytes.len() <= LONGEST_ANSWER {
            return bytes;
        }
        log::warn!("{from} asks for more than can be told to another member ({} bytes): ask this one", bytes.len());
        answer(Err(Error::RequestTooLarge))
    }

    /// The cluster, for somebody who has no id yet. It may have been added a moment ago, or have lost its disk: if there is a leader, that one
    /// tells, and no less than it knew when it was asked.
    async fn cluster_for_newcomer(&self) -> ClusterState {
        let cluster = self.cluster();
        let is_second = voters_of(&cluster).count() == 2 && voters_of(&cluster).any(|voter| !cluster.started.contains(&voter));
        if self.shared.leader().is_none() || is_second {
            // It may be the one that a quorum lacks, and the leader about to notice it.
            return cluster;
        }
        let question = PeerQuestion { members: Some(MemberListRequest::default()), ..PeerQuestion::default() };
        let told = self.at_leader(|| self.cluster_here(), &question, |answer| answer.cluster).await;
        told.unwrap_or_else(|_| self.cluster())
    }

    /// The cluster, as its leader knows it.
    async fn cluster_here(&self) -> Result<ClusterState, Error> {
        let (reply, begun) = oneshot::channel();
        self.shared.inbox.ask(Ask::Begun(reply));
        let begun = begun.await.unwrap_or(Err(Error::Stopped))?;
        // Only now it is certain that this member led when it said so.
        self.read_index().await?;
        let mut cluster = ClusterState { is_certain: true, ..self.cluster() };
        cluster.started.extend(begun.into_iter().map(|id| id.0));
        Ok(cluster)
    }

    async fn answer_question(&self, from: MemberId, question: PeerQuestion) -> Result<PeerAnswer, Error> {
        let mut answer = PeerAnswer::default();
        if !question.proposals.is_empty() {
            answer.taken = self.take(question.proposals).await;
        } else if let Some(renew) = question.renew {
            let ttl = match self.renew_here(renew.id).await {
                Err(Error::NotLeader) => {
                    self.await_office().await?;
                    self.renew_here(renew.id).await?
                }
                renewed => renewed?,
            };
            answer.renewed = Some(LeaseKeepAliveResponse { id: renew.id, ttl, ..LeaseKeepAliveResponse::default() });
        } else if let Some(asked) = question.time_to_live {
            if self.times_here(asked.id, false) == Err(Error::NotLeader) {
                self.await_office().await?;
            }
            // Another member may have applied its grant, or the put of a key, sooner than this one, and told of it.
            self.read_index().await?;
            let times = self.times_here(asked.id, asked.keys)?;
            let (ttl, granted_ttl) = (times.remaining_secs, times.granted_secs);
            answer.time_to_live =
                Some(LeaseTimeToLiveResponse { id: asked.id, ttl, granted_ttl, keys: times.keys, header: None });
        } else if let Some(change) = question.change {
            let change = Change::of(change).ok_or(Error::Unhealthy)?;
            self.change_here(change).await?;
            answer.cluster = Some(self.cluster());
        } else if let Some(asked) = question.hash {
            let (reply, hashed) = oneshot::channel();
            self.shared.inbox.ask(Ask::Hash(asked.revision, reply));
            let hash = hashed.await.unwrap_or(Err(Error::Stopped))?;
            let (compact_revision, hash_revision) = (hash.compact_revision, hash.revision);
            answer.hash = Some(HashKvResponse { header: None, hash: hash.hash, compact_revision, hash_revision });
        } else if question.lacks_room {
            self.shared.inbox.ask(Ask::LacksRoom(from));
        } else if question.members.is_some() {
            answer.cluster = Some(self.cluster_here().await?);
        }
        Ok(answer)
    }

    /// Waits until this member can answer as the leader: a new one does not know the leases' times yet.
    async fn await_office(&self) -> Result<(), Error> {
        let (reply, answer) = oneshot::channel();
        self.shared.inbox.ask(Ask::Office(reply));
        answer.await.unwrap_or(Err(Error::Stopped))
    }

    /// Puts other members' proposals into the log, and says of each whether it is there, or why not.
    async fn take(&self, proposals: Vec<Bytes>) -> Vec<u32> {
        let taken: Vec<_> = proposals.into_iter().map(|data| self.begin_to_take(data)).collect();
        let mut answers = Vec::with_capacity(taken.len());
        for taken in taken {
            let taken = match taken {
                Ok(taken) => taken.await.unwrap_or(Err(Error::Stopped)),
                Err(error) => Err(error),
            };
            answers.push(taken.map_or_else(|error| number_of(&error), |()| 0));
        }
        answers
    }

    fn begin_to_take(&self, data: Bytes) -> Result<oneshot::Receiver<Result<(), Error>>, Error> {
        let (command, id) = Command::decode(data.clone()).map_err(|fault| {
            log::warn!("another member's proposal is refused: {fault}");
            Error::RequestTooLarge
        })?;
        self.shared.admit(command.growth())?;
        let (taken, is_taken) = oneshot::channel();
        self.shared.inbox.propose(Proposal { id, command, data, reply: None, taken: Some(taken) })?;
        Ok(is_taken)
    }

    /// What this member asked under `number` has an answer, or will have none.
    pub fn answered(&self, number: u64, answer: Result<Bytes, Unanswered>) {
        self.shared.inbox.ask(Ask::Answered(number, answer));
    }

    /// Another member says that this one has been removed.
    pub fn removed(&self) {
        self.shared.inbox.ask(Ask::Removed);
    }

    /// The process of another member has ended, as far as its connection tells.
    pub fn gone(&self, member: MemberId) {
        self.shared.inbox.ask(Ask::Gone(member));
    }

    /// This member has got the copy of the state that it was sent, or has not.
    pub fn copy_sent(&self, to: MemberId, arrived: bool) {
        self.shared.inbox.ask(Ask::CopySent(to, arrived));
    }

    /// What a member has to know that is about to join, or to be made anew.
    fn cluster(&self) -> ClusterState {
        let members = self.shared.state.members();
        let list = members.list();
        ClusterState {
            cluster_id: self.shared.identity.cluster_id,
            members: list.iter().map(pb::Member::from).collect(),
            started: list.iter().filter(|member| member.has_started()).map(|member| member.id.0).collect(),
            removed: members.removed().map(|id| id.0).collect(),
            told_by: self.shared.identity.member_id,
            is_certain: false,
            applied: self.shared.applied.load(Ordering::Acquire),
        }
    }

    /// Begins to receive a copy of the state, which this message announces.
    ///
    /// # Errors
    /// A reason for the log: another copy is coming, there is no room, or the message announces none.
    pub fn receive_copy(&self, announced: &Message) -> Result<Incoming, Fault> {
        match &announced.body {
            Body::Snapshot { last, conf } => Incoming::new(&self.shared, *last, conf.clone()),
            _ => Err(Fault::new("no copy of the state was announced")),
        }
    }

    /// All of a copy has come. Waits for the disk.
    ///
    /// # Errors
    /// A reason for the log: it is damaged, or not what was announced.
    pub fn has_received(&self, announced: Message, copy: Incoming) -> Result<(), Fault> {
        let arrived = copy.finish()?;
        self.shared.inbox.ask(Ask::Copied(announced, arrived));
        Ok(())
    }

    /// This member's id.
    pub fn member_id(&self) -> MemberId {
        MemberId(self.shared.identity.member_id)
    }
}
