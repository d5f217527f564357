//! The connections between members, as the transport has them.
//!
//! Each member dials every other. A Raft message needs a connection in either direction, and a peer
//! request one that its sender has dialled. A cut, in contrast, loses the traffic in one direction
//! whichever connection carries it.

use std::collections::{BTreeMap, BTreeSet};

use bramble_core::raft::{Body, MemberId, Message};
use bramble_core::server::Handle;
use bramble_core::server::stepped::{on_connected, on_peer_up, set_connected};

use super::world::World;

/// A pair of machines. The first dials, or sends.
pub type Link = (u64, u64);

#[derive(Default)]
pub struct Connections {
    /// The directions in which no connection can be opened.
    blocked: BTreeSet<Link>,
    /// Whether a message without a connection waits for one, rather than being lost.
    pub has_queues: bool,
    queues: BTreeMap<Link, Vec<Message>>,
    /// When the last message from one member to another arrives.
    arrivals: BTreeMap<(MemberId, MemberId), u64>,
}

impl Connections {
    /// The first time, from `earliest` on, at which `message` overtakes no other.
    pub fn next_arrival(&mut self, message: &Message, earliest: u64) -> u64 {
        let last = self.arrivals.entry((message.from, message.to)).or_default();
        *last = earliest.max(*last);
        *last
    }

    /// Drops the waiting messages of a machine whose member has stopped.
    pub fn discard_queues(&mut self, id: u64) {
        self.queues.retain(|(from, _), _| *from != id);
    }
}

impl World {
    /// The handle of the member on machine `to`, if machine `from` can connect to it.
    pub fn dial(&self, from: u64, to: u64) -> Option<Handle> {
        if self.connections.blocked.contains(&(from, to)) {
            None
        } else {
            self.reach(Some(from), Some(to))
        }
    }

    fn is_connected(&self, (from, to): Link) -> bool {
        let is_running = |id| self.machines[&id].running.is_some();
        is_running(from) && is_running(to) && !self.connections.blocked.contains(&(from, to))
    }

    /// Breaks these connections, and keeps them from being opened again.
    pub fn block(&mut self, links: &[Link]) {
        self.connections.blocked.extend(links);
    }

    /// Undoes [`World::block`].
    pub fn unblock(&mut self, links: &[Link]) {
        for link in links {
            if self.connections.blocked.remove(link) {
                self.open_connection(*link);
            }
        }
    }

    /// Returns `message` if it can be sent now. As in the transport, entries do not wait for a
    /// connection.
    pub fn queue_if_disconnected(&mut self, message: Message) -> Option<Message> {
        let Some((from, to)) = self.number_of(message.from).zip(self.number_of(message.to)) else {
            return Some(message);
        };
        if !self.connections.has_queues
            || self.is_connected((from, to))
            || self.is_connected((to, from))
        {
            return Some(message);
        }
        if !matches!(message.body, Body::Append { .. }) {
            self.connections.queues.entry((from, to)).or_default().push(message);
        }
        None
    }

    /// Tells member `id` which of the others it can dial.
    pub fn report_connections(&self, id: u64) {
        let Some(running) = &self.machines[&id].running else { return };
        for (other, machine) in &self.machines {
            if let Some(member) = machine.member {
                set_connected(
                    &running.server,
                    member,
                    self.is_connected((id, *other)) && !self.cuts.contains(&(id, *other)),
                );
            }
        }
    }

    /// Connects member `id` and the others, in each direction that works.
    pub fn open_connections(&mut self, id: u64) {
        for other in self.running().into_iter().filter(|other| *other != id) {
            self.open_connection((id, other));
            self.open_connection((other, id));
        }
    }

    fn open_connection(&mut self, (from, to): Link) {
        if !self.is_connected((from, to)) {
            return;
        }
        let (Some(member), Some(handle)) = (self.machines[&from].member, self.dial(from, to))
        else {
            return;
        };
        on_peer_up(&handle, member);
        self.schedule_work(to);
        if let Some(dialer) = self.reach(Some(from), Some(from)) {
            on_connected(&dialer);
            self.schedule_work(from);
        }
        for message in self.connections.queues.remove(&(from, to)).unwrap_or_default() {
            self.transmit(message);
        }
    }

    /// Tells the other members that the process of member `id` has exited, as its closed
    /// connections would.
    pub fn close_connections(&mut self, id: u64) {
        for other in self.running() {
            if let (Some(member), Some(handle)) =
                (self.machines[&id].member, self.reach(Some(id), Some(other)))
            {
                handle.on_peer_down(member);
                self.schedule_work(other);
            }
        }
    }
}
