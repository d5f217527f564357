//! A minimal HTTP/2 client connection for gRPC. It encodes requests directly into one output buffer
//! and parses responses in the input buffer.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};

use crate::support::wire::{
    CONTINUATION, DATA, END_HEADERS, END_STREAM, GOAWAY, HEADERS, MAX_WINDOW, PING, PREFACE,
    RST_STREAM, SETTINGS, WINDOW_UPDATE, call, indexed_call,
};

use super::fields::Fields;
use super::flow::{Blocked, Stream, Streams};

/// Frame flags: PADDED and PRIORITY of HEADERS and DATA, ACK of SETTINGS and PING.
const PADDED: u8 = 8;
const PRIORITIZED: u8 = 0x20;
const ACK: u8 = 1;
const FRAME: usize = 9;
/// Length of the gRPC message prefix: a compression flag and the message length.
const PREFIX: usize = 5;
/// The SETTINGS_MAX_FRAME_SIZE that every server must accept.
pub const LARGEST_FRAME: usize = 16_384;
/// Our receive windows for a stream and for the connection. A WINDOW_UPDATE is sent when half is
/// used.
const STREAM_WINDOW: u32 = 1 << 20;
const CONNECTION_WINDOW: u32 = 16 << 20;
const INPUT: usize = 256 * 1024;

/// The outcome of a stream that has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct End {
    /// Number of complete messages received.
    pub messages: u32,
    /// `grpc-status`, or `None` if the stream was reset or ended without trailers.
    pub status: Option<u32>,
}

impl End {
    /// Whether a unary call succeeded: one response and status 0.
    pub fn is_success(self) -> bool {
        self == End { messages: 1, status: Some(0) }
    }
}

/// Handles responses as they arrive.
pub trait ResponseHandler {
    /// Called for each complete message on a stream of `client`.
    fn message(
        &mut self,
        from: &mut Connection,
        stream: u32,
        client: u32,
        message: &[u8],
    ) -> io::Result<()>;
    /// Called when a stream of `client` ends.
    fn end(&mut self, from: &mut Connection, client: u32, end: End) -> io::Result<()>;
}

/// A connection whose calls all use the same method.
pub struct Connection {
    socket: TcpStream,
    /// The connection's index within its load.
    pub number: usize,
    /// The next call's header block: literal fields for the first call, then HPACK indices.
    block: Vec<u8>,
    /// The header block of every call after the first.
    indexed_block: Vec<u8>,
    out: Vec<u8>,
    sent: usize,
    input: Vec<u8>,
    filled: usize,
    fields: Fields,
    /// A partly received header block: stream id, flags of its HEADERS frame, and the bytes so far.
    unfinished: Option<(u32, u8, Vec<u8>)>,
    streams: Streams,
    /// The send window of the connection, and the initial send window of a stream.
    window: i64,
    initial_window: i64,
    waiting: VecDeque<Blocked>,
    consumed: u32,
    /// SETTINGS_MAX_CONCURRENT_STREAMS
    max_streams: u32,
}

impl Connection {
    /// Opens a connection for calls of the method `path`.
    pub fn open(to: SocketAddr, path: &str, number: usize) -> io::Result<Connection> {
        let socket = TcpStream::connect(to)?;
        socket.set_nodelay(true)?;
        socket.set_nonblocking(true)?;
        let mut connection = Connection {
            socket,
            number,
            block: call(path),
            indexed_block: indexed_call(),
            out: PREFACE.to_vec(),
            sent: 0,
            input: vec![0; INPUT],
            filled: 0,
            fields: Fields::default(),
            unfinished: None,
            streams: Streams::default(),
            window: 65_535,
            initial_window: 65_535,
            waiting: VecDeque::new(),
            consumed: 0,
            max_streams: u32::MAX,
        };
        let mut credit = vec![0, 4];
        credit.extend(STREAM_WINDOW.to_be_bytes());
        connection.frame(SETTINGS, 0, 0, &credit);
        connection.frame(WINDOW_UPDATE, 0, 0, &(CONNECTION_WINDOW - 65_535).to_be_bytes());
        Ok(connection)
    }

    /// The socket, for polling.
    pub fn socket(&self) -> &TcpStream {
        &self.socket
    }

    /// Whether there are unwritten bytes.
    pub fn has_output(&self) -> bool {
        !self.out.is_empty()
    }

    /// Opens a stream for `client` and returns its id. No message is sent yet.
    ///
    /// # Errors
    /// If the server's stream limit is reached, because the load could not have its stated
    /// concurrency.
    pub fn begin(&mut self, client: u32) -> io::Result<u32> {
        if self.streams.open() >= self.max_streams {
            return Err(io::Error::other(format!(
                "the server allows only {} concurrent streams",
                self.max_streams
            )));
        }
        let stream = self.streams.begin(client, self.initial_window);
        let block = std::mem::take(&mut self.block);
        self.frame(HEADERS, END_HEADERS, stream, &block);
        self.block =
            if block.len() > self.indexed_block.len() { self.indexed_block.clone() } else { block };
        Ok(stream)
    }

    /// Sends the message that `write` encodes. `last` half-closes the stream.
    pub fn send(&mut self, stream: u32, last: bool, write: impl FnOnce(&mut Vec<u8>)) {
        let start = self.out.len();
        let flags = if last { END_STREAM } else { 0 };
        self.header(0, DATA, flags, stream);
        self.out.extend([0; PREFIX]);
        write(&mut self.out);
        let length = self.out.len() - start - FRAME;
        let message = ((length - PREFIX) as u32).to_be_bytes();
        self.out[start + FRAME + 1..][..4].copy_from_slice(&message);
        let window = self.streams.get(stream).map_or(0, |open| open.window);
        let credit = self.window.min(window);
        if length <= LARGEST_FRAME && length as i64 <= credit && self.waiting.is_empty() {
            self.out[start..start + 3].copy_from_slice(&(length as u32).to_be_bytes()[1..]);
            self.spend(stream, length);
        } else {
            let bytes = self.out.split_off(start + FRAME);
            self.out.truncate(start);
            self.waiting.push_back(Blocked { stream, bytes, sent: 0, last });
            self.send_waiting();
        }
    }

    fn spend(&mut self, stream: u32, length: usize) {
        self.window -= length as i64;
        if let Some(open) = self.streams.get(stream) {
            open.window -= length as i64;
        }
    }

    /// Sends as much of the blocked messages as flow control allows, oldest first.
    fn send_waiting(&mut self) {
        for mut data in std::mem::take(&mut self.waiting) {
            while let Some(open) = self.streams.get(data.stream) {
                let credit = self.window.min(open.window).clamp(0, LARGEST_FRAME as i64) as usize;
                let length = credit.min(data.bytes.len() - data.sent);
                if length == 0 {
                    self.waiting.push_back(data);
                    break;
                }
                let chunk = &data.bytes[data.sent..data.sent + length];
                data.sent += length;
                let done = data.sent == data.bytes.len();
                let flags = if done && data.last { END_STREAM } else { 0 };
                header(&mut self.out, length, DATA, flags, data.stream);
                self.out.extend_from_slice(chunk);
                self.spend(data.stream, length);
                if done {
                    break;
                }
            }
        }
    }

    fn header(&mut self, length: usize, kind: u8, flags: u8, stream: u32) {
        header(&mut self.out, length, kind, flags, stream);
    }

    fn frame(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        self.header(payload.len(), kind, flags, stream);
        self.out.extend_from_slice(payload);
    }

    /// Writes buffered bytes until the socket would block.
    pub fn flush(&mut self) -> io::Result<()> {
        while self.sent < self.out.len() {
            match (&self.socket).write(&self.out[self.sent..]) {
                Ok(length) => self.sent += length,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        self.out.clear();
        self.sent = 0;
        Ok(())
    }

    /// Reads from the socket once, and handles the complete frames.
    ///
    /// # Errors
    /// If the server closes the connection or violates the protocol.
    pub fn receive(&mut self, handler: &mut impl ResponseHandler) -> io::Result<()> {
        match (&self.socket).read(&mut self.input[self.filled..]) {
            Ok(0) => {
                return Err(io::Error::new(
                    ErrorKind::UnexpectedEof,
                    "the server closed the connection",
                ));
            }
            Ok(length) => self.filled += length,
            Err(error)
                if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) =>
            {
                return Ok(());
            }
            Err(error) => return Err(error),
        }
        // Move the buffer out, so that handlers can borrow the connection mutably.
        let mut input = std::mem::take(&mut self.input);
        let result = self.frames(&input[..self.filled], handler);
        if let Ok(read) = result {
            input.copy_within(read..self.filled, 0);
            self.filled -= read;
        }
        self.input = input;
        if self.consumed > CONNECTION_WINDOW / 2 {
            let credit = std::mem::take(&mut self.consumed).to_be_bytes();
            self.frame(WINDOW_UPDATE, 0, 0, &credit);
        }
        result.map(|_| ())
    }

    /// Handles the complete frames at the start of `input`, and returns their total length.
    fn frames(&mut self, input: &[u8], handler: &mut impl ResponseHandler) -> io::Result<usize> {
        let mut at = 0;
        while let Some(header) = input.get(at..at + FRAME) {
            let length = u32::from_be_bytes([0, header[0], header[1], header[2]]) as usize;
            if length > LARGEST_FRAME {
                return Err(protocol_error("frame exceeds the maximum frame size"));
            }
            let Some(payload) = input.get(at + FRAME..at + FRAME + length) else { break };
            let stream =
                u32::from_be_bytes([header[5], header[6], header[7], header[8]]) & MAX_WINDOW;
            self.one_frame(header[3], header[4], stream, payload, handler)?;
            at += FRAME + length;
        }
        Ok(at)
    }

    fn one_frame(
        &mut self,
        kind: u8,
        flags: u8,
        stream: u32,
        payload: &[u8],
        handler: &mut impl ResponseHandler,
    ) -> io::Result<()> {
        match kind {
            DATA => self.data(flags, stream, payload, handler),
            HEADERS if flags & END_HEADERS != 0 => {
                self.headers(flags, stream, unpadded(flags, payload)?, handler)
            }
            HEADERS => {
                self.unfinished = Some((stream, flags, unpadded(flags, payload)?.to_vec()));
                Ok(())
            }
            CONTINUATION => {
                let (started, first, mut block) = self
                    .unfinished
                    .take()
                    .ok_or_else(|| protocol_error("CONTINUATION without HEADERS"))?;
                block.extend_from_slice(payload);
                if flags & END_HEADERS != 0 {
                    return self.headers(first, started, &block, handler);
                }
                self.unfinished = Some((started, first, block));
                Ok(())
            }
            RST_STREAM => self.close_stream(stream, None, handler),
            SETTINGS if flags & ACK == 0 => self.settings(payload),
            PING if flags & ACK == 0 => {
                self.frame(PING, ACK, 0, payload);
                Ok(())
            }
            GOAWAY => Err(protocol_error(&format!(
                "the server sent GOAWAY: {}",
                String::from_utf8_lossy(payload)
            ))),
            WINDOW_UPDATE => self.window_update(stream, payload),
            _ => Ok(()),
        }
    }

    fn settings(&mut self, payload: &[u8]) -> io::Result<()> {
        for setting in payload.as_chunks::<6>().0 {
            let value = u32::from_be_bytes([setting[2], setting[3], setting[4], setting[5]]);
            match setting[1] {
                3 => self.max_streams = value,
                4 => {
                    let more = i64::from(value) - self.initial_window;
                    self.initial_window = i64::from(value);
                    self.streams.each(|open| open.window += more);
                }
                _ => {}
            }
        }
        self.frame(SETTINGS, ACK, 0, &[]);
        self.send_waiting();
        Ok(())
    }

    fn window_update(&mut self, stream: u32, payload: &[u8]) -> io::Result<()> {
        let more = payload
            .try_into()
            .map(u32::from_be_bytes)
            .map_err(|_| protocol_error("WINDOW_UPDATE has the wrong length"))?;
        if stream == 0 {
            self.window += i64::from(more);
        } else if let Some(open) = self.streams.get(stream) {
            open.window += i64::from(more);
        }
        if !self.waiting.is_empty() {
            self.send_waiting();
        }
        Ok(())
    }

    fn data(
        &mut self,
        flags: u8,
        stream: u32,
        payload: &[u8],
        handler: &mut impl ResponseHandler,
    ) -> io::Result<()> {
        self.consumed += payload.len() as u32;
        let mut rest = unpadded(flags & !PRIORITIZED, payload)?;
        let Some(Stream { client, consumed, partial, .. }) = self.streams.get(stream) else {
            return Ok(());
        };
        let client = *client;
        *consumed += payload.len() as u32;
        let credit = if *consumed > STREAM_WINDOW / 2 { std::mem::take(consumed) } else { 0 };
        let mut joined = std::mem::take(partial);
        if !joined.is_empty() {
            joined.extend_from_slice(rest);
            rest = &joined;
        }
        let all = rest.len();
        while let Some((message, tail)) = split_message(rest)? {
            rest = tail;
            if let Some(open) = self.streams.get(stream) {
                open.messages += 1;
            }
            handler.message(self, stream, client, message)?;
        }
        let left = rest.len();
        let partial = if left == all && !joined.is_empty() { joined } else { rest.to_vec() };
        if left > 0
            && let Some(open) = self.streams.get(stream)
        {
            open.partial = partial;
        }
        if flags & END_STREAM != 0 {
            return self.close_stream(stream, None, handler);
        }
        if credit > 0 {
            self.frame(WINDOW_UPDATE, 0, stream, &credit.to_be_bytes());
        }
        Ok(())
    }

    fn headers(
        &mut self,
        flags: u8,
        stream: u32,
        block: &[u8],
        handler: &mut impl ResponseHandler,
    ) -> io::Result<()> {
        let status = self.fields.read(block).map_err(|why| protocol_error(&why))?;
        if flags & END_STREAM != 0 { self.close_stream(stream, status, handler) } else { Ok(()) }
    }

    fn close_stream(
        &mut self,
        stream: u32,
        status: Option<u32>,
        handler: &mut impl ResponseHandler,
    ) -> io::Result<()> {
        let Some(open) = self.streams.end(stream) else { return Ok(()) };
        // A call that ends within a message has failed.
        let status = if open.partial.is_empty() { status } else { None };
        handler.end(self, open.client, End { messages: open.messages, status })
    }
}

fn header(out: &mut Vec<u8>, length: usize, kind: u8, flags: u8, stream: u32) {
    let [_, a, b, c] = (length as u32).to_be_bytes();
    let [d, e, f, g] = stream.to_be_bytes();
    out.extend_from_slice(&[a, b, c, kind, flags, d, e, f, g]);
}

fn protocol_error(message: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, message)
}

/// The payload without padding and priority.
fn unpadded(flags: u8, payload: &[u8]) -> io::Result<&[u8]> {
    let mut rest = payload;
    let mut padding = 0;
    if flags & PADDED != 0 {
        let (&first, tail) =
            rest.split_first().ok_or_else(|| protocol_error("frame lacks its pad length"))?;
        (padding, rest) = (usize::from(first), tail);
    }
    if flags & PRIORITIZED != 0 {
        rest = rest.get(5..).ok_or_else(|| protocol_error("frame lacks its priority fields"))?;
    }
    rest.len()
        .checked_sub(padding)
        .map(|end| &rest[..end])
        .ok_or_else(|| protocol_error("padding exceeds the frame length"))
}

/// Splits off the first gRPC message, if it is complete.
fn split_message(bytes: &[u8]) -> io::Result<Option<(&[u8], &[u8])>> {
    let Some((prefix, rest)) = bytes.split_at_checked(PREFIX) else { return Ok(None) };
    if prefix[0] != 0 {
        return Err(protocol_error("unexpected compressed message"));
    }
    let length = u32::from_be_bytes([prefix[1], prefix[2], prefix[3], prefix[4]]) as usize;
    Ok(rest.split_at_checked(length))
}
