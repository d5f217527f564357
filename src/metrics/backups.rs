//! The health of scheduled backups, for `/metrics` and the status page.

use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use super::text::Text;

pub(crate) static BACKUPS: BackupMetrics = BackupMetrics(Mutex::new(None));

/// The status and the moment at which its age was exact. `None` unless backups are scheduled.
pub(crate) struct BackupMetrics(Mutex<Option<(BackupStatus, Instant)>>);

/// The outcome of scheduled backups so far.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct BackupStatus {
    /// `--backup-interval`
    pub interval: Duration,
    /// Revision of the last good backup, if one is known.
    pub revision: Option<i64>,
    /// Time since that backup was written or found up to date; without one, since startup.
    pub age: Duration,
    /// Failed attempts since startup.
    pub failures: u64,
    /// The error of the last attempt, if it failed.
    pub error: Option<String>,
    /// The directory, or the bucket's URL without its options.
    pub(crate) destination: String,
    /// Whether the directory is on the disk or card that holds the store.
    pub(crate) shares_device: bool,
    /// Whether it is on the disk or card that holds the operating system.
    pub(crate) is_on_system_device: bool,
    /// The keys of k3s's bootstrap data that the tokens in the last good backup can decrypt. `None` until that backup is known.
    pub(crate) bootstrap_keys: Option<Vec<String>>,
    /// Problems that do not stop backups.
    pub(crate) warnings: Vec<String>,
    /// The last good backup is dated after the clock, so `age` counts from startup.
    pub(crate) is_age_unknown: bool,
    /// The last attempt found a store that has never had a key, which needs no backup.
    pub(crate) is_store_empty: bool,
}

impl BackupMetrics {
    pub fn enable(&self, interval: Duration, destination: String) {
        *self.lock() = Some((BackupStatus { interval, destination, ..BackupStatus::default() }, Instant::now()));
    }

    /// Records a good backup. Its `age` is `None` if the clock is behind its date.
    pub fn succeeded(&self, revision: i64, age: Option<Duration>) {
        if let Some((status, at)) = &mut *self.lock() {
            status.revision = Some(revision);
            status.age = age.unwrap_or_default();
            status.is_age_unknown = age.is_none();
            status.is_store_empty = false;
            status.error = None;
            *at = Instant::now();
        }
    }

    pub fn failed(&self, error: String) {
        self.update(|status| {
            status.failures += 1;
            status.is_store_empty = false;
            status.error = Some(error);
        });
    }

    pub fn found_empty_store(&self) {
        self.update(|status| {
            status.error = None;
            status.is_store_empty = true;
        });
    }

    pub fn set_shares_device(&self, shares_device: bool) {
        self.update(|status| status.shares_device = shares_device);
    }

    pub fn set_is_on_system_device(&self, is_on_system_device: bool) {
        self.update(|status| status.is_on_system_device = is_on_system_device);
    }

    pub fn set_bootstrap_keys(&self, keys: Vec<String>) {
        self.update(|status| status.bootstrap_keys = Some(keys));
    }

    pub fn set_warnings(&self, warnings: Vec<String>) {
        self.update(|status| status.warnings = warnings);
    }

    fn update(&self, change: impl FnOnce(&mut BackupStatus)) {
        if let Some((status, _)) = &mut *self.lock() {
            change(status);
        }
    }

    pub fn status(&self) -> Option<BackupStatus> {
        self.lock().clone().map(|(status, at)| BackupStatus { age: status.age + at.elapsed(), ..status })
    }

    fn lock(&self) -> MutexGuard<'_, Option<(BackupStatus, Instant)>> {
        self.0.lock().expect("a panic aborts the process")
    }
}

pub(super) fn families(text: &mut Text) {
    let Some(BackupStatus { interval, revision, age, failures, error, .. }) = BACKUPS.status() else { return };
    text.value("bramble_backup_interval_seconds", "Configured time between backups.", interval.as_secs_f64());
    text.value("bramble_backup_age_seconds", "Time since the last good backup; without one, since startup.", age.as_secs_f64());
    text.value("bramble_backup_revision", "Revision of the last good backup; 0 without one.", revision.unwrap_or(0) as f64);
    text.value("bramble_backup_failing", "1 if the last backup attempt failed.", f64::from(u8::from(error.is_some())));
    text.counters("bramble_backup_failures_total", "Failed backup attempts.", [(&[][..], failures as f64)]);
}
