//! The loop. In: what the inbox brings, and time. Out: entries to the log, committed entries to the state machine, events to the
//! hub, replies to clients, jobs for the checkpoint, messages to other members.
//!
//! [`Loop::turn`] is all of it: it takes in what has come, and returns. Log, checkpoints and peers are behind the seams of `seams.rs` and
//! answer through the inbox. So a thread can run it, and so can a simulator.
//!
//! Always: nothing here waits for the disk. Proposals that arrive while the WAL syncs go with its next sync, all of them.

mod applying;
mod checkpoints;
mod consistency;
mod copies;
mod effects;
mod forwarding;
mod members;
mod proposing;
mod reads;
mod room;

use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::thread;
use std::time::Duration;

use super::apply::Applier;
use super::checkpoint::Job;
use super::command::Command;
use super::compactor::Compactor;
use super::inbox::{Ask, Queues, Reply};
use super::leavings::Leavings;
use super::relaxed::{Class, RelaxedEnd};
use super::seams::{Checkpoints, Log, Peers};
use super::shared::Shared;
use crate::error::{Error, Fault};
use crate::host;
use crate::lease::LeaseId;
use crate::metrics;
use crate::pb::etcdserverpb::{CompactionRequest, LeaseCheckpoint, LeaseCheckpointRequest, LeaseRevokeRequest};
use crate::raft::{Body, Core, Event, Index, LogId, Term};
use crate::wal;
use checkpoints::Schedule;
pub(super) use consistency::Checks;
use consistency::Consistency;
use copies::Copies;
use effects::Persisting;
use forwarding::Forwarding;
use members::Members;
use proposing::Pending;
use reads::Reads;
use room::Room;

/// Leases revoked per tick; etcd's number.
const REVOKES_PER_TICK: usize = 500;
const LEASE_CHECKPOINTS_PER_TICK: usize = 1000;
/// So many ticks later the loop is late; etcd's number.
const LATE_TICKS: u32 = 3;
/// A tick that comes later than this was no tick: the process stood still, and what clients have sent meanwhile comes first.
const STANDSTILL: Duration = Duration::from_secs(2);

/// What the loop needs to know of the configuration.
pub(super) struct Settings {
    pub tick: Duration,
    /// How long a proposal may take before its client is told that its outcome is unknown.
    pub request_timeout: Duration,
    pub thresholds: Thresholds,
    pub warning_apply: Duration,
    pub election_timeout: Duration,
    /// How long the threads that wait for the disk may take when the process ends.
    pub leave_wait: Duration,
    /// What may be acknowledged before it is synced, and when it is at the latest.
    pub relaxed: Option<(Class, Duration)>,
    /// What this member tells the others of itself.
    pub name: String,
    pub client_urls: Vec<String>,
    /// Entries that the log keeps for members that lag.
    pub catchup_entries: u64,
    /// Bytes of entries that are kept for who is sent a copy of the state.
    pub kept_for_copies: usize,
    pub strict_reconfig_check: bool,
    pub max_learners: usize,
    /// This member begins beside a cluster that runs, and may have been part of it before it lost its disk.
    pub may_have_voted: bool,
    pub checks: Checks,
}

/// A checkpoint is written when one of these is reached.
#[derive(Clone, Copy, Debug)]
pub(super) struct Thresholds {
    /// Bytes of rows that are only in memory.
    pub recent_bytes: u64,
    /// Bytes of the WAL.
    pub wal_bytes: u64,
    /// Log entries.
    pub entries: u64,
    /// Time, if anything was applied.
    pub interval: Duration,
}

pub(super) struct Loop {
    shared: Arc<Shared>,
    settings: Settings,
    core: Core,
    log: Box<dyn Log>,
    checkpoints: Box<dyn Checkpoints>,
    peers: Box<dyn Peers>,
    applier: Applier,
    compactor: Compactor,
    pending: Pending,
    forwarding: Forwarding,
    members: Members,
    copies: Copies,
    consistency: Consistency,
    persisting: Persisting,
    relaxed_end: RelaxedEnd,
    /// Nothing is relaxed before this is applied: a change of the membership, and others may count on this member's log.
    strict_until: Index,
    reads: Reads,
    room: Room,
    checkpoint: Schedule,
    applied: LogId,
    leavings: Leavings,
    last_tick: Duration,
    /// The term in which the leases' time began to run here.
    promoted: Option<Term>,
    leaderless_since: Option<Duration>,
    /// The present leader has been known since then.
    led_since: Option<Duration>,
    /// Who wants to know, and since when, that a lease is gone that has run out.
    ending: Vec<(LeaseId, Duration, Reply<()>)>,
    /// This member was late, and others may have elected another leader of which it has not heard: until then it asks before it says what only
    /// leaders know.
    doubts_until: Duration,
    /// Those of the directories.
    locks: Vec<File>,
    /// Told once the cluster knows this member, and there is a leader.
    ready: Option<Box<dyn FnOnce() + Send>>,
}

/// Everything that [`Loop::new`] takes over from the start.
pub(super) struct Parts {
    pub shared: Arc<Shared>,
    pub settings: Settings,
    pub core: Core,
    pub log: Box<dyn Log>,
    pub checkpoints: Box<dyn Checkpoints>,
    pub peers: Box<dyn Peers>,
    pub compactor: Compactor,
    pub applied: LogId,
    /// Of the data directory and the WAL's: held until every thread that may write there has ended.
    pub locks: Vec<File>,
    pub ready: Box<dyn FnOnce() + Send>,
}

impl Loop {
    pub fn new(parts: Parts) -> Loop {
        let Parts { shared, settings, core, log, checkpoints, peers, compactor, applied, locks, ready } = parts;
        let now = shared.host.clock.now();
        Loop {
            applier: Applier::default(),
            // What a start has read is durable.
            checkpoint: Schedule::new(applied, core.last().index, now),
            core,
            log,
            checkpoints,
            peers,
            compactor,
            pending: Pending::default(),
            forwarding: Forwarding::default(),
            members: Members::new(now, &settings),
            copies: Copies::default(),
            consistency: Consistency::new(now),
            persisting: Persisting::default(),
            relaxed_end: RelaxedEnd::default(),
            strict_until: Index(0),
            reads: Reads::default(),
            room: Room::default(),
            applied,
            leavings: Leavings::default(),
            last_tick: now,
            settings,
            promoted: None,
            leaderless_since: None,
            led_since: None,
            ending: Vec::new(),
            doubts_until: Duration::ZERO,
            locks,
            ready: Some(ready),
            shared,
        }
    }

    /// Runs until it is told to stop or something breaks. Then nothing more is taken in, and the disk gets a little time for what
    /// it was given.
    pub fn run(mut self) -> Result<(), Fault> {
        let end = self.serve();
        self.leave(end.is_ok());
        end
    }

    fn serve(&mut self) -> Result<(), Fault> {
        let mut queues = Queues::default();
        self.begin()?;
        loop {
            self.shared.inbox.take(self.until_next(), &mut queues);
            if self.turn(&mut queues)? == Next::Stop {
                return Ok(());
            }
        }
    }

    /// Before the first turn.
    pub fn begin(&mut self) -> Result<(), Fault> {
        self.members_changed();
        self.go_on_pruning();
        self.check_start();
        // Who the members are may stand in the log.
        self.settle()?;
        // A voter that is alone elects itself on the first event, so that nobody waits for a tick. Others need not wait either if all
        // have just begun, and if not, this does no harm.
        self.core.step(Event::NoLeader)?;
        self.settle()
    }

    /// Takes in what has come, and the time, and does everything that follows.
    pub fn turn(&mut self, queues: &mut Queues) -> Result<Next, Fault> {
        for ask in queues.asks.drain(..) {
            match ask {
                Ask::Stop => return Ok(Next::Stop),
                ask => self.hear(ask)?,
            }
        }
        let now = self.shared.host.clock.now();
        for proposal in queues.proposals.drain(..) {
            self.propose(proposal, now);
        }
        self.settle()?;
        if now >= self.last_tick + self.settings.tick {
            self.tick(now)?;
            self.settle()?;
        }
        self.ask_lost_reads()?;
        self.tell_of_itself(now);
        if self.forward() {
            self.settle()?;
        }
        self.start_checkpoint(now);
        Ok(if self.has_left(now) { Next::Stop } else { Next::Wait })
    }

    /// How long nothing has to be done unless something comes: until the next tick, or until a checkpoint that somebody waits for may
    /// begin. Leases expire at ticks too: as late as etcd's, which looks every half second.
    pub fn until_next(&self) -> Duration {
        let tick = self.last_tick + self.settings.tick;
        self.wish_is_due().map_or(tick, |due| due.min(tick)).saturating_sub(self.shared.host.clock.now())
    }

    /// Raft's state.
    pub fn raft(&self) -> &Core {
        &self.core
    }

    fn hear(&mut self, ask: Ask) -> Result<(), Fault> {
        match ask {
            Ask::ReadIndex(reply) => {
                let id = self.reads.ask(self.shared.host.clock.now(), reply);
                self.core.step(Event::ReadIndex(id))
            }
            Ask::Peer(message) => {
                self.check_that_it_is_known(message.from)?;
                self.heard(message.from);
                // The disk of the checkpoint cannot follow: the leader sends them again, and what is here stays bounded. Empty ones too, or it would
                // go on at full speed.
                let too_much = matches!(&message.body, Body::Append { .. }) && self.shared.is_swamped();
                let is_lost = too_much || self.withholds_vote(&message.body);
                if is_lost { Ok(()) } else { self.core.step(Event::Recv(message)) }
            }
            Ask::Begun(reply) => {
                send(Some(reply), self.have_begun());
                Ok(())
            }
            Ask::Change(change, reply) => self.change(change, self.shared.host.clock.now(), reply),
            Ask::HandOver(to, reply) => self.hand_over(to, reply),
            Ask::Question(question, reply) => {
                self.ask_leader(question, reply);
                Ok(())
            }
            Ask::Office(reply) => {
                self.await_office(reply);
                Ok(())
            }
            Ask::Ended(lease, reply) => {
                self.ending.push((lease, self.shared.host.clock.now(), reply));
                Ok(())
            }
            Ask::Answered(number, answer) => self.answered(number, answer),
            Ask::View(reply) => {
                // A member that has just joined has no state yet, and an empty backup would pass for a good one.
                let view = (self.applied.index > Index(0)).then(|| self.shared.state.view());
                send(Some(reply), view.ok_or(Error::NoLeader));
                Ok(())
            }
            Ask::Hash(revision, reply) => {
                self.checkpoints.submit(Job::Hash(revision, Some(reply)));
                Ok(())
            }
            Ask::Removed => {
                self.is_removed(true);
                Ok(())
            }
            Ask::Gone(member) => self.lost_sight_of(member),
            Ask::LacksRoom(member) => {
                self.lacks_room(member);
                Ok(())
            }
            Ask::Copied(announced, arrived) => self.copied(announced, arrived),
            Ask::CopySent(member, arrived) => {
                self.copy_sent(member, arrived);
                Ok(())
            }
            Ask::Scrubbed(revision, reply) => {
                self.scrub(revision, reply);
                Ok(())
            }
            Ask::Defragment(reply) => {
                self.want_defragmentation(reply);
                Ok(())
            }
            Ask::Answer(reply) => {
                send(Some(reply), Ok(()));
                Ok(())
            }
            Ask::Wal(wal::Report::Synced(synced)) => {
                self.log_is_synced(synced.last.index);
                self.persisted(synced.ticket)
            }
            Ask::Wal(wal::Report::Written(ticket)) => self.persisted(ticket),
            Ask::Wal(wal::Report::Stalled) => {
                self.shared.wal_full.store(true, Ordering::Relaxed);
                log::error!("the disk is full: writes wait until there is room again (delete files, or raise the volume's size)");
                // A checkpoint may free segments, which are used again without any room.
                self.give_back_log();
                Ok(())
            }
            Ask::Wal(wal::Report::Fault(fault)) | Ask::Fail(fault) => Err(fault),
            Ask::Checkpoint(outcome) => self.checkpointed(outcome),
            Ask::Stop => unreachable!("a turn looks for it first"),
        }
    }

    fn tick(&mut self, now: Duration) -> Result<(), Fault> {
        let stood_still = now > self.last_tick + self.settings.tick + STANDSTILL;
        if self.core.is_leader() && now > self.last_tick + self.settings.tick * 2 {
            metrics::LATE_HEARTBEATS.inc();
        }
        if now > self.last_tick + self.settings.tick * LATE_TICKS && !self.is_alone() {
            self.doubts_until = now + self.settings.election_timeout * 2;
        }
        self.last_tick = now;
        if now >= self.doubts_until && (!self.core.is_leader() || self.most_are_here()) {
            let late = u64::try_from((now + self.settings.tick * LATE_TICKS).as_millis()).unwrap_or(u64::MAX);
            self.shared.in_time_until.store(late, Ordering::Relaxed);
        }
        self.core.step(Event::Tick)?;
        let timeout = self.settings.request_timeout;
        let why = self.timeout();
        self.pending.time_out(now, timeout, &why);
        self.forwarding.time_out(now, timeout, &why);
        self.reads.time_out(now, timeout);
        self.tell_of_ends(now);
        self.change_again(now)?;
        self.look_after_transfer(now);
        self.compare(now)?;
        self.look_after_copies(now)?;
        self.look_for_room(now)?;
        self.sync_in_time();
        if self.leavings.are_due(now, self.applied.index.0, || host::own_memory().unwrap_or(0)) {
            self.checkpoints.submit(Job::GiveBackMemory);
        }
        if self.core.leader().is_none() {
            let since = *self.leaderless_since.get_or_insert(now);
            if now >= since + self.settings.election_timeout * 3 {
                self.shared.leader_loss.lost();
            }
        }
        // Whoever leads next goes by what it has seen itself.
        let compaction = self.compactor.due(now, self.shared.state.store.current());
        if self.core.is_leader() && !stood_still {
            self.expire_leases(now);
            if let Some(revision) = compaction {
                log::info!("compacting at revision {revision}, as --auto-compaction-retention says");
                self.propose_as_leader(Command::Compaction(CompactionRequest { revision, physical: false }));
            }
        }
        Ok(())
    }

    /// Has relaxed writes synced before they have waited too long.
    fn sync_in_time(&self) {
        let Some((_, interval)) = self.settings.relaxed else { return };
        let waited = self.log.unsynced_for();
        if !waited.is_zero() && waited + self.settings.tick >= interval {
            self.log.sync();
        }
    }

    /// A lease ends when the log says so: until then it may live again under the next leader, who is asked then.
    fn tell_of_ends(&mut self, now: Duration) {
        if self.ending.is_empty() {
            return;
        }
        let (leads, timeout) = (self.core.is_leader(), self.settings.request_timeout);
        let lessor = self.shared.lessor();
        let outcome = |lease: LeaseId, since: Duration| {
            if !lessor.contains(lease) {
                Some(Ok(()))
            } else if !leads {
                Some(Err(Error::NotLeader))
            } else {
                (since + timeout <= now).then_some(Err(Error::Timeout))
            }
        };
        for (lease, since, reply) in std::mem::take(&mut self.ending) {
            match outcome(lease, since) {
                Some(outcome) => send(Some(reply), outcome),
                None => self.ending.push((lease, since, reply)),
            }
        }
    }

    fn expire_leases(&mut self, now: Duration) {
        let (expired, checkpoints) = {
            let mut lessor = self.shared.lessor();
            (lessor.expired(now, REVOKES_PER_TICK), lessor.checkpoints_due(now, LEASE_CHECKPOINTS_PER_TICK))
        };
        metrics::LEASES_EXPIRED.add(expired.len() as u64);
        for id in expired {
            self.propose_as_leader(Command::LeaseRevoke(LeaseRevokeRequest { id: id.0 }));
        }
        if !checkpoints.is_empty() {
            let checkpoints = checkpoints.into_iter().map(|(id, remaining_ttl)| LeaseCheckpoint { id: id.0, remaining_ttl });
            self.propose_as_leader(Command::LeaseCheckpoint(LeaseCheckpointRequest { checkpoints: checkpoints.collect() }));
        }
    }

    /// Refuses everything from now on, and lets the disk finish what it was given; in good order, a checkpoint makes the next start
    /// short. A disk that has stalled is waited for only so long: what it holds up was never acknowledged.
    pub fn leave(mut self, in_order: bool) {
        self.shared.inbox.close();
        self.pending.stop();
        self.forwarding.stop();
        let mut last = if in_order { self.last_checkpoint() } else { None };
        if let Some((snapshot, _)) = last.take_if(|(_, synced)| *synced) {
            self.checkpoints.submit(Job::Checkpoint(snapshot));
        }
        let Loop { log, checkpoints, locks, settings, .. } = self;
        let (left, has_left) = sync_channel::<()>(1);
        let end = move || {
            let synced = log.close();
            if let Some((snapshot, _)) = last.filter(|(snapshot, _)| snapshot.position.applied.index <= synced) {
                checkpoints.submit(Job::Checkpoint(snapshot));
            }
            drop(checkpoints);
            // Only now may another process have the directories.
            drop(locks);
            drop(left);
        };
        if let Err(error) = thread::Builder::new().name("leave".into()).spawn(end) {
            log::warn!("leaving without waiting for the disk: cannot start a thread: {error}");
        } else if has_left.recv_timeout(settings.leave_wait) == Err(RecvTimeoutError::Timeout) {
            log::warn!("leaving although the disk has not taken everything: what was acknowledged is safe");
        }
    }
}

/// What comes after a turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// Another, when something has come or [`Loop::until_next`] is over.
    Wait,
    /// Nothing: the loop was told to stop.
    Stop,
}

/// Answers, if anybody still listens.
fn send<T>(reply: Option<Reply<T>>, answer: Result<T, Error>) {
    if let Some(reply) = reply {
        let _ = reply.send(answer);
    }
}

/// The term that a new cluster's first entries have, before any election.
pub(super) const FIRST_TERM: Term = Term(1);
