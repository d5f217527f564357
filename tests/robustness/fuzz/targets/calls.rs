//! Fuzzes gRPC calls of every method on one HTTP/2 connection: headers, concurrent streams, resets,
//! flow control, timeouts, and messages that are valid, split, compressed or malformed.
//!
//! Input: a sequence of client actions.

use std::io::Write;
use std::time::Duration;

use bramble_core::api::methods::Rpc;
use flate2::Compression;
use flate2::write::GzEncoder;

use super::harness::{self, Connection};
use super::http2::{EMPTY_SETTINGS, PREFACE, frame};
use super::input::Input;
use super::messages;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const WINDOW_UPDATE: u8 = 8;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
/// Maximum number of calls per connection.
const MAX_CALLS: usize = 12;

pub fn run(data: &[u8]) {
    harness::with(|harness| {
        let mut input = Input::new(data);
        let mut client = Client { connection: harness.connect(), calls: Vec::new() };
        client.connection.send(&[PREFACE, EMPTY_SETTINGS].concat());
        while !input.is_empty() {
            client.step(&mut input);
        }
        client.connection.close();
    });
}

struct Client<'a> {
    connection: Connection<'a>,
    /// The method of each call, in order of stream id (1, 3, 5, ...).
    calls: Vec<Rpc>,
}

impl Client<'_> {
    fn step(&mut self, input: &mut Input<'_>) {
        match input.byte() % 16 {
            0..3 if self.calls.len() < MAX_CALLS => self.start_call(input),
            3 => self.connection.settle(),
            4 => self.connection.advance(Duration::from_millis(u64::from(input.u16()))),
            5 => self.connection.reads = !self.connection.reads,
            6 => {
                let stream = self.pick(input).0;
                let code = u32::from(input.byte()).to_be_bytes();
                self.connection.send(&frame(RST_STREAM, 0, stream, &code));
            }
            7 => {
                let stream = if input.bool() { self.pick(input).0 } else { 0 };
                let more = (u32::from(input.u16()) << (input.byte() % 16)).to_be_bytes();
                self.connection.send(&frame(WINDOW_UPDATE, 0, stream, &more));
            }
            8 => self.connection.send(&frame(SETTINGS, input.byte(), 0, input.chunk())),
            9 => self.connection.send(&frame(PING, input.byte(), 0, &[7; 8])),
            10 => {
                let kind = input.byte();
                let flags = input.byte();
                let stream = self.pick(input).0;
                self.connection.send(&frame(kind, flags, stream, input.chunk()));
            }
            _ => self.message(input),
        }
    }

    fn stream(&self, index: usize) -> u32 {
        index as u32 * 2 + 1
    }

    /// Picks a call and returns its stream id and method.
    fn pick(&self, input: &mut Input<'_>) -> (u32, Rpc) {
        let index = usize::from(input.byte()) % self.calls.len().max(1);
        (self.stream(index), self.calls.get(index).copied().unwrap_or(Rpc::Range))
    }

    fn start_call(&mut self, input: &mut Input<'_>) {
        let method = input.pick(super::messages::methods());
        let (service, name) = method.path();
        let mut path = format!("/{service}/{name}").into_bytes();
        let anomaly = input.byte();
        let bits = input.byte();
        if anomaly == 255 {
            path = input.chunk().to_vec();
        }
        let mut headers: Vec<(&[u8], &[u8])> = vec![
            (b":method", if anomaly == 254 { b"GET" } else { b"POST" }),
            (b":scheme", b"http"),
            (b":path", &path),
            (b":authority", if anomaly == 253 { input.chunk() } else { b"localhost" }),
            (b"te", b"trailers"),
            (b"content-type", if anomaly == 252 { input.chunk() } else { b"application/grpc" }),
        ];
        if bits & 1 > 0 {
            headers.push((
                b"grpc-encoding",
                input.pick::<&[u8]>(&[b"gzip", b"gzip", b"gzip", b"identity", b"", b"snappy"]),
            ));
        }
        if bits & 2 > 0 {
            headers.push((
                b"grpc-timeout",
                input.pick::<&[u8]>(&[b"1S", b"0n", b"99999999H", b"10m", b"", b"x", b"-1S"]),
            ));
        }
        if bits & 4 > 0 {
            headers.push((b"hasleader", b"true"));
        }
        if bits & 8 > 0 {
            headers.push((b"client-api-version", input.chunk()));
        }
        if bits & 16 > 0 {
            headers.push((input.chunk(), input.chunk()));
        }
        let flags = END_HEADERS | if bits & 0xe0 == 0xe0 { END_STREAM } else { 0 };
        let stream = self.stream(self.calls.len());
        self.connection.send(&frame(HEADERS, flags, stream, &block(&headers)));
        self.calls.push(method);
    }

    /// Sends a message on one of the calls, split into frames as the input specifies.
    fn message(&mut self, input: &mut Input<'_>) {
        let (stream, method) = self.pick(input);
        let bits = input.byte();
        let mut message = messages::message(method, input);
        let compressed = bits & 3 == 3;
        if compressed {
            message = gzip(&message);
        }
        let mut bytes = vec![if bits & 12 == 12 { input.byte() } else { u8::from(compressed) }];
        bytes.extend((message.len() as u32).to_be_bytes());
        bytes.extend(message);
        let cut = if bits & 16 > 0 { usize::from(input.byte()) + 1 } else { 16_384 };
        let ends = bits & 96 != 0;
        let count = bytes.chunks(cut).len();
        for (number, part) in bytes.chunks(cut).enumerate() {
            let flags = if ends && number + 1 == count { END_STREAM } else { 0 };
            self.connection.send(&frame(DATA, flags, stream, part));
        }
    }
}

/// Encodes an HPACK block of literals without indexing (RFC 7541 §6.2.2).
fn block(headers: &[(&[u8], &[u8])]) -> Vec<u8> {
    let mut block = Vec::new();
    for (name, value) in headers {
        block.push(0);
        for text in [name, value] {
            number(text.len(), &mut block);
            block.extend_from_slice(text);
        }
    }
    block
}

/// Encodes a string length as a 7-bit prefix integer, with the Huffman bit clear (RFC 7541 §5.1).
fn number(mut number: usize, block: &mut Vec<u8>) {
    if number < 127 {
        return block.push(number as u8);
    }
    block.push(127);
    number -= 127;
    while number >= 128 {
        block.push(number as u8 | 128);
        number >>= 7;
    }
    block.push(number as u8);
}

fn gzip(message: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(message).expect("writing to a Vec succeeds");
    encoder.finish().expect("writing to a Vec succeeds")
}
