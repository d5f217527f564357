//! An HTTP/2 connection's state, shared between the connection task, which owns the socket, and the
//! handlers of its streams.
//!
//! A stream lives until both its [`RequestBody`] and its [`ResponseWriter`] are dropped. Queuing
//! output wakes the connection task.

use std::io::{self, IoSlice};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::{Buf, Bytes};
use http::{HeaderMap, HeaderValue};

use super::segment::Segment;
use super::traits::ClientGone;
use crate::grpc::Status;
use crate::http2::{
    Activity, Connection, ConnectionError, Reason, Request, RequestHeaders, Settings, StreamId,
};
use crate::memory::{Budget, Reservation};
use crate::metrics::Rejection;
use crate::net::stream::Socket;
use crate::rpc::intake::{Admission, Intake};

/// Most slices in one vectored write.
const MAX_IO_SLICES: usize = 64;

/// The streams of a connection.
pub struct Streams {
    state: Mutex<State>,
    intake: Arc<Intake>,
}

struct State {
    http2: Connection<Reservation>,
    /// Wakes the task that owns the socket.
    connection_task: Option<Waker>,
    /// The connection task is in a turn and will flush before it sleeps, so it needs no wake-up.
    is_polling: bool,
    /// Covers the request bytes that no handler has read yet.
    untaken: Reservation,
}

impl State {
    /// Releases the reservation for request bytes that handlers have read.
    fn release_consumed(&mut self) {
        let untaken = self.http2.unconsumed_bytes();
        if untaken < self.untaken.bytes() {
            self.untaken.shrink_to(untaken);
        }
    }

    /// Wakes the connection task if there is output, or if the connection is finished.
    fn wake(&mut self) {
        if !self.is_polling
            && (self.http2.outgoing() > 0 || self.http2.is_finished())
            && let Some(connection_task) = &self.connection_task
        {
            connection_task.wake_by_ref();
        }
    }
}

impl Streams {
    /// Creates the state of a new connection. Request bytes that no handler has read are charged to
    /// `unread`.
    pub fn new(settings: Settings, unread: &Arc<Budget>, intake: Arc<Intake>) -> Arc<Streams> {
        let http2 = Connection::new(settings);
        let untaken = unread.charge(0);
        Arc::new(Streams {
            state: Mutex::new(State { http2, connection_task: None, is_polling: false, untaken }),
            intake,
        })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("lock poisoned")
    }

    fn change<T>(&self, change: impl FnOnce(&mut Connection<Reservation>) -> T) -> T {
        let mut state = self.lock();
        let result = change(&mut state.http2);
        state.release_consumed();
        state.wake();
        result
    }

    /// Starts a turn of the connection task. Wake-ups are suppressed until
    /// [`Streams::finish_turn`].
    pub fn start_turn(&self, now: Duration, cx: &Context<'_>) {
        let mut state = self.lock();
        state.http2.set_time(now);
        state.is_polling = true;
        if !state
            .connection_task
            .as_ref()
            .is_some_and(|connection_task| connection_task.will_wake(cx.waker()))
        {
            state.connection_task = Some(cx.waker().clone());
        }
    }

    /// Ends a turn and writes as much output as the socket accepts. Ready when all of it is
    /// written.
    ///
    /// # Errors
    /// The write failed, or the unread request bytes exceed their budget.
    pub fn finish_turn(&self, socket: &mut Socket, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.lock();
        state.release_consumed();
        let growth = state.http2.unconsumed_bytes().saturating_sub(state.untaken.bytes());
        if growth > 0 && !state.untaken.grow(growth) {
            Rejection::UnreadInput.record();
            return Poll::Ready(Err(io::Error::other("unread requests exceed the memory budget")));
        }
        let sent = state.send(socket, cx);
        state.is_polling = false;
        ready!(sent)?;
        socket.poll_flush(cx)
    }

    /// Writes the output if it exceeds `threshold` bytes. Pending if the socket is full and more
    /// than `threshold` bytes remain, not counting response bodies, which have their own budgets.
    pub fn send(
        &self,
        threshold: usize,
        socket: &mut Socket,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        let mut state = self.lock();
        if state.http2.outgoing() <= threshold {
            return Poll::Ready(Ok(()));
        }
        match state.send(socket, cx) {
            Poll::Pending if state.http2.control_bytes() <= threshold => Poll::Ready(Ok(())),
            sent => sent,
        }
    }

    /// Processes bytes from the client.
    pub fn receive(&self, bytes: &[u8]) -> Result<(), ConnectionError> {
        self.lock().http2.receive(bytes)
    }

    /// Whether the client has sent a valid connection preface.
    pub fn is_established(&self) -> bool {
        self.lock().http2.is_established()
    }

    /// Returns the next new request.
    pub fn accept(
        self: &Arc<Streams>,
    ) -> Option<(Arc<RequestHeaders>, RequestBody, ResponseWriter)> {
        let Request { id, head } = self.lock().http2.accept()?;
        let stream_ref = || StreamRef { streams: self.clone(), id };
        Some((head, RequestBody(stream_ref()), ResponseWriter(stream_ref())))
    }

    /// Returns the PINGs received and whether a response was sent since the last call.
    pub fn take_activity(&self) -> Activity {
        self.lock().http2.take_activity()
    }

    /// Sends a keepalive PING.
    pub fn ping(&self) {
        self.lock().http2.ping();
    }

    /// Starts a graceful shutdown, in which open streams may finish.
    pub fn leave(&self) {
        self.lock().http2.start_graceful_shutdown();
    }

    /// Sends GOAWAY with an error code.
    pub fn go_away(&self, reason: Reason, debug_data: &[u8]) {
        self.lock().http2.go_away(reason, debug_data);
    }

    /// Whether the connection is finished and all output has been written.
    pub fn is_over(&self) -> bool {
        let state = self.lock();
        state.http2.is_finished() && state.http2.outgoing() == 0
    }

    /// Total bytes written and total bytes queued since the connection opened.
    pub fn passed(&self) -> (u64, u64) {
        self.lock().http2.byte_totals()
    }

    /// Returns the total bytes written, and the result of [`Connection::probe_stall`].
    pub fn probe_stall(&self, is_socket_full: bool, min_bytes: u64) -> (u64, bool) {
        let http2 = &mut self.lock().http2;
        (http2.byte_totals().0, http2.probe_stall(is_socket_full, min_bytes))
    }

    /// Marks the connection as closed, which wakes the handlers of all its streams.
    pub fn end(&self) {
        self.lock().http2.close();
    }
}

impl State {
    fn send(&mut self, socket: &mut Socket, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.http2.outgoing() > 0 {
            let mut slices = [IoSlice::new(&[]); MAX_IO_SLICES];
            let filled = self.http2.slices(&mut slices);
            match ready!(socket.poll_write(cx, &slices[..filled]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => self.http2.mark_sent(count),
            }
        }
        Poll::Ready(Ok(()))
    }
}

/// One reference to a stream, released on drop.
struct StreamRef {
    streams: Arc<Streams>,
    id: StreamId,
}

impl Drop for StreamRef {
    fn drop(&mut self) {
        self.streams.change(|http2| http2.release(self.id));
    }
}

/// The request half of a stream.
pub struct RequestBody(StreamRef);

impl RequestBody {
    /// Returns the bytes received so far, or `None` at the end of the body. If there are none, the
    /// client is allowed to send up to `window` bytes.
    pub fn poll(
        &mut self,
        window: usize,
        cx: &Context<'_>,
    ) -> Poll<Option<Result<Bytes, ClientGone>>> {
        let StreamRef { streams, id } = &self.0;
        streams
            .change(|http2| http2.poll_body_within(*id, window, cx))
            .map(|body| body.map(|bytes| bytes.map_err(|_| ClientGone)))
    }

    /// Returns another reference to the same request.
    pub(crate) fn share(&self) -> RequestBody {
        let StreamRef { streams, id } = &self.0;
        streams.lock().http2.retain(*id);
        RequestBody(StreamRef { streams: streams.clone(), id: *id })
    }

    /// Lets the client pause the request without counting as stalled.
    pub(crate) fn allow_idle(&self) {
        self.0.streams.lock().http2.allow_idle(self.0.id);
    }

    /// Like [`Intake::enqueue`], and adapts the windows of the connection's streams to the state of
    /// the queue.
    pub(super) fn enqueue(&self, bytes: usize, buffered: usize) -> Result<Box<Admission>, Status> {
        let intake = self.intake();
        let admission = intake.enqueue(bytes, buffered);
        self.0.streams.change(|http2| http2.set_stream_window(intake.stream_window() as u32));
        admission
    }

    /// The connection's access to the queue of large requests.
    pub fn intake(&self) -> &Arc<Intake> {
        &self.0.streams.intake
    }
}

/// The response half of a stream.
pub struct ResponseWriter(StreamRef);

impl ResponseWriter {
    /// Ready when the client has reset the stream or the connection has closed.
    pub fn poll_client_gone(&mut self, cx: &Context<'_>) -> Poll<()> {
        let StreamRef { streams, id } = &self.0;
        streams.lock().http2.poll_reset(*id, cx).map(drop)
    }

    /// Sends the response headers. Each field is a name, a value and whether HPACK should index it.
    /// `ends` also ends the stream.
    pub fn head<'a>(
        &mut self,
        status: u16,
        fields: impl IntoIterator<Item = (&'a [u8], &'a [u8], bool)>,
        ends: bool,
    ) {
        self.0.streams.change(|http2| http2.send_headers(self.0.id, status, fields, ends));
    }

    /// Queues `segment` as flow control allows. Ready when all of it is queued.
    pub fn poll_send(
        &mut self,
        segment: &mut Segment,
        cx: &Context<'_>,
    ) -> Poll<Result<(), ClientGone>> {
        let StreamRef { streams, id } = &self.0;
        streams.change(|http2| {
            while segment.has_remaining() {
                let window = ready!(http2.poll_capacity(*id, segment.remaining(), cx))
                    .map_err(|_| ClientGone)?;
                let mut part = segment.split_to(window);
                let (body, reservation) = part.take_body();
                http2.send_data(*id, part.prefix(), body, reservation, false);
            }
            Poll::Ready(Ok(()))
        })
    }

    /// Sends the trailers and ends the stream.
    pub fn trailers<'a>(self, fields: impl IntoIterator<Item = (&'a [u8], &'a [u8], bool)>) {
        self.0.streams.change(|http2| http2.send_trailers(self.0.id, fields));
    }

    /// Ends the stream without trailers.
    pub fn end(self) {
        self.0.streams.change(|http2| http2.send_data(self.0.id, &[], Bytes::new(), None, true));
    }

    /// Resets the stream, for a response that cannot be completed.
    pub fn reset(self) {
        self.0.streams.change(|http2| http2.reset(self.0.id, Reason::INTERNAL_ERROR));
    }
}

/// Converts request headers to a [`HeaderMap`]. Returns `None` if a field is invalid or there are
/// too many.
pub fn header_map(head: &RequestHeaders) -> Option<HeaderMap> {
    let mut map = HeaderMap::try_with_capacity(head.fields.len()).ok()?;
    for field in &head.fields {
        let name = http::HeaderName::from_bytes(&field.name).ok()?;
        map.try_append(name, HeaderValue::from_maybe_shared(field.value.clone()).ok()?).ok()?;
    }
    Some(map)
}
