//! Decides whether the end of the newest segment is a torn tail or corruption.
//!
//! The frames of a run are written without a sync between them, so a power cut may keep any of
//! them, whole or in part. Each frame records where its run starts and the CRC chain there. The WAL
//! was synced up to that offset when the frame was written.
//!
//! Suppose that the WAL is readable up to offset X. If a valid frame after X was written when more
//! than X was synced, or its run continues from a frame other than the last one read, then synced
//! bytes are lost: that is corruption. Otherwise everything after X was written since the last
//! sync, and can be truncated.
//!
//! If the tail is suspect (`page_loss.rs`), the page in which the last run starts may be destroyed,
//! together with the synced frames that end in it. Later frames of that run are then truncated too.

use std::io;

use crate::error::Fault;
use crate::host::File;

use super::frame::{self, Kind};
use super::record::{self, InRun, Record};
use super::segment::{Header, SECTOR, Segment};

/// Bytes to read from the file at a time.
pub(super) const WINDOW: usize = 256 * 1024;

/// The data after the last frame that recovery accepted.
pub(super) struct Tail {
    /// Whether there are unsynced frames, or remnants of them.
    pub torn: bool,
    /// The end of the last intact unsynced frame. Recovery must zero everything up to here before
    /// it appends.
    pub wipe_to: u64,
}

impl Tail {
    /// Scans the newest segment after its last accepted frame. Fails if a later frame proves that
    /// synced data is lost, and a destroyed page does not explain it.
    pub(super) fn scan(segment: &Segment, is_suspect: bool) -> Result<Tail, Fault> {
        Tail::scan_through(&mut Window::new(&*segment.file, &segment.header), segment, is_suspect)
    }

    /// Like [`Tail::scan`], reading through `window`.
    pub(super) fn scan_through(
        window: &mut Window<'_>,
        segment: &Segment,
        is_suspect: bool,
    ) -> Result<Tail, Fault> {
        let Segment { header, path, end, .. } = segment;
        let io = |error| Fault::unreadable(path, &error);
        let mut tail = Tail { torn: false, wipe_to: *end };
        for offset in [*end, segment.next_run()] {
            tail.torn |= window.header(offset).map_err(io)?.is_some();
        }
        let mut at = *end;
        let mut damaged_run = None;
        while let Some((offset, frame)) = window.next_from(at).map_err(io)? {
            let continues_damaged_run = is_suspect
                && header.page_bytes == 0
                && run_of(offset, &frame)
                    .is_some_and(|(start, _)| start == *damaged_run.get_or_insert(start));
            if !continues_damaged_run && !may_be_truncated(segment, offset, &frame) {
                let what = match offset == segment.next_run() {
                    true => "a frame does not follow the one before it".to_owned(),
                    false => format!("no valid frame is here, but one follows at byte {offset}"),
                };
                return Err(Fault::corrupt_file(path, *end, &what));
            }
            tail = Tail { torn: true, wipe_to: frame.end };
            at = offset + header.unit() as u64;
        }
        Ok(tail)
    }
}

/// Whether the valid frame at `offset`, beyond the readable end of the WAL, was written while
/// nothing beyond that end was synced.
fn may_be_truncated(segment: &Segment, offset: u64, frame: &Frame<'_>) -> bool {
    let (synced, chain) = run_of(offset, frame).unwrap_or((offset, frame.header.previous));
    // If everything readable was synced, the frame's run is the first after the end.
    synced < segment.next_run() || (synced == segment.next_run() && chain == segment.chain)
}

/// The start of the run that the frame at `offset` continues, and the CRC chain there. `None` if
/// the frame starts a run.
pub(super) fn run_of(offset: u64, frame: &Frame<'_>) -> Option<(u64, u32)> {
    match record::decode(frame.payload).next() {
        Some(Ok(Record::InRun(InRun { back, chain }))) => {
            Some((offset.saturating_sub(back.into()), chain))
        }
        _ => None,
    }
}

/// A frame with a valid CRC.
pub(super) struct Frame<'a> {
    pub header: frame::Header,
    pub crc: u32,
    /// The whole frame, with header and padding.
    pub bytes: &'a [u8],
    pub payload: &'a [u8],
    /// Offset of the first byte after the frame.
    pub end: u64,
}

/// Fills a buffer from an offset of a segment.
type ReadAt<'a> = Box<dyn FnMut(&mut [u8], u64) -> io::Result<()> + 'a>;

/// A sliding read buffer over a segment. It grows only for a frame that is larger than the buffer.
pub(super) struct Window<'a> {
    read_at: ReadAt<'a>,
    segment: Header,
    start: u64,
    bytes: Vec<u8>,
}

impl<'a> Window<'a> {
    pub(super) fn new(file: &'a dyn File, header: &Header) -> Window<'a> {
        Window::reading_with(header, |bytes, at| file.read_at(bytes, at))
    }

    pub(super) fn reading_with(
        header: &Header,
        read_at: impl FnMut(&mut [u8], u64) -> io::Result<()> + 'a,
    ) -> Window<'a> {
        Window { read_at: Box::new(read_at), segment: *header, start: 0, bytes: Vec::new() }
    }

    /// A window in which unreadable sectors are zeros, and so hold no valid frame.
    pub(super) fn skipping_unreadable(file: &'a dyn File, header: &Header) -> Window<'a> {
        Window::reading_with(header, |bytes, at| {
            if file.read_at(bytes, at).is_err() {
                for (sector, at) in bytes.chunks_mut(SECTOR).zip((at..).step_by(SECTOR)) {
                    file.read_at(sector, at).unwrap_or_else(|_| sector.fill(0));
                }
            }
            Ok(())
        })
    }

    /// Returns `count` bytes from offset `at`. The range must lie within the file.
    fn get(&mut self, at: u64, count: usize) -> io::Result<&[u8]> {
        let inside = at >= self.start && at + count as u64 <= self.start + self.bytes.len() as u64;
        if !inside {
            let left = usize::try_from(self.segment.len - at).unwrap_or(usize::MAX);
            self.start = at;
            self.bytes.resize(count.max(WINDOW).min(left), 0);
            (self.read_at)(&mut self.bytes, at).inspect_err(|_| self.bytes.clear())?;
        }
        let from = usize::try_from(at - self.start).expect("within the buffer");
        Ok(&self.bytes[from..from + count])
    }

    /// Returns the offset and contents of the successor of the frame that ends at `at` with CRC
    /// `chain`.
    ///
    /// The successor is at `at`, or at the next run if a sync came between them. A write that a
    /// full disk cut short may also have left a header at `at`; that frame was then rewritten at
    /// the next run.
    pub(super) fn following(
        &mut self,
        at: u64,
        chain: u32,
    ) -> io::Result<Option<(u64, Frame<'_>)>> {
        let mut offset = self.segment.run_after(at);
        if at != offset && self.frame(at)?.is_some_and(|frame| frame.header.previous == chain) {
            offset = at;
        }
        let frame = self.frame(offset)?.filter(|frame| frame.header.previous == chain);
        Ok(frame.map(|frame| (offset, frame)))
    }

    /// Whether the trailer holds the seal.
    pub(super) fn is_trailer_sealed(&mut self) -> io::Result<bool> {
        Ok(self
            .frame(self.segment.trailer_at())?
            .is_some_and(|frame| frame.header.kind == Kind::Seal))
    }

    /// The frame header at `at`, if it has this segment's nonce. The frame itself may be invalid.
    fn header(&mut self, at: u64) -> io::Result<Option<frame::Header>> {
        if at + frame::HEADER as u64 > self.segment.len {
            return Ok(None);
        }
        let nonce = self.segment.nonce;
        Ok(frame::Header::decode(self.get(at, frame::HEADER)?, nonce))
    }

    /// The frame at `at`, if it is valid and belongs to this segment. Does not check the CRC chain.
    pub(super) fn frame(&mut self, at: u64) -> io::Result<Option<Frame<'_>>> {
        let Some(header) = self.header(at)? else { return Ok(None) };
        let total = frame::total(header.payload as usize, self.segment.unit());
        if at + total > self.segment.len {
            return Ok(None);
        }
        let Ok(count) = usize::try_from(total) else { return Ok(None) };
        let bytes = self.get(at, count)?;
        let Some(crc) = frame::check(bytes) else { return Ok(None) };
        let payload = &bytes[frame::HEADER..frame::HEADER + header.payload as usize];
        Ok(Some(Frame { header, crc, bytes, payload, end: at + total }))
    }

    /// Returns the offset and contents of the first valid frame of this segment at or after `at`.
    pub(super) fn next_from(&mut self, at: u64) -> io::Result<Option<(u64, Frame<'_>)>> {
        let mut at = at;
        while let Some(offset) = self.next_magic(at)? {
            if self.frame(offset)?.is_some() {
                let frame = self.frame(offset)?.expect("the frame was just validated");
                return Ok(Some((offset, frame)));
            }
            at = offset + self.segment.unit() as u64;
        }
        Ok(None)
    }

    /// Returns the first aligned offset at or after `at` that holds a frame magic.
    fn next_magic(&mut self, at: u64) -> io::Result<Option<u64>> {
        let mut at = at.next_multiple_of(self.segment.unit() as u64);
        let unit = self.segment.unit();
        while at + frame::HEADER as u64 <= self.segment.len {
            let left = usize::try_from(self.segment.len - at).unwrap_or(usize::MAX);
            let chunk = self.get(at, SECTOR.min(left))?;
            let starts = (0..chunk.len()).step_by(unit).filter(|from| from + 4 <= chunk.len());
            if let Some(from) = starts.into_iter().find(|from| Kind::of(&chunk[*from..]).is_some())
            {
                return Ok(Some(at + from as u64));
            }
            at += chunk.len().next_multiple_of(unit) as u64;
        }
        Ok(None)
    }
}
