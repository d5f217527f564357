//! The health checks. Their findings feed the status in all its formats, and the metrics.
//!
//! A check is a pure function of [`Health`]. It prints a command only if that exists in this
//! installation and is safe in this state. A new finding needs a row in the table of
//! [`FindingId`], and one in `docs/status.md`.

mod boards;
mod cluster;
mod disk;
mod protection;
mod restore;
mod revision;
mod secrets;
mod space;
#[cfg(test)]
mod tests;

use std::path::Path;

use crate::escape;
use crate::finding::{Finding, FindingId, Severity};
use crate::server::Health;
use crate::time_text::span;

/// Introduces a command that needs the CA's directory, which is on no board.
const AT_THE_FOLDERS: &str = "run this where you keep the directory bramble-cluster";

/// All checks. Findings of equal severity keep this order.
const CHECKS: &[fn(&Health) -> Vec<Finding>] = &[
    disk::pending_sync,
    boards::address,
    cluster::leader,
    cluster::quorum,
    protection::corruption,
    protection::corrupt_alarms,
    space::no_space_alarm,
    boards::unfinished_commands,
    boards::k3s,
    boards::local_clients,
    cluster::members,
    boards::revocations,
    boards::roster,
    space::disk,
    space::quota,
    space::memory,
    space::connections,
    space::filling,
    cluster::absence,
    revision::size,
    disk::volatile_store,
    disk::slow_syncs,
    cluster::slow_member,
    disk::power_cut,
    protection::scrub,
    protection::certificates,
    protection::backups,
    restore::token,
    restore::volumes,
    restore::ca,
    restore::off_board,
    secrets::mixed_encryption,
    secrets::plain_destination,
    secrets::mixed_recipients,
    secrets::open_store,
    cluster::versions,
    cluster::clocks,
    cluster::size,
];

/// The overall result. The numbers are those of `bramble_health_status`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Healthy = 0,
    Degraded = 1,
    Failing = 2,
}

/// Runs all checks. The most severe findings come first.
pub fn check(health: &Health) -> Vec<Finding> {
    let mut findings: Vec<Finding> = CHECKS.iter().flat_map(|check| check(health)).collect();
    findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
    findings
}

impl Verdict {
    pub fn of(findings: &[Finding]) -> Verdict {
        match findings.iter().map(|finding| finding.severity).max() {
            None | Some(Severity::Note) => Verdict::Healthy,
            Some(Severity::Warning) => Verdict::Degraded,
            Some(Severity::Critical) => Verdict::Failing,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Verdict::Healthy => "healthy",
            Verdict::Degraded => "degraded",
            Verdict::Failing => "failing",
        }
    }
}

/// A client command. With a closed store, a cluster or kubeadm, only root can
/// read the client certificate.
fn client_command(health: &Health, arguments: &str) -> String {
    let needs_root =
        health.setup.is_managed || health.setup.has_loopback_tls || health.setup.is_kubeadm;
    format!("{}bramble {arguments}", if needs_root { "sudo " } else { "" })
}

/// `bramble backup`, which needs the packaged service. Any `arguments` start with a space.
fn backup_command(health: &Health, arguments: &str) -> Option<String> {
    health.setup.is_service.then(|| format!("sudo bramble backup{arguments}"))
}

/// The command that shows the member's warnings, if it is known where they go.
fn log_command(health: &Health) -> Option<String> {
    health.setup.is_service.then(|| "sudo journalctl -u bramble -p warning".to_owned())
}

/// The absolute form of `path` as one shell word. `None` if it has a character that cannot be shown
/// as it is.
fn shell_word(path: &Path) -> Option<String> {
    let path = std::path::absolute(path).ok()?;
    let text = path.to_str().filter(|text| !text.chars().any(escape::is_unsafe))?;
    Some(escape::shell_argument(text))
}
