//! The server side of a connection: its state and the lifecycle of its streams. `receiving` handles
//! the client's frames, `sending` produces the server's, and `abuse` detects floods and stalls.

mod abuse;
pub(in crate::http2) mod receiving;
mod sending;

use std::collections::VecDeque;
use std::io::IoSlice;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use slab::Slab;

use super::PREFACE;
use super::frame::{FrameHeader, Reason, kind, setting};
use super::headers::RequestHeaders;
use super::hpack::{Decoder, Encoder};
use super::open_streams::OpenStreams;
use super::stream::{Stream, StreamId, register_waker};
use crate::outgoing::Outgoing;
use abuse::{Probe, RateLimit};

/// The initial flow-control window in both directions, in bytes (RFC 9113 §6.9.2).
const DEFAULT_WINDOW: u32 = 65_535;
/// The largest legal flow-control window (RFC 9113 §6.9.1).
const MAX_WINDOW: i64 = (1 << 31) - 1;
/// Stream errors tolerated in a burst.
const MAX_STREAM_ERRORS: u32 = 1024;
/// Empty DATA frames without END_STREAM tolerated in a burst.
const MAX_EMPTY_FRAMES: u32 = 100;
/// Changes of SETTINGS_INITIAL_WINDOW_SIZE tolerated in a burst. Each one visits every stream.
/// Some clients keep making them while they estimate the bandwidth-delay product.
const MAX_WINDOW_CHANGES: u32 = 100;
/// Payload of the PING whose ACK shows that the client has received the first GOAWAY.
const SHUTDOWN_PING: [u8; 8] = *b"leaving?";
/// Payload of a keepalive PING.
const KEEPALIVE_PING: [u8; 8] = *b"bramble?";

/// The limits that the server imposes on a client (RFC 9113 §6.5.2).
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// SETTINGS_MAX_CONCURRENT_STREAMS.
    pub max_concurrent_streams: u32,
    /// SETTINGS_MAX_HEADER_LIST_SIZE, in bytes, with 32 bytes of overhead per field. Also limits
    /// the encoded size of a header block that spans several frames.
    pub max_header_list_size: u32,
    /// The receive window of each stream, in bytes (SETTINGS_INITIAL_WINDOW_SIZE).
    pub stream_window: u32,
    /// The receive window of the connection, in bytes.
    pub connection_window: u32,
}

/// A request whose headers have arrived.
#[derive(Clone, Debug)]
pub struct Request {
    /// The request's stream. It has two holders, the body reader and the response writer, and each
    /// must call [`Connection::release`].
    pub id: StreamId,
    /// The request headers. Requests with identical header blocks may share one allocation.
    pub head: Arc<RequestHeaders>,
}

/// A connection error (RFC 9113 §5.4.1). The connection cannot be used afterwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionError {
    /// The error code.
    pub reason: Reason,
    /// A description for logs. The server also sends it as GOAWAY debug data.
    pub why: &'static str,
}

impl std::fmt::Display for ConnectionError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} (HTTP/2 error {})", self.why, self.reason.0)
    }
}

/// Connection activity since the caller last took it. Used to enforce the keepalive policy.
#[derive(Clone, Copy, Debug, Default)]
pub struct Activity {
    /// PINGs received from the client, excluding ACKs.
    pub pings: u32,
    /// Whether the server sent headers or data.
    pub has_replied: bool,
}

/// A header block that awaits CONTINUATION frames (RFC 9113 §6.10).
struct PartialBlock {
    stream: u32,
    ends_stream: bool,
    bytes: Vec<u8>,
    continuations: u32,
}

/// The progress of a graceful shutdown (RFC 9113 §6.8).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Open,
    /// The first GOAWAY and a PING have been sent.
    GoAwaySent,
    /// The client has acknowledged the PING. Streams above this identifier are ignored.
    Draining(u32),
}

/// The server side of a connection. `H` is a guard, such as a memory reservation, that is kept
/// until the response data it belongs to has been written.
pub struct Connection<H> {
    settings: Settings,
    /// The number of client preface bytes received.
    preface: usize,
    has_settings: bool,
    /// Whether the client must keep to the stream windows. A reduced window binds it only once it
    /// has acknowledged the server's SETTINGS (RFC 9113 §6.9.3).
    enforces_stream_window: bool,
    /// The number of SETTINGS frames that the client has yet to acknowledge.
    unacknowledged_settings: u64,
    /// The largest initial stream window that the client may have seen.
    widest_stream_window: u32,
    /// The bytes of an incomplete frame.
    partial: Vec<u8>,
    block: Option<PartialBlock>,
    decoder: Decoder,
    /// Recent header blocks with their decoded headers. Cleared when the HPACK dynamic table
    /// changes.
    header_cache: VecDeque<(Box<[u8]>, Arc<RequestHeaders>)>,
    requests: VecDeque<Request>,
    streams: Slab<Stream>,
    open_streams: OpenStreams,
    /// The highest stream identifier that the client has used.
    last_stream_id: u32,
    receive_window: i64,
    /// Bytes consumed but not yet returned to the client in a WINDOW_UPDATE.
    consumed: u32,
    stream_errors: RateLimit<MAX_STREAM_ERRORS>,
    empty_frames: RateLimit<MAX_EMPTY_FRAMES>,
    window_changes: RateLimit<MAX_WINDOW_CHANGES>,
    /// The time up to which the rate limits have recovered, in seconds.
    secs: u64,
    probe: Probe,
    /// The stream table has grown large since it was last shrunk.
    had_burst: bool,
    activity: Activity,
    phase: Phase,
    /// The client has sent GOAWAY.
    received_goaway: bool,
    outgoing: Outgoing<H>,
    encoder: Encoder,
    /// A reusable buffer for encoding header blocks.
    scratch: Vec<u8>,
    send_window: i64,
    /// The client's SETTINGS_INITIAL_WINDOW_SIZE: the send window of a new stream.
    initial_window: i64,
    /// Streams waiting for the connection's send window, in FIFO order. While this is not empty and
    /// the window is open, `turn` is set.
    window_waiters: VecDeque<usize>,
    /// The stream that may use the connection's send window next.
    turn: Option<usize>,
}

type Outcome = Result<(), ConnectionError>;

fn connection_error(reason: Reason, why: &'static str) -> Outcome {
    Err(ConnectionError { reason, why })
}

impl<H> Connection<H> {
    /// Creates a connection that awaits the client preface, and queues the server's SETTINGS.
    pub fn new(settings: Settings) -> Connection<H> {
        let mut connection = Connection {
            settings,
            preface: 0,
            has_settings: false,
            enforces_stream_window: settings.stream_window >= DEFAULT_WINDOW,
            unacknowledged_settings: 0,
            widest_stream_window: settings.stream_window.max(DEFAULT_WINDOW),
            partial: Vec::new(),
            block: None,
            decoder: Decoder::new(),
            header_cache: VecDeque::new(),
            requests: VecDeque::new(),
            streams: Slab::new(),
            open_streams: OpenStreams::default(),
            last_stream_id: 0,
            receive_window: i64::from(settings.connection_window),
            consumed: 0,
            stream_errors: RateLimit::default(),
            empty_frames: RateLimit::default(),
            window_changes: RateLimit::default(),
            secs: 0,
            probe: Probe::default(),
            had_burst: false,
            activity: Activity::default(),
            phase: Phase::Open,
            received_goaway: false,
            outgoing: Outgoing::new(),
            encoder: Encoder::new(),
            scratch: Vec::new(),
            send_window: i64::from(DEFAULT_WINDOW),
            initial_window: i64::from(DEFAULT_WINDOW),
            window_waiters: VecDeque::new(),
            turn: None,
        };
        connection.put_settings(&[
            (setting::MAX_CONCURRENT_STREAMS, settings.max_concurrent_streams),
            (setting::INITIAL_WINDOW_SIZE, settings.stream_window),
            (setting::MAX_HEADER_LIST_SIZE, settings.max_header_list_size),
        ]);
        if let Some(more) =
            settings.connection_window.checked_sub(DEFAULT_WINDOW).filter(|more| *more > 0)
        {
            connection.put_window_update(0, more);
        }
        connection
    }

    /// Processes bytes from the client. On an error it queues a GOAWAY and closes the connection;
    /// the caller must not pass in more bytes.
    pub fn receive(&mut self, bytes: &[u8]) -> Outcome {
        self.probe.received += bytes.len() as u64;
        let outcome = self.process(bytes);
        if let Err(ConnectionError { reason, why }) = outcome {
            self.go_away(reason, why.as_bytes());
            self.close();
        }
        outcome
    }

    /// Cancels all open streams and wakes their tasks. Call this when the socket closes.
    pub fn close(&mut self) {
        for (_, stream) in &mut self.streams {
            if !stream.is_closed() {
                stream.reset = Some(Reason::CANCEL);
            }
            stream.wake_reader();
            stream.wake_writer();
        }
    }

    /// Whether the fixed string of the client preface has been received.
    pub(crate) fn is_established(&self) -> bool {
        self.preface == PREFACE.len()
    }

    /// Sends RST_STREAM, unless the stream is already closed.
    fn reset_stream(&mut self, slot: usize, reason: Reason) {
        let stream = &mut self.streams[slot];
        if !stream.is_closed() {
            stream.reset = Some(reason);
            let number = stream.number;
            self.put_reset(number, reason);
        }
        self.update_stream(slot);
    }

    /// Call after any change to a stream's state. Removes a closed stream from the open set, and
    /// frees it once it has no holders.
    fn update_stream(&mut self, slot: usize) {
        if self.streams[slot].is_send_closed() {
            self.pass_turn(slot);
        }
        let stream = &mut self.streams[slot];
        if !stream.is_closed() {
            return;
        }
        self.open_streams.remove(stream.number);
        // After a normal close no task is waiting. After a reset, either may be.
        if stream.reset.is_some() {
            stream.wake_reader();
            stream.wake_writer();
            // The buffered data will never be read, so return it to the connection window.
            let unread = std::mem::take(&mut stream.body).len() as u32;
            self.release_window(unread);
        }
        if self.streams[slot].holders == 0 {
            self.free_stream(slot);
        }
    }

    /// Frees a closed stream.
    fn free_stream(&mut self, slot: usize) {
        let stream = self.streams.remove(slot);
        self.release_window(stream.body.len() as u32);
        if stream.is_waiting {
            self.window_waiters.retain(|other| *other != slot);
        }
        self.probe.sent_by_freed += stream.sent;
        if self.had_burst {
            self.shrink_after_burst();
        }
    }

    /// Takes the next new request, if any.
    pub fn accept(&mut self) -> Option<Request> {
        loop {
            let request = self.requests.pop_front()?;
            if self.streams[request.id.slot].reset.is_none() {
                return Some(request);
            }
            // The client reset the stream before it was accepted.
            self.streams[request.id.slot].holders = 0;
            self.free_stream(request.id.slot);
        }
    }

    /// The number of streams that are open or still held.
    pub fn streams(&self) -> usize {
        self.streams.len()
    }

    /// Like [`Connection::poll_body_within`], but reopens the stream's window by what it takes.
    #[cfg(test)]
    pub(crate) fn poll_body(
        &mut self,
        id: StreamId,
        cx: &Context<'_>,
    ) -> Poll<Option<Result<Bytes, Reason>>> {
        let stream = &self.streams[id.slot];
        if stream.reset.is_none() {
            self.release_stream_window(id.slot, stream.body.len() as u32);
        }
        self.poll_body_within(id, 0, cx)
    }

    /// Takes the request data received so far. Yields `None` at the end of the body, or the error
    /// code if the stream was reset.
    ///
    /// The caller controls the stream's window: if no data is buffered, the client is allowed to
    /// send up to `window` bytes. With zero it gets no more window. Taken data always returns to
    /// the connection's window, so that a stream that is held back does not block the others.
    pub(crate) fn poll_body_within(
        &mut self,
        id: StreamId,
        window: usize,
        cx: &Context<'_>,
    ) -> Poll<Option<Result<Bytes, Reason>>> {
        let stream = &mut self.streams[id.slot];
        if let Some(reason) = stream.reset {
            return Poll::Ready(Some(Err(reason)));
        }
        if !stream.body.is_empty() {
            let body = std::mem::take(&mut stream.body);
            self.release_window(body.len() as u32);
            return Poll::Ready(Some(Ok(body.into())));
        }
        if stream.is_remote_closed {
            return Poll::Ready(None);
        }
        register_waker(&mut stream.reader, cx);
        // Half of the maximum leaves room for a window that is negative, and for returned padding.
        let window = window.min(MAX_WINDOW as usize / 2) as i64;
        if window > 0 && stream.receive_window <= window / 2 {
            let more = (window - stream.receive_window).min(MAX_WINDOW);
            stream.receive_window += more;
            self.put_window_update(id.number, more as u32);
        }
        Poll::Pending
    }

    /// Changes the initial receive window of all streams, the open ones included (RFC 9113 §6.9.2).
    pub(crate) fn set_stream_window(&mut self, window: u32) {
        let change = i64::from(window) - i64::from(self.settings.stream_window);
        // A client that acknowledges nothing gets at most one pair of changes.
        if change == 0 || (change > 0 && self.unacknowledged_settings > 0) {
            return;
        }
        self.settings.stream_window = window;
        self.widest_stream_window = self.widest_stream_window.max(window);
        self.enforces_stream_window &= change > 0;
        self.put_settings(&[(setting::INITIAL_WINDOW_SIZE, window)]);
        for (_, stream) in &mut self.streams {
            stream.receive_window += change;
            stream.window_slack = stream.window_slack.max(-change);
            // A reader may have to extend its window again.
            stream.wake_reader();
        }
    }

    /// Queues a SETTINGS frame. It omits a value of `u32::MAX`, which means no limit.
    fn put_settings(&mut self, pairs: &[(u16, u32)]) {
        let payload: Vec<u8> = pairs
            .iter()
            .filter(|(_, value)| *value != u32::MAX)
            .flat_map(|(name, value)| name.to_be_bytes().into_iter().chain(value.to_be_bytes()))
            .collect();
        self.outgoing.put(
            &FrameHeader { length: payload.len(), kind: kind::SETTINGS, flags: 0, stream: 0 }
                .bytes(),
        );
        self.outgoing.put(&payload);
        self.unacknowledged_settings += 1;
    }

    /// Resolves when the stream is reset or the connection closes.
    pub(crate) fn poll_reset(&mut self, id: StreamId, cx: &Context<'_>) -> Poll<Reason> {
        let stream = &mut self.streams[id.slot];
        match stream.reset {
            Some(reason) => Poll::Ready(reason),
            None => {
                register_waker(&mut stream.writer, cx);
                Poll::Pending
            }
        }
    }

    /// Resets a stream with the given error code.
    pub fn reset(&mut self, id: StreamId, reason: Reason) {
        self.reset_stream(id.slot, reason);
    }

    /// Adds a holder, which must [release](Connection::release) the stream too.
    pub(crate) fn retain(&mut self, id: StreamId) {
        self.streams[id.slot].holders += 1;
    }

    /// Releases one holder's reference to a stream. The last release resets the stream if it is
    /// still open.
    pub fn release(&mut self, id: StreamId) {
        let stream = &mut self.streams[id.slot];
        stream.holders -= 1;
        if stream.holders > 0 {
            return;
        }
        if stream.is_closed() {
            self.pass_turn(id.slot);
            self.free_stream(id.slot);
        } else {
            // After a complete response, NO_ERROR asks the client to stop sending (RFC 9113 §8.1).
            let reason = if stream.is_local_closed { Reason::NO_ERROR } else { Reason::CANCEL };
            self.reset_stream(id.slot, reason);
        }
    }

    /// Queues a GOAWAY with the given error code and debug data.
    pub(crate) fn go_away(&mut self, reason: Reason, debug_data: &[u8]) {
        self.put_go_away(self.last_stream_id, reason, debug_data);
    }

    /// Starts a graceful shutdown (RFC 9113 §6.8). Sends a GOAWAY and a PING; the PING's ACK fixes
    /// the last stream identifier for a second GOAWAY. Streams up to that one are still served.
    pub(crate) fn start_graceful_shutdown(&mut self) {
        if self.phase == Phase::Open {
            self.phase = Phase::GoAwaySent;
            self.put_go_away(u32::MAX >> 1, Reason::NO_ERROR, b"");
            self.put_ping(0, &SHUTDOWN_PING);
        }
    }

    /// Sends a keepalive PING.
    pub fn ping(&mut self) {
        self.put_ping(0, &KEEPALIVE_PING);
    }

    /// Whether the socket can be closed: either side has completed its GOAWAY and no stream
    /// remains.
    pub fn is_finished(&self) -> bool {
        (matches!(self.phase, Phase::Draining(_)) || self.received_goaway)
            && self.streams.is_empty()
    }

    /// Bytes received but not yet consumed: request data and any incomplete header block.
    pub(crate) fn unconsumed_bytes(&self) -> usize {
        let missing = i64::from(self.settings.connection_window)
            - self.receive_window
            - i64::from(self.consumed);
        usize::try_from(missing).unwrap_or(0)
            + self.block.as_ref().map_or(0, |block| block.bytes.len())
    }

    /// Returns the activity since the previous call.
    pub(crate) fn take_activity(&mut self) -> Activity {
        std::mem::take(&mut self.activity)
    }

    /// The total bytes written and the total bytes queued since the connection opened.
    pub(crate) fn byte_totals(&self) -> (u64, u64) {
        self.outgoing.byte_totals()
    }

    /// The number of bytes waiting to be written to the socket.
    pub fn outgoing(&self) -> usize {
        self.outgoing.len()
    }

    /// The pending bytes that are not response data: frame headers, header blocks and control
    /// frames. May overestimate.
    pub(crate) fn control_bytes(&self) -> usize {
        self.outgoing.control_bytes()
    }

    /// Fills `slices` with the next bytes to write, and returns the number of slices filled.
    pub fn slices<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        self.outgoing.slices(slices)
    }

    /// Records that `count` bytes were written to the socket.
    pub fn mark_sent(&mut self, count: usize) {
        self.outgoing.mark_sent(count);
    }
}
