//! Inbound peer connections.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::{AsyncReadExt, future};
use smol::lock::Semaphore;

use super::connection::{CloseReason, FrameHandler, Params, UNEXPECTED_FRAME, drive, write_all};
use super::dial::read_frame;
use super::frame::{self, Frame};
use super::handshake::{self, Hello, Lane, PREFACE, Refusal, UPGRADE_TOGETHER, VERSIONS};
use super::message::Fields;
use super::outbox::{Outbound, Outbox, Overflow, kind};
use super::peer::ENTRIES_QUEUE_BYTES;
use super::{Identity, Shared, WARN_INTERVAL, snapshot};
use crate::metrics::PeerCounts;
use crate::net::stream::Stream;
use crate::net::timers::{Timers, with_timeout};
use crate::outgoing::Outgoing;
use crate::raft::MemberId;

/// Time limit for receiving the [`Hello`].
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum concurrent requests per connection. At the limit the connection is not read, which
/// applies backpressure.
const MAX_CONCURRENT_REQUESTS: usize = 256;
/// Frame size limit for senders that have not joined, in bytes. They only send a short request.
const DISCOVERY_FRAME_LIMIT: usize = 4 << 10;
/// Capacity of the response queue, in bytes.
const RESPONSE_QUEUE_BYTES: usize = 1 << 20;

/// Refuses a peer that connects before this member has started. The peer may be starting too, and
/// waiting for a response. `is_new` reports that this member has no state yet, as far as it knows.
/// `on_dialed` receives the member that the peer expects at this address.
pub(crate) async fn refuse_while_starting(
    mut stream: Stream,
    timers: Arc<dyn Timers>,
    is_new: bool,
    on_dialed: impl FnOnce(Identity),
) {
    let exchange = async {
        let hello = read_hello(&mut stream).await.ok()?;
        if hello.lane == Lane::Urgent {
            on_dialed(Identity { cluster: hello.from.cluster, member: hello.to });
        }
        write_frame(&mut stream, handshake::REFUSED, &Refusal::Starting(is_new)).await.ok()
    };
    with_timeout(&*timers, HELLO_TIMEOUT, exchange).await;
}

impl Shared {
    /// Performs the handshake, then serves the connection until it closes.
    pub async fn accept(
        self: Arc<Self>,
        mut stream: Stream,
        address: String,
        on_admitted: impl FnOnce(),
    ) {
        let hello =
            match with_timeout(&*self.context.timers, HELLO_TIMEOUT, read_hello(&mut stream)).await
            {
                Some(Ok(hello)) => hello,
                Some(Err(why)) => {
                    return self.warn_throttled(&address, &format!("peer handshake failed: {why}"));
                }
                None => return log::debug!(address:% = address; "peer handshake timed out"),
            };
        let checked = self.check(&hello);
        if hello.lane == Lane::Urgent && hello.from.cluster == self.own.cluster {
            self.handler.dialed(hello.from.member, checked.is_ok());
        }
        if let Err(refusal) = checked {
            let reason = self.describe_refusal(&hello, refusal);
            self.warn_throttled(
                &address,
                &format!("refused a connection from member {}: {reason}", hello.from.member),
            );
            let _ = write_frame(&mut stream, handshake::REFUSED, &refusal).await;
            return;
        }
        if hello.lane != Lane::Discovery {
            on_admitted();
        }
        if welcome(&mut stream).await.is_err() {
            return;
        }
        let end =
            future::or(self.serve(&hello, stream), self.until_removed(hello.from.member)).await;
        let text = format!("the connection from member {} closed: {end}", hello.from.member);
        // An oversized frame blocks replication to this member until the operator corrects the
        // limit.
        if matches!(&end, CloseReason::Broken(why) if why == frame::TOO_LONG) {
            self.warn_throttled(&address, &text);
        } else {
            log::debug!(address:% = address; "{text}");
        }
    }

    fn check(&self, hello: &Hello) -> Result<(), Refusal> {
        hello.check(self.own)?;
        if self.members().abandoned.contains(&hello.from.member) {
            return Err(Refusal::Abandoned);
        }
        if self.is_removed(hello.from.member) { Err(Refusal::Removed) } else { Ok(()) }
    }

    /// Explains a refusal to the operator of this member.
    fn describe_refusal(&self, hello: &Hello, refusal: Refusal) -> String {
        let Hello { from, to, .. } = hello;
        let own = self.own;
        match refusal {
            Refusal::Removed => "it has been removed from the cluster but is still running; stop it".into(),
            Refusal::Abandoned => {
                "this member was forced into a new cluster without it; run `sudo bramble cluster rejoin` there, or stop it".into()
            }
            Refusal::OtherVersion(_) if hello.versions.1 < VERSIONS.0 => UPGRADE_TOGETHER.into(),
            Refusal::OtherVersion(_) => format!(
                "it supports only versions {} to {} of the peer protocol, which this member does not; run the same release on both",
                hello.versions.0, hello.versions.1
            ),
            Refusal::OtherCluster(_) => format!(
                "it belongs to cluster {:x}, and this is cluster {:x}; one of the two was started with another --initial-cluster \
                 or --initial-cluster-token, or has the data directory of an earlier cluster",
                from.cluster, own.cluster
            ),
            // Start scripts look for etcd's text, in the parentheses.
            Refusal::OtherMember(_) => format!(
                "it dialed member {to}, but this is member {}; correct the peer URL that points here \
                 (ignored streaming request; ID mismatch)",
                own.member
            ),
            Refusal::Starting(_) => "this member is still starting".into(),
            Refusal::SameMember => {
                "it has this member's id; if it is another host, its data directory was copied from this one, and one of the two \
                 must be stopped"
                    .into()
            }
        }
    }

    fn warn_throttled(&self, address: &str, text: &str) {
        if self.throttle.should_log(
            &format!("{address} {text}"),
            WARN_INTERVAL,
            self.context.timers.now(),
        ) {
            log::warn!(address:% = address; "{text}");
        }
    }

    async fn until_removed(&self, member: MemberId) -> CloseReason {
        loop {
            let removal = self.removal.listen();
            if self.is_removed(member) {
                return CloseReason::Refused("the member was removed from the cluster".into());
            }
            removal.await;
        }
    }

    async fn serve(self: &Arc<Self>, hello: &Hello, stream: Stream) -> CloseReason {
        // Ignore the id that a sender claims on the discovery lane: the handshake does not check
        // it.
        let (from, counts) = match hello.lane {
            Lane::Discovery => (MemberId(0), Arc::default()),
            _ => (hello.from.member, self.counts(hello.from.member)),
        };
        // The urgent lane's return route may have to carry entries too.
        let outbox = Arc::new(match hello.lane {
            Lane::Urgent => Outbox::new(ENTRIES_QUEUE_BYTES, Overflow::DropOldest),
            _ => Outbox::new(RESPONSE_QUEUE_BYTES, Overflow::Refuse),
        });
        let mut params =
            self.params(&counts, if hello.lane == Lane::Urgent { None } else { Some(kind::BEAT) });
        if hello.lane == Lane::Discovery {
            params.frame_limit = DISCOVERY_FRAME_LIMIT;
        }
        let end = match hello.lane {
            Lane::Urgent | Lane::Entries => {
                if hello.lane == Lane::Urgent {
                    self.register_return_route(from, &outbox);
                }
                drive(stream, &outbox, params, &mut MessageHandler { shared: self, from }).await
            }
            Lane::Requests | Lane::Discovery => {
                let permits = Arc::new(Semaphore::new(MAX_CONCURRENT_REQUESTS));
                let mut handler = RequestHandler { shared: self, from, outbox: &outbox, permits };
                let end = drive(stream, &outbox, params, &mut handler).await;
                // Release the handlers that wait for queue capacity.
                outbox.close();
                end
            }
            Lane::Snapshot => snapshot::receive(self, from, stream, params).await,
        };
        if matches!(end, CloseReason::Broken(_)) {
            counts.received_failures.inc();
        }
        end
    }

    fn params<'a>(&'a self, counts: &'a PeerCounts, keepalive: Option<u8>) -> Params<'a> {
        Params {
            timers: &*self.context.timers,
            counts,
            frame_limit: self.context.frame_limit,
            keepalive,
        }
    }

    /// Registers an inbound connection as the return route to `member`, and retries the outbound
    /// connections now that the member is evidently up.
    fn register_return_route(&self, member: MemberId, return_route: &Arc<Outbox>) {
        let mut members = self.members();
        members.return_routes.retain(|_, route| route.strong_count() > 0);
        members.return_routes.insert(member, Arc::downgrade(return_route));
        if let Some(link) = members.links.get(&member) {
            link.on_dialed_in(self.context.timers.now());
        }
    }
}

async fn read_hello(stream: &mut Stream) -> Result<Hello, String> {
    let mut preface = [0; PREFACE.len()];
    stream.read_exact(&mut preface).await.map_err(|error| error.to_string())?;
    if preface != PREFACE {
        return Err("the remote side does not speak the peer protocol".into());
    }
    let frame = read_frame(stream, handshake::LIMIT).await?;
    if frame.kind != handshake::HELLO {
        return Err("the first frame is not a hello".into());
    }
    Ok(Hello::read(frame.body)?)
}

async fn welcome(stream: &mut Stream) -> std::io::Result<()> {
    let version = Bytes::copy_from_slice(&VERSIONS.1.to_le_bytes());
    write_frame(stream, handshake::WELCOME, &version).await
}

async fn write_frame(
    stream: &mut Stream,
    kind: u8,
    body: &impl frame::Body,
) -> std::io::Result<()> {
    let mut out = Outgoing::new();
    frame::put(&mut out, kind, body);
    write_all(stream, &mut out).await
}

/// Delivers the Raft messages of an inbound connection.
struct MessageHandler<'a> {
    shared: &'a Shared,
    from: MemberId,
}

impl FrameHandler for MessageHandler<'_> {
    async fn handle_frame(&mut self, frame: Frame) -> Result<(), CloseReason> {
        match frame.kind {
            kind::MESSAGE => self.shared.receive(self.from, frame.body),
            _ => Err(UNEXPECTED_FRAME.into()),
        }
    }
}

/// Handles the peer requests of an inbound connection concurrently.
struct RequestHandler<'a> {
    shared: &'a Arc<Shared>,
    from: MemberId,
    outbox: &'a Arc<Outbox>,
    permits: Arc<Semaphore>,
}

impl FrameHandler for RequestHandler<'_> {
    async fn handle_frame(&mut self, frame: Frame) -> Result<(), CloseReason> {
        if frame.kind != kind::REQUEST {
            return Err(UNEXPECTED_FRAME.into());
        }
        let mut fields = Fields(frame.body);
        let number = fields.number()?;
        let permit = self.permits.acquire_arc().await;
        let response = self.shared.handler.question(self.from, fields.0);
        let outbox = self.outbox.clone();
        let work = async move {
            let response = response.await;
            outbox.wait_for_capacity(response.len()).await;
            outbox.push(Outbound::Response(number, response));
            drop(permit);
        };
        self.shared.context.executor.spawn(work).detach();
        Ok(())
    }
}

/// Accepts any handshake, for a test that acts as the peer.
#[cfg(test)]
pub(crate) async fn accept_any_handshake(stream: &mut Stream) -> Lane {
    let hello = read_hello(stream).await.expect("a hello");
    welcome(stream).await.expect("the dialer is connected");
    hello.lane
}
