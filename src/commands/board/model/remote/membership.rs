//! Finds the running cluster, and changes its members one step at a time.
//!
//! No step can cost the quorum. Each follows a linearizable member list, which proves that there is
//! one. A learner does not count towards it, and the leader promotes only one that has caught up. A
//! replaced voter is removed only if it is down, so the quorum did not include it. `removal.rs`
//! checks the remaining voters before it removes a running one.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::thread::sleep;
use std::time::{Duration, Instant};

use bramble_core::config::{Tls, Url};
use bramble_core::error::Error;
use bramble_core::net::reach;
use bramble_core::pb::etcdserverpb::{
    Member, MemberAddRequest, MemberListRequest, MemberPromoteRequest, MemberRemoveRequest,
    MemberUpdateRequest, ResponseHeader, StatusRequest,
};

use crate::board::model::pki::roster::{CLIENT_PORT, PEER_PORT, Roster, RosterEntry};
use crate::board::{CATCH_UP_TIMEOUT, CHANGE_TIMEOUT, RETRY_DELAY, SEE_LOG};
use crate::client::{Client, Endpoint, Failure, Options};
use crate::terminal::{Result, failure};

const DIAL_TIMEOUT: Duration = Duration::from_secs(3);
/// The time limit of one request.
pub const REQUEST_TIMEOUT: Option<Duration> = Some(Duration::from_secs(5));
const MAX_MESSAGE_BYTES: usize = 1 << 20;

/// A connection to a cluster that had a quorum at the last request.
pub struct Quorum {
    pub client: Client,
    /// As of the last request.
    pub view: ClusterView,
}

/// The facts about a [`Quorum`] that a plan needs.
#[derive(Clone, Default)]
pub struct ClusterView {
    pub id: u64,
    pub members: Vec<Member>,
}

/// The state of the other boards.
pub enum Others<Cluster = Box<Quorum>> {
    /// They run a cluster with this folder's CA.
    Running(Cluster),
    /// Each of them is reachable, and runs no member.
    Idle,
    /// They may run a cluster. The text says why that is not known.
    Unknown(String),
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

impl Others {
    /// The same state, without the connection.
    pub fn view(&self) -> Others<ClusterView> {
        match self {
            Others::Running(quorum) => Others::Running(quorum.view.clone()),
            Others::Idle => Others::Idle,
            Others::Unknown(why) => Others::Unknown(why.clone()),
        }
    }

    /// Asks every board but `this` one, until one responds with a quorum.
    pub fn find(roster: &Roster, this: &RosterEntry, tls: &Tls) -> Others {
        let mut problems = Vec::new();
        for board in roster.boards.iter().filter(|board| board.name != this.name) {
            match is_listening(&board.authority(PEER_PORT)) {
                Ok(false) => {}
                Ok(true) => match Quorum::at(client(&board.authority(CLIENT_PORT), tls)) {
                    Ok(quorum) => return Others::Running(Box::new(quorum)),
                    Err(why) => problems.push(format!("{}: {why}", board.name)),
                },
                Err(why) => problems.push(why),
            }
        }
        if problems.is_empty() { Others::Idle } else { Others::Unknown(problems.join("; ")) }
    }
}

impl Quorum {
    /// Reads the member list through `client`.
    pub fn at(client: Client) -> Result<Quorum, String> {
        let mut quorum = Quorum { client, view: ClusterView::default() };
        quorum.refresh().map_err(describe)?;
        Ok(quorum)
    }

    /// Makes `this` board, which has no store, a member that has not started yet.
    pub fn admit(&mut self, roster: &Roster, this: &RosterEntry) -> Result<()> {
        self.converge(&|members| admission_step(roster, this, members))
    }

    /// Makes the running member `id` of `this` board a voter that other boards can reach.
    pub fn complete(&mut self, this: &RosterEntry, id: u64) -> Result<()> {
        self.converge(&|members| match members.iter().find(|member| member.id == id) {
            Some(member) if member.is_learner => Ok(Some(MemberChange::Promote(id))),
            Some(member) if members.len() == 1 => Ok(peer_url_step(member, this)),
            Some(_) => Ok(None),
            None => Err(failure(format!(
                "this board's member, {id:x}, has been removed from the cluster"
            ))
            .hint(SEE_LOG)),
        })
    }

    /// Removes the member `id`, which may be running.
    pub fn remove(&mut self, id: u64) -> Result<()> {
        let dismiss = |member: &Member| MemberChange::Dismiss(Box::new(member.clone()));
        self.converge(&|members| Ok(members.iter().find(|member| member.id == id).map(dismiss)))
    }

    fn refresh(&mut self) -> Result<(), Failure> {
        let response = self
            .client
            .call_blocking(&MemberListRequest { linearizable: true }, REQUEST_TIMEOUT)?;
        self.view = ClusterView {
            id: response.header.unwrap_or_default().cluster_id,
            members: response.members,
        };
        Ok(())
    }

    /// Takes steps until `next` has none. Every attempt starts from a new member list, because a
    /// request that failed may still have been applied.
    pub fn converge(&mut self, next: &NextStep<'_>) -> Result<()> {
        let mut current = None;
        let mut since = Instant::now();
        loop {
            let outcome = match self.refresh() {
                Ok(()) => {
                    let Some(step) = next(&self.view.members)? else { return Ok(()) };
                    if current.as_ref() != Some(&step) {
                        announce(&step)?;
                        since = Instant::now();
                    }
                    self.take(current.insert(step))
                }
                Err(failure) => Err(failure),
            };
            let Err(why) = outcome else { continue };
            let (timeout, remedy) = match &current {
                Some(MemberChange::Promote(_)) if why.is(Error::LearnerNotReady) => {
                    (CATCH_UP_TIMEOUT, SEE_LOG)
                }
                _ if why.is(Error::TooManyLearners) => {
                    (CHANGE_TIMEOUT, "let the other learner finish, or remove it")
                }
                _ => (CHANGE_TIMEOUT, "start or replace the members that are down"),
            };
            if since.elapsed() > timeout {
                return Err(failure(format!("cannot change the members: {}", describe(why)))
                    .remedy(format!("To continue, {remedy}, and run this again")));
            }
            sleep(RETRY_DELAY);
        }
    }

    fn take(&mut self, step: &MemberChange) -> Result<(), Failure> {
        let client = &mut self.client;
        match step {
            MemberChange::SetPeerUrl(id, url) => client
                .call_blocking(
                    &MemberUpdateRequest { id: *id, peer_ur_ls: vec![url.clone()] },
                    REQUEST_TIMEOUT,
                )
                .map(drop),
            MemberChange::Remove(member) | MemberChange::Dismiss(member) => client
                .call_blocking(&MemberRemoveRequest { id: member.id }, REQUEST_TIMEOUT)
                .map(drop),
            MemberChange::AddLearner(url) => {
                let request = MemberAddRequest { peer_ur_ls: vec![url.clone()], is_learner: true };
                client.call_blocking(&request, REQUEST_TIMEOUT).map(drop)
            }
            MemberChange::Promote(id) => {
                client.call_blocking(&MemberPromoteRequest { id: *id }, REQUEST_TIMEOUT).map(drop)
            }
        }
    }
}

/// Chooses the next step for a member list. `None` means that the goal is reached.
pub type NextStep<'a> = dyn Fn(&[Member]) -> Result<Option<MemberChange>> + 'a;

/// Reports a step before its first attempt. Fails if it would remove a running member.
fn announce(step: &MemberChange) -> Result<()> {
    match step {
        MemberChange::SetPeerUrl(id, url) => {
            println_detail!("Changing the peer URL of member {id:x} to {url}.")
        }
        MemberChange::Remove(member) => {
            let Member { id, name, peer_ur_ls, .. } = &**member;
            if peer_ur_ls
                .iter()
                .any(|url| Url::parse(url).is_ok_and(|url| is_listening(&url.host) == Ok(true)))
            {
                return Err(failure(format!(
                    "{name} is still running, and only a dead member is replaced"
                ))
                .hint("stop it first"));
            }
            println_escaped!("Removing the dead member {name} ({id:x}).");
        }
        MemberChange::Dismiss(member) => {
            println_escaped!("Removing the member {} ({:x}).", member.name, member.id)
        }
        MemberChange::AddLearner(url) => println_detail!("Adding {url} to the cluster."),
        MemberChange::Promote(_) => {
            println_detail!("Waiting until the new member has copied the data.")
        }
    }
    Ok(())
}

/// Gives a single member the peer URL of its board. The package's default, `http://localhost:2380`,
/// reaches no other board.
fn peer_url_step(member: &Member, board: &RosterEntry) -> Option<MemberChange> {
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
