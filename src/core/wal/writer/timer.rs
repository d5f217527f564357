//! Measures the WAL thread's current disk operation, so that other threads can detect a stalled
//! disk, and logs slow syncs.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::nanos;
use crate::host::Clock;

/// A WAL sync that takes at least this long is slow. It is etcd's threshold.
pub(crate) const SLOW_SYNC: Duration = Duration::from_secs(1);
const SLOW_SYNC_LOG_INTERVAL: Duration = Duration::from_mins(1);

/// Times one operation at a time. Only the WAL thread starts and stops it; any thread may read it.
pub(crate) struct SyncTimer {
    clock: Arc<dyn Clock>,
    /// The start of the current operation in nanoseconds, or 0 if there is none.
    started: AtomicU64,
}

impl SyncTimer {
    pub(super) fn new(clock: Arc<dyn Clock>) -> SyncTimer {
        SyncTimer { clock, started: AtomicU64::new(0) }
    }

    /// Starts the timer, unless it is running.
    pub(super) fn start(&self) {
        if self.started.load(Ordering::Relaxed) == 0 {
            self.started.store(nanos(self.clock.now()).max(1), Ordering::Relaxed);
        }
    }

    pub(super) fn stop(&self) {
        self.started.store(0, Ordering::Relaxed);
    }

    /// How long the current operation has taken so far, or zero if there is none.
    pub(crate) fn pending_for(&self) -> Duration {
        match self.started.load(Ordering::Relaxed) {
            0 => Duration::ZERO,
            started => self.clock.now().saturating_sub(Duration::from_nanos(started)),
        }
    }
}

/// Logs slow syncs with etcd's message, at most once per [`SLOW_SYNC_LOG_INTERVAL`].
#[derive(Default)]
pub(super) struct SlowSyncLog {
    next: Duration,
    /// Slow syncs since the last line.
    suppressed: u64,
}

impl SlowSyncLog {
    pub(super) fn on_synced(&mut self, took: Duration, clock: &dyn Clock) {
        if took < SLOW_SYNC {
            return;
        }
        let now = clock.now();
        if now < self.next {
            self.suppressed += 1;
            return;
        }
        self.next = now + SLOW_SYNC_LOG_INTERVAL;
        let suppressed = std::mem::take(&mut self.suppressed);
        log::warn!(took:? = took, "expected-duration":? = SLOW_SYNC, suppressed = suppressed; "slow fdatasync");
    }
}
