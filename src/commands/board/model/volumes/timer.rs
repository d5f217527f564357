//! Turns the nightly backup of the volumes on, and tells whether it works.
//!
//! `bramble-volumes.service` writes systemd's result to `/var/lib/bramble-volumes/result`, which
//! outlasts a reboot. Without a run, the age of `volume-backup` counts from the timer's link.

use std::fs;
use std::path::Path;
use std::time::Duration;

use bramble_core::finding::{Finding, FindingId};
use bramble_core::host::{modified_time, system_time};
use bramble_core::status::{UnsavedReason, VolumeReport};
use bramble_core::time_text::span;

use super::repository::Repository;
use super::saved::{self, has_run_failed, is_failure, result_path};
use super::{PASSWORD, RESTORE};
use crate::board::machine::folder;
use crate::board::machine::mounts::Mounts;
use crate::board::machine::paths::{VOLUMES_CHOSEN, VOLUMES_STATE, VOLUMES_TIMER};
use crate::board::model::k3s::{carried_files, state};
use crate::board::model::service::{Service, Unit, enable_timer, start_job};
use crate::board::model::volumes::program as restic_program;
use crate::terminal::Result;

const UNIT: &str = "bramble-volumes";
/// Every plan that turns the job on has this sentence.
pub const FREEZE_NOTICE: &str = "A Pod that keeps writing to its volume is paused for up to 15 s, so that its copy is consistent.";
const MAX_AGE: Duration = Duration::from_secs(2 * 24 * 3600);

/// The state of the timer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice {
    On,
    /// The owner has masked it, or has disabled it after it was on. No command changes that.
    Declined,
    Open,
}

impl Choice {
    pub fn read() -> Choice {
        let mask = format!("/etc/systemd/system/{UNIT}.timer");
        // systemd creates this file when it first starts the timer.
        let stamp = format!("/var/lib/systemd/timers/stamp-{UNIT}.timer");
        if fs::read_link(mask).is_ok_and(|target| target == Path::new("/dev/null")) {
            Choice::Declined
        } else if Path::new(VOLUMES_TIMER).is_symlink() {
            Choice::On
        } else if [VOLUMES_CHOSEN, &stamp].iter().any(|path| Path::new(path).exists()) {
            Choice::Declined
        } else {
            Choice::Open
        }
    }
}

/// Enables the timer if the choice is open.
pub fn turn_on() -> Result<()> {
    if Choice::read() == Choice::Open {
        enable_timer(UNIT)?;
        record_choice()?;
    }
    Ok(())
}

/// Makes the timer's present state count as the owner's choice.
pub fn record_choice() -> Result<()> {
    folder::write(VOLUMES_CHOSEN, "")
}

/// Starts a run, without waiting for it.
pub fn start_run() -> Result<()> {
    start_job(UNIT)
}

/// Repeats a run that an earlier boot has left unfinished.
pub fn resume_run() -> Result<()> {
    if Choice::read() == Choice::On && saved::take_over_run()? { start_run() } else { Ok(()) }
}

/// The warning if volumes lack a current copy, although the owner has chosen a place for backups.
pub fn check(report: Option<&VolumeReport>, service: &Service, has_k3s: bool) -> Option<Finding> {
    let has = |reason| report.iter().flat_map(|all| &all.unsaved).any(|one| one.reason == reason);
    let finding =
        |message, command| Some(state::finding(FindingId::VolumeBackup, message, command));
    let start = format!("sudo systemctl start {UNIT}");
    let repository = Repository::unverified(service);
    match Choice::read() {
        Choice::Open if has(UnsavedReason::TimerOff) && service.has_other_destination() => {
            let cause = repository
                .and_then(|_| restic_program::version())
                .err()
                .map(|error| format!(" Also, {error}."));
            let message = format!(
                "The volumes have no backup.{} If you save them in another way, run `sudo systemctl mask {UNIT}.timer` instead.",
                cause.unwrap_or_default()
            );
            return finding(
                message,
                &format!("sudo systemctl enable --now {UNIT}.timer {UNIT}.service"),
            );
        }
        Choice::Open | Choice::Declined => return None,
        Choice::On => {}
    }
    if has_k3s
        && !Path::new(PASSWORD).exists()
        && carried_files(service).find(Path::new(PASSWORD)).is_some()
    {
        let message = format!(
            "{PASSWORD} is gone, as after k3s's uninstaller: put it back, with any missing volumes."
        );
        return finding(message, RESTORE);
    }
    // The store's backups then fail too, and their finding has the cause.
    let lacks_disk =
        |dir| Mounts::current().is_ok_and(|all| all.disk_holding(Path::new(dir)).is_none());
    let message = if repository.is_err()
        && service.variable("ETCD_BACKUP_DIR").is_some_and(lacks_disk)
    {
        return None;
    } else if has(UnsavedReason::Damaged) && repository.is_ok_and(|own| own.dir().is_none()) {
        "The volumes' remote repository is damaged, and Bramble repairs only a local one: run `restic check --read-data` on it, then the \
         `restic repair` commands that it names, and take a backup.".to_owned()
    } else if has(UnsavedReason::Damaged) {
        "The volumes' repository is damaged: check its disk, and take a backup, which saves the files again.".to_owned()
    } else if let Some(problem) = last_run_problem() {
        format!(
            "{problem}: correct the cause that `sudo journalctl -u {UNIT} -n 20` shows, and take one."
        )
    } else if has(UnsavedReason::NoRepository) {
        "The repository with the volumes' copies is missing or replaced: take a backup, unless one is running.".to_owned()
    } else if has(UnsavedReason::NotCarried) && service.has_other_destination() {
        "No backup is known to carry the present address and password of the volumes' repository: take a backup of the volumes, which checks that.".to_owned()
    } else {
        return None;
    };
    finding(message, &start)
}

fn last_run_problem() -> Option<String> {
    let enabled =
        Path::new(VOLUMES_TIMER).symlink_metadata().and_then(|link| link.modified()).ok()?;
    let last_run =
        modified_time(&result_path()).or_else(|_| modified_time(Path::new(VOLUMES_STATE)));
    let since = last_run.map_or(enabled, |time| time.max(enabled));
    let age = system_time().duration_since(since).unwrap_or_default();
    if has_run_failed()
        || Unit::query_other(UNIT).is_some_and(|unit| is_failure(unit.property("Result")))
    {
        Some("The last backup of the volumes has failed".to_owned())
    } else {
        (age > MAX_AGE).then(|| format!("The volumes have had no backup for {}", span(age)))
    }
}
