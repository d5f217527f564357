//! Whom clients can ask: what a load balancer in front of the members would know.

use std::sync::Mutex;

use crate::support::Client;
use crate::support::random::Random;
use crate::support::server::Target;

use super::net::Id;

/// A member that runs. What it says may be nothing, or old.
#[derive(Clone)]
struct Entry {
    member: Id,
    target: Target,
    /// Which process it is, of all that there were: see [`Operation::source`](crate::durability::linearizability::history::Operation::source).
    source: usize,
}

#[derive(Default)]
struct Entries {
    running: Vec<Entry>,
    /// How many processes were started.
    starts: usize,
    /// How often everything that was asked before had been decided.
    epoch: usize,
    /// How often anything was struck out.
    removals: usize,
    /// Clients that ask at the moment, and whether more are let in.
    guests: usize,
    is_closed: bool,
}

/// The list that all clients share.
#[derive(Default)]
pub struct Directory(Mutex<Entries>);

/// A connection to a member, and whose state it is that it shows.
pub struct Contact {
    /// The connection.
    pub client: Client,
    /// The load's epoch: nothing is undecided that was asked in another one.
    pub epoch: usize,
    /// The member's process.
    pub source: usize,
}

/// While it lasts, a client may ask.
pub struct Visit<'a>(&'a Directory);

impl Drop for Visit<'_> {
    fn drop(&mut self) {
        self.0.0.lock().unwrap().guests -= 1;
    }
}

impl Directory {
    /// A new process.
    pub fn add(&self, member: Id, target: Target) {
        let mut entries = self.0.lock().unwrap();
        entries.starts += 1;
        let source = entries.starts;
        entries.running.push(Entry { member, target, source });
    }

    /// Before a process ends.
    pub fn remove(&self, member: Id) {
        let mut entries = self.0.lock().unwrap();
        entries.running.retain(|entry| entry.member != member);
        entries.removals += 1;
    }

    /// Lets in no more guests.
    pub fn close(&self) {
        self.0.lock().unwrap().is_closed = true;
    }

    /// Whether all guests are gone.
    pub fn is_left(&self) -> bool {
        self.0.lock().unwrap().guests == 0
    }

    /// Lets them in again, when everything that was asked before is decided.
    pub fn begin_epoch(&self) {
        let mut entries = self.0.lock().unwrap();
        entries.is_closed = false;
        entries.epoch += 1;
    }

    /// A connection to any of them for a client that asks; none: nobody was there, or guests are not let in.
    pub fn visit(&self, random: &mut Random) -> Option<(Contact, Visit<'_>)> {
        let visit = {
            let mut entries = self.0.lock().unwrap();
            if entries.is_closed {
                return None;
            }
            entries.guests += 1;
            Visit(self)
        };
        Some((self.connect(random, None)?, visit))
    }

    /// A connection to any of them, with a receive window of so many bytes; none: nobody was there.
    pub fn connect(&self, random: &mut Random, window: Option<u32>) -> Option<Contact> {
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
        // The next process listens at the same port.
        let is_known = self.0.lock().unwrap().removals == removals;
        Some(Contact { client: client.ok().filter(|_| is_known)?.hanging_up_after(super::members::PATIENCE), epoch, source })
    }
}
