//! HTTP requests whose handler reads the body as it arrives, and may stream its response or take
//! over the connection. [`Endpoints::is_exchange`](super::service::Endpoints::is_exchange) selects them.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use http::Request;
use smol::Executor;

use super::budget::Budget;
use super::service::{Body, Peer};
use crate::net::BoxFuture;
use crate::net::stream::Stream;

/// How long the body of a request may take, unless it is a stream of messages.
pub(crate) const BODY_TIMEOUT: Duration = Duration::from_secs(60);
/// A growing buffer can be this many times larger than its contents.
pub(crate) const BUFFER_GROWTH: usize = 2;

/// The body of a request or response, in chunks. An error is final, and means that the body is
/// incomplete.
pub type Chunks = BoxStream<'static, io::Result<Bytes>>;

/// Serves a connection in another protocol, after a `101 Switching Protocols` response.
pub type Upgrade = Box<dyn FnOnce(Stream) -> BoxFuture<()> + Send>;

/// A request whose body has not been read. The handler must charge what it keeps of the body.
pub struct Exchange {
    /// The method, URI, version and headers.
    pub head: Request<()>,
    /// The body.
    pub body: Chunks,
    /// What the connection provides.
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
    /// Budget for requests being read or handled.
    pub requests: Arc<Budget>,
    /// Budget for unsent unary responses.
    pub replies: Arc<Budget>,
    /// Budget for unsent stream responses.
    pub streamed: Arc<Budget>,
    /// Budget for memory that unary responses retain besides their chunks.
    pub lists: Arc<Budget>,
    /// The same for streams.
    pub streamed_lists: Arc<Budget>,
}

/// What follows the headers of a response. The connection charges each chunk until it is written.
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

impl From<Body> for Payload {
    fn from(body: Body) -> Payload {
        match body {
            Body::Whole(bytes) => Payload::Whole(bytes),
            Body::Pieces(pieces) => Payload::Chunked(pieces.map(Ok).boxed()),
        }
    }
}
