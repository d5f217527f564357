//! The members that clients can connect to, as a load balancer in front of the cluster would know
//! them.

use std::sync::Mutex;

use bramble::pb::etcdserverpb::MemberListRequest;

use crate::support::Client;
use crate::support::random::Random;
use crate::support::server::Target;

use super::members::{REQUEST_TIMEOUT, name};
use super::net::Id;

/// A running member. It may be unresponsive or stale.
#[derive(Clone)]
struct Entry {
    member: Id,
    target: Target,
    /// Identifies the process among all that were started. The linearizability checker records it
    /// with each operation.
    source: usize,
}

#[derive(Default)]
struct Entries {
    running: Vec<Entry>,
    /// The number of processes started.
    starts: usize,
    /// The number of times that all earlier requests were known to be decided.
    epoch: usize,
    /// The number of entries removed.
    removals: usize,
    /// The number of clients with a request in progress. While `is_closed`, no more are admitted.
    permits: usize,
    is_closed: bool,
    /// The number of members, if each client has only one endpoint.
    boards: Option<usize>,
    /// The relayed connections that were made with a permit, oldest first.
    relays: Vec<Route>,
}

/// The way of a connection. It is relayed if the two members differ.
#[derive(Clone, Copy, Debug)]
pub struct Route {
    /// The member that the client has dialled.
    pub endpoint: Id,
    /// The member that responds.
    pub responder: Id,
}

/// The member list that all clients share.
#[derive(Default)]
pub struct Directory(Mutex<Entries>);

/// A connection to a member, with the identity of its process.
pub struct MemberConnection {
    /// The connection.
    pub client: Client,
    /// The load's epoch. All requests of earlier epochs are decided.
    pub epoch: usize,
    /// The process that responds.
    pub source: usize,
}

/// A permit for a client to send requests. It is released on drop.
pub struct Permit<'a>(&'a Directory);

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        self.0.0.lock().unwrap().permits -= 1;
    }
}

impl Directory {
    /// Creates a directory in which client `n` has only the endpoint of member `n % boards`, which
    /// may relay.
    pub fn of_boards(boards: usize) -> Directory {
        Directory(Mutex::new(Entries { boards: Some(boards), ..Entries::default() }))
    }

    /// The relayed connections that [`Directory::connect_with_permit`] has made, oldest first.
    pub fn relays(&self) -> Vec<Route> {
        self.0.lock().unwrap().relays.clone()
    }

    /// Adds a newly started process.
    pub fn add(&self, member: Id, target: Target) {
        let mut entries = self.0.lock().unwrap();
        entries.starts += 1;
        let source = entries.starts;
        entries.running.push(Entry { member, target, source });
    }

    /// Removes a member. Call this before its process exits.
    pub fn remove(&self, member: Id) {
        let mut entries = self.0.lock().unwrap();
        entries.running.retain(|entry| entry.member != member);
        entries.removals += 1;
    }

    /// Stops issuing permits.
    pub fn close(&self) {
        self.0.lock().unwrap().is_closed = true;
    }

    /// Whether all permits have been released.
    pub fn is_drained(&self) -> bool {
        self.0.lock().unwrap().permits == 0
    }

    /// Starts a new epoch and issues permits again. All earlier requests must be decided.
    pub fn start_epoch(&self) {
        let mut entries = self.0.lock().unwrap();
        entries.is_closed = false;
        entries.epoch += 1;
    }

    /// Connects a client to a member and takes a permit. `None` if the connection fails or the
    /// directory is closed.
    pub fn connect_with_permit(
        &self,
        number: usize,
        random: &mut Random,
    ) -> Option<(MemberConnection, Permit<'_>)> {
        let permit = {
            let mut entries = self.0.lock().unwrap();
            if entries.is_closed {
                return None;
            }
            entries.permits += 1;
            Permit(self)
        };
        let (connection, route) = self.dial(number, random, None)?;
        if route.responder != route.endpoint {
            self.0.lock().unwrap().relays.push(route);
        }
        Some((connection, permit))
    }

    /// Like [`Directory::connect_as`], for client 0.
    pub fn connect(&self, random: &mut Random, window: Option<u32>) -> Option<MemberConnection> {
        self.connect_as(0, random, window)
    }

    /// Connects client `number` to its board's member or else to a random one, optionally with a
    /// receive window of `window` bytes. `None` if the connection fails.
    pub fn connect_as(
        &self,
        number: usize,
        random: &mut Random,
        window: Option<u32>,
    ) -> Option<MemberConnection> {
        self.dial(number, random, window).map(|(connection, _)| connection)
    }

    fn dial(
        &self,
        number: usize,
        random: &mut Random,
        window: Option<u32>,
    ) -> Option<(MemberConnection, Route)> {
        let entries = self.0.lock().unwrap();
        let Entries { epoch, removals, boards, .. } = *entries;
        let dialled = entries.choose(number, random)?.clone();
        drop(entries);
        let client = Client::connect_with_timeout(&dialled.target, window, REQUEST_TIMEOUT).ok()?;
        let responder =
            if boards.is_some() { responder_name(&client)? } else { name(dialled.member) };
        let entries = self.0.lock().unwrap();
        // After a removal, the connection may have reached a restarted process on the same port.
        if entries.removals != removals {
            return None;
        }
        let responder = entries.running.iter().find(|entry| name(entry.member) == responder)?;
        let route = Route { endpoint: dialled.member, responder: responder.member };
        Some((MemberConnection { client, epoch, source: responder.source }, route))
    }
}

impl Entries {
    fn choose(&self, number: usize, random: &mut Random) -> Option<&Entry> {
        match self.boards {
            Some(boards) => self.running.iter().find(|entry| entry.member == number % boards),
            None if self.running.is_empty() => None,
            None => self.running.get(random.below(self.running.len() as u64) as usize),
        }
    }
}

/// The name of the member that responds on a connection, if any does.
pub fn responder_name(client: &Client) -> Option<String> {
    let list = client.try_call(&MemberListRequest { linearizable: false }).ok()?;
    let id = list.header?.member_id;
    list.members.into_iter().find(|member| member.id == id).map(|member| member.name)
}
