//! Validates membership changes on the leader, and queues those that cannot be proposed yet.

use std::time::Duration;

use super::contacts::Contacts;
use super::settings::Settings;
use crate::error::Error;
use crate::raft::{Core, Index, MemberId};
use crate::server::message::Responder;
use crate::server::state::ReplicatedState;
use crate::server::state::apply::Response;
use crate::server::state::membership::{Change, Membership};

/// How long a member must have been active to count as healthy under `--strict-reconfig-check` (etcd's
/// value). A new leader requires only as long as it could have observed.
const HEALTHY_AFTER: Duration = Duration::from_secs(5);

pub(super) struct Reconfig {
    strict: bool,
    max_learners: usize,
    election_timeout: Duration,
    /// Changes to retry on the next tick, with their start times.
    deferred: Vec<(Duration, Change, Responder<Response>)>,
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

    pub fn defer(&mut self, at: Duration, change: Change, responder: Responder<Response>) {
        self.deferred.push((at, change, responder));
    }

    pub fn take_deferred(&mut self) -> Vec<(Duration, Change, Responder<Response>)> {
        std::mem::take(&mut self.deferred)
    }

    /// Checks a change in etcd's order: the strict health checks first, then its validity.
    pub fn check(
        &self,
        change: &Change,
        state: &ReplicatedState,
        core: &Core,
        contacts: &Contacts,
        leader_age: Duration,
    ) -> Result<(), Error> {
        if !core.is_leader() {
            return Err(Error::NotLeader);
        }
        let members = state.members();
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
        }
        members.check(change)?;
        let learners = members.list().iter().filter(|member| member.learner).count();
        match change {
            Change::Add(member) if member.learner && learners >= self.max_learners => Err(Error::TooManyLearners),
            _ => Ok(()),
        }
    }
}

/// Whether the voters that have been active for `period` still form a quorum after `change`.
fn keeps_healthy_quorum(change: &Change, members: &Membership, core: &Core, contacts: &Contacts, period: Duration) -> bool {
    let others = members.voters().map(|member| member.id).filter(|id| *id != core.id());
    let inactive = others.filter(|id| !contacts.is_active_for(*id, period)).count();
    let voters = members.voters().count();
    match change {
        // The new member counts towards the quorum and may never start.
        Change::Add(_) => voters == 1 || voters - inactive > voters.div_ceil(2),
        // An inactive member may be removed if the rest have a quorum without it. It may have just come
        // back, in which case the cluster could still depend on it.
        Change::Remove(id) if *id != core.id() && !contacts.is_active(*id) => {
            let remaining = voters - usize::from(core.conf().is_voter(*id));
            2 * contacts.active_voters_without(core, *id) > remaining
        }
        Change::Remove(id) if members.get(*id).is_some_and(|member| !member.learner) => voters - inactive > voters.div_ceil(2),
        Change::Remove(_) | Change::Promote(_) => true,
    }
}

/// Whether a learner has 90% of the log, as etcd requires. It must also be active and need no
/// snapshot, because after its promotion commits may depend on it.
fn has_caught_up(learner: MemberId, core: &Core, contacts: &Contacts) -> bool {
    let matched = core.matched().find(|(member, _)| *member == learner);
    let is_close = |matched: Index| matched.0 * 10 >= core.committed().0 * 9 && matched >= core.base().index;
    matched.is_some_and(|(_, matched)| is_close(matched)) && contacts.is_active(learner)
}
