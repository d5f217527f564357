//! Connects to a member, and decides the next change of a member list.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use bramble_core::config::Tls;
use bramble_core::net::reach;
use bramble_core::pb::etcdserverpb::{Member, ResponseHeader, StatusRequest};

use crate::board::model::pki::roster::{CLIENT_PORT, PEER_PORT, Roster, RosterEntry};
use crate::client::{Client, Endpoint, Failure, Options};
use crate::terminal::{Result, failure};

const DIAL_TIMEOUT: Duration = Duration::from_secs(3);
/// The time limit of one request.
pub const REQUEST_TIMEOUT: Option<Duration> = Some(Duration::from_secs(5));
const MAX_MESSAGE_BYTES: usize = 1 << 20;

/// The facts about a running cluster that a plan needs.
#[derive(Clone, Default)]
pub struct ClusterView {
    pub id: u64,
    pub members: Vec<Member>,
}

/// A membership change.
#[derive(Debug, PartialEq, Eq)]
pub enum MemberChange {
    SetPeerUrl(u64, String),
    /// Removes a member that must be down.
    Remove(Box<Member>),
    /// Removes a member that may be running.
    Dismiss(Box<Member>),
    AddLearner(String),
    Promote(u64),
}

/// A client for one endpoint.
pub fn client(endpoint: &str, tls: &Tls) -> Client {
    Client::new(Options {
        endpoints: vec![Endpoint::parse(endpoint)],
        tls: tls.clone(),
        dial_timeout: DIAL_TIMEOUT,
        keepalive_timeout: DIAL_TIMEOUT,
        max_request_bytes: MAX_MESSAGE_BYTES,
        max_answer_bytes: MAX_MESSAGE_BYTES,
        ..Options::default()
    })
}

/// A client for the member on this board.
pub fn local_client(tls: &Tls) -> Client {
    client(&format!("127.0.0.1:{CLIENT_PORT}"), tls)
}

/// The ids of the member on this board. It needs no quorum.
pub fn local_identity(tls: &Tls) -> Result<ResponseHeader, String> {
    Ok(local_client(tls)
        .call_blocking(&StatusRequest {}, REQUEST_TIMEOUT)
        .map_err(describe)?
        .header
        .unwrap_or_default())
}

/// The cause of a failed request, as a phrase.
pub fn describe(failure: Failure) -> String {
    match failure {
        Failure::TimedOut { because: Some(why) } => why,
        Failure::TimedOut { because: None } => {
            "the request timed out, so there may be no quorum".into()
        }
        failure => failure.to_string(),
    }
}

/// Resolves a `host:port`.
pub fn resolve(authority: &str) -> Result<Vec<SocketAddr>, String> {
    Ok(reach::addresses(authority)?.iter().filter_map(|address| address.parse().ok()).collect())
}

/// Whether `host:port` names this machine.
pub fn is_local(authority: &str) -> Result<bool, String> {
    // With `ip_nonlocal_bind`, which keepalived's users set, any address can be bound, but no route
    // leads from a foreign one.
    let is_routed = |mut address: SocketAddr| {
        address.set_port(0);
        UdpSocket::bind(address).and_then(|socket| socket.connect(socket.local_addr()?)).is_ok()
    };
    Ok(resolve(authority)?.into_iter().any(is_routed))
}

/// Whether a board's `address` belongs to this machine. One that does not resolve does not.
pub fn has_address(address: &str) -> bool {
    is_local(&format!("{address}:{PEER_PORT}")) == Ok(true)
}

/// Whether a server listens at `host:port`. It is false only if the host itself refuses the
/// connection.
pub fn is_listening(authority: &str) -> Result<bool, String> {
    let mut outcome = Err(format!("cannot resolve {authority}"));
    for address in resolve(authority)? {
        match TcpStream::connect_timeout(&address, DIAL_TIMEOUT) {
            Ok(_) => return Ok(true),
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => outcome = Ok(false),
            Err(error) => outcome = outcome.or(Err(format!("cannot reach {authority}: {error}"))),
        }
    }
    outcome
}

/// Gives a single member the peer URL of its board. The package's default, `http://localhost:2380`,
/// reaches no other board.
pub fn peer_url_step(member: &Member, board: &RosterEntry) -> Option<MemberChange> {
    let url = board.url(PEER_PORT);
    (member.peer_ur_ls != [url.as_str()]).then_some(MemberChange::SetPeerUrl(member.id, url))
}

/// The next step towards making `this` board, which has no store, a member that has not started
/// yet.
pub fn admission_step(
    roster: &Roster,
    this: &RosterEntry,
    members: &[Member],
) -> Result<Option<MemberChange>> {
    if let [only] = members {
        let Some(board) = roster.get(&only.name) else {
            return Err(failure(format!(
                "the cluster's only member, {}, is not one of this folder's boards",
                only.name
            )));
        };
        if let Some(step) = peer_url_step(only, board) {
            return Ok(Some(step));
        }
    }
    let name = &this.name;
    let url = this.url(PEER_PORT);
    let remove = |member: &Member| Ok(Some(MemberChange::Remove(Box::new(member.clone()))));
    if let Some(dead) = members.iter().find(|member| this.replaces.contains(&member.name)) {
        return remove(dead);
    }
    match members.iter().find(|member| member.name == *name || member.peer_ur_ls.contains(&url)) {
        None => Ok(Some(MemberChange::AddLearner(url))),
        // A member publishes its name at its first start.
        Some(member) if member.name.is_empty() => Ok(None),
        Some(member) if member.is_learner => remove(member),
        Some(_) => Err(failure(format!(
            "{name} is already a member, but this board does not have its store"
        ))
        .remedy(format!("Mount its disk, or run `bramble cluster replace {name} --ssh`"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, name: &str, host: &str, is_learner: bool) -> Member {
        Member {
            id,
            name: name.into(),
            peer_ur_ls: vec![format!("https://{host}:2380")],
            is_learner,
            ..Member::default()
        }
    }

    /// The next step for the board `c`.
    fn step(replaces: &[&str], members: &[Member]) -> Result<Option<MemberChange>, String> {
        let roster =
            Roster { boards: ["a", "b", "c"].map(|name| RosterEntry::parse(name).unwrap()).into() };
        let this = RosterEntry {
            replaces: replaces.iter().map(|&name| name.into()).collect(),
            ..roster.boards[2].clone()
        };
        admission_step(&roster, &this, members).map_err(|error| error.to_string())
    }

    #[test]
    fn localhost_peer_url_is_fixed_before_a_learner_is_added() {
        assert_eq!(
            step(&[], &[member(1, "a", "localhost", false)]),
            Ok(Some(MemberChange::SetPeerUrl(1, "https://a:2380".into())))
        );
        assert!(step(&[], &[member(1, "x", "localhost", false)]).is_err());
        let a = member(1, "a", "a", false);
        assert_eq!(
            step(&[], std::slice::from_ref(&a)),
            Ok(Some(MemberChange::AddLearner("https://c:2380".into())))
        );
        assert_eq!(
            step(&["c"], &[a, member(3, "", "c", true)]),
            Ok(None),
            "an earlier run has added it"
        );
    }

    #[test]
    fn voter_is_removed_only_on_request() {
        let with =
            |last: &Member| [member(1, "a", "a", false), member(2, "b", "b", false), last.clone()];
        let voter = member(3, "c", "c", false);
        let learner = member(3, "c", "c", true);
        let other = member(4, "d", "d", false);
        assert!(step(&[], &with(&voter)).unwrap_err().contains("cluster replace c"));
        for (replaces, dead) in [(&["c"][..], voter), (&[], learner), (&["d"], other)] {
            assert_eq!(
                step(replaces, &with(&dead)),
                Ok(Some(MemberChange::Remove(Box::new(dead))))
            );
        }
    }
}
