//! `/debug/vars`: the variables that etcd publishes with Go's `expvar`, except Go's `memstats`.

use bytes::Bytes;
use http::{Response, StatusCode};
use rustix::process::{Resource, getrlimit};
use serde::Serialize;

use super::{HttpEndpoints, respond};
use crate::server::Handle;

/// Flags whose values are not shown to any caller.
const SECRET_FLAGS: [&str; 3] = ["discovery-password", "discovery-token", "discovery-user"];

#[derive(Serialize)]
struct Vars {
    cmdline: Vec<String>,
    file_descriptor_limit: u64,
    #[serde(rename = "raft.status")]
    raft_status: Option<RaftStatus>,
}

/// The fields of etcd-io/raft's `Status` that the event loop publishes. Ids are in hex.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RaftStatus {
    id: String,
    term: u64,
    commit: u64,
    lead: String,
    /// A candidate is reported as a follower without a leader.
    raft_state: &'static str,
    applied: u64,
}

impl RaftStatus {
    /// Returns `None` if the store has failed. May block briefly.
    pub fn of(server: &Handle) -> Option<RaftStatus> {
        let status = server.status().ok()?;
        let header = server.header(0);
        let leader = status.leader.map_or(0, |leader| leader.0);
        Some(RaftStatus {
            id: format!("{:x}", header.member_id),
            term: header.raft_term,
            commit: status.committed.0,
            lead: format!("{leader:x}"),
            raft_state: if leader == header.member_id { "StateLeader" } else { "StateFollower" },
            applied: status.applied.0,
        })
    }
}

/// Serves the variables. The command line names paths and the backups' destination, so it is empty
/// without `shows_flags`.
pub async fn serve(endpoints: &HttpEndpoints, shows_flags: bool) -> Response<Bytes> {
    let server = endpoints.server.clone();
    let cmdline = if shows_flags {
        redact(std::env::args_os().map(|argument| argument.to_string_lossy().into_owned()))
    } else {
        Vec::new()
    };
    let vars = Vars {
        cmdline,
        file_descriptor_limit: getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX),
        raft_status: smol::unblock(move || server.raft_status()).await,
    };
    respond(
        StatusCode::OK,
        Some("application/json; charset=utf-8"),
        crate::json::to_string(&vars) + "\n",
    )
}

/// Replaces the values of [`SECRET_FLAGS`], whether they follow `=` or are the next argument.
fn redact(arguments: impl Iterator<Item = String>) -> Vec<String> {
    let is_secret =
        |flag: &str| flag.starts_with('-') && SECRET_FLAGS.contains(&flag.trim_start_matches('-'));
    let mut follows_secret_flag = false;
    let redact = |argument: String| {
        if std::mem::replace(&mut follows_secret_flag, is_secret(&argument)) {
            return "REDACTED".to_owned();
        }
        match argument.split_once('=') {
            Some((flag, _)) if is_secret(flag) => format!("{flag}=REDACTED"),
            _ => argument,
        }
    };
    arguments.map(redact).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_redacted() {
        let arguments = "bramble --name=a --discovery-password=p -discovery-user u:p --name b"
            .split(' ')
            .map(str::to_owned);
        assert_eq!(
            redact(arguments).join(" "),
            "bramble --name=a --discovery-password=REDACTED -discovery-user REDACTED --name b"
        );
    }
}
