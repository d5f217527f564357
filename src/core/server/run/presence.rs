//! This member's own standing in the cluster: publishing its attributes, becoming ready, recording
//! its peers, guarding against a lost disk, and exiting after its removal.
//!
//! A removed member keeps running until another member knows of the removal, because the last voter
//! may need its messages to learn that it is alone.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_channel::oneshot;

use super::leadership::LeaderState;
use super::settings::Settings;
use crate::error::{Error, Fault, FaultKind, Verdict};
use crate::pb::etcdserverpb::{ClusterVersionSetRequest, MemberAttrSetRequest, MemberAttributes};
use crate::raft::{Body, Core, MemberId, Message, Term};
use crate::server::io::Io;
use crate::server::message::{Input, Job};
use crate::server::shared::Shared;
use crate::server::state::command::Command;
use crate::server::storage::FIRST_TERM;

/// The etcd API version that a new cluster reports.
const CLUSTER_VERSION: &str = "3.7.0";
/// How long a removed member keeps running once others know of the removal, so that its clients and
/// the remaining members learn of it too.
const REMOVAL_GRACE: Duration = Duration::from_secs(1);
/// The same, in election timeouts, if it may be the only member that knows. The others may need its
/// vote before they can learn of the removal from each other.
const REMOVAL_GRACE_TIMEOUTS: u32 = 4;
/// Election timeouts after which every campaign that this member may have voted in is over. A
/// campaign lasts at most two, on a clock that may be slow.
const CAMPAIGN_TIMEOUTS: u32 = 3;

pub(super) struct Presence {
    shared: Arc<Shared>,
    election_timeout: Duration,
    /// When this member last proposed its attributes. It retries until they are applied.
    published_at: Option<Duration>,
    /// The linearizable read by which a follower learns that it has caught up.
    catch_up: Option<oneshot::Receiver<Result<(), Error>>>,
    /// Called when the member becomes ready; `None` afterwards.
    on_ready: Option<Box<dyn FnOnce() + Send>>,
    /// When to exit, if this member has been removed.
    exit_at: Option<Duration>,
    vote_pause: Option<VotePause>,
}

/// The period after a first start in which a vote from before the loss of a disk may still count.
struct VotePause {
    until: Duration,
    /// For each member, the latest term in which it may have won or may yet win with such a vote,
    /// as its messages show.
    last_terms: BTreeMap<MemberId, Term>,
    /// The members that have been in the first term since this one started.
    new_members: BTreeSet<MemberId>,
}

impl VotePause {
    /// Records what `message` shows about its sender's campaigns. Returns whether it requests a
    /// vote.
    fn observe(&mut self, message: &Message) -> bool {
        let is_request = matches!(message.body, Body::PreVote { .. } | Body::Vote { .. });
        let last_term = match message.body {
            // A leader's next campaign starts after this member did.
            Body::Append { .. } | Body::Heartbeat { .. } => message.term,
            // So does a pre-candidate's.
            Body::PreVote { .. } => Term(message.term.0.saturating_sub(1)),
            _ => return is_request,
        };
        if last_term == FIRST_TERM {
            self.new_members.insert(message.from);
        }
        let known = self.last_terms.entry(message.from).or_default();
        *known = last_term.max(*known);
        is_request
    }

    /// Whether the whole cluster is new. No other voter had campaigned or voted when this member
    /// started, so none holds an old vote. Nor has there been a leader, so these are all voters.
    fn is_cluster_new(&self, core: &Core) -> bool {
        let is_new = |voter: &MemberId| *voter == core.id() || self.new_members.contains(voter);
        core.conf().is_voter(core.id()) && core.conf().voters.iter().all(is_new)
    }

    /// Whether no rival of the sender of `request` can use an old vote in its term. Followers send
    /// each other no Raft messages, so their health reports count too.
    fn is_safe(&self, request: &Message, core: &Core, shared: &Shared) -> bool {
        let now = shared.host.clock.now();
        let mut rivals =
            core.conf().voters.iter().filter(|voter| ![core.id(), request.from].contains(voter));
        rivals.all(|voter| {
            let reported = shared.health.members.contact(*voter, now).earlier_campaign_term;
            reported.or(self.last_terms.get(voter).copied()).is_some_and(|last| last < request.term)
        })
    }
}

impl Presence {
    pub fn new(
        shared: Arc<Shared>,
        settings: &Settings,
        now: Duration,
        on_ready: Box<dyn FnOnce() + Send>,
    ) -> Presence {
        let election_timeout = settings.election_timeout;
        let pause = || VotePause {
            until: now + election_timeout * CAMPAIGN_TIMEOUTS,
            last_terms: BTreeMap::new(),
            new_members: BTreeSet::new(),
        };
        Presence {
            shared,
            election_timeout,
            published_at: None,
            catch_up: None,
            on_ready: Some(on_ready),
            exit_at: None,
            vote_pause: settings.may_have_voted.then(pause),
        }
    }

    /// Whether `message` is a vote request that must be ignored. A member that lost its disk may
    /// already have voted in the same term, and a second vote could elect two leaders (Raft paper
    /// §5.2).
    ///
    /// The pause ends early if every other voter has shown that it holds no such vote for that
    /// term. Otherwise a new cluster could not elect or replace its first leader for three election
    /// timeouts.
    pub fn withholds_vote(&mut self, message: &Message, core: &Core) -> bool {
        let Some(pause) = &mut self.vote_pause else { return false };
        let is_request = pause.observe(message);
        if self.shared.host.clock.now() >= pause.until || pause.is_cluster_new(core) {
            self.vote_pause = None;
            return false;
        }
        // A ready member has caught up, so it knows the current voters.
        is_request && !(self.on_ready.is_none() && pause.is_safe(message, core, &self.shared))
    }

    /// Checks the sender of a connection or a message to a single-member cluster.
    ///
    /// Such a member predates all others and knows every one of them. A message from an unknown
    /// member with the same cluster id therefore means that this member bootstrapped a second time.
    pub fn check_sender_is_known(&self, from: MemberId) -> Result<(), Fault> {
        let members = self.shared.state.members();
        if members.get(from).is_some() || members.is_removed(from) {
            return Ok(());
        }
        Err(Fault::of(
            FaultKind::Verdict(Verdict::SecondCluster),
            format!(
                "received a message from {from}, which belongs to this cluster but is unknown here: this member has lost its disk \
             or was restored from an older backup, and is running as a cluster of one"
            ),
        ))
    }

    /// Proposes this member's name and client URLs, and a new cluster's version, until they are
    /// applied. Reports the member as ready once it has also caught up.
    pub fn publish(
        &mut self,
        now: Duration,
        core: &Core,
        leader: &LeaderState,
        settings: &Settings,
        io: &Io,
    ) {
        if self.on_ready.is_none() || core.leader().is_none() {
            return;
        }
        let has_caught_up = self.poll_catch_up(core, leader);
        let members = self.shared.state.members();
        let own = members.get(core.id());
        let is_published = own.is_some_and(|own| {
            own.name == settings.name && own.client_urls == settings.client_urls
        });
        let is_member = own.is_some();
        let has_version = members.cluster_version().is_some();
        drop(members);
        if is_published && has_version {
            // A leader can serve only after it has applied its first entry.
            let can_serve = !core.is_leader() || leader.is_established(core);
            if has_caught_up && can_serve && !self.shared.lifecycle.in_initial_check() {
                self.finish_replacement(io);
                if let Some(on_ready) = self.on_ready.take() {
                    on_ready();
                }
            }
            return;
        }
        if !is_member || self.published_at.is_some_and(|at| now < at + settings.request_timeout) {
            return;
        }
        self.published_at = Some(now);
        if !is_published {
            let attributes = MemberAttributes {
                name: settings.name.clone(),
                client_urls: settings.client_urls.clone(),
            };
            let request = MemberAttrSetRequest {
                member_id: core.id().0,
                member_attributes: Some(attributes),
            };
            self.shared.propose_internal(Command::MemberAttributes(request));
        }
        if !has_version && core.is_leader() {
            self.shared.propose_internal(Command::ClusterVersion(ClusterVersionSetRequest {
                ver: CLUSTER_VERSION.to_owned(),
            }));
        }
    }

    /// Whether the member has applied the entries that were committed before its start. Until then,
    /// it would serve old data and permissions, and a write that it forwards may return inside a
    /// snapshot, which has no response for it.
    fn poll_catch_up(&mut self, core: &Core, leader: &LeaderState) -> bool {
        let lifecycle = &self.shared.lifecycle;
        match self.catch_up.as_mut().map(oneshot::Receiver::try_recv) {
            _ if lifecycle.has_caught_up() => {}
            _ if leader.is_established(core) => lifecycle.mark_caught_up(),
            Some(Ok(Some(Ok(())))) => lifecycle.mark_caught_up(),
            Some(Ok(None)) => {}
            _ if core.is_leader() => self.catch_up = None,
            None | Some(Ok(Some(Err(_))) | Err(oneshot::Canceled)) => {
                let (responder, response) = oneshot::channel();
                self.shared.inbox.push(Input::ReadIndex(responder));
                self.catch_up = Some(response);
            }
        }
        lifecycle.has_caught_up()
    }

    /// Records the other members' peer URLs in the repair log, where they survive the loss of the
    /// checkpoint. A member that is still replaying the entries from before its own addition keeps
    /// the record as it is.
    pub fn record_peers(&self, io: &Io) {
        let identity = self.shared.storage.identity();
        let (own, others): (Vec<_>, Vec<_>) = self
            .shared
            .state
            .members()
            .list()
            .into_iter()
            .partition(|member| member.id.0 == identity.member_id);
        if own.is_empty() {
            return;
        }
        let mut record = self.shared.repairs.record();
        record.cluster_id = identity.cluster_id;
        record.member_id = identity.member_id;
        record.peer_urls = others.into_iter().flat_map(|member| member.peer_urls).collect();
        io.checkpointer.submit(Job::SaveRepairLog);
    }

    /// Ends a repair from the peers. The member has caught up.
    fn finish_replacement(&self, io: &Io) {
        let mut record = self.shared.repairs.record();
        if record.replacement.take().is_some() {
            record.on_repaired("rebuilt the member from its peers");
            io.checkpointer.submit(Job::SaveRepairLog);
        }
    }

    /// Schedules the exit of this removed member. It waits longer if the others may not know yet.
    pub fn on_removed(&mut self, others_know: bool) {
        if self.exit_at.is_none() {
            log::error!("the member has been permanently removed from the cluster");
            self.shared.lifecycle.mark_removed();
        }
        let grace = if others_know {
            REMOVAL_GRACE
        } else {
            self.election_timeout * REMOVAL_GRACE_TIMEOUTS
        };
        let exit_at = self.shared.host.clock.now() + grace;
        self.exit_at = Some(self.exit_at.map_or(exit_at, |earlier| earlier.min(exit_at)));
    }

    /// Whether this member was removed and its grace period is over. Logs the reason if so.
    pub fn should_exit(&self, now: Duration) -> bool {
        let is_over = self.exit_at.is_some_and(|at| now >= at);
        if is_over {
            log::error!(
                "{}",
                self.shared.removal_fault().describe(self.shared.health.setup.installation())
            );
        }
        is_over
    }
}
