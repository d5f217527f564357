//! The state of this board's k3s. Only root can read k3s's files, so `board::k3s` assesses them, and the server shows the result.

use serde::{Deserialize, Serialize};

/// The assessment. It holds no secret, and a reboot removes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct K3sReport {
    /// A stable name for programs, such as `switched`.
    pub state: String,
    /// The same in a few words.
    pub summary: String,
    pub findings: Vec<K3sFinding>,
}

/// A problem or an advice.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct K3sFinding {
    pub id: K3sTopic,
    pub message: String,
    pub command: Option<String>,
}

/// The subject of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum K3sTopic {
    #[serde(rename = "switch-unfinished")]
    Unfinished,
    #[serde(rename = "k3s-datastore")]
    Datastore,
    #[serde(rename = "k3s-token")]
    Token,
    #[serde(rename = "k3s-elections")]
    Elections,
    #[serde(rename = "k3s-failing")]
    Failing,
    /// The only one that leaves the member healthy.
    #[serde(rename = "k3s-advice")]
    Advice,
}

impl K3sReport {
    /// The file, whose name has the version of the format.
    pub const PATH: &str = "/run/bramble-k3s-1.json";

    /// The last assessment since the boot, unless the board has no k3s.
    pub fn read() -> Option<K3sReport> {
        serde_json::from_slice(&std::fs::read(K3sReport::PATH).ok()?).ok()
    }

    /// The first finding that is more than an advice.
    pub fn problem(&self) -> Option<&K3sFinding> {
        self.findings.iter().find(|finding| finding.id != K3sTopic::Advice)
    }
}

impl K3sTopic {
    /// The id of the finding on the status page.
    pub fn name(self) -> &'static str {
        match self {
            K3sTopic::Unfinished => "switch-unfinished",
            K3sTopic::Datastore => "k3s-datastore",
            K3sTopic::Token => "k3s-token",
            K3sTopic::Elections => "k3s-elections",
            K3sTopic::Failing => "k3s-failing",
            K3sTopic::Advice => "k3s-advice",
        }
    }
}
