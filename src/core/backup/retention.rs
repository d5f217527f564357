//! Chooses the backups to remove.
//!
//! Scheduled backups are at least an interval apart, and only they push each other out. So early
//! backups, as after power cuts, never shorten the span. The newest backups stay too, whatever
//! their cause, because they have the latest work.
//!
//! The last day's chains stay while there is space, because an undo cannot know the last value of
//! an object that was deleted in a removed log.
//!
//! The current time plays no part, and only periods that have a backup count. So neither downtime
//! nor a clock that jumps expires anything: a wrong date costs each rule the one place that its
//! period takes.
//!
//! # Rules
//!
//! A backup is *scheduled* if an interval has passed since the last scheduled one, by their dates
//! or by the process's monotonic clock. Any other is *early*. `--backup-retention=N` keeps the last
//! N scheduled chains, and up to N - 1 early ones after the first of those. Of too many early ones,
//! that with the fewest pieces goes first, and then that with the nearest neighbours. The moments
//! in its log are then out of reach. The newest N chains stay in any case.
//!
//! With a log, a further early chain is [`recent`] until a day after its successor began, unless it
//! precedes the N scheduled ones. That day is the sum of the times between consecutive backups. A
//! step backwards counts as nothing and a step forwards as at most half a day, so neither one jump
//! of the clock nor downtime ends it.
//!
//! The hourly, daily and weekly rules use UTC, and weeks start on Monday. A backup that was taken
//! before the clock was set counts only towards `--backup-retention`.

use std::collections::BTreeSet;

use super::changes::Chain;
use super::names::{BackupFile, unix_secs};
use crate::config::KeptPeriods;
use crate::host::{MIN_VALID_UNIX_TIME, since_epoch};

const HOUR: u64 = 3600;
const DAY: u64 = 24 * HOUR;
/// Weeks start on Monday, and 1970-01-01 was a Thursday.
const WEEK_OFFSET: u64 = 3 * DAY;

/// The most time that counts as having passed between two consecutive backups, in seconds.
const MAX_STEP: u64 = DAY / 2;

/// Returns those of `chains`, which are sorted oldest first, that neither `count` nor a kept period
/// keeps.
pub fn expired(chains: &[Chain], count: usize, periods: KeptPeriods) -> Vec<&BackupFile> {
    let counted = counted(chains, count);
    let mut rules = [(HOUR, periods.hours), (DAY, periods.days), (7 * DAY, periods.weeks)]
        .map(|(length, limit)| (length, limit, BTreeSet::new()));
    let mut expired = Vec::new();
    for backup in chains.iter().rev().map(|chain| &chain.full) {
        let mut is_kept = counted.iter().any(|chain| chain.full == *backup);
        let time = backup.time.and_then(since_epoch);
        if let Some(time) = time.filter(|time| *time >= MIN_VALID_UNIX_TIME) {
            for (length, limit, seen) in &mut rules {
                is_kept |=
                    seen.len() < *limit && seen.insert((time.as_secs() + WEEK_OFFSET) / *length);
            }
        }
        if !is_kept {
            expired.push(backup);
        }
    }
    expired.reverse();
    expired
}

/// The chains within the span of `count` whose logs reach into the last day, newest first.
pub fn recent(chains: &[Chain], count: usize) -> Vec<&BackupFile> {
    let mut recent = Vec::new();
    let mut age = 0;
    for [chain, successor] in span(chains, count).array_windows::<2>().rev() {
        if age >= DAY {
            break;
        }
        recent.push(&chain.full);
        let step = unix_secs(successor.full.time).saturating_sub(unix_secs(chain.full.time));
        age += step.min(MAX_STEP);
    }
    recent
}

/// The chains from the first of the last `count` scheduled ones on. A `count` of 1 spans only the
/// newest chain.
fn span(chains: &[Chain], count: usize) -> &[Chain] {
    if count == 1 {
        return &chains[chains.len().saturating_sub(1)..];
    }
    let oldest = (0..chains.len()).rev().filter(|at| chains[*at].is_scheduled()).nth(count - 1);
    &chains[oldest.unwrap_or(0)..]
}

/// The chains that `count` keeps: that many scheduled ones, one fewer of the early ones since the
/// first of those, and that many of the newest. A chain may appear twice.
fn counted(chains: &[Chain], count: usize) -> Vec<&Chain> {
    let mut kept: Vec<&Chain> = span(chains, count).iter().collect();
    while kept.iter().filter(|chain| !chain.is_scheduled()).count() >= count
        && let Some(at) = least_missed(&kept).filter(|at| !kept[*at].is_scheduled())
    {
        kept.remove(at);
    }
    kept.extend(chains.iter().rev().take(count));
    kept
}

/// All of `chains` but the newest, in the order in which they make room: the early ones, the other
/// middle ones, and the oldest.
pub fn by_expendability(chains: &[Chain]) -> Vec<&BackupFile> {
    let mut kept: Vec<&Chain> = chains.iter().collect();
    let mut order = Vec::new();
    while kept.len() > 1 {
        order.push(&kept.remove(least_missed(&kept).unwrap_or(0)).full);
    }
    order
}

/// The index of the middle chain whose removal loses least: an early one, with the shortest log,
/// and the nearest neighbours.
fn least_missed(chains: &[&Chain]) -> Option<usize> {
    let time = |at: usize| unix_secs(chains[at].full.time);
    (1..chains.len().saturating_sub(1)).min_by_key(|&at| {
        (chains[at].is_scheduled(), chains[at].last_number(), time(at + 1).abs_diff(time(at - 1)))
    })
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    /// Monday, 2027-01-04, 00:00 UTC.
    const MONDAY: u64 = 1_799_020_800;

    /// Takes a backup at each time, prunes after each, and returns the dates and hours of those
    /// that remain.
    fn simulate(
        times: impl IntoIterator<Item = u64>,
        count: usize,
        periods: KeptPeriods,
    ) -> Vec<String> {
        let mut backups = Vec::new();
        for (sequence, time) in (1..).zip(times) {
            backups.push(Chain::of(BackupFile::new(
                "pi",
                sequence,
                UNIX_EPOCH + Duration::from_secs(time),
                2,
                false,
            )));
            let expired: Vec<_> = expired(&backups, count, periods).into_iter().cloned().collect();
            backups.retain(|backup| !expired.contains(&backup.full));
        }
        backups.iter().map(|backup| backup.full.name[10..21].to_owned()).collect()
    }

    #[test]
    fn middle_makes_room_before_the_oldest() {
        let chain = |hour| {
            Chain::of(BackupFile::new(
                "pi",
                hour,
                UNIX_EPOCH + Duration::from_secs(MONDAY + hour * HOUR),
                2,
                false,
            ))
        };
        let chains = [0, 12, 24, 25, 26].map(chain);
        assert_eq!(
            Vec::from_iter(by_expendability(&chains).iter().map(|backup| backup.sequence)),
            [25, 24, 12, 0]
        );
    }

    #[test]
    fn last_day_survives_a_jump_of_the_clock() {
        let count_recent = |hours: &[u64], count| {
            let chains = Vec::from_iter((1..).zip(hours).map(|(sequence, hour)| {
                let time = UNIX_EPOCH + Duration::from_secs(hour * HOUR);
                Chain::of(BackupFile::new("pi", sequence, time, 2, false))
            }));
            recent(&chains, count).len()
        };
        assert_eq!(count_recent(&[0, 8, 16, 24, 32, 40], 9), 3);
        assert_eq!(count_recent(&[0, 1, 2, 500_000, 500_001], 9), 4, "the clock was set");
        assert_eq!(count_recent(&[500_000, 500_001, 0, 1], 9), 3, "the clock was lost");
        assert_eq!(count_recent(&[0, 1, 2, 3, 4], 3), 2, "the owner wants three");
        assert_eq!(count_recent(&[0, 1], 1), 0);
    }

    #[test]
    fn count_ignores_the_clock() {
        assert_eq!(
            simulate([2_000_000_000, 1_800_000_000, 61], 2, KeptPeriods::default()),
            ["20270115T08", "19700101T00"]
        );
    }

    #[test]
    fn last_backup_of_each_period_is_kept() {
        let half_hours = (0..(23 * 24 + 12) * 2).map(|n| MONDAY + n * HOUR / 2);
        let kept = simulate(half_hours, 2, KeptPeriods { hours: 3, days: 2, weeks: 3 });
        let expected = [
            "20270117T23",
            "20270124T23",
            "20270126T23",
            "20270127T09",
            "20270127T10",
            "20270127T11",
            "20270127T11",
        ];
        assert_eq!(kept, expected);
    }

    #[test]
    fn wrong_clock_costs_at_most_one_place() {
        let days = || (0..3).map(|n| MONDAY + n * DAY);
        let periods = KeptPeriods { days: 3, ..KeptPeriods::default() };
        let unset = simulate(days().chain([60, DAY, 2 * DAY, 3 * DAY]), 1, periods);
        assert_eq!(unset, ["20270104T00", "20270105T00", "20270106T00", "19700104T00"]);
        let future = MONDAY + 3650 * DAY;
        let flapping =
            simulate(days().chain([future, MONDAY + 2 * DAY + HOUR, future + HOUR]), 1, periods);
        assert_eq!(flapping, ["20270105T00", "20270106T01", "20370101T01"]);
    }
}
