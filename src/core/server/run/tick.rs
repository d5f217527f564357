//! The event loop's periodic work: Raft ticks, timeouts, lease expiry and auto-compaction.

use std::time::Duration;

use futures_channel::oneshot;

use super::transfer::MemberFacts;
use super::{EventLoop, Settings, leases};
use crate::error::{Error, Fault};
use crate::host;
use crate::metrics;
use crate::pb::etcdserverpb::CompactionRequest;
use crate::pb::peerpb::PeerQuestion;
use crate::raft::Event;
use crate::server::message::{Job, respond};
use crate::server::peer::encode_request;
use crate::server::state::command::Command;

/// A tick that is later than this means that the process was paused. Such a tick expires no leases,
/// so that keepalives sent during the pause are handled first.
const PAUSE: Duration = Duration::from_secs(2);

/// Tracks when the loop last ticked.
pub(super) struct Ticker {
    last: Duration,
}

impl Ticker {
    pub fn new(now: Duration) -> Ticker {
        Ticker { last: now }
    }

    pub fn next_due(&self, settings: &Settings) -> Duration {
        self.last + settings.tick
    }

    /// Records a tick and returns the time since the previous one.
    fn advance(&mut self, now: Duration) -> Duration {
        now.saturating_sub(std::mem::replace(&mut self.last, now))
    }
}

impl EventLoop {
    pub(super) fn tick(&mut self, now: Duration) -> Result<(), Fault> {
        let elapsed = self.ticker.advance(now);
        if self.core.is_leader() && elapsed > self.settings.tick * 2 {
            metrics::LATE_HEARTBEATS.inc();
        }
        self.core.step(Event::Tick)?;
        self.time_out_requests(now);
        self.retry_membership_changes(now)?;
        self.transfer.poll(now, &self.core);
        self.consistency.tick(now, &self.core, &mut self.forwarding, &mut self.io)?;
        self.scrubs.tick(now, &mut self.core, &mut self.checkpoints, &self.io)?;
        self.checkpoints.tick(now, &self.io);
        self.donor.expire(now);
        self.history.tick(now, &self.io);
        self.outgoing.report_finished(now, &mut self.core)?;
        self.offer_snapshot()?;
        self.check_resources(now);
        let facts = MemberFacts {
            shared: &self.shared,
            contacts: &self.contacts,
            disk_space: &self.disk_space,
            peers: &*self.io.peers,
        };
        self.transfer.tick(now, &mut self.core, facts)?;
        let mut rescue = None;
        if self.settings.auto_disarm_nospace {
            rescue = self.rescue.tick(now, &self.shared, self.core.is_leader());
            self.disarm.tick(now, &self.shared, &self.core, &self.contacts);
        }
        if self.settings.auto_defrag {
            self.auto_defrag.tick(now, &self.shared, &self.checkpoints, &self.io);
        }
        self.shared.health.growth.sample(now, || self.shared.admission.footprint());
        self.shared.health.commits.sample(&self.core, now);
        self.stalls.tick(now, &self.core, &self.shared.wal_progress, self.settings.request_timeout);
        self.sync_relaxed_writes();
        if self.heap_trim.poll(now, self.applied.index.0, || host::anonymous_memory().unwrap_or(0))
        {
            self.io.checkpointer.submit(Job::TrimHeap);
        }
        self.leader.check_leader_loss(now, &self.core);
        // Followers sample revisions too, so that a new leader has its own history to compact by.
        let compaction = self.compactor.due(now, |n| self.shared.state.store.revision_before(n));
        if self.core.is_leader() && elapsed <= self.settings.tick + PAUSE {
            for command in leases::due_commands(&self.shared, now) {
                self.proposals.propose_as_leader(&mut self.core, self.applied.index, command);
            }
            if let Some(revision) = rescue.or(compaction) {
                log::info!(revision = revision; "starting auto-compaction");
                let command = Command::Compaction(CompactionRequest { revision, physical: false });
                self.proposals.propose_as_leader(&mut self.core, self.applied.index, command);
            }
        }
        Ok(())
    }

    fn time_out_requests(&mut self, now: Duration) {
        let timeout = self.settings.request_timeout;
        let cause = self.leader.timeout_cause(&self.core, &self.contacts);
        self.proposals.time_out(now, timeout, &cause);
        self.forwarding.time_out(now, timeout, &cause);
        self.leader.time_out(now, timeout, &cause);
        self.reads.time_out(now, timeout);
        self.revoke_waiters.poll(now, timeout, self.core.is_leader(), &self.shared);
    }

    /// Retries deferred membership changes. One that times out here was never proposed.
    fn retry_membership_changes(&mut self, now: Duration) -> Result<(), Fault> {
        for (at, change, responder) in self.reconfig.take_deferred() {
            if at + self.settings.request_timeout <= now {
                respond(responder, Err(Error::Timeout));
            } else {
                self.change_membership(change, at, responder)?;
            }
        }
        Ok(())
    }

    /// Samples this member's disk and memory. A follower reports a full disk to the leader.
    fn check_resources(&mut self, now: Duration) {
        if !self.disk_space.start_check(now) {
            return;
        }
        let has_peers = self.core.conf().members().any(|member| member != self.core.id());
        if self.disk_space.set_full(has_peers && self.shared.admission.is_disk_full()) {
            self.reclaim_wal();
        }
        self.core.apply_ahead(if has_peers && self.shared.admission.had_space_to_apply_ahead() {
            self.settings.apply_ahead_bytes
        } else {
            0
        });
        let is_leader = self.core.is_leader() && has_peers;
        self.shared.admission.set_quorum_full(
            is_leader && self.disk_space.blocks_quorum(&self.core, &self.contacts),
        );
        if !is_leader && self.disk_space.claim_report(now) {
            let report =
                encode_request(&PeerQuestion { lacks_room: true, ..PeerQuestion::default() });
            self.forwarding.queue_request(self.now(), report, oneshot::channel().0);
        }
        if let Some(job) = self.reclaim.poll(now, &self.shared, &self.settings) {
            self.io.checkpointer.submit(job);
        }
        // A member without clients admits nothing, which would take the sample.
        if has_peers
            && self.shared.wal_progress.stall().is_none()
            && self.shared.admission.needs_memory_sample()
        {
            self.io.checkpointer.submit(Job::SampleMemory);
        }
    }

    /// Requests a WAL sync if relaxed writes would exceed `--relaxed-interval` by the next tick.
    fn sync_relaxed_writes(&self) {
        let Some((_, interval)) = self.settings.relaxed else { return };
        let waited = self.io.wal.unsynced_for();
        if !waited.is_zero() && waited + self.settings.tick >= interval {
            self.io.wal.sync();
        }
    }
}
