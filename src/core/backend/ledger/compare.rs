//! Compares the whole file with the ledger in large sequential reads, while commits continue.
//!
//! The comparison holds no transaction, so a commit may reuse a page while it is being read. A
//! difference therefore counts only if the ledger expects the same before and after the read.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

use super::PageLedger;
use super::sums::PageSums;
use crate::error::Fault;
use crate::host::DIRECT_ALIGN;

/// Bytes per read.
const CHUNK_BYTES: usize = 256 << 10;

/// Receives the number of bytes just read, and returns whether to continue.
pub(in crate::backend) type Pace<'a> = &'a mut dyn FnMut(usize) -> bool;

impl PageLedger {
    /// Compares the file at `path` as the device holds it. Direct reads neither use nor evict the
    /// page cache. A file system without them gets plain reads.
    pub fn compare_device(&self, path: &Path, pace: Pace<'_>) -> Result<(), Fault> {
        let inode = self.inode()?;
        let direct = OpenOptions::new().read(true).custom_flags(libc::O_DIRECT).open(path).ok();
        let direct = direct.filter(|file| {
            file.metadata().is_ok_and(|file| file.ino() == inode) && supports_direct_reads(file)
        });
        self.compare_pages(direct.as_ref().unwrap_or(&self.file), pace)
    }

    /// Compares the meta pages, and all pages of the last commit, as `file` reads them.
    pub fn compare_pages(&self, file: &File, pace: Pace<'_>) -> Result<(), Fault> {
        let mut memory = vec![0; CHUNK_BYTES + DIRECT_ALIGN];
        let buffer = &mut aligned(&mut memory)[..CHUNK_BYTES];
        let page_bytes = self.last().meta.page_bytes as usize;
        let meta_bytes = (2 * page_bytes).next_multiple_of(DIRECT_ALIGN);
        if !self.compare_meta_pages(file, &mut buffer[..meta_bytes], pace)? {
            return Ok(());
        }
        let pages = self.sums().len();
        for first in (0..pages).step_by(CHUNK_BYTES / page_bytes) {
            let read = self.compare_chunk(file, first, page_bytes, buffer)?;
            if read > 0 && !pace(read) {
                break;
            }
        }
        Ok(())
    }

    /// Returns whether to continue.
    fn compare_meta_pages(
        &self,
        file: &File,
        buffer: &mut [u8],
        pace: Pace<'_>,
    ) -> Result<bool, Fault> {
        loop {
            let meta = self.last().meta;
            let read =
                read_up_to(file, 0, buffer).map_err(|error| self.source().unreadable(0, &error))?;
            let checked = self.check_meta_in(&buffer[..read], meta);
            // The second commit after `meta` overwrites its page.
            if checked.is_ok() || self.last().meta == meta {
                return checked.map(|()| pace(read));
            }
            if !pace(read) {
                return Ok(false);
            }
        }
    }

    /// Compares the pages from `first` on that fit in `buffer`. Returns the bytes read.
    fn compare_chunk(
        &self,
        file: &File,
        first: u64,
        page_bytes: usize,
        buffer: &mut [u8],
    ) -> Result<usize, Fault> {
        let numbers = (first..).take(buffer.len() / page_bytes);
        let expected: Vec<(u64, u32)> =
            numbers.filter_map(|number| Some((number, self.sums().live(number)?))).collect();
        if expected.is_empty() {
            return Ok(0);
        }
        let offset = first * page_bytes as u64;
        let read = read_up_to(file, offset, buffer)
            .map_err(|error| self.source().unreadable(offset, &error))?;
        for (number, sum) in expected {
            let start = (number - first) as usize * page_bytes;
            let found = buffer[..read].get(start..start + page_bytes).map(PageSums::sum_of);
            if found != Some(sum) && self.sums().live(number) == Some(sum) {
                return Err(self.changed(number, page_bytes as u64));
            }
        }
        Ok(read)
    }
}

/// Some file systems accept `O_DIRECT` when they open a file, and reject the reads.
fn supports_direct_reads(file: &File) -> bool {
    let mut memory = vec![0; 2 * DIRECT_ALIGN];
    let read = file.read_at(&mut aligned(&mut memory)[..DIRECT_ALIGN], 0);
    !read.is_err_and(|error| matches!(error.raw_os_error(), Some(libc::EINVAL | libc::EOPNOTSUPP)))
}

/// The part of `memory` from its first address that suits a direct read.
fn aligned(memory: &mut [u8]) -> &mut [u8] {
    let start = memory.as_ptr().addr().wrapping_neg() % DIRECT_ALIGN;
    &mut memory[start..]
}

/// Fills `buffer` from `offset`, or as far as the file goes. Returns the bytes read.
fn read_up_to(file: &File, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
    let mut filled = 0;
    // An unaligned length is the end of the file, from where a direct read would be rejected.
    while filled < buffer.len() && filled.is_multiple_of(DIRECT_ALIGN) {
        match file.read_at(&mut buffer[filled..], offset + filled as u64) {
            Ok(0) => break,
            Ok(read) => filled += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}
