//! What the loop and its clients share.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use smol::channel::{self, Receiver, Sender};

use super::command::Command;
use super::copy::Files;
use super::inbox::{Inbox, Proposal};
use super::state::ReplicatedState;
use crate::error::Error;
use crate::host::{self, Host};
use crate::lease::Lessor;
use crate::mvcc::watch::Hub;
use crate::pb::etcdserverpb::{AlarmRequest, AlarmType, alarm_request::AlarmAction};
use crate::raft::MemberId;
use crate::wal;

/// Room on the checkpoint's disk below which growing commands are refused: deleting and compacting take room too, before they give
/// any back.
const RESERVED_BYTES: u64 = 16 << 20;
/// The same on the WAL's disk, whose segments are used again: room for one more, and for one that is longer than others.
const WAL_RESERVED_BYTES: u64 = 6 << 20;
/// What is longer needs room of its own in the log, and once more in the checkpoint. Let in without it, it would hold up all behind it.
const LONG_BYTES: u64 = 1 << 20;
/// How often the disks are asked for it, and what memory is in use.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Bytes in memory and not yet in the checkpoint above which growing commands have to wait: the checkpoint's disk has stalled.
const MAX_RECENT_BYTES: u64 = 64 << 20;
/// The same above which a checkpoint is more urgent than that it is not felt.
const URGENT_RECENT_BYTES: u64 = MAX_RECENT_BYTES / 4;

/// What a key of 40 bytes takes in memory, as measured, and about what a further revision of it does.
const KEY_BYTES: u64 = 240;
const REVISION_BYTES: u64 = 24;

pub(super) struct Shared {
    pub identity: wal::Identity,
    pub host: Host,
    pub data_dir: PathBuf,
    pub files: Files,
    pub state: ReplicatedState,
    pub hub: Arc<Hub>,
    pub inbox: Inbox,
    pub quota_bytes: Option<u64>,
    /// `--memory-limit`
    pub memory_limit: Option<u64>,
    pub max_request_bytes: usize,
    pub term: AtomicU64,
    pub committed: AtomicU64,
    pub applied: AtomicU64,
    /// 0 for none.
    pub leader: AtomicU64,
    /// This member has no vote, and serves little.
    pub is_learner: AtomicBool,
    /// This member is none any more, and about to end.
    pub is_removed: AtomicBool,
    pub leader_loss: LeaderLoss,
    /// This member is the only voter, leads, and has applied its first entry: every read is linearizable as it is.
    pub reads_are_linearizable: AtomicBool,
    /// Bytes that the quota counts: pages in use, and what waits to get into them.
    pub used_bytes: AtomicU64,
    pub recent_bytes: AtomicU64,
    /// The last checkpoint found no room.
    pub checkpoint_full: AtomicBool,
    /// The WAL finds no room for what it was given.
    pub wal_full: AtomicBool,
    /// This member leads, and nothing can be committed without disks that have no room.
    pub others_lack_room: AtomicBool,
    /// This member is being compared with the others before it serves.
    pub is_compared: AtomicBool,
    /// What [`Shared::room`] was when it was last looked for, whether it was too little, and the clock's milliseconds when to look
    /// again.
    pub room_bytes: AtomicU64,
    pub disk_low: AtomicBool,
    /// Whether as much memory is in use as is allowed, as last looked for.
    pub memory_low: AtomicBool,
    pub disk_check_due: AtomicU64,
    pub memory_check_due: AtomicU64,
    /// The same for proposing the NOSPACE alarm again, which is on its way.
    pub alarm_due: AtomicU64,
    /// The clock's milliseconds at which the loop is late with its ticks.
    pub in_time_until: AtomicU64,
    pub request_ids: AtomicU64,
    /// Closed when the server begins to stop.
    pub stopping: Receiver<Infallible>,
}

impl Shared {
    pub fn lessor(&self) -> MutexGuard<'_, Lessor> {
        self.state.lessor()
    }

    /// What to say of a member that was removed.
    pub fn removal(&self) -> String {
        removal(MemberId(self.identity.member_id), &self.data_dir)
    }

    pub fn leader(&self) -> Option<MemberId> {
        Some(self.leader.load(Ordering::Relaxed)).filter(|id| *id != 0).map(MemberId)
    }

    /// Whether this member has a vote and knows of no others, or is about to read in its log who the members are.
    pub fn is_alone(&self) -> bool {
        let own = MemberId(self.identity.member_id);
        let members = self.state.members().list();
        let knows = !members.is_empty() || self.committed.load(Ordering::Relaxed) > 0;
        knows && members.iter().all(|member| member.id == own && !member.learner)
    }

    pub fn next_request_id(&self) -> u64 {
        self.request_ids.fetch_add(1, Ordering::Relaxed)
    }

    /// Refuses a command that this member has no room for. Local: what was let into the log is judged by replicated state only.
    /// `growth`: bytes that it may add to the store; none if it adds nothing.
    pub fn admit(self: &Arc<Self>, growth: Option<u64>) -> Result<(), Error> {
        let Some(cost) = growth else { return Ok(()) };
        if let Some(quota) = self.quota_bytes
            && self.used_bytes.load(Ordering::Relaxed).saturating_add(cost) >= quota
        {
            self.raise_no_space();
            return Err(Error::NoSpace);
        }
        if cost > LONG_BYTES && self.host.disk.free_bytes(&self.files.wal).is_ok_and(|free| free < 2 * cost + WAL_RESERVED_BYTES)
        {
            return Err(Error::NoSpace);
        }
        // The leader decides for all: it knows who has room. But what this member cannot even log, its client would hear nothing of.
        let decides = self.leader().map_or_else(|| self.is_alone(), |leader| leader.0 == self.identity.member_id);
        let lacks_room = decides && (self.others_lack_room.load(Ordering::Relaxed) || self.lacks_room());
        if lacks_room || self.wal_full.load(Ordering::Relaxed) || self.memory_is_low() {
            return Err(Error::NoSpace);
        }
        if self.is_swamped() { Err(Error::TooManyRequests) } else { Ok(()) }
    }

    /// Whether this member's disk has no room for what makes the store larger.
    pub fn lacks_room(&self) -> bool {
        self.wal_full.load(Ordering::Relaxed) || self.checkpoint_full.load(Ordering::Relaxed) || self.disk_is_low()
    }

    /// What this member is short of, so that it may refuse writes.
    pub fn shortage(&self) -> Option<&'static str> {
        if self.lacks_room() {
            Some("the disk has no room")
        } else if self.memory_is_low() {
            Some("--memory-limit is reached")
        } else {
            None
        }
    }

    /// Whether the loop has ticked lately. If not, it may have been replaced as the leader, and not know.
    pub fn is_in_time(&self, now: Duration) -> bool {
        now.as_millis() <= u128::from(self.in_time_until.load(Ordering::Relaxed))
    }

    /// Whether more waits to get into the checkpoint than should be in memory.
    pub fn is_swamped(&self) -> bool {
        self.recent_bytes.load(Ordering::Relaxed) > MAX_RECENT_BYTES
    }

    /// Whether work on the checkpoint's disk should leave room for the log's syncs: somebody has written lately, and not so much that
    /// the next checkpoint must not wait.
    pub fn others_write(&self) -> bool {
        (1..URGENT_RECENT_BYTES).contains(&self.recent_bytes.load(Ordering::Relaxed))
    }

    /// Whether it is time for who asks to look again. `due`: the clock's milliseconds.
    fn is_due(&self, due: &AtomicU64) -> bool {
        let now = u64::try_from(self.host.clock.now().as_millis()).unwrap_or(u64::MAX);
        let before = due.load(Ordering::Relaxed);
        let next = now.saturating_add(CHECK_INTERVAL.as_millis() as u64);
        now >= before && due.compare_exchange(before, next, Ordering::Relaxed, Ordering::Relaxed).is_ok()
    }

    fn disk_is_low(&self) -> bool {
        let look = self.is_due(&self.disk_check_due);
        if look {
            self.room_bytes.store(self.room(), Ordering::Relaxed);
        }
        // What has been let in and is not yet in the checkpoint has a claim on the room. Much comes between two looks.
        let claimed = self.recent_bytes.load(Ordering::Relaxed).saturating_add(RESERVED_BYTES);
        let low = self.room_bytes.load(Ordering::Relaxed) < claimed;
        if look && self.disk_low.swap(low, Ordering::Relaxed) != low {
            match low {
                true => log::error!(
                    "the disk of {} is all but full: only deletions and compactions are let in until there is room again",
                    self.data_dir.display()
                ),
                false => log::info!("the disk has room again"),
            }
        }
        low
    }

    /// The index of the keys is in memory, and grows with them. Where it takes less than half, refusing writes would not help: what else
    /// there is belongs to a burst of clients, and goes with it.
    fn memory_is_low(&self) -> bool {
        let Some(limit) = self.memory_limit else { return false };
        if !self.is_due(&self.memory_check_due) {
            return self.memory_low.load(Ordering::Relaxed);
        }
        let is_over = || self.index_bytes() > limit / 2 && host::own_memory().is_some_and(|bytes| bytes > limit);
        let low = is_over() && {
            // What a burst has left in the heap does not count.
            host::give_back_memory();
            is_over()
        };
        if self.memory_low.swap(low, Ordering::Relaxed) != low {
            match low {
                true => log::error!(
                    "more memory is in use than --memory-limit allows ({limit} bytes): only deletions and compactions are let in"
                ),
                false => log::info!("there is memory again"),
            }
        }
        low
    }

    /// About what the index takes.
    fn index_bytes(&self) -> u64 {
        let stats = self.state.store.stats();
        let revisions = u64::try_from(stats.current - stats.compacted).unwrap_or(0);
        (stats.keys as u64).saturating_mul(KEY_BYTES).saturating_add(revisions.saturating_mul(REVISION_BYTES))
    }

    /// Bytes that checkpoints can take: free on the disk, and free pages of the file. None if the WAL has no room to go on. A disk
    /// that cannot say counts as endless.
    fn room(&self) -> u64 {
        let free = |dir: &PathBuf| self.host.disk.free_bytes(dir).unwrap_or(u64::MAX);
        if free(&self.files.wal) < WAL_RESERVED_BYTES {
            return 0;
        }
        let inside = self.state.store.size().map_or(0, |size| size.file - size.in_use);
        free(&self.data_dir).saturating_add(inside)
    }

    /// Tells the cluster, through the log, that this member is over its quota.
    fn raise_no_space(self: &Arc<Self>) {
        if self.state.alarms().is_active(AlarmType::Nospace) || !self.is_due(&self.alarm_due) {
            return;
        }
        log::warn!("the store is over its quota of {} bytes: raising the NOSPACE alarm", self.quota_bytes.unwrap_or(0));
        self.propose_own(Command::Alarm(AlarmRequest {
            action: AlarmAction::Activate as i32,
            member_id: self.identity.member_id,
            alarm: AlarmType::Nospace as i32,
        }));
    }

    /// Proposes a command of the server's own. A full inbox drops it: whoever wanted it will want it again.
    pub fn propose_own(&self, command: Command) {
        let id = self.next_request_id();
        let data = command.encode(id);
        if let Err(error) = self.inbox.propose(Proposal { id, command, data, reply: None, taken: None }) {
            log::debug!("a command of the server's own was not taken: {error:?}");
        }
    }
}

/// What to say of a member that was removed.
pub(super) fn removal(member: MemberId, data_dir: &Path) -> String {
    // Below it: a service's data directory is a link, and whoever deletes that has deleted nothing.
    format!(
        "member {member} has been permanently removed from the cluster. The data-dir used by this member must be removed: delete {} to add it \
         again under a new id",
        data_dir.join("member").display()
    )
}

/// Tells those who wait that the cluster has been without a leader for too long. Nothing is done while there is one.
pub(super) struct LeaderLoss {
    /// The channel's end is the message; a new one is made when there is a leader again.
    channel: Mutex<(Option<Sender<Infallible>>, Receiver<Infallible>)>,
}

impl LeaderLoss {
    pub fn new() -> LeaderLoss {
        let (lost, is_lost) = channel::bounded(1);
        LeaderLoss { channel: Mutex::new((Some(lost), is_lost)) }
    }

    /// There has been no leader for too long.
    pub fn lost(&self) {
        self.lock().0 = None;
    }

    /// There is one again.
    pub fn found(&self) {
        let mut channel = self.lock();
        if channel.0.is_none() {
            let (lost, is_lost) = channel::bounded(1);
            *channel = (Some(lost), is_lost);
        }
    }

    /// Ends when [`LeaderLoss::lost`] is called, or has been.
    pub fn waiter(&self) -> Receiver<Infallible> {
        self.lock().1.clone()
    }

    fn lock(&self) -> MutexGuard<'_, (Option<Sender<Infallible>>, Receiver<Infallible>)> {
        self.channel.lock().expect("nothing in here panics")
    }
}
