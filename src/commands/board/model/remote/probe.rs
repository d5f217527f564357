//! Asks running members for their state. Unlike the requests in `membership.rs`, these need no
//! quorum.

use std::thread;
use std::time::Instant;

use bramble_core::config::{CLUSTER_RECORD_FILES, Tls, Url};
use bramble_core::pb::etcdserverpb::{Member, MemberListRequest, StatusRequest, StatusResponse};
use bramble_core::status::Status;
use bramble_core::text_file;
use bytes::Bytes;

use super::membership::{REQUEST_TIMEOUT, client, describe, is_listening};
use crate::board::model::pki::record::Record;
use crate::board::model::pki::roster::{CLIENT_PORT, Roster, RosterEntry};
use crate::board::{CHANGE_TIMEOUT, RETRY_DELAY};
use crate::client::{Client, block_on, timeout_after};

/// A member to ask.
#[derive(Clone)]
pub struct Target {
    /// The name of the board or member.
    pub name: String,
    /// Its client URL.
    pub url: String,
}

/// One member's view of itself and its cluster.
pub struct Probe {
    pub target: Target,
    pub cluster_id: u64,
    pub member_id: u64,
    pub revision: i64,
    /// A lower bound on the last index of its log.
    pub index: u64,
    /// Empty for a learner, which does not list them.
    pub members: Vec<Member>,
    /// Whether the member has served a linearizable request.
    pub has_quorum: bool,
}

impl Target {
    /// A member at its board's address, or else at the URL that it has published.
    pub fn of_member(member: &Member, roster: &Roster) -> Target {
        let published = || Target {
            name: member.name.clone(),
            url: member.client_ur_ls.first().cloned().unwrap_or_default(),
        };
        roster.get(&member.name).map_or_else(published, Target::of)
    }

    /// The member on `board`.
    pub fn of(board: &RosterEntry) -> Target {
        Target { name: board.name.clone(), url: board.url(CLIENT_PORT) }
    }
}

/// Fails at once if nothing listens, where the client would retry until its deadline.
pub fn connect(endpoint: &str, tls: &Tls) -> Result<Client, String> {
    let url = Url::parse(endpoint)?;
    match url.scheme.unix() || is_listening(&url.host)? {
        true => Ok(client(endpoint, tls)),
        false => Err("its member is not running".into()),
    }
}

/// The status of one member.
pub fn status(target: &Target, tls: &Tls) -> Result<StatusResponse, String> {
    connect(&target.url, tls)?.call_blocking(&StatusRequest {}, REQUEST_TIMEOUT).map_err(describe)
}

/// Asks one member.
pub fn one(target: &Target, tls: &Tls) -> Result<Probe, String> {
    let mut client = connect(&target.url, tls)?;
    let status = client.call_blocking(&StatusRequest {}, REQUEST_TIMEOUT).map_err(describe)?;
    let mut list =
        |linearizable| client.call_blocking(&MemberListRequest { linearizable }, REQUEST_TIMEOUT);
    let confirmed = if status.is_learner || status.leader == 0 { None } else { list(true).ok() };
    let has_quorum = confirmed.is_some();
    let members = match confirmed {
        Some(response) => response.members,
        None if status.is_learner => Vec::new(),
        None => list(false).map_err(describe)?.members,
    };
    let header = status.header.unwrap_or_default();
    Ok(Probe {
        target: target.clone(),
        cluster_id: header.cluster_id,
        member_id: header.member_id,
        revision: header.revision,
        index: status.raft_index,
        members,
        has_quorum,
    })
}

/// Asks the member on this board, even if it still runs with a key that is now revoked.
pub fn local(tls: &Tls) -> Result<Probe, String> {
    let target =
        Target { name: "this board".into(), url: format!("https://127.0.0.1:{CLIENT_PORT}") };
    one(&target, &Tls { crl_file: None, ..tls.clone() })
        .map_err(|why| format!("{}: {why}", target.name))
}

/// Whether the member `id` responds at the address of `board`.
pub fn is_at(id: u64, board: &RosterEntry, tls: &Tls) -> bool {
    status(&Target::of(board), tls)
        .is_ok_and(|status| status.header.unwrap_or_default().member_id == id)
}

/// Waits until `count` of the voters among `members`, other than `excluded`, serve linearizable
/// requests. Fails at once if too few of them run. The error names the others.
pub fn wait_for_voters(
    members: &[Member],
    excluded: u64,
    count: usize,
    roster: &Roster,
    tls: &Tls,
) -> Result<(), String> {
    let voters: Vec<&Member> =
        members.iter().filter(|member| !member.is_learner && member.id != excluded).collect();
    let targets: Vec<Target> =
        voters.iter().map(|voter| Target::of_member(voter, roster)).collect();
    let start = Instant::now();
    loop {
        let results = all(&targets, tls);
        let running = results.iter().flatten().count();
        let problem = |(result, voter): (Result<Probe, String>, &&Member)| match result {
            Ok(probe) if probe.has_quorum && probe.member_id == voter.id => None,
            Ok(_) => Some(format!("{}: it does not serve", voter.name)),
            Err(why) => Some(why),
        };
        let problems: Vec<String> = results.into_iter().zip(&voters).filter_map(problem).collect();
        if voters.len() - problems.len() >= count {
            return Ok(());
        }
        if running < count || start.elapsed() > CHANGE_TIMEOUT {
            return Err(problems.join("; "));
        }
        thread::sleep(RETRY_DELAY);
    }
}

/// Asks all `targets`. An error names its target.
pub fn all(targets: &[Target], tls: &Tls) -> Vec<Result<Probe, String>> {
    in_parallel(targets, &|target| {
        one(target, tls).map_err(|why| format!("{}: {why}", target.name))
    })
}

/// The records of those `targets` that respond.
pub fn records(targets: &[Target], tls: &Tls) -> Vec<Record> {
    let fetch = |target: &Target| {
        let mut client = connect(&target.url, tls).ok()?;
        let mut texts = std::collections::BTreeMap::new();
        for name in CLUSTER_RECORD_FILES {
            texts.insert(
                name,
                http(&mut client, "GET", &format!("/board/{name}")).ok()?.unwrap_or_default(),
            );
        }
        Some(Record::parse(&|name| text_file::decode(&texts[name])).ok()?.0)
    };
    in_parallel(targets, &fetch).into_iter().flatten().collect()
}

/// The status page of the member behind `client`. `None` if the member does not respond with one.
pub fn status_page(client: &mut Client) -> Option<Status> {
    Status::parse(&http(client, "GET", "/status").ok()??)
}

/// The [`status_page`] of each target.
pub fn status_pages(targets: &[Target], tls: &Tls) -> Vec<Option<Status>> {
    in_parallel(targets, &|target| status_page(&mut connect(&target.url, tls).ok()?))
}

/// Sends an HTTP request. Returns the body if the status is 200.
pub fn http(client: &mut Client, method: &str, path: &str) -> Result<Option<Bytes>, String> {
    let connection =
        block_on(client.connection(REQUEST_TIMEOUT.map(|timeout| Instant::now() + timeout)))
            .map_err(describe)?;
    let response = block_on(timeout_after(
        REQUEST_TIMEOUT,
        connection.request(method, path, "application/json"),
    ));
    let (code, body) = response.and_then(Result::ok).ok_or("it has not responded")?;
    Ok((code == 200).then_some(body))
}

/// Boards without power then cost one timeout in all.
fn in_parallel<T: Send>(targets: &[Target], ask: &(dyn Fn(&Target) -> T + Sync)) -> Vec<T> {
    thread::scope(|scope| {
        let threads: Vec<_> =
            targets.iter().map(|target| scope.spawn(move || ask(target))).collect();
        threads
            .into_iter()
            .map(|thread| thread.join().expect("a panic aborts the process"))
            .collect()
    })
}

/// Whether `running` includes a majority of the voters that `view` lists.
pub fn is_majority<'a>(view: &Probe, running: impl IntoIterator<Item = &'a Probe>) -> bool {
    let ids: Vec<u64> = running
        .into_iter()
        .filter(|one| one.cluster_id == view.cluster_id)
        .map(|one| one.member_id)
        .collect();
    let voters = || view.members.iter().filter(|member| !member.is_learner);
    2 * voters().filter(|voter| ids.contains(&voter.id)).count() > voters().count()
}

/// Whether some of these running members have a quorum, or are enough to form one.
pub fn include_quorum(running: &[Probe]) -> bool {
    running.iter().any(|one| one.has_quorum || is_majority(one, running))
}

/// The names of the members, as a phrase.
pub fn names<'a>(probes: impl IntoIterator<Item = &'a Probe>) -> String {
    probes.into_iter().map(|probe| probe.target.name.as_str()).collect::<Vec<_>>().join(" and ")
}
