//! WAL recovery at startup.
//!
//! A power cut can tear only the frames written since the last sync: the last run of the newest
//! segment. `tail.rs` distinguishes that torn tail, which is truncated, from corruption. Any other
//! failed check is corruption, and recovery fails. There are two exceptions: a power cut that
//! destroys a whole flash page (`page_loss.rs`), and corruption that the checkpoint covers
//! (`covered.rs`). Nothing here changes a file.

mod covered;
pub(super) mod inspect;
pub(super) mod scrub;

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::pin::PINNED_SEGMENTS;
use crate::error::{Fault, IoContext as _};
use crate::host::{Disk, NOTE_FILE};
use crate::raft::{Entry, EntryKind, HardState, Index, LogId};

use super::boot::LastExit;
use super::fold;
use super::frame::Kind;
use super::page_loss::is_term_jump;
use super::record::{self, InRun, Record};
use super::segment::{FLASH_PAGE, Header, Name, SECTOR, Segment};
use super::spare::{Closed, Form, Spare};
use super::tail::{Frame, Tail, Window};
use super::{Identity, MAX_LOST_ENTRIES, Recovered};
use covered::Gap;

/// The identity and log positions in the checkpoint, which the WAL must match.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Checkpointed {
    /// The owner. `None` if the checkpoint is empty.
    pub identity: Option<Identity>,
    /// The entries after this index are wanted.
    pub kept: Index,
    /// The last entry that the checkpoint covers.
    pub applied: LogId,
}

/// The result of a recovery that allows for destroyed flash pages.
#[derive(Debug)]
pub(crate) struct Recovery {
    pub log: Recovered,
    /// The entry before `log.entries`, if the WAL lost entries that the checkpoint covers and now
    /// starts later than requested.
    pub base: Option<LogId>,
    /// Whether synced entries, terms and votes may be missing from the end. See `page_loss.rs`.
    pub is_tail_suspect: bool,
    /// Whether the machine went down while the last process ran.
    pub is_after_power_cut: bool,
    /// Whether the tail is not only suspect, but known to have lost synced frames.
    pub has_lost_synced_frames: bool,
    /// The corruption that was skipped without loss, as one sentence. The log then starts at the
    /// checkpoint's last entry.
    pub repaired: Option<String>,
}

/// The WAL files in a directory, by number.
#[derive(Default)]
pub(super) struct Listing {
    /// Sequence numbers, ascending, including those of folded segments.
    pub segments: Vec<u64>,
    pub folded: Vec<u64>,
    pub spares: Vec<u64>,
    pub unfinished: Vec<u64>,
    /// Whether the directory has a [`NOTE_FILE`].
    pub has_note_file: bool,
}

impl Listing {
    /// Like [`Listing::read`], but treats a missing directory as empty.
    pub(super) fn read_if_exists(disk: &dyn Disk, dir: &Path) -> Result<Listing, Fault> {
        match Listing::read(disk, dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Listing::default()),
            listing => listing.at("list", dir),
        }
    }

    /// Lists `dir`, ignoring files that do not belong to the WAL.
    pub(super) fn read(disk: &dyn Disk, dir: &Path) -> io::Result<Listing> {
        let mut listing = Listing::default();
        for name in disk.list(dir)? {
            match Name::parse(&name) {
                Some(Name::Segment(number)) => listing.segments.push(number),
                Some(Name::Folded(number)) => listing.folded.push(number),
                Some(Name::Spare(number)) => listing.spares.push(number),
                Some(Name::Unfinished(number)) => listing.unfinished.push(number),
                None => listing.has_note_file |= name == NOTE_FILE,
            }
        }
        listing.segments.extend(&listing.folded);
        listing.segments.sort_unstable();
        listing.segments.dedup();
        Ok(listing)
    }

    /// A number above those of all spares.
    pub(super) fn next_spare(&self) -> u64 {
        self.spares.iter().chain(&self.unfinished).max().map_or(1, |number| number + 1)
    }

    /// Opens the spares of length `len`. Removes other spares and unfinished files.
    pub(super) fn spares(
        &self,
        disk: &dyn Disk,
        dir: &Path,
        len: u64,
    ) -> Result<Vec<Spare>, Fault> {
        let remove = |path: &Path| disk.remove(path).at("remove", path);
        for &number in &self.unfinished {
            remove(&Name::Unfinished(number).path(dir))?;
        }
        let mut spares = Vec::new();
        for &number in &self.spares {
            let path = Name::Spare(number).path(dir);
            let file = disk.open(&path).at("open", &path)?;
            if file.len().at("read the length of", &path)? == len {
                spares.push(Spare { path, file, len });
            } else {
                remove(&path)?;
            }
        }
        Ok(spares)
    }
}

/// The parameters of WAL recovery.
#[derive(Clone, Copy)]
pub(super) struct Wanted {
    pub checkpoint: Checkpointed,
    /// `None` makes no allowance for destroyed flash pages.
    pub last_exit: Option<LastExit>,
}

/// The result of reading the WAL.
pub(super) struct Replayed {
    pub recovery: Recovery,
    /// The entry before the recovered ones, unless the WAL ends before it.
    pub base: Option<LogId>,
    /// The newest segment, positioned at the end of its last frame.
    pub current: Segment,
    /// Offset of the last run, if the current segment has frames.
    pub last_run: Option<u64>,
    /// Frames of the truncated run may remain between the last accepted frame and this offset.
    pub wipe_to: u64,
    /// Whether a crash interrupted the padding after a jump of the term or a configuration change.
    pub needs_padding: bool,
    /// Offset at which the current segment lacks its header or the header's copy.
    pub missing_header: Option<u64>,
    /// Whether the WAL has lost entries that the checkpoint covers, and must restart after them.
    pub restart: bool,
    /// All older segments, oldest first, including those that were not read.
    pub closed: Vec<Closed>,
    /// Old names of recycled files, which a crash has brought back.
    pub stale: Vec<PathBuf>,
    /// A segment without a seal, because the process crashed between rotation and sealing.
    pub unsealed: Option<Segment>,
    /// Whether the WAL ends with a clean-shutdown marker.
    pub clean: bool,
}

/// Makes reads of the newest segment come from the disk, if it has format 3. After a failed sync,
/// the page cache may hold frames that the disk lacks, and that format does not allow rewriting
/// them.
pub(super) fn bypass_cache_if_paged(
    disk: &dyn Disk,
    dir: &Path,
    listing: &Listing,
) -> Result<(), Fault> {
    let open = |&sequence: &u64| {
        open_segment(disk, Name::Segment(sequence).path(dir), sequence, None, HeaderAt::Start).ok()
    };
    match listing.segments.last().and_then(open) {
        Some(Segment { header, path, file, .. }) if header.page_bytes > 0 => {
            file.sync_data().and_then(|()| file.drop_cache()).at("sync", &path)
        }
        _ => Ok(()),
    }
}

/// Like [`replay_intact`], but skips corruption if that provably loses nothing.
pub(super) fn replay(
    disk: &dyn Disk,
    dir: &Path,
    listing: &Listing,
    wanted: Wanted,
) -> Result<Replayed, Fault> {
    match replay_intact(disk, dir, listing, wanted) {
        Err(fault) if fault.is_corruption() => {
            let Some(mut replayed) = covered::replay(disk, dir, listing, wanted) else {
                return Err(fault);
            };
            replayed.recovery.repaired = Some(fault.cause().to_owned());
            Ok(replayed)
        }
        replayed => replayed,
    }
}

/// Reads the entries that the checkpoint wants, starting at the segment that contains the first.
pub(super) fn replay_intact(
    disk: &dyn Disk,
    dir: &Path,
    listing: &Listing,
    wanted: Wanted,
) -> Result<Replayed, Fault> {
    let (mut current, header_at) = open_newest(disk, dir, listing, wanted)?;
    let earlier = open_earlier(disk, dir, listing, &current, wanted.checkpoint)?;
    let first = earlier.first().unwrap_or(&current).header;
    let mut log = Log::new(&first, wanted.checkpoint.kept.max(first.base.index));
    let mut older = Older::before(disk, dir, listing, &first)?;
    let mut earlier = earlier.into_iter().peekable();
    while let Some(mut segment) = earlier.next() {
        let end = log.read(&mut segment)?;
        log.check_continuity(&segment, earlier.peek().unwrap_or(&current))?;
        older.closed.push(Closed::of(&segment.header, log.last.index));
        older.unsealed = (!end.sealed).then_some(segment);
    }
    let end = log.read(&mut current)?;
    finish(log, current, end, header_at, older, wanted)
}

/// Judges the end of the newest segment, which `log` has read.
fn finish(
    mut log: Log,
    current: Segment,
    end: End,
    header_at: HeaderAt,
    older: Older,
    wanted: Wanted,
) -> Result<Replayed, Fault> {
    let Checkpointed { kept, applied, .. } = wanted.checkpoint;
    let End { last_run, sealed, pad_after } = end;
    // Only a sealed segment is folded, and the copy cannot be appended to.
    if sealed || current.path == Name::folded_path(&current.path) {
        return Err(missing_successor(&current));
    }
    let has_lost_first_page = header_at == HeaderAt::Trailer && last_run.is_none();
    let has_lost_synced_frames =
        has_lost_first_page || wanted.last_exit.is_some() && current.was_synced_further();
    let is_tail_suspect =
        has_lost_synced_frames || wanted.last_exit.is_some_and(|exit| is_suspect(&current, exit));
    let Tail { torn, wipe_to } = Tail::scan(&current, is_tail_suspect)?;
    let restart = is_tail_suspect && log.restart_if_behind(applied);
    let missing_header = match header_at {
        HeaderAt::Start => lacks_copy(&current).then(|| current.header.trailer_at()),
        // Next to frames, the write could destroy them.
        HeaderAt::Trailer => has_lost_first_page.then_some(0),
    };
    let needs_padding =
        pad_after.zip(last_run).is_some_and(|(end, run)| run < end + FLASH_PAGE as u64);
    let clean = log.clean && !torn;
    let base = log.base;
    let log = Recovered {
        identity: current.header.identity,
        hard_state: log.hard_state,
        last: log.last,
        entries: log.entries,
        torn: torn.then(|| (current.path.clone(), current.end)),
        may_have_lost: if clean { 0 } else { current.header.max_unsynced },
    };
    let recovery = Recovery {
        log,
        base: base.filter(|base| base.index > kept),
        is_tail_suspect,
        is_after_power_cut: wanted.last_exit.is_some_and(|exit| exit != LastExit::Harmless),
        has_lost_synced_frames,
        repaired: None,
    };
    let Older { closed, stale, unsealed } = older;
    Ok(Replayed {
        recovery,
        base,
        current,
        last_run,
        wipe_to,
        needs_padding,
        missing_header,
        restart,
        closed,
        stale,
        unsealed,
        clean,
    })
}

/// Whether the way the last process ended may have removed acknowledged frames from the newest
/// segment.
fn is_suspect(newest: &Segment, last_exit: LastExit) -> bool {
    let loses_nothing = newest.header.page_bytes > 0 && newest.header.max_unsynced == 0;
    match last_exit {
        LastExit::Recovering | LastExit::UntrustedPowerCut => true,
        LastExit::PowerCut => !loses_nothing,
        LastExit::Harmless => false,
    }
}

/// Whether the trailer of the newest segment should hold a copy of the header, and does not.
fn lacks_copy(newest: &Segment) -> bool {
    let Segment { header, file, .. } = newest;
    let mut sector = [0; SECTOR];
    newest.may_write_trailer()
        && (file.read_at(&mut sector, header.trailer_at()).is_err() || sector != header.encode())
}

/// Where a segment's header is read from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum HeaderAt {
    Start,
    Trailer,
}

/// Opens the newest segment, by the copy of its header if its whole first page is destroyed.
fn open_newest(
    disk: &dyn Disk,
    dir: &Path,
    listing: &Listing,
    wanted: Wanted,
) -> Result<(Segment, HeaderAt), Fault> {
    let sequence = *listing.segments.last().ok_or_else(|| {
        Fault::corrupt(format!("{} holds no WAL (is --wal-dir right?)", dir.display()))
    })?;
    let open = |at| {
        open_segment(
            disk,
            Name::Segment(sequence).path(dir),
            sequence,
            wanted.checkpoint.identity,
            at,
        )
    };
    let has_no_frames = |segment: &Segment| {
        let mut window = Window::new(&*segment.file, &segment.header);
        window.following(segment.end, segment.chain).is_ok_and(|first| first.is_none())
    };
    match open(HeaderAt::Start) {
        Ok(segment) => Ok((segment, HeaderAt::Start)),
        Err(fault) if wanted.last_exit.is_some() && fault.is_corruption() => {
            open(HeaderAt::Trailer)
                .ok()
                .filter(has_no_frames)
                .map(|segment| (segment, HeaderAt::Trailer))
                .ok_or(fault)
        }
        Err(fault) => Err(fault),
    }
}

/// Opens the segments before `newest`, back to the one where the wanted entries start, or where the
/// WAL restarted within the checkpoint. Returns them oldest first.
fn open_earlier(
    disk: &dyn Disk,
    dir: &Path,
    listing: &Listing,
    newest: &Segment,
    Checkpointed { kept, applied, .. }: Checkpointed,
) -> Result<Vec<Segment>, Fault> {
    let mut opened = Vec::new();
    let mut next = newest.header;
    while next.base.index > if next.previous == 0 { applied.index.max(kept) } else { kept } {
        let sequence = next.sequence.saturating_sub(1);
        let path = Name::Segment(sequence).path(dir);
        if sequence == next.sequence || listing.segments.binary_search(&sequence).is_err() {
            return Err(missing(&path));
        }
        let segment = open_segment(disk, path, sequence, Some(next.identity), HeaderAt::Start)?;
        next = segment.header;
        opened.push(segment);
    }
    opened.reverse();
    Ok(opened)
}

fn missing(path: &Path) -> Fault {
    let path = path.display();
    Fault::corrupt(format!("{path} is missing, and the checkpoint lacks its writes"))
}

fn open_segment(
    disk: &dyn Disk,
    path: PathBuf,
    sequence: u64,
    expected: Option<Identity>,
    at: HeaderAt,
) -> Result<Segment, Fault> {
    let (path, file) = fold::open_either(disk, path)?;
    let corrupt = |at: u64, what: &str| Fault::corrupt_file(&path, at, what);
    let len = file.len().at("read the length of", &path)?;
    if len < SECTOR as u64 {
        return Err(corrupt(len, "the file ends within its header"));
    }
    let mut sector = [0; SECTOR];
    let offset = if at == HeaderAt::Start { 0 } else { len - SECTOR as u64 };
    file.read_at(&mut sector, offset).map_err(|error| Fault::unreadable(&path, &error))?;
    let header = Header::decode(&sector).map_err(|what| match Header::is_intact(&sector) {
        true => Fault::new(format!(
            "cannot read {}: {what}. Start the release that wrote it",
            path.display()
        )),
        false => corrupt(0, &what),
    })?;
    if header.sequence != sequence {
        return Err(corrupt(
            32,
            &format!("the file is segment {:016x} under another name", header.sequence),
        ));
    }
    if let Some(expected) = expected.filter(|&expected| expected != header.identity) {
        let what = format!(
            "it belongs to {}, but this is {expected}: it comes from another data directory",
            header.identity
        );
        return Err(corrupt(16, &what));
    }
    if header.len != len {
        return Err(corrupt(
            len.min(header.len),
            &format!("the file has {len} bytes, its header says {}", header.len),
        ));
    }
    if header.hard_state.commit > header.base.index {
        return Err(corrupt(88, "the commit index in the header is beyond the log's end there"));
    }
    Ok(Segment { header, path, file, end: SECTOR as u64, chain: header.chain() })
}

/// The segments before the newest. See [`Replayed`] for the fields.
#[derive(Default)]
struct Older {
    closed: Vec<Closed>,
    stale: Vec<PathBuf>,
    unsealed: Option<Segment>,
}

impl Older {
    /// Lists the segments before `first`, without reading their frames.
    ///
    /// Their numbers may have gaps after a crash during recycling. A crash may also leave a
    /// recycled file with both its old and its new name.
    fn before(
        disk: &dyn Disk,
        dir: &Path,
        listing: &Listing,
        first: &Header,
    ) -> Result<Older, Fault> {
        let mut older = Older::default();
        for &sequence in listing.segments.iter().filter(|&&sequence| sequence < first.sequence) {
            let closed = Closed { sequence, len: 0, until: first.base.index, form: Form::Plain };
            if listing.folded.contains(&sequence) {
                older.closed.push(closed);
                continue;
            }
            let path = Name::Segment(sequence).path(dir);
            let file = disk.open(&path).at("open", &path)?;
            let len = file.len().at("read the length of", &path)?;
            let mut sector = [0; SECTOR];
            match file.read_at(&mut sector, 0).ok().and_then(|()| Header::decode(&sector).ok()) {
                Some(header) if header.sequence != sequence => older.stale.push(path),
                // A pinned segment may still be worth folding. Each attempt delays a spare, so only
                // the newest are tried.
                Some(header)
                    if header.len == len && first.sequence - sequence <= PINNED_SEGMENTS =>
                {
                    older.closed.push(Closed::of(&header, closed.until))
                }
                _ => older.closed.push(Closed { len, ..closed }),
            }
        }
        Ok(older)
    }
}

/// How a segment's frames end.
struct End {
    /// Offset of the run that contains the last frame.
    last_run: Option<u64>,
    sealed: bool,
    /// The end of the last frame that made the term jump or holds a configuration change.
    pad_after: Option<u64>,
}

/// The Raft log as reconstructed so far.
struct Log {
    after: Index,
    /// The entry at index `after`, once it has been read.
    base: Option<LogId>,
    last: LogId,
    hard_state: HardState,
    /// The consecutive entries after `after`.
    entries: Vec<Entry>,
    /// Whether the last record was a clean-shutdown marker.
    clean: bool,
    /// `None` unless corruption is being skipped.
    gap: Option<Gap>,
}

impl Log {
    /// The log at the start of the segment with this header.
    fn new(first: &Header, after: Index) -> Log {
        let base = (first.base.index == after).then_some(first.base);
        Log {
            after,
            base,
            last: first.base,
            hard_state: first.hard_state,
            entries: Vec::new(),
            clean: false,
            gap: None,
        }
    }

    /// Makes the log continue from the checkpoint if it has lost the checkpoint's last entry, and
    /// returns whether it did. It may instead hold an entry that a lost one had replaced.
    fn restart_if_behind(&mut self, applied: LogId) -> bool {
        let has_applied = self.last.index >= applied.index
            && self
                .base
                .into_iter()
                .chain(self.entries.iter().map(|entry| entry.id))
                .any(|id| id == applied);
        if has_applied
            || applied.index.0.saturating_sub(self.last.index.0) > MAX_LOST_ENTRIES.into()
        {
            return false;
        }
        let HardState { term, vote, .. } = self.hard_state;
        self.hard_state = HardState {
            term: term.max(applied.term),
            vote: vote.filter(|_| term >= applied.term),
            commit: applied.index,
        };
        (self.after, self.base, self.last) = (applied.index, Some(applied), applied);
        self.entries.clear();
        true
    }

    /// Reads frames until the CRC chain ends, and leaves `segment` positioned for the next append.
    fn read(&mut self, segment: &mut Segment) -> Result<End, Fault> {
        self.read_in_run(segment, (segment.end, segment.chain))
    }

    /// Like [`Log::read`]. The first frame may continue `run`: an offset, and the CRC chain there.
    fn read_in_run(&mut self, segment: &mut Segment, mut run: (u64, u32)) -> Result<End, Fault> {
        let Segment { header, path, file, end, chain } = segment;
        let mut window = if self.gap.is_some() {
            Window::skipping_unreadable(&**file, header)
        } else {
            Window::new(&**file, header)
        };
        let mut last_run = None;
        let mut pad_after = None;
        loop {
            let next =
                window.following(*end, *chain).map_err(|error| Fault::unreadable(path, &error))?;
            let Some((offset, Frame { header: frame, crc, payload, end: frame_end, .. })) = next
            else {
                let sealed =
                    window.is_trailer_sealed().map_err(|error| Fault::unreadable(path, &error))?;
                return Ok(End { last_run, sealed, pad_after });
            };
            let corrupt = |what: &str| Fault::corrupt_file(path, offset, what);
            if frame.kind == Kind::Seal {
                return Ok(End { last_run, sealed: true, pad_after });
            }
            let mut records = record::decode(payload).peekable();
            match records.next_if(|record| matches!(record, Ok(Record::InRun(_)))) {
                Some(Ok(Record::InRun(InRun { back, chain })))
                    if (offset.checked_sub(back.into()), chain) == (Some(run.0), run.1) => {}
                Some(_) => return Err(corrupt("a frame's run record does not match its run")),
                None => run = (offset, *chain),
            }
            self.clean = false;
            let term = self.hard_state.term;
            let mut has_conf_change = false;
            for record in records {
                has_conf_change |=
                    matches!(record, Ok(Record::Entry { kind: EntryKind::ConfChange, .. }));
                record.and_then(|record| self.add(record)).map_err(corrupt)?;
            }
            if self.hard_state.commit > self.last.index && self.is_complete() {
                return Err(corrupt("the commit index is beyond the log's end"));
            }
            if has_conf_change || is_term_jump(term, self.hard_state.term) {
                pad_after = Some(frame_end);
            }
            last_run = Some(run.0);
            *end = frame_end;
            *chain = crc;
        }
    }

    fn add(&mut self, record: Record<'_>) -> Result<(), &'static str> {
        if !self.resumes_with(&record) {
            return Ok(());
        }
        let (id, kind, data) = match record {
            Record::HardState(state) => {
                self.hard_state = state;
                return Ok(());
            }
            Record::InRun(_) => return Err("a run record is not the first record of its frame"),
            Record::CleanShutdown => {
                self.clean = true;
                return Ok(());
            }
            Record::Entry { id, kind, data } => (id, kind, data),
        };
        if id.index == Index(0) || id.index.0 - 1 > self.last.index.0 {
            return Err("an entry does not follow the one before it");
        }
        // An entry at or below the last index replaces the log's tail (Raft paper, §5.3).
        let kept = (id.index.0 - 1).saturating_sub(self.after.0);
        self.entries.truncate(usize::try_from(kept).unwrap_or(usize::MAX));
        if id.index > self.after {
            self.entries.push(Entry { id, kind, data: Bytes::copy_from_slice(data) });
        } else if id.index == self.after {
            self.base = Some(id);
        }
        self.last = id;
        Ok(())
    }

    /// Checks that the header of `next` continues from the end of `segment`.
    fn check_continuity(&self, segment: &Segment, next: &Segment) -> Result<(), Fault> {
        let header = &next.header;
        check_chain(segment, header)?;
        if header.base != self.last || header.hard_state != self.hard_state {
            let what = "the log state in the header does not match the end of the previous segment";
            return Err(Fault::corrupt_file(&next.path, 56, what));
        }
        Ok(())
    }
}

/// Checks that the CRC chain of `segment` was read up to where the `next` segment continues it.
fn check_chain(segment: &Segment, next: &Header) -> Result<(), Fault> {
    if next.previous == segment.chain {
        return Ok(());
    }
    let what = "a frame is invalid here, and the next segment shows that there was one";
    Err(Fault::corrupt_file(&segment.path, segment.end, what))
}

/// The fault for a newest segment that is sealed, which proves that its successor is lost.
fn missing_successor(segment: &Segment) -> Fault {
    let Segment { header, path, .. } = segment;
    let next = path.with_file_name(format!("{:016x}.wal", header.sequence + 1));
    Fault::corrupt(format!(
        "{} is missing, but the seal of {} shows that it existed",
        next.display(),
        path.display()
    ))
}
