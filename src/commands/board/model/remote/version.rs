//! Refuses boards whose release cannot share a cluster with this one, or take its requests.

use bramble_core::status::Status;

use super::probe;
use crate::client::Client;
use crate::terminal::{CommandError, Result, failure};

/// The release of this program.
pub const OWN_RELEASE: &str = env!("CARGO_PKG_VERSION");
/// The major and minor version of the oldest release from which a cluster upgrades one member at a
/// time.
const OLDEST: (u32, u32) = (0, 10);

/// The leading numbers of a `version`, such as `0.8.0`.
fn numbers(version: &str) -> Vec<u32> {
    version.split(['.', '-']).map_while(|number| number.parse().ok()).collect()
}

/// Whether `version` precedes [`OLDEST`]. Text that is no version does not.
fn is_too_old(version: &str) -> bool {
    matches!(numbers(version)[..], [major, minor, ..] if (major, minor) < OLDEST)
}

/// The release in `line`, if that is the first line of `bramble --version`.
pub fn in_version_line(line: &str) -> Option<&str> {
    line.strip_prefix("bramble ").filter(|rest| numbers(rest).len() >= 3)
}

/// The error for the board `name`, whose `release` is not this program's.
pub fn mismatch(name: &str, release: &str) -> CommandError {
    if is_too_old(release) {
        return refusal(name);
    }
    let remedy = if numbers(release) > numbers(OWN_RELEASE) {
        format!("Upgrade this machine to {release}, and run this again")
    } else {
        format!("Upgrade the boards to {OWN_RELEASE}, one at a time, and run this again")
    };
    failure(format!("{name} has Bramble {release}, and this machine has {OWN_RELEASE}"))
        .remedy(remedy)
}

/// The error for the board `name`, whose release is too old.
fn refusal(name: &str) -> CommandError {
    let (major, minor) = OLDEST;
    failure(format!("{name} runs a release of Bramble before {major}.{minor}.0"))
        .remedy("Stop all members, upgrade them together, and run this again")
}

/// Fails if the status page of the member behind `client` shows a release that is too old.
pub fn check_member(client: &mut Client) -> Result<()> {
    probe::status_page(client).map_or(Ok(()), |page| check_page(&page))
}

/// Only the responding member counts, because a dead one must not prevent its own replacement.
fn check_page(page: &Status) -> Result<()> {
    match page.members.iter().find(|member| member.id == page.member) {
        Some(own) if own.version.as_deref().is_none_or(is_too_old) => Err(refusal(&page.name)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_responding_members_release_counts() {
        for (version, is_accepted) in [
            (None, false),
            (Some("0.8.0"), false),
            (Some("0.9.0"), false),
            (Some("0.10.0"), true),
            (Some("1.0.0-rc1"), true),
        ] {
            let members = json!([{"id": "a", "version": "0.8.0"}, {"id": "b", "version": version}]);
            let page = json!({"name": "pi2", "member": "b", "members": members});
            let page = serde_json::from_value(page).unwrap();
            assert_eq!(check_page(&page).is_ok(), is_accepted, "{version:?}");
        }
    }
}
