//! Keeps segments that the checkpoint no longer needs, so that a backup can be brought up to date.
//!
//! A pinned segment stays among the closed ones, and is folded like them. The pin never endangers a
//! write: the oldest segments go once the limit is reached, and all of them when the disk is nearly
//! full.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use super::Wal;
use super::spare::Closed;
use crate::raft::Index;

/// Maximum space for pinned segments, in segments of the configured length.
pub(super) const PINNED_SEGMENTS: u64 = 16;
/// The same for a [`Pin::growing`], which takes at most one part in `GROWTH_DIVISOR` of the free
/// space.
const GROWN_SEGMENTS: u64 = 128;
const GROWTH_DIVISOR: u64 = 8;
/// Maximum number of pinned files, however small.
const PINNED_FILES: usize = 2048;
/// Free space below which no segment is pinned, in segments of the configured length.
const MIN_FREE_SEGMENTS: u64 = 16;
/// How often the pin and the free space are read between two checkpoints.
const REVIEW_INTERVAL: Duration = Duration::from_secs(1);

/// The index after which a WAL keeps its entries. Clones share it, so any thread can move it. The
/// default keeps none.
#[derive(Clone, Default)]
pub(crate) struct Pin {
    state: Arc<Mutex<Pinned>>,
    is_growing: bool,
}

/// A pin's position, and what it held at the WAL's last review.
#[derive(Clone, Copy, Default)]
pub(crate) struct Pinned {
    pub after: Option<Index>,
    /// The segments' size after folding. A light load cycles through the files that a burst has
    /// left, and folds each only at its reuse, so their full size would call for one early backup
    /// after another.
    pub bytes: u64,
    /// Whether the segments take three quarters of their limit.
    pub is_nearly_full: bool,
}

impl Pin {
    /// A pin whose limit grows with the disk's free space, so that a backup can wait for the end of
    /// a burst.
    pub fn growing() -> Pin {
        Pin { is_growing: true, ..Pin::default() }
    }

    pub fn get(&self) -> Pinned {
        *self.lock()
    }

    pub fn set(&self, after: Option<Index>) {
        *self.lock() = Pinned { after, ..Pinned::default() };
    }

    /// Keeps the entries after `after`, besides those that are kept already.
    pub fn extend_to(&self, after: Index) {
        let mut state = self.lock();
        state.after = Some(state.after.map_or(after, |kept| kept.min(after)));
    }

    /// The space for pinned segments, given the disk's `free` space. Both are in segments of the
    /// configured length.
    fn limit(&self, free: u64) -> u64 {
        if self.is_growing {
            (free / GROWTH_DIVISOR).clamp(PINNED_SEGMENTS, GROWN_SEGMENTS)
        } else {
            PINNED_SEGMENTS
        }
    }

    fn lock(&self) -> MutexGuard<'_, Pinned> {
        self.state.lock().expect("a panic aborts the process")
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
        if covered == 0 {
            return 0;
        }
        let Some(after) = self.pin.get().after else { return covered };
        let free = self.free_segments();
        let limit = self.pin.limit(free) * self.options.segment_bytes;
        let mut bytes = 0;
        let pinned = self.closed.range(..covered).rev().take(PINNED_FILES).take_while(|segment| {
            bytes += segment.len;
            segment.until > after && bytes <= limit
        });
        if free < MIN_FREE_SEGMENTS { covered } else { covered - pinned.count() }
    }

    /// Releases the segments that have ceased to be pinned. A full disk allows no checkpoint that
    /// would.
    pub(super) fn review_pin(&mut self, now: Duration) {
        if now < self.pin_review_at {
            return;
        }
        self.pin_review_at = now + REVIEW_INTERVAL;
        self.release(self.released_to);
        let Some(after) = self.pin.get().after else { return };
        let limit = self.pin.limit(self.free_segments()) * self.options.segment_bytes;
        let pinned = || self.closed.iter().filter(|segment| segment.until > after);
        let mut state = self.pin.lock();
        // A backup may have moved the pin meanwhile.
        if state.after == Some(after) {
            let taken: u64 = pinned().map(|segment| segment.len).sum();
            state.bytes = pinned().map(Closed::folded_len).sum();
            state.is_nearly_full =
                taken >= limit / 4 * 3 || pinned().count() >= PINNED_FILES / 4 * 3;
        }
    }

    fn free_segments(&self) -> u64 {
        self.host
            .disk
            .free_bytes(&self.dir)
            .map_or(u64::MAX, |free| free / self.options.segment_bytes)
    }
}
