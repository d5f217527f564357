//! The health of scheduled backups, for `/metrics` and the status page.

use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::text::Text;

pub(crate) static BACKUPS: BackupMetrics = BackupMetrics(Mutex::new(None));

/// `None` unless backups are scheduled.
pub(crate) struct BackupMetrics(Mutex<Option<Tracked>>);

struct Tracked {
    status: BackupStatus,
    /// The moment at which the status's age was exact.
    at: Instant,
    /// The revision at the end of the log, once that is known.
    log_revision: Option<i64>,
    /// The last moment at which the log had every change.
    log_current_at: Option<Instant>,
    /// The last moment at which the log lacked only Leases and Events.
    log_deferred_at: Option<Instant>,
    /// Startup, which stands in for those moments until there is one.
    started: Instant,
    store_revision: Box<dyn Fn() -> i64 + Send>,
}

/// The outcome of the backup log so far.
#[derive(Clone, Debug, Default)]
pub(crate) struct LogStatus {
    /// `--backup-log-interval`
    pub interval: Duration,
    /// Time since the log last had all changes except Leases and Events, or since startup.
    pub lag: Duration,
    /// Failed attempts since startup.
    pub failures: u64,
    /// The error of the last attempt, if it failed.
    pub error: Option<String>,
}

/// The revisions after the end of the log that have changed only Kubernetes's Leases, Events and
/// Node status. The store may have compacted them.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct DeferredSpan {
    /// The revision at the end of the log.
    pub after: i64,
    /// The last revision that was inspected.
    pub through: i64,
}

/// Whether backups that leave the board include the carried keys, while the owner has chosen
/// neither a recipient nor `--backup-no-encryption`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PlainKeys {
    /// The member has none to carry.
    Absent,
    /// The backups carry them, because the destination already has them.
    Sent,
    /// The backups hold only the store.
    Withheld,
}

/// The outcome of scheduled backups so far.
#[derive(Clone, Debug, Default)]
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
    /// Whether it is on a FUSE mount, which hides whether the backups have left the board.
    pub(crate) is_unconfirmed: bool,
    /// The keys of k3s's bootstrap data that the tokens in the last good backup can decrypt. `None`
    /// until that backup is known.
    pub(crate) bootstrap_keys: Option<Vec<String>>,
    /// Whether that backup carries the key of a CA.
    pub(crate) has_ca: Option<bool>,
    /// If a reboot would lose the backups, a clause with the reason and the remedy.
    pub(crate) volatile: Option<String>,
    /// The same if other users can read them.
    pub(crate) readable: Option<String>,
    /// `None` if the backups stay on the board, or the owner has chosen whether to encrypt them.
    pub(crate) plain_keys: Option<PlainKeys>,
    /// Problems that do not stop backups.
    pub(crate) warnings: Vec<String>,
    /// The last good backup is dated after the clock, so `age` counts from startup.
    pub(crate) is_age_unknown: bool,
    /// The last attempt found a store that has never had a key, which needs no backup.
    pub(crate) is_store_empty: bool,
    /// `None` if the log is off.
    pub(crate) log: Option<LogStatus>,
    /// Present if the log has chosen not to send the last changes that it has inspected.
    pub(crate) deferred: Option<DeferredSpan>,
    /// The revision that a restore would reach.
    pub(crate) saved_revision: i64,
    /// The revisions that are neither in a backup nor in its log.
    pub(crate) unsaved_revisions: u64,
    /// Time since the backups last had every revision. Zero if they do now.
    pub(crate) unsaved_for: Duration,
}

impl BackupStatus {
    /// Whether the destination has not shown how much the backups lack, as after a boot without its
    /// disk.
    pub(crate) fn is_loss_unknown(&self) -> bool {
        self.revision.is_none() && self.error.is_some()
    }
}

impl BackupMetrics {
    pub fn enable(
        &self,
        interval: Duration,
        log_interval: Option<Duration>,
        destination: String,
        store_revision: impl Fn() -> i64 + Send + 'static,
    ) {
        let log = log_interval.map(|interval| LogStatus { interval, ..LogStatus::default() });
        let status = BackupStatus { interval, destination, log, ..BackupStatus::default() };
        let at = Instant::now();
        *self.lock() = Some(Tracked {
            status,
            at,
            log_revision: None,
            log_current_at: None,
            log_deferred_at: None,
            started: at,
            store_revision: Box::new(store_revision),
        });
    }

    /// Records that the log has every change that was made before `at`.
    pub fn log_succeeded(&self, revision: i64, at: Instant) {
        if let Some(tracked) = &mut *self.lock() {
            tracked.log_revision = Some(revision);
            tracked.log_current_at = Some(at);
            tracked.status.deferred = None;
            if let Some(log) = &mut tracked.status.log {
                log.error = None;
            }
        }
    }

    /// Records that the log lacks only `span` of the changes before `at`.
    pub fn log_deferred(&self, span: DeferredSpan, at: Instant) {
        if let Some(tracked) = &mut *self.lock() {
            tracked.log_revision = Some(span.after);
            tracked.log_deferred_at = Some(at);
            tracked.status.deferred = Some(span);
            if let Some(log) = &mut tracked.status.log {
                log.error = None;
            }
        }
    }

    /// Records the revision that a restore would reach, according to a listing.
    pub fn log_ends_at(&self, revision: i64) {
        if let Some(tracked) = &mut *self.lock() {
            if Some(revision) < tracked.log_revision {
                tracked.log_current_at = None;
                tracked.status.deferred = None;
            }
            tracked.log_revision = Some(revision);
        }
    }

    /// Records a failure, and returns whether it is the first since a success.
    pub fn log_failed(&self, error: String) -> bool {
        self.lock().as_mut().and_then(|tracked| tracked.status.log.as_mut()).is_some_and(|log| {
            log.failures += 1;
            log.error.replace(error).is_none()
        })
    }

    /// Records a good backup. Its `age` is `None` if the clock is behind its date.
    pub fn succeeded(&self, revision: i64, age: Option<Duration>) {
        if let Some(Tracked { status, at, .. }) = &mut *self.lock() {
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

    /// Records that the last good backup, or its log, is in doubt.
    pub fn forget_last_good(&self) {
        self.update(|status| status.revision = None);
    }

    pub fn found_empty_store(&self) {
        self.update(|status| {
            status.error = None;
            status.is_store_empty = true;
        });
    }

    pub fn set_placement(
        &self,
        shares_device: bool,
        is_on_system_device: bool,
        is_unconfirmed: bool,
    ) {
        self.update(|status| {
            status.shares_device = shares_device;
            status.is_on_system_device = is_on_system_device;
            status.is_unconfirmed = is_unconfirmed;
        });
    }

    pub fn set_bootstrap_keys(&self, keys: Vec<String>) {
        self.update(|status| status.bootstrap_keys = Some(keys));
    }

    pub fn set_has_ca(&self, has_ca: bool) {
        self.update(|status| status.has_ca = Some(has_ca));
    }

    pub fn set_defects(&self, volatile: Option<String>, readable: Option<String>) {
        self.update(|status| {
            status.volatile = volatile;
            status.readable = readable;
        });
    }

    pub fn set_plain_keys(&self, plain_keys: Option<PlainKeys>) {
        self.update(|status| status.plain_keys = plain_keys);
    }

    pub fn set_warnings(&self, warnings: Vec<String>) {
        self.update(|status| status.warnings = warnings);
    }

    fn update(&self, change: impl FnOnce(&mut BackupStatus)) {
        if let Some(Tracked { status, .. }) = &mut *self.lock() {
            change(status);
        }
    }

    pub fn status(&self) -> Option<BackupStatus> {
        let guard = self.lock();
        let tracked = guard.as_ref()?;
        let mut status = tracked.status.clone();
        status.age += tracked.at.elapsed();
        status.saved_revision = tracked.log_revision.or(status.revision).unwrap_or(1);
        status.unsaved_revisions =
            (tracked.store_revision)().saturating_sub(status.saved_revision).max(0).unsigned_abs();
        if status.unsaved_revisions > 0 {
            status.unsaved_for = tracked.log_current_at.map_or(status.age, |at| at.elapsed());
        }
        if let Some(log) = &mut status.log {
            log.lag = tracked
                .log_current_at
                .max(tracked.log_deferred_at)
                .unwrap_or(tracked.started)
                .elapsed();
        }
        Some(status)
    }

    fn lock(&self) -> MutexGuard<'_, Option<Tracked>> {
        self.0.lock().expect("a panic aborts the process")
    }
}

pub(super) fn families(text: &mut Text) {
    let Some(BackupStatus {
        interval,
        revision,
        age,
        failures,
        error,
        log,
        deferred,
        unsaved_revisions,
        unsaved_for,
        ..
    }) = BACKUPS.status()
    else {
        return;
    };
    text.value(
        "bramble_backup_interval_seconds",
        "Configured time between backups.",
        interval.as_secs_f64(),
    );
    text.value(
        "bramble_backup_age_seconds",
        "Time since the last good backup; without one, since startup.",
        age.as_secs_f64(),
    );
    text.value(
        "bramble_backup_revision",
        "Revision of the last good backup; 0 without one.",
        revision.unwrap_or(0) as f64,
    );
    text.value(
        "bramble_backup_failing",
        "1 if the last backup attempt failed.",
        f64::from(u8::from(error.is_some())),
    );
    text.counters(
        "bramble_backup_failures_total",
        "Failed backup attempts.",
        [(&[][..], failures as f64)],
    );
    text.value(
        "bramble_backup_unsaved_revisions",
        "Revisions that a restore would lack now.",
        unsaved_revisions as f64,
    );
    // Alerts compare this with the log's interval, for which Leases and Events do not count.
    let unsaved_for = log.as_ref().zip(deferred).map_or(unsaved_for, |(log, _)| log.lag);
    text.value(
        "bramble_backup_unsaved_seconds",
        "Time since the backups had every revision that is due.",
        unsaved_for.as_secs_f64(),
    );
    let Some(LogStatus { interval, failures, error, .. }) = log else { return };
    text.value(
        "bramble_backup_log_interval_seconds",
        "Configured time between pieces of the log.",
        interval.as_secs_f64(),
    );
    text.value(
        "bramble_backup_log_failing",
        "1 if the last attempt to write the log failed.",
        f64::from(u8::from(error.is_some())),
    );
    text.counters(
        "bramble_backup_log_failures_total",
        "Failed attempts to write the log.",
        [(&[][..], failures as f64)],
    );
}
