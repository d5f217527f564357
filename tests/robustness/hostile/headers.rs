//! Oversized HTTP/2 header blocks.

use super::{CALL_BYTES, MIB, Size, attacks, withstands};
use crate::support::Server;
use crate::support::requests::{Unary, WATCH};
use crate::support::wire::{self, CONTINUATION, END_HEADERS, HEADERS, Sent, Wire, field, frame};
use bramble::pb::etcdserverpb::RangeRequest;

attacks! {
    one_huge_header
    very_many_headers
    hpack_bombs
    open_calls_with_maximal_headers
}

/// Splits a header block into a HEADERS frame and as many CONTINUATION frames as it needs.
fn block(stream: u32, block: &[u8]) -> Vec<u8> {
    let chunks: Vec<&[u8]> = block.chunks(16_384).collect();
    let mut bytes = Vec::new();
    for (n, chunk) in chunks.iter().enumerate() {
        let flags = if n + 1 == chunks.len() { END_HEADERS } else { 0 };
        bytes.extend(frame(if n == 0 { HEADERS } else { CONTINUATION }, flags, stream, chunk));
    }
    bytes
}

/// Asserts that the server rejects `headers` without buffering them, by status 431 or by closing
/// the connection.
fn assert_rejected(server: &Server, name: &str, headers: &[u8]) {
    withstands(server, name, 12 * MIB, |victim| {
        let mut wire = Wire::with_preface(&victim.target);
        let stream = wire.stream();
        let sent = wire.send(&block(stream, headers));
        println!("  {name}: {sent:?}");
        let is_rejected = wire
            .frame_of(HEADERS)
            .is_none_or(|response| response.payload.windows(3).any(|status| status == b"431"));
        assert!(is_rejected, "{name}: the call was accepted");
        wire
    });
}

fn one_huge_header(server: &Server, size: Size) {
    let mut headers = wire::call(RangeRequest::PATH);
    headers.extend(field(0, "huge", &vec![b'x'; size.of(10 << 20, 100 << 20)]));
    assert_rejected(server, "one huge header", &headers);
}

fn very_many_headers(server: &Server, size: Size) {
    let mut headers = wire::call(RangeRequest::PATH);
    for n in 0..size.of(100_000, 1_000_000) {
        headers.extend(field(0, &format!("h{n}"), b""));
    }
    assert_rejected(server, "many headers", &headers);
}

/// One entry fills the HPACK dynamic table and thousands of one-byte references repeat it, so a 16
/// KiB block decodes to about 47 MB.
fn hpack_bombs(server: &Server, size: Size) {
    withstands(server, "HPACK bombs", 12 * MIB, |victim| {
        let mut wire = Wire::with_preface(&victim.target);
        let bomb =
            [wire::call(WATCH), wire::field(0x40, "bomb", &[b'x'; 3900]), vec![0x80 | 62; 12_000]]
                .concat();
        for _ in 0..size.of(50, 2_000) {
            let stream = wire.stream();
            if wire.send(&frame(HEADERS, END_HEADERS, stream, &bomb)) != Sent::All {
                break;
            }
        }
        wire
    });
}

/// Keeps calls open that each have nearly the maximum header size. A call's memory accounting must
/// include its headers.
fn open_calls_with_maximal_headers(server: &Server, size: Size) {
    withstands(server, "calls with many headers", CALL_BYTES, |victim| {
        let mut wire = Wire::with_preface(&victim.target);
        let mut headers = wire::call(WATCH);
        for n in 0..990 {
            headers.extend(wire::field(0, &format!("h{n:05}"), b""));
        }
        for _ in 0..size.of(2_000, 50_000) {
            let stream = wire.stream();
            if wire.send(&block(stream, &headers)) != Sent::All {
                break;
            }
        }
        wire
    });
}
