//! Chooses the backups to remove.
//!
//! The current time plays no part, and only periods that have a backup count. So neither downtime nor a clock that jumps
//! expires anything: a wrong date costs each rule the one place that its period takes.

use std::collections::BTreeSet;
use std::time::UNIX_EPOCH;

use super::names::BackupFile;
use crate::config::KeptPeriods;
use crate::host::MIN_VALID_UNIX_TIME;

const HOUR: u64 = 3600;
const DAY: u64 = 24 * HOUR;
/// Weeks start on Monday, and 1970-01-01 was a Thursday.
const WEEK_OFFSET: u64 = 3 * DAY;

/// Returns those of `backups`, which are sorted oldest first, that are neither among the last `count` nor the last of a kept period.
pub fn expired(backups: &[BackupFile], count: usize, periods: KeptPeriods) -> Vec<&BackupFile> {
    let mut rules = [(HOUR, periods.hours), (DAY, periods.days), (7 * DAY, periods.weeks)]
        .map(|(length, limit)| (length, limit, BTreeSet::new()));
    let mut expired = Vec::new();
    for (newer, backup) in backups.iter().rev().enumerate() {
        let mut is_kept = newer < count;
        let time = backup.time.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        if let Some(time) = time.filter(|time| *time >= MIN_VALID_UNIX_TIME) {
            for (length, limit, seen) in &mut rules {
                is_kept |= seen.len() < *limit && seen.insert((time.as_secs() + WEEK_OFFSET) / *length);
            }
        }
        if !is_kept {
            expired.push(backup);
        }
    }
    expired.reverse();
    expired
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Monday, 2027-01-04, 00:00 UTC.
    const MONDAY: u64 = 1_799_020_800;

    /// Takes a backup at each time, prunes after each, and returns the dates and hours of those that remain.
    fn simulate(times: impl IntoIterator<Item = u64>, count: usize, periods: KeptPeriods) -> Vec<String> {
        let mut backups = Vec::new();
        for (sequence, time) in (1..).zip(times) {
            backups.push(BackupFile::new("pi", sequence, UNIX_EPOCH + Duration::from_secs(time), 2, false));
            let expired: Vec<_> = expired(&backups, count, periods).into_iter().cloned().collect();
            backups.retain(|backup| !expired.contains(backup));
        }
        backups.iter().map(|backup| backup.name[10..21].to_owned()).collect()
    }

    #[test]
    fn count_ignores_the_clock() {
        assert_eq!(simulate([2_000_000_000, 1_800_000_000, 61], 2, KeptPeriods::default()), ["20270115T08", "19700101T00"]);
    }

    #[test]
    fn last_backup_of_each_period_is_kept() {
        let half_hours = (0..(23 * 24 + 12) * 2).map(|n| MONDAY + n * HOUR / 2);
        let kept = simulate(half_hours, 2, KeptPeriods { hours: 3, days: 2, weeks: 3 });
        let expected = ["20270117T23", "20270124T23", "20270126T23", "20270127T09", "20270127T10", "20270127T11", "20270127T11"];
        assert_eq!(kept, expected);
    }

    #[test]
    fn wrong_clock_costs_at_most_one_place() {
        let days = || (0..3).map(|n| MONDAY + n * DAY);
        let periods = KeptPeriods { days: 3, ..KeptPeriods::default() };
        let unset = simulate(days().chain([60, DAY, 2 * DAY, 3 * DAY]), 1, periods);
        assert_eq!(unset, ["20270104T00", "20270105T00", "20270106T00", "19700104T00"]);
        let future = MONDAY + 3650 * DAY;
        let flapping = simulate(days().chain([future, MONDAY + 2 * DAY + HOUR, future + HOUR]), 1, periods);
        assert_eq!(flapping, ["20270105T00", "20270106T01", "20370101T01"]);
    }
}
