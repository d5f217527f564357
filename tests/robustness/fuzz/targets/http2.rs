//! Fuzzes an HTTP/2 connection to the real server with raw bytes and frames.
//!
//! Input: how much of the preface to send, then a sequence of client actions.

use std::time::Duration;

use super::harness;
use super::input::Input;

pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
pub const EMPTY_SETTINGS: &[u8] = &[0, 0, 0, 4, 0, 0, 0, 0, 0];

pub fn run(data: &[u8]) {
    harness::with(|harness| {
        let mut input = Input::new(data);
        let mut connection = harness.connect();
        match input.byte() % 4 {
            0 => {}
            1 => connection.send(PREFACE),
            _ => connection.send(&[PREFACE, EMPTY_SETTINGS].concat()),
        }
        while !input.is_empty() {
            match input.byte() {
                0 => connection.settle(),
                1 => connection.advance(Duration::from_secs(u64::from(input.byte()))),
                2 => connection.reads = !connection.reads,
                // A complete frame with a correct length.
                3 => {
                    let kind = input.byte();
                    let flags = input.byte();
                    let stream = u32::from(input.byte());
                    connection.send(&frame(kind, flags, stream, input.chunk()));
                }
                4 => connection.send(input.rest()),
                _ => connection.send(input.chunk()),
            }
        }
        connection.close();
    });
}

/// A frame (RFC 9113 §4.1).
pub fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}
