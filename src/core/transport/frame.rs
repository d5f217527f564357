//! Framing of peer connections.
//!
//! ```text
//! body length: u32 | kind: u8 | body | CRC-32C of all preceding fields: u32
//! ```
//!
//! Integers are little-endian. The decoder accepts input split at any byte, and gives each
//! [`Frame`] its own allocation. Beyond the first 64 KiB, it allocates at most about twice the
//! bytes received, whatever the length field claims.

use bytes::Bytes;

use crate::host::crc32c;
use crate::outgoing::Outgoing;

const HEADER_LEN: usize = 5;
const CRC: usize = 4;
/// The error for a frame that exceeds this member's limit.
pub const TOO_LONG: &str =
    "the peer sent a frame that is too large: --max-request-bytes must be the same on all members";
/// The most that is allocated for a frame before its bytes arrive.
const INITIAL_CAPACITY: usize = 64 * 1024;

/// A decoded frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// The frame type; see `outbox::kind` and `handshake.rs`.
    pub kind: u8,
    /// The payload.
    pub body: Bytes,
}

/// A sink for an encoded body: a send buffer, or a byte counter.
pub trait Put {
    /// Appends a copy of `bytes`.
    fn put(&mut self, bytes: &[u8]);
    /// Appends `bytes`, without copying them if they are large.
    fn share(&mut self, bytes: &Bytes);
}

/// Counts bytes.
struct Count(usize);

impl Put for Count {
    fn put(&mut self, bytes: &[u8]) {
        self.0 += bytes.len();
    }

    fn share(&mut self, bytes: &Bytes) {
        self.0 += bytes.len();
    }
}

/// Writes to a send buffer and computes the checksum.
struct ChecksumWriter<'a> {
    out: &'a mut Outgoing<()>,
    crc: u32,
}

impl Put for ChecksumWriter<'_> {
    fn put(&mut self, bytes: &[u8]) {
        self.crc = crc32c::crc32c_append(self.crc, bytes);
        self.out.put(bytes);
    }

    fn share(&mut self, bytes: &Bytes) {
        self.crc = crc32c::crc32c_append(self.crc, bytes);
        self.out.put_body(bytes.clone());
    }
}

/// A value that can be encoded as a frame body.
pub trait Body {
    /// Encodes the value. Called twice per frame, and must produce the same bytes each time.
    fn write(&self, to: &mut impl Put);
}

impl Body for Bytes {
    fn write(&self, to: &mut impl Put) {
        to.share(self);
    }
}

/// Appends a frame to the send buffer.
pub fn put(out: &mut Outgoing<()>, kind: u8, body: &impl Body) {
    let mut count = Count(0);
    body.write(&mut count);
    let length = u32::try_from(count.0).expect("frames are far smaller than 4 GiB");
    let mut writer = ChecksumWriter { out, crc: 0 };
    writer.put(&length.to_le_bytes());
    writer.put(&[kind]);
    body.write(&mut writer);
    let crc = writer.crc;
    out.put(&crc.to_le_bytes());
}

/// An incremental frame decoder.
#[derive(Debug)]
pub struct Decoder {
    /// The largest accepted body, in bytes.
    limit: usize,
    /// The bytes of the current frame received so far.
    partial: Vec<u8>,
}

impl Decoder {
    /// Creates a decoder for bodies of at most `limit` bytes.
    pub fn new(limit: usize) -> Decoder {
        Decoder { limit, partial: Vec::new() }
    }

    /// Consumes input from the front of `bytes` and returns the next frame, or `None` if more input
    /// is needed.
    ///
    /// # Errors
    /// The frame is too large or fails its checksum. The rest of the stream cannot be decoded.
    pub fn next(&mut self, bytes: &mut &[u8]) -> Result<Option<Frame>, &'static str> {
        if !self.fill(bytes, HEADER_LEN) {
            return Ok(None);
        }
        let length = u32::from_le_bytes(self.partial[..4].try_into().expect("four bytes")) as usize;
        if length > self.limit {
            return Err(TOO_LONG);
        }
        if !self.fill(bytes, HEADER_LEN + length + CRC) {
            return Ok(None);
        }
        let mut frame = std::mem::take(&mut self.partial);
        let crc = frame.split_off(HEADER_LEN + length);
        if crc32c::crc32c(&frame).to_le_bytes() != crc[..] {
            return Err("frame checksum mismatch (CRC-32C)");
        }
        let kind = frame[4];
        frame.shrink_to_fit();
        Ok(Some(Frame { kind, body: Bytes::from(frame).slice(HEADER_LEN..) }))
    }

    /// Consumes input until the current frame has `wanted` bytes. Returns false if the input runs
    /// out first.
    fn fill(&mut self, bytes: &mut &[u8], wanted: usize) -> bool {
        let missing = wanted.saturating_sub(self.partial.len());
        let (taken, rest) = bytes.split_at(missing.min(bytes.len()));
        let needed = self.partial.len() + taken.len();
        if needed > self.partial.capacity() {
            let capacity = wanted.min(needed.max(2 * self.partial.len()).max(INITIAL_CAPACITY));
            self.partial.reserve_exact(capacity - self.partial.len());
        }
        self.partial.extend_from_slice(taken);
        *bytes = rest;
        taken.len() == missing
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sent(out: &mut Outgoing<()>) -> Vec<u8> {
        let mut bytes = Vec::new();
        while !out.is_empty() {
            let mut slices = [std::io::IoSlice::new(&[]); 4];
            let filled = out.slices(&mut slices);
            let before = bytes.len();
            slices[..filled].iter().for_each(|slice| bytes.extend_from_slice(slice));
            let count = bytes.len() - before;
            out.mark_sent(count);
        }
        bytes
    }

    fn frames(kinds: &[(u8, usize)]) -> (Vec<Frame>, Vec<u8>) {
        let mut out = Outgoing::new();
        let frames = kinds
            .iter()
            .map(|(kind, length)| Frame { kind: *kind, body: vec![*kind; *length].into() });
        let frames: Vec<Frame> = frames.collect();
        frames.iter().for_each(|frame| put(&mut out, frame.kind, &frame.body));
        (frames, sent(&mut out))
    }

    #[test]
    fn frames_round_trip_at_any_split() {
        let (expected, bytes) = frames(&[(1, 0), (2, 1), (3, 100_000), (4, 9000), (5, 3)]);
        for step in [1, 4, 5, 6, 1000, bytes.len()] {
            let mut decoder = Decoder::new(100_000);
            let mut seen = Vec::new();
            for mut chunk in bytes.chunks(step) {
                while let Some(frame) = decoder.next(&mut chunk).unwrap() {
                    seen.push(frame);
                }
                assert!(chunk.is_empty());
            }
            assert!(seen == expected, "in steps of {step}");
        }
    }

    #[test]
    fn corruption_of_any_byte_is_detected() {
        let (_, bytes) = frames(&[(7, 20)]);
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 0x10;
            // If the length field grew, the frame never completes.
            assert!(!matches!(Decoder::new(100).next(&mut &changed[..]), Ok(Some(_))), "byte {at}");
        }
    }

    #[test]
    fn length_field_does_not_drive_allocation() {
        let mut decoder = Decoder::new(usize::MAX);
        let mut header = &[0xff, 0xff, 0xff, 0x7f, 1, 0][..];
        assert_eq!(decoder.next(&mut header), Ok(None));
        assert!(decoder.partial.capacity() <= INITIAL_CAPACITY);
        assert!(Decoder::new(1000).next(&mut &[0xe9, 3, 0, 0, 1][..]).is_err());
    }
}
