//! Tells whether the nightly backup of the volumes is on, and whether it works.
//!
//! `bramble-volumes.service` records the result of each run, and a drop-in does the same for the
//! units of release 0.7.0's guide.
//!
//! The units write systemd's result to `/var/lib/bramble-volumes/result`, which outlasts a reboot.
//! Without a run, the age of `volume-backup` counts from the timer's link.

use std::path::Path;
use std::time::Duration;

use bramble_core::finding::Finding;
use bramble_core::host::{modified_time, system_time};
use bramble_core::time_text::span;

use super::Volumes;
use crate::board::machine::folder;
use crate::board::machine::paths::VOLUMES_STATE;
use crate::board::model::k3s::state;
use crate::board::model::service::Unit;

pub const UNIT: &str = "bramble-volumes";
/// The units that the guide of release 0.7.0 had the owner write. They do not run while there is no
/// volume.
const GUIDES_UNIT: &str = "volume-backup";
const MAX_AGE: Duration = Duration::from_secs(2 * 24 * 3600);

/// The name of the unit whose timer is on.
pub fn enabled() -> Option<&'static str> {
    [UNIT, GUIDES_UNIT].into_iter().find(|unit| Path::new(&link(unit)).is_symlink())
}

/// The finding if a timer is on, and its last run has failed or is too old.
pub fn check(volumes: &Volumes) -> Option<Finding> {
    let unit = enabled()?;
    let record = Path::new(VOLUMES_STATE).join("result");
    let recorded = folder::read(&record).unwrap_or_default();
    let current =
        Unit::query_other(unit).map(|unit| unit.property("Result").to_owned()).unwrap_or_default();
    let enabled = Path::new(&link(unit)).symlink_metadata().and_then(|link| link.modified()).ok();
    let since = modified_time(&record)
        .or_else(|_| modified_time(Path::new(VOLUMES_STATE)))
        .ok()
        .max(enabled)?;
    let age = system_time().duration_since(since).unwrap_or_default();
    let is_skipped = || unit == GUIDES_UNIT && volumes.list().is_ok_and(|names| names.is_empty());
    let problem =
        if [recorded.trim(), &current].iter().any(|result| !["", "success"].contains(result)) {
            "The last backup of the volumes has failed".to_owned()
        } else if age > MAX_AGE && !is_skipped() {
            format!("The volumes have had no backup for {}", span(age))
        } else {
            return None;
        };
    let message = format!(
        "{problem}: correct the cause that `sudo journalctl -u {unit} -n 20` shows, and take one."
    );
    Some(state::finding("volume-backup", message, &format!("sudo systemctl start {unit}")))
}

fn link(unit: &str) -> String {
    format!("/etc/systemd/system/timers.target.wants/{unit}.timer")
}
