//! The traits that an application implements to serve gRPC calls and HTTP requests.
//!
//! A unary handler runs inside its connection's task and must not block. Most streaming handlers
//! get a task of their own. Either kind is dropped at its current await point when the client
//! resets the stream, the connection closes or the deadline passes, so handlers must release their
//! resources in `Drop`.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use futures_util::stream::{self, BoxStream};
use http::{Request, Response};
use smol::Executor;

use super::intake::Intake;
pub use super::route::{MethodId, Route};
use super::stream::{MessageObserver, RequestStream, ResponseSender};
use crate::grpc::metadata::Metadata;
use crate::grpc::{Code, Status};
use crate::http2::RequestHeaders;
use crate::memory::Budget;
use crate::net::{self, BoxFuture};

/// Target size of one chunk of a large response, in bytes.
pub(crate) const CHUNK_BYTES: usize = 64 * 1024;

/// A large response is abandoned when its client reads none of it for this long, because an
/// unfinished response keeps the application from freeing the data that it is made from.
pub(crate) const RESPONSE_STALL_TIMEOUT: Duration = Duration::from_mins(5);

/// How long the body of a request may take, unless it is a stream of messages.
pub(crate) const BODY_TIMEOUT: Duration = Duration::from_mins(1);
/// A growing buffer can be this many times larger than its contents.
pub(crate) const BUFFER_GROWTH: usize = 2;

/// The gRPC services of a listener.
pub trait Services: Send + Sync + 'static {
    /// Resolves `/service/method`.
    fn find(&self, service: &str, method: &str) -> Route;

    /// Handles a unary call.
    ///
    /// If `message` arrived in one read, it is a slice of the connection's read buffer. Copy any
    /// part that is kept for long, or it keeps the whole buffer alive.
    fn unary(
        self: Arc<Self>,
        method: MethodId,
        call: Call,
        message: Bytes,
    ) -> BoxFuture<Result<UnaryResponse, Status>>;

    /// Handles a streaming call. The call ends when the future does, after its queued responses are
    /// sent.
    fn stream(
        self: Arc<Self>,
        method: MethodId,
        call: Call,
        requests: RequestStream,
        replies: ResponseSender,
    ) -> BoxFuture<Result<(), Status>>;

    /// Reports that a call to a known method has started. A unary call starts once its request has
    /// arrived.
    fn started(&self, _method: MethodId) {}

    /// Reports a request message. The size is after decompression, without the gRPC prefix.
    fn received(&self, _method: MethodId, _bytes: usize) {}

    /// Reports a response message that was handed to the connection.
    fn sent(&self, _method: MethodId, _bytes: u64) {}

    /// Reports that a call has ended. Called exactly once per [`Services::started`].
    fn handled(&self, _method: MethodId, _code: Code, _took: Duration) {}
}

impl MessageObserver for Arc<dyn Services> {
    fn on_received(&self, method: MethodId, bytes: usize) {
        self.received(method, bytes);
    }

    fn on_sent(&self, method: MethodId, bytes: u64) {
        self.sent(method, bytes);
    }
}

/// The response message of a unary call.
pub enum UnaryResponse {
    /// A message that is complete in memory.
    Whole(Bytes),
    /// A message that is produced in chunks of about 64 KiB as the client reads it.
    Pieces {
        /// Length of the message in bytes. If the chunks add up to another length, the stream is
        /// reset.
        total: u32,
        /// Bytes to reserve while a chunk is produced: at least half of its largest possible size.
        reserve: u32,
        /// The chunks in order. The first must be ready; each later one is polled only when the
        /// response budget has capacity.
        pieces: Pin<Box<dyn Stream<Item = Bytes> + Send>>,
    },
}

impl UnaryResponse {
    /// Sends a complete `message` in chunks, and keeps `reservation` until the last one is taken.
    pub fn buffered(message: Bytes, reservation: impl Send + 'static) -> UnaryResponse {
        let total = u32::try_from(message.len()).expect("a gRPC message is under 4 GiB");
        let pieces = stream::unfold((message, reservation), async |(mut message, reservation)| {
            let chunk = message.split_to(message.len().min(CHUNK_BYTES));
            (!chunk.is_empty()).then_some((chunk, (message, reservation)))
        });
        UnaryResponse::Pieces { total, reserve: CHUNK_BYTES as u32, pieces: Box::pin(pieces) }
    }
}

impl From<Bytes> for UnaryResponse {
    fn from(message: Bytes) -> UnaryResponse {
        UnaryResponse::Whole(message)
    }
}

/// The metadata, client, deadline and memory budgets of one call.
#[derive(Clone)]
pub struct Call {
    /// The request headers, which include the metadata.
    pub head: Arc<RequestHeaders>,
    /// The client.
    pub peer: Arc<Peer>,
    /// The deadline, on the clock of [`crate::net::timers::Timers::now`]. The server enforces it,
    /// so handlers need not.
    pub deadline: Option<Duration>,
    /// The connection's budget for response bytes that wait to be sent.
    pub replies: Arc<Budget>,
    /// The connection's budget for memory that unfinished responses retain besides their chunks,
    /// such as the list of rows still to send.
    pub lists: Arc<Budget>,
}

impl Metadata for RequestHeaders {
    fn get(&self, key: &str) -> Option<&[u8]> {
        RequestHeaders::get(self, key)
    }
}

/// The remote end of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The remote address.
    pub addr: PeerAddr,
    /// Whether the connection uses TLS.
    pub tls: bool,
    /// The common name of the client certificate, if one was required and verified. Never empty.
    pub common_name: Option<String>,
}

/// The address of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerAddr {
    /// A TCP address.
    Tcp(SocketAddr),
    /// A Unix socket or an in-memory pipe, which has no address.
    Local,
}

impl PeerAddr {
    /// The IP address, if there is one.
    pub fn ip(&self) -> Option<IpAddr> {
        match self {
            PeerAddr::Tcp(addr) => Some(addr.ip()),
            PeerAddr::Local => None,
        }
    }
}

impl std::fmt::Display for PeerAddr {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            PeerAddr::Tcp(addr) => addr.fmt(f),
            PeerAddr::Local => f.write_str("@"),
        }
    }
}

/// The handler for a listener's HTTP requests other than gRPC, over both HTTP/1.1 and HTTP/2.
pub trait Endpoints: Send + Sync + 'static {
    /// Handles one request, whose body has been read in full. The server strips the response body
    /// for `HEAD`. The host is in the URI's authority over HTTP/2, and in `Host` over HTTP/1.1.
    fn answer(
        self: Arc<Self>,
        peer: Arc<Peer>,
        request: Request<Bytes>,
    ) -> BoxFuture<Response<Bytes>>;

    /// Whether the response to a request may be far larger than 16 KiB. Such a request waits while
    /// memory is scarce.
    fn has_large_response(&self, _head: &Request<()>) -> bool {
        false
    }

    /// Whether a request's body is a stream of messages, which the client may pause for any time
    /// without counting as stalled.
    fn may_idle(&self, _head: &Request<()>) -> bool {
        false
    }

    /// Whether a request goes to [`Endpoints::exchange`] instead.
    fn is_exchange(&self, _head: &Request<()>) -> bool {
        false
    }

    /// Handles a request whose body has not been read. The future and the response's chunks are
    /// dropped when the client goes away. Implement it together with [`Endpoints::is_exchange`].
    fn exchange(self: Arc<Self>, _exchange: Exchange) -> BoxFuture<Response<Payload>> {
        unreachable!("`is_exchange` selected a request that has no handler")
    }
}

/// The body of a request or response, in chunks. An error is final, and means that the body is
/// incomplete.
pub type Chunks = BoxStream<'static, io::Result<Bytes>>;

/// Serves a connection in another protocol, after a `101 Switching Protocols` response.
pub type Upgrade = Box<dyn FnOnce(net::stream::Stream) -> BoxFuture<()> + Send>;

/// A request whose body has not been read. The handler must charge what it keeps of the body.
pub struct Exchange {
    /// The method, URI, version and headers.
    pub head: Request<()>,
    /// The body.
    pub body: Chunks,
    /// The resources that the connection provides.
    pub resources: ExchangeResources,
}

/// The client, limits and memory budgets of the connection that carries an [`Exchange`].
#[derive(Clone)]
pub struct ExchangeResources {
    /// The client.
    pub peer: Arc<Peer>,
    /// The connection's executor, for work that must go on while the client is not reading.
    pub executor: Arc<Executor<'static>>,
    /// Largest request message, in bytes.
    pub message_limit: usize,
    /// Budget for small requests being read or handled.
    pub requests: Arc<Budget>,
    /// Admits large requests.
    pub(crate) intake: Arc<Intake>,
    /// Limits the connection's unary calls that run at once. The unit is calls, not bytes.
    pub(crate) running: Arc<Budget>,
    /// Budget for unsent unary responses.
    pub replies: Arc<Budget>,
    /// Budget for unsent stream responses.
    pub streamed: Arc<Budget>,
    /// Budget for memory that unary responses retain besides their chunks.
    pub lists: Arc<Budget>,
    /// The same for streams.
    pub streamed_lists: Arc<Budget>,
}

/// The body of a response, or a protocol upgrade. The connection charges each chunk until it is
/// written.
pub enum Payload {
    /// A body that is complete in memory.
    Whole(Bytes),
    /// One long body, charged to [`ExchangeResources::replies`].
    Chunked(Chunks),
    /// A stream of messages, charged to [`ExchangeResources::streamed`].
    Streamed(Chunks),
    /// Another protocol. Only an HTTP/1.1 request can be upgraded.
    Upgrade(Upgrade),
}
