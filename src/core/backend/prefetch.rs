//! Reads a checkpoint in large requests, just ahead of a walk over all of its pages.
//!
//! Pages mostly lie in the order of the walk, but not strictly enough for the kernel's own
//! read-ahead. Reading the whole file independently of the walk would evict pages before their use,
//! if the file is larger than the free memory.

use std::fs::File;
use std::num::NonZeroU64;

use rustix::fs::{Advice, fadvise};

use super::check::Observer;
use super::page_reader::PageReader;
use crate::error::Fault;

/// Bytes per request. Linux truncates a request to the larger of the device's `read_ahead_kb` and
/// `max_sectors_kb`, and this is the former's default.
const BLOCK_BYTES: u64 = 128 << 10;
/// Blocks that are requested from the walk's position on. They keep the device busy while the walk
/// decodes.
const BLOCKS_AHEAD: usize = 16;

/// An observer that requests each block of the file at most once, and leaves all decisions to
/// `inner`.
pub(super) struct Prefetch<'f, O> {
    inner: O,
    file: &'f File,
    page_bytes: u64,
    blocks: Blocks,
}

impl<'f, O> Prefetch<'f, O> {
    pub fn new(source: PageReader<'f>, page_bytes: u64, inner: O) -> Result<Self, Fault> {
        Ok(Prefetch { inner, file: source.file, page_bytes, blocks: Blocks::of(source.len()?) })
    }

    fn request_from(&mut self, page: u64) {
        self.blocks.request_from(page.saturating_mul(self.page_bytes), |at| {
            // If the advice fails, the walk reads the pages itself.
            let _ = fadvise(self.file, at, NonZeroU64::new(BLOCK_BYTES), Advice::WillNeed);
        });
    }
}

impl<O: Observer> Observer for Prefetch<'_, O> {
    fn enters(&mut self, page: u64) -> bool {
        self.request_from(page);
        self.inner.enters(page)
    }

    fn reads_values(&self) -> bool {
        self.inner.reads_values()
    }

    fn on_page(&mut self, page: u64, bytes: Option<&[u8]>) -> Result<(), Fault> {
        self.inner.on_page(page, bytes)
    }

    fn accepts_gap(&mut self, is_branch: bool) -> bool {
        self.inner.accepts_gap(is_branch)
    }
}

/// Whether each block has been requested.
struct Blocks(Vec<bool>);

impl Blocks {
    fn of(file_bytes: u64) -> Blocks {
        Blocks(vec![false; usize::try_from(file_bytes.div_ceil(BLOCK_BYTES)).unwrap_or(0)])
    }

    /// Calls `request` with the offset of each new block among those that follow offset `at`.
    fn request_from(&mut self, at: u64, mut request: impl FnMut(u64)) {
        let first = usize::try_from(at / BLOCK_BYTES).unwrap_or(usize::MAX);
        for (block, is_requested) in self.0.iter_mut().enumerate().skip(first).take(BLOCKS_AHEAD) {
            if !std::mem::replace(is_requested, true) {
                request(block as u64 * BLOCK_BYTES);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_block_is_requested_once_and_only_near_the_walk() {
        let mut blocks = Blocks::of(100 * BLOCK_BYTES + 1);
        let mut requested_from = |at: u64| {
            let mut requested = Vec::new();
            blocks.request_from(at, |offset| requested.push(offset / BLOCK_BYTES));
            requested
        };
        assert_eq!(requested_from(4096), Vec::from_iter(0..16));
        assert!(requested_from(8192).is_empty());
        assert_eq!(requested_from(2 * BLOCK_BYTES), [16, 17]);
        assert_eq!(requested_from(99 * BLOCK_BYTES), [99, 100]);
        assert!(requested_from(u64::MAX).is_empty());
    }
}
