//! Validation of configurations and of changes between them.
//!
//! # Safety
//!
//! A configuration takes effect when it is applied, as in etcd, and differs from its predecessor by
//! at most one voter. A leader accepts no change until it has applied both the previous change and
//! the first entry of its term (the 2015 correction to the thesis).
//!
//! Two members therefore never campaign with configurations that are two changes apart. A member
//! that holds the second change knows durably that the first is committed: an append carries the
//! leader's commit index, that index is persisted with the entries, and for a change it is
//! persisted before the change is applied or reported. A member that knows a change to be committed
//! does not campaign until it has applied it. Scripts: `conf_change`, `pending_conf`,
//! `two_changes`, `removed_leader`.

use crate::error::Fault;

use super::types::{ConfState, MemberId};

impl ConfState {
    /// Whether `member` is a voter or a learner.
    pub fn contains(&self, member: MemberId) -> bool {
        self.is_voter(member) || self.learners.binary_search(&member).is_ok()
    }

    /// Whether `member` is a voter.
    pub fn is_voter(&self, member: MemberId) -> bool {
        self.voters.binary_search(&member).is_ok()
    }

    /// Whether `member` is the only voter and there are no learners, so that no other member has
    /// its log.
    pub(crate) fn is_single_member(&self, member: MemberId) -> bool {
        self.voters == [member] && self.learners.is_empty()
    }

    /// All members, voters first.
    pub fn members(&self) -> impl Iterator<Item = MemberId> + '_ {
        self.voters.iter().chain(&self.learners).copied()
    }

    /// Checks that both lists are sorted, that no id is 0 or repeated, and that there are no
    /// learners without a voter. The empty configuration is valid: a member that is waiting to join
    /// has it.
    pub(super) fn check(&self) -> Result<(), Fault> {
        let ascending = |ids: &[MemberId]| ids.array_windows().all(|[a, b]| a < b);
        let valid = ascending(&self.voters)
            && ascending(&self.learners)
            && self.members().all(|member| member.0 != 0)
            && !self.learners.iter().any(|&learner| self.is_voter(learner))
            && (self.learners.is_empty() || !self.voters.is_empty());
        if valid {
            Ok(())
        } else {
            Err(Fault::new(format!("raft: the configuration {self:?} is invalid")))
        }
    }

    /// Checks that `next` adds or removes at most one voter and keeps at least one. Any majority of
    /// the old configuration then overlaps any majority of the new one, so the two cannot elect
    /// separate leaders in one term (thesis §4.1). The first configuration may have any number of
    /// voters.
    pub(super) fn check_step_to(&self, next: &ConfState) -> Result<(), Fault> {
        next.check()?;
        let added = next.voters.iter().filter(|&&member| !self.is_voter(member)).count();
        let removed = self.voters.iter().filter(|&&member| !next.is_voter(member)).count();
        if next.voters.is_empty() || (!self.voters.is_empty() && added + removed > 1) {
            return Err(Fault::new(format!(
                "raft: a configuration cannot go from {self:?} to {next:?} in one step"
            )));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn conf(voters: &[u64], learners: &[u64]) -> ConfState {
        let members = |ids: &[u64]| ids.iter().copied().map(MemberId).collect();
        ConfState { voters: members(voters), learners: members(learners) }
    }

    #[test]
    fn invalid_configurations_are_rejected() {
        assert!(conf(&[1, 2], &[3]).check().is_ok());
        assert!(conf(&[], &[]).check().is_ok());
        for invalid in [
            conf(&[2, 1], &[]),
            conf(&[1, 1], &[]),
            conf(&[0], &[]),
            conf(&[1], &[1]),
            conf(&[], &[1]),
        ] {
            assert!(invalid.check().is_err(), "{invalid:?}");
        }
    }

    #[test]
    fn change_affects_at_most_one_voter() {
        let from = conf(&[1, 2, 3], &[4]);
        for next in [conf(&[1, 2, 3, 4], &[]), conf(&[1, 2], &[3, 4]), conf(&[1, 2, 3], &[5, 6])] {
            assert!(from.check_step_to(&next).is_ok(), "{next:?}");
        }
        for next in [conf(&[1, 2, 5], &[]), conf(&[1], &[]), conf(&[], &[])] {
            assert!(from.check_step_to(&next).is_err(), "{next:?}");
        }
    }
}
