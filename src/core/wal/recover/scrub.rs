//! Verifies a WAL on the device while its writer runs.
//!
//! The scrub takes no lock, so it confirms each finding instead. A segment loses its name before it
//! is overwritten, and segments go oldest first. A finding therefore counts only if the segment
//! still has its name afterwards. In the newest segment, a frame is missing only if it is still
//! invalid after something has shown that it was synced.

use std::io;
use std::path::Path;

use super::{HeaderAt, Listing, check_chain, missing, missing_successor, open_segment};
use crate::error::Fault;
use crate::host::{Disk, File};
use crate::raft::Index;
use crate::wal::frame::Kind;
use crate::wal::segment::{Header, Name, Segment};
use crate::wal::tail::{Tail, WINDOW, Window};

/// Verifies the headers, synced frames and CRC chain of the segments that hold entries after
/// `kept`, which may be outdated. Calls `pace` with the size of each read, at most 256 KiB, and
/// stops without error when it returns false. Writes nothing.
///
/// A missing oldest segment is not reported, because it looks like a recycled one.
///
/// # Errors
/// A corruption fault for a defect or an unreadable sector. Any other fault says nothing about the
/// WAL.
pub(crate) fn scrub(
    disk: &dyn Disk,
    dir: &Path,
    kept: Index,
    pace: &mut dyn FnMut(usize) -> bool,
) -> Result<(), Fault> {
    let listing = Listing::read_if_exists(disk, dir)?;
    let Some(&sequence) = listing.segments.last() else { return Ok(()) };
    let mut scrub =
        Scrub { disk, dir, pace, is_cancelled: false, sequence, had_original: false, newest: None };
    match scrub.verify(kept) {
        Err(fault) if !scrub.is_cancelled && scrub.is_still_in_use()? => Err(fault),
        _ => Ok(()),
    }
}

struct Scrub<'a> {
    disk: &'a dyn Disk,
    dir: &'a Path,
    pace: &'a mut dyn FnMut(usize) -> bool,
    is_cancelled: bool,
    /// The segment that is being verified.
    sequence: u64,
    /// Whether that segment was not folded yet when it was opened.
    had_original: bool,
    /// The header of the segment that was the newest at the start.
    newest: Option<Header>,
}

impl Scrub<'_> {
    /// Verifies the segments, newest first.
    fn verify(&mut self, kept: Index) -> Result<(), Fault> {
        self.had_original = self.has_file(Name::Segment(self.sequence))?;
        let mut newest = self.open(self.sequence)?;
        let mut next = newest.header;
        self.newest = Some(next);
        self.verify_newest(&mut newest)?;
        while next.base.index > kept && next.previous != 0 {
            self.sequence = next.sequence.saturating_sub(1);
            self.had_original = self.has_file(Name::Segment(self.sequence))?;
            if !self.exists(self.sequence)? {
                return Err(missing(&Name::Segment(self.sequence).path(self.dir)));
            }
            let mut segment = self.open(self.sequence)?;
            self.follow_chain(&mut segment)?;
            check_chain(&segment, &next)?;
            next = segment.header;
        }
        Ok(())
    }

    fn verify_newest(&mut self, segment: &mut Segment) -> Result<(), Fault> {
        let is_sealed = self.follow_chain(segment)?;
        let scanned =
            Tail::scan_through(&mut self.window(&*segment.file, &segment.header), segment, false);
        let fault = match scanned {
            _ if is_sealed => missing_successor(segment),
            Err(fault) => fault,
            Ok(_) if segment.was_synced_further() => {
                Fault::corrupt_file(&segment.path, segment.end, "a synced frame is missing here")
            }
            Ok(_) => return drop_cache(segment),
        };
        // The writer may have appended or rotated since the chain was read.
        let successor = segment.header.sequence + 1;
        let has_successor = self.exists(successor)?;
        let end = segment.end;
        self.follow_chain(segment)?;
        if has_successor {
            check_chain(segment, &self.open(successor)?.header)
        } else if segment.end == end {
            Err(fault)
        } else {
            Ok(())
        }
    }

    /// Advances `segment` to the end of its CRC chain. Returns whether the segment is sealed.
    fn follow_chain(&mut self, segment: &mut Segment) -> Result<bool, Fault> {
        drop_cache(segment)?;
        let Segment { header, path, file, end, chain } = segment;
        let unreadable = |error| Fault::unreadable(path, &error);
        let mut window = self.window(&**file, header);
        let is_sealed = loop {
            match window.following(*end, *chain).map_err(unreadable)? {
                None => break window.is_trailer_sealed().map_err(unreadable)?,
                Some((_, frame)) if frame.header.kind == Kind::Seal => break true,
                Some((_, frame)) => {
                    *end = frame.end;
                    *chain = frame.crc;
                }
            }
        };
        drop(window);
        drop_cache(segment).map(|()| is_sealed)
    }

    fn window<'w>(&'w mut self, file: &'w dyn File, header: &Header) -> Window<'w> {
        Window::reading_with(header, move |bytes, at| {
            for (chunk, at) in bytes.chunks_mut(WINDOW).zip((at..).step_by(WINDOW)) {
                if !self.is_cancelled {
                    file.read_at(chunk, at)?;
                    self.is_cancelled = !(self.pace)(chunk.len());
                }
            }
            if self.is_cancelled { Err(io::ErrorKind::Interrupted.into()) } else { Ok(()) }
        })
    }

    /// Opens a segment, and reads its header from the device.
    fn open(&self, sequence: u64) -> Result<Segment, Fault> {
        let path = Name::Segment(sequence).path(self.dir);
        for path in [&Name::folded_path(&path), &path] {
            if let Ok(file) = self.disk.open(path) {
                file.drop_cache().map_err(|error| Fault::unreadable(path, &error))?;
            }
        }
        open_segment(
            self.disk,
            path,
            sequence,
            self.newest.map(|newest| newest.identity),
            HeaderAt::Start,
        )
    }

    fn exists(&self, sequence: u64) -> Result<bool, Fault> {
        Ok(self.has_file(Name::Segment(sequence))? || self.has_file(Name::Folded(sequence))?)
    }

    fn has_file(&self, name: Name) -> Result<bool, Fault> {
        let path = name.path(self.dir);
        match self.disk.open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            opened => opened.map(|_| true).map_err(|error| Fault::unreadable(&path, &error)),
        }
    }

    /// Whether the segment being verified, or an older one, still belongs to the same WAL.
    fn is_still_in_use(&self) -> Result<bool, Fault> {
        if self.had_original && !self.has_file(Name::Segment(self.sequence))? {
            return Ok(false);
        }
        let oldest = Listing::read_if_exists(self.disk, self.dir)?.segments.first().copied();
        let Some(oldest) = oldest.filter(|oldest| *oldest <= self.sequence) else {
            return Ok(false);
        };
        // After two snapshots, the directory holds another WAL with the same names.
        let is_same_wal = match self.newest {
            Some(newest) => {
                self.open(newest.sequence).is_ok_and(|segment| segment.header == newest)
            }
            None => self.open(self.sequence).is_err_and(|fault| fault.is_corruption()),
        };
        Ok(is_same_wal && (self.exists(self.sequence)? || self.exists(oldest)?))
    }
}

fn drop_cache(segment: &Segment) -> Result<(), Fault> {
    segment.file.drop_cache().map_err(|error| Fault::unreadable(&segment.path, &error))
}
