//! Validates the database header (section 1.3 of SQLite's file format), and reads the newest
//! committed version of a page.

use super::files::Files;
use super::wal::WalIndex;
use super::{MAGIC, corrupt, u32_at};
use crate::error::Fault;

/// Length of the database header, which starts page 1.
pub(super) const HEADER_BYTES: usize = 100;
const MIN_USABLE_BYTES: usize = 480;
/// The value of header byte 19 in WAL mode, and the highest that is defined.
const WAL_READ_VERSION: u8 = 2;
const UTF_8: u32 = 1;

/// The pages of a database, which are numbered from 1.
pub(super) struct Pager {
    pub files: Files,
    pub is_wal_mode: bool,
    pub page_count: u32,
    pub page_bytes: usize,
    /// Bytes of a page without the space that extensions reserve at its end.
    pub usable_bytes: usize,
    wal: WalIndex,
}

impl Pager {
    pub fn open(files: Files) -> Result<Pager, Fault> {
        let mut header = [0; HEADER_BYTES];
        files.main.read(&mut header, 0)?;
        let page_bytes = match u16::from_be_bytes([header[16], header[17]]) {
            1 => 65_536,
            bytes => usize::from(bytes),
        };
        if !page_bytes.is_power_of_two() || page_bytes < 512 {
            return Err(corrupt("its page size is invalid"));
        }
        let wal = files
            .wal
            .as_ref()
            .map(|wal| WalIndex::read(wal, page_bytes))
            .transpose()?
            .unwrap_or_default();
        if let (Some(file), Some(offset)) = (&files.wal, wal.offsets.get(&1)) {
            file.read(&mut header, *offset)?;
        }
        check_supported(&header)?;
        let usable_bytes = page_bytes - usize::from(header[20]);
        if usable_bytes < MIN_USABLE_BYTES {
            return Err(corrupt("its pages have too many reserved bytes"));
        }
        let page_count = page_count(&header, files.main.length / page_bytes as u64, &wal)?;
        Ok(Pager {
            files,
            is_wal_mode: header[19] == WAL_READ_VERSION,
            page_count,
            page_bytes,
            usable_bytes,
            wal,
        })
    }

    /// Reads the usable bytes of page `number`, which is between 1 and the page count.
    pub fn read(&self, number: u32, page: &mut Vec<u8>) -> Result<(), Fault> {
        page.resize(self.usable_bytes, 0);
        match (&self.files.wal, self.wal.offsets.get(&number)) {
            (Some(wal), Some(offset)) => wal.read(page, *offset),
            _ => self.files.main.read(page, u64::from(number - 1) * self.page_bytes as u64),
        }
    }
}

fn check_supported(header: &[u8; HEADER_BYTES]) -> Result<(), Fault> {
    if !header.starts_with(MAGIC) {
        return Err(corrupt("its header is invalid"));
    }
    if header[19] > WAL_READ_VERSION {
        return Err(Fault::new(format!("it has the unknown SQLite format version {}", header[19])));
    }
    // A database without tables has no encoding yet.
    if u32_at(header, 56) > UTF_8 {
        return Err(Fault::new("its text encoding is not UTF-8, so kine did not write it"));
    }
    Ok(())
}

fn page_count(header: &[u8; HEADER_BYTES], file_pages: u64, wal: &WalIndex) -> Result<u32, Fault> {
    // The header's count is valid only if the two change counters agree.
    let declared =
        Some(u32_at(header, 28)).filter(|count| *count > 0 && header[24..28] == header[92..96]);
    let count =
        wal.page_count.or(declared).unwrap_or(u32::try_from(file_pages).unwrap_or(u32::MAX));
    // With a WAL, the main file may be shorter. A missing page is then noticed when it is read.
    if wal.page_count.is_none() && u64::from(count) > file_pages {
        return Err(corrupt(&format!("it is truncated to {file_pages} of {count} pages")));
    }
    Ok(count)
}
