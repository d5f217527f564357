//! Creates a WAL, or opens one and prepares its end for the next append.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::error::{Fault, IoContext as _};
use crate::host::Host;
use crate::raft::{Entry, HardState, Index, LogId};

use super::boot::{BootMarker, Phase};
use super::fold;
use super::frame::Buffer;
use super::record::Payload;
use super::recover::{self, Checkpointed, Listing, Recovery, Replayed, Wanted};
use super::relaxed::Run;
use super::rotation::{Start, first_segment};
use super::segment::{FLASH_PAGE, Header, Name, SECTOR, Segment};
use super::spare::{Closed, Form, Pool};
use super::{AppendError, Identity, Options, Pin, Recovered, Wal};

/// [`Options`], and the page size that the WAL keeps its syncs apart by.
#[derive(Clone, Copy, Debug)]
pub struct Layout {
    pub options: Options,
    /// The flash page size in bytes, a multiple of 4096. No two runs in a new segment share such a
    /// page (format 3). With 0, runs only start at a new sector.
    pub page_bytes: u32,
    /// Whether sparse segments are folded (`fold.rs`).
    pub folds: bool,
}

/// A WAL that has been read, and whose files are still unchanged.
pub(crate) struct Unopened<'a> {
    host: &'a Host,
    dir: PathBuf,
    checkpoint: Checkpointed,
    layout: Layout,
    listing: Listing,
    replayed: Replayed,
    pin: Pin,
}

impl<'a> Unopened<'a> {
    /// Reads the WAL in `dir`. With a `marker`, it allows for destroyed flash pages. With
    /// `may_repair`, it skips corruption that the checkpoint covers.
    pub(crate) fn read(
        host: &'a Host,
        dir: &Path,
        checkpoint: Checkpointed,
        layout: Layout,
        marker: Option<&BootMarker>,
        may_repair: bool,
    ) -> Result<Unopened<'a>, Fault> {
        let disk = &*host.disk;
        let listing = Listing::read(disk, dir).at("list", dir)?;
        if !layout.options.no_fsync {
            recover::bypass_cache_if_paged(disk, dir, &listing)?;
        }
        let last_exit = marker.map(BootMarker::last_exit).transpose()?;
        let replay = if may_repair { recover::replay } else { recover::replay_intact };
        let replayed = replay(disk, dir, &listing, Wanted { checkpoint, last_exit })?;
        Ok(Unopened {
            host,
            dir: dir.to_owned(),
            checkpoint,
            layout: layout.normalized(),
            listing,
            replayed,
            pin: Pin::default(),
        })
    }

    /// Applies `pin` to the segments that opening releases, and to later ones.
    pub(crate) fn with_pin(self, pin: &Pin) -> Unopened<'a> {
        Unopened { pin: pin.clone(), ..self }
    }

    pub(crate) fn recovery(&self) -> &Recovery {
        &self.replayed.recovery
    }

    /// Prepares the WAL for the next append. If the tail is suspect, it stays so on every start
    /// until the caller calls [`Wal::start_running`].
    pub(crate) fn open(self, marker: Option<&mut BootMarker>) -> Result<(Wal, Recovery), Fault> {
        let Unopened { host, dir, checkpoint, layout, listing, replayed, pin } = self;
        let dir = dir.as_path();
        let Replayed {
            recovery,
            base,
            current,
            last_run,
            wipe_to,
            needs_padding,
            missing_header,
            restart,
            mut closed,
            stale,
            unsealed,
            clean,
        } = replayed;
        if let Some(marker) = marker {
            marker.record(if recovery.is_tail_suspect {
                Phase::Recovering
            } else {
                Phase::Running
            })?;
        }
        for path in stale {
            host.disk.remove(&path).at("remove", &path)?;
        }
        for segment in
            closed.iter_mut().filter(|segment| listing.folded.contains(&segment.sequence))
        {
            if let Some(len) = fold::settle(&*host.disk, dir, segment.sequence)? {
                *segment = Closed { len, form: Form::Folded, ..*segment };
            }
        }
        let rewrite_after = if recovery.repaired.is_some() { base } else { None };
        let pool = open_pool(host, dir, &listing, layout.options)?;
        let Recovered { last, hard_state, .. } = recovery.log;
        let mut wal = Wal {
            unsealed,
            closed: closed.into(),
            last,
            hard_state,
            clean,
            pin,
            ..Wal::new(host, dir, layout, pool, current)
        };
        missing_header.into_iter().try_for_each(|at| wal.restore_header(at))?;
        let is_rewritten = rewrite_after
            .map_or(Ok(false), |base| wal.rewrite_after(base, &recovery.log.entries))?;
        if !(is_rewritten || recovery.is_tail_suspect && wal.leave_suspect_segment(restart)?) {
            wal.make_durable(last_run, wipe_to)?;
            if needs_padding {
                wal.pad()?;
            }
        }
        wal.seal()?;
        wal.release(checkpoint.kept);
        Ok((wal, recovery))
    }
}

impl From<Options> for Layout {
    /// The layout without page isolation.
    fn from(options: Options) -> Layout {
        Layout { options, page_bytes: 0, folds: false }
    }
}

impl Layout {
    /// The layout that isolates pages of the usual size, and folds the segments that this leaves
    /// sparse.
    pub(crate) fn folding(options: Options) -> Layout {
        Layout { options, page_bytes: FLASH_PAGE as u32, folds: true }
    }

    fn normalized(self) -> Layout {
        let unit = u64::from(self.page_bytes).max(SECTOR as u64);
        let segment_bytes = self.options.segment_bytes.next_multiple_of(unit).max(4 * unit);
        Layout { options: Options { segment_bytes, ..self.options }, ..self }
    }
}

impl Wal {
    /// Creates a WAL in `dir`, whose first entry will follow `base`. The directory may already
    /// exist.
    ///
    /// # Errors
    /// Fails if `dir` already contains a WAL, or on an I/O error, including a full disk.
    pub fn create(
        host: &Host,
        dir: &Path,
        identity: Identity,
        base: LogId,
        layout: impl Into<Layout>,
    ) -> Result<Wal, Fault> {
        let layout = layout.into().normalized();
        let disk = &*host.disk;
        disk.create_dir(dir).at("create", dir)?;
        let listing = Listing::read(disk, dir).at("list", dir)?;
        if let Some(&sequence) = listing.segments.first() {
            let path = Name::Segment(sequence).path(dir);
            return Err(Fault::new(format!(
                "cannot create a WAL: {} already exists",
                path.display()
            )));
        }
        let pool = open_pool(host, dir, &listing, layout.options)?;
        let header = Header {
            identity,
            sequence: 1,
            len: layout.options.segment_bytes,
            nonce: host.random.next_u64(),
            previous: 0,
            base,
            hard_state: HardState { term: base.term, vote: None, commit: base.index },
            max_unsynced: layout.options.max_unsynced,
            page_bytes: layout.page_bytes,
        };
        Ok(Wal::new(host, dir, layout, pool, first_segment(host, dir, header, layout.options)?))
    }

    /// A WAL that consists of `current`, in the state of that segment's header.
    fn new(
        host: &Host,
        dir: &Path,
        Layout { options, page_bytes, folds }: Layout,
        pool: Pool,
        current: Segment,
    ) -> Wal {
        let header = current.header;
        Wal {
            host: host.clone(),
            dir: dir.to_path_buf(),
            options,
            page_bytes,
            folds,
            used_bytes: 0,
            run: Run::at_end_of(&current),
            current,
            unsealed: None,
            closed: VecDeque::new(),
            pool,
            released_to: Index(0),
            previously_released_to: Index(0),
            pin: Pin::default(),
            pin_review_at: Duration::ZERO,
            buffer: Buffer::new(options.buffer_bytes),
            last: header.base,
            hard_state: header.hard_state,
            clean: false,
            needs_new_format: (header.max_unsynced, header.page_bytes)
                != (options.max_unsynced, page_bytes),
            may_use_reserve: false,
            failed: false,
            marker: None,
        }
    }

    /// Opens the WAL in `dir`, truncates a torn tail, and reads the entries after `after`, the
    /// checkpoint's last index. Assumes that a power cut harms only the sectors being written.
    ///
    /// # Errors
    /// Fails if the WAL is missing or corrupt, or if its identity differs from `expected`.
    pub fn open(
        host: &Host,
        dir: &Path,
        expected: Option<Identity>,
        after: Index,
        options: Options,
    ) -> Result<(Wal, Recovered), Fault> {
        let checkpoint = Checkpointed {
            identity: expected,
            kept: after,
            applied: LogId { index: after, ..LogId::default() },
        };
        let (wal, recovery) = Wal::recover(host, dir, checkpoint, Layout::from(options), None)?;
        Ok((wal, recovery.log))
    }

    /// Like [`Wal::open`]. With a `marker`, it also allows for destroyed flash pages.
    pub(super) fn recover(
        host: &Host,
        dir: &Path,
        checkpoint: Checkpointed,
        layout: Layout,
        marker: Option<&mut BootMarker>,
    ) -> Result<(Wal, Recovery), Fault> {
        Unopened::read(host, dir, checkpoint, layout, marker.as_deref(), false)?.open(marker)
    }

    /// Starts a new chain at `base` with a copy of `entries`, the rest of the log, so that no later
    /// start reads the older segments. One rename commits it. Returns false if the disk is full.
    fn rewrite_after(&mut self, base: LogId, entries: &[Entry]) -> Result<bool, Fault> {
        self.sync_file(&self.current)?;
        self.sync_dir()?;
        let start = Start {
            previous: 0,
            base,
            hard_state: HardState { commit: base.index, ..self.hard_state },
        };
        match self.rotate_from(start, Payload::new(Some(self.hard_state), entries)) {
            Ok(_) => self.pad().map(|_| true),
            Err(AppendError::Full) => Ok(false),
            Err(AppendError::Fault(fault)) => Err(fault),
        }
    }

    /// Records that startup is complete. The WAL's [`Writer`](super::Writer) records a clean
    /// shutdown in the same marker.
    pub(crate) fn start_running(&mut self, mut marker: BootMarker) -> Result<(), Fault> {
        marker.record(Phase::Running)?;
        self.marker = Some(marker);
        Ok(())
    }

    /// Makes the frames that recovery has just read durable.
    ///
    /// After a failed sync, the page cache may hold clean pages that never reached the disk. Only
    /// the last run can be affected, and rewriting its bytes dirties those pages again. The torn
    /// remainder of the run, up to `wipe_to`, is zeroed so that it cannot be mistaken for a later
    /// frame.
    ///
    /// Format 3 never writes to the pages of a synced run, and was read from the disk itself.
    fn make_durable(&mut self, last_run: Option<u64>, wipe_to: u64) -> Result<(), Fault> {
        let wipe_to = wipe_to.max(self.current.next_run());
        let Segment { header, path, file, end, .. } = &self.current;
        let mut at =
            if header.page_bytes > 0 { self.current.next_run() } else { last_run.unwrap_or(*end) };
        let mut chunk = vec![0; self.options.buffer_bytes.clamp(SECTOR, 64 * 1024)];
        while at < wipe_to {
            let until = if at < *end { *end } else { wipe_to };
            let now = chunk.len().min(usize::try_from(until - at).unwrap_or(usize::MAX));
            if at < *end {
                file.read_at(&mut chunk[..now], at).at("read", path)?;
            } else {
                chunk[..now].fill(0);
            }
            file.write_at(&chunk[..now], at).at("write", path)?;
            at += now as u64;
        }
        self.sync_file(&self.current)?;
        self.end_run();
        self.sync_dir()
    }
}

fn open_pool(host: &Host, dir: &Path, listing: &Listing, options: Options) -> Result<Pool, Fault> {
    let spares = listing.spares(&*host.disk, dir, options.segment_bytes)?;
    Ok(Pool::new(host.disk.clone(), dir.to_path_buf(), options, spares, listing.next_spare()))
}
