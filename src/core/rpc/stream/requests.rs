//! Reads the request messages of a call from its HTTP/2 stream, within the request budget.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;

use super::h2::RequestBody;
use super::traits::{ClientGone, Inbound, MessageObserver};
use crate::grpc::frame::{Payload, Reader};
use crate::grpc::{Code, Status};
use crate::memory::{Budget, Reservation};
use crate::metrics::Rejection;
use crate::rpc::intake::{Admission, STREAM_WINDOW, reject};
use crate::rpc::route::MethodId;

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
    first: Option<(Reservation, Option<Box<Admission>>)>,
}

impl RequestStream {
    pub(in crate::rpc) fn new(
        incoming: Incoming,
        observer: Arc<dyn MessageObserver>,
        method: MethodId,
    ) -> RequestStream {
        RequestStream { incoming, observer, method, first: None }
    }

    /// Returns the next message, or `None` once the client has half-closed the stream. An error is
    /// final, and the handler should return it. Dropping the future loses no message.
    pub async fn next(&mut self) -> Option<Result<Bytes, Status>> {
        let message = self.incoming.next().await;
        self.incoming.release_consumed();
        self.report_message(message)
    }

    async fn next_retained(&mut self) -> Option<Result<Bytes, Status>> {
        let message = self.incoming.next().await;
        self.first = Some((self.incoming.held.take(), self.incoming.large.take()));
        self.report_message(message)
    }

    fn report_message(
        &self,
        message: Result<Option<Bytes>, CallError>,
    ) -> Option<Result<Bytes, Status>> {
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

/// Splits a request body into messages. A small message is charged to the request budget as it
/// arrives. A large one gets flow-control window only once its whole length is reserved.
pub struct Incoming {
    body: RequestBody,
    reader: Reader,
    held: Reservation,
    /// Covers the current message if it is large.
    large: Option<Box<Admission>>,
    /// A compressed message that has arrived, and waits for the memory to be decompressed.
    compressed: Option<Box<Bytes>>,
    /// The code for a stream that ends inside a message. grpc-go uses different codes for unary and
    /// streaming calls.
    truncated_code: Code,
}

impl Incoming {
    pub fn new(
        reader: Reader,
        body: RequestBody,
        budget: &Arc<Budget>,
        truncated_code: Code,
    ) -> Incoming {
        Incoming {
            body,
            reader,
            held: budget.charge(0),
            large: None,
            compressed: None,
            truncated_code,
        }
    }

    /// Returns the next message, or `None` at the end of the body.
    pub fn next(&mut self) -> impl Future<Output = Result<Option<Bytes>, CallError>> {
        poll_fn(|cx| self.poll_next(cx))
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, CallError>> {
        loop {
            if self.compressed.is_some() {
                return Poll::Ready(Ok(Some(ready!(self.poll_decompress(cx))?)));
            }
            match self.reader.next_payload()? {
                Some(Payload { compressed: false, bytes }) => {
                    if self.large.is_none() && bytes.len() > STREAM_WINDOW {
                        // A wide window let it arrive at once.
                        self.held.shrink_to(self.reader.held());
                        self.large = Some(self.body.enqueue(bytes.len(), bytes.len())?);
                    }
                    if let Some(large) = &mut self.large {
                        large.shrink_to(bytes.len());
                    }
                    return Poll::Ready(Ok(Some(bytes)));
                }
                Some(Payload { compressed: true, bytes }) => {
                    if let Some(large) = &mut self.large {
                        large.shrink_to(usize::MAX);
                    }
                    self.compressed = Some(Box::new(bytes));
                    continue;
                }
                None => {}
            }
            let window = self.window(cx)?;
            match self.body.poll(window, cx) {
                Poll::Ready(Some(Ok(bytes))) => self.take(bytes)?,
                Poll::Ready(Some(Err(ClientGone))) => {
                    return Poll::Ready(Err(CallError::ClientGone));
                }
                Poll::Ready(None) if self.reader.may_end() => return Poll::Ready(Ok(None)),
                Poll::Ready(None) => {
                    return Poll::Ready(Err(
                        Status::new(self.truncated_code, "unexpected EOF").into()
                    ));
                }
                Poll::Pending => {
                    if let Some(large) = &mut self.large {
                        large.check_arrival(cx)?;
                    }
                    return Poll::Pending;
                }
            }
        }
    }

    /// The bytes that the client may send next: none while a large message waits for admission,
    /// and then all the rest of it.
    fn window(&mut self, cx: &mut Context<'_>) -> Result<usize, Status> {
        let Some(message) = self.reader.partial().filter(|message| message.length > STREAM_WINDOW)
        else {
            return Ok(STREAM_WINDOW);
        };
        let large = match &mut self.large {
            Some(large) => large,
            None => {
                self.held.shrink_to(0);
                self.large.insert(self.body.enqueue(message.max_decoded, message.received)?)
            }
        };
        if large.poll_admitted(cx)?.is_pending() {
            return Ok(0);
        }
        self.reader.allocate();
        Ok((message.length - message.received).max(STREAM_WINDOW))
    }

    fn take(&mut self, bytes: Bytes) -> Result<(), Status> {
        match &mut self.large {
            Some(large) => large.receive(bytes.len())?,
            None if self.held.grow(bytes.len()) => {}
            None => return Err(reject(Rejection::RequestMemory)),
        }
        self.reader.push(bytes);
        Ok(())
    }

    /// Decompresses the message in `compressed`. Its size is known only afterwards, so a large
    /// result that is not admitted at once is dropped, and computed again after the wait.
    #[cold]
    fn poll_decompress(&mut self, cx: &mut Context<'_>) -> Poll<Result<Bytes, Status>> {
        if let Some(large) = &mut self.large {
            ready!(large.poll_admitted(cx))?;
        }
        let payload = self.compressed.as_ref().expect("checked by the caller");
        let message = self.reader.decompress(payload)?;
        match &mut self.large {
            Some(large) if large.reserved() >= message.len() => large.shrink_to(message.len()),
            _ if message.len() > STREAM_WINDOW => {
                // Waiting while holding a reservation could deadlock.
                self.large = None;
                self.held.shrink_to(self.reader.held());
                let large =
                    self.large.insert(self.body.intake().enqueue(message.len(), payload.len())?);
                ready!(large.poll_admitted(cx))?;
            }
            _ if self.held.grow(message.len().saturating_sub(self.held.bytes())) => {}
            _ => return Poll::Ready(Err(reject(Rejection::RequestMemory))),
        }
        self.compressed = None;
        Poll::Ready(Ok(message))
    }

    /// Releases the reservations for the messages that were returned.
    fn release_consumed(&mut self) {
        self.large = None;
        self.held.resize(self.reader.held());
    }
}
