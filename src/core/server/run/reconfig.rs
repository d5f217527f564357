//! Validates membership changes, and queues those that cannot be proposed yet.
//!
//! `--strict-reconfig-check` has two parts. As in etcd, the member that receives the request must
//! have been connected to enough voters for five seconds. The leader also requires that those
//! voters respond to it.
//!
//! Changes go through the leader one at a time, under etcd's rules. With that flag, the leader also
//! refuses to remove a working voter if too many of the remaining ones are full, hung or 5 s behind
//! for a quorum to store a write.

use std::time::Duration;

use super::contacts::Contacts;
use super::settings::Settings;
use crate::error::Error;
use crate::raft::{Core, Index, MemberId};
use crate::server::io::PeerIo;
use crate::server::message::Responder;
use crate::server::shared::Shared;
use crate::server::state::apply::Applied;
use crate::server::state::membership::{Change, Membership};

/// How long a member must have been connected and active to count as healthy (etcd's value). A new
/// leader requires only as much activity as it could have observed.
const HEALTHY_AFTER: Duration = Duration::from_secs(5);
/// How long a change may wait for connections to reach [`HEALTHY_AFTER`]. Scripts count from a new
/// member's ready line, and its connections to the other followers may come up just after that.
const MAX_HEALTH_WAIT: Duration = Duration::from_secs(1);

pub(super) struct Reconfig {
    strict: bool,
    max_learners: usize,
    election_timeout: Duration,
    /// Changes to retry on the next tick, with their start times.
    deferred: Vec<(Duration, Change, Responder<Applied>)>,
}

impl Reconfig {
    pub fn new(settings: &Settings) -> Reconfig {
        Reconfig {
            strict: settings.strict_reconfig_check,
            max_learners: settings.max_learners,
            election_timeout: settings.election_timeout,
            deferred: Vec::new(),
        }
    }

    pub fn defer(&mut self, at: Duration, change: Change, responder: Responder<Applied>) {
        self.deferred.push((at, change, responder));
    }

    pub fn take_deferred(&mut self) -> Vec<(Duration, Change, Responder<Applied>)> {
        std::mem::take(&mut self.deferred)
    }

    /// Checks, on any member, that the voters connected for [`HEALTHY_AFTER`] form a quorum after
    /// `change`. Connections count as if they had lasted for `wait` longer.
    pub fn check_connections(
        &self,
        change: &Change,
        shared: &Shared,
        peers: &dyn PeerIo,
        wait: Duration,
    ) -> Result<(), Error> {
        let own = shared.member_id();
        let members = shared.state.members();
        let is_stable = |id| {
            id == own || peers.connected_for(id).is_some_and(|age| age + wait >= HEALTHY_AFTER)
        };
        let stable = members.voters().filter(|voter| is_stable(voter.id)).count();
        let voters = members.voters().count();
        let needs_spare_voter = match change {
            Change::Add(_) => voters > 1,
            // The quorum does not depend on a learner or on a disconnected member.
            Change::Remove(id) => {
                members.voters().any(|voter| voter.id == *id)
                    && (*id == own || peers.can_reach(*id))
            }
            Change::Promote(_) => false,
        };
        if !self.strict || !needs_spare_voter || stable > voters.div_ceil(2) {
            return Ok(());
        }
        // etcd reports members that have never started first.
        members.check_quorum_started(change).and(Err(Error::Unhealthy))
    }

    /// Whether a change that has waited for `waited` will pass [`Reconfig::check_connections`]
    /// soon, if the connections last.
    pub fn is_nearly_healthy(
        &self,
        change: &Change,
        shared: &Shared,
        peers: &dyn PeerIo,
        waited: Duration,
    ) -> bool {
        self.check_connections(change, shared, peers, MAX_HEALTH_WAIT.saturating_sub(waited))
            .is_ok()
    }

    /// Checks a change on the leader, in etcd's order: the strict health checks first, then its
    /// validity.
    pub fn check(
        &self,
        change: &Change,
        shared: &Shared,
        core: &Core,
        contacts: &Contacts,
        leader_age: Duration,
    ) -> Result<(), Error> {
        if !core.is_leader() {
            return Err(Error::NotLeader);
        }
        let members = shared.state.members();
        if let Change::Promote(learner) = change
            && members.get(*learner).is_some_and(|member| member.learner)
            && !has_caught_up(*learner, core, contacts)
        {
            return Err(Error::LearnerNotReady);
        }
        if self.strict {
            members.check_quorum_started(change)?;
            let period = HEALTHY_AFTER.min(leader_age.saturating_sub(self.election_timeout));
            if !keeps_healthy_quorum(change, &members, core, contacts, period) {
                return Err(Error::Unhealthy);
            }
            if let Change::Remove(id) = change
                && is_needed_for_writes(*id, shared, core, contacts)
            {
                log::warn!(member:% = id; "refusing to remove a member: too many of the others are full, hung or behind");
                return Err(Error::Unhealthy);
            }
        }
        members.check(change)?;
        let learners = members.list().iter().filter(|member| member.learner).count();
        match change {
            Change::Add(member) if member.learner && learners >= self.max_learners => {
                Err(Error::TooManyLearners)
            }
            _ => Ok(()),
        }
    }
}

/// Whether the voters that have been active for `period` still form a quorum after `change`.
fn keeps_healthy_quorum(
    change: &Change,
    members: &Membership,
    core: &Core,
    contacts: &Contacts,
    period: Duration,
) -> bool {
    let others = members.voters().map(|member| member.id).filter(|id| *id != core.id());
    let inactive = others.filter(|id| !contacts.is_active_for(*id, period)).count();
    let voters = members.voters().count();
    match change {
        // The new member counts towards the quorum and may never start.
        Change::Add(_) => voters == 1 || voters - inactive > voters.div_ceil(2),
        // An inactive member may be removed if the rest have a quorum without it. It may have just
        // come back, in which case the cluster could still depend on it.
        Change::Remove(id) if *id != core.id() && !contacts.is_active(*id) => {
            let remaining = voters - usize::from(core.conf().is_voter(*id));
            2 * contacts.active_voters_without(core, *id) > remaining
        }
        Change::Remove(id) if members.get(*id).is_some_and(|member| !member.learner) => {
            voters - inactive > voters.div_ceil(2)
        }
        Change::Remove(_) | Change::Promote(_) => true,
    }
}

/// Whether no quorum could store a write after the removal of `member`. Removing one that stores
/// nothing does no harm.
fn is_needed_for_writes(
    member: MemberId,
    shared: &Shared,
    core: &Core,
    contacts: &Contacts,
) -> bool {
    let can_store = |id: MemberId| {
        if id == core.id() {
            return !shared.admission.was_disk_full() && shared.wal_progress.stall().is_none();
        }
        let report = shared.health.members.contact(id, shared.host.clock.now());
        contacts.is_active(id)
            && !report.is_disk_full
            && !report.is_disk_stalled
            && report.lag_time < HEALTHY_AFTER
    };
    let remaining = || core.conf().voters.iter().filter(|voter| **voter != member);
    core.conf().is_voter(member)
        && can_store(member)
        && 2 * remaining().filter(|voter| can_store(**voter)).count() <= remaining().count()
}

/// Whether a learner has 90% of the log, as etcd requires. It must also be active and need no
/// snapshot, because after its promotion commits may depend on it.
fn has_caught_up(learner: MemberId, core: &Core, contacts: &Contacts) -> bool {
    let matched = core.matched().find(|(member, _)| *member == learner);
    let is_close =
        |matched: Index| matched.0 * 10 >= core.committed().0 * 9 && matched >= core.base().index;
    matched.is_some_and(|(_, matched)| is_close(matched)) && contacts.is_active(learner)
}
