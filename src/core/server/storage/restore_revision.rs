//! Chooses the revision at which a store continues after a restore or a recovery from a lost
//! quorum.
//!
//! Clients miss changes without an error unless that revision exceeds all that they have seen. It
//! should also stay below 2^31, which a 32-bit kube-apiserver cannot parse. The bump is therefore
//! [`RESTORE_MARGIN`] plus the writes that [`WRITE_RATES`] allows for the age of the state. It
//! grows with the clock, so a second restore of one backup overtakes the first without a record of
//! it.
//!
//! # The size of the bump
//!
//! | Age of the state | Bump, in millions |
//! |---|--:|
//! | None, or unknown | 20 |
//! | 1 hour | 24 |
//! | 12 hours | 28 |
//! | 1 week | 84 |
//! | 30 days | 104 |
//! | 1 year | 393 |
//! | 3 years or more | 1,000 |
//!
//! A power cut of the lost store counts as a million writes.
//!
//! - **The age** comes from the time in a scheduled backup's name, or else from the file's
//!   modification time. If Kubernetes last renewed a Lease in the backup earlier than that, the
//!   Lease counts. Copy snapshots without Kubernetes's data with `cp -p` or `scp -p`.
//! - **If the clock is unset or behind the backup**, `restore` warns and adds only the margin.
//! - **The revision is also at least 20 million above** that of the old store, the running members,
//!   the listed backups and this card's last restore.
//! - **A new card has no record of earlier restores**, unless the restored store's backups are
//!   listed. A second restore of the same backup still overtakes the first, if the store has kept
//!   below the assumed rates since the first, and the backup is less than three years old. That may
//!   not hold after several restores on the lost card, or for another backup. If in doubt, reboot
//!   every node, so that no client remembers a revision.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use crate::data_dir::DataDir;
use crate::host::{Disk as _, MIN_VALID_UNIX_TIME, OsDisk, modified_time, since_epoch};

/// The least bump, and the whole bump if the age is unknown. It covers 115 days of an idle
/// Kubernetes, or 20 power cuts.
pub(crate) const RESTORE_MARGIN: u32 = 20_000_000;
/// The greatest bump, which an age of three years reaches. It limits the harm of a clock that is
/// far ahead.
const MAX_BUMP: u32 = 1_000_000_000;
/// The assumed upper bound on revisions per second, up to each age. An idle Kubernetes with a
/// weekly power cut uses 3.7.
const WRITE_RATES: [(Duration, u128); 3] =
    [(Duration::from_hours(1), 1000), (Duration::from_hours(7 * 24), 100), (Duration::MAX, 10)];
/// 2016-01-01. etcd's v3 format is younger, so a state with an earlier time was written under an
/// unset clock.
const MIN_STATE_TIME: Duration = Duration::from_secs(1_451_606_400);
/// The highest revision that is believed of a record, a file name or a peer. JavaScript clients
/// cannot represent larger ones.
const MAX_PLAUSIBLE_REVISION: i64 = 1 << 53;

/// A revision that a store has reached, and when.
#[derive(Clone, Copy, Debug, Default)]
pub struct DatedRevision {
    pub revision: i64,
    /// The Unix time, if it is known.
    time: Option<Duration>,
}

impl DatedRevision {
    /// Takes the earliest plausible one of `times`, because a copy can make a state look younger.
    pub fn new(revision: i64, times: &[Option<Duration>]) -> DatedRevision {
        DatedRevision {
            revision,
            time: times.iter().flatten().copied().filter(|time| *time >= MIN_STATE_TIME).min(),
        }
    }

    /// Dates a stopped member by its checkpoint file, and by the last renewal of a Kubernetes
    /// Lease.
    pub fn of_checkpoint(
        revision: i64,
        db: &Path,
        lease_renewal: Option<Duration>,
    ) -> DatedRevision {
        DatedRevision::new(revision, &[modified(db), lease_renewal])
    }

    /// Reads a file that holds a revision in decimal. A damaged one counts as none, because the
    /// card may be failing.
    pub fn read(path: &Path) -> Option<DatedRevision> {
        fs::symlink_metadata(path).ok().filter(fs::Metadata::is_file)?;
        let text = std::io::read_to_string(File::open(path).ok()?.take(32)).ok()?;
        Some(DatedRevision::new(text.trim().parse().ok()?, &[modified(path)]))
    }

    /// The revision that [`record_restore`] has left in `data_dir`.
    pub fn of_last_restore(data_dir: &Path) -> Option<DatedRevision> {
        DatedRevision::read(&DataDir::at(data_dir).restore_record())
            .filter(DatedRevision::is_plausible)
    }

    /// Whether the revision can be believed of a source without a checksum.
    pub fn is_plausible(&self) -> bool {
        self.revision <= MAX_PLAUSIBLE_REVISION
    }

    /// `None` if the time is unknown, or if the clock is unset or behind it.
    pub fn age(self, now: Duration) -> Option<Duration> {
        now.checked_sub(self.time?).filter(|_| now >= MIN_VALID_UNIX_TIME)
    }

    /// The revision at which this state continues if it is restored at `now`. `traces` are other
    /// revisions that were in use. The highest of them supersedes the others.
    pub fn after_restore(
        self,
        traces: impl IntoIterator<Item = DatedRevision>,
        now: Duration,
    ) -> i64 {
        let bumped = |state: DatedRevision| {
            state.revision.saturating_add(bump(state.age(now).unwrap_or_default()).into())
        };
        let later = traces
            .into_iter()
            .filter(|trace| trace.revision > self.revision)
            .max_by_key(|trace| trace.revision);
        bumped(self).max(later.map_or(0, bumped))
    }
}

/// Records the revision of a restore in `data_dir`. A failure is only logged, because the restored
/// store does not depend on it.
pub fn record_restore(data_dir: &Path, revision: i64) {
    let path = DataDir::at(data_dir).restore_record();
    let write = || {
        let mut file = tempfile::NamedTempFile::with_prefix_in(
            path.file_name().unwrap_or_default(),
            data_dir,
        )?;
        writeln!(file, "{revision}")?;
        // The service's user must be able to read what root has written.
        file.as_file().set_permissions(fs::Permissions::from_mode(0o644))?;
        file.as_file().sync_all()?;
        file.persist(&path)?;
        OsDisk.sync_dir(data_dir)
    };
    if let Err(error) = write() {
        log::warn!(path:% = path.display(), error:% = error; "cannot record the revision; the next restore relies on the clock");
    }
}

fn bump(age: Duration) -> u32 {
    let mut total = u128::from(RESTORE_MARGIN);
    let mut start = Duration::ZERO;
    for (end, rate) in WRITE_RATES {
        total += age.min(end).saturating_sub(start).as_millis() * rate / 1000;
        start = end;
    }
    u32::try_from(total).unwrap_or(MAX_BUMP).min(MAX_BUMP)
}

fn modified(path: &Path) -> Option<Duration> {
    since_epoch(modified_time(path).ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::REVISION_LIMIT_32_BIT;
    use crate::wal::MAX_LOST_ENTRIES;

    const DAY: Duration = Duration::from_hours(24);
    const NOW: Duration = Duration::from_secs(1_800_000_000);
    const MARGIN: i64 = RESTORE_MARGIN as i64;
    /// Two writes a second, and one power cut.
    const IDLE_WEEK: i64 = 2 * 7 * 86_400 + MAX_LOST_ENTRIES as i64;

    fn at(revision: i64, time: Duration) -> DatedRevision {
        DatedRevision::new(revision, &[Some(time)])
    }

    #[test]
    fn ten_years_with_weekly_power_cuts_and_ten_restores_fit_31_bits() {
        for start in [NOW, NOW + 30 * 365 * DAY] {
            for backup_age_weeks in [0, 1, 2] {
                let mut weeks = vec![at(1, start)];
                for week in 1..=522 {
                    let now = start + 7 * DAY * week as u32;
                    let seen = weeks[week - 1].revision + IDLE_WEEK;
                    weeks.push(at(seen, now));
                    if week % 52 == 0 {
                        weeks[week].revision =
                            weeks[week - backup_age_weeks].after_restore([], now);
                        assert!(weeks[week].revision > seen);
                    }
                }
                assert!(weeks[522].revision < REVISION_LIMIT_32_BIT, "{:?}", weeks[522]);
            }
        }
    }

    #[test]
    fn second_restore_overtakes_the_first_without_a_trace() {
        let restored_at = |age| at(7, NOW).after_restore([], NOW + age);
        for age in [0, 1, 7, 30, 1000].map(|days| DAY * days) {
            assert!(restored_at(age + Duration::from_secs(1)) >= restored_at(age) + 10, "{age:?}");
            assert!(restored_at(age + 7 * DAY) > restored_at(age) + IDLE_WEEK, "{age:?}");
        }
    }

    #[test]
    fn bumps_are_those_in_the_manual() {
        let millions = [0, 1, 12, 7 * 24, 30 * 24, 365 * 24]
            .map(|hours| (bump(Duration::from_hours(hours)) + 500_000) / 1_000_000);
        assert_eq!(millions, [20, 24, 28, 84, 104, 393]);
    }

    #[test]
    fn wrong_clocks_give_a_bounded_bump() {
        for (taken, now) in [(NOW, DAY), (DAY, NOW), (DAY, 2 * DAY), (NOW + DAY, NOW)] {
            assert_eq!(at(7, taken).after_restore([], now), 7 + MARGIN);
        }
        assert_eq!(at(7, NOW).after_restore([], Duration::MAX), 7 + i64::from(MAX_BUMP));
        assert_eq!(
            DatedRevision::new(7, &[None, Some(NOW), Some(DAY), Some(NOW - DAY)]).age(NOW),
            Some(DAY)
        );
    }

    #[test]
    fn only_the_highest_later_trace_counts() {
        let long_ago = NOW - 900 * DAY;
        assert_eq!(at(7, NOW).after_restore([at(5, long_ago)], NOW), 7 + MARGIN);
        assert_eq!(at(7, NOW).after_restore([at(8, long_ago), at(9, NOW)], NOW), 9 + MARGIN);
        assert_eq!(at(7, NOW).after_restore([at(9, NOW - DAY)], NOW), 9 + i64::from(bump(DAY)));
    }

    #[test]
    fn damaged_record_counts_as_none() {
        let dir = tempfile::tempdir().unwrap();
        record_restore(dir.path(), 1_798_432_540_716_661);
        assert_eq!(
            fs::read_to_string(DataDir::at(dir.path()).restore_record()).unwrap(),
            "1798432540716661\n"
        );
        assert_eq!(
            DatedRevision::of_last_restore(dir.path()).unwrap().revision,
            1_798_432_540_716_661
        );
        for text in ["", "12\0", "9223372036854775807"] {
            fs::write(DataDir::at(dir.path()).restore_record(), text).unwrap();
            assert!(DatedRevision::of_last_restore(dir.path()).is_none(), "{text:?}");
        }
    }
}
