//! The JSON of `/status`, which the server writes and the commands read. `docs/status.md` describes
//! it for other programs, so names, order and omissions must stay as they are.
//!
//! A command also reads the pages of older and newer releases: during an upgrade, and to refuse a
//! release that is too old. A missing field therefore has its default, an unknown field is ignored,
//! and a field never changes its type. The public page has the same fields, without the names.

mod volumes;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};

use crate::finding::Finding;
use crate::metrics::DeferredSpan;
pub use volumes::{CardLoss, UnsavedReason, UnsavedVolume, VolumeReport};

/// The status of one member. Ids of members and of the cluster are in hex.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Status {
    pub name: String,
    /// `healthy`, `degraded` or `failing`.
    pub health: String,
    /// The most severe come first. `None` if a page has no findings that this release can read,
    /// which does not show that the member is healthy.
    #[serde(deserialize_with = "none_if_unreadable")]
    pub findings: Option<Vec<Finding>>,
    pub failure_tolerance: usize,
    /// The id of the responding member.
    pub member: String,
    pub cluster: String,
    /// The leader's id, or `0` if the member knows no leader.
    pub leader: String,
    pub term: u64,
    pub members: Vec<Member>,
    pub errors: Vec<String>,
    pub warnings: Vec<String>,
    pub revision: i64,
    pub keys: u64,
    pub db_bytes: u64,
    pub db_in_use_bytes: u64,
    pub quota_bytes: u64,
    pub wal_bytes: u64,
    pub written_seconds: u64,
    pub written_bytes: u64,
    #[serde(rename = "writtenBytesAYear")]
    pub written_bytes_per_year: u64,
    pub device: Option<Device>,
    pub writes_by_prefix: Vec<PrefixWrites>,
    pub syncs: Vec<SyncBucket>,
    /// `None` if no backups are scheduled.
    pub backups: Option<Backups>,
    pub disk_free_bytes: Option<u64>,
    pub sync_pending_seconds: f64,
    pub history: History,
    /// The state of this board's k3s.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub k3s: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "none_if_unreadable")]
    pub volumes: Option<VolumeReport>,
}

/// The power cuts, corruptions and scrubs that the member has recorded. Times are in Unix seconds.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct History {
    pub power_cuts: u64,
    pub last_power_cut: Option<u64>,
    pub corruptions: u64,
    pub last_corruption: Option<u64>,
    pub last_repair: Option<String>,
    pub last_scrub: Option<u64>,
}

/// A member of the cluster, as the responding member sees it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Member {
    pub id: String,
    pub name: String,
    #[serde(rename = "clientURLs")]
    pub client_urls: Vec<String>,
    pub is_leader: bool,
    pub is_learner: bool,
    pub is_reachable: bool,
    pub last_contact_seconds: Option<u64>,
    pub lag_entries: Option<u64>,
    pub version: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waiting: Option<Waiting>,
}

/// The report of a member that waits at startup.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Waiting {
    pub state: String,
    pub last_index: u64,
}

/// All programs' writes to the WAL's device since the member started.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Device {
    pub name: String,
    pub written_seconds: u64,
    pub written_bytes: u64,
}

/// The writes under one key prefix. An empty prefix stands for all other keys.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PrefixWrites {
    pub prefix: String,
    pub writes: u64,
}

/// One bucket of the histogram of WAL sync latency. Its count is not cumulative.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SyncBucket {
    /// The bucket's upper bound, as a string because the last bound is `+Inf`.
    pub seconds: String,
    pub count: u64,
}

/// The state of scheduled backups.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Backups {
    pub interval_seconds: u64,
    pub age_seconds: u64,
    pub revision: Option<i64>,
    pub failures: u64,
    pub error: Option<String>,
    pub destination: String,
    pub shares_device: bool,
    pub unsaved_revisions: u64,
    pub unsaved_seconds: u64,
    /// If false, `unsaved_revisions` counts from the first revision, and `unsaved_seconds` from the
    /// member's start.
    pub is_unsaved_known: bool,
    pub log_interval_seconds: Option<u64>,
    pub log_error: Option<String>,
    pub log_deferred: Option<DeferredSpan>,
    pub is_encrypted: bool,
    /// The public keys of the encryption. The list is empty on the public page.
    pub recipients: Vec<String>,
}

impl Status {
    /// Reads a page of any release. `None` if `json` is something else.
    pub fn parse(json: &[u8]) -> Option<Status> {
        serde_json::from_slice(json).ok()
    }
}

/// Reads a field that contains an enum. A variant of a later release, such as a new
/// [`UnsavedReason`], then costs that field and not the whole page.
fn none_if_unreadable<'de, D: Deserializer<'de>, T: DeserializeOwned>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    Ok(serde_json::from_value(serde_json::Value::deserialize(deserializer)?).ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::finding::{FindingId, Severity};

    const RELEASED: &str = include_str!("../../../tests/compat/fixtures/status-0.10.json");

    #[test]
    fn page_of_release_0_10_is_read_and_written() {
        let status = Status::parse(RELEASED.as_bytes()).unwrap();
        assert_eq!(crate::json::to_string(&status), RELEASED.trim_end());
        assert_eq!(status.findings.unwrap()[0].id, FindingId::MemberWaiting);
    }

    #[test]
    fn page_of_a_later_release_keeps_its_findings_and_known_fields() {
        let page = RELEASED
            .replace(
                r#""id":"member-waiting","severity":"warning""#,
                r#""id":"new-id","severity":"critical""#,
            )
            .replace(r#""reason":"other-path""#, r#""reason":"new-reason""#)
            .replace(r#""term":"#, r#""newField":[1],"term":"#);
        let status = Status::parse(page.as_bytes()).unwrap();
        let finding = &status.findings.unwrap()[0];
        assert_eq!(finding.id, FindingId::Unknown("new-id".into()));
        assert_eq!(finding.severity, Severity::Critical);
        assert_eq!(status.volumes, None);
        assert_eq!(status.members.len(), 3);
        assert!(status.backups.unwrap().is_encrypted);
    }

    #[test]
    fn unknown_severity_costs_only_the_findings() {
        let page = RELEASED.replace(r#""severity":"warning""#, r#""severity":"fatal""#);
        let status = Status::parse(page.as_bytes()).unwrap();
        assert_eq!(status.findings, None);
        assert_eq!(status.members.len(), 3);
    }
}
