//! The nightly backup of the local volumes, which restic takes: where it goes, whether it works,
//! and how its files return.
//!
//! `bramble-volumes.service` records the result of each run, and a drop-in does the same for the
//! units of release 0.7.0's guide.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bramble_core::backup::Destination;
use bramble_core::escape::{shell_argument, shell_word, single_quoted};
use bramble_core::finding::Finding;
use bramble_core::host::{modified_time, system_time};
use bramble_core::time_text::span;

use super::k3s::config::Settings;
use super::k3s::record::K3sRecord;
use super::k3s::{state, storage};
use crate::board::machine::folder;
use crate::board::machine::mounts::Mounts;
use crate::board::machine::paths::VOLUMES_STATE;
use crate::board::model::service::{Service, Unit};
use crate::terminal::{CommandError, Result, failure};

/// These two are in k3s's directory, so that the backups carry them to a new card.
pub const PASSWORD: &str = "/etc/rancher/k3s/restic-password";
pub const SETTINGS: &str = "/etc/rancher/k3s/restic.env";
/// restic's variable for the repository.
pub const REPOSITORY: &str = "RESTIC_REPOSITORY";

const UNIT: &str = "bramble-volumes";
/// The units that the guide of release 0.7.0 had the owner write. They do not run while there is no
/// volume.
const GUIDES_UNIT: &str = "volume-backup";
const MAX_AGE: Duration = Duration::from_secs(2 * 24 * 3600);

/// The directory `volumes` on the disk or share that has the service's backups, and whether other
/// boards can reach it.
pub fn default_repository(service: &Service) -> Result<(PathBuf, bool)> {
    let Some(Destination::Directory(dir)) = service.config.backups.as_ref().map(Destination::of)
    else {
        return Err(no_disk());
    };
    let mounts = Mounts::current()?;
    match mounts.disk_holding(&dir) {
        _ if service.has_default_backups() => Err(no_disk()),
        Some(mount) if dir.exists() => Ok((mount.point.join("volumes"), mount.is_remote())),
        _ => Err(failure(format!("{} is on no mounted disk", dir.display()))
            .hint("mount it, and run `sudo bramble backup`")),
    }
}

fn no_disk() -> CommandError {
    failure("the volumes' backup needs a repository, and Bramble's backups go to no disk")
        .remedy(format!("Run `sudo bramble backup /mnt/usb`, or set {REPOSITORY} in {SETTINGS}"))
}

/// Whether `dir` exists, and has an entry.
pub fn has_entries(dir: &Path) -> bool {
    fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some())
}

/// The finding if a timer is on, and its last run has failed or is too old.
pub fn check(settings: &Settings) -> Option<Finding> {
    let unit = [UNIT, GUIDES_UNIT].into_iter().find(|unit| timer_link(unit).is_symlink())?;
    let record = Path::new(VOLUMES_STATE).join("result");
    let recorded = folder::read(&record).unwrap_or_default();
    let current =
        Unit::query_other(unit).map(|unit| unit.property("Result").to_owned()).unwrap_or_default();
    let enabled = timer_link(unit).symlink_metadata().and_then(|link| link.modified()).ok();
    let since = modified_time(&record)
        .or_else(|_| modified_time(Path::new(VOLUMES_STATE)))
        .ok()
        .max(enabled)?;
    let age = system_time().duration_since(since).unwrap_or_default();
    let is_skipped = unit == GUIDES_UNIT && !has_entries(&storage::volumes_dir(settings));
    let problem =
        if [recorded.trim(), &current].iter().any(|result| !["", "success"].contains(result)) {
            "The last backup of the volumes has failed".to_owned()
        } else if age > MAX_AGE && !is_skipped {
            format!("The volumes have had no backup for {}", span(age))
        } else {
            return None;
        };
    let message = format!(
        "{problem}: correct the cause that `sudo journalctl -u {unit} -n 20` shows, and take one."
    );
    Some(state::finding("volume-backup", message, &format!("sudo systemctl start {unit}")))
}

/// The step that brings the files back to a new card and resumes their backups, if the board of
/// `record` has had those.
pub fn restore_step(record: &K3sRecord) -> Option<String> {
    let host = record.host_name.as_ref()?;
    if !Path::new(PASSWORD).exists()
        || [UNIT, GUIDES_UNIT].iter().any(|unit| timer_link(unit).is_symlink())
    {
        return None;
    }
    let mut restic = format!("restic -p {PASSWORD} restore latest --target /");
    let of_host = format!(" --host {}", shell_argument(host));
    let settings = folder::read(SETTINGS).unwrap_or_default();
    let resume = format!("sudo systemctl enable --now {UNIT}.timer");
    if settings.lines().any(|line| line.trim_start().starts_with(&format!("{REPOSITORY}="))) {
        restic = format!("sh -ac {}", single_quoted(&format!(". {SETTINGS}; {restic}{of_host}")));
    } else {
        let (repository, is_shared) = default_repository(&Service::inspect().ok()?).ok()?;
        if !has_entries(&repository.join("snapshots")) {
            return has_entries(&repository).then(|| {
                format!("The volumes' nightly backup. Run: sudo apt install restic && {resume}")
            });
        }
        restic +=
            &format!(" -r {}{}", shell_word(&repository), if is_shared { &of_host } else { "" });
    }
    // Beside k3s, the line would overwrite the files of running pods.
    let line = format!(
        "test ! -e /etc/systemd/system/k3s.service && sudo apt install restic && sudo {restic} && {resume}"
    );
    let survivors = if record.mounts.is_empty() {
        ""
    } else {
        " If they have survived on a disk, only install restic and enable the timer."
    };
    Some(format!("The files of its volumes.{survivors} Run: {line}"))
}

fn timer_link(unit: &str) -> PathBuf {
    format!("/etc/systemd/system/timers.target.wants/{unit}.timer").into()
}
