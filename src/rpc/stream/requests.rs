//! Reads the request messages of a call from its HTTP/2 stream, within the request budget.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;

use super::h2::RequestBody;
use super::traits::{ClientGone, Inbound, MessageObserver, missing_request};
use crate::grpc::frame::Reader;
use crate::grpc::{Code, Status};
use crate::rpc::budget::{Budget, Reservation};
use crate::rpc::route::MethodId;

/// The status of a request that exceeds a memory budget. Code and text are etcd's, because clients
/// match on them to decide whether to retry.
pub const OVERLOADED: Status =
    Status { code: Code::Unknown, message: std::borrow::Cow::Borrowed("etcdserver: too many requests") };

/// Why a call ended without a response.
pub enum CallError {
    Failed(Status),
    ClientGone,
}

impl From<Status> for CallError {
    fn from(status: Status) -> CallError {
        CallError::Failed(status)
    }
}

impl From<ClientGone> for CallError {
    fn from(_: ClientGone) -> CallError {
        CallError::ClientGone
    }
}

impl From<CallError> for Status {
    fn from(end: CallError) -> Status {
        match end {
            CallError::Failed(status) => status,
            CallError::ClientGone => Status::canceled(),
        }
    }
}

/// The request messages of a streaming call over HTTP/2.
///
/// Read them promptly: unread messages stall the stream and, if there are many, its connection.
pub struct RequestStream {
    incoming: Incoming,
    observer: Arc<dyn MessageObserver>,
    method: MethodId,
    /// Covers the message returned by [`RequestStream::first`].
    first: Option<Reservation>,
}

impl RequestStream {
    pub(in crate::rpc) fn new(incoming: Incoming, observer: Arc<dyn MessageObserver>, method: MethodId) -> RequestStream {
        RequestStream { incoming, observer, method, first: None }
    }

    /// Returns the next message, or `None` once the client has half-closed the stream. An error is
    /// final, and the handler should return it. Dropping the future loses no message.
    pub async fn next(&mut self) -> Option<Result<Bytes, Status>> {
        let message = self.incoming.next().await;
        self.incoming.release_consumed();
        self.report_message(message)
    }

    /// Returns the first message of a call that requires one. The message stays charged to the
    /// request budget until `self` is dropped, because the handler may need it to the end.
    pub async fn first(&mut self) -> Result<Bytes, Status> {
        self.next_retained().await.unwrap_or_else(|| Err(missing_request()))
    }

    async fn next_retained(&mut self) -> Option<Result<Bytes, Status>> {
        let message = self.incoming.next().await;
        self.first = Some(self.incoming.held.take());
        self.report_message(message)
    }

    fn report_message(&self, message: Result<Option<Bytes>, CallError>) -> Option<Result<Bytes, Status>> {
        match message {
            Ok(message) => {
                let message = message?;
                self.observer.on_received(self.method, message.len());
                Some(Ok(message))
            }
            Err(error) => Some(Err(error.into())),
        }
    }
}

// Both futures are cancel-safe: partial input stays in the `Reader`.
impl Inbound for RequestStream {
    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        pin!(self.next()).poll(cx)
    }

    fn poll_next_retained(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        pin!(self.next_retained()).poll(cx)
    }
}

/// Splits a request body into messages and charges them to the request budget.
pub struct Incoming {
    body: RequestBody,
    reader: Reader,
    held: Reservation,
    /// The code for a stream that ends inside a message. grpc-go uses different codes for unary and
    /// streaming calls.
    truncated_code: Code,
}

impl Incoming {
    pub fn new(reader: Reader, body: RequestBody, budget: &Arc<Budget>, truncated_code: Code) -> Incoming {
        Incoming { body, reader, held: budget.charge(0), truncated_code }
    }

    /// Returns the next message, or `None` at the end of the body.
    pub async fn next(&mut self) -> Result<Option<Bytes>, CallError> {
        loop {
            if let Some(message) = self.reader.next_message()? {
                // A decompressed message is larger than the bytes charged for it so far.
                let more = message.len().saturating_sub(self.held.bytes());
                if more > 0 && !self.held.grow(more) {
                    return Err(OVERLOADED.into());
                }
                return Ok(Some(message));
            }
            match poll_fn(|cx| self.body.poll(cx)).await {
                Some(Ok(bytes)) => self.take(bytes)?,
                Some(Err(_)) => return Err(CallError::ClientGone),
                None if self.reader.may_end() => return Ok(None),
                None => return Err(Status::new(self.truncated_code, "unexpected EOF").into()),
            }
        }
    }

    fn take(&mut self, bytes: Bytes) -> Result<(), CallError> {
        if !self.held.grow(bytes.len()) {
            return Err(OVERLOADED.into());
        }
        self.reader.push(bytes);
        Ok(())
    }

    /// Releases the reservation for the messages that were returned.
    fn release_consumed(&mut self) {
        self.held.shrink_to(self.reader.held());
    }
}
