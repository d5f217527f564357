//! The steps in which a single member turns to its scheduled backups: to repair its checkpoint, or
//! to fill an empty store.
//!
//! The member waits for an absent destination instead of exiting, because a bucket would charge for
//! every restart.
//!
//! Both steps try again after 1 to 60 s. A restore that fails on a damaged backup or a write error
//! is repeated after an hour.
//!
//! # Filling an empty store
//!
//! The checkpoint and the WAL cannot appear in one rename, so the marker `member/filling` exists
//! while they are written. A start that finds it sets both aside, unless a server has run on them.
//! The restored store inherits the backups of its history, and so prunes them.
//!
//! With `--restore-if-empty`, the member waits in these cases:
//!
//! - The destination is unreachable, or has no backup with the member's name. A missing mount looks
//!   the same.
//! - The newest history does not continue the others, as after an empty start, an old image or a
//!   rehearsed restore. Move the unwanted backups away.
//! - The member's backups continue under another name. Run `sudo bramble restore`, or move those
//!   away.
//! - The newest backup or its log is damaged, encrypted, a cluster's, or from an old release. Run
//!   `sudo bramble restore`.

use std::time::Duration;

use super::context::{BackupError, Startup};
use super::wait::{LOG_INTERVAL, MAX_REPAIRS_FOR_QUORUM};
use crate::data_dir::Marker;
use crate::error::{Fault, FaultKind, Remedy};
use crate::server::health::Setup;
use crate::server::progress;
use crate::server::repair_log::FailedRepair;
use crate::server::storage::damaged::DamagedFiles;
use crate::server::storage::wal_dir;
use crate::server::waiting::{WaitReport, WaitState};
use crate::transport::LogThrottle;
use crate::wal::Wal;

/// The delay between two attempts. It is a quarter of the time waited, within these bounds.
const RETRY_DELAY: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(60);
/// The delay after a restore that has downloaded a backup in vain. An empty member has no repair
/// log to record that in.
const FAILED_RESTORE_DELAY: Duration = Duration::from_secs(3600);

impl Startup<'_> {
    /// Replaces the checkpoint, which has `defect`, if the anchored backup and the WAL hold every
    /// write. Returns a description of the repair.
    pub fn roll_forward(&self, defect: &Fault) -> Result<String, Fault> {
        let failure = self.repairs.record().failed_transfer.clone();
        if let Some(failure) = failure.filter(|failure| self.would_fail_again(failure, defect)) {
            return Err(fault_of(&failure));
        }
        if let Some(why) = self.repaired_too_often(MAX_REPAIRS_FOR_QUORUM) {
            return Err(Fault::new(why));
        }
        let repaired = self.replace_checkpoint().map_err(|fault| {
            let failure = self.failure(defect, Some(&fault));
            fault_of(self.repairs.record().failed_transfer.insert(failure))
        });
        self.repairs.save_or_warn();
        repaired
    }

    fn replace_checkpoint(&self) -> Result<String, Fault> {
        let (anchor, backups) = self
            .anchor
            .as_ref()
            .zip(self.cluster.hooks.backups)
            .expect("the step requires an anchor");
        log::info!(backup:% = anchor.name; "rebuilding the checkpoint from the last backup and the WAL");
        progress::report("repairing: rebuilding the checkpoint from the last backup and the WAL");
        let damaged = DamagedFiles::of(self.host, self.dirs);
        damaged.discard_if_space_is_short()?;
        let last_index = Wal::last_seen(&wal_dir(&self.dirs.wal, anchor.wal_number)).0;
        let remedy = Remedy::RestoreOrRejoin.describe(Setup::of(self.config).installation());
        let rolled = self.wait_for_backups(
            WaitReport { state: WaitState::CorruptCheckpoint, last_index },
            || match backups.roll_forward(anchor) {
                Ok(rolled) => Ok(Ok(rolled)),
                Err(BackupError::Failed(fault)) => Ok(Err(fault)),
                Err(BackupError::Unavailable(fault)) => {
                    let why =
                        format!("Its last backup may repair it without loss: {}", fault.cause());
                    Err((format!("{why}. If that backup is gone for good: {remedy}"), RETRY_DELAY))
                }
            },
        );
        let backend = rolled??.into_verified()?;
        damaged.keep_checkpoint()?;
        backend.install()?;
        self.repairs.record().replaced_at.push(self.host.clock.unix_time().as_secs());
        damaged.discard_if_space_is_short()?;
        Ok(format!(
            "rebuilt {} from the backup {} and the WAL",
            self.dirs.db.display(),
            anchor.name
        ))
    }

    /// Fills the empty store with the member's newest backup, and waits for as long as there is no
    /// such backup.
    pub fn restore(&self) -> Result<(), Fault> {
        let no_backups = || Fault::new("--restore-if-empty needs --backup-dir or --backup-url");
        let backups = self.cluster.hooks.backups.ok_or_else(no_backups)?;
        self.dirs.sync_ancestors(&*self.host.disk)?;
        self.dirs.set(Marker::Filling)?;
        progress::report("restoring the newest backup");
        self.wait_for_backups(WaitReport { state: WaitState::Empty, last_index: 0 }, || {
            let (fault, delay) = match backups.restore_newest() {
                Ok(()) => return Ok(()),
                Err(BackupError::Unavailable(fault)) => (fault, RETRY_DELAY),
                Err(BackupError::Failed(fault)) => (fault, FAILED_RESTORE_DELAY),
            };
            let remedy = "Correct that and restart it, restore a backup yourself, or start without --restore-if-empty";
            Err((format!("It cannot restore itself: {}. {remedy}", fault.cause()), delay))
        })?;
        self.dirs.clear(Marker::Filling)
    }

    /// Makes the store empty again if [`Startup::restore`] was interrupted.
    pub fn discard_unfinished_restore(&self) -> Result<(), Fault> {
        let dirs = self.dirs;
        if !dirs.has(Marker::Filling) {
            return Ok(());
        }
        // A release that ignores the marker may have run here since, or an operator may have copied
        // a store in.
        if !dirs.boot_marker().exists() && !dirs.repair_log().exists() {
            DamagedFiles::of(self.host, dirs).set_aside()?;
        }
        dirs.clear(Marker::Filling)
    }

    /// Repeats `attempt`, whose error has the reason to wait and the least delay.
    fn wait_for_backups<T>(
        &self,
        report: WaitReport,
        attempt: impl Fn() -> Result<T, (String, Duration)>,
    ) -> Result<T, Fault> {
        let clock = &self.host.clock;
        let since = clock.now();
        let throttle = LogThrottle::default();
        // A dead mount blocks the first attempt, and must not block the board's boot.
        self.publish(Some(report));
        let result = loop {
            let (why, least_delay) = match attempt() {
                Ok(done) => break Ok(done),
                Err(obstacle) => obstacle,
            };
            let status = format!("this member {report}. {why}");
            progress::report(&status);
            if throttle.should_log(&status, LOG_INTERVAL, clock.now()) {
                log::warn!("{status}");
            }
            let delay =
                (clock.now().saturating_sub(since) / 4).min(RETRY_DELAY_MAX).max(least_delay);
            if !self.cluster.io.is_some_and(|io| io.pause(delay)) {
                break Err(Fault::new(status));
            }
        };
        self.publish(None);
        result
    }
}

fn fault_of(failure: &FailedRepair) -> Fault {
    let kind = if failure.free_bytes.is_some() { FaultKind::NoSpace } else { FaultKind::Other };
    Fault::of(kind, failure.describe().unwrap_or_default())
}
