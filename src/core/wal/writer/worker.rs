//! The WAL thread's state machine. It works in steps, and waits for work between them.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use super::group::{Delay, GroupCommit};
use super::timer::SlowSyncLog;
use super::{Observer, Queue, Report, Shared, State, Synced};
use crate::error::Fault;
use crate::raft::{Entry, Index};
use crate::wal::boot::Phase;
use crate::wal::{AppendError, Appended, BootMarker, FileJob, Wal, record};

/// A frame ends with the entry that takes it to this many bytes. The limit bounds memory use, not
/// the size of an entry.
const FRAME_BYTES: usize = 1 << 20;
/// Retry interval while the disk is full.
const RETRY_EVERY: Duration = Duration::from_secs(1);

/// The state owned by the WAL thread. All its work happens in [`Worker::step`].
pub(super) struct Worker {
    wal: Wal,
    /// Outlives a switch to another WAL.
    marker: Option<BootMarker>,
    pub(super) shared: Arc<Shared>,
    observer: Arc<dyn Observer>,
    report: Box<dyn FnMut(Report) + Send>,
    jobs: mpsc::Sender<FileJob>,
    /// The batches that are being written.
    in_flight: Option<InFlight>,
    stalled: bool,
    /// The last sequence number whose batch is completely written, and synced if it is strict.
    done: u64,
    /// Whether a written frame has not been reported as durable yet.
    has_unsynced: bool,
    /// Bytes written since the last sync.
    unsynced_bytes: u64,
    slow_syncs: SlowSyncLog,
    group: GroupCommit,
    /// The delay that the last sync asked for.
    delay: Option<Delay>,
    /// The time that a sync takes in a simulation, whose clock does not advance during a step.
    simulated_sync: Option<Duration>,
}

/// Batches taken from the queue, to be written in as few frames as [`FRAME_BYTES`] allows.
struct InFlight {
    queue: Queue,
    /// Number of entries already written.
    written: usize,
    /// Whether to sync after the last frame.
    sync: bool,
}

/// The event that the WAL thread waits for after a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wait {
    /// Nothing: the next step can run at once.
    Nothing,
    /// A new request.
    Work,
    /// The result of the outstanding file job.
    FileJob,
    /// Free disk space: a release, a file job result, or the retry interval.
    DiskSpace,
    /// The writer has stopped.
    Stopped,
}

impl Worker {
    /// Returns the worker and a channel of file jobs, which the caller must arrange to run.
    pub(super) fn new(
        mut wal: Wal,
        observer: Arc<dyn Observer>,
        report: Box<dyn FnMut(Report) + Send>,
    ) -> (Worker, Receiver<FileJob>) {
        let shared = Arc::new(Shared::new(wal.host.clock.clone(), &wal));
        let (jobs, jobs_rx) = mpsc::channel();
        let worker = Worker {
            marker: wal.marker.take(),
            wal,
            shared,
            observer,
            report,
            jobs,
            in_flight: None,
            stalled: false,
            done: 0,
            has_unsynced: false,
            unsynced_bytes: 0,
            slow_syncs: SlowSyncLog::default(),
            group: GroupCommit::default(),
            delay: None,
            simulated_sync: None,
        };
        (worker, jobs_rx)
    }

    /// Runs until the writer stops. After each step, it tells `set_urgent` whether an append or the
    /// shutdown may wait for a file job.
    pub(super) fn run(mut self, set_urgent: impl Fn(bool)) {
        loop {
            let wait = self.step();
            set_urgent(!matches!(wait, Wait::Nothing | Wait::Work) || self.wal.needs_spare());
            match wait {
                Wait::Nothing => self.wait_for_group(),
                Wait::Work => {
                    self.shared.wait_while(|state| !state.changed && !state.wants_work(self.done))
                }
                Wait::FileJob => self.shared.wait_while(|state| state.done.is_none()),
                Wait::DiskSpace => {
                    let waits = |state: &mut State| !state.changed && !state.closing;
                    let waited =
                        self.shared.wake.wait_timeout_while(self.shared.lock(), RETRY_EVERY, waits);
                    drop(waited.expect("panics abort the process"));
                }
                Wait::Stopped => return,
            }
        }
    }

    fn take_delay(&mut self) -> Option<Delay> {
        self.delay.take().filter(|_| self.in_flight.is_none())
    }

    /// Delays the next batch if the last sync asked for that.
    fn wait_for_group(&mut self) {
        let Some(Delay { entries, timeout }) = self.take_delay() else { return };
        let is_incomplete = |state: &mut State| is_group_incomplete(state, entries);
        let waited =
            self.shared.wake.wait_timeout_while(self.shared.lock(), timeout, is_incomplete);
        self.group.on_delay_ended(waited.expect("panics abort the process").1.timed_out());
    }

    /// Writes one frame, or handles other pending requests.
    fn step(&mut self) -> Wait {
        self.try_step().unwrap_or_else(|fault| {
            (self.report)(Report::Fault(fault));
            Wait::Stopped
        })
    }

    fn try_step(&mut self) -> Result<Wait, Fault> {
        self.maintain_files()?;
        let in_flight = match self.in_flight.take() {
            Some(in_flight) => in_flight,
            None => {
                let mut state = self.shared.lock();
                let closing = state.closing;
                let sync = std::mem::take(&mut state.sync);
                let rotate = std::mem::take(&mut state.rotate);
                let sequence = state.queue.sequence;
                let queue =
                    std::mem::replace(&mut state.queue, Queue { sequence, ..Queue::default() });
                drop(state);
                if rotate {
                    self.sync()?;
                    self.timed(Wal::leave_segment)?;
                }
                if sequence == self.done {
                    if sync {
                        self.sync()?;
                    }
                    return if closing { self.shut_down() } else { self.switch_wal() };
                }
                InFlight { queue, written: 0, sync }
            }
        };
        self.write(in_flight)
    }

    /// Switches to the next WAL, if there is one. All batches for the current WAL must be written.
    fn switch_wal(&mut self) -> Result<Wait, Fault> {
        if self.shared.lock().next.is_none() {
            return Ok(Wait::Work);
        }
        self.sync()?;
        if self.wal.has_outstanding_job() {
            // The job's result belongs to the current WAL.
            return Ok(Wait::FileJob);
        }
        let mut state = self.shared.lock();
        let next = state.next.take().expect("only this thread takes the next WAL");
        state.queue = next.queue;
        state.release = Index(0);
        drop(state);
        self.wal = next.wal;
        Ok(Wait::Nothing)
    }

    /// Syncs the WAL and records the clean shutdown.
    fn shut_down(&mut self) -> Result<Wait, Fault> {
        self.sync()?;
        self.wal.mark_clean_shutdown()?;
        self.marker.iter_mut().try_for_each(|marker| marker.record(Phase::Stopped))?;
        Ok(Wait::Stopped)
    }

    /// Syncs and reports the written frames, unless they are already reported as durable.
    fn sync(&mut self) -> Result<(), Fault> {
        if self.has_unsynced {
            let sync = self.timed(Wal::sync)?;
            self.synced(Appended { bytes: 0, sync });
        }
        Ok(())
    }

    /// Runs a disk operation under the sync timer.
    fn timed<T>(&mut self, operation: impl FnOnce(&mut Wal) -> T) -> T {
        self.shared.timer.start();
        let result = operation(&mut self.wal);
        self.shared.timer.stop();
        result
    }

    /// Handles releases and file jobs.
    fn maintain_files(&mut self) -> Result<(), Fault> {
        let mut state = self.shared.lock();
        state.changed = false;
        let release = state.release;
        let done = state.done.take();
        self.wal.set_idle(state.is_idle);
        drop(state);
        self.wal.release(release);
        if let Some(done) = done {
            self.wal.finish_file_job(done)?;
        }
        if let Some(job) = self.wal.next_file_job() {
            self.jobs.send(job).expect("the file job thread outlives the WAL thread");
        }
        Ok(())
    }

    /// Writes the next frame.
    fn write(&mut self, mut in_flight: InFlight) -> Result<Wait, Fault> {
        let queue = &in_flight.queue;
        let entries = &queue.entries[in_flight.written..];
        self.shared.timer.start();
        self.marker.iter_mut().try_for_each(BootMarker::retry_running)?;
        let now = &entries[..frame_entries(entries)];
        if self.wal.awaits_file_job(queue.hard_state, now) {
            self.in_flight = Some(in_flight);
            return Ok(Wait::FileJob);
        }
        let Some(appended) = self.append(queue, now)? else {
            self.in_flight = Some(in_flight);
            return self.wait_for_disk_space();
        };
        in_flight.written += now.len();
        let all = in_flight.written == in_flight.queue.entries.len();
        if all {
            self.done = in_flight.queue.sequence;
        }
        self.shared.written_bytes.fetch_add(appended.bytes, Ordering::Relaxed);
        self.unsynced_bytes += appended.bytes;
        if self.wal.is_synced() {
            self.synced(appended)
        } else {
            self.written()
        }
        // Seal after reporting, so that the seal's sync does not delay this acknowledgement.
        if self.wal.unsealed.is_some() {
            self.timed(Wal::seal)?;
        }
        if !all {
            self.in_flight = Some(in_flight);
        } else if in_flight.sync {
            self.sync()?;
        }
        Ok(Wait::Nothing)
    }

    fn synced(&mut self, appended: Appended) {
        (self.stalled, self.has_unsynced) = (false, false);
        self.shared.unsynced_since.store(0, Ordering::Relaxed);
        let last = self.wal.last().index.0;
        let entries = last.saturating_sub(self.shared.synced_to.swap(last, Ordering::Relaxed));
        let entries = usize::try_from(entries).unwrap_or(0);
        let took = self.simulated_sync.unwrap_or(appended.sync);
        // Count the queue before the report, which brings the writers back.
        let mut state = self.shared.lock();
        state.syncs += 1;
        state.sync_time += took;
        let queued = state.queue.entries.len();
        let writers = state.writers.on_synced(entries, queued);
        drop(state);
        self.delay = self.group.on_synced(entries, took, writers);
        let bytes = std::mem::take(&mut self.unsynced_bytes);
        if bytes > 0 {
            self.observer.synced(bytes, appended.sync);
        }
        let synced =
            Synced { ticket: self.done, last: self.wal.last(), hard_state: self.wal.hard_state() };
        (self.report)(Report::Synced(synced));
        self.slow_syncs.on_synced(appended.sync, &*self.shared.clock);
    }

    /// Reports a frame that is written but not yet synced.
    fn written(&mut self) {
        (self.stalled, self.has_unsynced) = (false, true);
        let since = &self.shared.unsynced_since;
        // No race: only this thread stores the value.
        if since.load(Ordering::Relaxed) == 0 {
            since.store(self.shared.now_nanos(), Ordering::Relaxed);
        }
        (self.report)(Report::Written(self.done));
    }

    /// Appends one frame; `None` if the disk is full.
    fn append(&mut self, queue: &Queue, entries: &[Entry]) -> Result<Option<Appended>, Fault> {
        let appended = match queue.strict {
            true => self.wal.append(queue.hard_state, entries),
            false => self.wal.append_relaxed(queue.hard_state, entries),
        };
        self.shared.timer.stop();
        match appended {
            Ok(appended) => Ok(Some(appended)),
            Err(AppendError::Full) => Ok(None),
            Err(AppendError::Fault(fault)) => Err(fault),
        }
    }

    /// Handles a full disk. Syncs first, because the checkpoint that would free space may be
    /// waiting for that sync. Drops the remaining batches if the writer is closing.
    fn wait_for_disk_space(&mut self) -> Result<Wait, Fault> {
        self.sync()?;
        if !self.stalled {
            self.stalled = true;
            (self.report)(Report::Stalled);
        }
        if self.shared.lock().closing { self.shut_down() } else { Ok(Wait::DiskSpace) }
    }
}

/// Runs the work of a [`super::Writer::stepped`] one step at a time, in place of its threads.
pub struct Stepped {
    worker: Worker,
    jobs: Receiver<FileJob>,
    /// Whether the writer has stopped, after a fault or on request.
    stopped: bool,
    /// The number of entries that the next sync waits for, and until when.
    group: Option<(usize, Duration)>,
}

impl Stepped {
    pub(super) fn new(worker: Worker, jobs: Receiver<FileJob>) -> Stepped {
        Stepped { worker, jobs, stopped: false, group: None }
    }

    /// Writes one frame, or handles other pending requests. If the disk is full, the next step
    /// retries.
    pub fn step(&mut self) {
        self.stopped = self.stopped || self.worker.step() == Wait::Stopped;
    }

    /// Like [`Stepped::step`], with the group commit of a disk whose syncs take `sync_time`.
    /// Returns false if it only waits.
    pub(crate) fn step_grouped(&mut self, sync_time: Duration) -> bool {
        let now = self.worker.shared.clock.now();
        if let Some((entries, until)) = self.group {
            let is_incomplete = is_group_incomplete(&self.worker.shared.lock(), entries);
            if is_incomplete && now < until {
                return false;
            }
            self.worker.group.on_delay_ended(is_incomplete);
        }
        self.worker.simulated_sync = Some(sync_time);
        self.step();
        self.group = self.worker.take_delay().map(|delay| (delay.entries, now + delay.timeout));
        true
    }

    /// Runs the pending file job, if there is one.
    pub fn run_file_job(&mut self) {
        if let Ok(job) = self.jobs.try_recv() {
            self.worker.shared.deliver_job_result(job.run());
        }
    }

    /// Whether a step has work to do. A write that is stalled by a full disk counts as work.
    pub fn has_work(&self) -> bool {
        let state = self.worker.shared.lock();
        !self.stopped
            && (self.worker.in_flight.is_some()
                || state.changed
                || state.wants_work(self.worker.done))
    }

    /// Writes and syncs the queue, and stops. Batches that do not fit on a full disk are dropped.
    pub fn finish(&mut self) {
        self.worker.shared.lock().closing = true;
        while !self.stopped {
            self.step();
            self.run_file_job();
        }
    }
}

/// Whether the next sync should keep waiting for a group of `entries` entries.
fn is_group_incomplete(state: &State, entries: usize) -> bool {
    let queue = &state.queue;
    let is_relaxed = !queue.strict && !queue.entries.is_empty();
    state.writers.waiting(&queue.entries) < entries
        && queue.bytes < FRAME_BYTES as u64
        && !is_relaxed
        && !state.has_request()
}

/// The number of entries for the next frame: all of them, or enough to reach [`FRAME_BYTES`].
fn frame_entries(entries: &[Entry]) -> usize {
    let mut bytes = 0;
    for (at, (before, entry)) in record::pairs(entries).enumerate() {
        bytes += record::entry_size(before, entry);
        if bytes >= FRAME_BYTES {
            return at + 1;
        }
    }
    entries.len()
}
