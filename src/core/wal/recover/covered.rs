//! Reads a corrupt WAL, if the corruption is confined to what the checkpoint covers.
//!
//! The reader resumes at the next valid frame or segment header. The frames that it skipped could
//! hold anything, so what follows must supersede them:
//!
//! - An entry replaces the log from its index on (Raft paper, §5.3). After one that is at most one
//!   past the checkpoint, every skipped entry is either replaced or in the checkpoint. The same
//!   holds after a header whose last entry is in the checkpoint.
//! - A hard state, in a frame or a header, replaces the skipped terms and votes.
//!
//! The end of the WAL is then judged as that of an intact one.

use std::path::Path;

use super::{End, HeaderAt, Listing, Log, Older, Replayed, Wanted, finish, open_segment};
use crate::host::Disk;
use crate::raft::{Index, LogId};
use crate::wal::frame::{self, Kind};
use crate::wal::record::Record;
use crate::wal::segment::{Header, Name, SECTOR, Segment, u64_at};
use crate::wal::tail::{Tail, Window, run_of};

/// Tracks the records that may be lost in skipped frames, until later records supersede them.
#[derive(Clone, Copy)]
pub(super) struct Gap {
    /// The checkpoint's last entry.
    applied: LogId,
    lacks_entries: bool,
    lacks_hard_state: bool,
}

/// Reads the entries after the checkpoint's last. Returns `None` if anything may be lost.
pub(super) fn replay(
    disk: &dyn Disk,
    dir: &Path,
    listing: &Listing,
    wanted: Wanted,
) -> Option<Replayed> {
    let applied = wanted.checkpoint.applied;
    let sequence = *listing.segments.last()?;
    let open = |at| {
        let segment = open_segment(
            disk,
            Name::Segment(sequence).path(dir),
            sequence,
            wanted.checkpoint.identity,
            at,
        );
        segment.ok().map(|segment| (segment, at))
    };
    let (mut current, header_at) = open(HeaderAt::Start).or_else(|| open(HeaderAt::Trailer))?;
    let earlier = open_earlier(disk, dir, current.header, applied.index)?;
    let mut log = Log::after_gap(&earlier.first().unwrap_or(&current).header, applied);
    let mut earlier = earlier.into_iter().peekable();
    while let Some(mut segment) = earlier.next() {
        let next = earlier.peek().unwrap_or(&current);
        log.read_across_gaps(&mut segment, |segment| segment.chain == next.header.previous)?;
        if log.check_continuity(&segment, next).is_err() {
            log = Log::after_gap(&next.header, applied);
        }
    }
    let end = log.read_across_gaps(&mut current, |segment| Tail::scan(segment, false).is_ok())?;
    if !log.is_complete() || log.base.is_some_and(|base| base != applied) {
        return None;
    }
    let older = Older::before(disk, dir, listing, &current.header).ok()?;
    finish(log, current, end, header_at, older, wanted)
        .ok()
        .filter(|replayed| replayed.recovery.log.last.index >= applied.index)
}

/// Opens the segments before `newest`, back to the one in which the checkpoint ends, or to a
/// missing one. Returns them oldest first, or `None` if one cannot be read for a reason other than
/// corruption.
fn open_earlier(
    disk: &dyn Disk,
    dir: &Path,
    newest: Header,
    applied: Index,
) -> Option<Vec<Segment>> {
    let mut opened = Vec::new();
    let mut next = newest;
    while next.base.index > applied && next.sequence > 1 {
        let sequence = next.sequence - 1;
        match open_segment(
            disk,
            Name::Segment(sequence).path(dir),
            sequence,
            Some(next.identity),
            HeaderAt::Start,
        ) {
            Ok(segment) => {
                next = segment.header;
                opened.push(segment);
            }
            Err(fault) if fault.is_corruption() => {
                opened.extend(open_without_header(disk, dir, &next));
                break;
            }
            Err(_) => return None,
        }
    }
    opened.reverse();
    Some(opened)
}

/// Opens the segment before `next` with a guessed header: the format of `next`, and the nonce of
/// the seal or the first frame. After a wrong guess, the CRC chain does not lead to `next`. The
/// header's last entry stays beyond the checkpoint, so it supersedes no entry.
fn open_without_header(disk: &dyn Disk, dir: &Path, next: &Header) -> Option<Segment> {
    let sequence = next.sequence - 1;
    let path = Name::Segment(sequence).path(dir);
    let file = disk.open(&path).ok()?;
    let header = Header { sequence, len: file.len().ok()?, ..*next };
    let nonce =
        [header.trailer_at(), header.run_after(SECTOR as u64)].into_iter().find_map(|at| {
            let mut bytes = [0; frame::HEADER];
            file.read_at(&mut bytes, at).ok()?;
            Kind::of(&bytes).map(|_| u64_at(&bytes, 8))
        })?;
    Some(Segment { header: Header { nonce, ..header }, path, file, end: SECTOR as u64, chain: 0 })
}

impl Log {
    /// The log at the start of the segment with this header, if nothing before it is known.
    fn after_gap(header: &Header, applied: LogId) -> Log {
        let gap = Gap {
            applied,
            lacks_entries: header.base.index > applied.index,
            lacks_hard_state: false,
        };
        Log { gap: Some(gap), ..Log::new(header, applied.index) }
    }

    /// Whether everything that was skipped has been superseded.
    pub(super) fn is_complete(&self) -> bool {
        self.gap.is_none_or(|gap| !gap.lacks_entries && !gap.lacks_hard_state)
    }

    /// Notes what `record` supersedes. Returns false for an entry whose predecessor was skipped.
    pub(super) fn resumes_with(&mut self, record: &Record<'_>) -> bool {
        let Some(gap) = &mut self.gap else { return true };
        match record {
            Record::HardState(_) => gap.lacks_hard_state = false,
            Record::Entry { id, .. } if gap.lacks_entries => {
                if id.index.0.saturating_sub(1) > gap.applied.index.0 {
                    return false;
                }
                gap.lacks_entries = false;
                self.last = gap.applied;
                self.base = Some(gap.applied);
            }
            Record::Entry { .. } | Record::InRun(_) | Record::CleanShutdown => {}
        }
        true
    }

    /// Reads `segment`, and resumes at the next valid frame wherever the CRC chain ends before
    /// `is_at_end` holds.
    fn read_across_gaps(
        &mut self,
        segment: &mut Segment,
        is_at_end: impl Fn(&Segment) -> bool,
    ) -> Option<End> {
        let mut end = self.read(segment).ok()?;
        while !is_at_end(segment) {
            let mut window = Window::skipping_unreadable(&*segment.file, &segment.header);
            let next = window
                .next_from(segment.end)
                .ok()?
                .filter(|(_, frame)| frame.header.kind == Kind::Records);
            let Some((offset, frame)) = next else { break };
            let chain = frame.header.previous;
            let run = run_of(offset, &frame).unwrap_or((offset, chain));
            drop(window);
            segment.end = offset;
            segment.chain = chain;
            self.gap =
                self.gap.map(|gap| Gap { lacks_entries: true, lacks_hard_state: true, ..gap });
            end = self.read_in_run(segment, run).ok().filter(|end| end.last_run.is_some())?;
        }
        Some(end)
    }
}
