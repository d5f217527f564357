//! The state of this board's k3s. Only root can read k3s's files, so `board::report` assesses them,
//! and the server shows the result.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::finding::{Finding, FindingId};
use crate::status::VolumeReport;

/// The assessment of this board's k3s. It holds no secret, and a reboot removes its file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct K3sReport {
    /// A stable name for programs, such as `switched`.
    pub state: String,
    /// The state in a few words.
    pub summary: String,
    /// The JSON has no severities, so each finding must have the default severity of its id.
    #[serde(serialize_with = "write_findings", deserialize_with = "read_findings")]
    pub findings: Vec<Finding>,
    /// The warning if k3s would drop the elections' timings of a cluster, for that cluster's plan.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub discarded_timings: Option<String>,
    /// `None` if the cluster has no volumes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volumes: Option<VolumeReport>,
}

impl K3sReport {
    /// The file, whose name has the version of the format. Every user can read it, so its volumes
    /// have no names.
    pub const PATH: &str = "/run/bramble-k3s-1.json";

    /// The last assessment since the boot, unless the board has no k3s. Its volumes have their
    /// names if this process may read those.
    pub(crate) fn read() -> Option<K3sReport> {
        let mut report: K3sReport =
            serde_json::from_slice(&std::fs::read(K3sReport::PATH).ok()?).ok()?;
        report.volumes = report.volumes.map(|counts| VolumeReport::read().unwrap_or(counts));
        Some(report)
    }

    /// The first finding that is more than an advice.
    pub fn problem(&self) -> Option<&Finding> {
        self.findings.iter().find(|finding| finding.is_problem())
    }
}

fn write_findings<S: Serializer>(findings: &[Finding], serializer: S) -> Result<S::Ok, S::Error> {
    #[derive(Serialize)]
    struct Fields<'a> {
        id: &'a FindingId,
        message: &'a str,
        command: &'a Option<String>,
    }
    serializer.collect_seq(findings.iter().map(|Finding { id, message, command, .. }| Fields {
        id,
        message,
        command,
    }))
}

fn read_findings<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Finding>, D::Error> {
    let findings = Vec::<Finding>::deserialize(deserializer)?;
    Ok(findings
        .into_iter()
        .map(|finding| Finding { severity: finding.id.default_severity(), ..finding })
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_1_is_read_and_written() {
        let text = concat!(
            r#"{"state":"switched","summary":"s","findings":[{"id":"k3s-advice","message":"a","command":null},"#,
            r#"{"id":"k3s-token","message":"b","command":"c"}]}"#
        );
        let report: K3sReport = serde_json::from_str(text).unwrap();
        assert_eq!(report.problem().unwrap().id, FindingId::K3sToken);
        assert_eq!(serde_json::to_string(&report).unwrap(), text);
    }

    #[test]
    fn finding_of_another_release_is_a_problem_and_keeps_its_id() {
        let text = r#"{"state":"s","summary":"s","findings":[{"id":"k3s-later","message":"m","command":null}]}"#;
        let report: K3sReport = serde_json::from_str(text).unwrap();
        assert_eq!(report.problem().unwrap().id, FindingId::Unknown("k3s-later".into()));
        assert_eq!(serde_json::to_string(&report).unwrap(), text);
    }
}
