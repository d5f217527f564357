//! Connects the event loop and the [`Handle`] to the peer transport.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::handle::Handle;
use super::health_poll::poll_members;
use super::io::PeerIo;
use super::peer::NoResponse;
use super::state::membership::{Member, Membership};
use super::storage::snapshot::{SnapshotReader, SnapshotReceiver};
use crate::net::BoxFuture;
use crate::raft::{MemberId, Message};
use crate::transport::{Identity, Links, PeerHandler, SnapshotSink, TransportContext, Unreachable};

/// Implements [`PeerIo`] over the real transport.
pub(super) struct PeerLinks {
    links: Links,
    own: Handle,
    /// Further peer URLs by member name, from `--dial-initial-cluster`.
    configured: Vec<(String, Vec<String>)>,
    /// Dropping the task cancels it.
    _health_poll: smol::Task<()>,
}

impl PeerLinks {
    pub fn new(
        own: &Handle,
        context: TransportContext,
        configured: Vec<(String, Vec<String>)>,
    ) -> PeerLinks {
        let header = own.header(0);
        let identity = Identity { cluster: header.cluster_id, member: own.member_id() };
        let timers = context.timers.clone();
        let links = Links::new(identity, context, Arc::new(Inbound(own.clone())));
        links.set_abandoned(&own.abandoned_members());
        let _health_poll = links.executor().spawn(poll_members(own.clone(), links.clone(), timers));
        PeerLinks { links, own: own.clone(), configured, _health_poll }
    }

    /// Passes the outcome of a request to the event loop.
    fn report(
        &self,
        number: u64,
        response: impl Future<Output = Result<Bytes, Unreachable>> + Send + 'static,
    ) {
        let own = self.own.clone();
        let report = async move {
            own.on_peer_response(
                number,
                response.await.map_err(|error| match error {
                    Unreachable::NotSent => NoResponse::Unheard,
                    Unreachable::Lost => NoResponse::Unknown,
                }),
            );
        };
        self.links.executor().spawn(report).detach();
    }

    /// The transport, which also serves inbound peer connections.
    pub fn links(&self) -> &Links {
        &self.links
    }
}

/// The URLs at which to dial `member`: the stored ones, then the configured ones. A configured URL
/// that is outdated does no harm, because the handshake checks the receiver's id.
pub(super) fn dial_urls(member: &Member, configured: &[(String, Vec<String>)]) -> Vec<String> {
    let configured =
        configured.iter().filter(|(name, _)| *name == member.name).flat_map(|(_, urls)| urls);
    member
        .peer_urls
        .iter()
        .chain(configured.filter(|url| !member.peer_urls.contains(url)))
        .cloned()
        .collect()
}

impl PeerIo for PeerLinks {
    fn send(&mut self, messages: Vec<Message>) {
        self.links.send(messages);
    }

    fn set_members(&mut self, members: &Membership) {
        let urls: Vec<(MemberId, Vec<String>)> = members
            .list()
            .iter()
            .map(|member| (member.id, dial_urls(member, &self.configured)))
            .collect();
        self.links.set_members(&urls, &members.removed().collect::<Vec<_>>());
    }

    fn connected_for(&self, member: MemberId) -> Option<Duration> {
        self.links.connected_for(member)
    }

    fn request(&mut self, to: MemberId, number: u64, body: Bytes) {
        self.report(number, self.links.request(to, body));
    }

    fn probe(&mut self, to: MemberId, number: u64, body: Bytes) {
        self.report(number, self.links.probe(to, body));
    }

    fn received_bytes(&self, member: MemberId) -> u64 {
        self.links.received_bytes(member)
    }

    fn send_snapshot(&mut self, message: Message, snapshot: Box<SnapshotReader>) {
        let own = self.own.clone();
        let to = message.to;
        let sent = self.links.send_snapshot(message, snapshot);
        let report = async move {
            let sent = sent.await;
            match &sent {
                Ok(()) => log::info!(to:% = to; "snapshot sent"),
                Err(error) => log::warn!(to:% = to, error:% = error; "failed to send snapshot"),
            }
            own.on_snapshot_sent(to, sent.is_ok());
        };
        self.links.executor().spawn(report).detach();
    }
}

impl Drop for PeerLinks {
    fn drop(&mut self) {
        self.links.stop();
    }
}

/// Passes the transport's inbound traffic to the [`Handle`].
struct Inbound(Handle);

impl PeerHandler for Inbound {
    fn receive(&self, message: Message) {
        self.0.receive(message);
    }

    fn question(&self, from: MemberId, request: Bytes) -> BoxFuture<Bytes> {
        let own = self.0.clone();
        Box::pin(async move { own.handle_peer_request(from, request).await })
    }

    fn copy(&self, message: Message) -> Result<Box<dyn SnapshotSink>, String> {
        let incoming = self.0.receive_snapshot(&message).map_err(|fault| fault.to_string())?;
        Ok(Box::new(IncomingSnapshot { own: self.0.clone(), message, incoming }))
    }

    fn removed(&self, by: MemberId) {
        log::warn!(peer:% = by; "a peer reports that this member has been removed");
        self.0.on_removed();
    }

    fn gone(&self, member: MemberId) {
        self.0.on_peer_down(member);
    }

    fn dialed(&self, member: MemberId, is_admitted: bool) {
        self.0.on_dialed(member);
        if is_admitted {
            self.0.on_peer_up(member);
        }
    }

    fn connected(&self) {
        self.0.on_connected();
    }
}

/// Receives one snapshot from the transport.
struct IncomingSnapshot {
    own: Handle,
    message: Message,
    incoming: SnapshotReceiver,
}

impl SnapshotSink for IncomingSnapshot {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.incoming.write(bytes).map_err(|fault| io::Error::other(fault.to_string()))
    }

    fn finish(self: Box<Self>) -> io::Result<()> {
        let IncomingSnapshot { own, message, incoming } = *self;
        own.finish_snapshot(message, incoming).map_err(|fault| io::Error::other(fault.to_string()))
    }
}
