//! Log replication, commitment, heartbeats and linearizable reads (paper §5.3, §5.4; thesis §6.4,
//! §10.2.1).
//!
//! # Lost disks and second histories
//!
//! A heartbeat carries only a commit index that its receiver has acknowledged in this term. A
//! receiver that lacks that entry has lost its disk, stops with a fault, and catches up
//! (`server/startup/fetch.rs`) at its next start. A new leader cannot detect this, so a member with
//! an empty data directory checks with its peers (`server/startup/bootstrap.rs`) before it starts.
//! Script: `lost_disk`.
//!
//! A follower stops, and stays down (`server/startup/plan.rs`), if the leader lacks an entry that
//! it knows to be committed. The evidence is an entry with another term at a committed index, a
//! term out of order with the committed log, a read index below the commit index at the time of the
//! request, or a snapshot with a lower revision than the follower's. Scripts: `log_conflict`,
//! `second_history`.

use crate::error::{Fault, FaultKind, Remedy, Verdict};

use super::core::{Core, Leader, Role};
use super::log::{footprint, is_contiguous};
use super::message::Body;
use super::progress::{Progress, State};
use super::quorum;
use super::read_only::Reader;
use super::timer::Failover;
use super::types::{Entry, Index, LogId, MemberId, ReadState};

// The leader's side.
impl Core {
    /// Starts a heartbeat round for new reads, then sends pending entries and commit indexes. Runs
    /// once per batch of events, so that a batch of proposals becomes one message per follower
    /// (thesis §10.2.2).
    pub(super) fn flush_leader(&mut self) {
        if !self.is_leader() {
            return;
        }
        self.begin_read_round();
        let Role::Leader(leader) = &self.role else { return };
        if leader.progress.is_empty() {
            return;
        }
        let members: Vec<MemberId> = leader.progress.keys().copied().collect();
        for member in members {
            self.send_appends(member);
        }
    }

    /// Sends `member` as many appends as flow control allows.
    fn send_appends(&mut self, member: MemberId) {
        while let Some(append) = self.next_append(member) {
            self.send(member, append);
        }
    }

    /// Builds the next append for `member`, if one is due. Requests a snapshot instead if the
    /// entries it needs are compacted.
    fn next_append(&mut self, member: MemberId) -> Option<Body> {
        let commit = self.log.safe_commit();
        let last = self.log.last().index;
        let Role::Leader(leader) = &mut self.role else { return None };
        let progress = leader.progress.get_mut(&member)?;
        let can_send_entries = match &progress.state {
            State::Snapshot if progress.force_append => {
                // Probe the follower: it may have installed the snapshot, and its acknowledgement
                // may be lost.
                progress.force_append = false;
                return Some(Body::Append { prev: self.log.base(), entries: Vec::new(), commit });
            }
            State::Snapshot | State::Probe { sent: true, .. } => return None,
            State::Probe { sent: false, empty } => !empty,
            State::Replicate { inflight } => inflight.bytes() < self.config.max_inflight_bytes,
        };
        let probe = matches!(progress.state, State::Probe { .. });
        let has_entries = can_send_entries && progress.next <= last;
        if !has_entries && !probe && !progress.force_append && progress.sent_commit >= commit {
            return None;
        }
        let prev = Index(progress.next.0 - 1);
        let Some(term) = self.log.term_at(prev) else {
            progress.state = State::Snapshot;
            self.out.snapshots.push(member);
            return None;
        };
        let entries = if has_entries {
            self.log.slice(progress.next, self.config.max_append_bytes)
        } else {
            Vec::new()
        };
        record_sent(progress, &entries, commit);
        Some(Body::Append { prev: LogId { term, index: prev }, entries, commit })
    }

    /// Sends a heartbeat to every follower, if this member leads. That is safe at any time.
    pub(crate) fn broadcast_heartbeat(&mut self) {
        let committed = self.log.safe_commit();
        let Role::Leader(leader) = &mut self.role else { return };
        leader.ticks_since_heartbeat = 0;
        let round = leader.reads.round();
        // Safety: a heartbeat has no consistency check, and a follower may hold a conflicting tail.
        // Only the prefix known to match may be reported as committed.
        let commit = |progress: &Progress| committed.min(progress.matched);
        let heartbeats: Vec<_> =
            leader.progress.iter().map(|(&member, progress)| (member, commit(progress))).collect();
        for (member, commit) in heartbeats {
            self.send(member, Body::Heartbeat { commit, round });
        }
    }

    pub(super) fn handle_append_response(&mut self, from: MemberId, matched: Index) {
        let base = self.log.base().index;
        let last = self.log.last().index;
        let Some(progress) = self.progress_of(from) else { return };
        if matched > last {
            return;
        }
        progress.active = true;
        progress.maybe_update(matched, base);
        self.maybe_commit();
        self.maybe_send_timeout_now(from);
    }

    /// Handles a failed consistency check at `prev`. The leader backtracks by term, so that one
    /// round trip skips a whole term of either log (end of paper §5.3).
    pub(super) fn handle_append_rejected(&mut self, from: MemberId, prev: Index, hint: LogId) {
        let match_hint = self.log.find_conflict_by_term(hint.index, hint.term).index;
        let last = self.log.last().index;
        let Some(progress) = self.progress_of(from) else { return };
        if prev > last {
            return;
        }
        progress.active = true;
        progress.maybe_decr_to(prev, match_hint);
    }

    pub(super) fn handle_heartbeat_response(&mut self, from: MemberId, round: u64) {
        let last = self.log.last().index;
        let Role::Leader(leader) = &mut self.role else { return };
        let newest = leader.reads.round();
        let Some(progress) = leader.progress.get_mut(&from) else { return };
        if round > newest {
            return;
        }
        progress.active = true;
        progress.on_heartbeat_response(last);
        progress.round = progress.round.max(round);
        self.confirm_reads();
    }

    /// Commits the highest index that is durable on a majority. The leader counts itself only after
    /// its own fsync (thesis §10.2.1).
    ///
    /// Safety: only an entry of the current term is committed by counting replicas. An older entry
    /// can still be overwritten although a majority holds it (paper §5.4.2, figure 8), so it
    /// commits only as part of the prefix of a current one.
    pub(super) fn maybe_commit(&mut self) {
        let Role::Leader(leader) = &self.role else { return };
        let index = quorum::reached(&self.conf.voters, |voter| self.match_index(leader, voter));
        if self.log.term_at(index) == Some(self.term) {
            self.commit_to(index);
        }
    }

    fn match_index(&self, leader: &Leader, voter: MemberId) -> Index {
        if voter == self.config.id {
            return self.log.durable();
        }
        leader.progress.get(&voter).map_or(Index(0), |progress| progress.matched)
    }

    pub(super) fn commit_to(&mut self, index: Index) {
        let before = self.log.committed();
        if !self.log.commit_to(index) {
            return;
        }
        if let Role::Leader(leader) = &mut self.role {
            let bytes: usize = self.log.between(before, self.log.committed()).map(footprint).sum();
            leader.uncommitted_bytes -= bytes;
        }
    }

    pub(super) fn track_uncommitted(&mut self, bytes: usize) {
        if let Role::Leader(leader) = &mut self.role {
            leader.uncommitted_bytes += bytes;
        }
    }

    /// Adapts the role and the replication state to a newly applied configuration. A leader that is
    /// no longer a voter steps down (thesis §4.2.2).
    pub(super) fn reconfigure(&mut self) {
        if self
            .leader()
            .is_some_and(|leader| leader != self.config.id && !self.conf.is_voter(leader))
        {
            // The leader was removed or demoted and will step down, so skip the election timeout.
            return self.expect_election();
        }
        let last = self.log.last().index;
        let id = self.config.id;
        let Role::Leader(leader) = &mut self.role else { return };
        if !self.conf.is_voter(id) {
            return self.become_follower(self.term, None);
        }
        leader.progress.retain(|&member, _| self.conf.contains(member));
        for member in self.conf.members().filter(|&member| member != id) {
            leader.progress.entry(member).or_insert_with(|| Progress::new(last));
        }
        leader.transferee = leader.transferee.filter(|&member| self.conf.is_voter(member));
        self.maybe_commit();
        self.confirm_reads();
    }

    pub(super) fn progress_of(&mut self, member: MemberId) -> Option<&mut Progress> {
        match &mut self.role {
            Role::Leader(leader) => leader.progress.get_mut(&member),
            _ => None,
        }
    }
}

// Reads.
impl Core {
    /// Starts a linearizable read (thesis §6.4). A leader must first confirm its leadership; a
    /// follower requests the read index from the leader.
    pub(super) fn read_index(&mut self, id: u64) {
        match &mut self.role {
            Role::Leader(leader) => leader.reads.add(Reader::Local(id)),
            Role::Follower { leader: Some(_) } => self.forwarded.add(id),
            _ => self.out.lost_reads.push(id),
        }
    }

    /// Sends one ReadIndex request for all reads that arrived since the previous request.
    pub(super) fn forward_reads(&mut self) {
        if let Role::Follower { leader: Some(leader) } = self.role
            && let Some(number) = self.forwarded.next_request(self.log.committed())
        {
            self.send(leader, Body::ReadIndex { number });
        }
    }

    /// Resends the outstanding ReadIndex request after a heartbeat interval, since it or its
    /// response may be lost.
    pub(super) fn retry_forwarded_reads(&mut self) {
        if let Role::Follower { leader: Some(leader) } = self.role
            && let Some(number) = self.forwarded.tick(self.config.heartbeat_ticks)
        {
            self.send(leader, Body::ReadIndex { number });
        }
    }

    /// Queues a follower's request with the leader's own reads, for a round that starts after it
    /// arrived.
    pub(super) fn handle_read_index(&mut self, from: MemberId, number: u64) {
        let Role::Leader(leader) = &mut self.role else { return };
        if leader.progress.contains_key(&from) {
            leader.reads.add_remote(from, number);
        }
    }

    /// A leader that a quorum has confirmed knows every earlier commit (thesis §6.4). One that does
    /// not has another history, even if its terms are the same, and this member must not serve the
    /// read from its own.
    pub(super) fn handle_read_index_response(
        &mut self,
        from: MemberId,
        number: u64,
        index: Index,
    ) -> Result<(), Fault> {
        if self.leader() == Some(from) {
            if self.forwarded.omits_committed(number, index) {
                return Err(self.log.conflict(&format!("read index {index}")));
            }
            self.forwarded.handle_response(number, index, &mut self.out.reads);
        }
        Ok(())
    }

    /// Starts a heartbeat round for the reads that arrived since the previous round.
    ///
    /// Safety (thesis §6.4): until its no-op entry commits, a new leader's commit index may be
    /// below that of its predecessor, so reads wait. A majority's responses to heartbeats sent
    /// after the reads arrived then prove that no newer leader had been elected by that time.
    fn begin_read_round(&mut self) {
        let committed = self.log.committed();
        let Role::Leader(leader) = &mut self.role else { return };
        if !leader.reads.has_pending() || committed < leader.noop {
            return;
        }
        leader.reads.begin_round(committed);
        self.confirm_reads();
        if self.conf.voters != [self.config.id] {
            self.broadcast_heartbeat();
        }
    }

    /// Releases the reads of every round that a majority has acknowledged.
    fn confirm_reads(&mut self) {
        let id = self.config.id;
        let Role::Leader(leader) = &mut self.role else { return };
        let newest = leader.reads.round();
        let acked_round = |voter| {
            if voter == id {
                newest
            } else {
                leader.progress.get(&voter).map_or(0, |progress| progress.round)
            }
        };
        let round = quorum::reached(&self.conf.voters, acked_round);
        for (reader, index) in leader.reads.confirm(round) {
            match reader {
                Reader::Local(id) => self.out.reads.push(ReadState { id, index }),
                Reader::Remote(member, number) => {
                    self.send(member, Body::ReadIndexResponse { number, index })
                }
            }
        }
    }
}

// The follower's side.
impl Core {
    /// Handles AppendEntries (paper figure 2).
    ///
    /// Log Matching (paper §5.3): the follower accepts entries only if it holds `prev`, so by
    /// induction its log equals the leader's up to the last of them. It commits no further than
    /// that, because a longer tail may be stale. The acknowledgement waits until the entries are
    /// durable, since the leader counts it towards a commit.
    pub(super) fn handle_append_entries(
        &mut self,
        from: MemberId,
        prev: LogId,
        entries: Vec<Entry>,
        commit: Index,
    ) -> Result<(), Fault> {
        let terms_valid = entries.last().map_or(prev, |entry| entry.id).term <= self.term;
        if !terms_valid || !is_contiguous(prev, &entries) || !self.accept_leader(from) {
            return Ok(());
        }
        self.log.check_history(prev, &entries)?;
        if prev.index < self.log.committed() {
            // A delayed or duplicate request. The committed prefix matches the leader's log (Leader
            // Completeness). A leader that may not know of that commit has to send the entries
            // nevertheless, because they are the only evidence if it has another history.
            let own = self.log.committed();
            let is_known = commit >= own || self.log.term_at(own) == Some(self.term);
            let matched =
                if is_known { own } else { own.min(Index(prev.index.0 + entries.len() as u64)) };
            self.send_then(from, Body::Appended { matched });
        } else if self.log.term_at(prev.index) == Some(prev.term) {
            let matched = Index(prev.index.0 + entries.len() as u64);
            self.log.merge(entries);
            self.commit_to(commit.min(matched));
            self.send_then(from, Body::Appended { matched });
        } else {
            let hint = self.log.find_conflict_by_term(prev.index, prev.term);
            self.send(from, Body::AppendRejected { prev: prev.index, hint });
        }
        Ok(())
    }

    pub(super) fn handle_heartbeat(
        &mut self,
        from: MemberId,
        commit: Index,
        round: u64,
    ) -> Result<(), Fault> {
        if self.accept_leader(from) {
            self.check_log_not_lost(commit)?;
            self.commit_to(commit);
            self.send(from, Body::HeartbeatResponse { round });
        }
        Ok(())
    }

    /// Detects lost durable state, which Raft cannot tolerate (thesis §3.8). A heartbeat's commit
    /// index never exceeds what this member acknowledged as durable in this term. If the log is
    /// shorter, the disk has lost entries and perhaps a vote, and any further response could undo a
    /// commit.
    fn check_log_not_lost(&self, commit: Index) -> Result<(), Fault> {
        let last = self.log.last();
        if commit <= last.index {
            return Ok(());
        }
        let message = format!(
            "raft: this member has acknowledged entries up to {commit}, but its log ends with {last}: it has lost its disk, or its data \
             directory was replaced by an older one"
        );
        Err(Fault::of(FaultKind::Verdict(Verdict::Outdated), message).with_remedy(Remedy::Rejoin))
    }

    /// Follows `from` as the leader of the current term and resets the election timer. Returns
    /// false if the term already has another leader, which Election Safety rules out (paper §5.2).
    /// The caller then drops the message, so no peer can change a leader's log (Leader
    /// Append-Only).
    pub(super) fn accept_leader(&mut self, from: MemberId) -> bool {
        match &mut self.role {
            Role::Leader(_) => return false,
            Role::Follower { leader } if leader.is_some_and(|leader| leader != from) => {
                return false;
            }
            Role::Follower { leader } => *leader = Some(from),
            Role::PreCandidate { .. } | Role::Candidate { .. } => {
                self.become_follower(self.term, Some(from))
            }
        }
        self.timer.reset();
        self.failover = Failover::led_by(from, self.term);
        self.removed = false;
        true
    }
}

/// Updates `progress` for an append that is being sent. `next` advances optimistically while
/// pipelining.
fn record_sent(progress: &mut Progress, entries: &[Entry], commit: Index) {
    progress.sent_commit = commit;
    progress.force_append = false;
    match &mut progress.state {
        State::Probe { sent, .. } => *sent = true,
        State::Replicate { inflight } => {
            if let Some(last) = entries.last() {
                inflight.add(last.id.index, entries.iter().map(footprint).sum());
                progress.next = Index(last.id.index.0 + 1);
            }
        }
        State::Snapshot => {}
    }
}
