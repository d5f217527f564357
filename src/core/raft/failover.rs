//! Early elections, for a caller that detects a dead leader sooner than the election timeout.
//!
//! The election timeout must outlast two slow syncs, the candidate's and a voter's. A PreVote needs
//! no sync and disturbs nobody (thesis §9.6), so it can be repeated at a much shorter interval. The
//! vote that follows keeps the full election timeout.
//!
//! Safety does not depend on anything here: it only changes when a member campaigns. Every PreVote
//! gets the response that it would get without an early election, and the election timer keeps
//! running. If an early election fails, that timer starts an ordinary one.
//!
//! # Rules
//!
//! The caller calls `suspect_leader`, and then `hasten_election` at a short interval. That repeats
//! only what needs no sync: the PreVote, and vote requests that have no response.
//!
//! - A pre-candidate that grants a rival's PreVote gives its own up, so the vote is rarely split.
//!   If their requests have crossed and their logs are equal, the one with the lower id goes on. It
//!   still grants the rival's request, because the rival may be the only one that can win.
//! - A PreVote that the election timer has started is not given up, unless a voter has connected
//!   since.
//! - A member that has granted a PreVote pauses for five steps. One that has granted its vote waits
//!   for the whole election timeout.
//! - A candidate starts again once every voter but the lost leader has responded.
//! - A follower forgets a leader that sends it a PreVote for a later term, because that leader has
//!   stepped down. A returning member may first receive heartbeats that have waited in the
//!   transport's queue (`docs/internals/formats.md`).
//!
//! Scripts: `early_election`, `early_election_split`, `early_election_rival`,
//! `early_election_timer`, `check_quorum`.

use super::core::{Core, Role};
use super::message::Body;
use super::timer::Failover;
use super::types::{LogId, MemberId};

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

    /// Undoes [`Core::suspect_leader`], unless the term has changed or the election timer has
    /// expired. It does not reset that timer: only the leader's Raft messages do.
    pub fn trust_leader(&mut self) {
        if self.failover.is_suspected && self.failover.last.term == self.term {
            self.failover = Failover { last: self.failover.last, ..Failover::default() };
            self.set_role(Role::Follower { leader: self.failover.last.leader });
        }
    }

    /// Applies the early election's tie-break to a PreVote that the election timer has started.
    /// Two members that meet again may each have a PreVote waiting for the other.
    pub(crate) fn expect_rivals(&mut self) {
        self.failover.gives_way = true;
    }

    /// Advances an early election; does nothing while a leader is known. Call it at a short
    /// interval. It starts a PreVote, or repeats the requests that have no response, since a voter
    /// ignores them until it suspects the leader too.
    pub fn hasten_election(&mut self) {
        if self.leader().is_some() || !self.may_campaign() {
            return;
        }
        if self.failover.yield_steps > 0 && !matches!(self.role, Role::Candidate { .. }) {
            self.failover.yield_steps -= 1;
            return;
        }
        let (Role::PreCandidate { votes } | Role::Candidate { votes, .. }) = &self.role else {
            // The candidate that has this member's vote may be waiting for a slow disk.
            let awaits_candidate = self.failover.last.term < self.term
                && self.vote.is_some_and(|vote| vote != self.config.id);
            if !awaits_candidate {
                self.pre_campaign_early();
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
            self.pre_campaign_early();
        } else if self.term_is_durable() {
            let last = self.log.last();
            let commit = self.log.safe_commit_id();
            // A voter that still follows the former leader ignores any other request of a
            // transfer's target.
            let forced = matches!(self.role, Role::Candidate { forced: true, .. });
            for voter in silent {
                self.send_then(voter, Body::Vote { last, forced, commit });
            }
        }
    }

    fn pre_campaign_early(&mut self) {
        self.failover.gives_way = true;
        self.pre_campaign();
    }

    /// Whether a candidate could only win with the vote of the lost leader, after all others
    /// responded. With two voters there are no others, and that vote is worth waiting for.
    fn is_split(&self, silent: &[MemberId]) -> bool {
        self.conf.voters.len() > 2
            && silent.iter().all(|&voter| Some(voter) == self.failover.last.leader)
    }

    /// Breaks the tie between two pre-candidates with equal logs whose requests have crossed. Each
    /// grants the other's, so the vote would be split if both went on. Returns true if this member
    /// goes on, because it has the lower id.
    ///
    /// The rival receives this member's request before the grant, and gives way. If it has lost or
    /// ignored that request, it campaigns instead.
    pub(super) fn outranks(&self, rival: MemberId, last: LogId) -> bool {
        let Role::PreCandidate { votes } = &self.role else { return false };
        self.config.id < rival && last == self.log.last() && !votes.has_responded(rival)
    }

    /// Gives way to the candidate to which this member has granted a PreVote or a vote.
    pub(super) fn yield_to_candidate(&mut self) {
        self.failover.yield_steps = YIELD_STEPS;
        if self.failover.gives_way && matches!(self.role, Role::PreCandidate { .. }) {
            self.set_role(Role::Follower { leader: None });
        }
    }
}
