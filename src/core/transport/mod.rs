//! The peer transport. It carries Raft messages, peer requests and snapshots to other members, and
//! passes incoming ones to a [`PeerHandler`]. A link reconnects by itself, and may drop, duplicate
//! or delay messages; Raft tolerates that.
//!
//! ```text
//! mod.rs         API for the server             frame.rs      length, kind, body, checksum
//! peer.rs        outbound connections           message.rs    encoding of Raft messages
//! acceptor.rs    inbound connections            handshake.rs  identities, version and lane
//! snapshot.rs    snapshot transfer, both sides  connection.rs read, write and keepalive loops
//! discovery.rs   queries before joining         outbox.rs     bounded send queue
//! dial.rs        peer URL to stream             requests.rs   requests that await a response
//! ```
//!
//! Each member opens its own connections to every peer, one per *lane*: one for small messages, one
//! for entries, one for peer requests, and one for each snapshot. Probes have another. So neither a
//! heartbeat nor a probe queues behind data, and entries never queue behind a snapshot.
//!
//! A message for an unreachable or unknown member is sent over that member's inbound connection.
//! Its peer URLs may be wrong, which only a working cluster can correct, or it may have a newer
//! configuration than this member.
//!
//! Invariants:
//! - No call from the server blocks, and every send queue is bounded.
//! - No input causes a panic, or an allocation much larger than the bytes received.
//! - Members of other clusters, and removed, abandoned and outdated members, are refused.

mod acceptor;
mod connection;
mod dial;
mod discovery;
mod frame;
mod handshake;
mod message;
mod outbox;
mod peer;
mod requests;
mod snapshot;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io::{self, Read};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use bytes::Bytes;
use event_listener::Event;
use smol::Executor;

use crate::metrics::PeerCounts;
use crate::net::BoxFuture;
use crate::net::timers::Timers;
use crate::raft::{MemberId, Message};

pub(crate) use acceptor::refuse_while_starting;
pub(crate) use dial::Dial;
pub use dial::Network;
pub(crate) use discovery::{DiscoveryConnection, DiscoveryFailure, query_cluster, request_as};
pub use handshake::PREFACE;

use outbox::Outbox;
use peer::Link;

/// Identifies a member and its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster's id.
    pub cluster: u64,
    /// The member's id.
    pub member: MemberId,
}

/// Handles input from peers. Methods run on the network threads and must not block, unless noted.
pub trait PeerHandler: Send + Sync + 'static {
    /// Handles a Raft message. The implementation may drop it.
    fn receive(&self, message: Message);
    /// Handles a peer request; the server defines the encoding of request and response. If `from`
    /// is 0, the sender has not joined yet and may be any host that can reach the peer URL, so the
    /// response should reveal only the cluster's membership.
    fn question(&self, from: MemberId, request: Bytes) -> BoxFuture<Bytes>;
    /// Starts to receive the snapshot that `announced`, a [`crate::raft::Body::Snapshot`],
    /// describes. Returns the sink for its data, or the reason for rejecting it. May block.
    fn copy(&self, announced: Message) -> Result<Box<dyn SnapshotSink>, String>;
    /// Reports that member `by` refused a connection because this member was removed from the
    /// cluster.
    fn removed(&self, by: MemberId);
    /// Reports that `member` closed its connection, which suggests that its process has exited.
    fn gone(&self, member: MemberId);
    /// Reports that `member` of this cluster has opened its urgent lane, and whether the handshake
    /// admits it.
    fn dialed(&self, _member: MemberId, _is_admitted: bool) {}
    /// Reports that this member has opened a lane for Raft messages. Earlier ones may be lost.
    fn connected(&self) {}
}

/// Receives a snapshot's data. Dropping the sink before `finish` discards the snapshot. Both
/// methods may block.
pub trait SnapshotSink: Send {
    /// Appends the next chunk.
    fn write(&mut self, bytes: &[u8]) -> io::Result<()>;
    /// Completes the snapshot after its checksum was verified. Returns once it is on disk.
    fn finish(self: Box<Self>) -> io::Result<()>;
}

/// Why a peer request got no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unreachable {
    /// The request was not sent, so a retry is safe.
    NotSent,
    /// The peer may or may not have received the request.
    Lost,
}

impl fmt::Display for Unreachable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Unreachable::NotSent => "the member cannot be reached",
            Unreachable::Lost => "the connection to the member was lost before it responded",
        })
    }
}

/// The transport's runtime dependencies and limits.
#[derive(Clone)]
pub struct TransportContext {
    /// Runs the connection tasks.
    pub executor: Arc<Executor<'static>>,
    /// The clock and timers.
    pub timers: Arc<dyn Timers>,
    /// Opens outbound connections.
    pub dial: Arc<dyn Dial>,
    /// The largest accepted message, request or response, in bytes. The largest allowed entry must
    /// fit.
    pub frame_limit: usize,
    /// Set while this member has no state and queries its peers to bootstrap. Peers that query it
    /// at the same time learn this through [`refuse_while_starting`].
    pub is_new: Arc<AtomicBool>,
}

/// A member's links to all its peers. Cheap to clone. [`Links::stop`] closes them.
#[derive(Clone)]
pub struct Links(Arc<Shared>);

struct Shared {
    own: Identity,
    handler: Arc<dyn PeerHandler>,
    context: TransportContext,
    members: Mutex<Members>,
    /// Notified when the set of removed members may have changed.
    removal: Event,
    throttle: LogThrottle,
}

#[derive(Default)]
struct Members {
    links: BTreeMap<MemberId, Link>,
    removed: BTreeSet<MemberId>,
    /// See [`Links::set_abandoned`].
    abandoned: BTreeSet<MemberId>,
    /// The send queues of inbound urgent connections, used as return routes.
    return_routes: BTreeMap<MemberId, Weak<Outbox>>,
}

impl Members {
    fn has_connection(&self, member: MemberId) -> bool {
        self.links.get(&member).is_some_and(Link::is_connected)
    }
}

impl Links {
    /// Creates a transport without peers. Add them with [`Links::set_members`].
    pub fn new(own: Identity, context: TransportContext, handler: Arc<dyn PeerHandler>) -> Links {
        let (members, removal, throttle) = Default::default();
        Links(Arc::new(Shared { own, handler, context, members, removal, throttle }))
    }

    /// Sets the members with their peer URLs, and the ids of removed members, and opens and closes
    /// links to match. This member's own entry is ignored.
    pub(crate) fn set_members(&self, members: &[(MemberId, Vec<String>)], removed: &[MemberId]) {
        let mut now = self.0.members();
        now.links.retain(|id, link| {
            members.iter().any(|(member, urls)| member == id && link.has_urls(urls))
        });
        for (id, urls) in members {
            if *id != self.0.own.member && !now.abandoned.contains(id) {
                now.links.entry(*id).or_insert_with(|| Link::open(&self.0, *id, urls.clone()));
            }
        }
        now.removed = removed.iter().copied().collect();
        drop(now);
        self.0.removal.notify(usize::MAX);
    }

    /// Sets the members that this one has removed without their cluster's consent. They are neither
    /// dialed nor admitted, and are not told that they were removed, because they may be a majority
    /// with newer data. Call it before any other method.
    pub(crate) fn set_abandoned(&self, abandoned: &[MemberId]) {
        self.0.members().abandoned = abandoned.iter().copied().collect();
    }

    /// Queues Raft messages without blocking. A message is dropped if its queue is full or there is
    /// no route.
    pub fn send(&self, messages: Vec<Message>) {
        let members = self.0.members();
        for message in messages {
            let connected = members.has_connection(message.to);
            match (
                members.links.get(&message.to),
                members.return_routes.get(&message.to).and_then(Weak::upgrade),
            ) {
                (Some(link), _) if connected => link.send(message),
                (_, Some(return_route)) => {
                    return_route.push(outbox::Outbound::Message(message));
                }
                (Some(link), None) => link.send(message),
                (None, None) => {
                    log::debug!(member:% = message.to; "dropped a Raft message: no route to the member")
                }
            }
        }
    }

    /// Whether an outbound connection to `member` is established.
    pub fn is_connected(&self, member: MemberId) -> bool {
        self.0.members().has_connection(member)
    }

    /// How long `member` has been connected, if it is.
    pub(crate) fn connected_for(&self, member: MemberId) -> Option<Duration> {
        let since = self.0.members().links.get(&member)?.connected_since()?;
        Some(self.0.context.timers.now().saturating_sub(since))
    }

    /// Sends a peer request and resolves to its response. The request is queued before this
    /// returns, and is never resent.
    pub fn request(
        &self,
        to: MemberId,
        request: Bytes,
    ) -> impl Future<Output = Result<Bytes, Unreachable>> + Send + 'static + use<> {
        requests::outcome(
            self.0.members().links.get(&to).and_then(|link| link.peer().requests.send(request)),
        )
    }

    /// Like [`Links::request`], for a small request that the peer answers at once. It waits behind
    /// no other kind.
    pub(crate) fn probe(
        &self,
        to: MemberId,
        request: Bytes,
    ) -> impl Future<Output = Result<Bytes, Unreachable>> + Send + use<> {
        requests::outcome(
            self.0.members().links.get(&to).and_then(|link| link.peer().probes.send(request)),
        )
    }

    /// The bytes that have arrived from `member` on any connection, including incomplete frames.
    pub(crate) fn received_bytes(&self, member: MemberId) -> u64 {
        self.0
            .members()
            .links
            .get(&member)
            .map_or(0, |link| link.peer().counts.received_bytes.get())
    }

    /// Sends the snapshot in `source` to the recipient of `announced`, a
    /// [`crate::raft::Body::Snapshot`]. Resolves once the recipient has it on disk, or with the
    /// reason for the failure. `source` is read on the blocking pool.
    pub fn send_snapshot(
        &self,
        announced: Message,
        source: Box<dyn Read + Send>,
    ) -> BoxFuture<Result<(), String>> {
        let link = self.0.members().links.get(&announced.to).map(Link::peer);
        let shared = self.0.clone();
        Box::pin(async move {
            let peer = link.ok_or_else(|| format!("{} is not a member", announced.to))?;
            snapshot::send(&shared, &peer, announced, source).await
        })
    }

    /// Serves an inbound connection, starting at its [`PREFACE`], until it closes. `from` is the
    /// remote address, for logging. `on_admitted` is called once the handshake has identified a
    /// member of this cluster.
    pub fn serve_connection(
        &self,
        stream: crate::net::stream::Stream,
        from: String,
        on_admitted: impl FnOnce() + Send + 'static,
    ) -> BoxFuture<()> {
        let shared = self.0.clone();
        Box::pin(async move { shared.accept(stream, from, on_admitted).await })
    }

    /// Closes all outbound connections and discards their queues.
    pub fn stop(&self) {
        self.0.members().links.clear();
    }

    /// The executor that runs the connection tasks.
    pub fn executor(&self) -> &Arc<Executor<'static>> {
        &self.0.context.executor
    }
}

impl Shared {
    fn members(&self) -> MutexGuard<'_, Members> {
        self.members.lock().expect("lock poisoned")
    }

    fn is_removed(&self, member: MemberId) -> bool {
        self.members().removed.contains(&member)
    }

    fn counts(&self, member: MemberId) -> Arc<PeerCounts> {
        crate::metrics::peer(self.own.member.0, member.0)
    }
}

/// Minimum interval between repeats of one warning.
const WARN_INTERVAL: Duration = Duration::from_mins(5);

/// Rate-limits repeated warnings.
#[derive(Default)]
pub struct LogThrottle(Mutex<BTreeMap<String, Duration>>);

impl LogThrottle {
    /// Returns whether `text` should be logged, and if so records it. False if it was recorded less
    /// than `interval` ago, or if 100 other texts were.
    pub(crate) fn should_log(&self, text: &str, interval: Duration, now: Duration) -> bool {
        const MAX_ENTRIES: usize = 100;
        let mut logged = self.0.lock().expect("lock poisoned");
        logged.retain(|_, at| now.saturating_sub(*at) < interval);
        let is_new = logged.len() < MAX_ENTRIES && !logged.contains_key(text);
        if is_new {
            logged.insert(text.to_owned(), now);
        }
        is_new
    }
}
