//! The checksum of every page, at four bytes of memory per page.

use std::cell::RefCell;

use crate::backend::check::Observer;
use crate::error::Fault;
use crate::host::crc32c::crc32c;

/// The bit that marks a page of the last commit. The other 31 are the checksum.
const LIVE: u32 = 1;

/// Checksums by page number. A freed page keeps its checksum until it is reused, because an open
/// reader may still see it.
#[derive(Default)]
pub(super) struct PageSums(Vec<u32>);

impl PageSums {
    pub fn sum_of(page: &[u8]) -> u32 {
        crc32c(page) | LIVE
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// One more than the highest page number.
    pub fn len(&self) -> u64 {
        self.0.len() as u64
    }

    /// The checksum of a page of the last commit.
    pub fn live(&self, number: u64) -> Option<u32> {
        self.slot(number).filter(|sum| sum & LIVE != 0)
    }

    pub fn is_live(&self, number: u64) -> bool {
        self.live(number).is_some()
    }

    /// The checksum of a page, whether or not it has been freed.
    pub fn last_written(&self, number: u64) -> Option<u32> {
        self.slot(number).map(|sum| sum | LIVE)
    }

    pub fn set(&mut self, number: u64, sum: u32) {
        let at = number as usize;
        if at >= self.0.len() {
            self.0.resize(at + 1, 0);
        }
        self.0[at] = sum;
    }

    pub fn free(&mut self, number: u64) {
        self.0[number as usize] &= !LIVE;
    }

    fn slot(&self, number: u64) -> Option<u32> {
        self.0.get(usize::try_from(number).ok()?).copied()
    }
}

/// Records the checksums of the pages that a walk reads.
#[derive(Default)]
pub(super) struct Recorder {
    sums: RefCell<PageSums>,
    list: RefCell<Option<Vec<u64>>>,
}

impl Recorder {
    /// Lists the numbers of the pages from here on.
    pub fn start_list(&self) {
        self.list.replace(Some(Vec::new()));
    }

    /// Returns the checksums and the listed pages.
    pub fn finish(&self) -> (PageSums, Vec<u64>) {
        (self.sums.take(), self.list.take().unwrap_or_default())
    }
}

impl Observer for &Recorder {
    fn on_page(&mut self, page: u64, bytes: Option<&[u8]>) -> Result<(), Fault> {
        self.sums
            .borrow_mut()
            .set(page, PageSums::sum_of(bytes.expect("this observer reads whole values")));
        if let Some(list) = self.list.borrow_mut().as_mut() {
            list.push(page);
        }
        Ok(())
    }
}
