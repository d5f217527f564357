//! Passes an assessment to the server, for its status page.
//!
//! Only root can read k3s's files. `bramble-files.service` therefore writes the result to
//! `/run/bramble-k3s-1.json` whenever they change, and every five minutes. The server shows it, and
//! `sudo bramble status` refreshes it first. The names of claims go to
//! `/run/bramble-volumes-1.json`, which only the service's group can read.

use std::path::Path;

use bramble_core::server::K3sReport;
use bramble_core::status::VolumeReport;

use super::assessment::Assessment;
use crate::board::machine::folder::{self, Readers};
use crate::board::model::service::k3s;
use crate::board::model::volumes::awaited::Awaited;

/// Whether the board needs a report and has none yet, as just after a boot.
pub fn is_missing() -> bool {
    !Path::new(K3sReport::PATH).exists() && (k3s::query().is_some() || Awaited::read().is_some())
}

/// Gives the server a new report, and returns it. A failed assessment removes the previous report.
pub fn publish() -> Option<K3sReport> {
    let assessment = Assessment::take().ok().filter(Assessment::is_of_interest);
    let readers =
        assessment.as_ref().map_or(Readers::Root, |assessment| assessment.service.found.readers());
    let report = assessment.map(|assessment| assessment.report);
    let volumes = report.as_ref().and_then(|report| report.volumes.as_ref());
    folder::publish(VolumeReport::PATH, volumes, readers);
    let public = report.clone().map(|report| K3sReport {
        volumes: report.volumes.map(VolumeReport::without_names),
        ..report
    });
    folder::publish(K3sReport::PATH, public.as_ref(), Readers::Everyone);
    report
}
