//! Publishes whether log entries are being written and committed, for the event loop and for
//! request handlers.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::wal::{SLOW_SYNC, SyncTimer};

/// Reports no pending write until the WAL thread has started.
#[derive(Default)]
pub(super) struct WalProgress {
    watched: OnceLock<Watched>,
    is_commit_stalled: AtomicBool,
}

struct Watched {
    timer: Arc<SyncTimer>,
    stall_threshold: Duration,
}

impl WalProgress {
    /// Follows `timer` from now on. A write that is pending for `request_timeout` counts as a
    /// stall.
    pub fn watch(&self, timer: Arc<SyncTimer>, request_timeout: Duration) {
        self.watched
            .get_or_init(|| Watched { timer, stall_threshold: request_timeout.max(SLOW_SYNC) });
    }

    /// How long the current write or sync has been pending, or zero if there is none.
    pub fn pending_for(&self) -> Duration {
        self.watched.get().map_or(Duration::ZERO, |watched| watched.timer.pending_for())
    }

    /// The duration of the current stall, if there is one.
    pub fn stall(&self) -> Option<Duration> {
        let watched = self.watched.get()?;
        Some(watched.timer.pending_for()).filter(|pending| *pending >= watched.stall_threshold)
    }

    /// Whether the next entry has waited for longer than the request timeout to be committed,
    /// although there is a leader.
    pub fn is_commit_stalled(&self) -> bool {
        self.is_commit_stalled.load(Ordering::Relaxed)
    }

    pub fn set_commit_stalled(&self, is_stalled: bool) {
        self.is_commit_stalled.store(is_stalled, Ordering::Relaxed);
    }
}
