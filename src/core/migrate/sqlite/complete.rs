//! Checks that a database and its WAL file hold every committed page. The formats are in sections
//! 1.3 and 4 of <https://www.sqlite.org/fileformat2.html>. SQLite itself silently drops the
//! transactions after a corrupt frame, and reads a missing page as zeros.
//!
//! A WAL file is a header followed by frames, each of which holds one page. A frame is valid if it
//! has the header's salts and continues the running checksum. The valid frames count up to the last
//! one that commits a transaction.

use std::collections::BTreeSet;

use super::corrupt;
use super::files::{Files, Input};
use crate::error::Fault;

const WAL_HEADER_BYTES: usize = 32;
const FRAME_HEADER_BYTES: usize = 24;
/// The lowest bit of a WAL's magic number is set if the checksums read big-endian words.
const WAL_MAGIC: u32 = 0x377f_0682;
/// The value of header byte 19 in WAL mode, and the highest that is defined.
const WAL_READ_VERSION: u8 = 2;
/// SQLite never writes the page at this offset, which it reserves for locks.
const LOCK_OFFSET: u64 = 1 << 30;

/// The properties of a database after its last transaction.
pub(super) struct Header {
    pub is_wal_mode: bool,
    pub page_bytes: u64,
    pub page_count: u64,
}

/// Fails if the database is truncated, or if SQLite would drop committed transactions of its WAL.
pub(super) fn check(files: &Files) -> Result<Header, Fault> {
    let mut header = [0; 100];
    files.main.read(&mut header, 0)?;
    let page_bytes = match u16::from_be_bytes([header[16], header[17]]) {
        1 => 65_536,
        bytes => u64::from(bytes),
    };
    if !page_bytes.is_power_of_two() || page_bytes < 512 {
        return Err(corrupt("its page size is invalid"));
    }
    if header[19] > WAL_READ_VERSION {
        return Err(Fault::new(format!("it has the unknown SQLite format version {}", header[19])));
    }
    let wal = match &files.wal {
        Some(wal) if wal.length > WAL_HEADER_BYTES as u64 => read_wal(wal, page_bytes as usize)?,
        _ => Committed::default(),
    };
    let page_count = match wal.page_count {
        Some(count) => count.into(),
        // The header's count is valid only if the two change counters agree.
        None if header[24..28] == header[92..96] => u32_at(&header, 28).into(),
        None => files.main.length.div_ceil(page_bytes),
    };
    let is_missing =
        |page: &u64| !wal.pages.contains(page) && *page != LOCK_OFFSET / page_bytes + 1;
    if let Some(page) = (files.main.length / page_bytes + 1..=page_count).find(is_missing) {
        return Err(corrupt(&format!("it is truncated, and lacks page {page} of {page_count}")));
    }
    Ok(Header { is_wal_mode: header[19] == WAL_READ_VERSION, page_bytes, page_count })
}

/// The committed contents of a WAL file.
#[derive(Default)]
struct Committed {
    pages: BTreeSet<u64>,
    /// The size of the database in pages after the last transaction; `None` if none committed.
    page_count: Option<u32>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Checksum([u32; 2]);

impl Checksum {
    fn stored_at(bytes: &[u8], offset: usize) -> Checksum {
        Checksum([u32_at(bytes, offset), u32_at(bytes, offset + 4)])
    }

    fn append(self, bytes: &[u8], is_big_endian: bool) -> Checksum {
        let word = |pair: &[u8], offset| {
            if is_big_endian { u32_at(pair, offset) } else { u32_at(pair, offset).swap_bytes() }
        };
        Checksum(bytes.as_chunks::<8>().0.iter().fold(self.0, |[first, second], pair| {
            let first = first.wrapping_add(word(pair, 0)).wrapping_add(second);
            [first, second.wrapping_add(word(pair, 4)).wrapping_add(first)]
        }))
    }
}

fn read_wal(wal: &Input, page_bytes: usize) -> Result<Committed, Fault> {
    let header = read_wal_header(wal, page_bytes)?;
    let is_big_endian = u32_at(&header, 0) & 1 == 1;
    let mut previous = Checksum::stored_at(&header, 24);
    let mut frame = vec![0; FRAME_HEADER_BYTES + page_bytes];
    let mut committed = Committed::default();
    let mut uncommitted = Vec::new();
    let mut first_invalid = None;
    for number in 0..(wal.length - WAL_HEADER_BYTES as u64) / frame.len() as u64 {
        let offset = WAL_HEADER_BYTES as u64 + number * frame.len() as u64;
        wal.read(&mut frame, offset)?;
        let page = u32_at(&frame, 0);
        let pages_at_commit = u32_at(&frame, 4);
        let stored = Checksum::stored_at(&frame, 16);
        let computed = previous
            .append(&frame[..8], is_big_endian)
            .append(&frame[FRAME_HEADER_BYTES..], is_big_endian);
        previous = stored;
        if page == 0 || frame[8..16] != header[16..24] || computed != stored {
            // A torn write, or a frame from before the file was last reused, unless a commit
            // follows.
            first_invalid = first_invalid.or(Some(offset));
            continue;
        }
        uncommitted.push(u64::from(page));
        if pages_at_commit != 0 {
            if let Some(at) = first_invalid {
                let cause = format!("committed transactions follow the invalid frame at byte {at}");
                return Err(corrupt_wal(wal, &cause));
            }
            committed.pages.extend(uncommitted.drain(..));
            committed.page_count = Some(pages_at_commit);
        }
    }
    Ok(committed)
}

fn read_wal_header(wal: &Input, page_bytes: usize) -> Result<[u8; WAL_HEADER_BYTES], Fault> {
    let mut header = [0; WAL_HEADER_BYTES];
    wal.read(&mut header, 0)?;
    let magic = u32_at(&header, 0);
    let computed = Checksum::default().append(&header[..24], magic & 1 == 1);
    if magic & !1 != WAL_MAGIC || computed != Checksum::stored_at(&header, 24) {
        return Err(corrupt_wal(wal, "its header is invalid"));
    }
    if u32_at(&header, 8) as usize != page_bytes {
        return Err(corrupt_wal(wal, "its page size differs from the database's"));
    }
    Ok(header)
}

fn corrupt_wal(wal: &Input, cause: &str) -> Fault {
    Fault::new(format!(
        "the WAL file {:?} is corrupt: {cause}. Use a backup. Or copy both files, then start and stop k3s or kine once, \
         which discards the affected transactions",
        wal.path
    ))
}

/// The big-endian number at `offset`, which the caller has checked.
fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    u32::from_be_bytes(*bytes[offset..].first_chunk().expect("the offset is in range"))
}
