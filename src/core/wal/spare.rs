//! Spares: preallocated segment files. They are written and synced in full, so that rotation
//! allocates nothing and a full disk is detected early. A released segment is recycled into a spare
//! by a rename, so a steady load creates no files.
//!
//! Neither that rename nor a removal is synced until the next rotation. A crash may therefore bring
//! old names back, in any order and with newer contents. This is safe because recovery reads no
//! frames from segments older than those it needs.
//!
//! The work is split into [`FileJob`]s. They touch no segment in use, so another thread can run
//! them while frames are synced.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use crate::error::{Fault, IoContext as _};
use crate::host::{Disk, File, WRITE_BACK_BYTES};
use crate::raft::Index;

use super::fold;
use super::segment::{Header, Name};
use super::{AppendError, Options, failed};

/// Delay before the next file job after one found the disk full.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// Delay before the next file job after preparing a spare failed with another error.
const RETRY_AFTER_FAULT: Duration = Duration::from_mins(1);
/// Zeros are written one page at a time. Linux (ext4 from 6.16 on) caches a larger write as one
/// folio of that size, and then counts the whole folio as dirtied and written (`write_bytes`, dirty
/// limits) for each frame of a few hundred bytes that falls into it.
static ZEROS: [u8; 4 * 1024] = [0; 4 * 1024];

/// The spares that an idle WAL keeps for the next burst, besides one that it will soon need. With
/// the current segment, they make a new data directory 17 MB.
const READY_SPARES: usize = 3;

/// How long a released segment is retained: enough to copy a 2 GB checkpoint at 10 MB/s.
const RETENTION: Duration = Duration::from_mins(5);
/// Maximum space for retained segments, in segments of the configured length.
const RETAINED_SEGMENTS: u64 = 8;
/// Free space below which the WAL reuses retained segments instead of growing, in the same unit.
const MIN_FREE_SEGMENTS: u64 = 32;
/// Free space below which the WAL also reuses the segments of the previous checkpoint, in the same
/// unit. It is just above the reserve at which the server rejects writes.
const FULL_DISK_SEGMENTS: u64 = 6;
/// Space that a start holds for the previous checkpoint, whose position it does not know, in the
/// same unit. A checkpoint is due after three. Without a limit, runs too short for one would pile
/// them up.
const HELD_AT_START: u64 = 16;

/// A file that is ready to become a segment. Its contents are irrelevant, because the segment gets
/// a new nonce.
pub(super) struct Spare {
    pub path: PathBuf,
    pub file: Box<dyn File>,
    pub len: u64,
}

/// A segment that is no longer written.
#[derive(Clone, Copy, Debug)]
pub(super) struct Closed {
    pub sequence: u64,
    pub len: u64,
    /// The log's last index at the segment's end. The segment can be released once a checkpoint
    /// covers this index.
    pub until: Index,
    pub form: Form,
}

/// How far a closed segment has got in being folded (`fold.rs`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    /// It stays as it is.
    Plain,
    /// It may be worth folding.
    Sparse,
    /// The outstanding file job is folding it.
    Folding,
    Folded,
}

impl Closed {
    pub(super) fn of(header: &Header, until: Index) -> Closed {
        let form = if header.page_bytes > 0 { Form::Sparse } else { Form::Plain };
        Closed { sequence: header.sequence, len: header.len, until, form }
    }

    /// Estimates the space that the segment takes once it is folded, if it can be.
    pub(super) fn folded_len(&self) -> u64 {
        match self.form {
            Form::Sparse | Form::Folding => fold::max_sparse_bytes(self.len),
            Form::Plain | Form::Folded => self.len,
        }
    }
}

/// A background job that prepares a spare, folds a segment, or recycles or removes a released one.
pub struct FileJob {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    no_fsync: bool,
    task: Task,
}

#[derive(Clone, Copy)]
enum Task {
    Prepare { number: u64, len: u64 },
    Recycle { segment: Closed, number: u64 },
    Remove { segment: Closed },
    Fold { segment: Closed, number: u64 },
}

/// The result of a [`FileJob`].
pub struct FileJobResult {
    task: Task,
    result: Result<Option<Spare>, AppendError>,
    /// The length of the folded copy that the job wrote.
    folded_len: Option<u64>,
}

impl FileJob {
    /// Runs the job. Blocks on the disk.
    pub fn run(self) -> FileJobResult {
        self.run_paced(&mut || ())
    }

    /// Like [`FileJob::run`], and calls `rest` between the steps in which it writes a new spare.
    pub(super) fn run_paced(self, rest: &mut dyn FnMut()) -> FileJobResult {
        let mut folded_len = None;
        let result = match self.task {
            Task::Prepare { number, len } => self.prepare(number, len, rest).map(Some),
            Task::Recycle { segment, number } => self.recycle(segment, number),
            Task::Remove { segment } => self.remove(segment).map(|()| None),
            Task::Fold { segment, number } => {
                fold::write(&*self.disk, &self.dir, segment.sequence, self.no_fsync).and_then(
                    |len| {
                        folded_len = len;
                        if len.is_some() { self.recycle(segment, number) } else { Ok(None) }
                    },
                )
            }
        };
        FileJobResult { task: self.task, result, folded_len }
    }

    fn prepare(&self, number: u64, len: u64, rest: &mut dyn FnMut()) -> Result<Spare, AppendError> {
        let unfinished = Name::Unfinished(number).path(&self.dir);
        let path = Name::Spare(number).path(&self.dir);
        let written =
            write_zeros(&*self.disk, &unfinished, len, self.no_fsync, rest).and_then(|file| {
                self.disk
                    .rename(&unfinished, &path)
                    .map_err(|error| failed("rename", &unfinished, &error))?;
                Ok(Spare { path, file, len })
            });
        if written.is_err() {
            // Free the partial file, which holds no data. It may not exist if even its creation
            // failed.
            remove_if_exists(&*self.disk, &unfinished).at("remove", &unfinished)?;
        }
        written
    }

    /// Returns `None` if corruption has removed or truncated the file.
    fn recycle(&self, segment: Closed, number: u64) -> Result<Option<Spare>, AppendError> {
        let from = Name::Segment(segment.sequence).path(&self.dir);
        let path = Name::Spare(number).path(&self.dir);
        let intact = self
            .disk
            .open(&from)
            .ok()
            .filter(|file| file.len().is_ok_and(|len| len == segment.len));
        let Some(file) = intact else { return self.remove(segment).map(|()| None) };
        self.disk.rename(&from, &path).map_err(|error| failed("rename", &from, &error))?;
        Ok(Some(Spare { path, file, len: segment.len }))
    }

    fn remove(&self, segment: Closed) -> Result<(), AppendError> {
        let folded = (segment.form == Form::Folded).then_some(Name::Folded(segment.sequence));
        [Name::Segment(segment.sequence)].into_iter().chain(folded).try_for_each(|name| {
            let path = name.path(&self.dir);
            remove_if_exists(&*self.disk, &path).map_err(|error| failed("remove", &path, &error))
        })
    }
}

pub(super) fn remove_if_exists(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    disk.remove(path)
        .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

/// Creates a file of `len` zeros, written and synced. Merely reserving the blocks would make later
/// syncs write metadata. It calls `rest` after each step that has reached the device.
pub(super) fn write_zeros(
    disk: &dyn Disk,
    path: &Path,
    len: u64,
    no_fsync: bool,
    rest: &mut dyn FnMut(),
) -> Result<Box<dyn File>, AppendError> {
    const STEP: u64 = WRITE_BACK_BYTES as u64;
    let file = disk.create(path).map_err(|error| failed("create", path, &error))?;
    let mut at = 0;
    while at < len {
        let now = ZEROS.len().min(usize::try_from(len - at).unwrap_or(usize::MAX));
        file.write_at(&ZEROS[..now], at).map_err(|error| failed("write", path, &error))?;
        at += now as u64;
        if !no_fsync && at % STEP == 0 {
            file.write_back(at - STEP, STEP).map_err(|error| failed("write", path, &error))?;
            rest();
        }
    }
    if !no_fsync {
        file.sync_data().map_err(|error| failed("sync", path, &error))?;
    }
    Ok(file)
}

/// The available spares and the released segments that can be recycled. At most one file job is
/// outstanding.
pub(super) struct Pool {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    options: Options,
    spares: Vec<Spare>,
    /// The number of spares to prepare before any is needed.
    ready: usize,
    /// Segments that may be recycled now, oldest first.
    released: VecDeque<Closed>,
    /// Newer released segments that keep their names for now, with the time of their release.
    /// `None` if retention is off.
    retained: Option<VecDeque<(Closed, Duration)>>,
    /// The newest released segments, which the previous checkpoint needs, and the time of their
    /// release.
    held: VecDeque<(Closed, Duration)>,
    next_number: u64,
    /// Whether a file job is outstanding.
    job_outstanding: bool,
    /// No file job starts before this time.
    retry_at: Duration,
}

impl Pool {
    /// Creates a pool. `next_number` must exceed the number of every existing spare.
    pub(super) fn new(
        disk: Arc<dyn Disk>,
        dir: PathBuf,
        options: Options,
        spares: Vec<Spare>,
        next_number: u64,
    ) -> Pool {
        let released = VecDeque::new();
        Pool {
            disk,
            dir,
            options,
            spares,
            ready: 0,
            released,
            retained: None,
            held: VecDeque::new(),
            next_number,
            job_outstanding: false,
            retry_at: Duration::ZERO,
        }
    }

    pub(super) fn set_idle(&mut self, is_idle: bool) {
        self.ready = if is_idle { READY_SPARES } else { 0 };
    }

    /// Accepts a segment whose entries are all in the checkpoint. Segments must arrive oldest
    /// first.
    pub(super) fn release(&mut self, segment: Closed, now: Duration) {
        self.retry_at = Duration::ZERO;
        if self.retained.is_none() {
            return self.released.push_back(segment);
        }
        self.held.push_back((segment, now));
        self.end_retention_if_disk_is_low();
    }

    /// Lets the segments that were released so far expire: no checkpoint on disk needs them any
    /// more, or the disk is full.
    pub(super) fn end_hold(&mut self) {
        let Some(retained) = &mut self.retained else { return };
        retained.append(&mut self.held);
        while retained.iter().map(|(segment, _)| segment.len).sum::<u64>()
            > RETAINED_SEGMENTS * self.options.segment_bytes
        {
            self.released.extend(retained.pop_front().map(|(segment, _)| segment));
        }
    }

    /// Turns retention on, also for the segments that are already released.
    pub(super) fn retain_released(&mut self, now: Duration) {
        self.retained.get_or_insert_default();
        let mut bytes = 0;
        let excess = self.released.iter().rposition(|segment| {
            bytes += segment.len;
            bytes > HELD_AT_START * self.options.segment_bytes
        });
        let newest = self.released.split_off(excess.map_or(0, |last| last + 1));
        for segment in newest {
            self.release(segment, now);
        }
    }

    fn end_retention_if_disk_is_low(&mut self) {
        if self.held.is_empty() && self.retained.as_ref().is_none_or(VecDeque::is_empty) {
            return;
        }
        let free = self.free_segments();
        if free < FULL_DISK_SEGMENTS {
            self.end_hold();
        }
        if free < MIN_FREE_SEGMENTS {
            self.released.extend(
                self.retained
                    .iter_mut()
                    .flat_map(|retained| retained.drain(..))
                    .map(|(segment, _)| segment),
            );
        }
    }

    /// The free disk space, in segments.
    fn free_segments(&self) -> u64 {
        self.disk.free_bytes(&self.dir).map_or(u64::MAX, |free| free / self.options.segment_bytes)
    }

    /// Makes the oldest retained segment recyclable if it was released at `latest` or before.
    fn end_oldest_retention(&mut self, latest: Duration) {
        let oldest = self
            .retained
            .as_mut()
            .and_then(|retained| retained.pop_front_if(|(_, released)| *released <= latest));
        self.released.extend(oldest.map(|(segment, _)| segment));
    }

    /// Bytes of frames that fit in the spares.
    #[cfg(test)]
    pub(super) fn reserve_bytes(&self) -> u64 {
        self.spares.iter().map(|spare| super::segment::frame_capacity(spare.len)).sum()
    }

    /// Whether a spare of at least `len` bytes is available.
    pub(super) fn has(&self, len: u64) -> bool {
        self.spares.iter().any(|spare| spare.len >= len)
    }

    /// Whether a file job is outstanding. Its result may add a spare.
    pub(super) fn has_outstanding_job(&self) -> bool {
        self.job_outstanding
    }

    /// Returns the next background job, if any. `wanted` means that a spare will be needed soon.
    /// To get one, the job may fold one of `foldable`.
    pub(super) fn next_file_job(
        &mut self,
        wanted: bool,
        foldable: Option<&mut VecDeque<Closed>>,
        now: Duration,
    ) -> Option<FileJob> {
        if self.job_outstanding || now < self.retry_at {
            return None;
        }
        let is_needed = wanted && self.spares.is_empty();
        let is_useful = self.spares.len() < self.ready + usize::from(wanted)
            && self.free_segments() >= MIN_FREE_SEGMENTS;
        // An expired segment stays until its file is needed. Removing it would only mean writing a
        // new one in the next burst.
        if (self.spares.is_empty() || is_useful) && self.released.is_empty() {
            if let Some(latest) = now.checked_sub(RETENTION) {
                self.end_oldest_retention(latest);
            }
            if is_needed {
                self.end_retention_if_disk_is_low();
            }
        }
        let task = match self.released.pop_front() {
            Some(segment) => self.task_for(segment),
            None if is_needed || is_useful => {
                let is_full = self.free_segments() == 0;
                match foldable.and_then(|closed| self.fold(closed)) {
                    Some(task) => task,
                    // The attempt would fail, and would fill the disk for other processes
                    // meanwhile.
                    None if is_full => {
                        self.retry_at = now + RETRY_AFTER;
                        return None;
                    }
                    None => self.prepare(self.options.segment_bytes),
                }
            }
            None => return None,
        };
        self.job_outstanding = true;
        Some(self.job(task))
    }

    /// Chooses the oldest sparse segment for folding, which writes far less than a new spare would.
    fn fold(&mut self, closed: &mut VecDeque<Closed>) -> Option<Task> {
        let segment = closed.iter_mut().find(|segment| {
            segment.form == Form::Sparse && segment.len == self.options.segment_bytes
        })?;
        segment.form = Form::Folding;
        Some(Task::Fold { segment: *segment, number: self.number() })
    }

    /// Accepts the result of the outstanding file job, and records a fold in `closed`.
    pub(super) fn finish(
        &mut self,
        done: FileJobResult,
        closed: &mut VecDeque<Closed>,
        now: Duration,
    ) -> Result<(), Fault> {
        self.job_outstanding = false;
        if let Some(segment) = closed.iter_mut().find(|segment| segment.form == Form::Folding) {
            *segment = match (done.folded_len, &done.result) {
                (Some(len), _) => Closed { len, form: Form::Folded, ..*segment },
                (None, Err(AppendError::Full)) => Closed { form: Form::Sparse, ..*segment },
                (None, _) => Closed { form: Form::Plain, ..*segment },
            };
        }
        match done.result {
            Ok(spare) => self.spares.extend(spare),
            Err(AppendError::Fault(fault))
                if matches!(done.task, Task::Prepare { .. } | Task::Fold { .. }) =>
            {
                // Nothing depends on this spare yet. A rotation that needs one creates it
                // synchronously, and fails if that does.
                log::error!(error:% = fault; "cannot preallocate a WAL segment; will retry");
                self.retry_at = now + RETRY_AFTER_FAULT;
            }
            Err(AppendError::Fault(fault)) => return Err(fault),
            Err(AppendError::Full) => {
                self.retry_at = now + RETRY_AFTER;
                if let Task::Recycle { segment, .. } | Task::Remove { segment } = done.task {
                    self.released.push_front(segment);
                }
            }
        }
        Ok(())
    }

    /// Takes a spare of at least `len` bytes, and creates one synchronously if none is available.
    pub(super) fn take(&mut self, len: u64) -> Result<Spare, AppendError> {
        if self.spares.is_empty() && self.released.is_empty() {
            // No spare was prepared in time, or the disk refused one. Appends take priority over
            // retention.
            self.end_oldest_retention(Duration::MAX);
        }
        while !self.job_outstanding
            && !self.has(len)
            && self.released.front().is_some_and(|segment| segment.len >= len)
        {
            let segment = self.released.pop_front().expect("the loop condition checked the front");
            let task = self.task_for(segment);
            let done = self.job(task).run();
            if let Err(AppendError::Full) = done.result {
                self.released.push_front(segment);
                break;
            }
            self.spares.extend(done.result?);
        }
        if let Some(at) = self.spares.iter().position(|spare| spare.len >= len) {
            return Ok(self.spares.swap_remove(at));
        }
        let task = self.prepare(len.max(self.options.segment_bytes));
        match self.job(task).run().result {
            Err(AppendError::Full) if !self.held.is_empty() => {
                self.end_hold();
                self.take(len)
            }
            prepared => Ok(prepared?.expect("a prepared spare")),
        }
    }

    /// Returns an unused spare to the pool.
    pub(super) fn put_back(&mut self, spare: Spare) {
        self.spares.push(spare);
    }

    fn job(&self, task: Task) -> FileJob {
        FileJob {
            disk: self.disk.clone(),
            dir: self.dir.clone(),
            no_fsync: self.options.no_fsync,
            task,
        }
    }

    fn prepare(&mut self, len: u64) -> Task {
        Task::Prepare { number: self.number(), len }
    }

    fn task_for(&mut self, segment: Closed) -> Task {
        let is_reusable = segment.form != Form::Folded && segment.len == self.options.segment_bytes;
        if is_reusable && self.spares.len() < self.options.max_spares + self.ready {
            Task::Recycle { segment, number: self.number() }
        } else {
            Task::Remove { segment }
        }
    }

    fn number(&mut self) -> u64 {
        self.next_number += 1;
        self.next_number - 1
    }
}
