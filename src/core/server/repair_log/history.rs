//! The part of the repair log that only informs the operator: power cuts, the last scrub, backups,
//! and the sync latency by day.

use std::time::Duration;

use serde::{Deserialize, Serialize};

const DAY_SECS: u64 = 24 * 3600;
/// Most days kept. A lasting change of the latency stops being reported once it fills them.
const MAX_DAYS: usize = 56;
/// Fewest syncs whose mean is recorded. It keeps the few syncs of a short run from causing a write.
const MIN_SYNCS: u64 = 20;
/// The oldest days, which give the earlier latency. At least as many must follow them.
const BASELINE_DAYS: usize = 7;
/// The latest days, which give the present latency.
const RECENT_DAYS: usize = 3;

/// Events and measurements from before the last start. Times are in Unix seconds, from a clock that
/// may have been wrong.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct History {
    pub power_cut_count: u64,
    pub last_power_cut: Option<PowerCut>,
    /// When a scrub last passed.
    pub last_scrub: Option<u64>,
    /// In the order in which they were recorded.
    sync_days: Vec<SyncDay>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub off_board_backups: Option<OffBoardBackups>,
}

/// The last member that was known to send its backups off its board.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OffBoardBackups {
    pub id: u64,
    pub name: String,
    /// Since when no member does.
    pub ended: Option<u64>,
}

/// The machine went down while the member ran.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PowerCut {
    /// When the member started again.
    pub time: u64,
    /// The revisions that a sole voter skipped, because writes may have been lost.
    pub skipped_revisions: u32,
    /// The WAL shows that the disk has lost synced writes. Only the start that has found this
    /// reports it.
    #[serde(skip)]
    pub has_lost_writes: bool,
}

/// The WAL syncs that were recorded on one day.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct SyncDay {
    /// Days since 1970.
    day: u64,
    syncs: u64,
    /// The sum of their durations.
    micros: u64,
}

/// The mean sync latency of a typical day, weeks ago and now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SyncTrend {
    pub earlier: Duration,
    pub recent: Duration,
}

impl History {
    pub fn is_empty(&self) -> bool {
        *self == History::default()
    }

    pub fn add_power_cut(&mut self, power_cut: PowerCut) {
        self.power_cut_count = self.power_cut_count.saturating_add(1);
        self.last_power_cut = Some(power_cut);
    }

    /// Adds `syncs` that took `time` in total to the day of Unix time `now`.
    pub fn add_syncs(&mut self, syncs: u64, time: Duration, now: Duration) {
        if syncs < MIN_SYNCS {
            return;
        }
        let mut today =
            SyncDay { day: now.as_secs() / DAY_SECS, syncs, micros: time.as_micros() as u64 };
        if let Some(earlier) = self.sync_days.pop_if(|last| last.day == today.day) {
            today.syncs = today.syncs.saturating_add(earlier.syncs);
            today.micros = today.micros.saturating_add(earlier.micros);
        }
        self.sync_days.push(today);
        self.sync_days.drain(..self.sync_days.len().saturating_sub(MAX_DAYS));
    }

    /// The mean sync latency of each recorded day, oldest first.
    pub fn daily_syncs(&self) -> impl Iterator<Item = Duration> {
        self.sync_days.iter().map(SyncDay::mean)
    }

    /// `None` until two weeks are recorded. Only the order of the days counts, so a wrong clock
    /// does no harm.
    pub fn sync_trend(&self) -> Option<SyncTrend> {
        let days = &self.sync_days;
        (days.len() >= 2 * BASELINE_DAYS).then(|| SyncTrend {
            earlier: median(&days[..BASELINE_DAYS]),
            recent: median(&days[days.len() - RECENT_DAYS..]),
        })
    }
}

impl SyncDay {
    fn mean(&self) -> Duration {
        Duration::from_micros(self.micros / self.syncs.max(1))
    }
}

/// The median of the days' means, which one busy day does not move.
fn median(days: &[SyncDay]) -> Duration {
    let mut means = Vec::from_iter(days.iter().map(SyncDay::mean));
    means.sort_unstable();
    means[means.len() / 2]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trend_needs_two_weeks_ignores_one_slow_day_and_forgets() {
        let mut history = History::default();
        let mut trend_after = |days: std::ops::Range<u64>, millis: u64| {
            for day in days.flat_map(|day| [day, day]) {
                history.add_syncs(
                    100,
                    Duration::from_millis(100 * millis),
                    Duration::from_secs(day * DAY_SECS),
                );
            }
            history.sync_trend().map(|trend| (trend.earlier.as_millis(), trend.recent.as_millis()))
        };
        assert_eq!(trend_after(100..113, 5), None);
        assert_eq!(trend_after(113..114, 90), Some((5, 5)));
        assert_eq!(trend_after(0..1, 40), Some((5, 40)), "the clock went back");
        assert_eq!(trend_after(1..60, 40), Some((40, 40)));
        assert_eq!(history.sync_days.len(), MAX_DAYS);
    }
}
