//! The client side of one connection. Takes requests and the server's bytes; produces bytes for the
//! server and [`Event`]s.
//!
//! - Request data is sent only within the server's flow-control windows. The rest is queued here.
//! - Receive windows are replenished as data is passed to the caller, so the caller applies
//!   backpressure by not reading the socket.

use std::collections::{BTreeMap, VecDeque};
use std::io::IoSlice;

use bytes::Bytes;

use super::PREFACE;
use super::connection::ConnectionError;
use super::connection::receiving::{parse_frame_header, unpadded};
use super::frame::{self, FrameHeader, MAX_FRAME_SIZE, Reason, flag, kind, setting, u32_at};
use super::hpack::{Decoder, Encoder, Field};
use crate::outgoing::Outgoing;

/// The initial flow-control window in both directions, in bytes (RFC 9113 §6.9.2).
const DEFAULT_WINDOW: u32 = 65_535;
/// The receive window that the client grants, in bytes, for each stream and for the connection.
const RECEIVE_WINDOW: u32 = 1 << 20;
/// The largest header block that is reassembled from CONTINUATION frames, in bytes.
const MAX_HEADER_BLOCK: usize = 1 << 20;

/// Something that the server sent on a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// Response headers or trailers.
    Fields {
        /// The stream identifier.
        stream: u32,
        /// The header fields, in order.
        fields: Vec<Field>,
        /// END_STREAM: the response is complete.
        ends: bool,
    },
    /// A chunk of the response body.
    Data {
        /// The stream identifier.
        stream: u32,
        /// The next bytes.
        bytes: Bytes,
        /// END_STREAM: the response is complete.
        ends: bool,
    },
    /// The server reset the stream, or excluded it in a GOAWAY.
    Reset {
        /// The stream identifier.
        stream: u32,
        /// The error code.
        reason: Reason,
    },
}

/// A connection to a server.
pub struct Client {
    /// The bytes of an incomplete frame.
    partial: Vec<u8>,
    /// An incomplete header block: its stream, its END_STREAM flag and its bytes so far.
    block: Option<(u32, bool, Vec<u8>)>,
    decoder: Decoder,
    encoder: Encoder,
    outgoing: Outgoing<()>,
    streams: BTreeMap<u32, Stream>,
    last_stream_id: u32,
    send_window: i64,
    /// The server's SETTINGS_INITIAL_WINDOW_SIZE: the send window of a new stream.
    initial_window: i64,
    /// Bytes consumed but not yet returned to the server in a WINDOW_UPDATE.
    consumed: u32,
    /// A description of the server's GOAWAY, once one has arrived.
    goaway: Option<String>,
}

struct Stream {
    /// Request data waiting for flow-control window.
    pending: VecDeque<Bytes>,
    /// The caller has queued the last chunk of the request.
    ends: bool,
    /// END_STREAM has been sent.
    is_local_closed: bool,
    send_window: i64,
    consumed: u32,
}

type Outcome = Result<(), ConnectionError>;

fn connection_error(reason: Reason, why: &'static str) -> Outcome {
    Err(ConnectionError { reason, why })
}

impl Client {
    /// Creates a connection and queues the connection preface.
    pub fn new() -> Client {
        let mut outgoing = Outgoing::new();
        outgoing.put(PREFACE);
        let pairs = [(setting::ENABLE_PUSH, 0), (setting::INITIAL_WINDOW_SIZE, RECEIVE_WINDOW)];
        let payload: Vec<u8> = pairs
            .iter()
            .flat_map(|(name, value): &(u16, u32)| {
                name.to_be_bytes().into_iter().chain(value.to_be_bytes())
            })
            .collect();
        outgoing.put(
            &FrameHeader { length: payload.len(), kind: kind::SETTINGS, flags: 0, stream: 0 }
                .bytes(),
        );
        outgoing.put(&payload);
        let mut client = Client {
            partial: Vec::new(),
            block: None,
            decoder: Decoder::new(),
            encoder: Encoder::new(),
            outgoing,
            streams: BTreeMap::new(),
            last_stream_id: 0,
            send_window: i64::from(DEFAULT_WINDOW),
            initial_window: i64::from(DEFAULT_WINDOW),
            consumed: 0,
            goaway: None,
        };
        client.put_window_update(0, RECEIVE_WINDOW - DEFAULT_WINDOW);
        client
    }

    /// Opens a stream with these header fields, pseudo-headers first, and returns its identifier.
    /// The caller must follow with [`Client::send`], even for an empty body.
    pub fn open_stream<'a>(&mut self, fields: impl IntoIterator<Item = (&'a str, &'a str)>) -> u32 {
        let number = if self.last_stream_id == 0 { 1 } else { self.last_stream_id + 2 };
        self.last_stream_id = number;
        let mut block = Vec::new();
        self.encoder.begin(&mut block);
        for (name, value) in fields {
            self.encoder.field(&mut block, name.as_bytes(), value.as_bytes(), true);
        }
        let mut kind = kind::HEADERS;
        let mut rest = &block[..];
        loop {
            let (now, later) = rest.split_at(rest.len().min(MAX_FRAME_SIZE));
            let flags = if later.is_empty() { flag::END_HEADERS } else { 0 };
            self.outgoing
                .put(&FrameHeader { length: now.len(), kind, flags, stream: number }.bytes());
            self.outgoing.put(now);
            if later.is_empty() {
                break;
            }
            (rest, kind) = (later, kind::CONTINUATION);
        }
        let stream = Stream {
            pending: VecDeque::new(),
            ends: false,
            is_local_closed: false,
            send_window: self.initial_window,
            consumed: 0,
        };
        self.streams.insert(number, stream);
        number
    }

    /// Queues a chunk of the request body; `ends` marks the last one. Does nothing if the stream is
    /// closed.
    pub fn send(&mut self, stream: u32, bytes: Bytes, ends: bool) {
        if let Some(state) = self.streams.get_mut(&stream) {
            state.pending.push_back(bytes);
            state.ends |= ends;
            self.flush_stream(stream);
        }
    }

    /// Resets a stream with CANCEL, if it is open.
    pub fn cancel(&mut self, stream: u32) {
        if self.streams.remove(&stream).is_some() {
            self.outgoing
                .put(&FrameHeader { length: 4, kind: kind::RST_STREAM, flags: 0, stream }.bytes());
            self.outgoing.put(&Reason::CANCEL.0.to_be_bytes());
        }
    }

    /// Sends a PING, which a live server must acknowledge (RFC 9113 §6.7).
    pub fn ping(&mut self) {
        self.put_ping(0, b"is there");
    }

    /// A description of the server's GOAWAY, if it has sent one. It then serves no new streams.
    pub fn go_away_message(&self) -> Option<&str> {
        self.goaway.as_deref()
    }

    /// The number of bytes waiting to be written to the socket.
    pub fn outgoing(&self) -> usize {
        self.outgoing.len()
    }

    /// Fills `slices` with the next bytes to write, and returns the number of slices filled.
    pub fn slices<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        self.outgoing.slices(slices)
    }

    /// Records that `count` bytes were written to the socket.
    pub fn mark_sent(&mut self, count: usize) {
        self.outgoing.mark_sent(count);
    }

    /// Processes bytes from the server, which may be split anywhere, and calls `each` with every
    /// resulting event. After an error the connection is unusable.
    pub fn receive(&mut self, mut bytes: &[u8], each: &mut dyn FnMut(Event)) -> Outcome {
        while !bytes.is_empty() {
            let wanted = match parse_frame_header(&self.partial)? {
                Some(header) => frame::HEADER_LEN + header.length,
                None => frame::HEADER_LEN,
            };
            let count = bytes.len().min(wanted - self.partial.len());
            self.partial.extend_from_slice(&bytes[..count]);
            bytes = &bytes[count..];
            if let Some(header) = parse_frame_header(&self.partial)?
                .filter(|header| self.partial.len() == frame::HEADER_LEN + header.length)
            {
                let whole = std::mem::take(&mut self.partial);
                self.handle_frame(header, &whole[frame::HEADER_LEN..], each)?;
                self.partial = whole;
                self.partial.clear();
            }
        }
        Ok(())
    }

    fn handle_frame(
        &mut self,
        header: FrameHeader,
        payload: &[u8],
        each: &mut dyn FnMut(Event),
    ) -> Outcome {
        if self.block.is_some() && header.kind != kind::CONTINUATION {
            return connection_error(
                Reason::PROTOCOL_ERROR,
                "header block interrupted by another frame",
            );
        }
        match header.kind {
            kind::DATA => self.handle_data(header, payload, each),
            kind::HEADERS => {
                let mut bytes = unpadded(header, payload)?;
                if header.has(flag::PRIORITY) {
                    bytes = bytes.get(5..).ok_or(ConnectionError {
                        reason: Reason::FRAME_SIZE_ERROR,
                        why: "HEADERS frame too short for its priority",
                    })?;
                }
                self.handle_header_block(header, header.has(flag::END_STREAM), bytes.to_vec(), each)
            }
            kind::CONTINUATION => match self.block.take() {
                Some((stream, ends, mut bytes))
                    if stream == header.stream
                        && bytes.len() + payload.len() <= MAX_HEADER_BLOCK =>
                {
                    bytes.extend_from_slice(payload);
                    self.handle_header_block(header, ends, bytes, each)
                }
                _ => connection_error(
                    Reason::PROTOCOL_ERROR,
                    "unexpected CONTINUATION frame or header block too large",
                ),
            },
            kind::RST_STREAM if payload.len() == 4 => {
                if self.streams.remove(&header.stream).is_some() {
                    each(Event::Reset {
                        stream: header.stream,
                        reason: Reason(u32_at(payload, 0)),
                    });
                }
                Ok(())
            }
            kind::SETTINGS if header.has(flag::ACK) => Ok(()),
            kind::SETTINGS if payload.len().is_multiple_of(6) => {
                self.handle_settings(payload);
                Ok(())
            }
            kind::PING if payload.len() == 8 => {
                if !header.has(flag::ACK) {
                    self.put_ping(flag::ACK, payload);
                }
                Ok(())
            }
            kind::GOAWAY if payload.len() >= 8 => {
                self.handle_go_away(payload, each);
                Ok(())
            }
            kind::WINDOW_UPDATE if payload.len() == 4 => {
                self.handle_window_update(
                    header.stream,
                    i64::from(u32_at(payload, 0) & 0x7fff_ffff),
                );
                Ok(())
            }
            kind::RST_STREAM | kind::SETTINGS | kind::PING | kind::GOAWAY | kind::WINDOW_UPDATE => {
                connection_error(Reason::FRAME_SIZE_ERROR, "invalid frame length")
            }
            kind::PUSH_PROMISE => {
                connection_error(Reason::PROTOCOL_ERROR, "PUSH_PROMISE although push is disabled")
            }
            // Unknown frame types are ignored (RFC 9113 §5.5).
            _ => Ok(()),
        }
    }

    fn handle_data(
        &mut self,
        header: FrameHeader,
        payload: &[u8],
        each: &mut dyn FnMut(Event),
    ) -> Outcome {
        let data = unpadded(header, payload)?;
        // Padding counts against both flow-control windows (RFC 9113 §6.1).
        let length = payload.len() as u32;
        self.consumed += length;
        if self.consumed >= RECEIVE_WINDOW / 2 {
            let more = std::mem::take(&mut self.consumed);
            self.put_window_update(0, more);
        }
        // The frame may have been in flight when the stream closed.
        let Some(state) = self.streams.get_mut(&header.stream) else { return Ok(()) };
        let ends = header.has(flag::END_STREAM);
        state.consumed += length;
        if state.consumed >= RECEIVE_WINDOW / 2 && !ends {
            let more = std::mem::take(&mut state.consumed);
            self.put_window_update(header.stream, more);
        }
        self.close_if_ended(header.stream, ends);
        each(Event::Data { stream: header.stream, bytes: Bytes::copy_from_slice(data), ends });
        Ok(())
    }

    /// Decodes a complete header block, or stores an incomplete one until END_HEADERS.
    fn handle_header_block(
        &mut self,
        header: FrameHeader,
        ends: bool,
        bytes: Vec<u8>,
        each: &mut dyn FnMut(Event),
    ) -> Outcome {
        if !header.has(flag::END_HEADERS) {
            self.block = Some((header.stream, ends, bytes));
            return Ok(());
        }
        let mut fields = Vec::new();
        let read = self.decoder.decode(&bytes, |field| fields.push(field));
        read.map_err(|_| ConnectionError {
            reason: Reason::COMPRESSION_ERROR,
            why: "HPACK decoding failed",
        })?;
        if self.streams.contains_key(&header.stream) {
            self.close_if_ended(header.stream, ends);
            each(Event::Fields { stream: header.stream, fields, ends });
        }
        Ok(())
    }

    /// Closes the stream if `ends` is set. A complete response makes the rest of the request
    /// unnecessary, so an unfinished one is canceled (RFC 9113 §8.1).
    fn close_if_ended(&mut self, stream: u32, ends: bool) {
        if ends && self.streams.get(&stream).is_some_and(|state| !state.is_local_closed) {
            self.cancel(stream);
        } else if ends {
            self.streams.remove(&stream);
        }
    }

    fn handle_settings(&mut self, payload: &[u8]) {
        for pair in payload.as_chunks::<6>().0 {
            let value = u32_at(pair, 2);
            match u16::from_be_bytes([pair[0], pair[1]]) {
                setting::HEADER_TABLE_SIZE => self.encoder.set_max_size(value as usize),
                // The change also applies to open streams (RFC 9113 §6.9.2).
                setting::INITIAL_WINDOW_SIZE => {
                    let more = i64::from(value) - self.initial_window;
                    self.initial_window = i64::from(value);
                    for state in self.streams.values_mut() {
                        state.send_window += more;
                    }
                }
                _ => {}
            }
        }
        self.outgoing.put(
            &FrameHeader { length: 0, kind: kind::SETTINGS, flags: flag::ACK, stream: 0 }.bytes(),
        );
        self.flush_streams();
    }

    fn handle_go_away(&mut self, payload: &[u8], each: &mut dyn FnMut(Event)) {
        let last = u32_at(payload, 0) & 0x7fff_ffff;
        let reason = u32_at(payload, 4);
        let debug_data = String::from_utf8_lossy(&payload[8..]);
        self.goaway = Some(format!("the server sent GOAWAY (HTTP/2 error {reason}: {debug_data})"));
        // The server will never process streams above the last stream identifier (RFC 9113 §6.8).
        for stream in self.streams.split_off(&last.saturating_add(1)).into_keys() {
            each(Event::Reset { stream, reason: Reason::REFUSED_STREAM });
        }
    }

    fn handle_window_update(&mut self, stream: u32, more: i64) {
        if stream == 0 {
            self.send_window += more;
            self.flush_streams();
        } else if let Some(state) = self.streams.get_mut(&stream) {
            state.send_window += more;
            self.flush_stream(stream);
        }
    }

    fn flush_streams(&mut self) {
        let open: Vec<u32> = self.streams.keys().copied().collect();
        for stream in open {
            self.flush_stream(stream);
        }
    }

    /// Sends as much of a stream's queued data as the flow-control windows allow.
    fn flush_stream(&mut self, number: u32) {
        let Some(stream) = self.streams.get_mut(&number) else { return };
        while let Some(next) = stream.pending.front_mut() {
            let capacity =
                stream.send_window.min(self.send_window).clamp(0, MAX_FRAME_SIZE as i64) as usize;
            if capacity == 0 && !next.is_empty() {
                return;
            }
            let now = next.split_to(next.len().min(capacity));
            if next.is_empty() {
                stream.pending.pop_front();
            }
            stream.send_window -= now.len() as i64;
            self.send_window -= now.len() as i64;
            stream.is_local_closed = stream.ends && stream.pending.is_empty();
            let flags = if stream.is_local_closed { flag::END_STREAM } else { 0 };
            self.outgoing.put(
                &FrameHeader { length: now.len(), kind: kind::DATA, flags, stream: number }.bytes(),
            );
            self.outgoing.put_body(now);
        }
    }

    fn put_window_update(&mut self, stream: u32, more: u32) {
        self.outgoing
            .put(&FrameHeader { length: 4, kind: kind::WINDOW_UPDATE, flags: 0, stream }.bytes());
        self.outgoing.put(&more.to_be_bytes());
    }

    fn put_ping(&mut self, flags: u8, payload: &[u8]) {
        self.outgoing.put(&FrameHeader { length: 8, kind: kind::PING, flags, stream: 0 }.bytes());
        self.outgoing.put(payload);
    }
}

impl Default for Client {
    fn default() -> Client {
        Client::new()
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Poll, Waker};

    use super::*;
    use crate::http2::{Connection, Settings};

    /// A client and a server that exchange bytes in chunks of `step`.
    struct Pair {
        client: Client,
        server: Connection<()>,
        step: usize,
        events: Vec<Event>,
    }

    impl Pair {
        fn new(step: usize, window: u32) -> Pair {
            let settings = Settings {
                max_concurrent_streams: 10,
                max_header_list_size: 100_000,
                stream_window: window,
                connection_window: 65_535,
            };
            Pair {
                client: Client::new(),
                server: Connection::new(settings),
                step,
                events: Vec::new(),
            }
        }

        /// Exchanges bytes until neither side has any pending.
        fn exchange(&mut self) {
            while self.client.outgoing() + self.server.outgoing() > 0 {
                let bytes = first(self.step, |slices| self.client.slices(slices));
                self.client.mark_sent(bytes.len());
                self.server.receive(&bytes).unwrap();
                let bytes = first(self.step, |slices| self.server.slices(slices));
                self.server.mark_sent(bytes.len());
                let events = &mut self.events;
                self.client.receive(&bytes, &mut |event| events.push(event)).unwrap();
            }
        }
    }

    fn first<'a>(limit: usize, fill: impl FnOnce(&mut [IoSlice<'a>]) -> usize) -> Vec<u8> {
        let mut slices = [IoSlice::new(&[]); 4];
        let filled = fill(&mut slices);
        slices[..filled].iter().flat_map(|slice| slice.iter().copied()).take(limit).collect()
    }

    const REQUEST: [(&str, &str); 4] =
        [(":method", "POST"), (":scheme", "http"), (":path", "/a"), ("x", "y")];

    #[test]
    fn round_trip_at_any_chunk_size() {
        let cx = Context::from_waker(Waker::noop());
        for step in [1, 7, 100_000] {
            // The window is smaller than the body, so the client has to wait for updates.
            let mut pair = Pair::new(step, 1000);
            pair.exchange();
            let stream = pair.client.open_stream(REQUEST);
            let body: Bytes = (0..40_000u32).map(|at| at as u8).collect::<Vec<u8>>().into();
            pair.client.send(stream, body.clone(), true);
            pair.exchange();
            let request = pair.server.accept().expect("a request");
            assert_eq!((&*request.head.path, request.head.get("x")), (&b"/a"[..], Some(&b"y"[..])));
            let mut received = Vec::new();
            loop {
                match pair.server.poll_body(request.id, &cx) {
                    Poll::Ready(Some(part)) => received.extend_from_slice(&part.unwrap()),
                    Poll::Ready(None) => break,
                    Poll::Pending => panic!("body stalled after {} bytes", received.len()),
                }
                pair.exchange();
            }
            assert!(received == body, "in steps of {step}");
            pair.server.send_headers(request.id, 200, [], false);
            pair.server.send_data(request.id, b"", Bytes::from_static(b"response"), None, false);
            pair.server.send_trailers(request.id, [(&b"grpc-status"[..], &b"0"[..], true)]);
            pair.exchange();
            let [
                Event::Fields { ends: false, .. },
                Event::Data { bytes, ends: false, .. },
                Event::Fields { fields, ends: true, .. },
            ] = &pair.events[..]
            else {
                panic!("{:?}", pair.events)
            };
            assert_eq!(
                (&**bytes, &*fields[0].name, &*fields[0].value),
                (&b"response"[..], &b"grpc-status"[..], &b"0"[..])
            );
            assert!(pair.client.streams.is_empty());
        }
    }

    #[test]
    fn receive_window_is_replenished() {
        let cx = Context::from_waker(Waker::noop());
        let mut pair = Pair::new(100_000, 65_535);
        let stream = pair.client.open_stream(REQUEST);
        pair.client.send(stream, Bytes::new(), true);
        pair.exchange();
        let id = pair.server.accept().expect("a request").id;
        pair.server.send_headers(id, 200, [], false);
        let mut left = 5 * RECEIVE_WINDOW as usize;
        while left > 0 {
            let Poll::Ready(Ok(capacity)) = pair.server.poll_capacity(id, left, &cx) else {
                panic!("no window for {left} bytes")
            };
            pair.server.send_data(id, b"", vec![7; capacity].into(), None, capacity == left);
            left -= capacity;
            pair.exchange();
        }
        let came: usize = pair
            .events
            .iter()
            .map(|event| if let Event::Data { bytes, .. } = event { bytes.len() } else { 0 })
            .sum();
        assert_eq!(came, 5 * RECEIVE_WINDOW as usize);
    }

    #[test]
    fn goaway_refuses_later_streams() {
        let mut pair = Pair::new(100_000, 65_535);
        let first = pair.client.open_stream(REQUEST);
        pair.exchange();
        pair.server.go_away(Reason::ENHANCE_YOUR_CALM, b"too_many_pings");
        let second = pair.client.open_stream(REQUEST);
        pair.events.clear();
        let bytes = super::tests::first(100_000, |slices| pair.server.slices(slices));
        let events = &mut pair.events;
        pair.client.receive(&bytes, &mut |event| events.push(event)).unwrap();
        assert_eq!(pair.events, [Event::Reset { stream: second, reason: Reason::REFUSED_STREAM }]);
        assert!(pair.client.go_away_message().unwrap().contains("too_many_pings"));
        assert!(pair.client.streams.contains_key(&first));
    }

    #[test]
    fn malformed_frames_are_described() {
        let cases: [(&[u8], &str); 4] = [
            (b"HTTP/1.1 400 Bad Request\r\n", "frame larger than 16384 bytes"),
            (&[0, 0, 1, 1, 4, 0, 0, 0, 1, 0xff], "HPACK decoding failed"),
            (&[0, 0, 1, 6, 0, 0, 0, 0, 0, 0], "invalid frame length"),
            (
                &[0, 0, 0, 9, 4, 0, 0, 0, 1],
                "unexpected CONTINUATION frame or header block too large",
            ),
        ];
        for (bytes, why) in cases {
            assert_eq!(Client::new().receive(bytes, &mut |_| {}).unwrap_err().why, why);
        }
    }
}
