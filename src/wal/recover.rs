//! WAL recovery at startup.
//!
//! A power cut can tear only the frames written since the last sync: the last run of the newest
//! segment. `tail.rs` distinguishes that torn tail, which is truncated, from corruption. Any other
//! failed check is corruption, and recovery fails.

pub(super) mod inspect;

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use crate::error::{CORRUPTION_REMEDY as REMEDY, Fault};
use crate::host::Disk;
use crate::raft::{Entry, HardState, Index, LogId};

use super::Identity;
use super::frame::Kind;
use super::record::{self, InRun, Record};
use super::segment::{Header, Name, SECTOR, Segment};
use super::spare::{Closed, Spare};
use super::tail::{Frame, Tail, Window};

/// The WAL files in a directory, by number.
#[derive(Default)]
pub(super) struct Listing {
    /// Sequence numbers, ascending.
    pub segments: Vec<u64>,
    pub spares: Vec<u64>,
    pub unfinished: Vec<u64>,
}

impl Listing {
    /// Like [`Listing::read`], but treats a missing directory as empty.
    pub(super) fn read_if_exists(disk: &dyn Disk, dir: &Path) -> Result<Listing, Fault> {
        match Listing::read(disk, dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Listing::default()),
            listing => listing.map_err(|error| Fault::io("list", dir, &error)),
        }
    }

    /// Lists `dir`, ignoring files that do not belong to the WAL.
    pub(super) fn read(disk: &dyn Disk, dir: &Path) -> io::Result<Listing> {
        let mut listing = Listing::default();
        for name in disk.list(dir)? {
            match Name::parse(&name) {
                Some(Name::Segment(number)) => listing.segments.push(number),
                Some(Name::Spare(number)) => listing.spares.push(number),
                Some(Name::Unfinished(number)) => listing.unfinished.push(number),
                None => {}
            }
        }
        listing.segments.sort_unstable();
        Ok(listing)
    }

    /// A number above those of all spares.
    pub(super) fn next_spare(&self) -> u64 {
        self.spares.iter().chain(&self.unfinished).max().map_or(1, |number| number + 1)
    }

    /// Opens the spares of length `len`. Removes other spares and unfinished files.
    pub(super) fn spares(&self, disk: &dyn Disk, dir: &Path, len: u64) -> Result<Vec<Spare>, Fault> {
        let remove = |path: &Path| disk.remove(path).map_err(|error| Fault::io("remove", path, &error));
        for &number in &self.unfinished {
            remove(&Name::Unfinished(number).path(dir))?;
        }
        let mut spares = Vec::new();
        for &number in &self.spares {
            let path = Name::Spare(number).path(dir);
            let file = disk.open(&path).map_err(|error| Fault::io("open", &path, &error))?;
            if file.len().map_err(|error| Fault::io("read the length of", &path, &error))? == len {
                spares.push(Spare { path, file, len });
            } else {
                remove(&path)?;
            }
        }
        Ok(spares)
    }
}

/// The result of reading the WAL.
pub(super) struct Replayed {
    pub identity: Identity,
    /// The newest segment, positioned for the next append.
    pub current: Segment,
    /// Offset of the last run, if the current segment has frames.
    pub last_run: Option<u64>,
    /// Frames of the truncated run may remain between the last accepted frame and this offset.
    pub wipe_to: u64,
    /// All older segments, oldest first, including those that were not read.
    pub closed: Vec<Closed>,
    /// A segment without a seal, because the process crashed between rotation and sealing.
    pub unsealed: Option<Segment>,
    pub last: LogId,
    pub hard_state: HardState,
    pub entries: Vec<Entry>,
    /// Whether the current segment ends with a torn tail.
    pub torn: bool,
    /// Whether the WAL ends with a clean-shutdown marker.
    pub clean: bool,
}

/// Reads the entries after `after`, starting at the segment that contains the first of them.
pub(super) fn replay(
    disk: &dyn Disk,
    dir: &Path,
    listing: &Listing,
    expected: Option<Identity>,
    after: Index,
) -> Result<Replayed, Fault> {
    let opened = open_needed(disk, dir, listing, expected, after)?;
    let first = &opened[0].header;
    let mut log = Log { after, last: first.base, hard_state: first.hard_state, entries: Vec::new(), clean: false };
    let identity = first.identity;
    let mut closed = older(disk, dir, listing, first)?;
    let mut unsealed = None;

    let mut segments = opened.into_iter().peekable();
    while let Some(mut segment) = segments.next() {
        let end = log.read(&mut segment)?;
        let Some(next) = segments.peek() else {
            if end.sealed {
                return Err(missing_successor(&segment));
            }
            let Tail { torn, wipe_to } = Tail::scan(&segment)?;
            let Log { last, hard_state, entries, clean, .. } = log;
            let (current, last_run) = (segment, end.last_run);
            return Ok(Replayed {
                identity,
                current,
                last_run,
                wipe_to,
                closed,
                unsealed,
                last,
                hard_state,
                entries,
                torn,
                clean: clean && !torn,
            });
        };
        log.check_continuity(&segment, next)?;
        closed.push(Closed { sequence: segment.header.sequence, len: segment.header.len, until: log.last.index });
        // The seal gets its own sector, because a synced sector is never rewritten.
        segment.end = segment.next_sector();
        unsealed = (!end.sealed).then_some(segment);
    }
    unreachable!("there is a newest segment")
}

/// Opens segments from the newest back to the one where the entries after `after` start. Returns
/// them oldest first.
fn open_needed(
    disk: &dyn Disk,
    dir: &Path,
    listing: &Listing,
    expected: Option<Identity>,
    after: Index,
) -> Result<Vec<Segment>, Fault> {
    let newest = *listing
        .segments
        .last()
        .ok_or_else(|| Fault::corrupt(format!("{} holds no WAL (is --wal-dir right?)", dir.display())))?;
    let mut expected = expected;
    let mut opened = Vec::new();
    for sequence in (0..=newest).rev() {
        let path = Name::Segment(sequence).path(dir);
        if listing.segments.binary_search(&sequence).is_err() {
            return Err(missing(&path, opened.last(), after));
        }
        let segment = open_segment(disk, path, sequence, expected)?;
        expected = Some(segment.header.identity);
        let reached = segment.header.base.index <= after;
        opened.push(segment);
        if reached {
            break;
        }
    }
    opened.reverse();
    Ok(opened)
}

fn missing(path: &Path, next: Option<&Segment>, after: Index) -> Fault {
    let base = next.map_or(after, |segment| segment.header.base.index);
    let path = path.display();
    Fault::corrupt(format!("{path} is missing, and the checkpoint is at index {after}: the entries up to {base} are lost"))
}

fn open_segment(disk: &dyn Disk, path: PathBuf, sequence: u64, expected: Option<Identity>) -> Result<Segment, Fault> {
    let corrupt = |at: u64, what: &str| Fault::corrupt_at(path.clone(), at, what, REMEDY);
    let file = disk.open(&path).map_err(|error| Fault::io("open", &path, &error))?;
    let len = file.len().map_err(|error| Fault::io("read the length of", &path, &error))?;
    if len < SECTOR as u64 {
        return Err(corrupt(len, "the file ends within its header"));
    }
    let mut sector = [0; SECTOR];
    file.read_at(&mut sector, 0).map_err(|error| Fault::unreadable(&path, &error))?;
    let header = Header::decode(&sector).map_err(|what| corrupt(0, &what))?;
    if header.sequence != sequence {
        return Err(corrupt(32, &format!("the file is segment {:016x} under another name", header.sequence)));
    }
    if let Some(expected) = expected.filter(|&expected| expected != header.identity) {
        let what = format!("it belongs to {}, but this is {expected}: it comes from another data directory", header.identity);
        return Err(corrupt(16, &what));
    }
    if header.len != len {
        return Err(corrupt(len.min(header.len), &format!("the file has {len} bytes, its header says {}", header.len)));
    }
    if header.hard_state.commit > header.base.index {
        return Err(corrupt(88, "the commit index in the header is beyond the log's end there"));
    }
    Ok(Segment { header, path, file, end: SECTOR as u64, chain: header.chain() })
}

/// Returns the segments older than `first`.
///
/// Their numbers may have gaps after a crash during recycling. A crash may also leave a recycled
/// file with both its old and its new name; the stale name is then removed.
fn older(disk: &dyn Disk, dir: &Path, listing: &Listing, first: &Header) -> Result<Vec<Closed>, Fault> {
    let mut closed = Vec::new();
    for &sequence in listing.segments.iter().filter(|&&sequence| sequence < first.sequence) {
        let path = Name::Segment(sequence).path(dir);
        let file = disk.open(&path).map_err(|error| Fault::io("open", &path, &error))?;
        let len = file.len().map_err(|error| Fault::io("read the length of", &path, &error))?;
        let mut sector = [0; SECTOR];
        if file.read_at(&mut sector, 0).is_ok() && Header::decode(&sector).is_ok_and(|header| header.sequence != sequence) {
            disk.remove(&path).map_err(|error| Fault::io("remove", &path, &error))?;
            continue;
        }
        closed.push(Closed { sequence, len, until: first.base.index });
    }
    Ok(closed)
}

/// How a segment's frames end.
struct End {
    /// Offset of the run that contains the last frame.
    last_run: Option<u64>,
    sealed: bool,
}

/// The Raft log as reconstructed so far.
struct Log {
    after: Index,
    last: LogId,
    hard_state: HardState,
    /// The consecutive entries after `after`.
    entries: Vec<Entry>,
    /// Whether the last record was a clean-shutdown marker.
    clean: bool,
}

impl Log {
    /// Reads frames until the CRC chain ends, and leaves `segment` positioned for the next append.
    fn read(&mut self, segment: &mut Segment) -> Result<End, Fault> {
        let Segment { header, path, file, end, chain } = segment;
        let mut window = Window::new(&**file, header);
        let mut last_run = None;
        let mut run = (*end, *chain);
        loop {
            let next = window.following(*end, *chain).map_err(|error| Fault::unreadable(path, &error))?;
            let Some((offset, Frame { header: frame, crc, payload, end: frame_end })) = next else {
                return Ok(End { last_run, sealed: false });
            };
            let corrupt = |what: &str| Fault::corrupt_at(path.clone(), offset, what, REMEDY);
            if frame.kind == Kind::Seal {
                return Ok(End { last_run, sealed: true });
            }
            let mut records = record::decode(payload).peekable();
            match records.next_if(|record| matches!(record, Ok(Record::InRun(_)))) {
                Some(Ok(Record::InRun(InRun { back, chain })))
                    if (offset.checked_sub(back.into()), chain) == (Some(run.0), run.1) => {}
                Some(_) => return Err(corrupt("a frame's run record does not match its run")),
                None => run = (offset, *chain),
            }
            self.clean = false;
            for record in records {
                record.and_then(|record| self.add(record)).map_err(corrupt)?;
            }
            if self.hard_state.commit > self.last.index {
                return Err(corrupt("the commit index is beyond the log's end"));
            }
            last_run = Some(run.0);
            *end = frame_end;
            *chain = crc;
        }
    }

    fn add(&mut self, record: Record<'_>) -> Result<(), &'static str> {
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
        }
        self.last = id;
        Ok(())
    }

    /// Checks that the header of `next` continues from the end of `segment`.
    fn check_continuity(&self, segment: &Segment, next: &Segment) -> Result<(), Fault> {
        let header = &next.header;
        if header.previous != segment.chain {
            let what = "a frame is invalid here, and the next segment shows that there was one";
            return Err(Fault::corrupt_at(segment.path.clone(), segment.end, what, REMEDY));
        }
        if header.base != self.last || header.hard_state != self.hard_state {
            let what = "the log state in the header does not match the end of the previous segment";
            return Err(Fault::corrupt_at(next.path.clone(), 56, what, REMEDY));
        }
        Ok(())
    }
}

/// The fault for a newest segment that is sealed, which proves that its successor is lost.
fn missing_successor(segment: &Segment) -> Fault {
    let Segment { header, path, .. } = segment;
    let next = path.with_file_name(format!("{:016x}.wal", header.sequence + 1));
    Fault::corrupt(format!("{} is missing, but the seal of {} shows that it existed", next.display(), path.display()))
}
