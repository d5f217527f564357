//! Frames: the unit of append. Each sync covers one frame, or several with relaxed durability.
//!
//! A frame is a header, a payload of records, and zero padding up to the segment's alignment. Its
//! CRC covers all three. The header holds the segment's nonce and the previous frame's CRC (the
//! *CRC chain*), so a frame is valid at one position only. A *seal* is a frame without payload that
//! ends a segment and proves that the next segment exists.

use std::io;

use crate::host::{DIRECT_ALIGN, File, crc32c};

use super::record::Payload;
use super::segment::{SECTOR, u32_at, u64_at};

/// Size of a frame header in bytes.
pub(super) const HEADER: usize = 24;
const CRC_AT: usize = 20;
/// Write buffer capacity, in bytes, that is always retained. Any excess is freed when frames get
/// smaller.
const BUFFER_KEPT: usize = 64 * 1024;

/// The type of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// A frame of records.
    Records,
    /// The frame that ends a segment.
    Seal,
}

impl Kind {
    fn magic(self) -> [u8; 4] {
        match self {
            Kind::Records => *b"FRAM",
            Kind::Seal => *b"SEAL",
        }
    }

    /// Identifies a frame by its first four bytes.
    pub(super) fn of(bytes: &[u8]) -> Option<Kind> {
        [Kind::Records, Kind::Seal].into_iter().find(|kind| bytes[..4] == kind.magic())
    }
}

/// A frame's header, without the CRC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    pub kind: Kind,
    /// Bytes of records, without header and padding.
    pub payload: u32,
    /// The segment's nonce.
    pub nonce: u64,
    /// The CRC of the previous frame, or of the segment header.
    pub previous: u32,
}

impl Header {
    fn encode(&self) -> [u8; CRC_AT] {
        let mut bytes = [0; CRC_AT];
        bytes[..4].copy_from_slice(&self.kind.magic());
        bytes[4..8].copy_from_slice(&self.payload.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.nonce.to_le_bytes());
        bytes[16..20].copy_from_slice(&self.previous.to_le_bytes());
        bytes
    }

    /// Decodes the header at the start of `bytes`. Returns `None` unless it has a valid magic and
    /// this nonce. Does not check the CRC.
    pub(super) fn decode(bytes: &[u8], nonce: u64) -> Option<Header> {
        let kind = Kind::of(bytes)?;
        let header = Header {
            kind,
            payload: u32_at(bytes, 4),
            nonce: u64_at(bytes, 8),
            previous: u32_at(bytes, 16),
        };
        (header.nonce == nonce).then_some(header)
    }
}

/// The size in bytes of a frame with `payload` bytes of records, padded to a multiple of `unit`.
pub(super) fn total(payload: usize, unit: usize) -> u64 {
    (HEADER as u64 + payload as u64).next_multiple_of(unit as u64)
}

/// Verifies a complete frame's CRC, and returns it if it matches.
pub(super) fn check(frame: &[u8]) -> Option<u32> {
    let crc = crc32c::crc32c_append(crc32c::crc32c(&frame[..CRC_AT]), &frame[HEADER..]);
    (u32_at(frame, CRC_AT) == crc).then_some(crc)
}

/// The buffer in which frames are encoded. A frame larger than its cap is written in chunks.
pub(super) struct Buffer {
    /// The frame's bytes begin at `start`, the first address that is aligned for direct writes.
    bytes: Vec<u8>,
    start: usize,
    cap: usize,
}

/// The result of writing a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Written {
    /// The frame's CRC.
    pub crc: u32,
    /// Whether the frame is already durable. If not, the caller must sync it.
    pub durable: bool,
}

impl Buffer {
    /// A buffer of at most `cap` bytes, rounded to whole sectors, at least two.
    pub(super) fn new(cap: usize) -> Buffer {
        Buffer { bytes: Vec::new(), start: 0, cap: cap.next_multiple_of(SECTOR).max(2 * SECTOR) }
    }

    /// Writes one frame at offset `at`, zero-padded to the end of its last sector.
    ///
    /// A frame within the cap takes one write, which is synchronous if `through` is set and the
    /// file supports it.
    pub(super) fn write(
        &mut self,
        file: &dyn File,
        at: u64,
        through: bool,
        header: Header,
        unit: usize,
        payload: &Payload<'_>,
    ) -> io::Result<Written> {
        let total = total(header.payload as usize, unit);
        self.fit(usize::try_from(total).unwrap_or(usize::MAX));
        let begin = header.encode();
        let mut writer = FrameWriter {
            file,
            begin: at,
            at,
            buffer: self,
            crc: crc32c::crc32c(&begin),
            first_sector: None,
        };
        writer.buffer.bytes.extend_from_slice(&begin);
        writer.buffer.bytes.extend_from_slice(&[0; HEADER - CRC_AT]);
        payload.encode(|chunk| writer.put(chunk))?;
        writer.finish(total, through)
    }

    /// Sizes the buffer for a frame of `total` bytes. Shrinks it if it exceeds both [`BUFFER_KEPT`]
    /// and four times that size.
    fn fit(&mut self, total: usize) {
        let wanted = total.min(self.cap) + DIRECT_ALIGN + SECTOR;
        let had = self.bytes.capacity();
        let most = BUFFER_KEPT.max(wanted.saturating_mul(4));
        // Keeping the allocation avoids rewriting the padding before `start`.
        if !(wanted..=most).contains(&had) {
            self.bytes.clear();
            self.bytes.shrink_to(BUFFER_KEPT.max(wanted));
            self.bytes.reserve_exact(wanted);
        }
        let address = self.bytes.as_ptr().addr();
        self.start = address.next_multiple_of(DIRECT_ALIGN) - address;
        self.clear();
    }

    fn clear(&mut self) {
        self.bytes.resize(self.start, 0);
    }

    fn len(&self) -> usize {
        self.bytes.len() - self.start
    }

    fn content(&self) -> &[u8] {
        &self.bytes[self.start..]
    }
}

/// Writes one frame through the buffer. The first sector holds the CRC of the whole frame, so it is
/// written last.
struct FrameWriter<'a> {
    file: &'a dyn File,
    /// File offset of the frame.
    begin: u64,
    /// File offset of the buffer's first byte.
    at: u64,
    buffer: &'a mut Buffer,
    crc: u32,
    /// The frame's first sector, once it has been held back.
    first_sector: Option<[u8; SECTOR]>,
}

impl FrameWriter<'_> {
    fn put(&mut self, mut data: &[u8]) -> io::Result<()> {
        while !data.is_empty() {
            if self.buffer.len() == self.buffer.cap {
                self.flush()?;
            }
            let (now, later) = data.split_at(data.len().min(self.buffer.cap - self.buffer.len()));
            self.buffer.bytes.extend_from_slice(now);
            data = later;
        }
        Ok(())
    }

    /// Adds the buffer's contents to the CRC, skipping the header, whose fields are already
    /// included.
    fn add_to_crc(&mut self) {
        let from = if self.at == self.begin { HEADER } else { 0 };
        self.crc = crc32c::crc32c_append(self.crc, &self.buffer.content()[from..]);
    }

    /// Writes the buffer.
    fn flush(&mut self) -> io::Result<()> {
        self.add_to_crc();
        self.write_out()
    }

    /// Writes the buffer, which must already be in the CRC, but holds back the frame's first
    /// sector.
    fn write_out(&mut self) -> io::Result<()> {
        let from = if self.at == self.begin { SECTOR } else { 0 };
        if from > 0 {
            self.first_sector = Some(self.buffer.content()[..SECTOR].try_into().expect("a sector"));
        }
        self.file.write_at(&self.buffer.content()[from..], self.at + from as u64)?;
        self.at += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }

    /// Pads the buffer with zeros up to file offset `end`.
    fn pad_to(&mut self, end: u64) {
        let len = usize::try_from(end - self.at).expect("at most the buffer's cap and a sector");
        self.buffer.bytes.resize(self.buffer.start + len, 0);
    }

    fn finish(mut self, total: u64, through: bool) -> io::Result<Written> {
        let end = self.begin + total;
        self.pad_to(end);
        self.add_to_crc();
        self.pad_to(end.next_multiple_of(SECTOR as u64));
        let Some(mut first_sector) = self.first_sector else {
            let crc_at = self.buffer.start + CRC_AT;
            self.buffer.bytes[crc_at..crc_at + 4].copy_from_slice(&self.crc.to_le_bytes());
            let frame = self.buffer.content();
            let durable = if through {
                self.file.write_through_at(frame, self.at)?
            } else {
                self.file.write_at(frame, self.at).map(|()| false)?
            };
            return Ok(Written { crc: self.crc, durable });
        };
        self.write_out()?;
        first_sector[CRC_AT..HEADER].copy_from_slice(&self.crc.to_le_bytes());
        self.file.write_at(&first_sector, self.begin)?;
        Ok(Written { crc: self.crc, durable: false })
    }
}
