//! Early elections, for a caller that detects a dead leader sooner than the election timeout.
//!
//! The election timeout must outlast two slow syncs, the candidate's and a voter's. A PreVote needs
//! no sync and disturbs nobody (thesis §9.6), so it can be repeated at a much shorter interval. The
//! vote that follows keeps the full election timeout.
//!
//! Safety does not depend on anything here: it only changes when messages are sent, and which
//! PreVotes are ignored. If an early election fails, the election timer starts an ordinary one.

use super::core::{Core, Role};
use super::message::Body;
use super::timer::Failover;
use super::types::{LogId, MemberId, Term};

/// How many calls of [`Core::hasten_election`] a member skips after it has granted a PreVote. The
/// pause must outlast a round trip.
const YIELD_STEPS: u32 = 5;

impl Core {
    /// Makes a follower forget its leader, so that it grants votes. A wrong suspicion is harmless
    /// unless a majority shares it.
    pub fn suspect_leader(&mut self) {
        if let Role::Follower { leader: Some(_) } = self.role {
            self.failover.is_suspected = true;
            self.set_role(Role::Follower { leader: None });
        }
    }

    /// Undoes [`Core::suspect_leader`], unless the term has changed or the election timer has expired.
    /// It does not reset that timer: only the leader's Raft messages do.
    pub fn trust_leader(&mut self) {
        if self.failover.is_suspected && self.failover.last.term == self.term {
            self.failover = Failover { last: self.failover.last, ..Failover::default() };
            self.set_role(Role::Follower { leader: self.failover.last.leader });
        }
    }

    /// Applies the early election's tie-break from now on, although this member sends nothing before [`Core::hasten_election`].
    /// Two members that meet again may each have a PreVote waiting for the other.
    pub(crate) fn expect_rivals(&mut self) {
        self.failover.is_active = true;
    }

    /// Advances an early election; does nothing while a leader is known. Call it at a short interval.
    /// It starts a PreVote, or repeats the requests that have no response, since a voter ignores them
    /// until it suspects the leader too.
    pub fn hasten_election(&mut self) {
        if self.leader().is_some() || !self.may_campaign() {
            return;
        }
        self.failover.is_active = true;
        if self.failover.yield_steps > 0 && !matches!(self.role, Role::Candidate { .. }) {
            self.failover.yield_steps -= 1;
            return;
        }
        let (Role::PreCandidate { votes } | Role::Candidate { votes, .. }) = &self.role else {
            // The candidate that has this member's vote may be waiting for a slow disk.
            let awaits_candidate = self.failover.last.term < self.term && self.vote.is_some_and(|vote| vote != self.config.id);
            if !awaits_candidate {
                self.pre_campaign();
            }
            return;
        };
        let mut silent = self.other_voters();
        silent.retain(|&voter| !votes.has_responded(voter));
        if matches!(self.role, Role::PreCandidate { .. }) {
            for voter in silent {
                self.request_prevote(voter);
            }
        } else if self.is_split(&silent) {
            self.pre_campaign();
        } else if self.term_is_durable() {
            let last = self.log.last();
            let commit = self.log.safe_commit_id();
            // A voter that still follows the former leader ignores any other request of a transfer's target.
            let forced = matches!(self.role, Role::Candidate { forced: true, .. });
            for voter in silent {
                self.send_then(voter, Body::Vote { last, forced, commit });
            }
        }
    }

    /// Whether a candidate could only win with the vote of the lost leader, after all others responded.
    /// With two voters there are no others, and that vote is worth waiting for.
    fn is_split(&self, silent: &[MemberId]) -> bool {
        self.conf.voters.len() > 2 && silent.iter().all(|&voter| Some(voter) == self.failover.last.leader)
    }

    /// Breaks the tie between two pre-candidates with equal logs, which would otherwise split the
    /// vote. Returns true if this member has the lower id; it then repeats its own request instead of
    /// responding.
    pub(super) fn overrules_prevote(&mut self, from: MemberId, term: Term, last: LogId) -> bool {
        let is_rival = matches!(self.role, Role::PreCandidate { .. }) && term.0 == self.term.0 + 1 && last == self.log.last();
        let overrules = self.failover.is_active && is_rival && self.config.id < from;
        if overrules {
            self.request_prevote(from);
        }
        overrules
    }

    /// Gives way to the candidate to which this member has granted a PreVote or a vote.
    pub(super) fn yield_to_candidate(&mut self) {
        self.failover.yield_steps = YIELD_STEPS;
        if self.failover.is_active && matches!(self.role, Role::PreCandidate { .. }) {
            self.set_role(Role::Follower { leader: None });
        }
    }
}
