//! Keeps segments that the checkpoint no longer needs, so that a backup can be brought up to date.
//!
//! A pinned segment stays among the closed ones, and is folded like them. The pin never endangers a write: the oldest segments
//! go once the limit is reached, and all of them when the disk is nearly full.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use super::Wal;
use crate::raft::Index;

/// Maximum space for pinned segments, in segments of the configured length.
const PINNED_SEGMENTS: u64 = 16;
/// Maximum number of pinned files, however small.
const PINNED_FILES: usize = 2048;
/// Free space below which no segment is pinned, in segments of the configured length.
const MIN_FREE_SEGMENTS: u64 = 16;
/// How often the pin and the free space are read between two checkpoints.
const REVIEW_INTERVAL: Duration = Duration::from_secs(1);
const UNSET: u64 = u64::MAX;

/// The index after which a WAL keeps its entries. Clones share it, so any thread can move it. The default keeps none.
#[derive(Clone)]
pub(crate) struct Pin {
    after: Arc<AtomicU64>,
    is_nearly_full: Arc<AtomicBool>,
}

impl Default for Pin {
    fn default() -> Pin {
        Pin { after: Arc::new(UNSET.into()), is_nearly_full: Arc::default() }
    }
}

impl Pin {
    pub fn set(&self, after: Option<Index>) {
        self.after.store(after.map_or(UNSET, |index| index.0), Ordering::Relaxed);
        self.is_nearly_full.store(false, Ordering::Relaxed);
    }

    /// Whether the pinned segments took three quarters of their limit at the last review.
    pub fn is_nearly_full(&self) -> bool {
        self.is_nearly_full.load(Ordering::Relaxed)
    }

    /// Keeps the entries after `after`, besides those that are kept already.
    pub fn extend_to(&self, after: Index) {
        self.after.fetch_min(after.0, Ordering::Relaxed);
    }
}

impl Wal {
    /// Applies `pin` to the segments that are released from now on.
    pub(crate) fn set_pin(&mut self, pin: &Pin) {
        self.pin = pin.clone();
    }

    /// How many of the oldest closed segments hold only entries up to `up_to`, and are not pinned.
    pub(super) fn releasable(&self, up_to: Index) -> usize {
        let covered = self.closed.iter().take_while(|segment| segment.until <= up_to).count();
        let after = Index(self.pin.after.load(Ordering::Relaxed));
        let unit = self.options.segment_bytes;
        let mut bytes = 0;
        let pinned = self.closed.range(..covered).rev().take(PINNED_FILES).take_while(|segment| {
            bytes += segment.len;
            segment.until > after && bytes <= PINNED_SEGMENTS * unit
        });
        let pinned = pinned.count();
        let is_disk_low = pinned > 0 && self.host.disk.free_bytes(&self.dir).is_ok_and(|free| free < MIN_FREE_SEGMENTS * unit);
        if is_disk_low { covered } else { covered - pinned }
    }

    /// Releases the segments that have ceased to be pinned. A full disk allows no checkpoint that would.
    pub(super) fn review_pin(&mut self, now: Duration) {
        if now >= self.pin_review_at {
            self.pin_review_at = now + REVIEW_INTERVAL;
            self.release(self.released_to);
            let after = Index(self.pin.after.load(Ordering::Relaxed));
            let pinned = || self.closed.iter().filter(|segment| segment.until > after);
            let bytes: u64 = pinned().map(|segment| segment.len).sum();
            let is_nearly_full =
                bytes >= PINNED_SEGMENTS * self.options.segment_bytes / 4 * 3 || pinned().count() >= PINNED_FILES / 4 * 3;
            self.pin.is_nearly_full.store(is_nearly_full, Ordering::Relaxed);
        }
    }
}
