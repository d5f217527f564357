//! The members: changes of who they are, whom this one hears, what it tells of itself, and handing on the leader's office.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_channel::oneshot;

use super::proposing::refusal;
use super::{Loop, Settings, send};
use crate::error::{Error, Fault};
use crate::pb::etcdserverpb::{ClusterVersionSetRequest, MemberAttrSetRequest, MemberAttributes};
use crate::raft::{Body, Event, Index, MemberId, ProposeError};
use crate::server::command::Command;
use crate::server::handle::Response;
use crate::server::inbox::Reply;
use crate::server::membership::Change;

/// The version of etcd's API that a cluster of this version speaks.
const CLUSTER_VERSION: &str = "3.7.0";
/// How long members have to be heard before the membership may change, if `--strict-reconfig-check` is on; etcd's. A new leader asks for as
/// long as it could hear them.
const HEALTHY_AFTER: Duration = Duration::from_secs(5);
/// A member that is removed stays for so long once others know of it, so that its clients and the rest hear of it too.
const FAREWELL: Duration = Duration::from_secs(1);
/// And so many election timeouts if it may be the only one that knows: the others may need its vote before they can learn it from each other.
const FAREWELL_ELECTIONS: u32 = 4;

/// What the loop knows of the other members beside Raft.
#[derive(Default)]
pub(super) struct Members {
    contacts: BTreeMap<MemberId, Contact>,
    /// Changes that wait for the one before to be applied.
    changes: Vec<(Duration, Change, Reply<Response>)>,
    /// The office is being handed to this member, until then at the most.
    transfer: Option<(MemberId, Duration, Reply<()>)>,
    /// When this member last told of itself; it goes on until it is known.
    told_at: Option<Duration>,
    is_known: bool,
    /// This member is none any more, and ends then.
    ends_at: Option<Duration>,
    /// It gives no vote before.
    votes_from: Duration,
}

/// Election timeouts after which no candidate is left that a vote was given to. A campaign lasts two at the most, by a clock that may be slow.
const CAMPAIGNS_END: u32 = 3;

impl Members {
    pub fn new(now: Duration, settings: &Settings) -> Members {
        let pause = if settings.may_have_voted { settings.election_timeout * CAMPAIGNS_END } else { Duration::ZERO };
        Members { votes_from: now + pause, ..Members::default() }
    }
}

/// A member that is heard.
struct Contact {
    /// Without a pause since then.
    since: Duration,
    last: Duration,
    /// Its process has ended since.
    is_gone: bool,
}

impl Loop {
    /// Another member has said something.
    pub(super) fn heard(&mut self, from: MemberId) {
        let (now, patience) = (self.shared.host.clock.now(), self.settings.election_timeout);
        let contact = self.members.contacts.entry(from).or_insert(Contact { since: now, last: now, is_gone: false });
        if now > contact.last + patience {
            contact.since = now;
        }
        (contact.last, contact.is_gone) = (now, false);
    }

    /// Whether this is a campaign that must not be heard yet: a member that has lost its disk may have voted in the same term.
    pub(super) fn withholds_vote(&self, body: &Body) -> bool {
        matches!(body, Body::PreVote { .. } | Body::Vote { .. }) && self.shared.host.clock.now() < self.members.votes_from
    }

    /// Who has acknowledged entries to this leader. What others have acknowledged to earlier ones does not matter any more: this one's first
    /// entry is committed without them, and all before it.
    pub(super) fn have_begun(&self) -> Result<Vec<MemberId>, Error> {
        if !self.core.is_leader() {
            return Err(Error::NotLeader);
        }
        Ok(self.core.matched().filter(|(_, matched)| matched.0 > 0).map(|(member, _)| member).collect())
    }

    /// A member that is alone was there before all others, and knows them. Whoever else speaks to it as a member of the same cluster knows what this
    /// one does not: it has begun a second time, because nobody could tell it that it had begun once.
    pub(super) fn check_that_it_is_known(&self, from: MemberId) -> Result<(), Fault> {
        if !self.is_alone() {
            return Ok(());
        }
        let members = self.shared.state.members();
        if members.get(from).is_some() || members.is_removed(from) {
            return Ok(());
        }
        let own = self.core.id();
        Err(Fault::new(format!(
            "{from} is a member of this cluster, and not known here: this member has lost its disk, or was given an older copy, and goes on \
             alone. Ask the others: remove {own} there (etcdctl member remove), add it again, and start it with an empty data directory and \
             --initial-cluster-state=existing. If it is they who are given up, as by --force-new-cluster, stop them first"
        )))
    }

    /// The process of another member has ended: the office cannot go there, and stays here.
    pub(super) fn lost_sight_of(&mut self, member: MemberId) -> Result<(), Fault> {
        self.members.contacts.entry(member).and_modify(|contact| contact.is_gone = true);
        if let Some((.., reply)) = self.members.transfer.take_if(|(to, ..)| *to == member) {
            send(Some(reply), Err(Error::TransferTimeout));
            self.core.step(Event::Transfer(self.core.id()))?;
        }
        if self.core.leader() == Some(member) { self.core.step(Event::NoLeader) } else { Ok(()) }
    }

    /// Whether another member has been heard for so long, and still is.
    pub(super) fn hears(&self, member: MemberId, long: Duration) -> bool {
        let now = self.shared.host.clock.now();
        let contact = self.members.contacts.get(&member);
        contact
            .filter(|contact| !contact.is_gone)
            .is_some_and(|contact| now <= contact.last + self.settings.election_timeout && contact.since + long <= now)
    }

    /// Voters other than this one that are there: this member, and those that it hears.
    pub(super) fn voters_here_without(&self, member: MemberId) -> usize {
        self.core.conf().voters.iter().filter(|voter| **voter != member && self.is_here(**voter)).count()
    }

    /// Whether most voters are there, by the clock.
    pub(super) fn most_are_here(&self) -> bool {
        let voters = &self.core.conf().voters;
        2 * voters.iter().filter(|voter| self.is_here(**voter)).count() > voters.len()
    }

    fn is_here(&self, voter: MemberId) -> bool {
        voter == self.core.id() || self.hears(voter, Duration::ZERO)
    }

    /// Proposes a change of the membership, if it makes sense.
    pub(super) fn change(&mut self, change: Change, at: Duration, reply: Reply<Response>) -> Result<(), Fault> {
        if let Err(error) = self.check_change(&change) {
            if error == Error::Unhealthy && self.led_for() < self.settings.election_timeout {
                // A new leader has not heard all others yet.
                self.members.changes.push((at, change, reply));
            } else {
                send(Some(reply), Err(error));
            }
            return Ok(());
        }
        if change == Change::Remove(self.core.id()) && self.core.conf().voters.len() > 1 {
            // By the next leader: whoever removes itself may be the only one that knows of it, and leave the other voter of two waiting for its
            // vote for ever.
            self.members.changes.push((at, change, reply));
            let is_under_way = self.members.transfer.is_some();
            return if is_under_way { Ok(()) } else { self.hand_over(None, oneshot::channel().0) };
        }
        match self.propose_change(change.encode(), at, reply) {
            Ok(()) => {}
            Err((ProposeError::ConfChangePending, reply)) => self.members.changes.push((at, change, reply)),
            Err((error, reply)) => send(Some(reply), Err(refusal(error))),
        }
        Ok(())
    }

    /// Those that waited for another change. One that has waited too long is given up: it has not happened.
    pub(super) fn change_again(&mut self, now: Duration) -> Result<(), Fault> {
        for (at, change, reply) in std::mem::take(&mut self.members.changes) {
            if at + self.settings.request_timeout <= now {
                send(Some(reply), Err(Error::Timeout));
            } else {
                self.change(change, at, reply)?;
            }
        }
        Ok(())
    }

    /// In etcd's order: what strict checks forbid first, then what makes no sense.
    fn check_change(&self, change: &Change) -> Result<(), Error> {
        if !self.core.is_leader() {
            return Err(Error::NotLeader);
        }
        let members = self.shared.state.members();
        if let Change::Promote(learner) = change
            && members.get(*learner).is_some_and(|member| member.learner)
            && !self.has_caught_up(*learner)
        {
            return Err(Error::LearnerNotReady);
        }
        if self.settings.strict_reconfig_check {
            members.check_quorum_started(change)?;
            let others = members.voters().map(|member| member.id).filter(|id| *id != self.core.id());
            let long = HEALTHY_AFTER.min(self.led_for().saturating_sub(self.settings.election_timeout));
            let silent = others.filter(|id| !self.hears(*id, long)).count();
            let voters = members.voters().count();
            let healthy = match change {
                // The new one counts, and may never come.
                Change::Add(_) => voters == 1 || voters - silent > voters.div_ceil(2),
                // One that is down is no part of what the cluster lives on, if there is enough without it: it may just have come back, for a word
                // that makes others stand still.
                Change::Remove(id) if *id != self.core.id() && !self.hears(*id, Duration::ZERO) => {
                    let left = voters - usize::from(self.core.conf().is_voter(*id));
                    2 * self.voters_here_without(*id) > left
                }
                Change::Remove(id) if members.get(*id).is_some_and(|member| !member.learner) => {
                    voters - silent > voters.div_ceil(2)
                }
                Change::Remove(_) | Change::Promote(_) => true,
            };
            if !healthy {
                return Err(Error::Unhealthy);
            }
        }
        members.check(change)?;
        let learners = members.list().iter().filter(|member| member.learner).count();
        match change {
            Change::Add(member) if member.learner && learners >= self.settings.max_learners => Err(Error::TooManyLearners),
            _ => Ok(()),
        }
    }

    /// How long the leader of now has led, as far as this member has seen it. Only leaders hear all others.
    pub(super) fn led_for(&self) -> Duration {
        self.led_since.map_or(Duration::ZERO, |since| self.shared.host.clock.now().saturating_sub(since))
    }

    /// Whether a learner has nine tenths of the log, as etcd asks for; and is there, and needs no copy of the state: from then on nothing may be
    /// committed without it.
    fn has_caught_up(&self, learner: MemberId) -> bool {
        let matched = self.core.matched().find(|(member, _)| *member == learner);
        let has_most = |matched: Index| matched.0 * 10 >= self.core.committed().0 * 9 && matched >= self.core.base().index;
        matched.is_some_and(|(_, matched)| has_most(matched)) && self.hears(learner, Duration::ZERO)
    }

    /// Begins to hand the leader's office to a voter; to the one that has most of the log, if none is named, and that can be asked for something.
    pub(super) fn hand_over(&mut self, to: Option<MemberId>, reply: Reply<()>) -> Result<(), Fault> {
        let conf = self.core.conf();
        let nearest = || {
            let others = self.core.matched().filter(|(member, _)| conf.is_voter(*member) && self.hears(*member, Duration::ZERO));
            others.max_by_key(|(member, matched)| (self.peers.reaches(*member), *matched)).map(|(member, _)| member)
        };
        let answer = match to.or_else(nearest) {
            _ if !self.core.is_leader() => Err(Error::NotLeader),
            Some(to) if to == self.core.id() => Ok(()),
            Some(to) if conf.is_voter(to) => {
                log::info!("handing the leader's office to {to}");
                let until = self.shared.host.clock.now() + self.settings.election_timeout;
                if let Some((.., earlier)) = self.members.transfer.replace((to, until, reply)) {
                    send(Some(earlier), Err(Error::TransferTimeout));
                }
                return self.core.step(Event::Transfer(to));
            }
            _ => Err(Error::BadLeaderTransferee),
        };
        send(Some(reply), answer);
        Ok(())
    }

    /// Looks whether the office has arrived, or will not.
    pub(super) fn look_after_transfer(&mut self, now: Duration) {
        let leader = self.core.leader();
        if let Some((to, until, reply)) = self.members.transfer.take_if(|(to, until, _)| leader == Some(*to) || now >= *until) {
            log::info!(
                "{}",
                if leader == Some(to) { "the office is handed on" } else { "the office could not be handed on in time" }
            );
            send(Some(reply), if leader == Some(to) && now < until { Ok(()) } else { Err(Error::TransferTimeout) });
        }
    }

    /// Tells the cluster this member's name and client URLs, and a new cluster its version, until all of it is known. Then this member is
    /// ready.
    pub(super) fn tell_of_itself(&mut self, now: Duration) {
        if self.members.is_known || self.core.leader().is_none() {
            return;
        }
        let id = self.core.id();
        let members = self.shared.state.members();
        let own = members.get(id);
        let is_told = own.is_some_and(|own| own.name == self.settings.name && own.client_urls == self.settings.client_urls);
        let (is_member, is_versioned) = (own.is_some(), members.cluster_version().is_some());
        drop(members);
        if is_told && is_versioned {
            // Whoever waits for a leader waits for its first entry too.
            let leads = !self.core.is_leader() || self.promoted == Some(self.core.term());
            if leads && !self.shared.is_compared.load(Ordering::Relaxed) {
                self.members.is_known = true;
                self.ready.take().into_iter().for_each(|ready| ready());
            }
            return;
        }
        if !is_member || self.members.told_at.is_some_and(|told| now < told + self.settings.request_timeout) {
            return;
        }
        self.members.told_at = Some(now);
        if !is_told {
            let attributes =
                MemberAttributes { name: self.settings.name.clone(), client_urls: self.settings.client_urls.clone() };
            let request = MemberAttrSetRequest { member_id: id.0, member_attributes: Some(attributes) };
            self.shared.propose_own(Command::MemberAttributes(request));
        }
        if !is_versioned && self.core.is_leader() {
            self.shared.propose_own(Command::ClusterVersion(ClusterVersionSetRequest { ver: CLUSTER_VERSION.to_owned() }));
        }
    }

    /// This member is none any more. It stays for a moment; for longer if perhaps none of the others knows yet.
    pub(super) fn is_removed(&mut self, others_know: bool) {
        if self.members.ends_at.is_none() {
            log::error!("the member has been permanently removed from the cluster");
            self.shared.is_removed.store(true, Ordering::Relaxed);
        }
        let farewell = if others_know { FAREWELL } else { self.settings.election_timeout * FAREWELL_ELECTIONS };
        let end = self.shared.host.clock.now() + farewell;
        self.members.ends_at = Some(self.members.ends_at.map_or(end, |before| before.min(end)));
    }

    /// Whether a removed member has stayed long enough.
    pub(super) fn has_left(&self, now: Duration) -> bool {
        let left = self.members.ends_at.is_some_and(|at| now >= at);
        if left {
            log::error!("{}", self.shared.removal());
        }
        left
    }

    /// Why a request that came at `at` has had no answer in time.
    pub(super) fn timeout(&self) -> impl Fn(Duration) -> Error + use<> {
        let (led_since, leader, own) = (self.led_since, self.core.leader(), self.core.id());
        let is_heard = leader.is_none_or(|leader| leader == own || self.hears(leader, Duration::ZERO));
        move |at| match leader {
            Some(_) if led_since.is_some_and(|since| at < since) => Error::TimeoutLeaderFailed,
            Some(_) if !is_heard => Error::TimeoutConnectionLost,
            _ => Error::Timeout,
        }
    }
}
