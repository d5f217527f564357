//! Tells whether the nightly backup of the volumes is on, and whether it works.
//!
//! `bramble-volumes.service` writes systemd's result to `/var/lib/bramble-volumes/result`, which
//! outlasts a reboot. Without a run, the age of `volume-backup` counts from the timer's link.

use std::path::Path;
use std::time::Duration;

use bramble_core::finding::Finding;
use bramble_core::host::{modified_time, system_time};
use bramble_core::time_text::span;

use crate::board::machine::folder;
use crate::board::machine::paths::{VOLUMES_STATE, VOLUMES_TIMER};
use crate::board::model::k3s::state;
use crate::board::model::service::Unit;

pub const UNIT: &str = "bramble-volumes";
const MAX_AGE: Duration = Duration::from_secs(2 * 24 * 3600);

/// Whether the timer is on.
pub fn is_enabled() -> bool {
    Path::new(VOLUMES_TIMER).is_symlink()
}

/// The finding if the timer is on, and its last run has failed or is too old.
pub fn check() -> Option<Finding> {
    let enabled =
        Path::new(VOLUMES_TIMER).symlink_metadata().and_then(|link| link.modified()).ok()?;
    let record = Path::new(VOLUMES_STATE).join("result");
    let recorded = folder::read(&record).unwrap_or_default();
    let current =
        Unit::query_other(UNIT).map(|unit| unit.property("Result").to_owned()).unwrap_or_default();
    let last_run = modified_time(&record).or_else(|_| modified_time(Path::new(VOLUMES_STATE)));
    let since = last_run.map_or(enabled, |time| time.max(enabled));
    let age = system_time().duration_since(since).unwrap_or_default();
    let problem =
        if [recorded.trim(), &current].iter().any(|result| !["", "success"].contains(result)) {
            "The last backup of the volumes has failed".to_owned()
        } else if age > MAX_AGE {
            format!("The volumes have had no backup for {}", span(age))
        } else {
            return None;
        };
    let message = format!(
        "{problem}: correct the cause that `sudo journalctl -u {UNIT} -n 20` shows, and take one."
    );
    Some(state::finding("volume-backup", message, &format!("sudo systemctl start {UNIT}")))
}
