//! Saves system calls in a walk over the pages of a file, which mostly follow each other.
//!
//! The extra bytes of a read are a fraction of those read in order before it, so a fragmented file
//! costs little more than exact reads would.

use std::fs::File;
use std::io::{self, IoSliceMut};
use std::os::unix::fs::FileExt;

/// The most that is read ahead.
const MAX_AHEAD_BYTES: u64 = 64 << 10;
/// The bytes that must have been read in order for each byte that is read ahead.
const RUN_BYTES_PER_AHEAD: u64 = 4;
/// The longest gap between two reads that are in order.
const MAX_GAP_BYTES: u64 = 16 << 10;

/// A buffer for the reads of one file, which must not change meanwhile.
#[derive(Default)]
pub(crate) struct ReadAhead {
    buffer: Vec<u8>,
    /// The part of the file that the buffer holds.
    start: u64,
    end: u64,
    /// The start of the current run of reads in order.
    run_start: u64,
}

impl ReadAhead {
    /// Like [`FileExt::read_exact_at`]. It fails only if the requested bytes are unreadable.
    pub fn read_exact_at(&mut self, file: &File, bytes: &mut [u8], at: u64) -> io::Result<()> {
        let buffered = if (self.start..self.end).contains(&at) {
            &self.buffer[(at - self.start) as usize..(self.end - self.start) as usize]
        } else {
            &[]
        };
        let (first, rest) = bytes.split_at_mut(buffered.len().min(bytes.len()));
        first.copy_from_slice(&buffered[..first.len()]);
        if rest.is_empty() { Ok(()) } else { self.refill(file, rest, at + first.len() as u64) }
    }

    fn refill(&mut self, file: &File, bytes: &mut [u8], at: u64) -> io::Result<()> {
        if !(self.end..=self.end.saturating_add(MAX_GAP_BYTES)).contains(&at) {
            self.run_start = at;
        }
        let ahead = ((at - self.run_start) / RUN_BYTES_PER_AHEAD).min(MAX_AHEAD_BYTES) as usize;
        self.start = at.saturating_add(bytes.len() as u64);
        self.end = self.start;
        if ahead >= bytes.len() {
            self.buffer.resize(self.buffer.len().max(ahead), 0);
            let parts = &mut [IoSliceMut::new(bytes), IoSliceMut::new(&mut self.buffer[..ahead])];
            let read = rustix::io::preadv(file, parts, at).unwrap_or(0);
            if let Some(extra) = read.checked_sub(bytes.len()) {
                self.end += extra as u64;
                return Ok(());
            }
        }
        file.read_exact_at(bytes, at)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;
    use crate::host::sim::SimRandom;

    #[test]
    fn reads_equal_those_of_the_file_in_any_order() {
        let random = SimRandom::new(1);
        let contents = Vec::from_iter((0..1 << 20).map(|_| random.below(256) as u8));
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(&contents).unwrap();
        let mut reader = ReadAhead::default();
        let mut at = 0;
        let mut has_read_ahead = false;
        for _ in 0..20_000 {
            at = match random.below(200) {
                0 => random.below(contents.len() as u64),
                1..10 => at + random.below(2 * MAX_GAP_BYTES) / 8,
                10..20 => at - random.below(5000).min(at),
                _ => at,
            };
            let mut bytes = vec![0; 1 + random.below(6000) as usize];
            let result = reader.read_exact_at(&file, &mut bytes, at);
            let expected = contents.get(at as usize..at as usize + bytes.len());
            assert_eq!(result.ok().map(|()| &bytes[..]), expected, "at {at}");
            has_read_ahead |= reader.end > reader.start;
            at += bytes.len() as u64;
        }
        assert!(has_read_ahead);
    }
}
