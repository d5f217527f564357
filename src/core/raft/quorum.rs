//! Majority quorums. Only voters count, never learners.

use super::types::MemberId;

/// How many of `voters` make a majority.
pub(super) fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

/// The highest value that a majority of `voters` has reached. Quadratic to avoid an allocation;
/// clusters have few voters.
pub(super) fn reached<T: Copy + Ord + Default>(
    voters: &[MemberId],
    value: impl Fn(MemberId) -> T,
) -> T {
    let needed = majority(voters.len());
    let by_majority =
        |candidate: T| voters.iter().filter(|&&voter| value(voter) >= candidate).count() >= needed;
    voters
        .iter()
        .map(|&voter| value(voter))
        .filter(|&candidate| by_majority(candidate))
        .max()
        .unwrap_or_default()
}

/// The votes received in one election.
#[derive(Debug, Default)]
pub(super) struct Votes {
    cast: Vec<(MemberId, bool)>,
}

/// The result of an election so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// A majority granted its vote.
    Won,
    /// A majority can no longer be reached.
    Lost,
    /// Still undecided.
    Pending,
}

impl Votes {
    /// Records a vote. Only a member's first vote counts.
    pub(super) fn cast(&mut self, voter: MemberId, granted: bool) {
        if !self.has_responded(voter) {
            self.cast.push((voter, granted));
        }
    }

    pub(super) fn has_responded(&self, voter: MemberId) -> bool {
        self.cast.iter().any(|&(member, _)| member == voter)
    }

    pub(super) fn outcome(&self, voters: &[MemberId]) -> Outcome {
        let count = |granted| {
            self.cast.iter().filter(|&&(m, vote)| vote == granted && voters.contains(&m)).count()
        };
        let needed = majority(voters.len());
        if count(true) >= needed {
            Outcome::Won
        } else if voters.len() - count(false) < needed {
            Outcome::Lost
        } else {
            Outcome::Pending
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(ids: &[u64]) -> Vec<MemberId> {
        ids.iter().copied().map(MemberId).collect()
    }

    #[test]
    fn majority_value_for_any_cluster_size() {
        let reached_by = |values: &[u64]| {
            reached(&members(&(0..values.len() as u64).collect::<Vec<_>>()), |m| {
                values[m.0 as usize]
            })
        };
        assert_eq!(reached_by(&[7]), 7);
        assert_eq!(reached_by(&[7, 3]), 3);
        assert_eq!(reached_by(&[7, 3, 5]), 5);
        assert_eq!(reached_by(&[7, 3, 5, 1]), 3);
        assert_eq!(reached_by(&[1, 9, 9, 9, 1]), 9);
        assert_eq!(reached_by(&[]), 0);
    }

    #[test]
    fn only_voters_decide_an_election() {
        let voters = members(&[1, 2, 3]);
        let mut votes = Votes::default();
        votes.cast(MemberId(1), true);
        votes.cast(MemberId(4), true);
        votes.cast(MemberId(1), true);
        assert_eq!(votes.outcome(&voters), Outcome::Pending);
        votes.cast(MemberId(2), false);
        assert_eq!(votes.outcome(&voters), Outcome::Pending);
        votes.cast(MemberId(2), true);
        assert_eq!(votes.outcome(&voters), Outcome::Pending, "only the first vote counts");
        votes.cast(MemberId(3), false);
        assert_eq!(votes.outcome(&voters), Outcome::Lost);
        assert_eq!(votes.outcome(&members(&[1])), Outcome::Won);
    }
}
