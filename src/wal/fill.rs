//! Decides whether the next spare is filled with zeros.
//!
//! Zeros double the bytes that a new segment costs. Without them, each sync also commits the file system's journal, which takes a
//! few blocks and a second flush. That is cheaper for large frames, unless flushes are slow.

use std::time::Duration;

/// The least space per sync that goes without zeros. A commit of ext4's journal writes about half as much.
const MIN_BYTES_PER_SYNC: u64 = 32 << 10;
/// The rate at which an SD card is assumed to write zeros.
const ZEROS_BYTES_PER_SECOND: u64 = 20_000_000;

/// The state of a spare's blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fill {
    /// All are written, so a sync changes no metadata.
    Written,
    /// They are reserved, and may be unwritten.
    Allocated,
}

/// The syncs since the last rotation.
#[derive(Clone, Copy, Default)]
pub(super) struct Syncs {
    count: u64,
    /// The space that they took in the segment, gaps included.
    bytes: u64,
    /// Estimates the time of a flush. It is usually that of the previous segment's seal.
    fastest: Option<Duration>,
}

impl Syncs {
    pub fn add(&mut self, bytes: u64, took: Duration) {
        self.count += 1;
        self.bytes += bytes;
        self.fastest = Some(self.fastest.map_or(took, |fastest| fastest.min(took)));
    }

    /// The cheaper fill, if the load continues.
    pub fn best_fill(&self) -> Fill {
        let Some(flush) = self.fastest else { return Fill::Written };
        let bytes = self.bytes / self.count;
        let zeros = Duration::from_micros(bytes * 1_000_000 / ZEROS_BYTES_PER_SECOND);
        if bytes >= MIN_BYTES_PER_SYNC && flush <= zeros { Fill::Allocated } else { Fill::Written }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zeros_are_skipped_if_they_take_longer_than_the_flushes() {
        assert_eq!(Syncs::default().best_fill(), Fill::Written);
        for (kib, flush_ms, fill) in
            [(16, 0, Fill::Written), (80, 3, Fill::Allocated), (80, 10, Fill::Written), (500, 10, Fill::Allocated)]
        {
            let mut syncs = Syncs::default();
            for ms in [100, flush_ms, 100] {
                syncs.add(kib << 10, Duration::from_millis(ms));
            }
            assert_eq!(syncs.best_fill(), fill, "{kib} KiB and {flush_ms} ms");
        }
    }
}
