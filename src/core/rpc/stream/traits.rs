//! The transport-neutral interface of a streaming call.

use std::future::poll_fn;
use std::task::{Context, Poll};

use bytes::Bytes;

use crate::grpc::{Code, Status};
use crate::memory::Reservation;
use crate::rpc::route::MethodId;

/// The client reset the stream or its connection closed, so no response can reach it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientGone;

impl From<ClientGone> for Status {
    fn from(_: ClientGone) -> Status {
        Status::canceled()
    }
}

/// A source of encoded request messages.
pub trait Inbound {
    /// Returns the next message, or `None` once the client has half-closed the stream. An error is
    /// final, and the handler should return it.
    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>>;

    /// Like [`Inbound::poll_next`], for the one message that the handler keeps until the call ends.
    /// A transport with a request budget leaves that message charged.
    fn poll_next_retained(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        self.poll_next(cx)
    }
}

/// A sink for encoded response messages, with backpressure.
pub trait Outbound {
    /// Ready when one message may be sent.
    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ClientGone>>;

    /// Like [`Outbound::poll_ready`], before a message that needs much new memory, such as rows
    /// read from the disk. It also waits while memory is scarce.
    fn poll_ready_for_bulk(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ClientGone>> {
        self.poll_ready(cx)
    }

    /// Sends the concatenation of `parts` as one message. Call it at most once after each
    /// successful [`Outbound::poll_ready`].
    ///
    /// # Errors
    /// The client is gone.
    fn send(&mut self, parts: Vec<Bytes>) -> Result<(), ClientGone>;

    /// Like [`Outbound::send`] for a message in one part, which needs no list.
    ///
    /// # Errors
    /// The client is gone.
    fn send_whole(&mut self, message: Bytes) -> Result<(), ClientGone> {
        self.send(vec![message])
    }

    /// Whether the transport implements [`Outbound::send_piece`].
    fn takes_pieces(&self) -> bool {
        false
    }

    /// Like [`Outbound::send_whole`] for the next piece of a long message. The first piece comes
    /// with the message's `length`.
    ///
    /// # Errors
    /// The client is gone.
    fn send_piece(&mut self, _length: Option<usize>, _piece: Bytes) -> Result<(), ClientGone> {
        Err(ClientGone)
    }

    /// Reserves `bytes` for a message that is about to be built, and returns the size to aim for,
    /// which is smaller while memory is scarce. The default is for transports without a budget.
    fn reserve_message(&mut self, bytes: usize) -> (Option<Reservation>, usize) {
        (None, bytes)
    }

    /// Ready when the client is gone. The default is for transports that drop the handler instead.
    fn poll_client_closed(&mut self, _cx: &mut Context<'_>) -> Poll<()> {
        Poll::Pending
    }
}

/// Returns the next request message, or `None` once the client has half-closed the stream.
pub fn next(requests: &mut impl Inbound) -> impl Future<Output = Option<Result<Bytes, Status>>> {
    poll_fn(|cx| requests.poll_next(cx))
}

/// Returns the request of a call that requires one, and keeps it charged until the call ends.
pub async fn first(requests: &mut impl Inbound) -> Result<Bytes, Status> {
    poll_fn(|cx| requests.poll_next_retained(cx)).await.unwrap_or_else(|| Err(missing_request()))
}

/// Waits until the client can take a message, then sends it.
pub async fn send(responses: &mut impl Outbound, message: Bytes) -> Result<(), ClientGone> {
    poll_fn(|cx| responses.poll_ready(cx)).await?;
    responses.send_whole(message)
}

/// Waits until the client can take a message, then calls [`Outbound::reserve_message`].
pub async fn reserve(
    responses: &mut impl Outbound,
    bytes: usize,
) -> Result<(Option<Reservation>, usize), ClientGone> {
    poll_fn(|cx| responses.poll_ready_for_bulk(cx)).await?;
    Ok(responses.reserve_message(bytes))
}

/// grpc-go's error for a call that ends without its required request.
pub fn missing_request() -> Status {
    Status::new(
        Code::Internal,
        "cardinality violation: received no request message from non-client-streaming RPC",
    )
}

/// Receives the size of every message on a stream, for metrics.
pub trait MessageObserver: Send + Sync {
    fn on_received(&self, method: MethodId, bytes: usize);
    fn on_sent(&self, method: MethodId, bytes: u64);
}
