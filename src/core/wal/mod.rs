//! The write-ahead log (WAL). It makes Raft's hard state and entries durable, and recovers them at
//! startup.
//!
//! The WAL assumes this of the disk: a synced write persists; an unsynced write may be lost,
//! reordered or torn; a rename is atomic. A power cut may also destroy the flash pages being
//! written, and the synced frames in them. `page_loss.rs` bounds that loss, and format 3 avoids it.
//!
//! Invariants:
//!
//! - One frame holds everything that was queued, and costs one write and one sync (a single
//!   operation where the file system supports direct writes). The next frame is written only after
//!   that sync. With relaxed durability (`relaxed.rs`), several frames may share a sync.
//! - A synced sector is never rewritten with different bytes: after a sync, the next frame starts
//!   at a new sector.
//! - Frames overwrite space that was already written and synced. An append therefore allocates
//!   nothing, and only segment creation can find the disk full.
//! - Recovery truncates only the tail of the newest segment, and tells its caller if synced frames
//!   may be missing there. It reports any other corruption with file, offset and remedy, and
//!   skips it only if that provably loses nothing.
//! - A failed sync is never retried, because the kernel may have marked the unwritten pages clean.
//!
//! `segment.rs`, `frame.rs` and `record.rs` define the format, and `fold.rs` that of compressed
//! segments. [`Writer`] runs a [`Wal`] on its own thread.
//!
//! # Copies of a live directory
//!
//! `kubeadm upgrade` copies the live directory with `cp -r`. For such a copy, Bramble retains up to
//! 32 MiB of old WAL segments for at least five minutes, while the disk has 128 MiB free. The copy
//! is still not atomic: it can fail if `wal/` is copied before `snap/`, if several checkpoints are
//! written while `db` is read, or if a new segment starts while `wal/` is read. Check it with
//! `bramble verify`.

mod boot;
mod fold;
mod frame;
mod open;
mod page_loss;
mod pin;
mod record;
mod recover;
mod relaxed;
mod rotation;
mod segment;
mod spare;
mod tail;
mod writer;

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::error::{Fault, FaultKind, IoContext as _, is_no_space};
use crate::host::{Host, NOTE_FILE};
use crate::metrics;
use crate::raft::{Entry, HardState, Index, LogId};

use frame::{Buffer, Kind, Written};
use page_loss::is_conf_change;
use record::Payload;
use recover::Listing;
use relaxed::Run;
use segment::{Header, Name, SECTOR, Segment};
use spare::{Closed, Form, Pool};

pub(crate) use boot::BootMarker;
pub(crate) use open::{Layout, Unopened};
pub(crate) use page_loss::{MAX_LOST_ENTRIES, MAX_LOST_TERMS};
pub(crate) use pin::{Pin, Pinned};
pub(crate) use recover::inspect::{Suffix, read_only, readable_prefix};
pub(crate) use recover::scrub::scrub;
pub(crate) use recover::{Checkpointed, Recovery};
pub(crate) use spare::{FileJob, FileJobResult};
pub(crate) use writer::{Activity, SLOW_SYNC, SyncTimer, Writer};
pub use writer::{Metered, NoObserver, Observer, Report, Stepped};

/// The owner of a WAL. Every segment header records it, so that recovery detects a file from
/// another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster's id.
    pub cluster_id: u64,
    /// The member's id.
    pub member_id: u64,
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "member {:x} of cluster {:x}", self.member_id, self.cluster_id)
    }
}

/// Layout and sync settings. Existing files keep the length that they were created with.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Segment length in bytes, rounded up to whole sectors. A longer frame gets a segment sized to
    /// fit it.
    pub segment_bytes: u64,
    /// Maximum number of released segments to keep as spares. The rest are removed.
    pub max_spares: usize,
    /// Maximum size of the write buffer in bytes. A longer frame is written in chunks.
    pub buffer_bytes: usize,
    /// Skips every sync (`--unsafe-no-fsync`). A power cut may then lose or corrupt the whole WAL.
    pub no_fsync: bool,
    /// Maximum number of unsynced entries in new segments. 0 disables relaxed durability. See
    /// [`Wal::append_relaxed`].
    pub max_unsynced: u32,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            segment_bytes: 4 << 20,
            max_spares: 4,
            buffer_bytes: 1 << 20,
            no_fsync: false,
            max_unsynced: 0,
        }
    }
}

/// The state that recovery read from the WAL.
#[derive(Debug)]
pub struct Recovered {
    /// The member that owns the WAL.
    pub identity: Identity,
    /// The last hard state.
    pub hard_state: HardState,
    /// The last entry. If it precedes the checkpoint's last entry, the checkpoint and this WAL do
    /// not belong together.
    pub last: LogId,
    /// The consecutive entries after the requested index.
    pub entries: Vec<Entry>,
    /// The file and byte offset at which a torn tail was truncated, if there was one.
    pub torn: Option<(PathBuf, u64)>,
    /// Upper bound on the acknowledged entries that were lost. It is 0 unless the WAL uses relaxed
    /// durability and has no clean-shutdown marker.
    pub may_have_lost: u32,
}

/// Why an append failed.
#[derive(Debug)]
pub enum AppendError {
    /// The disk is full. The WAL is unchanged, and the caller may retry the same append.
    Full,
    /// The error is fatal: the process must exit.
    Fault(Fault),
}

impl From<Fault> for AppendError {
    fn from(fault: Fault) -> AppendError {
        AppendError::Fault(fault)
    }
}

impl AppendError {
    /// Converts the error for a caller that cannot wait for space in the WAL's `dir`, such as a
    /// start.
    pub(crate) fn into_fault(self, dir: &Path) -> Fault {
        match self {
            AppendError::Full => Fault::of(
                FaultKind::NoSpace,
                format!(
                    "cannot write the WAL in {}: no space left on the disk. Free some space",
                    dir.display()
                ),
            ),
            AppendError::Fault(fault) => fault,
        }
    }
}

/// Classifies an I/O error: a full disk can be retried, and everything else is fatal.
fn failed(operation: &str, path: &Path, error: &io::Error) -> AppendError {
    if is_no_space(error) {
        AppendError::Full
    } else {
        AppendError::Fault(Fault::io(operation, path, error))
    }
}

/// When an appended frame is synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SyncMode {
    /// Sync the frame, and all frames before it, before returning.
    Immediate,
    /// Leave the frame for a later sync if [`Wal::may_defer_sync`] allows it.
    Deferred,
}

/// The cost of one append.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Appended {
    /// Bytes written, padding included.
    pub bytes: u64,
    /// Time that the sync took.
    pub sync: Duration,
}

/// A WAL that is open for appending. Methods that access the disk block.
pub struct Wal {
    host: Host,
    dir: PathBuf,
    options: Options,
    /// [`Layout::page_bytes`]
    page_bytes: u32,
    /// [`Layout::folds`]
    folds: bool,
    current: Segment,
    /// Bytes of the frames that this process has written to the current segment.
    used_bytes: u64,
    /// The previous segment, until its seal is written.
    unsealed: Option<Segment>,
    /// Older segments, oldest first.
    closed: VecDeque<Closed>,
    pool: Pool,
    /// The highest index passed to [`Wal::release`].
    released_to: Index,
    /// The one before it, after which the previous checkpoint needs the entries.
    previously_released_to: Index,
    pin: Pin,
    /// When [`Wal::review_pin`] acts next.
    pin_review_at: Duration,
    buffer: Buffer,
    last: LogId,
    hard_state: HardState,
    /// The frames that are written but not yet synced.
    run: Run,
    /// Whether the last record is a clean-shutdown marker.
    clean: bool,
    /// Whether the next append should rotate because the current segment's format differs from the
    /// options.
    needs_new_format: bool,
    /// Whether frames may use the pages before the trailer. See [`Wal::append_in_recovery`].
    may_use_reserve: bool,
    /// Whether a write or sync has failed. No further I/O is attempted then.
    failed: bool,
    /// The boot marker, until the [`Writer`] takes it.
    marker: Option<BootMarker>,
}

impl Wal {
    /// Returns whether `dir` contains a WAL. A missing directory contains none.
    pub fn exists(host: &Host, dir: &Path) -> Result<bool, Fault> {
        Ok(!Listing::read_if_exists(&*host.disk, dir)?.segments.is_empty())
    }

    /// Whether a file with this name holds log entries: a segment, or its folded form.
    pub(crate) fn is_segment_name(name: &str) -> bool {
        matches!(Name::parse(name), Some(Name::Segment(_) | Name::Folded(_)))
    }

    /// Whether a file with this name is overwritten in place: a segment or a spare.
    pub(crate) fn is_overwritten_name(name: &str) -> bool {
        matches!(Name::parse(name), Some(Name::Segment(_) | Name::Spare(_)))
    }

    /// Removes the segments, spares and notes in `dir`, and leaves other files alone.
    ///
    /// The removal is not atomic, so call this only for a WAL that no checkpoint refers to.
    pub fn remove(host: &Host, dir: &Path) -> Result<(), Fault> {
        let listing = Listing::read_if_exists(&*host.disk, dir)?;
        let (older, newest) = listing.segments.split_at(listing.segments.len().saturating_sub(1));
        let files_of = |number: &u64| [Name::Segment(*number), Name::Folded(*number)];
        let spares = listing.spares.iter().map(|number| Name::Spare(*number));
        let unfinished = listing.unfinished.iter().map(|number| Name::Unfinished(*number));
        let note = listing.has_note_file.then(|| dir.join(NOTE_FILE));
        let mut others = spares.chain(unfinished).map(|name| name.path(dir)).chain(note);
        let remove =
            |path: PathBuf| spare::remove_if_exists(&*host.disk, &path).at("remove", &path);
        // The newest segment goes last. Older ones alone would look like a WAL that has lost its
        // end, to a member without a checkpoint.
        for segments in [older, newest].into_iter().filter(|segments| !segments.is_empty()) {
            segments.iter().flat_map(files_of).map(|name| name.path(dir)).try_for_each(remove)?;
            host.disk.sync_dir(dir).at("sync", dir)?;
        }
        others.try_for_each(remove)
    }

    /// Removes one spare from `dir` to free disk space. Returns whether there was one.
    pub(crate) fn remove_spare(host: &Host, dir: &Path) -> Result<bool, Fault> {
        let listing = Listing::read_if_exists(&*host.disk, dir)?;
        let Some(number) = listing.spares.first() else { return Ok(false) };
        let path = Name::Spare(*number).path(dir);
        host.disk.remove(&path).at("remove", &path)?;
        Ok(true)
    }

    /// Makes a hard state and entries durable with one frame and one sync.
    ///
    /// If the first entry's index is not above the last index, the entries replace the log's tail.
    /// A commit index beyond the last entry is clamped to it: the index is only a hint, and its
    /// batch may be split over several appends.
    ///
    /// # Errors
    /// [`AppendError::Full`] may be retried. After [`AppendError::Fault`], every append fails.
    ///
    /// # Panics
    /// If the entries leave a gap or replace a committed entry, or if the term decreases.
    pub fn append(
        &mut self,
        hard_state: Option<HardState>,
        entries: &[Entry],
    ) -> Result<Appended, AppendError> {
        self.append_with(SyncMode::Immediate, hard_state, entries)
    }

    fn append_with(
        &mut self,
        mode: SyncMode,
        hard_state: Option<HardState>,
        entries: &[Entry],
    ) -> Result<Appended, AppendError> {
        let last = self.check(hard_state, entries);
        let hard_state = hard_state
            .map(|state| HardState { commit: state.commit.min(last.index), ..state })
            .filter(|&state| state != self.hard_state);
        if hard_state.is_none() && entries.is_empty() {
            let sync = if mode == SyncMode::Immediate { self.sync()? } else { Duration::ZERO };
            return Ok(Appended { bytes: 0, sync });
        }
        self.write_batch(mode, hard_state, entries, last)
    }

    /// Writes and syncs a frame with `hard_state`, even if that is unchanged. Recovery ignores a
    /// new WAL until it has a frame.
    pub(crate) fn activate(&mut self, hard_state: HardState) -> Result<Appended, Fault> {
        let last = self.check(Some(hard_state), &[]);
        assert!(
            hard_state.commit <= last.index,
            "commit {} is beyond entry {last}",
            hard_state.commit
        );
        self.write_batch(SyncMode::Immediate, Some(hard_state), &[], last)
            .map_err(|error| error.into_fault(&self.dir))
    }

    /// Writes a checked batch, after which the log ends at `last`.
    fn write_batch(
        &mut self,
        mode: SyncMode,
        hard_state: Option<HardState>,
        entries: &[Entry],
        last: LogId,
    ) -> Result<Appended, AppendError> {
        if self.failed {
            return Err(Fault::new(format!(
                "cannot write to the WAL in {}: an earlier write failed",
                self.dir.display()
            ))
            .into());
        }
        let mut appended = self.append_frame(mode, Payload::new(hard_state, entries));
        match &mut appended {
            Ok(appended) => {
                let term = self.hard_state.term;
                self.clean = false;
                self.last = last;
                self.hard_state = hard_state.unwrap_or(self.hard_state);
                if page_loss::is_term_jump(term, self.hard_state.term)
                    || entries.iter().any(is_conf_change)
                {
                    appended.bytes += self.pad()?;
                }
            }
            Err(AppendError::Full) => {}
            Err(AppendError::Fault(_)) => self.failed = true,
        }
        appended
    }

    /// Asserts Raft's invariants for a batch (Raft paper, figure 2). Returns the last entry after
    /// the append.
    fn check(&self, hard_state: Option<HardState>, entries: &[Entry]) -> LogId {
        let mut last = self.last;
        for (at, entry) in entries.iter().enumerate() {
            let follows = entry.id.index.0 == last.index.0 + 1;
            let replaces =
                at == 0 && entry.id.index > self.hard_state.commit && entry.id.index <= last.index;
            assert!(
                follows || replaces,
                "entry {} cannot follow {last}, commit {}",
                entry.id,
                self.hard_state.commit
            );
            last = entry.id;
        }
        if let Some(state) = hard_state {
            assert!(
                state.term >= self.hard_state.term,
                "the term cannot decrease from {} to {}",
                self.hard_state.term,
                state.term
            );
        }
        last
    }

    fn append_frame(
        &mut self,
        mode: SyncMode,
        payload: Payload<'_>,
    ) -> Result<Appended, AppendError> {
        let payload = Payload { in_run: self.in_run(), ..payload };
        let bytes = frame::total(payload.size(), self.current.header.unit());
        let fits = bytes <= self.usable_bytes();
        let needs_new_format = std::mem::take(&mut self.needs_new_format);
        if !fits || needs_new_format {
            match self.rotate(payload) {
                // The disk has no space for a segment in the new format, so continue in the current
                // one.
                Err(AppendError::Full) if needs_new_format => {
                    return self.append_frame(mode, payload);
                }
                rotated => {
                    let sync = rotated?;
                    return Ok(Appended {
                        bytes: if self.folds { self.used_bytes } else { self.current.end },
                        sync,
                    });
                }
            }
        }
        let deferred = mode == SyncMode::Deferred && self.may_defer_sync(&payload, bytes);
        let through = !(deferred || payload.in_run.is_some() || self.options.no_fsync);
        let segment = &self.current;
        let begin = self.current.end;
        let started = self.host.clock.now();
        let Written { crc, durable } = write_frame(&mut self.buffer, segment, through, &payload)?;
        let took = self.host.clock.now().saturating_sub(started);
        metrics::WAL_WRITE.observe(took);
        self.current.end += bytes;
        self.used_bytes += bytes;
        self.current.chain = crc;
        self.run.add(payload.entries);
        let sync = match (deferred, durable) {
            (true, _) => Duration::ZERO,
            // A synchronous direct write counts as a sync of the same duration.
            (false, true) => {
                self.end_run();
                took
            }
            (false, false) => self.sync()?,
        };
        // Gaps that will be folded away do not count towards the next checkpoint.
        Ok(Appended { bytes: if self.folds { bytes } else { self.current.end - begin }, sync })
    }

    fn sync_file(&self, segment: &Segment) -> Result<Duration, Fault> {
        if self.options.no_fsync {
            return Ok(Duration::ZERO);
        }
        let start = self.host.clock.now();
        segment.file.sync_data().at("sync", &segment.path)?;
        Ok(self.host.clock.now().saturating_sub(start))
    }

    fn sync_dir(&self) -> Result<(), Fault> {
        if self.options.no_fsync {
            return Ok(());
        }
        self.host.disk.sync_dir(&self.dir).at("sync", &self.dir)
    }

    /// Releases the segments that hold only entries up to `up_to`, which must be in a durable
    /// checkpoint. Later file jobs recycle or remove them.
    pub fn release(&mut self, up_to: Index) {
        if up_to > self.released_to {
            self.previously_released_to = std::mem::replace(&mut self.released_to, up_to);
            self.pool.end_hold();
        }
        for _ in 0..self.releasable(up_to) {
            let Some(segment) = self.closed.pop_front_if(|segment| segment.form != Form::Folding)
            else {
                break;
            };
            self.pool.release(segment, self.host.clock.now());
            // Only the pin has kept this segment, and the next checkpoint may be an hour away.
            if segment.until < self.previously_released_to {
                self.pool.end_hold();
            }
        }
    }

    /// Delays the recycling of released segments. `kubeadm upgrade` copies a live data directory,
    /// the checkpoint first, and that copy needs the segments which later checkpoints release.
    /// Those of the latest release stay until the next, so that a corrupt checkpoint can be rebuilt
    /// from the previous one.
    pub(crate) fn retain_released(&mut self) {
        self.pool.retain_released(self.host.clock.now());
    }

    /// While the disk is idle, the file jobs keep several spares ready.
    fn set_idle(&mut self, is_idle: bool) {
        self.pool.set_idle(is_idle);
    }

    /// Returns the next file job, which any thread may run concurrently with appends.
    ///
    /// The caller must pass its result to [`Wal::finish_file_job`]; at most one job is outstanding.
    /// A spare is prepared at the latest when the current segment is half full.
    pub fn next_file_job(&mut self) -> Option<FileJob> {
        let now = self.host.clock.now();
        self.review_pin(now);
        let wanted = self.is_half_full();
        let foldable = (self.folds && self.unsealed.is_none()).then_some(&mut self.closed);
        self.pool.next_file_job(wanted, foldable, now)
    }

    fn is_half_full(&self) -> bool {
        self.current.end >= self.current.header.len / 2
    }

    /// Whether the next rotation is near, and no spare is ready for it.
    fn needs_spare(&self) -> bool {
        self.is_half_full() && !self.pool.has(0)
    }

    /// Accepts the result of the outstanding file job.
    ///
    /// # Errors
    /// Fails if recycling or removing a segment failed for a reason other than a full disk.
    pub fn finish_file_job(&mut self, done: FileJobResult) -> Result<(), Fault> {
        let was_folding = self.closed.iter().any(|segment| segment.form == Form::Folding);
        self.pool.finish(done, &mut self.closed, self.host.clock.now())?;
        if was_folding {
            // A release stops at a segment that is being folded.
            self.release(self.released_to);
        }
        Ok(())
    }

    /// Whether a file job is outstanding.
    fn has_outstanding_job(&self) -> bool {
        self.pool.has_outstanding_job()
    }

    /// Returns whether this append needs a spare that the outstanding file job may deliver.
    /// Appending anyway is correct, but creates a second spare.
    pub(crate) fn awaits_file_job(&self, hard_state: Option<HardState>, entries: &[Entry]) -> bool {
        let payload = Payload { in_run: self.in_run(), ..Payload::new(hard_state, entries) };
        let bytes = frame::total(payload.size(), SECTOR);
        self.pool.has_outstanding_job()
            && bytes > self.usable_bytes()
            && !self.pool.has(segment::len_for(bytes, self.page_bytes))
    }

    /// Bytes of frames that fit in the current segment and the spares, and so can be appended even
    /// if the disk is full.
    #[cfg(test)]
    pub(crate) fn reserve_bytes(&self) -> u64 {
        self.current.remaining_bytes() + self.pool.reserve_bytes()
    }

    /// The log's last entry.
    pub fn last(&self) -> LogId {
        self.last
    }

    /// The last hard state.
    pub fn hard_state(&self) -> HardState {
        self.hard_state
    }
}

/// Writes a frame of records at the segment's end. `through` requests a synchronous direct write.
fn write_frame(
    buffer: &mut Buffer,
    segment: &Segment,
    through: bool,
    payload: &Payload<'_>,
) -> Result<Written, AppendError> {
    let Segment { header: Header { nonce, .. }, chain: previous, .. } = *segment;
    let bytes = u32::try_from(payload.size()).expect("a frame is far smaller than 4 GiB");
    let header = frame::Header { kind: Kind::Records, payload: bytes, nonce, previous };
    let written =
        buffer.write(&*segment.file, segment.end, through, header, segment.header.unit(), payload);
    written.map_err(|error| failed("write", &segment.path, &error))
}
