//! Outbound connections to a peer, with reconnection.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use event_listener::Event;
use futures_lite::future;
use smol::Task;

use super::connection::{CloseReason, FrameHandler, Params, UNEXPECTED_FRAME, drive};
use super::dial::{OPEN_TIMEOUT, dial_and_handshake};
use super::frame::Frame;
use super::handshake::{Hello, Lane, Refusal};
use super::message::{self, Fields};
use super::outbox::{Outbound, Outbox, Overflow, kind};
use super::requests::Requests;
use super::{Shared, WARN_INTERVAL};
use crate::metrics::PeerCounts;
use crate::net::stream::Stream;
use crate::net::timers::with_timeout;
use crate::raft::{Body, MemberId, Message};

/// Initial and maximum delay before reconnecting. The delay doubles after each failure.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));
/// How much earlier than the outbound connection the peer's own connection may have arrived, for
/// both to count as one.
const DIAL_BACK_WINDOW: Duration = Duration::from_secs(1);
/// Capacity of the urgent queue, in bytes: several hundred messages.
const URGENT_QUEUE_BYTES: usize = 64 * 1024;
/// Capacity of the entries queue, in bytes: more than Raft allows in flight.
pub const ENTRIES_QUEUE_BYTES: usize = 16 << 20;
/// Capacity of the request queue, in bytes.
const REQUEST_QUEUE_BYTES: usize = 16 << 20;

/// The state that all outbound connections to one member share.
pub struct Peer {
    pub id: MemberId,
    urls: Vec<String>,
    /// Index into `urls`, modulo its length, of the URL being tried or in use.
    url: AtomicUsize,
    urgent: Outbox,
    entries: Outbox,
    pub requests: Requests,
    pub probes: Requests,
    /// Notified when the peer connects to this member, which cuts the reconnection delay short.
    peer_dialed_in: Event,
    is_connected: AtomicBool,
    times: Mutex<ConnectionTimes>,
    pub counts: Arc<PeerCounts>,
}

/// Times on the transport's clock, for the urgent lane.
#[derive(Default)]
struct ConnectionTimes {
    /// When the peer last connected to this member.
    dialed_in: Option<Duration>,
    /// When the two members last became connected. As in etcd, the first of the two directions
    /// counts.
    connected: Duration,
}

/// One of the lasting connections to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Channel {
    Urgent,
    Entries,
    Requests,
    /// A second connection of the request lane, for the small requests that must not queue behind
    /// data.
    Probes,
}

impl Channel {
    fn lane(self) -> Lane {
        match self {
            Channel::Urgent => Lane::Urgent,
            Channel::Entries => Lane::Entries,
            Channel::Requests | Channel::Probes => Lane::Requests,
        }
    }
}

/// The outbound connections to a member. Dropping the link closes them.
pub struct Link {
    peer: Arc<Peer>,
    #[allow(dead_code)] // held so that dropping the link cancels them
    tasks: [Task<()>; 4],
}

impl Link {
    pub fn open(shared: &Arc<Shared>, id: MemberId, urls: Vec<String>) -> Link {
        let peer = Arc::new(Peer {
            id,
            urls,
            url: AtomicUsize::new(0),
            urgent: Outbox::new(URGENT_QUEUE_BYTES, Overflow::DropOldest),
            entries: Outbox::new(ENTRIES_QUEUE_BYTES, Overflow::Refuse),
            requests: Requests::new(REQUEST_QUEUE_BYTES),
            probes: Requests::new(URGENT_QUEUE_BYTES),
            peer_dialed_in: Event::new(),
            is_connected: AtomicBool::new(false),
            times: Mutex::default(),
            counts: shared.counts(id),
        });
        let channels = [Channel::Urgent, Channel::Entries, Channel::Requests, Channel::Probes];
        Link {
            tasks: channels.map(|channel| {
                shared.context.executor.spawn(maintain(shared.clone(), peer.clone(), channel))
            }),
            peer,
        }
    }

    pub fn peer(&self) -> Arc<Peer> {
        self.peer.clone()
    }

    /// Whether the urgent lane is connected.
    pub fn is_connected(&self) -> bool {
        self.peer.is_connected.load(Ordering::Relaxed)
    }

    /// When the current connection began, if there is one.
    pub fn connected_since(&self) -> Option<Duration> {
        self.is_connected().then(|| self.peer.times().connected)
    }

    /// Records that the peer has connected to this member, and retries the outbound connections.
    pub fn on_dialed_in(&self, now: Duration) {
        self.peer.times().dialed_in = Some(now);
        self.peer.peer_dialed_in.notify(usize::MAX);
    }

    pub fn has_urls(&self, urls: &[String]) -> bool {
        self.peer.urls == urls
    }

    pub fn send(&self, message: Message) {
        let outbox = match message.body {
            // Empty appends too: an append that overtakes another would be rejected.
            Body::Append { .. } => &self.peer.entries,
            _ => &self.peer.urgent,
        };
        if !outbox.push(Outbound::Message(message)) {
            self.peer.counts.sent_failures.inc();
        }
    }
}

impl Peer {
    pub fn url(&self) -> &str {
        let index = self.url.load(Ordering::Relaxed) % self.urls.len().max(1);
        self.urls.get(index).map_or("", |url| url)
    }

    fn outbox(&self, channel: Channel) -> &Outbox {
        match channel {
            Channel::Urgent => &self.urgent,
            Channel::Entries => &self.entries,
            Channel::Requests => &self.requests.outbox,
            Channel::Probes => &self.probes.outbox,
        }
    }

    fn times(&self) -> MutexGuard<'_, ConnectionTimes> {
        self.times.lock().expect("lock poisoned")
    }

    /// Cleans up after the channel's connection was lost or could not be established.
    fn on_disconnect(&self, channel: Channel) {
        match channel {
            // Raft resends the entries once the peer reports its log position.
            Channel::Entries => {
                let lost = self
                    .entries
                    .clear()
                    .iter()
                    .filter(|outbound| matches!(outbound, Outbound::Message(_)))
                    .count();
                self.counts.sent_failures.add(lost as u64);
            }
            Channel::Requests => self.requests.fail_all(),
            Channel::Probes => self.probes.fail_all(),
            // The latest votes and heartbeats stay queued for the next connection, although they
            // will be stale.
            Channel::Urgent => self.counts.sent_failures.inc(),
        }
    }
}

/// Keeps one channel connected, reconnecting with exponential backoff. Those for requests connect
/// only on demand.
async fn maintain(shared: Arc<Shared>, peer: Arc<Peer>, channel: Channel) {
    let timers = &*shared.context.timers;
    let mut backoff = BACKOFF.0;
    loop {
        if channel.lane() == Lane::Requests {
            peer.outbox(channel).wait_nonempty().await;
        }
        let peer_dialed_in = peer.peer_dialed_in.listen();
        let tried = peer.url.load(Ordering::Relaxed);
        match open(&shared, &peer, channel.lane()).await {
            Ok(stream) => {
                let began = timers.now();
                run_connection(&shared, &peer, channel, stream).await;
                // Reset the backoff after a connection that lasted.
                if timers.now().saturating_sub(began) > OPEN_TIMEOUT {
                    backoff = BACKOFF.0;
                }
            }
            Err(why) => {
                let text = format!("cannot connect to member {} at {}: {why}", peer.id, peer.url());
                // The other channels fail for the same reason.
                if channel == Channel::Urgent
                    && shared.throttle.should_log(&text, WARN_INTERVAL, timers.now())
                {
                    log::warn!(member:% = peer.id, url:% = peer.url(); "cannot connect to peer, retrying: {why}");
                }
                // Advance once for all channels that tried this URL: two steps could lead back to
                // it.
                let _ = peer.url.compare_exchange(
                    tried,
                    tried.wrapping_add(1),
                    Ordering::Relaxed,
                    Ordering::Relaxed,
                );
            }
        }
        peer.on_disconnect(channel);
        future::or(timers.sleep(backoff), peer_dialed_in).await;
        backoff = (backoff * 2).min(BACKOFF.1);
    }
}

/// Drives one outbound connection until it ends.
async fn run_connection(shared: &Arc<Shared>, peer: &Peer, channel: Channel, stream: Stream) {
    let params = Params {
        timers: &*shared.context.timers,
        counts: &peer.counts,
        frame_limit: shared.context.frame_limit,
        keepalive: Some(if channel == Channel::Urgent { kind::PING } else { kind::BEAT }),
    };
    if channel.lane() != Lane::Requests {
        shared.handler.connected();
    }
    if channel != Channel::Urgent {
        let end = drive(
            stream,
            peer.outbox(channel),
            params,
            &mut ResponseHandler { shared, peer, channel },
        )
        .await;
        return log::debug!(member:% = peer.id, lane:? = channel; "lost a connection to peer: {end}");
    }
    log::info!(member:% = peer.id, url:% = peer.url(); "connected to peer");
    // Start scripts conclude from etcd's text that the cluster still accepts this member.
    log::info!("local-member-id":% = shared.own.member, "remote-peer-id":% = peer.id; "established TCP streaming connection with remote peer");
    let active = Active::new(peer, params.timers.now());
    let end =
        drive(stream, &peer.urgent, params, &mut ResponseHandler { shared, peer, channel }).await;
    drop(active);
    peer.counts.disconnected.inc();
    log::warn!(member:% = peer.id, url:% = peer.url(); "lost the connection to peer: {end}");
    if matches!(end, CloseReason::Closed) {
        shared.handler.gone(peer.id);
    }
}

/// Marks the peer as connected until dropped. A drop guard is needed because removing the member
/// cancels the task at any await point.
struct Active<'a>(&'a Peer);

impl Active<'_> {
    fn new(peer: &Peer, now: Duration) -> Active<'_> {
        let mut times = peer.times();
        times.connected =
            times.dialed_in.take().filter(|at| now <= *at + DIAL_BACK_WINDOW).unwrap_or(now);
        peer.is_connected.store(true, Ordering::Relaxed);
        peer.counts.active.set(1);
        Active(peer)
    }
}

impl Drop for Active<'_> {
    fn drop(&mut self) {
        self.0.is_connected.store(false, Ordering::Relaxed);
        self.0.counts.active.set(0);
    }
}

/// Handles the responses and Raft messages that arrive on an outbound connection.
struct ResponseHandler<'a> {
    shared: &'a Arc<Shared>,
    peer: &'a Peer,
    channel: Channel,
}

impl FrameHandler for ResponseHandler<'_> {
    async fn handle_frame(&mut self, frame: Frame) -> Result<(), CloseReason> {
        match frame.kind {
            kind::MESSAGE => self.shared.receive(self.peer.id, frame.body),
            kind::RESPONSE => {
                let mut fields = Fields(frame.body);
                let number = fields.number()?;
                let requests = if self.channel == Channel::Probes {
                    &self.peer.probes
                } else {
                    &self.peer.requests
                };
                requests.complete(number, fields.0);
                Ok(())
            }
            _ => Err(UNEXPECTED_FRAME.into()),
        }
    }
}

impl Shared {
    /// Decodes a Raft message from member `from`, checks its sender and recipient, and delivers it.
    pub fn receive(&self, from: MemberId, body: Bytes) -> Result<(), CloseReason> {
        let message = message::read(body)?;
        if message.from != from || message.to != self.own.member {
            return Err("the message's sender or recipient does not match the connection".into());
        }
        self.handler.receive(message);
        Ok(())
    }
}

/// Connects to `peer` and completes the handshake. The error text is meant for logging.
pub async fn open(shared: &Shared, peer: &Peer, lane: Lane) -> Result<Stream, String> {
    let hello = Hello::new(lane, shared.own, peer.id);
    let opened = dial_and_handshake(&shared.context.dial, peer.url(), &hello);
    match with_timeout(&*shared.context.timers, OPEN_TIMEOUT, opened).await {
        Some(Ok(Ok(stream))) => Ok(stream),
        Some(Ok(Err(refusal))) => {
            match refusal {
                Refusal::Removed => shared.handler.removed(peer.id),
                Refusal::OtherCluster(_) => log_cluster_mismatch(shared, peer),
                _ => {}
            }
            Err(refusal.to_string())
        }
        Some(Err(why)) => Err(why),
        None => Err(format!("no response in {OPEN_TIMEOUT:?}")),
    }
}

/// Logs etcd's line, whose `error` field start scripts look for. [`Refusal::Abandoned`] must not
/// cause it, because such a script would delete what may be the newest data.
fn log_cluster_mismatch(shared: &Shared, peer: &Peer) {
    if shared.throttle.should_log(
        &format!("cluster of {}", peer.id),
        WARN_INTERVAL,
        shared.context.timers.now(),
    ) {
        log::warn!(
            "remote-peer-id":% = peer.id, error = "cluster ID mismatch";
            "request sent was ignored by remote peer due to cluster ID mismatch"
        );
    }
}
