//! Executes the Raft core's effects in the order that [`crate::raft`] requires: installs snapshots,
//! persists entries, sends messages and applies committed entries.

use std::iter::Peekable;
use std::time::Duration;
use std::vec::IntoIter;

use super::EventLoop;
use super::invariants::Watermarks;
use crate::error::{Error, Fault, Verdict};
use crate::metrics;
use crate::net::poller::wakeups::{Target, WakeBatch};
use crate::raft::{
    Body, Effects, Entry, EntryKind, Event, Leadership, MemberId, Message, PersistSeq, Snapshot,
    Unsynced,
};
use crate::server::message::{Responder, respond};
use crate::server::state::apply::{Applied, Applier};
use crate::server::state::request::Request;
use crate::server::storage::snapshot::ReceivedSnapshot;
use crate::server::verdict;

/// Most entries applied under one store lock. This bounds how long a reader waits.
const APPLY_BATCH_ENTRIES: usize = 128;

impl EventLoop {
    /// Executes Raft's effects until it has none left.
    pub(super) fn process_effects(&mut self) -> Result<(), Fault> {
        loop {
            let effects = self.core.effects();
            if effects.is_empty() {
                return Ok(());
            }
            self.execute(effects)?;
        }
    }

    fn execute(&mut self, effects: Effects) -> Result<(), Fault> {
        let Effects {
            install,
            mut persist,
            seq,
            commit,
            reads,
            lost_reads,
            leadership,
            send_now,
            send_then,
            snapshots,
            removed,
        } = effects;
        if let Some(snapshot) = install {
            self.install_snapshot(&snapshot, persist.take().unwrap_or_default(), seq)?;
        }
        if !send_now.is_empty() {
            self.io.peers.send(send_now);
        }
        if let Some(unsynced) = persist {
            self.persist(unsynced, seq);
        }
        if !send_then.is_empty() {
            self.persisting.send_once_durable(send_then, seq, &mut *self.io.peers);
        }
        self.shared.raft.set_committed(self.core.committed());
        if let Some(leadership) = leadership {
            self.on_leadership_changed(leadership);
        }
        if !commit.is_empty() {
            self.apply(commit)?;
        }
        for id in lost_reads {
            self.reads.on_lost(id);
        }
        if let Some(started) =
            reads.into_iter().filter_map(|read| self.reads.on_confirmed(read)).max()
        {
            self.leader.on_confirmed(started);
        }
        self.reads.serve(self.applied.index);
        for member in snapshots {
            self.send_snapshot(member);
        }
        if removed {
            self.presence.on_removed(true);
        }
        Ok(())
    }

    fn persist(&mut self, unsynced: Unsynced, seq: PersistSeq) {
        if !self.core.is_leader() && !unsynced.entries.is_empty() {
            // Another leader's entries may reuse the indexes of this member's relaxed entries.
            self.proposals.forget_relaxed();
        }
        let wal_seq = match self.proposals.are_relaxed(&unsynced.entries) && self.is_single_member()
        {
            true => self.io.wal.submit_relaxed(unsynced),
            false if self.core.is_leader() => self.io.wal.submit(unsynced),
            false => self.io.wal.submit_replicated(unsynced, self.core.committed()),
        };
        self.persisting.add(wal_seq, seq);
    }

    /// Handles the WAL's report that all batches up to `wal_seq` are synced, or written if relaxed.
    pub(super) fn on_persisted(&mut self, wal_seq: u64) -> Result<(), Fault> {
        self.shared.admission.set_wal_full(false);
        let wal_seq = self.incoming.limit_persisted(wal_seq, &self.io);
        match self.persisting.complete(wal_seq, &mut *self.io.peers) {
            Some(durable) => self.core.step(Event::Persisted(durable)),
            None => self.core.step(Event::PartPersisted),
        }
    }

    fn on_leadership_changed(&mut self, leadership: Leadership) {
        self.leader.on_changed(leadership, &self.core);
        self.failover.on_leadership_changed(self.now(), &self.core);
        self.forwarding.on_leader_changed(leadership.leader);
        self.transfer.poll(self.now(), &self.core);
    }

    fn apply(&mut self, entries: Vec<Entry>) -> Result<(), Fault> {
        let mut rest = entries.into_iter().peekable();
        while rest.peek().is_some() {
            match rest.next_if(|entry| entry.kind == EntryKind::ConfChange) {
                Some(entry) => self.apply_conf_change(entry)?,
                None => self.apply_batch(&mut rest)?,
            }
            self.core.step(Event::Applied(self.applied.index))?;
            self.shared.raft.set_applied(self.applied.index);
        }
        if self.applier.take_peers_changed() {
            self.on_members_changed();
        }
        self.proposals.retry_lost(&mut self.forwarding);
        self.forwarding.retry_lost(self.applied.term);
        self.compact_log();
        self.shared.admission.on_applied();
        self.proposals.shrink();
        self.leader.on_applied(self.applied.term, &self.core);
        Ok(())
    }

    fn apply_conf_change(&mut self, entry: Entry) -> Result<(), Fault> {
        self.applied = entry.id;
        let (_, responder) = self.proposals.claim(entry.id);
        let (conf, result) = self.applier.conf_change(&self.shared.state, entry.data)?;
        if conf.voters != [self.core.id()] {
            self.shared.raft.set_local_reads_linearizable(false);
        }
        self.core.apply_conf_change(conf)?;
        respond(responder, result.map(Ok));
        Ok(())
    }

    /// Applies normal entries up to the next configuration change or [`APPLY_BATCH_ENTRIES`].
    fn apply_batch(&mut self, rest: &mut Peekable<IntoIter<Entry>>) -> Result<(), Fault> {
        let shared = &*self.shared;
        let started = shared.host.clock.now();
        let mut batch = self.applier.batch(&shared.state, &*shared.host.clock);
        let mut results: Vec<(Responder<Applied>, Result<Applied, Error>)> = Vec::new();
        let mut entries = 0;
        let mut since = started;
        while entries < APPLY_BATCH_ENTRIES
            && !batch.is_full()
            && let Some(entry) = rest.next_if(|entry| entry.kind == EntryKind::Normal)
        {
            entries += 1;
            self.applied = entry.id;
            batch.token_index = (entry.id > self.recovered).then_some(entry.id.index);
            let (request, responder) = self.proposals.claim(entry.id);
            if entry.data.is_empty() {
                continue; // A new leader's no-op entry.
            }
            let (request, responder) = match request {
                Some(request) => (request, responder),
                None => {
                    let (request, id) = Request::decode(entry.data)?;
                    (request, self.forwarding.claim(id))
                }
            };
            let op = request.command.op();
            let has_waiter = responder.as_ref().is_some_and(|responder| !responder.is_canceled());
            let result = batch.apply(request, has_waiter)?;
            let now = shared.host.clock.now();
            let took = now.saturating_sub(std::mem::replace(&mut since, now));
            if let Some(op) = op {
                metrics::APPLY.of(op as usize, matches!(result, Ok(Ok(_)))).observe(took);
            }
            if let Some(responder) = responder {
                results.push((responder, result));
            }
        }
        self.watermarks.advance(Watermarks {
            checkpointed: self.checkpoints.written(),
            synced: self.checkpoints.synced(),
            applied: self.applied.index,
            committed: self.core.committed(),
            last: self.core.last().index,
            revision: batch.revision(),
        });
        let outcome = batch.finish();
        if outcome.alarm_applied {
            shared.admission.on_alarm_applied();
        }
        // An `rpc` thread then finds the events and all responses together, and sends them in one
        // write.
        let wakeups = WakeBatch::open(Target::Pollers);
        // Publish the events and the applied index first: a client that has its response must see
        // both.
        shared.hub.publish_bounded(&outcome.events, &outcome.unlisted, outcome.revision);
        shared.raft.set_applied(self.applied.index);
        for (responder, result) in results {
            respond(responder, result);
        }
        drop(wakeups);
        if outcome.prune {
            shared.admission.on_compacted();
            self.consistency.on_compacted();
            self.checkpoints.on_compacted(&self.io);
        }
        self.warn_if_slow(entries, self.now().saturating_sub(started));
        Ok(())
    }

    fn warn_if_slow(&self, entries: usize, took: Duration) {
        if took > self.settings.warning_apply {
            metrics::SLOW_APPLY.inc();
            log::warn!(entries = entries, applied:% = self.applied, took:? = took; "apply request took too long");
        }
    }

    /// Propagates a change of the members or their peer URLs.
    pub(super) fn on_members_changed(&mut self) {
        let members = self.shared.state.members();
        self.shared.raft.set_learner(members.get(self.core.id()).is_some_and(|own| own.learner));
        let is_removed = members.is_removed(self.core.id());
        self.io.peers.set_members(&members);
        drop(members);
        self.presence.record_peers(&self.io);
        if is_removed {
            // The others may not know yet if this member is the leader, or was the leader before a
            // restart and has found its removal in the log.
            self.presence.on_removed(
                self.shared.raft.leader().is_some_and(|leader| leader != self.core.id()),
            );
        }
    }

    /// Starts to send a snapshot of the applied state to a follower.
    fn send_snapshot(&mut self, to: MemberId) {
        log::info!(to:% = to, applied:% = self.applied; "sending snapshot: the follower needs entries that have been compacted");
        self.outgoing.on_started(to, self.applied.index);
        let body = Body::Snapshot { last: self.applied, conf: self.core.conf().clone() };
        let message = Message { from: self.core.id(), to, term: self.core.term(), body };
        self.io.peers.send_snapshot(message, Box::new(self.shared.snapshot_reader(self.applied)));
    }

    /// Offers a received snapshot to Raft, which either installs or ignores it.
    pub(super) fn offer_snapshot(&mut self) -> Result<(), Fault> {
        let Some(message) = self.incoming.message_for(&self.core) else { return Ok(()) };
        self.core.step(Event::Recv(message))?;
        self.process_effects()?;
        self.incoming.discard_unused();
        Ok(())
    }

    /// Replaces the state with the received snapshot. Raft sees it as persisted only after the new
    /// WAL holds the hard state and the snapshot's file has replaced the checkpoint.
    fn install_snapshot(
        &mut self,
        snapshot: &Snapshot,
        following: Unsynced,
        seq: PersistSeq,
    ) -> Result<(), Fault> {
        let ReceivedSnapshot { state, tokens, wal, commit } = self.incoming.take(snapshot.last)?;
        let revision = state.store.current();
        check_revision(revision, self.shared.state.store.current())?;
        metrics::SNAPSHOTS_INSTALLING.set(1);
        log::info!(applied:% = snapshot.last, revision = revision; "installing snapshot");
        self.shared.state.install(state);
        self.shared.state.auth.add_tokens(&tokens, self.shared.host.clock.now());
        self.shared.hub.on_snapshot_installed(revision);
        self.watermarks.revision = revision;
        // The snapshot came with its own checkpoint, so no change is pending.
        self.applier = Applier::default();
        self.on_members_changed();
        self.applied = snapshot.last;
        self.shared.raft.set_applied(snapshot.last.index);
        self.proposals.on_snapshot_installed(snapshot.last.index);
        self.forwarding.on_snapshot_installed();
        self.consistency.on_snapshot_installed(&self.io);
        self.checkpoints.on_snapshot_installed(snapshot.last, self.io.wal.written_bytes());
        let following = Unsynced { hard_state: Some(self.core.hard_state()), ..following };
        let wal_seq = self.io.wal.switch_to(wal, following);
        self.incoming.commit_after(wal_seq, commit);
        self.persisting.add(wal_seq, seq);
        Ok(())
    }
}

/// Fails if a snapshot, which is at a later index, has a lower revision than this member. The
/// leader then lacks writes that this member has applied.
fn check_revision(snapshot: i64, own: i64) -> Result<(), Fault> {
    if snapshot >= own {
        return Ok(());
    }
    let evidence =
        format!("The leader's snapshot has revision {snapshot}, and this member has reached {own}");
    Err(verdict::fault(Verdict::Conflict).and(&evidence))
}
