//! Indexes the committed frames of a WAL file (section 4 of SQLite's file format).
//!
//! The file is a header followed by frames, each of which holds one page. A frame is valid if it
//! has the header's salts and continues the running checksum. The valid frames count up to the last
//! one that commits a transaction.

use std::collections::BTreeMap;

use super::files::Input;
use super::u32_at;
use crate::error::Fault;

const HEADER_BYTES: usize = 32;
const FRAME_HEADER_BYTES: usize = 24;
/// The magic number. Its lowest bit is set if the checksums read big-endian words.
const MAGIC: u32 = 0x377f_0682;
const VERSION: u32 = 3_007_000;

/// The committed contents of a WAL file.
#[derive(Default)]
pub(super) struct WalIndex {
    /// The file offset of each page's newest version.
    pub offsets: BTreeMap<u32, u64>,
    /// The size of the database in pages after the last transaction; `None` if none committed.
    pub page_count: Option<u32>,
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
        Checksum(bytes.chunks_exact(8).fold(self.0, |[first, second], pair| {
            let first = first.wrapping_add(word(pair, 0)).wrapping_add(second);
            [first, second.wrapping_add(word(pair, 4)).wrapping_add(first)]
        }))
    }
}

impl WalIndex {
    /// Reads the whole file. Fails where SQLite would silently drop committed transactions.
    pub fn read(wal: &Input, page_bytes: usize) -> Result<WalIndex, Fault> {
        let mut index = WalIndex::default();
        if wal.length <= HEADER_BYTES as u64 {
            return Ok(index);
        }
        let header = read_header(wal, page_bytes)?;
        let is_big_endian = u32_at(&header, 0) & 1 == 1;
        let salts = &header[16..24];
        let mut previous = Checksum::stored_at(&header, 24);
        let mut frame = vec![0; FRAME_HEADER_BYTES + page_bytes];
        let mut uncommitted = Vec::new();
        let mut first_invalid = None;
        for number in 0..(wal.length - HEADER_BYTES as u64) / frame.len() as u64 {
            let offset = HEADER_BYTES as u64 + number * frame.len() as u64;
            wal.read(&mut frame, offset)?;
            let page = u32_at(&frame, 0);
            let pages_at_commit = u32_at(&frame, 4);
            let stored = Checksum::stored_at(&frame, 16);
            let computed = || {
                previous
                    .append(&frame[..8], is_big_endian)
                    .append(&frame[FRAME_HEADER_BYTES..], is_big_endian)
            };
            let is_valid = page != 0 && frame[8..16] == *salts && computed() == stored;
            previous = stored;
            match (is_valid, first_invalid) {
                // A torn write, or a frame from before the file was last reused, unless a commit
                // follows.
                (false, _) => first_invalid = first_invalid.or(Some(offset)),
                (true, Some(invalid)) if pages_at_commit != 0 => {
                    return Err(corrupt(
                        wal,
                        &format!(
                            "committed transactions follow the invalid frame at byte {invalid}"
                        ),
                    ));
                }
                (true, Some(_)) => {}
                (true, None) => {
                    uncommitted.push((page, offset + FRAME_HEADER_BYTES as u64));
                    if pages_at_commit != 0 {
                        index.offsets.extend(uncommitted.drain(..));
                        index.page_count = Some(pages_at_commit);
                    }
                }
            }
        }
        Ok(index)
    }
}

fn read_header(wal: &Input, page_bytes: usize) -> Result<[u8; HEADER_BYTES], Fault> {
    let mut header = [0; HEADER_BYTES];
    wal.read(&mut header, 0)?;
    let magic = u32_at(&header, 0);
    let version = u32_at(&header, 4);
    if magic & !1 != MAGIC
        || Checksum::default().append(&header[..24], magic & 1 == 1)
            != Checksum::stored_at(&header, 24)
    {
        return Err(corrupt(wal, "its header is invalid"));
    }
    if version != VERSION {
        return Err(Fault::new(format!("{:?} has the unknown format version {version}", wal.path)));
    }
    if u32_at(&header, 8) as usize != page_bytes {
        return Err(corrupt(wal, "its page size differs from the database's"));
    }
    Ok(header)
}

fn corrupt(wal: &Input, cause: &str) -> Fault {
    Fault::new(format!(
        "the WAL file {:?} is corrupt: {cause}. Use a backup. Or copy both files, then start and stop k3s or kine once, \
         which discards the affected transactions",
        wal.path
    ))
}
