//! Detects that writes make no progress, and logs a WAL write while it hangs. It samples on ticks,
//! so it costs writes nothing.

use std::time::Duration;

use super::unchanged::Unchanged;
use crate::raft::{Core, Index};
use crate::server::wal_progress::WalProgress;

/// A WAL write is logged once it has been pending this long. The WAL thread logs shorter ones when
/// they end.
const HANG: Duration = Duration::from_secs(5);
/// The time between two warnings doubles up to this, and is reset after this long without a hang.
const MAX_LOG_INTERVAL: Duration = Duration::from_secs(600);

#[derive(Default)]
pub(super) struct Stalls {
    /// The applied index while later entries wait.
    waiting: Unchanged<Index>,
    warnings: Backoff,
    /// The age of the logged write at the last tick, until it ends.
    logged_hang: Option<Duration>,
    /// The last log call, which may be in progress.
    logging: Option<smol::Task<()>>,
}

impl Stalls {
    pub fn tick(
        &mut self,
        now: Duration,
        core: &Core,
        progress: &WalProgress,
        request_timeout: Duration,
    ) {
        let applied = core.applied();
        let waiting = (core.last().index > applied && core.leader().is_some()).then_some(applied);
        progress.set_commit_stalled(self.waiting.observe(waiting, now, request_timeout));
        self.log_hang(now, progress.pending_for());
    }

    fn log_hang(&mut self, now: Duration, pending: Duration) {
        if let Some(took) = self.logged_hang.take_if(|age| pending < *age) {
            self.log(
                move || log::info!(seconds = took.as_secs(); "the disk completes writes again"),
            );
        } else if pending >= HANG && self.warnings.is_due(now) {
            self.logged_hang = Some(pending);
            self.log(move || {
                log::warn!(
                    seconds = pending.as_secs();
                    "the disk has not completed a WAL write, so writes wait: check the power supply and the card (dmesg)"
                );
            });
        } else if self.logged_hang.is_some() {
            self.logged_hang = Some(pending);
        }
    }

    /// Logs on another thread, because the log may be on the stalled disk. Drops the line while the
    /// previous one blocks.
    fn log(&mut self, line: impl FnOnce() + Send + 'static) {
        if self.logging.as_ref().is_none_or(smol::Task::is_finished) {
            self.logging = Some(smol::unblock(line));
        }
    }
}

/// Spaces out the warnings about one long hang, or about a series of them.
#[derive(Default)]
struct Backoff {
    interval: Duration,
    next: Duration,
}

impl Backoff {
    /// Whether to warn about a hang at `now`.
    fn is_due(&mut self, now: Duration) -> bool {
        if now < self.next {
            return false;
        }
        let was_quiet = now >= self.next + MAX_LOG_INTERVAL;
        self.interval = if was_quiet {
            HANG * 2
        } else {
            (self.interval * 2).clamp(HANG * 2, MAX_LOG_INTERVAL)
        };
        self.next = now + self.interval;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_slow_down_until_the_disk_recovers() {
        let mut backoff = Backoff::default();
        let mut warned = |seconds: std::ops::Range<u64>| -> Vec<u64> {
            seconds.filter(|second| backoff.is_due(Duration::from_secs(*second))).collect()
        };
        assert_eq!(warned(0..2000), [0, 10, 30, 70, 150, 310, 630, 1230, 1830]);
        assert_eq!(warned(4000..4040), [4000, 4010, 4030]);
    }
}
