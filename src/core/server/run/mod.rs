//! The event loop. It turns inbox messages and time into WAL writes, applied entries, watch events,
//! client responses, checkpoint jobs and peer messages.
//!
//! [`EventLoop::turn`] processes one batch of inputs and returns. It never waits for the disk: the
//! WAL, the checkpoint thread and the peers are behind the traits of [`super::io`] and report back
//! through the inbox. A thread and the simulator can therefore both drive it. Proposals that arrive
//! during a WAL sync are all written by the next one (group commit).
//!
//! [`EventLoop`] only coordinates. Its methods are in this file, `effects` and `tick`. Every other
//! file defines a component that owns its state and does not depend on the loop.

mod bursts;
mod checkpoints;
mod compactor;
mod consistency;
mod contacts;
mod donor;
mod effects;
mod failover;
mod forwarding;
mod heap_trim;
mod history;
mod invariants;
mod leadership;
mod leases;
mod persisting;
mod presence;
mod proposals;
mod reads;
mod reconfig;
mod scrubs;
mod settings;
mod snapshots;
mod space;
mod stalls;
mod tick;
mod transfer;
mod unchanged;

use std::sync::Arc;
use std::time::Duration;

use futures_channel::oneshot;

use super::inbox::Queues;
use super::io::Io;
use super::message::{Input, Job, Outcome, Responder, respond};
use super::shared::Shared;
use super::state::apply::{Applied, Applier};
use super::state::membership::Change;
use super::{progress, verdict};
use crate::config::OnCorruption;
use crate::error::{Error, Fault, FaultKind, Remedy};
use crate::raft::{Body, Core, Event, Index, LogId, MemberId, Message, ProposeError};
use crate::wal;
use checkpoints::Checkpoints;
pub(super) use compactor::Compactor;
use consistency::ConsistencyCheck;
use contacts::Contacts;
use donor::Donor;
use failover::Failover;
use forwarding::Forwarding;
use heap_trim::HeapTrim;
use history::HistoryRecorder;
use invariants::Watermarks;
use leadership::LeaderState;
use leases::RevokeWaiters;
use persisting::Persisting;
use presence::Presence;
use proposals::{Proposals, rejection};
use reads::Reads;
use reconfig::Reconfig;
use scrubs::Scrubs;
pub(super) use settings::{Checks, Settings, Thresholds};
use snapshots::{IncomingSnapshot, OutgoingSnapshots};
use space::auto_defrag::AutoDefrag;
use space::disarm::Disarm;
use space::disk_space::DiskSpace;
use space::reclaim::Reclaim;
use space::rescue::Rescue;
use stalls::Stalls;
use tick::Ticker;
use transfer::{LeadershipTransfer, MemberFacts};

/// Drives one member's Raft core and state machine.
pub(super) struct EventLoop {
    shared: Arc<Shared>,
    settings: Settings,
    core: Core,
    io: Io,
    applier: Applier,
    applied: LogId,
    /// The last entry that the WAL held at startup.
    recovered: LogId,
    /// As of the last applied batch.
    watermarks: Watermarks,

    // Requests in flight.
    proposals: Proposals,
    forwarding: Forwarding,
    reads: Reads,
    reconfig: Reconfig,
    revoke_waiters: RevokeWaiters,

    // Durability.
    persisting: Persisting,
    checkpoints: Checkpoints,
    incoming: IncomingSnapshot,
    outgoing: OutgoingSnapshots,
    donor: Donor,

    // The cluster.
    leader: LeaderState,
    contacts: Contacts,
    failover: Failover,
    presence: Presence,
    disk_space: DiskSpace,
    transfer: LeadershipTransfer,
    consistency: ConsistencyCheck,

    // Periodic work.
    ticker: Ticker,
    compactor: Compactor,
    heap_trim: HeapTrim,
    scrubs: Scrubs,
    stalls: Stalls,
    disarm: Disarm,
    rescue: Rescue,
    reclaim: Reclaim,
    auto_defrag: AutoDefrag,
    history: HistoryRecorder,
}

/// The inputs of [`EventLoop::new`].
pub(super) struct Parts {
    pub shared: Arc<Shared>,
    pub settings: Settings,
    pub core: Core,
    pub io: Io,
    pub compactor: Compactor,
    /// The last entry that the checkpoint covers.
    pub applied: LogId,
    /// Called once the member has caught up with a leader, and the cluster knows its attributes.
    pub ready: Box<dyn FnOnce() + Send>,
}

/// The driver's next step after [`EventLoop::turn`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// Run another turn when an input arrives or [`EventLoop::until_next`] has elapsed.
    Wait,
    /// Shut down.
    Stop,
}

impl EventLoop {
    pub fn new(parts: Parts) -> EventLoop {
        let Parts { shared, settings, core, io, compactor, applied, ready } = parts;
        let now = shared.host.clock.now();
        let was_defragmenting = shared.repairs.record().is_defragmenting;
        EventLoop {
            applier: Applier::default(),
            applied,
            recovered: core.last(),
            watermarks: Watermarks {
                revision: shared.state.store.current(),
                ..Watermarks::default()
            },
            proposals: Proposals::new(
                shared.clone(),
                settings.relaxed.as_ref().map(|(policy, _)| policy.clone()),
            ),
            forwarding: Forwarding::default(),
            reads: Reads::default(),
            reconfig: Reconfig::new(&settings),
            revoke_waiters: RevokeWaiters::default(),
            persisting: Persisting::default(),
            // Every entry that recovery has read is durable.
            checkpoints: Checkpoints::new(
                shared.clone(),
                settings.thresholds,
                applied,
                core.last().index,
                now,
            ),
            incoming: IncomingSnapshot::default(),
            outgoing: OutgoingSnapshots::default(),
            donor: Donor::default(),
            leader: LeaderState::new(shared.clone(), settings.election_timeout),
            contacts: Contacts::new(shared.host.clock.clone(), settings.election_timeout),
            failover: Failover::new(&settings),
            presence: Presence::new(shared.clone(), &settings, now, ready),
            disk_space: DiskSpace::default(),
            transfer: LeadershipTransfer::new(settings.election_timeout),
            consistency: ConsistencyCheck::new(shared.clone(), &settings, now),
            ticker: Ticker::new(now),
            compactor,
            heap_trim: HeapTrim::default(),
            stalls: Stalls::default(),
            disarm: Disarm::default(),
            rescue: Rescue::default(),
            reclaim: Reclaim::default(),
            auto_defrag: AutoDefrag::new(was_defragmenting, now, core.last().index.0),
            scrubs: Scrubs::new(shared.clone(), &settings, core.base().index, now),
            history: HistoryRecorder::new(shared.clone(), now),
            shared,
            settings,
            core,
            io,
        }
    }

    /// Runs on the calling thread until it is asked to stop or a fault occurs, then shuts down.
    pub fn run(mut self) -> Result<(), Fault> {
        let result = self.serve().map_err(|fault| self.on_fault(fault));
        self.shut_down(result.is_ok());
        result
    }

    /// Stops taking requests after a fault. Records corruption or a verdict for the next start.
    /// Blocks on the disk.
    pub fn on_fault(&self, fault: Fault) -> Fault {
        self.shared.inbox.close();
        let fault = verdict::record(self.shared.storage.dirs(), fault);
        if !fault.is_corruption() {
            return fault;
        }
        self.shared.repairs.record().on_detected(fault.cause(), self.shared.host.clock.unix_time());
        self.shared.repairs.save_or_warn();
        match self.settings.checks.on_corruption {
            OnCorruption::Repair => {
                fault.with_kind(FaultKind::RepairDue).with_remedy(Remedy::Restart)
            }
            OnCorruption::Stop => fault,
        }
    }

    fn serve(&mut self) -> Result<(), Fault> {
        let mut queues = Queues::default();
        self.start()?;
        self.report_startup_phase();
        loop {
            self.shared.inbox.take(self.until_next(), &mut queues);
            if self.turn(&mut queues)? == Next::Stop {
                return Ok(());
            }
        }
    }

    /// Reports what startup waits for after the replay.
    fn report_startup_phase(&self) {
        if self.shared.repairs.is_catching_up() {
            progress::report("repairing: receiving the data from the leader");
        } else if self.shared.lifecycle.in_initial_check() && !self.shared.is_single_member() {
            progress::report("waiting for other members, to compare hashes");
        } else if !self.shared.is_single_member() {
            progress::report("waiting for other members, to find a leader");
        }
    }

    /// Replays committed entries and starts an election. Call this once, before the first turn.
    pub fn start(&mut self) -> Result<(), Fault> {
        self.on_members_changed();
        self.checkpoints.resume_pruning(&self.io);
        self.consistency.start_initial_check(&self.core, &self.io);
        // The membership may be in the log, so replay it before campaigning.
        self.process_effects()?;
        // A single voter elects itself on this event, so startup does not wait for a tick. It also
        // speeds up the first election if all members have just started, and is harmless otherwise.
        self.core.step(Event::NoLeader)?;
        self.process_effects()
    }

    /// Processes the queued inputs, a tick if one is due, and all their effects.
    pub fn turn(&mut self, queues: &mut Queues) -> Result<Next, Fault> {
        for input in queues.inputs.drain(..) {
            match input {
                Input::Stop => return Ok(Next::Stop),
                input => self.handle(input)?,
            }
        }
        let now = self.now();
        for proposal in queues.proposals.drain(..) {
            self.proposals.propose(
                &mut self.core,
                &mut self.forwarding,
                self.applied.index,
                proposal,
                now,
            );
        }
        self.process_effects()?;
        if now >= self.ticker.next_due(&self.settings) {
            self.tick(now)?;
            self.process_effects()?;
        }
        if now >= self.failover.next_due() {
            self.failover.poll(now, &mut self.core, &mut *self.io.peers);
            self.process_effects()?;
        }
        if self.reads.retry_lost(&mut self.core)? {
            self.process_effects()?;
        }
        self.presence.publish(now, &self.core, &self.leader, &self.settings, &self.io);
        if self.forward() {
            self.process_effects()?;
        }
        self.checkpoints.start_if_due(now, self.applied, &self.core, &mut self.applier, &self.io);
        Ok(if self.presence.should_exit(now) { Next::Stop } else { Next::Wait })
    }

    /// How long the loop may sleep without input: until the next tick or probe, or until a
    /// requested checkpoint may start. Leases expire on ticks, which is no later than in etcd
    /// (every 500 ms).
    pub fn until_next(&self) -> Duration {
        let tick = self.ticker.next_due(&self.settings).min(self.failover.next_due());
        self.checkpoints
            .requested_start()
            .map_or(tick, |due| due.min(tick))
            .saturating_sub(self.now())
    }

    /// The Raft core, for the simulator's invariant checks.
    pub fn raft(&self) -> &Core {
        &self.core
    }

    /// Fails all requests in flight and lets the disk finish its queued work. A clean shutdown also
    /// writes a checkpoint, which shortens the next start.
    pub fn shut_down(mut self, clean: bool) {
        self.shared.inbox.close();
        self.proposals.stop();
        self.forwarding.stop();
        let mut last = if clean {
            self.checkpoints.final_batch(
                self.applied,
                self.recovered,
                &self.core,
                &mut self.applier,
            )
        } else {
            None
        };
        if let Some(batch) = last.take_if(|batch| self.checkpoints.is_synced(batch)) {
            self.io.checkpointer.submit(Job::Checkpoint(batch));
        }
        if clean {
            self.history.save(&self.io);
        }
        self.io.close(last, self.settings.shutdown_timeout);
    }

    fn now(&self) -> Duration {
        self.shared.host.clock.now()
    }

    fn handle(&mut self, input: Input) -> Result<(), Fault> {
        match input {
            Input::ReadIndex(responder) => {
                self.reads.request(&mut self.core, self.shared.host.clock.now(), responder)?
            }
            Input::ConfirmLeader(responder) => self.reads.confirm_leader(
                &mut self.core,
                self.shared.host.clock.now(),
                responder,
            )?,
            Input::Raft(message) => self.on_raft_message(message)?,
            Input::StartedMembers(responder) => respond(responder, self.started_members()),
            Input::ChangeMembership(change, responder) => {
                self.change_membership(change, self.now(), responder)?
            }
            Input::TransferLeadership(to, responder) => self.transfer_leadership(to, responder)?,
            Input::ForwardToLeader(request, responder) => {
                self.forwarding.queue_request(self.now(), request, responder)
            }
            Input::AwaitLeadership(responder) => self.leader.add_waiter(responder),
            Input::AwaitRevoke(lease, responder) => {
                self.revoke_waiters.add(lease, self.now(), responder)
            }
            Input::PeerResponse(number, response) if Failover::is_probe(number) => {
                self.failover.on_response(number, response, &mut self.core)
            }
            Input::PeerResponse(number, response) => {
                let retry_at = self.now() + self.settings.tick;
                if let Some(hash) = self.forwarding.on_response(number, response, retry_at) {
                    self.consistency.on_peer_hash(hash, &self.core, &self.io)?;
                }
            }
            Input::View(responder) => {
                // A member that has just joined has no state yet, and an empty backup would look
                // valid.
                let view =
                    (self.applied.index > Index(0)).then(|| self.shared.state.view(self.applied));
                respond(responder, view.ok_or(Error::NoLeader));
            }
            Input::Hash(revision, responder) => {
                self.io.checkpointer.submit(Job::Hash(revision, Some(responder)))
            }
            Input::ReportLog(from, query, responder) => {
                self.check_sender(from)?;
                self.donor.on_log_query(from);
                if let Some(base) = query.base {
                    self.core.adopt_commit(base.id());
                }
                self.process_effects()?;
                respond(responder, Ok(donor::report_log(&self.core, &query)));
            }
            Input::SendChunk(to, request, responder) => {
                self.donor.send_chunk(to, request, responder, &self.core, &self.shared, &self.io)
            }
            Input::Dialed(from) => self.check_sender(from)?,
            Input::Removed => self.presence.on_removed(true),
            Input::PeerUp(member) => self.failover.on_peer_up(self.now(), member, &mut self.core),
            // A follower's catch-up begins with its response to a heartbeat.
            Input::Connected => self.core.broadcast_heartbeat(),
            Input::PeerDown(member) => self.on_peer_down(member)?,
            Input::PeerDiskFull(member) => self.disk_space.on_peer_full(member, self.now()),
            Input::SnapshotReceived(message, snapshot) => {
                self.incoming.on_received(message, snapshot);
                self.offer_snapshot()?;
            }
            Input::SnapshotSent(to, delivered) => {
                self.outgoing.on_sent(
                    to,
                    delivered,
                    self.now(),
                    self.contacts.is_needed_for_quorum(&self.core, to),
                );
            }
            Input::AwaitPhysicalCompaction(revision, responder) => {
                self.checkpoints.await_physical_compaction(revision, responder)
            }
            Input::Defragment(responder) => {
                self.checkpoints.request_defragmentation(self.applied.index, responder)
            }
            Input::Ping(responder) => respond(responder, Ok(())),
            Input::Wal(report) => self.on_wal_report(report)?,
            Input::Checkpoint(outcome) => self.on_checkpoint_outcome(outcome)?,
            Input::Fail(fault) => return Err(fault),
            Input::Stop => unreachable!("`turn` handles Stop"),
        }
        Ok(())
    }

    fn check_sender(&self, from: MemberId) -> Result<(), Fault> {
        if self.is_single_member() { self.presence.check_sender_is_known(from) } else { Ok(()) }
    }

    fn on_raft_message(&mut self, message: Message) -> Result<(), Fault> {
        self.check_sender(message.from)?;
        self.contacts.record(message.from);
        self.failover.on_message(&message, || self.shared.host.clock.now());
        if self.failover.ignores(
            &message,
            || self.shared.host.clock.now(),
            &self.core,
            &*self.io.peers,
        ) {
            return Ok(());
        }
        // Backpressure: while checkpoints are behind, drop appends to bound memory; the leader
        // resends them. Empty appends are dropped too, or the leader would continue at full speed.
        let is_throttled =
            matches!(&message.body, Body::Append { .. }) && self.shared.admission.is_backlogged();
        if is_throttled || self.presence.withholds_vote(&message, &self.core) {
            Ok(())
        } else {
            self.core.step(Event::Recv(message))
        }
    }

    fn on_peer_down(&mut self, member: MemberId) -> Result<(), Fault> {
        self.contacts.mark_down(member);
        self.transfer.abort_to(member, &mut self.core)?;
        match self.core.leader() == Some(member) {
            true if self.failover.is_watching() => self.core.suspect_leader(),
            true => self.core.step(Event::NoLeader)?,
            false => {}
        }
        Ok(())
    }

    fn on_wal_report(&mut self, report: wal::Report) -> Result<(), Fault> {
        match report {
            wal::Report::Synced(synced) => {
                self.checkpoints.on_wal_synced(synced.last.index, &self.io);
                self.on_persisted(synced.ticket)
            }
            wal::Report::Written(wal_seq) => self.on_persisted(wal_seq),
            wal::Report::Stalled => {
                self.shared.admission.set_wal_full(true);
                self.core.apply_ahead(0);
                log::error!(
                    "the disk is full: writes wait until space is freed (delete files or grow the volume)"
                );
                // A checkpoint may release segments, and reusing those needs no free space.
                self.reclaim_wal();
                Ok(())
            }
            wal::Report::Fault(fault) => Err(fault),
        }
    }

    fn on_checkpoint_outcome(&mut self, outcome: Outcome) -> Result<(), Fault> {
        if self.shared.state.store.has_compaction_backlog() {
            self.heap_trim.on_freed();
        }
        match outcome {
            Outcome::Written { applied, took, blocked, compacted_bytes } => {
                self.checkpoints.on_written(applied, took, blocked, compacted_bytes, &self.io)
            }
            Outcome::Full(batch) => {
                self.checkpoints.on_disk_full(*batch, &mut self.applier, &self.io)
            }
            Outcome::Pruned(compacted_bytes) => {
                self.checkpoints.on_pruned(compacted_bytes, &self.io)
            }
            Outcome::Defragmented => self.checkpoints.remeasure(),
            Outcome::AutoDefragmented(is_done) => {
                self.checkpoints.remeasure();
                self.auto_defrag.on_finished(is_done);
            }
            Outcome::Hashed(own) => {
                self.consistency.on_own_hash(own, &self.core, &mut self.forwarding, &mut self.io)
            }
            Outcome::Scrubbed(result) => {
                return self.scrubs.on_scrubbed(result, &self.core, &self.io);
            }
            Outcome::Rewritten(result) => {
                self.checkpoints.remeasure();
                self.scrubs.on_rewritten(result, &self.core)?;
            }
            Outcome::SnapshotCommitted(applied) => {
                self.checkpoints.on_snapshot_committed();
                let wal_seq = self.incoming.on_committed(applied);
                return self.on_persisted(wal_seq);
            }
        }
        Ok(())
    }

    /// Passes queued proposals and peer requests to the leader. Returns true if this member is the
    /// leader, in which case Raft may have new effects.
    fn forward(&mut self) -> bool {
        self.leader.notify_waiters(&self.core);
        if !self.forwarding.has_unsent() {
            return false;
        }
        let now = self.now();
        let Some(leader) = self.core.leader().filter(|_| self.forwarding.may_send(now)) else {
            return false;
        };
        if leader != self.core.id() {
            self.forwarding.send_all(leader, self.core.term(), &mut *self.io.peers);
            return false;
        }
        for (at, proposal) in self.forwarding.take_unsent_proposals() {
            self.proposals.propose(
                &mut self.core,
                &mut self.forwarding,
                self.applied.index,
                proposal,
                at,
            );
        }
        if self.leader.is_established(&self.core) {
            self.forwarding.return_unsent_requests();
        }
        true
    }

    /// The members that have acknowledged entries to this leader. Acknowledgements to earlier
    /// leaders no longer matter: this leader's first entry, and every entry before it, is committed
    /// without them.
    fn started_members(&self) -> Result<Vec<MemberId>, Error> {
        if !self.core.is_leader() {
            return Err(Error::NotLeader);
        }
        Ok(self
            .core
            .matched()
            .filter(|(_, matched)| matched.0 > 0)
            .map(|(member, _)| member)
            .collect())
    }

    /// Validates a membership change that was requested at `at`, and proposes, defers or rejects
    /// it.
    fn change_membership(
        &mut self,
        change: Change,
        at: Duration,
        responder: Responder<Applied>,
    ) -> Result<(), Fault> {
        if let Err(error) =
            self.reconfig.check_connections(&change, &self.shared, &*self.io.peers, Duration::ZERO)
        {
            if self.reconfig.is_nearly_healthy(
                &change,
                &self.shared,
                &*self.io.peers,
                self.now().saturating_sub(at),
            ) {
                self.reconfig.defer(at, change, responder);
            } else {
                respond(responder, Err(error));
            }
            return Ok(());
        }
        let leader_age = self.leader.leader_age();
        if let Err(error) =
            self.reconfig.check(&change, &self.shared, &self.core, &self.contacts, leader_age)
        {
            if error == Error::Unhealthy && leader_age < self.settings.election_timeout {
                // A new leader has not been contacted by all members yet.
                self.reconfig.defer(at, change, responder);
            } else {
                respond(responder, Err(error));
            }
            return Ok(());
        }
        if change == Change::Remove(self.core.id()) && self.core.conf().voters.len() > 1 {
            // Let the next leader propose it. A leader that removes itself may be the only member
            // that knows of the commit, and in a cluster of two the other would wait forever for
            // its vote.
            self.reconfig.defer(at, change, responder);
            return if self.transfer.is_running() {
                Ok(())
            } else {
                self.transfer_leadership(None, oneshot::channel().0)
            };
        }
        match self.proposals.propose_change(&mut self.core, change.encode(), at, responder) {
            Ok(()) => {}
            Err((ProposeError::ConfChangePending, responder)) => {
                self.reconfig.defer(at, change, responder)
            }
            Err((error, responder)) => respond(responder, Err(rejection(error))),
        }
        Ok(())
    }

    fn transfer_leadership(
        &mut self,
        to: Option<MemberId>,
        responder: Responder<()>,
    ) -> Result<(), Fault> {
        let facts = MemberFacts {
            shared: &self.shared,
            contacts: &self.contacts,
            disk_space: &self.disk_space,
            peers: &*self.io.peers,
        };
        self.transfer.start(self.now(), to, responder, &mut self.core, facts)
    }

    /// Whether no other member can rely on this member's log. Relaxed durability requires this: a
    /// member that lost acknowledged entries could help elect a leader that lacks them (Raft paper
    /// §5.4.1).
    fn is_single_member(&self) -> bool {
        self.core.conf().is_single_member(self.core.id())
            && !self.proposals.has_pending_change(self.applied.index)
    }

    /// Frees WAL space on a full disk: compacts the Raft log as far as allowed, and requests the
    /// checkpoint that releases its segments.
    fn reclaim_wal(&mut self) {
        self.compact_log();
        self.checkpoints.request_release(self.core.base().index);
    }

    fn compact_log(&mut self) {
        self.outgoing.compact_log(
            &mut self.core,
            self.applied.index,
            &self.contacts,
            &self.settings,
            &self.shared,
        );
    }
}
