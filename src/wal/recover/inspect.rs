//! Reads a stopped member's WAL without changing it.

use std::path::Path;

use bytes::Bytes;

use super::{HeaderAt, Listing, Log, Wanted, open_segment, replay};
use crate::error::Fault;
use crate::host::{Disk, ReadOnlyDisk};
use crate::raft::{Entry, Index};
use crate::wal::boot::LastExit;
use crate::wal::record::{self, Record};
use crate::wal::segment::{Name, SECTOR, Segment};
use crate::wal::tail::Window;
use crate::wal::{Checkpointed, Identity, Recovery, Wal};

/// Returns what [`Wal::recover`](crate::wal::Wal::recover) would recover, or the error that it would
/// report. `marker_dir` holds the boot marker.
pub(crate) fn read_only(dir: &Path, checkpoint: Checkpointed, marker_dir: Option<&Path>) -> Result<Recovery, Fault> {
    Wal::inspect(&ReadOnlyDisk, dir, checkpoint, marker_dir)
}

impl Wal {
    /// Like [`read_only`], on any disk.
    pub(crate) fn inspect(
        disk: &dyn Disk,
        dir: &Path,
        checkpoint: Checkpointed,
        marker_dir: Option<&Path>,
    ) -> Result<Recovery, Fault> {
        let wanted = Wanted { checkpoint, last_exit: marker_dir.map(|dir| LastExit::read(disk, dir)).transpose()? };
        Ok(replay(disk, dir, &Listing::read_if_exists(disk, dir)?, wanted)?.recovery)
    }

    /// Visits the entries of every valid frame in `dir`, whether or not the frames before it are intact.
    pub(crate) fn for_each_entry(dir: &Path, expected: Option<Identity>, each: &mut dyn FnMut(Entry)) {
        for segment in open_readable(dir, expected) {
            for_each_record(&segment, &mut |record| {
                if let Record::Entry { id, kind, data } = record {
                    each(Entry { id, kind, data: Bytes::copy_from_slice(data) });
                }
            });
        }
    }
}

/// The usable part of a corrupt WAL.
pub(crate) struct Prefix {
    /// Consecutive entries from the requested index up to the first corruption.
    pub entries: Vec<Entry>,
    /// The last index that any intact header or frame mentions, including those after the
    /// corruption.
    pub last_seen: Index,
}

/// Reads the entries above `after` until a frame or a segment is corrupt, unreadable or missing.
pub(crate) fn readable_prefix(dir: &Path, expected: Option<Identity>, after: Index) -> Prefix {
    let mut segments = open_readable(dir, expected);
    let last_seen = segments.last().map_or(Index(0), last_index);
    let Some(first) = segments.iter().rposition(|segment| segment.header.base.index <= after) else {
        return Prefix { entries: Vec::new(), last_seen };
    };
    let mut log = Log::new(&segments[first].header, after);
    let mut rest = &mut segments[first..];
    while let [segment, later @ ..] = rest
        && log.read(segment).is_ok()
        && later.first().is_some_and(|next| log.check_continuity(segment, next).is_ok())
    {
        rest = later;
    }
    Prefix { entries: log.entries, last_seen }
}

/// The segments whose header is intact, oldest first.
fn open_readable(dir: &Path, expected: Option<Identity>) -> Vec<Segment> {
    let listing = Listing::read(&ReadOnlyDisk, dir).unwrap_or_default();
    let open = |sequence: &u64| {
        open_segment(&ReadOnlyDisk, Name::Segment(*sequence).path(dir), *sequence, expected, HeaderAt::Start).ok()
    };
    listing.segments.iter().filter_map(open).collect()
}

/// The index of the last entry in any valid frame of `segment`.
fn last_index(segment: &Segment) -> Index {
    let mut last = segment.header.base.index;
    for_each_record(segment, &mut |record| {
        if let Record::Entry { id, .. } = record {
            last = id.index;
        }
    });
    last
}

/// Visits the records of every valid frame of `segment`, whether or not the frames before it are intact.
fn for_each_record(segment: &Segment, each: &mut dyn FnMut(Record<'_>)) {
    let mut window = Window::new(&*segment.file, &segment.header);
    let mut offset = SECTOR as u64;
    while let Ok(Some((_, frame))) = window.next_from(offset) {
        record::decode(frame.payload).flatten().for_each(&mut *each);
        offset = frame.end;
    }
}
