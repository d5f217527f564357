//! The core's state and public API. Elections are in `election.rs` and `failover.rs`; replication,
//! heartbeats and reads in `replication.rs`.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::error::Fault;

use super::log::{Log, footprint};
use super::message::{Body, Message};
use super::progress::Progress;
use super::quorum::Votes;
use super::read_only::{Forwarded, ReadOnly};
use super::timer::{Failover, Timer};
use super::types::{
    ConfState, Entry, EntryKind, HardState, Index, Leadership, LogId, MemberId, PersistSeq,
    ReadState, Term, Unsynced,
};

/// Settings of a [`Core`], fixed at startup.
#[derive(Clone, Debug)]
pub struct Config {
    /// This member's id.
    pub id: MemberId,
    /// Election timeout in ticks. Each actual timeout is drawn from `election_ticks..2 *
    /// election_ticks`.
    pub election_ticks: u32,
    /// Heartbeat interval in ticks. Must be positive and less than `election_ticks`.
    pub heartbeat_ticks: u32,
    /// Seed for the election timeouts and ReadIndex request numbers. Must differ between members
    /// and between starts.
    pub seed: u64,
    /// Maximum bytes of entries in one append message. A larger entry is sent alone.
    pub max_append_bytes: usize,
    /// Maximum bytes of unacknowledged entries per follower.
    pub max_inflight_bytes: usize,
    /// Maximum bytes of uncommitted entries on a leader. A larger entry is accepted if no other is
    /// uncommitted.
    pub max_uncommitted_bytes: usize,
}

/// The durable state that a member recovers at startup.
#[derive(Clone, Debug, Default)]
pub struct Restored {
    /// From the WAL; the default on a first start.
    pub hard_state: HardState,
    /// The configuration in effect at `base`.
    pub conf: ConfState,
    /// The last applied entry, as recorded by the checkpoint.
    pub base: LogId,
    /// The entries after `base`, from the WAL.
    pub entries: Vec<Entry>,
}

/// An input to [`Core::step`].
#[derive(Clone, Debug)]
pub enum Event {
    /// The logical clock advanced by one tick.
    Tick,
    /// A message arrived from a peer.
    Recv(Message),
    /// Requests a linearizable read. The caller's id comes back in [`Effects::reads`] or
    /// [`Effects::lost_reads`].
    ReadIndex(u64),
    /// All persists up to and including this one are durable.
    Persisted(PersistSeq),
    /// Part of an outstanding persist is durable. This shows that the disk is slow rather than
    /// stalled, so a leader need not step down.
    PartPersisted,
    /// The state machine has applied everything up to this index.
    Applied(Index),
    /// A snapshot transfer requested in [`Effects::snapshots`] finished or failed. Only the
    /// follower's own response advances its match index.
    SnapshotDone(MemberId),
    /// Transfers leadership to this voter (thesis §3.10).
    Transfer(MemberId),
    /// There is probably no leader: all members have just started, or the leader's process has
    /// exited. Shortens the election timeout. A wrong hint is harmless, because PreVote protects a
    /// live leader.
    NoLeader,
}

/// Work for the caller, like `Ready` in etcd-io/raft. The [module documentation](super) gives the
/// required order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Effects {
    /// Messages that may be sent immediately.
    pub send_now: Vec<Message>,
    /// A snapshot that replaces the state machine and the log. Install it before handling any other
    /// field.
    pub install: Option<Snapshot>,
    /// State to write to the WAL; after the snapshot, if `install` is set.
    pub persist: Option<Unsynced>,
    /// The sequence number of the latest persist: that of `persist`, if it is set.
    pub seq: PersistSeq,
    /// Messages that may be sent once all persists up to `seq` are durable.
    pub send_then: Vec<Message>,
    /// Entries to apply, in index order. They are committed, and by default durable on this member.
    pub commit: Vec<Entry>,
    /// Reads that are linearizable once their index is applied.
    pub reads: Vec<ReadState>,
    /// Reads that failed because this member knows no leader, or the leader changed.
    pub lost_reads: Vec<u64>,
    /// Members that need a snapshot because the entries they lack are compacted. Each is listed
    /// once per transfer; report its end with [`Event::SnapshotDone`].
    pub snapshots: Vec<MemberId>,
    /// A peer that has applied at least this member's commit index reports that this member was
    /// removed. This member stops campaigning until a leader contacts it.
    pub removed: bool,
    /// The new term and leader, if either changed.
    pub leadership: Option<Leadership>,
}

impl Effects {
    /// Whether there is nothing to do.
    pub(crate) fn is_empty(&self) -> bool {
        let Effects {
            install,
            persist,
            seq: _,
            commit,
            reads,
            lost_reads,
            leadership,
            send_now,
            send_then,
            snapshots,
            removed,
        } = self;
        install.is_none()
            && persist.is_none()
            && commit.is_empty()
            && reads.is_empty()
            && lost_reads.is_empty()
            && leadership.is_none()
            && send_now.is_empty()
            && send_then.is_empty()
            && snapshots.is_empty()
            && !removed
    }
}

/// Metadata of a received snapshot that is on disk but not yet installed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    /// The last entry that the snapshot covers.
    pub last: LogId,
    /// The configuration in effect at `last`.
    pub conf: ConfState,
}

/// Why a proposal was rejected. A rejected proposal has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposeError {
    /// This member is not the leader.
    NotLeader {
        /// The leader, if it is known.
        leader: Option<MemberId>,
    },
    /// The proposal would exceed [`Config::max_uncommitted_bytes`].
    TooMuchUncommitted,
    /// A leadership transfer is in progress.
    Transferring,
    /// An earlier configuration change, or this leader's no-op entry, is not applied yet.
    ConfChangePending,
}

/// The Raft state machine of one member. See the [module documentation](super).
#[derive(Debug)]
pub struct Core {
    pub(super) config: Config,
    pub(super) term: Term,
    pub(super) vote: Option<MemberId>,
    pub(super) role: Role,
    pub(super) conf: ConfState,
    pub(super) log: Log,
    pub(super) timer: Timer,
    pub(super) failover: Failover,
    /// Reads for which this follower requests a read index from the leader.
    pub(super) forwarded: Forwarded,
    /// A peer reported that this member was removed.
    pub(super) removed: bool,
    /// The hard state most recently submitted to the WAL.
    submitted_hard_state: HardState,
    /// The persist that carries the current term and vote.
    hard_state_seq: PersistSeq,
    /// The term and leader most recently reported in [`Effects::leadership`].
    announced: Leadership,
    /// Effects accumulated since the last call of [`Core::effects`].
    pub(super) out: Effects,
}

/// A member's role, with the state that exists only in that role.
#[derive(Debug)]
pub(super) enum Role {
    Follower { leader: Option<MemberId> },
    PreCandidate { votes: Votes },
    Candidate { votes: Votes, forced: bool },
    Leader(Box<Leader>),
}

/// A leader's volatile state (paper figure 2).
#[derive(Debug)]
pub(super) struct Leader {
    /// Replication progress of every other member.
    pub(super) progress: BTreeMap<MemberId, Progress>,
    pub(super) reads: ReadOnly,
    /// Index of this leader's no-op entry. Reads and configuration changes wait until it is
    /// committed.
    pub(super) noop: Index,
    /// No configuration change is accepted until this index is applied. It starts at `noop`,
    /// because an earlier leader's change may still be in the log, and a leader must commit an
    /// entry of its own term before it starts another (the 2015 correction to thesis §4.1).
    pub(super) pending_conf: Index,
    pub(super) uncommitted_bytes: usize,
    pub(super) ticks_since_heartbeat: u32,
    /// The target of the leadership transfer in progress.
    pub(super) transferee: Option<MemberId>,
    /// The oldest outstanding persist at the last quorum check. If it is still the oldest at the
    /// next check, the disk has stalled.
    pub(super) slow_persist: Option<PersistSeq>,
    /// The last index at that check.
    pub(super) checked: Index,
}

impl Core {
    /// Creates a core in the follower role. Fails if `config` is invalid or `restored` is
    /// inconsistent.
    pub fn new(config: Config, restored: Restored) -> Result<Core, Fault> {
        check_config(&config)?;
        let Restored { hard_state, conf, base, entries } = restored;
        conf.check()?;
        let last = entries.last().map_or(base, |entry| entry.id);
        if last.term > hard_state.term {
            return Err(Fault::new(format!(
                "raft: the log ends with {last}, but the WAL's last hard state has term {}: the end of the WAL is missing",
                hard_state.term
            )));
        }
        let log = Log::new(base, entries, hard_state.commit)?;
        let mut timer =
            Timer::new(config.seed ^ config.id.0.rotate_left(32), config.election_ticks);
        let forwarded = Forwarded::new(timer.next_random());
        Ok(Core {
            term: hard_state.term,
            vote: hard_state.vote,
            role: Role::Follower { leader: None },
            conf,
            log,
            timer,
            failover: Failover::restarted(hard_state.term),
            forwarded,
            removed: false,
            submitted_hard_state: hard_state,
            hard_state_seq: PersistSeq(0),
            announced: Leadership { term: hard_state.term, leader: None },
            out: Effects::default(),
            config,
        })
    }

    /// Handles one event; [`Core::effects`] returns the results. A fault means that continuing
    /// could lose or change committed entries.
    pub fn step(&mut self, event: Event) -> Result<(), Fault> {
        match event {
            Event::Tick => self.tick(),
            Event::Recv(message) => self.receive(message)?,
            Event::ReadIndex(id) => self.read_index(id),
            Event::Persisted(seq) => self.persisted(seq)?,
            Event::PartPersisted => {
                if let Role::Leader(leader) = &mut self.role {
                    leader.slow_persist = None;
                }
            }
            Event::Applied(index) => self.log.applied_to(index)?,
            Event::SnapshotDone(member) => self.snapshot_done(member),
            Event::Transfer(member) => self.transfer_leadership(member),
            Event::NoLeader => self.expect_election(),
        }
        self.elect_if_alone();
        Ok(())
    }

    /// Appends an entry to the leader's log and returns its id. The entry may still be lost: it is
    /// committed only when it appears in [`Effects::commit`] with the same term.
    pub fn propose(&mut self, kind: EntryKind, data: Bytes) -> Result<LogId, ProposeError> {
        let Role::Leader(leader) = &mut self.role else {
            return Err(ProposeError::NotLeader { leader: self.leader() });
        };
        if leader.transferee.is_some() {
            return Err(ProposeError::Transferring);
        }
        if kind == EntryKind::ConfChange && leader.pending_conf > self.log.applied() {
            return Err(ProposeError::ConfChangePending);
        }
        let id = LogId { term: self.term, index: Index(self.log.last().index.0 + 1) };
        let entry = Entry { id, kind, data };
        let bytes = footprint(&entry);
        if leader.uncommitted_bytes > 0
            && leader.uncommitted_bytes + bytes > self.config.max_uncommitted_bytes
        {
            return Err(ProposeError::TooMuchUncommitted);
        }
        leader.uncommitted_bytes += bytes;
        if kind == EntryKind::ConfChange {
            leader.pending_conf = id.index;
        }
        self.log.push(entry);
        Ok(id)
    }

    /// Returns the work accumulated since the last call. Cheap if there is none.
    pub fn effects(&mut self) -> Effects {
        self.flush_leader();
        self.forward_reads();
        self.out.persist = self.take_unsynced();
        self.out.seq = self.log.submitted_seq();
        if self.log.has_unemitted() {
            self.out.commit = self.log.take_committed();
        }
        let leadership = Leadership { term: self.term, leader: self.leader() };
        if leadership != self.announced {
            self.announced = leadership;
            self.out.leadership = Some(leadership);
        }
        std::mem::take(&mut self.out)
    }

    /// Switches to `conf`, the result of applying an [`EntryKind::ConfChange`] entry. Call it even
    /// if the entry changed nothing, and before that entry's [`Event::Applied`]. Fails if `conf` is
    /// invalid or differs by more than one voter.
    pub fn apply_conf_change(&mut self, conf: ConfState) -> Result<(), Fault> {
        self.conf.check_step_to(&conf)?;
        self.conf = conf;
        self.reconfigure();
        self.elect_if_alone();
        Ok(())
    }

    /// Marks the restored entries up to `index` as applied before the restart. Call it right after
    /// [`Core::new`]. Those entries stay in the log for lagging followers, and [`Restored::conf`]
    /// must be the configuration at `index`.
    pub(crate) fn restore_applied(&mut self, index: Index) {
        self.log.restore_applied(index);
    }

    /// Lets committed entries be applied before they are durable here, while less than `max_bytes`
    /// of entries are unsynced. The caller must not persist the state machine ahead of the WAL.
    pub(crate) fn apply_ahead(&mut self, max_bytes: usize) {
        self.log.set_max_lead_bytes(max_bytes);
    }

    /// Whether the other members have committed entries that are not durable here.
    pub(crate) fn is_outpaced(&self) -> bool {
        self.log.committed() > self.log.durable()
    }

    /// Whether more than half of the limit of [`Core::apply_ahead`] is in use.
    pub(crate) fn is_lead_half_used(&self) -> bool {
        self.log.is_lead_half_used()
    }

    /// The oldest persist that is not durable yet.
    pub(crate) fn oldest_outstanding(&self) -> Option<PersistSeq> {
        self.log.oldest_outstanding()
    }

    /// Discards entries up to and including `up_to`, which must be applied and covered by a
    /// checkpoint. A follower that still lacks them will need a snapshot, so the caller should
    /// retain some for slow followers.
    pub fn compact(&mut self, up_to: Index) {
        self.log.compact(up_to);
    }

    /// This member's id.
    pub fn id(&self) -> MemberId {
        self.config.id
    }

    /// This member's term.
    pub fn term(&self) -> Term {
        self.term
    }

    /// The leader of this term, if it is known.
    pub fn leader(&self) -> Option<MemberId> {
        match &self.role {
            Role::Follower { leader } => *leader,
            Role::PreCandidate { .. } | Role::Candidate { .. } => None,
            Role::Leader(_) => Some(self.config.id),
        }
    }

    /// Whether this member believes that it is the leader.
    pub fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    /// The current term, vote and commit index, which may not be durable yet.
    pub fn hard_state(&self) -> HardState {
        HardState { term: self.term, vote: self.vote, commit: self.log.committed() }
    }

    /// Approximate memory used by the log's entries, in bytes.
    pub fn log_bytes(&self) -> usize {
        self.log.bytes()
    }

    /// The lowest index to pass to [`Core::compact`] so that the remaining entries use at most
    /// `max_bytes`.
    pub(crate) fn compaction_index_for(&self, max_bytes: usize) -> Index {
        self.log.compaction_index_for(max_bytes)
    }

    /// The highest index known to be committed.
    pub fn committed(&self) -> Index {
        self.log.committed()
    }

    /// The highest index reported as applied.
    pub fn applied(&self) -> Index {
        self.log.applied()
    }

    /// Whether an entry of the current leader has been applied, and with it every entry of earlier
    /// terms that will ever commit.
    pub(crate) fn has_applied_current_term(&self) -> bool {
        self.leader().is_some() && self.log.term_at(self.applied()) == Some(self.term)
    }

    /// The id of the last entry, or the base if the log is empty.
    pub fn last(&self) -> LogId {
        self.log.last()
    }

    /// The entry at `index`, if it is in memory.
    pub(crate) fn entry(&self, index: Index) -> Option<&Entry> {
        self.log.entry(index)
    }

    /// The entry before the first one in memory.
    pub fn base(&self) -> LogId {
        self.log.base()
    }

    /// The configuration in effect.
    pub fn conf(&self) -> &ConfState {
        &self.conf
    }

    /// The match index of every other member. Empty unless this member is the leader.
    pub fn matched(&self) -> impl Iterator<Item = (MemberId, Index)> + '_ {
        let progress = match &self.role {
            Role::Leader(leader) => Some(&leader.progress),
            _ => None,
        };
        progress.into_iter().flatten().map(|(&member, progress)| (member, progress.matched))
    }

    /// Sends a message as soon as the current term and vote are durable, which they usually are. A
    /// leader's entries need not be durable: it writes them in parallel with its followers (thesis
    /// §10.2.1).
    pub(super) fn send(&mut self, to: MemberId, body: Body) {
        let message = Message { from: self.config.id, to, term: self.term, body };
        if self.term_is_durable() {
            self.out.send_now.push(message)
        } else {
            self.out.send_then.push(message)
        }
    }

    /// Sends a message once all current state is durable. Votes and acknowledgements use this,
    /// because the receiver relies on that state surviving a crash (paper figure 2, thesis §3.8).
    pub(super) fn send_then(&mut self, to: MemberId, body: Body) {
        self.send_then_in(self.term, to, body);
    }

    /// Like [`Core::send_then`], with an explicit term. PreVote messages carry a future term.
    pub(super) fn send_then_in(&mut self, term: Term, to: MemberId, body: Body) {
        self.out.send_then.push(Message { from: self.config.id, to, term, body });
    }

    pub(super) fn term_is_durable(&self) -> bool {
        let submitted = &self.submitted_hard_state;
        (submitted.term, submitted.vote) == (self.term, self.vote)
            && self.hard_state_seq <= self.log.durable_seq()
    }

    /// Starts a persist if the term, vote or log changed, a snapshot is being installed, or a
    /// configuration change was committed (see [`Log::safe_commit`](super::log::Log::safe_commit)).
    /// Any other advance of the commit index is not worth an fsync.
    ///
    /// Safety: every persist includes the commit index. A leader appends a configuration change
    /// only after the previous one is committed, and the append carries the leader's commit index.
    /// A member that durably holds the second change therefore knows durably that the first is
    /// committed, and applies it before campaigning (`may_campaign`). So two candidates never use
    /// configurations that are two changes apart, which thesis §4.1 requires.
    fn take_unsynced(&mut self) -> Option<Unsynced> {
        let now = self.hard_state();
        let term_or_vote_changed = (now.term, now.vote)
            != (self.submitted_hard_state.term, self.submitted_hard_state.vote);
        if !term_or_vote_changed
            && !self.log.has_unsubmitted()
            && self.out.install.is_none()
            && !self.log.has_conf_commit_after(self.submitted_hard_state.commit)
        {
            return None;
        }
        let entries = self.log.take_unsubmitted();
        let seq = self.log.begin_persist(&entries, now.commit);
        if term_or_vote_changed {
            self.hard_state_seq = seq;
        }
        let changed = now != self.submitted_hard_state;
        self.submitted_hard_state = now;
        Some(Unsynced { hard_state: changed.then_some(now), entries })
    }

    fn persisted(&mut self, seq: PersistSeq) -> Result<(), Fault> {
        self.log.persisted(seq)?;
        self.maybe_commit();
        Ok(())
    }
}

fn check_config(config: &Config) -> Result<(), Fault> {
    let problem = if config.id.0 == 0 {
        "the member id is 0"
    } else if config.heartbeat_ticks == 0 || config.election_ticks <= config.heartbeat_ticks {
        "the election timeout must exceed the heartbeat interval, and both must be positive"
    } else {
        return Ok(());
    };
    Err(Fault::new(format!("raft: {problem}: {config:?}")))
}
