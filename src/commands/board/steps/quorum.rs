//! Finds the running cluster, and changes its members one step at a time.
//!
//! No step can cost the quorum. Each follows a linearizable member list, which proves that there is
//! one. A learner does not count towards it, and the leader promotes only one that has caught up. A
//! replaced voter is removed only if it is down, so the quorum did not include it. `removal.rs`
//! checks the remaining voters before it removes a running one.

use std::thread::sleep;
use std::time::Instant;

use bramble_core::config::{Tls, Url};
use bramble_core::error::Error;
use bramble_core::pb::etcdserverpb::{
    Member, MemberAddRequest, MemberListRequest, MemberPromoteRequest, MemberRemoveRequest,
    MemberUpdateRequest,
};

use crate::board::model::pki::roster::{CLIENT_PORT, PEER_PORT, Roster, RosterEntry};
use crate::board::{CATCH_UP_TIMEOUT, CHANGE_TIMEOUT, RETRY_DELAY, SEE_LOG};
use crate::client::{Client, Failure};
use crate::terminal::{Result, failure};

use crate::board::model::remote::membership::{
    ClusterView, MemberChange, REQUEST_TIMEOUT, admission_step, client, describe, is_listening,
    peer_url_step,
};

/// A connection to a cluster that had a quorum at the last request.
pub struct Quorum {
    pub client: Client,
    /// As of the last request.
    pub view: ClusterView,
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
