//! Reads a checkpoint file's pages with plain reads, which report a bad sector as an error instead
//! of a signal.

use std::cell::RefCell;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use rustix::buffer::spare_capacity;

use super::meta::PAGE_HEADER;
use super::page::overflow_pages;
use crate::error::{Fault, IoContext as _};
use crate::host::ReadAhead;

/// An open checkpoint file.
#[derive(Clone, Copy)]
pub(super) struct PageReader<'a> {
    /// The file's name in faults.
    pub path: &'a Path,
    pub file: &'a File,
    /// Replaces the file's first bytes. Empty, except while a damaged file is read.
    pub head: &'a [u8],
    /// Set for a walk over all pages.
    pub read_ahead: Option<&'a RefCell<ReadAhead>>,
}

impl<'a> PageReader<'a> {
    pub fn new(path: &'a Path, file: &'a File) -> PageReader<'a> {
        PageReader { path, file, head: &[], read_ahead: None }
    }

    /// The length in bytes.
    pub fn len(&self) -> Result<u64, Fault> {
        let len = self.file.metadata().at("stat", self.path)?.len();
        Ok(len.max(self.head.len() as u64))
    }

    /// Fills `bytes` from offset `at`. Any failure counts as corruption.
    pub fn read_at(&self, at: u64, bytes: &mut [u8]) -> Result<(), Fault> {
        let head = usize::try_from(at).ok().and_then(|at| self.head.get(at..)).unwrap_or_default();
        let (start, rest) = bytes.split_at_mut(head.len().min(bytes.len()));
        start.copy_from_slice(&head[..start.len()]);
        let rest_at = at + start.len() as u64;
        let read = match self.read_ahead {
            Some(buffer) => buffer.borrow_mut().read_exact_at(self.file, rest, rest_at),
            None => self.file.read_exact_at(rest, rest_at),
        };
        read.map_err(|error| self.unreadable(at, &error))
    }

    /// Like [`PageReader::read_at`], into a new buffer of `len` bytes that is not zeroed first.
    pub fn read_new(&self, at: u64, len: usize) -> Result<Vec<u8>, Fault> {
        let mut bytes = Vec::with_capacity(len);
        let is_read = self.head.is_empty()
            && rustix::io::pread(self.file, spare_capacity(&mut bytes), at) == Ok(len);
        if !is_read {
            bytes.resize(len, 0);
            self.read_at(at, &mut bytes)?;
        }
        Ok(bytes)
    }

    /// Reads the overflow pages that start at page `number` and hold a value of `bytes` bytes: all
    /// of them if `is_whole`, otherwise the first. Returns how many they are.
    pub fn read_overflow(
        &self,
        page_bytes: u64,
        number: u64,
        bytes: u64,
        is_whole: bool,
        into: &mut Vec<u8>,
    ) -> Result<u64, Fault> {
        let at = number.saturating_mul(page_bytes);
        let invalid = || self.corrupt(at, "expected the overflow pages of a value");
        if number < 2 || at > i64::MAX as u64 / 2 {
            return Err(invalid());
        }
        into.resize(page_bytes as usize, 0);
        self.read_at(at, into)?;
        let pages = overflow_pages(into, number)
            .filter(|pages| PAGE_HEADER as u64 + bytes <= pages * page_bytes);
        let pages = pages.ok_or_else(invalid)?;
        if is_whole && pages > 1 {
            if at + pages * page_bytes > self.len()? {
                return Err(self.corrupt(at, "the value's overflow pages lie outside the file"));
            }
            into.resize((pages * page_bytes) as usize, 0);
            self.read_at(at + page_bytes, &mut into[page_bytes as usize..])?;
        }
        Ok(pages)
    }

    /// The fault for a failed read at offset `at`.
    pub fn unreadable(&self, at: u64, error: &io::Error) -> Fault {
        match error.kind() {
            io::ErrorKind::UnexpectedEof => self.corrupt(at, "the file ends here"),
            _ => {
                Fault::corrupt(format!("cannot read {} at byte {at}: {error}", self.path.display()))
            }
        }
    }

    /// The fault for the defect `what` at offset `at`.
    pub fn corrupt(&self, at: u64, what: &str) -> Fault {
        Fault::corrupt_file(self.path, at, what)
    }
}
