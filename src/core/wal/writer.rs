//! The WAL thread, which owns the [`Wal`] so that no other thread waits for it. [`Writer::submit`]
//! and [`Writer::release`] never block on the disk. The thread delivers [`Report`]s in order.
//!
//! Everything that is queued when a sync starts goes into it, so a slower disk gets larger batches.
//! `group.rs` may delay that start. A second thread prepares and recycles segment files, so that no
//! sync waits for that work.

mod group;
mod pace;
mod timer;
mod worker;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crate::error::Fault;
use crate::host::Clock;
use crate::metrics;
use crate::raft::{Entry, HardState, Index, LogId, Unsynced};

use super::record::Payload;
use super::{FileJobResult, Wal};

use group::Writers;
use pace::Pace;
pub(crate) use timer::{SLOW_SYNC, SyncTimer};
pub use worker::Stepped;
use worker::Worker;

/// The durable state of the WAL after a sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Synced {
    /// The highest durable sequence number: every batch up to it is durable.
    pub ticket: u64,
    /// The log's last entry on disk.
    pub last: LogId,
    /// The hard state on disk.
    pub hard_state: HardState,
}

/// The work of the WAL thread since its start.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Activity {
    /// As [`Writer::written_bytes`].
    pub bytes: u64,
    pub syncs: u64,
    /// The total duration of those syncs.
    pub sync_time: Duration,
}

/// A notification from the WAL thread.
#[derive(Debug)]
pub enum Report {
    /// A sync has completed.
    Synced(Synced),
    /// Every batch up to this sequence number is durable or, if it was submitted as relaxed,
    /// written. A written batch survives a process crash, and after the next `Synced` also a power
    /// cut.
    Written(u64),
    /// The disk is full. The queue is kept, and retried every second and after each release. The
    /// next `Synced` or `Written` ends the stall.
    Stalled,
    /// A fatal error: the process must exit. This is the last report.
    Fault(Fault),
}

/// Observes each sync. It is called on the WAL thread.
pub trait Observer: Send + Sync {
    /// A sync made `bytes` bytes durable and took `duration`.
    fn synced(&self, bytes: u64, duration: Duration);
}

/// An observer that updates the WAL metrics.
pub struct Metered;

impl Observer for Metered {
    fn synced(&self, bytes: u64, duration: Duration) {
        metrics::WAL_FSYNC.observe(duration);
        metrics::WAL_BYTES.add(bytes);
    }
}

/// An observer that does nothing.
pub struct NoObserver;

impl Observer for NoObserver {
    fn synced(&self, _: u64, _: Duration) {}
}

/// A handle to the WAL thread.
pub struct Writer {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

impl Writer {
    /// Starts the WAL thread and its file job thread. `report` is called on the WAL thread and must
    /// not block.
    pub fn start(
        wal: Wal,
        observer: Arc<dyn Observer>,
        report: Box<dyn FnMut(Report) + Send>,
    ) -> Result<Writer, Fault> {
        let (worker, jobs_rx) = Worker::new(wal, observer, report);
        let shared = worker.shared.clone();
        let for_helper = shared.clone();
        let pace = Arc::new(Pace::default());
        let helper_pace = pace.clone();
        let helper = spawn("wal-spare", move || {
            for job in jobs_rx {
                for_helper.deliver_job_result(job.run_paced(&mut helper_pace.rests()));
            }
        })?;
        let thread = spawn("wal", move || {
            worker.run(|is_urgent| pace.set_urgent(is_urgent, helper.thread()));
            // The worker has dropped the channel's sender, so the helper thread exits too.
            helper.join().expect("panics abort the process");
        })?;
        Ok(Writer { shared, thread: Some(thread) })
    }

    /// Creates a writer without threads, for simulation. The caller drives its I/O through the
    /// returned [`Stepped`].
    pub fn stepped(
        wal: Wal,
        observer: Arc<dyn Observer>,
        report: Box<dyn FnMut(Report) + Send>,
    ) -> (Writer, Stepped) {
        let (worker, jobs) = Worker::new(wal, observer, report);
        (Writer { shared: worker.shared.clone(), thread: None }, Stepped::new(worker, jobs))
    }

    /// Queues a batch and returns its sequence number, starting at 1. Batches become durable in
    /// order.
    ///
    /// Never blocks on the disk. The queue itself is unbounded: the caller applies backpressure.
    pub fn submit(&self, batch: Unsynced) -> u64 {
        self.enqueue(batch, true)
    }

    /// Like [`Writer::submit`], for a batch that may be acknowledged once it is written. It is
    /// synced with the next strict batch, by [`Writer::sync`], or when the limit on unsynced data
    /// is reached.
    pub fn submit_relaxed(&self, batch: Unsynced) -> u64 {
        self.enqueue(batch, false)
    }

    /// Like [`Writer::submit`], for a follower whose commit index is `committed`.
    pub(crate) fn submit_replicated(&self, batch: Unsynced, committed: Index) -> u64 {
        if let Some(last) = batch.entries.last() {
            self.shared.lock().writers.on_replicated(last.id.index, committed);
        }
        self.submit(batch)
    }

    /// Switches to the empty WAL `log` for this batch and all later ones. Earlier batches are
    /// written to the old WAL first.
    ///
    /// The old WAL stays on disk, so recovery may find both. The checkpoint records which one is
    /// current.
    ///
    /// # Panics
    /// If an earlier switch is still pending.
    pub fn submit_to_new_wal(&self, log: Wal, batch: Unsynced) -> u64 {
        let mut state = self.shared.lock();
        assert!(state.next.is_none(), "a WAL switch is already pending");
        let sequence = state.queue.sequence;
        state.next =
            Some(Box::new(NextLog { wal: log, queue: Queue { sequence, ..Queue::default() } }));
        drop(state);
        self.submit(batch)
    }

    fn enqueue(&self, batch: Unsynced, strict: bool) -> u64 {
        let bytes = Payload::new(batch.hard_state, &batch.entries).size() as u64;
        let mut state = self.shared.lock();
        let State { queue, next, .. } = &mut *state;
        let queue = next.as_mut().map_or(queue, |next| &mut next.queue);
        queue.strict |= strict;
        let sequence = queue.add(batch, bytes);
        drop(state);
        self.shared.wake.notify_all();
        sequence
    }

    /// Requests a sync of all submitted batches. [`Report::Synced`] follows if any were unsynced.
    pub fn sync(&self) {
        self.shared.lock().sync = true;
        self.shared.wake.notify_all();
    }

    /// Continues in a new segment, unless the disk is full. No batch that is submitted after this
    /// call goes to the current segment, so a checkpoint of the entries submitted so far makes it
    /// unnecessary.
    pub(crate) fn rotate(&self) {
        self.shared.lock().rotate = true;
        self.shared.wake.notify_all();
    }

    /// How long the oldest unsynced write has waited for a sync, or zero if there is none.
    pub fn unsynced_for(&self) -> Duration {
        self.shared.since(&self.shared.unsynced_since)
    }

    /// Allows the recycling of segments that hold only entries up to `up_to`, which must be in a
    /// durable checkpoint.
    pub fn release(&self, up_to: Index) {
        let mut state = self.shared.lock();
        state.release = state.release.max(up_to);
        state.changed = true;
        drop(state);
        self.shared.wake.notify_all();
    }

    /// Bytes written since startup, padding included.
    pub fn written_bytes(&self) -> u64 {
        self.shared.written_bytes.load(Ordering::Relaxed)
    }

    /// The work done since startup.
    pub(crate) fn activity(&self) -> Activity {
        let state = self.shared.lock();
        Activity { bytes: self.written_bytes(), syncs: state.syncs, sync_time: state.sync_time }
    }

    /// Says whether the disk has time to prepare the spares for the next burst.
    pub(crate) fn set_idle(&self, is_idle: bool) {
        let mut state = self.shared.lock();
        if state.is_idle != is_idle {
            state.is_idle = is_idle;
            state.changed = true;
            drop(state);
            self.shared.wake.notify_all();
        }
    }

    /// Tells any thread how long the current write has taken so far.
    pub(crate) fn sync_timer(&self) -> Arc<SyncTimer> {
        self.shared.timer.clone()
    }

    /// Writes and syncs the queue, stops the threads, and returns the last durable index. Batches
    /// that do not fit on a full disk are dropped; they were never reported as durable.
    pub fn close(mut self) -> Index {
        self.join();
        Index(self.shared.synced_to.load(Ordering::Relaxed))
    }

    fn join(&mut self) {
        self.shared.lock().closing = true;
        self.shared.wake.notify_all();
        if let Some(thread) = self.thread.take() {
            thread.join().expect("panics abort the process");
        }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.join();
    }
}

fn spawn(name: &str, body: impl FnOnce() + Send + 'static) -> Result<JoinHandle<()>, Fault> {
    let thread = thread::Builder::new().name(name.into()).spawn(body);
    thread.map_err(|error| Fault::new(format!("cannot start the thread {name}: {error}")))
}

/// The pending batches, merged into one. Only the latest hard state is kept.
#[derive(Default)]
struct Queue {
    hard_state: Option<HardState>,
    entries: Vec<Entry>,
    bytes: u64,
    /// Sequence number of the newest batch.
    sequence: u64,
    /// Whether any of the batches must be synced before it is acknowledged.
    strict: bool,
}

impl Queue {
    /// Merges a batch into the queue and returns its sequence number.
    ///
    /// Queued entries that the batch replaces are dropped unwritten. The commit index therefore
    /// never reaches the disk together with a superseded entry, even if the queue is split over
    /// several frames.
    fn add(&mut self, batch: Unsynced, bytes: u64) -> u64 {
        self.hard_state = batch.hard_state.or(self.hard_state);
        if let Some(first) = batch.entries.first() {
            self.entries
                .truncate(self.entries.partition_point(|entry| entry.id.index < first.id.index));
        }
        if self.entries.is_empty() {
            self.entries = batch.entries;
        } else {
            self.entries.extend(batch.entries);
        }
        self.bytes += bytes;
        self.sequence += 1;
        self.sequence
    }
}

/// A WAL that the writer will switch to, and the batches queued for it.
struct NextLog {
    wal: Wal,
    queue: Queue,
}

/// Requests to the WAL thread and its counts of syncs, protected by a mutex.
#[derive(Default)]
struct State {
    queue: Queue,
    next: Option<Box<NextLog>>,
    writers: Writers,
    release: Index,
    sync: bool,
    rotate: bool,
    done: Option<FileJobResult>,
    /// See [`Writer::set_idle`].
    is_idle: bool,
    /// For [`Writer::activity`].
    syncs: u64,
    sync_time: Duration,
    /// Whether a release, a file job result or a change of `is_idle` needs handling.
    changed: bool,
    closing: bool,
}

impl State {
    /// Whether there is anything to write, sync or close. `done` is the last completely written
    /// sequence number.
    fn wants_work(&self, done: u64) -> bool {
        self.queue.sequence != done || self.has_request()
    }

    /// Whether there is a request other than a batch.
    fn has_request(&self) -> bool {
        self.closing || self.sync || self.rotate || self.next.is_some()
    }
}

/// State shared by the [`Writer`] and its threads. Times are in nanoseconds.
struct Shared {
    state: Mutex<State>,
    wake: Condvar,
    clock: Arc<dyn Clock>,
    written_bytes: AtomicU64,
    timer: Arc<SyncTimer>,
    unsynced_since: AtomicU64,
    /// Index of the last durable entry.
    synced_to: AtomicU64,
}

impl Shared {
    fn new(clock: Arc<dyn Clock>, wal: &Wal) -> Shared {
        Shared {
            state: Mutex::default(),
            wake: Condvar::new(),
            timer: Arc::new(SyncTimer::new(clock.clone())),
            clock,
            written_bytes: AtomicU64::new(0),
            unsynced_since: AtomicU64::new(0),
            synced_to: AtomicU64::new(wal.last().index.0),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("panics abort the process")
    }

    /// Blocks while the predicate holds.
    fn wait_while(&self, waits: impl Fn(&State) -> bool) {
        let state = self.wake.wait_while(self.lock(), |state| waits(state));
        drop(state.expect("panics abort the process"));
    }

    fn deliver_job_result(&self, done: FileJobResult) {
        let mut state = self.lock();
        state.done = Some(done);
        state.changed = true;
        drop(state);
        self.wake.notify_all();
    }

    /// The current time in nanoseconds. Never 0, which means idle.
    fn now_nanos(&self) -> u64 {
        nanos(self.clock.now()).max(1)
    }

    fn since(&self, moment: &AtomicU64) -> Duration {
        match moment.load(Ordering::Relaxed) {
            0 => Duration::ZERO,
            since => self.clock.now().saturating_sub(Duration::from_nanos(since)),
        }
    }
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}
