//! Ticks, elections and message dispatch (paper §5.2, §5.4.1; thesis §9.6 for PreVote, §6.2 for
//! CheckQuorum, §3.10 for leadership transfer).
//!
//! # Removed members
//!
//! A member notifies a candidate of its removal if the member has applied at least the candidate's
//! commit index, its configuration lacks the candidate, and that state is durable. It handles a
//! merely unknown candidate normally, because it may be the one that lags. Script:
//! `removed_member`.

use std::cmp::Ordering;

use bytes::Bytes;

use crate::error::Fault;

use super::core::{Core, Leader, Role};
use super::log::footprint;
use super::message::{Body, Message};
use super::progress::Progress;
use super::quorum::{Outcome, Votes, majority};
use super::read_only::ReadOnly;
use super::timer::Failover;
use super::types::{Entry, EntryKind, Index, LogId, MemberId, Term};

impl Core {
    pub(super) fn tick(&mut self) {
        self.timer.elapsed += 1;
        if self.is_leader() {
            self.tick_leader();
            return;
        }
        self.retry_forwarded_reads();
        if self.timer.elapsed >= self.timer.timeout {
            self.timer.restart();
            self.failover.on_timeout();
            if self.may_campaign() {
                self.pre_campaign();
            } else {
                // A learner forgets its leader too. It may have been promoted without knowing it,
                // and must not withhold a vote for the sake of a dead leader.
                self.set_role(Role::Follower { leader: None });
            }
        }
    }

    fn tick_leader(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        leader.ticks_since_heartbeat += 1;
        if leader.ticks_since_heartbeat >= self.config.heartbeat_ticks {
            self.broadcast_heartbeat();
        }
        if self.timer.elapsed >= self.config.election_ticks {
            self.timer.elapsed = 0;
            self.check_quorum();
        }
    }

    /// Handles [`Event::NoLeader`](super::Event::NoLeader): the voters campaign without waiting for
    /// the election timeout, staggered by id to avoid split votes. If a leader is in fact alive,
    /// the other voters ignore the PreVote, and this member follows the leader again on its next
    /// message.
    pub(super) fn expect_election(&mut self) {
        let Role::Follower { leader } = self.role else { return };
        self.set_role(Role::Follower { leader: None });
        let others = self.conf.voters.iter().filter(|&&voter| Some(voter) != leader);
        let rank = others.clone().filter(|&&voter| voter < self.config.id).count();
        self.timer.expedite(rank as u32, others.count() as u32);
    }

    /// CheckQuorum, run once per election timeout (thesis §6.2). The leader steps down if no
    /// majority has responded, or if its stalled disk holds entries up and another voter could
    /// lead. An unfinished leadership transfer is aborted (thesis §3.10).
    fn check_quorum(&mut self) {
        let id = self.config.id;
        let Role::Leader(leader) = &mut self.role else { return };
        leader.transferee = None;
        let active = |voter: &&MemberId| {
            **voter == id || leader.progress.get(voter).is_some_and(|progress| progress.active)
        };
        let reachable =
            self.conf.voters.iter().filter(active).count() >= majority(self.conf.voters.len());
        for progress in leader.progress.values_mut() {
            progress.active = false;
        }
        let oldest = self.log.oldest_outstanding();
        let serves_ahead =
            self.log.applied() > self.log.durable() && self.log.applied() >= leader.checked;
        let stalled = oldest.is_some() && oldest == leader.slow_persist && !serves_ahead;
        leader.slow_persist = oldest;
        leader.checked = self.log.last().index;
        if !reachable || (stalled && self.conf.voters.len() > 1) {
            self.become_follower(self.term, None);
        }
    }

    /// Validates a message, applies the term rules (paper §5.1) and dispatches it by type.
    pub(super) fn receive(&mut self, message: Message) -> Result<(), Fault> {
        if message.to != self.config.id
            || message.from == self.config.id
            || message.from.0 == 0
            || !message.term.is_in_range()
        {
            return Ok(());
        }
        let Message { from, term, body, .. } = message;
        if self.handle_removal(from, &body) {
            return Ok(());
        }
        self.learn_commit(&body);
        match term.cmp(&self.term) {
            Ordering::Less => {
                self.handle_stale_message(from, body);
                return Ok(());
            }
            Ordering::Greater if !self.follow_newer_term(from, term, &body) => return Ok(()),
            Ordering::Greater | Ordering::Equal => {}
        }
        match body {
            Body::PreVote { last, .. } => self.handle_prevote(from, term, last),
            Body::PreVoteResponse { granted, .. } => {
                self.handle_prevote_response(from, term, granted)
            }
            Body::Vote { last, .. } => self.handle_vote(from, last),
            Body::VoteResponse { granted, .. } => self.handle_vote_response(from, granted),
            Body::Append { prev, entries, commit } => {
                self.handle_append_entries(from, prev, entries, commit)?
            }
            Body::Appended { matched } => self.handle_append_response(from, matched),
            Body::AppendRejected { prev, hint } => self.handle_append_rejected(from, prev, hint),
            Body::Heartbeat { commit, round } => self.handle_heartbeat(from, commit, round)?,
            Body::HeartbeatResponse { round } => self.handle_heartbeat_response(from, round),
            Body::TimeoutNow => self.handle_timeout_now(from),
            Body::Snapshot { last, conf } => self.handle_snapshot(from, last, conf)?,
            Body::ReadIndex { number } => self.handle_read_index(from, number),
            Body::ReadIndexResponse { number, index } => {
                self.handle_read_index_response(from, number, index)?
            }
            Body::Removed { .. } => {}
        }
        Ok(())
    }

    /// Handles removed members, regardless of terms. Returns whether the message was consumed.
    ///
    /// A removed member would campaign forever. If this member has applied at least the candidate's
    /// commit index and its configuration lacks the candidate, it responds with [`Body::Removed`]
    /// and ignores the request. The response waits until the commit of the removal is durable here.
    /// An unknown candidate with a higher commit index is handled normally, because this member may
    /// be the one that lags (thesis §4.1, §4.2.3).
    fn handle_removal(&mut self, from: MemberId, body: &Body) -> bool {
        match body {
            Body::PreVote { commit, .. } | Body::Vote { commit, .. } => {
                let removed = !self.conf.voters.is_empty()
                    && !self.conf.contains(from)
                    && commit.index <= self.log.applied();
                if removed {
                    let applied = self.log.applied();
                    self.send_then(from, Body::Removed { applied });
                }
                removed
            }
            Body::Removed { applied } => {
                if !self.is_leader()
                    && !self.removed
                    && *applied >= self.log.committed()
                    && self.conf.is_voter(self.config.id)
                {
                    self.removed = true;
                    self.out.removed = true;
                    self.set_role(Role::Follower { leader: None });
                }
                true
            }
            _ => false,
        }
    }

    /// Advances the commit index from a vote request or response, an extension of the paper (see
    /// [`Body`]).
    ///
    /// Safety: the local log must hold the sender's committed entry, with the same index and term.
    /// By Log Matching (paper §5.3) the whole prefix is then the committed one. A candidate
    /// abandons its campaign if this commits a configuration change.
    fn learn_commit(&mut self, body: &Body) {
        let (Body::PreVote { commit, .. }
        | Body::PreVoteResponse { commit, .. }
        | Body::Vote { commit, .. }
        | Body::VoteResponse { commit, .. }) = body
        else {
            return;
        };
        self.adopt_commit(*commit);
    }

    /// Commits the log up to `commit`, which another member knows to be committed, if the log holds
    /// that very entry.
    pub(crate) fn adopt_commit(&mut self, commit: LogId) {
        if self.is_leader()
            || self.log.term_at(commit.index) != Some(commit.term)
            || !self.log.commit_to(commit.index)
        {
            return;
        }
        if matches!(self.role, Role::PreCandidate { .. } | Role::Candidate { .. })
            && !self.may_campaign()
        {
            self.set_role(Role::Follower { leader: None });
        }
    }

    /// Handles a message with a higher term, normally by becoming a follower in that term (paper
    /// §5.1). Returns whether to process the message further.
    ///
    /// A PreVote and its grant carry a term that has not started, so they change nothing (thesis
    /// §9.6). A vote request is ignored while a leader is alive, unless that leader asked for the
    /// election (thesis §4.2.3).
    fn follow_newer_term(&mut self, from: MemberId, term: Term, body: &Body) -> bool {
        match body {
            Body::PreVote { .. } | Body::PreVoteResponse { granted: true, .. } => true,
            Body::Vote { forced: false, .. } if self.in_leader_lease() => false,
            Body::Append { .. } | Body::Heartbeat { .. } | Body::Snapshot { .. } => {
                self.become_follower(term, Some(from));
                true
            }
            _ => {
                self.become_follower(term, None);
                true
            }
        }
    }

    /// Responds to a request from an older term with the current term, so that a stale leader or
    /// candidate steps down (paper §5.1). Stale responses are dropped.
    fn handle_stale_message(&mut self, from: MemberId, body: Body) {
        let commit = self.log.safe_commit_id();
        match body {
            Body::Append { .. } | Body::Heartbeat { .. } | Body::Snapshot { .. } => {
                self.send(from, Body::HeartbeatResponse { round: 0 });
            }
            Body::PreVote { .. } => {
                self.send(from, Body::PreVoteResponse { granted: false, commit })
            }
            Body::Vote { .. } => self.send(from, Body::VoteResponse { granted: false, commit }),
            _ => {}
        }
    }

    /// Whether this member leads, or had contact with a leader within the minimum election timeout.
    /// An election would then be disruptive (thesis §4.2.3).
    fn in_leader_lease(&self) -> bool {
        self.leader().is_some() && self.timer.elapsed < self.config.election_ticks
    }

    /// Whether this member is a voter with no committed configuration change left to apply.
    ///
    /// Safety: with such a change pending, it would count votes by an outdated configuration, whose
    /// majorities need not overlap those of the newest one (thesis §4.1). See also `take_unsynced`.
    pub(super) fn may_campaign(&self) -> bool {
        let mut unapplied = self.log.between(self.log.applied(), self.log.committed());
        self.conf.is_voter(self.config.id)
            && !self.removed
            && !unapplied.any(|entry| entry.kind == EntryKind::ConfChange)
    }

    /// Elects a sole voter at once: no other member can lead, so there is no reason to wait.
    pub(super) fn elect_if_alone(&mut self) {
        if !self.is_leader() && self.conf.voters == [self.config.id] && self.may_campaign() {
            self.campaign(false);
        }
    }

    /// Starts the PreVote phase, which tests whether an election could succeed before a higher term
    /// deposes the leader (thesis §9.6).
    pub(super) fn pre_campaign(&mut self) {
        let mut votes = Votes::default();
        votes.cast(self.config.id, true);
        if votes.outcome(&self.conf.voters) == Outcome::Won {
            return self.campaign(false);
        }
        self.set_role(Role::PreCandidate { votes });
        for voter in self.other_voters() {
            self.request_prevote(voter);
        }
    }

    pub(super) fn request_prevote(&mut self, voter: MemberId) {
        let term = Term(self.term.0 + 1);
        let last = self.log.last();
        let commit = self.log.safe_commit_id();
        self.send_then_in(term, voter, Body::PreVote { last, commit });
    }

    /// Starts an election (paper §5.2). The requests wait until the new term and the member's own
    /// vote are durable. `forced` marks a leadership transfer.
    fn campaign(&mut self, forced: bool) {
        self.term.0 += 1;
        self.vote = Some(self.config.id);
        self.timer.restart();
        let mut votes = Votes::default();
        votes.cast(self.config.id, true);
        let won = votes.outcome(&self.conf.voters) == Outcome::Won;
        self.set_role(Role::Candidate { votes, forced });
        if won {
            return self.become_leader();
        }
        let last = self.log.last();
        let commit = self.log.safe_commit_id();
        for voter in self.other_voters() {
            self.send_then(voter, Body::Vote { last, forced, commit });
        }
    }

    /// Handles a PreVote request. Changes neither the term, the vote nor the election timer (thesis
    /// §9.6).
    fn handle_prevote(&mut self, from: MemberId, term: Term, last: LogId) {
        // A leader asks for the next term only after it has stepped down. Its heartbeats may have
        // waited in a queue since then.
        if self.leader() == Some(from) && term > self.term {
            self.set_role(Role::Follower { leader: None });
        }
        if self.in_leader_lease() {
            return;
        }
        let granted = term > self.term && last >= self.log.last();
        let response_term = if granted { term } else { self.term };
        self.send_then_in(
            response_term,
            from,
            Body::PreVoteResponse { granted, commit: self.log.safe_commit_id() },
        );
        if granted && !self.outranks(from, last) {
            self.yield_to_candidate();
        }
    }

    fn handle_prevote_response(&mut self, from: MemberId, term: Term, granted: bool) {
        let campaign_term = Term(self.term.0 + 1);
        let Role::PreCandidate { votes } = &mut self.role else { return };
        if granted && term != campaign_term {
            return;
        }
        votes.cast(from, granted);
        match votes.outcome(&self.conf.voters) {
            Outcome::Won => self.campaign(false),
            Outcome::Lost => self.set_role(Role::Follower { leader: None }),
            Outcome::Pending => {}
        }
    }

    /// Handles RequestVote (paper figure 2).
    ///
    /// Election Safety (paper §5.2): a member grants one vote per term, first come first served,
    /// and the response waits until the vote is durable, so a restart cannot free it. Any two
    /// majorities overlap, so a term has at most one leader.
    ///
    /// Leader Completeness (paper §5.4.1, §5.4.3): the candidate's log must be at least as
    /// up-to-date as the voter's. Every committed entry is on a majority, so a candidate that lacks
    /// one cannot win.
    fn handle_vote(&mut self, from: MemberId, last: LogId) {
        let can_vote = self.vote == Some(from) || (self.vote.is_none() && self.leader().is_none());
        let granted = can_vote && last >= self.log.last();
        if granted {
            self.vote = Some(from);
            self.timer.reset();
            self.yield_to_candidate();
        }
        self.send_then(from, Body::VoteResponse { granted, commit: self.log.safe_commit_id() });
    }

    fn handle_vote_response(&mut self, from: MemberId, granted: bool) {
        let Role::Candidate { votes, .. } = &mut self.role else { return };
        votes.cast(from, granted);
        match votes.outcome(&self.conf.voters) {
            Outcome::Won => self.become_leader(),
            Outcome::Lost => self.set_role(Role::Follower { leader: None }),
            Outcome::Pending => {}
        }
    }

    /// Handles TimeoutNow by campaigning at once (thesis §3.10). PreVote is skipped, because the
    /// leader itself asked for the election.
    fn handle_timeout_now(&mut self, from: MemberId) {
        if self.leader() == Some(from) && self.may_campaign() {
            self.campaign(true);
        }
    }

    /// Starts a leadership transfer to `member` (thesis §3.10); does nothing if it is not a voter.
    /// Proposals are rejected until the transfer completes or is aborted. Passing this member's own
    /// id aborts it.
    pub(super) fn transfer_leadership(&mut self, member: MemberId) {
        let Role::Leader(leader) = &mut self.role else { return };
        if member == self.config.id {
            leader.transferee = None;
            return;
        }
        if self.conf.is_voter(member) && leader.progress.contains_key(&member) {
            leader.transferee = Some(member);
            self.timer.elapsed = 0;
            self.maybe_send_timeout_now(member);
        }
    }

    /// Sends TimeoutNow if `to` is the transferee and has the whole log, so that its log cannot
    /// cost it a vote.
    pub(super) fn maybe_send_timeout_now(&mut self, to: MemberId) {
        let Role::Leader(leader) = &self.role else { return };
        let caught_up = leader
            .progress
            .get(&to)
            .is_some_and(|progress| progress.matched == self.log.last().index);
        if leader.transferee == Some(to) && caught_up {
            self.send(to, Body::TimeoutNow);
        }
    }

    /// Steps down. The vote is cleared only in a new term; otherwise the member could vote twice in
    /// one term.
    pub(super) fn become_follower(&mut self, term: Term, leader: Option<MemberId>) {
        if term > self.term {
            self.term = term;
            self.vote = None;
        }
        self.timer.restart();
        self.set_role(Role::Follower { leader });
    }

    /// Takes over as leader and appends a no-op entry, whose commit also commits the entries of
    /// older terms (paper §5.4.2, §8).
    fn become_leader(&mut self) {
        let last = self.log.last().index;
        let noop = Index(last.0 + 1);
        let uncommitted_bytes = self.log.between(self.log.committed(), last).map(footprint).sum();
        let others = self.conf.members().filter(|&member| member != self.config.id);
        let leader = Leader {
            progress: others.map(|member| (member, Progress::new(last))).collect(),
            reads: ReadOnly::default(),
            noop,
            pending_conf: noop,
            uncommitted_bytes,
            ticks_since_heartbeat: 0,
            transferee: None,
            slow_persist: None,
            checked: noop,
        };
        self.set_role(Role::Leader(Box::new(leader)));
        self.timer.reset();
        self.failover = Failover::led_by(self.config.id, self.term);
        let id = LogId { term: self.term, index: noop };
        let entry = Entry { id, kind: EntryKind::Normal, data: Bytes::new() };
        self.track_uncommitted(footprint(&entry));
        self.log.push(entry);
    }

    /// Changes the role and fails all pending reads, both a leader's own and those that a follower
    /// forwarded.
    pub(super) fn set_role(&mut self, role: Role) {
        self.out.lost_reads.extend(self.forwarded.take());
        if let Role::Leader(leader) = std::mem::replace(&mut self.role, role) {
            self.out.lost_reads.extend(leader.reads.into_lost());
        }
    }

    pub(super) fn other_voters(&self) -> Vec<MemberId> {
        self.conf.voters.iter().copied().filter(|&voter| voter != self.config.id).collect()
    }
}
