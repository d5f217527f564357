//! Dates revisions. The store records no times, but the names of backups do, and so do the Leases
//! of the control plane.
//!
//! A moment becomes a revision by [`locate`], as in a restore.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use bramble_core::backup::{At, Located, locate};
use bramble_core::host::system_time;

use super::super::View;
use super::super::fields::time;
use super::super::names::Name;

/// One command deletes its objects without a pause of this length.
const MIN_PAUSE: Duration = Duration::from_secs(3);

/// The times at which some revisions were the latest.
#[derive(Clone, Default)]
pub struct Clock(BTreeMap<i64, SystemTime>);

impl Clock {
    pub fn add(&mut self, revision: i64, time: SystemTime) {
        let known = self.0.entry(revision).or_insert(time);
        *known = time.min(*known);
    }

    /// Adds the time in a write, if it has one. These Leases are renewed every 10 and every 2
    /// seconds.
    pub fn add_write(&mut self, view: &View, name: &Name, revision: i64, value: &[u8]) {
        let is_system_lease = name.resource == "leases" && name.namespace == "kube-system";
        if is_system_lease
            && (name.name.starts_with("apiserver-") || name.name == "kube-controller-manager")
            && let Some(renewed) =
                view.decode(name, value).ok().and_then(|lease| time(&lease["spec"]["renewTime"]))
        {
            self.add(revision, renewed);
        }
    }

    /// The time by which `revision` had been written. `None` if it follows every dated one.
    pub fn date(&self, revision: i64) -> Option<SystemTime> {
        self.0.range(revision..).next().map(|(_, time)| *time)
    }

    /// The last revision that is known to precede `at`, or 0.
    pub fn last_before(&self, at: At) -> i64 {
        self.locate(at).last.unwrap_or(0)
    }

    /// The highest revision that the store may have had by `at`.
    pub fn highest_by(&self, at: At) -> i64 {
        self.locate(at).next.unwrap_or(i64::MAX)
    }

    pub fn locate(&self, at: At) -> Located<i64> {
        let dates = self.0.iter().map(|(revision, date)| (Some(*revision), *date));
        match at {
            At::Revision(exact) => Located { last: Some(exact), next: Some(exact), rivals: vec![] },
            At::Time(time) => locate(dates, time, system_time()),
        }
    }

    /// Whether some seconds are known to have passed after revision `first`, and before revision
    /// `last`.
    pub fn has_pause(&self, first: i64, last: i64) -> bool {
        self.least_time_between(first, last) >= MIN_PAUSE
    }

    /// The time that is known to have passed after revision `first`, and before revision `last`.
    pub fn least_time_between(&self, first: i64, last: i64) -> Duration {
        let mut times = self.0.range(first..last.max(first)).map(|(_, time)| *time);
        let Some((start, end)) = times.next().zip(times.next_back()) else { return Duration::ZERO };
        end.duration_since(start).unwrap_or_else(|backwards| backwards.duration())
    }
}
