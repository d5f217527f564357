//! The members that clients can connect to, as a load balancer in front of the cluster would know
//! them.

use std::sync::Mutex;

use crate::support::Client;
use crate::support::random::Random;
use crate::support::server::Target;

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
    /// The member's process.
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

    /// Connects to a random member and takes a permit. `None` if the connection fails or the
    /// directory is closed.
    pub fn connect_with_permit(&self, random: &mut Random) -> Option<(MemberConnection, Permit<'_>)> {
        let permit = {
            let mut entries = self.0.lock().unwrap();
            if entries.is_closed {
                return None;
            }
            entries.permits += 1;
            Permit(self)
        };
        Some((self.connect(random, None)?, permit))
    }

    /// Connects to a random member, optionally with a receive window of `window` bytes. `None` if
    /// the connection fails.
    pub fn connect(&self, random: &mut Random, window: Option<u32>) -> Option<MemberConnection> {
        let (Entry { target, source, .. }, epoch, removals) = {
            let entries = self.0.lock().unwrap();
            let count = entries.running.len() as u64;
            let entry = (count > 0).then(|| entries.running[random.below(count) as usize].clone())?;
            (entry, entries.epoch, entries.removals)
        };
        let client = match window {
            Some(window) => Client::connect_with_window(&target, window),
            None => Client::connect(&target),
        };
        // After a removal, the connection may have reached a restarted process on the same port.
        let is_known = self.0.lock().unwrap().removals == removals;
        Some(MemberConnection {
            client: client.ok().filter(|_| is_known)?.with_timeout(super::members::REQUEST_TIMEOUT),
            epoch,
            source,
        })
    }
}
