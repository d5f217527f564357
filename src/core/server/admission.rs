//! Admission control: rejects commands that grow the store when the quota, disk space or memory is
//! exhausted, and applies backpressure when checkpoints fall behind.
//!
//! Deletions and compactions are always admitted, because they are how an operator frees space. The
//! puts with which Kubernetes frees space may use a bounded reserve.
//!
//! # The disk reserve
//!
//! Writes stop while the disk can still record the deletion of every key. The reserve is 16 MiB,
//! plus about 70 bytes and the key's length for each key. Free pages inside the file count as
//! space. A write above 8 KiB also needs its own size free on the disk, because it needs adjacent
//! pages.
//!
//! If another program takes the last free block, the WAL continues in its preallocated segments,
//! which hold about 250 syncs each, and reuses those that a checkpoint releases.

mod cleanup;
mod forecast;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use super::storage::Storage;
use crate::backend::Size;
use crate::error::{Error, Fault};
use crate::host::{self, Clock, Host};
use crate::memory::{Budget, BudgetKind, Reservation};
use crate::mvcc::Store;

/// Free space reserved on the checkpoint's disk, besides a tombstone for every key. Deleting and
/// compacting need space before they release any.
const RESERVED_BYTES: u64 = 16 << 20;
/// Free space reserved on the WAL's disk. Segments are recycled, so this only has to cover one more
/// segment and one oversized segment.
const WAL_RESERVED_BYTES: u64 = 6 << 20;
/// The free space that the WAL's disk needs for entries to be applied ahead of it. A full WAL is
/// freed by a checkpoint, which would wait for the WAL if it were ahead.
const APPLY_AHEAD_FREE_BYTES: u64 = 32 << 20;
/// The unclaimed space from which a member may stand in for a full one. It stops at two thirds of
/// that.
const HEADROOM_BYTES: u64 = 3 * RESERVED_BYTES;
/// The bytes per health round that an exhausted member admits because the others have headroom.
const PASS_THROUGH_BYTES: u64 = 4 << 20;
/// A command above this size needs free space of its own, once in the WAL and once in the
/// checkpoint. If it were admitted without, it would block every later entry.
const LARGE_COMMAND_BYTES: u64 = 1 << 20;
/// A row above this size needs adjacent pages, which the file's free pages may not offer.
const MULTI_PAGE_BYTES: u64 = 8 << 10;
/// How often free disk space and memory use are sampled.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Approximate index memory per additional revision of a key: its entry, and spare capacity.
const REVISION_BYTES: u64 = 32;

/// The configured limits.
pub(super) struct Limits {
    /// `--quota-backend-bytes`, reduced to what can be mapped.
    pub quota_bytes: Option<u64>,
    /// `--memory-limit`, in bytes.
    pub memory_bytes: Option<u64>,
    /// `--max-request-bytes`.
    pub request_bytes: usize,
    /// A checkpoint is due when this many bytes of rows are only in memory.
    pub checkpoint_bytes: u64,
    /// `--auto-disarm-nospace`
    pub admits_cleanup: bool,
}

/// Tracks this member's resource use against its [`Limits`].
pub(super) struct Admission {
    limits: Limits,
    host: Host,
    storage: Arc<Storage>,
    store: Arc<Store>,
    /// Bytes that count towards the quota: checkpoint pages in use, plus rows not yet checkpointed.
    used_bytes: AtomicU64,
    /// The free pages in the checkpoint file.
    free_page_bytes: AtomicU64,
    /// Bytes of rows not yet checkpointed.
    recent_bytes: AtomicU64,
    /// The budget for those rows. Reaching it means that checkpoints cannot keep up.
    max_recent_bytes: u64,
    /// Limits how often the NOSPACE alarm is proposed while an earlier proposal is in flight.
    alarm_proposal: Throttle,
    /// The bytes admitted from the reserve since the last compaction.
    cleanup_bytes: AtomicU64,
    /// The stored values that the proposals in flight will write again.
    copies: Arc<Budget>,
    /// The rest of [`PASS_THROUGH_BYTES`].
    pass_through_bytes: AtomicU64,
    disk: DiskState,
    memory: MemoryState,
}

#[derive(Default)]
struct DiskState {
    check: Throttle,
    /// Bytes that checkpoints can use: free disk space plus free pages in the file. Zero if the WAL
    /// is short of space.
    available_bytes: AtomicU64,
    /// The part of it that is outside the checkpoint file.
    free_bytes: AtomicU64,
    /// The WAL's disk has less than [`APPLY_AHEAD_FREE_BYTES`].
    is_wal_tight: AtomicBool,
    had_headroom: AtomicBool,
    /// The checkpoint space that deleting every key would take.
    tombstone_bytes: AtomicU64,
    /// Whether the last sample was below the reserve. Used to log only transitions.
    is_low: AtomicBool,
    /// The last checkpoint failed for lack of space.
    checkpoint_full: AtomicBool,
    /// The WAL cannot write its current batch for lack of space.
    wal_full: AtomicBool,
    /// This member is the leader, and every quorum includes a member whose disk is full.
    quorum_full: AtomicBool,
}

#[derive(Default)]
struct MemoryState {
    check: Throttle,
    /// Whether the last sample exceeded the limit.
    is_low: AtomicBool,
}

/// Lets one caller through per [`CHECK_INTERVAL`]. Holds the next due time in milliseconds.
#[derive(Default)]
struct Throttle(AtomicU64);

impl Throttle {
    fn try_claim(&self, clock: &dyn Clock) -> bool {
        let now = u64::try_from(clock.now().as_millis()).unwrap_or(u64::MAX);
        let due = self.0.load(Ordering::Relaxed);
        let next = now.saturating_add(CHECK_INTERVAL.as_millis() as u64);
        now >= due
            && self.0.compare_exchange(due, next, Ordering::Relaxed, Ordering::Relaxed).is_ok()
    }

    fn reset(&self) {
        self.0.store(0, Ordering::Relaxed);
    }
}

impl Admission {
    /// `size` is that of the checkpoint.
    pub fn new(
        limits: Limits,
        host: Host,
        storage: Arc<Storage>,
        store: Arc<Store>,
        size: Size,
    ) -> Admission {
        Admission {
            max_recent_bytes: BudgetKind::RecentRows.bytes(limits.memory_bytes) as u64,
            copies: Budget::new(
                BudgetKind::RecentRows
                    .bytes(limits.memory_bytes)
                    .max(limits.request_bytes.saturating_mul(2)),
            ),
            limits,
            host,
            storage,
            store,
            used_bytes: size.in_use.into(),
            free_page_bytes: (size.file - size.in_use).into(),
            recent_bytes: AtomicU64::new(0),
            alarm_proposal: Throttle::default(),
            cleanup_bytes: AtomicU64::new(0),
            pass_through_bytes: AtomicU64::new(0),
            disk: DiskState {
                available_bytes: u64::MAX.into(),
                free_bytes: u64::MAX.into(),
                ..DiskState::default()
            },
            memory: MemoryState::default(),
        }
    }

    pub fn quota_bytes(&self) -> Option<u64> {
        self.limits.quota_bytes
    }

    pub fn memory_limit(&self) -> Option<u64> {
        self.limits.memory_bytes
    }

    /// The bytes that count towards the quota.
    pub fn used_bytes(&self) -> u64 {
        self.used_bytes.load(Ordering::Relaxed)
    }

    pub fn free_page_bytes(&self) -> u64 {
        self.free_page_bytes.load(Ordering::Relaxed)
    }

    /// The free space on the checkpoint's disk at the last sample.
    pub fn free_disk_bytes(&self) -> u64 {
        self.disk.free_bytes.load(Ordering::Relaxed)
    }

    /// Whether a copy of the checkpoint would leave writes as possible as they are now. May wait
    /// for the disk.
    pub fn has_space_for_copy(&self) -> bool {
        self.is_disk_full()
            || self.free_disk_bytes() < WAL_RESERVED_BYTES
            || self.free_disk_bytes() >= self.used_bytes() + WAL_RESERVED_BYTES
    }

    pub fn max_request_bytes(&self) -> usize {
        self.limits.request_bytes
    }

    /// Whether adding `cost` bytes would reach the quota.
    pub fn exceeds_quota(&self, cost: u64) -> bool {
        self.limits.quota_bytes.is_some_and(|quota| {
            self.used_bytes.load(Ordering::Relaxed).saturating_add(cost) >= quota
        })
    }

    pub fn exceeds_half_of_quota(&self) -> bool {
        self.limits
            .quota_bytes
            .is_some_and(|quota| self.used_bytes.load(Ordering::Relaxed) > quota / 2)
    }

    /// Checks disk space, memory and checkpoint backlog for a command that may add `cost` bytes.
    ///
    /// # Errors
    /// `NoSpace` if disk space or memory is exhausted, `TooManyRequests` if checkpoints are behind.
    pub fn check_resources(
        &self,
        cost: u64,
        is_leader: impl FnOnce() -> bool,
    ) -> Result<(), Error> {
        match self.check_own_resources(cost, is_leader) {
            Err(Error::NoSpace) if self.pass_through(cost) => Ok(()),
            checked => checked,
        }
    }

    /// Charges a command that the other members will store. This bridges the time until clients and
    /// leadership have moved.
    fn pass_through(&self, cost: u64) -> bool {
        !self.disk.quorum_full.load(Ordering::Relaxed)
            && !self.is_backlogged()
            && self
                .pass_through_bytes
                .try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(cost))
                .is_ok()
    }

    /// Records, once per health round, whether the other voters with headroom are a quorum.
    pub fn set_spare_quorum(&self, exists: bool) {
        self.pass_through_bytes
            .store(if exists { PASS_THROUGH_BYTES } else { 0 }, Ordering::Relaxed);
    }

    fn check_own_resources(
        &self,
        cost: u64,
        is_leader: impl FnOnce() -> bool,
    ) -> Result<(), Error> {
        if cost > LARGE_COMMAND_BYTES
            && self
                .host
                .disk
                .free_bytes(self.storage.wal_root())
                .is_ok_and(|free| free < 2 * cost + WAL_RESERVED_BYTES)
        {
            return Err(Error::NoSpace);
        }
        // The leader decides for the cluster, because it knows which members have space. A follower
        // rejects only if its own WAL is full: it might never apply the entry, and so never
        // respond.
        let is_leader = is_leader();
        let cluster_is_full =
            is_leader && (self.disk.quorum_full.load(Ordering::Relaxed) || self.is_disk_full());
        if cluster_is_full || self.disk.wal_full.load(Ordering::Relaxed) || self.is_memory_low() {
            return Err(Error::NoSpace);
        }
        self.check_checkpoint(cost, is_leader)
    }

    /// Reserves memory for a command that writes `bytes` of stored values again.
    ///
    /// # Errors
    /// `RequestTooLarge` if they can never fit, `TooManyRequests` if they do not fit now.
    pub fn reserve_copies(&self, bytes: usize) -> Result<Reservation, Error> {
        if bytes > self.copies.limit() {
            return Err(Error::RequestTooLarge);
        }
        let mut reservation = self.copies.charge(0);
        if reservation.grow(bytes) { Ok(reservation) } else { Err(Error::TooManyRequests) }
    }

    /// Whether this member, as the leader, rejects writes for lack of disk space or memory. It
    /// never waits for the disk.
    pub fn was_exhausted(&self) -> bool {
        self.was_short() || self.disk.quorum_full.load(Ordering::Relaxed)
    }

    /// Whether this member lacked disk space or memory at the last samples.
    pub fn was_short(&self) -> bool {
        self.was_disk_full() || self.was_memory_low()
    }

    fn was_memory_low(&self) -> bool {
        self.memory.is_low.load(Ordering::Relaxed)
    }

    /// Whether this member had disk space and memory to spare at the last samples.
    pub fn had_headroom(&self) -> bool {
        !self.was_short() && self.disk.had_headroom.load(Ordering::Relaxed)
    }

    /// Whether rows may wait beyond a checkpoint's size without causing a refusal, by the last
    /// samples. Free pages in the file do not help, because neither a large value nor the WAL can
    /// count on them.
    pub fn may_defer_checkpoint(&self) -> bool {
        let has_free_disk =
            self.free_disk_bytes() >= HEADROOM_BYTES && self.had_space_to_apply_ahead();
        self.had_headroom() && has_free_disk && !self.exceeds_quota(RESERVED_BYTES)
    }

    /// Whether the WAL had space for applying ahead at the last sample.
    pub fn had_space_to_apply_ahead(&self) -> bool {
        !self.disk.is_wal_tight.load(Ordering::Relaxed)
            && !self.disk.wal_full.load(Ordering::Relaxed)
    }

    /// Whether a new sample of the memory could have another result than the last.
    pub fn needs_memory_sample(&self) -> bool {
        self.was_memory_low()
            || self.limits.memory_bytes.is_some_and(|limit| self.index_bytes() > limit / 2)
    }

    /// Checks that the next checkpoint can take `cost` more bytes.
    fn check_checkpoint(&self, cost: u64, is_leader: bool) -> Result<(), Error> {
        let recent = self.recent_bytes();
        if is_leader
            && cost > MULTI_PAGE_BYTES
            && self.disk.free_bytes.load(Ordering::Relaxed) < recent + cost
        {
            // The file may have to grow by all these rows. If a checkpoint is due, it will show
            // whether it does.
            return Err(if recent >= self.limits.checkpoint_bytes {
                Error::TooManyRequests
            } else {
                Error::NoSpace
            });
        }
        if self.is_backlogged() { Err(Error::TooManyRequests) } else { Ok(()) }
    }

    /// Whether this member's disk has no space for commands that grow the store.
    pub fn is_disk_full(&self) -> bool {
        // Sample first: a member whose WAL or checkpoint is full decides from the free space how to
        // make room.
        self.is_disk_low() || self.was_disk_full()
    }

    /// Like [`Admission::is_disk_full`], but from the last sample, so that it never waits for the
    /// disk.
    pub fn was_disk_full(&self) -> bool {
        self.disk.wal_full.load(Ordering::Relaxed)
            || self.is_checkpoint_full()
            || self.disk.is_low.load(Ordering::Relaxed)
    }

    /// Describes the exhausted resource, if any, for `StatusResponse.errors`.
    pub fn shortage(&self) -> Option<&'static str> {
        if self.is_disk_full() {
            Some("the disk is full")
        } else if self.is_memory_low() {
            Some("--memory-limit is reached")
        } else {
            None
        }
    }

    /// Bytes of rows that are not yet checkpointed.
    pub fn recent_bytes(&self) -> u64 {
        self.recent_bytes.load(Ordering::Relaxed)
    }

    /// Whether more rows are waiting for a checkpoint than should be held in memory.
    pub fn is_backlogged(&self) -> bool {
        self.recent_bytes() > self.max_recent_bytes
    }

    /// Whether writes will soon be slowed down unless a checkpoint is written.
    pub fn is_nearly_backlogged(&self) -> bool {
        self.recent_bytes() > self.max_recent_bytes / 4 * 3
    }

    /// Whether checkpoint work should yield the disk to WAL syncs: clients have written recently,
    /// but not so much that the next checkpoint is urgent.
    pub fn should_yield_to_writes(&self) -> bool {
        (1..self.max_recent_bytes / 4).contains(&self.recent_bytes())
    }

    /// Accounts for newly applied rows. Only the event loop may call this.
    pub fn on_applied(&self) {
        let (recent, tombstones) = self.store.unwritten_bytes();
        self.disk.tombstone_bytes.store(tombstones, Ordering::Relaxed);
        let before = self.recent_bytes.swap(recent, Ordering::Relaxed);
        self.used_bytes.store(
            (self.used_bytes.load(Ordering::Relaxed) + recent).saturating_sub(before),
            Ordering::Relaxed,
        );
    }

    /// Restarts the accounting from the checkpoint's size. Only the event loop may call this.
    ///
    /// # Errors
    /// A fault if the size cannot be read.
    pub fn remeasure(&self) -> Result<(), Fault> {
        let measured = self.store.size().map(|size| {
            self.used_bytes.store(size.in_use, Ordering::Relaxed);
            self.free_page_bytes.store(size.file - size.in_use, Ordering::Relaxed);
        });
        self.recent_bytes.store(self.store.stats().recent_bytes as u64, Ordering::Relaxed);
        // The last sample lacks the rows that have just left `recent_bytes`.
        self.disk.check.reset();
        measured
    }

    /// Returns true if the caller should propose the NOSPACE alarm now.
    pub fn claim_alarm_proposal(&self) -> bool {
        self.alarm_proposal.try_claim(&*self.host.clock)
    }

    /// Allows the next NOSPACE proposal immediately, because none is in flight any more.
    pub fn on_alarm_applied(&self) {
        self.alarm_proposal.reset();
    }

    pub fn is_checkpoint_full(&self) -> bool {
        self.disk.checkpoint_full.load(Ordering::Relaxed)
    }

    pub fn set_checkpoint_full(&self, full: bool) {
        self.disk.checkpoint_full.store(full, Ordering::Relaxed);
    }

    pub fn set_wal_full(&self, full: bool) {
        self.disk.wal_full.store(full, Ordering::Relaxed);
    }

    pub fn set_quorum_full(&self, full: bool) {
        self.disk.quorum_full.store(full, Ordering::Relaxed);
    }

    fn is_disk_low(&self) -> bool {
        if self.disk.check.try_claim(&*self.host.clock) {
            self.sample_disk();
        }
        let low = self.unclaimed_disk_bytes() < RESERVED_BYTES;
        if self.disk.is_low.load(Ordering::Relaxed) != low
            && self.disk.is_low.swap(low, Ordering::Relaxed) != low
        {
            let path = self.storage.data_dir().display();
            match low {
                true => {
                    log::error!(path:% = path; "disk is almost full: accepting only deletions and compactions")
                }
                false => log::info!(path:% = path; "disk has free space again"),
            }
        }
        low
    }

    /// The space that remains once the admitted rows, and a tombstone for every key, are in the
    /// checkpoint.
    fn unclaimed_disk_bytes(&self) -> u64 {
        let claimed = self.recent_bytes() + self.disk.tombstone_bytes.load(Ordering::Relaxed);
        self.disk.available_bytes.load(Ordering::Relaxed).saturating_sub(claimed)
    }

    /// A disk that cannot report its free space counts as unlimited.
    fn sample_disk(&self) {
        let free = |dir: &Path| self.host.disk.free_bytes(dir).unwrap_or(u64::MAX);
        let free_bytes = free(self.storage.data_dir());
        // Asking LMDB would read a page, on which a stalled disk would block the caller's whole
        // connection.
        let free_pages = self.free_page_bytes();
        let wal_free_bytes = free(self.storage.wal_root());
        self.disk.is_wal_tight.store(wal_free_bytes < APPLY_AHEAD_FREE_BYTES, Ordering::Relaxed);
        let wal_has_space = wal_free_bytes >= WAL_RESERVED_BYTES
            || free_pages >= RESERVED_BYTES && self.storage.can_recycle_wal();
        self.disk.free_bytes.store(free_bytes, Ordering::Relaxed);
        self.disk.available_bytes.store(
            if wal_has_space { free_bytes.saturating_add(free_pages) } else { 0 },
            Ordering::Relaxed,
        );
        let headroom = if self.disk.had_headroom.load(Ordering::Relaxed) {
            HEADROOM_BYTES / 3 * 2
        } else {
            HEADROOM_BYTES
        };
        self.disk.had_headroom.store(self.unclaimed_disk_bytes() >= headroom, Ordering::Relaxed);
    }

    /// Whether the process is over its memory limit because of the key index. If the index uses
    /// less than half of the limit, rejecting writes would not help: the rest belongs to a burst of
    /// client requests and is freed when the burst ends.
    pub fn is_memory_low(&self) -> bool {
        let Some(limit) = self.limits.memory_bytes else { return false };
        if !self.memory.check.try_claim(&*self.host.clock) {
            return self.memory.is_low.load(Ordering::Relaxed);
        }
        let is_over = || {
            self.index_bytes() > limit / 2
                && host::anonymous_memory().is_some_and(|bytes| bytes > limit)
        };
        let low = is_over() && {
            // Free heap memory left by a burst does not count.
            host::trim_heap();
            is_over()
        };
        if self.memory.is_low.swap(low, Ordering::Relaxed) != low {
            match low {
                true => {
                    log::error!(limit_bytes = limit; "--memory-limit exceeded: accepting only deletions and compactions")
                }
                false => log::info!("memory use is below --memory-limit again"),
            }
        }
        low
    }

    /// Estimated memory use of the key index.
    fn index_bytes(&self) -> u64 {
        let revisions = u64::try_from(self.store.retained_revisions()).unwrap_or(0);
        self.store.index_bytes().saturating_add(revisions.saturating_mul(REVISION_BYTES))
    }
}
