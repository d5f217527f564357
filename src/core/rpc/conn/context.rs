//! The services and shared state that one connection is served with.

use std::sync::Arc;

use bytes::Bytes;
use http::{Response, StatusCode, header};
use smol::Executor;

use super::settings::{ConnectionBudgets, ProcessBudgets, Settings};
use crate::memory::Budget;
use crate::net::BoxFuture;
use crate::net::stream::Stream;
use crate::net::timers::Timers;
use crate::rpc::intake::OVERLOADED;
use crate::rpc::service::{Endpoints, ExchangeResources, Peer, Services};

/// Most unary calls of one connection that run at once; the others wait. This keeps a single client
/// from filling the event loop's inbox.
const MAX_RUNNING_CALLS: usize = 2_000;

/// The protocols that a listener serves.
#[derive(Clone, Default)]
pub struct ListenerServices {
    /// The gRPC services. With `None`, gRPC calls fail with `Unimplemented`.
    pub services: Option<Arc<dyn Services>>,
    /// The handler for other HTTP requests. With `None`, they are rejected.
    pub endpoints: Option<Arc<dyn Endpoints>>,
    /// A further protocol on the same port.
    pub besides: Option<ExtraProtocol>,
}

/// A protocol other than HTTP that shares a listener and is recognised by its first bytes.
#[derive(Clone)]
pub struct ExtraProtocol {
    /// The bytes that its connections start with.
    pub preface: &'static [u8],
    /// Serves a connection until it closes. The arguments are the stream, with the preface still
    /// unread, the remote address, and a callback for when the remote end has been identified.
    pub serve: Arc<dyn Fn(Stream, String, MarkIdentified) -> BoxFuture<()> + Send + Sync>,
}

/// Marks a connection as identified, which protects it from eviction.
pub type MarkIdentified = Box<dyn FnOnce() + Send>;

/// Everything that the tasks of one connection need.
pub struct ConnectionContext {
    /// The limits.
    pub settings: Settings,
    /// The executor for the connection's streaming calls.
    pub executor: Arc<Executor<'static>>,
    /// The clock and timers.
    pub timers: Arc<dyn Timers>,
    /// The process-wide memory budgets.
    pub memory: ProcessBudgets,
    /// The services of the listener that accepted the connection.
    pub offer: ListenerServices,
    /// The client.
    pub peer: Arc<Peer>,
}

impl ConnectionContext {
    /// Creates the resources that the requests of this connection share. Call it once.
    pub(super) fn resources(&self, budgets: &ConnectionBudgets) -> ExchangeResources {
        ExchangeResources {
            peer: self.peer.clone(),
            executor: self.executor.clone(),
            message_limit: self.settings.message_limit(),
            requests: budgets.requests.clone(),
            intake: self.memory.intake(&self.timers),
            running: Budget::new(MAX_RUNNING_CALLS),
            replies: budgets.replies.clone(),
            streamed: budgets.streamed.clone(),
            lists: budgets.lists.clone(),
            streamed_lists: budgets.streamed_lists.clone(),
        }
    }
}

/// The response to an HTTP request whose body exceeds the request budget.
pub fn overloaded_response() -> Response<Bytes> {
    plain_text(StatusCode::SERVICE_UNAVAILABLE, format!("{}\n", OVERLOADED.message))
}

/// A plain-text HTTP response.
pub fn plain_text(status: StatusCode, text: impl Into<Bytes>) -> Response<Bytes> {
    Response::builder()
        .status(status)
        .header(header::CONTENT_TYPE, "text/plain; charset=utf-8")
        .body(text.into())
        .expect("status and header are valid")
}
