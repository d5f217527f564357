//! Requests to the cluster from a member that has not joined yet.

use std::sync::Arc;

use bytes::Bytes;
use futures_lite::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::connection::{CloseReason, FrameHandler, Params, drive, write_all};
use super::dial::{Dial, OPEN_TIMEOUT, dial_and_handshake, read_frame};
use super::frame::Frame;
use super::handshake::{Hello, Lane, Refusal};
use super::message::Fields;
use super::outbox::{Outbound, Outbox, Overflow, kind};
use super::{Identity, TransportContext};
use crate::metrics::PeerCounts;
use crate::net::stream::Stream;
use crate::net::timers::{Timers, with_timeout};
use crate::outgoing::Outgoing;
use crate::raft::MemberId;

/// Why peers did not respond to [`query_cluster`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiscoveryFailure {
    /// The failure of each URL, joined for logging.
    pub why: String,
    /// At least one peer has state and may respond later: it is starting, or slow.
    pub may_know: bool,
    /// At least one peer has no state either, and is bootstrapping too.
    pub is_new: bool,
}

impl From<String> for DiscoveryFailure {
    fn from(why: String) -> DiscoveryFailure {
        DiscoveryFailure { why, ..DiscoveryFailure::default() }
    }
}

/// Sends `request` to all `urls` concurrently. Each peer's [`super::PeerHandler::question`]
/// receives it from member 0. Returns the responses up to the first for which `suffices` is true,
/// and the failures seen until then.
pub async fn query_cluster<'a>(
    dial: &Arc<dyn Dial>,
    timers: &dyn Timers,
    urls: &'a [String],
    request: Bytes,
    frame_limit: usize,
    suffices: impl Fn(&Bytes) -> bool,
) -> (Vec<Bytes>, DiscoveryFailure) {
    let hello = anonymous_hello();
    let query = |url: &'a String| {
        let result = query_peer(dial, timers, url, &hello, request.clone(), frame_limit);
        async move {
            result.await.map_err(|failure| DiscoveryFailure {
                why: format!("{url}: {}", failure.why),
                ..failure
            })
        }
    };
    let mut results: FuturesUnordered<_> = urls.iter().map(query).collect();
    let mut responses = Vec::new();
    let mut failures = Vec::new();
    let mut summary = DiscoveryFailure::default();
    while let Some(response) = results.next().await {
        match response {
            Ok(response) => {
                let is_enough = suffices(&response);
                responses.push(response);
                if is_enough {
                    break;
                }
            }
            Err(DiscoveryFailure { why, may_know, is_new }) => {
                failures.push(why);
                summary.may_know |= may_know;
                summary.is_new |= is_new;
            }
        }
    }
    failures.sort_unstable();
    (responses, DiscoveryFailure { why: failures.join("; "), ..summary })
}

fn anonymous_hello() -> Hello {
    Hello::new(Lane::Discovery, Identity { cluster: 0, member: MemberId(0) }, MemberId(0))
}

/// A connection for a series of short requests from member 0. It sends no keepalives, so the peer
/// closes it after some idle seconds.
pub(crate) struct DiscoveryConnection(Stream);

impl DiscoveryConnection {
    const MAX_RESPONSE_BYTES: usize = 64 << 10;

    pub async fn open(
        context: &TransportContext,
        url: &str,
    ) -> Result<DiscoveryConnection, String> {
        let opened = with_timeout(
            &*context.timers,
            OPEN_TIMEOUT,
            dial_and_handshake(&context.dial, url, &anonymous_hello()),
        )
        .await;
        let answer = opened.ok_or_else(|| format!("no response in {OPEN_TIMEOUT:?}"))??;
        answer.map(DiscoveryConnection).map_err(|refusal| refusal.to_string())
    }

    /// After an error or a cancellation, the connection is unusable.
    pub async fn request(&mut self, request: Bytes) -> Result<Bytes, String> {
        let outbox = Outbox::new(usize::MAX, Overflow::Refuse);
        outbox.push(Outbound::Request(0, request));
        let mut out = Outgoing::new();
        outbox.take(&mut out);
        write_all(&mut self.0, &mut out).await.map_err(|error| error.to_string())?;
        loop {
            let frame = read_frame(&mut self.0, Self::MAX_RESPONSE_BYTES).await?;
            if frame.kind == kind::RESPONSE {
                let mut fields = Fields(frame.body);
                fields.number()?;
                return Ok(fields.0);
            }
        }
    }
}

/// Sends `request` to member `to` as the member `from`, on a connection of its own. Tries `urls` in
/// turn, so the request may be handled more than once.
pub(crate) async fn request_as(
    context: &TransportContext,
    from: Identity,
    to: MemberId,
    urls: &[String],
    request: Bytes,
) -> Result<Bytes, String> {
    let hello = Hello::new(Lane::Requests, from, to);
    let mut failures = Vec::new();
    for url in urls {
        match query_peer(
            &context.dial,
            &*context.timers,
            url,
            &hello,
            request.clone(),
            context.frame_limit,
        )
        .await
        {
            Ok(response) => return Ok(response),
            Err(failure) => failures.push(format!("{url}: {}", failure.why)),
        }
    }
    Err(failures.join("; "))
}

async fn query_peer(
    dial: &Arc<dyn Dial>,
    timers: &dyn Timers,
    url: &str,
    hello: &Hello,
    request: Bytes,
    frame_limit: usize,
) -> Result<Bytes, DiscoveryFailure> {
    let refused = |refusal: Refusal| DiscoveryFailure {
        why: refusal.to_string(),
        may_know: refusal == Refusal::Starting(false),
        is_new: refusal == Refusal::Starting(true),
    };
    let late = || format!("no response in {OPEN_TIMEOUT:?}");
    let stream = with_timeout(timers, OPEN_TIMEOUT, dial_and_handshake(dial, url, hello))
        .await
        .ok_or_else(late)??
        .map_err(refused)?;
    let outbox = Outbox::new(usize::MAX, Overflow::Refuse);
    outbox.push(Outbound::Request(0, request));
    let mut response = FirstResponse(None);
    let counts = PeerCounts::new();
    let exchange = drive(
        stream,
        &outbox,
        Params { timers, counts: &counts, frame_limit, keepalive: None },
        &mut response,
    );
    match with_timeout(timers, OPEN_TIMEOUT, exchange).await {
        Some(end) => response.0.ok_or_else(|| end.to_string().into()),
        // The peer is probably waiting for its leader, which may have lost its quorum without
        // noticing yet.
        None => Err(DiscoveryFailure { why: late(), may_know: true, is_new: false }),
    }
}

/// Keeps the first response and closes the connection.
struct FirstResponse(Option<Bytes>);

impl FrameHandler for FirstResponse {
    async fn handle_frame(&mut self, frame: Frame) -> Result<(), CloseReason> {
        let mut fields = Fields(frame.body);
        fields.number()?;
        self.0 = Some(fields.0);
        Err(CloseReason::Done)
    }
}
