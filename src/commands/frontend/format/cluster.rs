//! Output of member, endpoint and alarm responses.

use bramble_core::go::{format_bytes, quote};
use bramble_core::pb::etcdserverpb::{
    AlarmResponse, AlarmType, HashKvResponse, Member, MemberListResponse, MoveLeaderResponse,
    ResponseHeader, StatusResponse,
};
use prost::Message;
use serde::Serialize;

use super::{Printable, encoded, header_lines, id, json};
use crate::frontend::output::{Output, Table};

impl Printable for MemberListResponse {
    fn fields(&self, out: &mut Output) -> bool {
        header_lines(&self.header, out);
        for member in &self.members {
            out.field("ID", id(member.id, out.hex));
            out.field("Name", quote(&member.name));
            for url in &member.peer_ur_ls {
                out.field("PeerURL", quote(url));
            }
            for url in &member.client_ur_ls {
                out.field("ClientURL", quote(url));
            }
            out.field("IsLearner", member.is_learner);
            out.line("");
        }
        true
    }

    fn json(&self, out: &mut Output) {
        out.json(&json::members(&self.header, None, &self.members, out.hex));
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        encoded(self)
    }

    fn table(&self) -> Option<Table> {
        let row = |member: &Member| {
            vec![
                format!("{:x}", member.id),
                if member.name.is_empty() { "unstarted" } else { "started" }.to_owned(),
                member.name.clone(),
                member.peer_ur_ls.join(","),
                member.client_ur_ls.join(","),
                member.is_learner.to_string(),
            ]
        };
        let columns = vec!["ID", "Status", "Name", "Peer Addrs", "Client Addrs", "Is Learner"];
        Some(Table { columns, rows: self.members.iter().map(row).collect() })
    }
}

/// The result of adding, removing, updating or promoting a member.
pub struct MembershipChange {
    /// The action as it appears in the `simple` format, such as `removed from`.
    pub action: &'static str,
    /// The id of the affected member.
    pub id: u64,
    /// The response header.
    pub header: Option<ResponseHeader>,
    /// The new member, for `member add`.
    pub added: Option<Member>,
    /// The membership after the change.
    pub members: Vec<Member>,
    /// The encoded response, for the `protobuf` format.
    pub message: Vec<u8>,
}

impl MembershipChange {
    /// The result of removing, updating or promoting the member `id`.
    pub fn new(
        action: &'static str,
        id: u64,
        header: Option<ResponseHeader>,
        members: Vec<Member>,
    ) -> MembershipChange {
        // The three responses have the same encoding as that of `member list`.
        let message = MemberListResponse { header, members: members.clone() }.encode_to_vec();
        MembershipChange { action, id, header, added: None, members, message }
    }
}

impl Printable for MembershipChange {
    fn simple(&self, out: &mut Output) {
        let cluster = self.header.unwrap_or_default().cluster_id;
        out.line(format_args!("Member {:>16x} {} cluster {cluster:>16x}", self.id, self.action));
    }

    fn json(&self, out: &mut Output) {
        out.json(&json::members(&self.header, self.added.as_ref(), &self.members, out.hex));
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.message.clone())
    }
}

impl Printable for AlarmResponse {
    fn simple(&self, out: &mut Output) {
        for alarm in &self.alarms {
            out.line(format_args!("memberID:{} alarm:{}", alarm.member_id, kind(alarm.alarm)));
        }
    }

    fn fields(&self, out: &mut Output) -> bool {
        header_lines(&self.header, out);
        for alarm in &self.alarms {
            out.field("MemberID", id(alarm.member_id, out.hex));
            out.field("AlarmType", kind(alarm.alarm));
            out.line("");
        }
        true
    }

    fn json(&self, out: &mut Output) {
        out.json(&json::alarms(self));
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        encoded(self)
    }
}

/// The name of an alarm type, or its number if it is unknown.
fn kind(alarm: i32) -> String {
    AlarmType::try_from(alarm)
        .map_or_else(|_| alarm.to_string(), |kind| kind.as_str_name().to_owned())
}

/// The result of one endpoint's health check.
#[derive(Serialize)]
pub struct Health {
    /// The endpoint as the user wrote it.
    pub endpoint: String,
    /// Whether the endpoint served a read and has no active alarm.
    #[serde(rename = "health")]
    pub is_healthy: bool,
    /// The latency of the read, formatted like a Go duration.
    pub took: String,
    /// The reason for the failure; empty if the endpoint is healthy.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub error: String,
}

/// The output of `endpoint health`.
pub struct HealthReport(pub Vec<Health>);

impl Printable for HealthReport {
    fn simple(&self, out: &mut Output) {
        for Health { endpoint, took, error, .. } in &self.0 {
            match error.is_empty() {
                true => out.line(format_args!(
                    "{endpoint} is healthy: successfully committed proposal: took = {took}"
                )),
                false => {
                    eprintln_lossy!("{endpoint} is unhealthy: failed to commit proposal: {error}")
                }
            }
        }
    }

    fn fields(&self, out: &mut Output) -> bool {
        for health in &self.0 {
            out.field("Endpoint", quote(&health.endpoint));
            out.field("Health", health.is_healthy);
            out.field("Took", &health.took);
            out.field("Error", &health.error);
            out.line("");
        }
        true
    }

    fn json(&self, out: &mut Output) {
        out.json(&json::list(&self.0));
    }

    fn table(&self) -> Option<Table> {
        let row = |health: &Health| {
            vec![
                health.endpoint.clone(),
                health.is_healthy.to_string(),
                health.took.clone(),
                health.error.clone(),
            ]
        };
        Some(Table {
            columns: vec!["endpoint", "health", "took", "error"],
            rows: self.0.iter().map(row).collect(),
        })
    }
}

/// The output of `endpoint status`: each endpoint with its response.
pub struct StatusReport(pub Vec<(String, StatusResponse)>);

/// Formats a size as unsigned, like etcdctl, which prints a disabled quota (-1) as 18 EB.
fn size(bytes: i64) -> String {
    format_bytes(bytes.cast_unsigned())
}

impl Printable for StatusReport {
    fn fields(&self, out: &mut Output) -> bool {
        for (endpoint, status) in &self.0 {
            let downgrade = status.downgrade_info.clone().unwrap_or_default();
            header_lines(&status.header, out);
            out.field("Version", quote(&status.version));
            out.field("StorageVersion", quote(&status.storage_version));
            out.field("DBSize", status.db_size);
            out.field("DBSizeInUse", status.db_size_in_use);
            out.field("DBSizeQuota", status.db_size_quota);
            out.field("Leader", status.leader);
            out.field("IsLearner", status.is_learner);
            out.field("RaftIndex", status.raft_index);
            out.field("RaftAppliedIndex", status.raft_applied_index);
            out.field("Errors", format_args!("[{}]", status.errors.join(" ")));
            out.field("Endpoint", quote(endpoint));
            out.field("DowngradeTargetVersion", quote(&downgrade.target_version));
            out.field("DowngradeEnabled", downgrade.enabled);
            out.line("");
        }
        true
    }

    fn json(&self, out: &mut Output) {
        out.json(&json::statuses(&self.0));
    }

    fn table(&self) -> Option<Table> {
        let row = |(endpoint, status): &(String, StatusResponse)| {
            let member = status.header.unwrap_or_default().member_id;
            let downgrade = status.downgrade_info.clone().unwrap_or_default();
            let in_use = status
                .db_size_in_use
                .saturating_mul(100)
                .checked_div(status.db_size)
                .unwrap_or(100);
            vec![
                endpoint.clone(),
                format!("{member:x}"),
                status.version.clone(),
                status.storage_version.clone(),
                size(status.db_size),
                size(status.db_size_in_use),
                format!("{}%", 100 - in_use),
                size(status.db_size_quota),
                (status.leader == member).to_string(),
                status.is_learner.to_string(),
                status.raft_term.to_string(),
                status.raft_index.to_string(),
                status.raft_applied_index.to_string(),
                status.errors.join(", "),
                downgrade.target_version,
                downgrade.enabled.to_string(),
            ]
        };
        let columns = vec![
            "endpoint",
            "ID",
            "version",
            "storage version",
            "db size",
            "in use",
            "percentage not in use",
            "quota",
            "is leader",
            "is learner",
            "raft term",
            "raft index",
            "raft applied index",
            "errors",
            "downgrade target version",
            "downgrade enabled",
        ];
        Some(Table { columns, rows: self.0.iter().map(row).collect() })
    }
}

/// The output of `endpoint hashkv`: each endpoint with its response.
pub struct HashReport(pub Vec<(String, HashKvResponse)>);

impl Printable for HashReport {
    fn fields(&self, out: &mut Output) -> bool {
        for (endpoint, response) in &self.0 {
            header_lines(&response.header, out);
            out.field("Endpoint", quote(endpoint));
            out.field("Hash", response.hash);
            out.field("HashRevision", response.hash_revision);
            out.line("");
        }
        true
    }

    fn json(&self, out: &mut Output) {
        out.json(&json::hashes(&self.0));
    }

    fn table(&self) -> Option<Table> {
        let row = |(endpoint, response): &(String, HashKvResponse)| {
            vec![endpoint.clone(), response.hash.to_string(), response.hash_revision.to_string()]
        };
        Some(Table {
            columns: vec!["endpoint", "hash", "hash_revision"],
            rows: self.0.iter().map(row).collect(),
        })
    }
}

/// The output of `move-leader`: the old leader's id, the new leader's id and the response.
pub struct LeaderTransfer(pub u64, pub u64, pub MoveLeaderResponse);

impl Printable for LeaderTransfer {
    fn simple(&self, out: &mut Output) {
        out.line(format_args!("Leadership transferred from {:x} to {:x}", self.0, self.1));
    }

    fn json(&self, out: &mut Output) {
        out.json(&json::header_only(&self.2.header));
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        encoded(&self.2)
    }
}
