//! Reads a stopped member's WAL without changing it.

use std::path::Path;

use bytes::Bytes;

use super::{
    HeaderAt, Listing, Log, Wanted, open_earlier, open_newest, open_segment, replay, replay_intact,
};
use crate::error::Fault;
use crate::host::{Disk, ReadOnlyDisk};
use crate::raft::{Entry, Index, LogId};
use crate::wal::boot::LastExit;
use crate::wal::record::{self, Record};
use crate::wal::segment::{Name, SECTOR, Segment};
use crate::wal::tail::Window;
use crate::wal::{Checkpointed, Identity, Recovered, Recovery, Wal};

/// Returns what [`Wal::recover`](crate::wal::Wal::recover) would recover, or the error that it
/// would report. `marker_dir` holds the boot marker.
pub(crate) fn read_only(
    dir: &Path,
    checkpoint: Checkpointed,
    marker_dir: Option<&Path>,
) -> Result<Recovery, Fault> {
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
        let wanted = Wanted {
            checkpoint,
            last_exit: marker_dir.map(|dir| LastExit::read(disk, dir)).transpose()?,
        };
        Ok(replay(disk, dir, &Listing::read_if_exists(disk, dir)?, wanted)?.recovery)
    }

    /// Passes the committed entries after `after` to `each`, and returns the last. Only one segment
    /// is in memory at a time.
    ///
    /// # Errors
    /// Corruption, unless the WAL holds `after` and is intact from there to its newest segment.
    pub(crate) fn for_each_committed(
        disk: &dyn Disk,
        dir: &Path,
        identity: Identity,
        after: LogId,
        each: &mut dyn FnMut(Entry) -> Result<(), Fault>,
    ) -> Result<LogId, Fault> {
        let listing = Listing::read_if_exists(disk, dir)?;
        let checkpoint =
            Checkpointed { identity: Some(identity), kept: after.index, applied: after };
        let (newest, _) = open_newest(disk, dir, &listing, Wanted { checkpoint, last_exit: None })?;
        let earlier = open_earlier(disk, dir, &listing, &newest, checkpoint)?;
        let mut log = Log::new(&earlier.first().unwrap_or(&newest).header, after.index);
        let mut last = after;
        let mut segments = earlier.into_iter().chain([newest]).peekable();
        while let Some(mut segment) = segments.next() {
            log.read(&mut segment)?;
            segments.peek().map_or(Ok(()), |next| log.check_continuity(&segment, next))?;
            if log.base != Some(last) {
                // A later segment may still replace the entry at that index.
                continue;
            }
            let committed =
                log.entries.partition_point(|entry| entry.id.index <= log.hard_state.commit);
            for entry in log.entries.drain(..committed) {
                last = entry.id;
                each(entry)?;
            }
            log.after = last.index;
            log.base = Some(last);
        }
        log.base
            .filter(|base| *base == last)
            .ok_or_else(|| Fault::corrupt(format!("{} lacks entry {last}", dir.display())))
    }

    /// Reads as much of the last `depth` segments in `dir` as is intact, without a checkpoint.
    /// Returns `None` if the newest segment is corrupt or has lost synced frames, because the hard
    /// state and the last entry are then unknown.
    pub(crate) fn intact_suffix(
        disk: &dyn Disk,
        dir: &Path,
        marker_dir: &Path,
        depth: usize,
    ) -> Result<Option<Suffix>, Fault> {
        let listing = Listing::read_if_exists(disk, dir)?;
        let last_exit = Some(LastExit::read(disk, marker_dir)?);
        // No checkpoint makes up for a lost tail, and a chain may start anywhere.
        let applied = LogId { index: Index(u64::MAX), ..LogId::default() };
        for &sequence in &listing.segments[listing.segments.len().saturating_sub(depth)..] {
            let replayed = open_segment(
                disk,
                Name::Segment(sequence).path(dir),
                sequence,
                None,
                HeaderAt::Start,
            )
            .and_then(|first| {
                let checkpoint =
                    Checkpointed { identity: None, kept: first.header.base.index, applied };
                replay_intact(disk, dir, &listing, Wanted { checkpoint, last_exit })
            });
            let replayed = match replayed {
                Err(fault) if fault.is_corruption() => continue,
                replayed => replayed?,
            };
            let Recovery { log, has_lost_synced_frames, .. } = replayed.recovery;
            if let Some(base) =
                replayed.base.filter(|base| base.index <= log.last.index && !has_lost_synced_frames)
            {
                let is_used = replayed.last_run.is_some() || replayed.current.header.sequence > 1;
                return Ok(Some(Suffix { base, log, is_used }));
            }
        }
        Ok(None)
    }

    /// The last index that an intact header or frame in `dir` mentions.
    pub(crate) fn last_seen(dir: &Path) -> Index {
        open_readable(dir, None).last().map_or(Index(0), last_index)
    }

    /// Visits the entries of every valid frame in `dir`, whether or not the frames before it are
    /// intact.
    pub(crate) fn for_each_entry(
        dir: &Path,
        expected: Option<Identity>,
        each: &mut dyn FnMut(Entry),
    ) {
        for segment in open_readable(dir, expected) {
            for_each_record(&segment, &mut |record| {
                if let Record::Entry { id, kind, data } = record {
                    each(Entry { id, kind, data: Bytes::copy_from_slice(data) });
                }
            });
        }
    }
}

/// The intact end of a WAL.
pub(crate) struct Suffix {
    /// The entry before `log.entries`.
    pub base: LogId,
    pub log: Recovered,
    /// Whether anything has been appended since the WAL was created.
    pub is_used: bool,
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
    let Some(first) = segments.iter().rposition(|segment| segment.header.base.index <= after)
    else {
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
        open_segment(
            &ReadOnlyDisk,
            Name::Segment(*sequence).path(dir),
            *sequence,
            expected,
            HeaderAt::Start,
        )
        .ok()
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

/// Visits the records of every valid frame of `segment`, whether or not the frames before it are
/// intact.
fn for_each_record(segment: &Segment, each: &mut dyn FnMut(Record<'_>)) {
    let mut window = Window::new(&*segment.file, &segment.header);
    let mut offset = SECTOR as u64;
    while let Ok(Some((_, frame))) = window.next_from(offset) {
        record::decode(frame.payload).flatten().for_each(&mut *each);
        offset = frame.end;
    }
}
