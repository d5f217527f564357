//! Segment files: their names and their header sector.
//!
//! A segment starts as a spare (`spare.rs`). Its header and first frame are written and synced
//! under the spare's name, and the rename to `.wal` commits both. A `.wal` file therefore always
//! has a complete header.
//!
//! The last sector is the *trailer*, and no frame shares its flash page. While the segment is the
//! newest, the trailer holds a copy of the header, because a power cut during an early append can
//! destroy the original. The seal later replaces the copy. A segment too short to spare a page has
//! no trailer, and its seal follows its last frame.

use std::io;
use std::path::{Path, PathBuf};

use crate::host::{self, File, crc32c};
use crate::raft::{HardState, Index, LogId, MemberId, Term};

use super::Identity;

/// The unit of every write, in bytes. A synced sector is never rewritten with different bytes.
pub(super) const SECTOR: usize = host::SECTOR;
/// Frame alignment in bytes with relaxed durability, where the frames of one run share sectors.
const RELAXED_ALIGN: usize = 8;
const MAGIC: [u8; 8] = *b"BRMBLWAL";
/// Format version in which every frame is synced before the next is written.
const STRICT: u32 = 1;
/// Format version in which a run of several frames may be synced together.
const RELAXED: u32 = 2;
/// Format version in which runs share no flash page.
const PAGED: u32 = 3;
/// The largest flash page, in bytes, that formats 1 and 2 allow for.
pub(super) const FLASH_PAGE: usize = 16 << 10;
/// The file system's allocation unit in bytes. File offsets line up with flash pages only to this
/// precision.
const BLOCK: u64 = 4096;
/// Length in bytes of the shortest segment of format 1 or 2 that has a trailer.
const MIN_LEN_WITH_TRAILER: u64 = 4 * FLASH_PAGE as u64;
/// Offset of the header's CRC, in this format version and all later ones.
const CRC_AT: usize = SECTOR - 4;
const MAX_UNSYNCED_AT: usize = 96;
const PAGE_BYTES_AT: usize = 100;
/// Highest accepted file number. Numbers count up from 1, so the limit only rules out overflow.
const MAX_FILE_NUMBER: u64 = u64::MAX >> 1;

/// The first sector of a segment. It records the log's state before the first frame, so that the
/// segment can be read after all older ones are gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    /// The member that owns the WAL.
    pub identity: Identity,
    /// Segments are numbered from 1 without a gap.
    pub sequence: u64,
    /// The file's length in bytes.
    pub len: u64,
    /// A random number that every frame repeats, so that stale frames in a recycled file are never
    /// accepted.
    pub nonce: u64,
    /// The CRC chain at the end of the previous segment, or 0 if this segment starts a new chain.
    pub previous: u32,
    /// The log's last entry before this segment.
    pub base: LogId,
    /// The hard state before this segment.
    pub hard_state: HardState,
    /// Maximum number of acknowledged but unsynced entries. 0 selects format 1, and any other value
    /// format 2.
    pub max_unsynced: u32,
    /// The flash page size in bytes, or 0. Any other value selects format 3.
    pub page_bytes: u32,
}

impl Header {
    /// Encodes the header, little-endian, with a trailing CRC-32C.
    pub(super) fn encode(&self) -> [u8; SECTOR] {
        let mut sector = [0; SECTOR];
        let mut put = |at: usize, bytes: &[u8]| sector[at..at + bytes.len()].copy_from_slice(bytes);
        put(0, &MAGIC);
        put(8, &format_version(self.max_unsynced, self.page_bytes).to_le_bytes());
        put(12, &self.previous.to_le_bytes());
        put(16, &self.identity.cluster_id.to_le_bytes());
        put(24, &self.identity.member_id.to_le_bytes());
        put(32, &self.sequence.to_le_bytes());
        put(40, &self.len.to_le_bytes());
        put(48, &self.nonce.to_le_bytes());
        put(56, &self.base.term.0.to_le_bytes());
        put(64, &self.base.index.0.to_le_bytes());
        put(72, &self.hard_state.term.0.to_le_bytes());
        put(80, &self.hard_state.vote.map_or(0, |member| member.0).to_le_bytes());
        put(88, &self.hard_state.commit.0.to_le_bytes());
        put(MAX_UNSYNCED_AT, &self.max_unsynced.to_le_bytes());
        put(PAGE_BYTES_AT, &self.page_bytes.to_le_bytes());
        let crc = crc32c::crc32c(&sector[..CRC_AT]);
        sector[CRC_AT..].copy_from_slice(&crc.to_le_bytes());
        sector
    }

    /// Decodes and validates a header. The error describes the defect.
    pub(super) fn decode(sector: &[u8; SECTOR]) -> Result<Header, String> {
        if sector[..8] != MAGIC {
            return Err("the file does not start with a segment header".into());
        }
        if u32_at(sector, CRC_AT) != crc32c::crc32c(&sector[..CRC_AT]) {
            return Err("the segment header's CRC does not match".into());
        }
        let version = u32_at(sector, 8);
        let max_unsynced = u32_at(sector, MAX_UNSYNCED_AT);
        let page_bytes = u32_at(sector, PAGE_BYTES_AT);
        let known = version == format_version(max_unsynced, page_bytes)
            && u64::from(page_bytes).is_multiple_of(BLOCK);
        if !known || sector[PAGE_BYTES_AT + 4..CRC_AT].iter().any(|&byte| byte != 0) {
            return Err(format!(
                "the segment has format version {version} or a newer feature, and this build reads only versions {STRICT} to {PAGED}"
            ));
        }
        let vote = u64_at(sector, 80);
        Ok(Header {
            identity: Identity { cluster_id: u64_at(sector, 16), member_id: u64_at(sector, 24) },
            sequence: u64_at(sector, 32),
            len: u64_at(sector, 40),
            nonce: u64_at(sector, 48),
            previous: u32_at(sector, 12),
            base: LogId { term: Term(u64_at(sector, 56)), index: Index(u64_at(sector, 64)) },
            hard_state: HardState {
                term: Term(u64_at(sector, 72)),
                vote: (vote != 0).then_some(MemberId(vote)),
                commit: Index(u64_at(sector, 88)),
            },
            max_unsynced,
            page_bytes,
        })
    }

    /// Whether `sector` is a header as some release wrote it, whether or not this one can decode
    /// it.
    pub(super) fn is_intact(sector: &[u8; SECTOR]) -> bool {
        sector[..8] == MAGIC && u32_at(sector, CRC_AT) == crc32c::crc32c(&sector[..CRC_AT])
    }

    /// The alignment, in bytes, of frame offsets and lengths.
    pub(super) fn unit(&self) -> usize {
        if self.max_unsynced == 0 { SECTOR } else { RELAXED_ALIGN }
    }

    /// The start of this segment's CRC chain: the header's own CRC.
    pub(super) fn chain(&self) -> u32 {
        u32_at(&self.encode(), CRC_AT)
    }

    /// The offset of the run that follows data which ends at `end`.
    pub(super) fn run_after(&self, end: u64) -> u64 {
        run_after(end, self.page_bytes)
    }

    /// Whether the last sector is a trailer.
    pub(super) fn has_trailer(&self) -> bool {
        reserved_bytes(self.len, self.page_bytes) > SECTOR as u64
    }

    /// The offset of the last sector.
    pub(super) fn trailer_at(&self) -> u64 {
        self.len.saturating_sub(SECTOR as u64)
    }
}

fn format_version(max_unsynced: u32, page_bytes: u32) -> u32 {
    match (max_unsynced, page_bytes) {
        (0, 0) => STRICT,
        (_, 0) => RELAXED,
        _ => PAGED,
    }
}

/// The next sector or, in format 3, the first block that shares no page with the bytes before
/// `end`, whichever block a page starts at.
fn run_after(end: u64, page_bytes: u32) -> u64 {
    match page_bytes {
        0 => end.next_multiple_of(SECTOR as u64),
        _ => end.next_multiple_of(BLOCK) + u64::from(page_bytes) - BLOCK,
    }
}

/// Bytes at the end of a segment of `len` bytes that hold no frames.
fn reserved_bytes(len: u64, page_bytes: u32) -> u64 {
    match page_bytes {
        0 if len < MIN_LEN_WITH_TRAILER => SECTOR as u64,
        0 => FLASH_PAGE as u64,
        _ => page_bytes.into(),
    }
}

/// A length in bytes such that every segment at least as long can hold a frame of `frame` bytes.
pub(super) fn len_for(frame: u64, page_bytes: u32) -> u64 {
    let end = run_after(SECTOR as u64, page_bytes) + frame;
    match end + reserved_bytes(MIN_LEN_WITH_TRAILER, page_bytes) {
        len if page_bytes == 0 && len <= MIN_LEN_WITH_TRAILER => end + SECTOR as u64,
        len => len.next_multiple_of(BLOCK),
    }
}

/// An open segment file and its append position.
pub(super) struct Segment {
    pub header: Header,
    pub path: PathBuf,
    pub file: Box<dyn File>,
    /// Offset of the next frame.
    pub end: u64,
    /// The CRC of the last frame, or of the header if there is none.
    pub chain: u32,
}

impl Segment {
    /// A segment without frames.
    pub(super) fn empty(header: Header, path: PathBuf, file: Box<dyn File>) -> Segment {
        Segment { header, path, file, end: header.run_after(SECTOR as u64), chain: header.chain() }
    }

    /// Writes the header, and its copy if there is a trailer.
    pub(super) fn write_header(&self) -> io::Result<()> {
        let sector = self.header.encode();
        self.file.write_at(&sector, 0)?;
        if self.header.has_trailer() {
            self.file.write_at(&sector, self.header.trailer_at())
        } else {
            Ok(())
        }
    }

    /// The offset that frames must end by.
    fn frames_end(&self) -> u64 {
        self.header.len.saturating_sub(reserved_bytes(self.header.len, self.header.page_bytes))
    }

    /// Bytes still available for frames.
    pub(super) fn remaining_bytes(&self) -> u64 {
        self.frames_end().saturating_sub(self.end)
    }

    /// Whether a write to the trailer endangers no frame. Older releases filled segments further.
    pub(super) fn may_write_trailer(&self) -> bool {
        self.header.page_bytes > 0 || self.header.has_trailer() && self.end <= self.frames_end()
    }

    /// Where the next run starts if the last one ends at `end`.
    pub(super) fn next_run(&self) -> u64 {
        self.header.run_after(self.end)
    }

    /// Records in the file's note that everything before the next run, at `end`, is synced.
    pub(super) fn note_synced(&self) {
        self.file.set_note(u128::from(self.header.nonce) << 64 | u128::from(self.end));
    }

    /// Whether the file's note proves that frames were synced beyond the last one, which ends at
    /// `end`.
    pub(super) fn was_synced_further(&self) -> bool {
        let start = u128::from(self.header.nonce) << 64;
        self.file.note().is_some_and(|note| {
            note >> 64 == start >> 64 && note > start | u128::from(self.next_run())
        })
    }
}

/// Bytes available for frames in a segment of format 1 or 2 with `len` bytes.
#[cfg(test)]
pub(super) fn frame_capacity(len: u64) -> u64 {
    len.saturating_sub(SECTOR as u64 + reserved_bytes(len, 0))
}

/// The name of a file in the WAL directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Name {
    /// Part of the log.
    Segment(u64),
    /// A compressed copy of a segment, which replaces it (`fold.rs`).
    Folded(u64),
    /// A preallocated, synced file that can become a segment.
    Spare(u64),
    /// A file whose preallocation has not finished.
    Unfinished(u64),
}

impl Name {
    /// Parses a file name. Returns `None` for a file that does not belong to the WAL.
    pub(super) fn parse(name: &str) -> Option<Name> {
        let (number, kind) = name.split_once('.')?;
        if number.len() != 16
            || !number.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'))
        {
            return None;
        }
        let number =
            u64::from_str_radix(number, 16).ok().filter(|&number| number <= MAX_FILE_NUMBER)?;
        match kind {
            "wal" => Some(Name::Segment(number)),
            "fold" => Some(Name::Folded(number)),
            "spare" => Some(Name::Spare(number)),
            "tmp" => Some(Name::Unfinished(number)),
            _ => None,
        }
    }

    /// The path of the folded copy of the segment at `path`.
    pub(super) fn folded_path(path: &Path) -> PathBuf {
        path.with_extension("fold")
    }

    /// The file's path in `dir`.
    pub(super) fn path(self, dir: &Path) -> PathBuf {
        dir.join(match self {
            Name::Segment(number) => format!("{number:016x}.wal"),
            Name::Folded(number) => format!("{number:016x}.fold"),
            Name::Spare(number) => format!("{number:016x}.spare"),
            Name::Unfinished(number) => format!("{number:016x}.tmp"),
        })
    }
}

/// Reads a little-endian `u32` at offset `at`. Panics if it is out of bounds.
pub(super) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

/// Reads a little-endian `u64` at offset `at`. Panics if it is out of bounds.
pub(super) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header() -> Header {
        Header {
            identity: Identity { cluster_id: 1, member_id: 2 },
            sequence: 3,
            len: 4096,
            nonce: 5,
            previous: 6,
            base: LogId { term: Term(7), index: Index(8) },
            hard_state: HardState { term: Term(9), vote: Some(MemberId(10)), commit: Index(8) },
            max_unsynced: 0,
            page_bytes: 0,
        }
    }

    #[test]
    fn header_round_trips() {
        assert_eq!(Header::decode(&header().encode()), Ok(header()));
        let relaxed = Header { max_unsynced: 1000, ..header() };
        assert_eq!(Header::decode(&relaxed.encode()), Ok(relaxed));
        assert_eq!(
            (header().encode()[8], relaxed.encode()[8]),
            (1, 2),
            "a build without relaxed durability must reject the segment"
        );
    }

    /// Decodes a header with one byte changed and the CRC recomputed.
    fn changed(at: usize, byte: u8) -> Result<Header, String> {
        let mut sector = header().encode();
        sector[at] = byte;
        let crc = crc32c::crc32c(&sector[..CRC_AT]);
        sector[CRC_AT..].copy_from_slice(&crc.to_le_bytes());
        Header::decode(&sector)
    }

    #[test]
    fn unknown_version_is_reported() {
        assert!(changed(8, 4).unwrap_err().contains("format version 4"));
    }

    #[test]
    fn unknown_feature_is_rejected() {
        let cases = [
            (PAGE_BYTES_AT + 4, 1, 1, "a field of no version"),
            (PAGE_BYTES_AT + 1, 16, 1, "a field of version 3"),
            (8, 3, 3, "no page size"),
            (MAX_UNSYNCED_AT, 1, 1, "a field of version 2"),
            (8, 2, 2, "no limit of unsynced entries"),
        ];
        for (at, byte, version, case) in cases {
            let error = changed(at, byte).unwrap_err();
            let cause = format!("format version {version} or a newer feature");
            assert!(error.contains(&cause), "version {version} with {case}: {error}");
        }
    }

    #[test]
    fn file_names_are_parsed_strictly() {
        assert_eq!(Name::parse("00000000000000ff.wal"), Some(Name::Segment(255)));
        assert_eq!(Name::parse("00000000000000ff.spare"), Some(Name::Spare(255)));
        assert_eq!(Name::parse("00000000000000ff.tmp"), Some(Name::Unfinished(255)));
        for other in [
            "ff.wal",
            "00000000000000FF.wal",
            "ffffffffffffffff.spare",
            "ffffffffffffffff.wal",
            "00000000000000ff.wal.bak",
            "lost+found",
            "+0000000000000ff.wal",
        ] {
            assert_eq!(Name::parse(other), None, "{other}");
        }
        assert_eq!(Name::Segment(255).path(Path::new("w")), Path::new("w/00000000000000ff.wal"));
    }
}
