//! Abusive gRPC calls: floods, unfinished calls, rapid resets, rejected calls and malformed
//! messages.

use std::io::Write;

use super::{CALL_BYTES, MIB, REQUEST_BYTES, Size, Victim, attacks, withstands};
use crate::support::Server;
use crate::support::grpc;
use crate::support::requests::{IntoOp, KEEP_ALIVE, Unary, WATCH, key, put, then};
use crate::support::wire::{
    self, DATA, END_HEADERS, END_STREAM, HEADERS, RST_STREAM, Sent, WINDOW_UPDATE, Wire, frame,
};
use bramble::pb::etcdserverpb::{PutRequest, RangeRequest, TxnRequest};
use bytes::Bytes;
use prost::Message;

attacks! {
    unfinished_calls
    idle_watch_streams
    idle_keep_alive_streams
    rapid_reset
    made_you_reset
    unread_responses
    unread_rejections
    unfinished_messages
    gzip_bombs
    huge_length_prefixes
    deeply_nested_txns
    write_flood
}

/// Opens `count` calls to `path` over four connections and sends no message on them.
fn open(victim: &Victim<'_>, path: &str, count: usize) -> Vec<Wire> {
    let mut wires: Vec<Wire> = (0..4).map(|_| Wire::with_preface(&victim.target)).collect();
    let each = count / wires.len();
    for wire in &mut wires {
        let first = wire.stream();
        assert_eq!(wire.send(&frame(HEADERS, END_HEADERS, first, &wire::call(path))), Sent::All);
        let block = wire::indexed_call();
        let sent = wire.flood_with(each, |wire, bytes| {
            let stream = wire.stream();
            bytes.extend(frame(HEADERS, END_HEADERS, stream, &block));
        });
        println!("  {path}: {sent:?} after {} streams", wire.next / 2);
    }
    wires
}

fn unfinished_calls(server: &Server, size: Size) {
    withstands(server, "calls without a message", CALL_BYTES, |victim| {
        open(victim, RangeRequest::PATH, size.of(60_000, 1_000_000))
    });
}

fn idle_watch_streams(server: &Server, size: Size) {
    withstands(server, WATCH, CALL_BYTES, |victim| open(victim, WATCH, size.of(40_000, 1_000_000)));
}

fn idle_keep_alive_streams(server: &Server, size: Size) {
    withstands(server, KEEP_ALIVE, CALL_BYTES, |victim| {
        open(victim, KEEP_ALIVE, size.of(40_000, 1_000_000))
    });
}

/// Rapid Reset (CVE-2023-44487).
fn rapid_reset(server: &Server, size: Size) {
    for path in [RangeRequest::PATH, WATCH] {
        withstands(server, "rapid reset", 24 * MIB, |victim| {
            let mut wire = Wire::with_preface(&victim.target);
            let first = wire.stream();
            assert_eq!(
                wire.send(&frame(HEADERS, END_HEADERS, first, &wire::call(path))),
                Sent::All
            );
            let block = wire::indexed_call();
            let sent = wire.flood_with(size.of(50_000, 1_000_000), |wire, bytes| {
                let stream = wire.stream();
                bytes.extend(frame(HEADERS, END_HEADERS, stream, &block));
                bytes.extend(frame(RST_STREAM, 0, stream, &[0, 0, 0, 8]));
            });
            println!("  {sent:?} after {} calls", wire.next / 2);
            wire
        });
    }
}

/// MadeYouReset (CVE-2025-8671): a protocol error on each stream makes the server reset it.
fn made_you_reset(server: &Server, size: Size) {
    withstands(server, "made to reset", 24 * MIB, |victim| {
        let mut wire = Wire::with_preface(&victim.target);
        let first = wire.stream();
        assert_eq!(
            wire.send(&frame(HEADERS, END_HEADERS, first, &wire::call(RangeRequest::PATH))),
            Sent::All
        );
        let block = wire::indexed_call();
        let sent = wire.flood_with(size.of(50_000, 1_000_000), |wire, bytes| {
            let stream = wire.stream();
            bytes.extend(frame(HEADERS, END_HEADERS, stream, &block));
            bytes.extend(frame(WINDOW_UPDATE, 0, stream, &[0; 4]));
        });
        println!("  {sent:?} after {} calls", wire.next / 2);
        wire
    });
}

/// Sends `count` complete calls on one connection without reading any response.
fn unread(victim: &Victim<'_>, path: &str, message: &[u8], count: usize) -> Wire {
    let mut wire = Wire::with_preface(&victim.target);
    let message = grpc::frame(false, message);
    let first = wire.stream();
    let mut begin = frame(HEADERS, END_HEADERS, first, &wire::call(path));
    begin.extend(frame(DATA, END_STREAM, first, &message));
    assert_eq!(wire.send(&begin), Sent::All);
    let block = wire::indexed_call();
    let sent = wire.flood_with(count, |wire, bytes| {
        let stream = wire.stream();
        bytes.extend(frame(HEADERS, END_HEADERS, stream, &block));
        bytes.extend(frame(DATA, END_STREAM, stream, &message));
    });
    println!("  {path}: {sent:?} after {} calls", wire.next / 2);
    wire
}

fn unread_responses(server: &Server, size: Size) {
    let message = key("bystander").encode_to_vec();
    withstands(server, "unread responses", CALL_BYTES, |victim| {
        unread(victim, RangeRequest::PATH, &message, size.of(100_000, 2_000_000))
    });
}

fn unread_rejections(server: &Server, size: Size) {
    withstands(server, "unread rejections", 48 * MIB, |victim| {
        let count = size.of(100_000, 2_000_000);
        [
            unread(victim, RangeRequest::PATH, b"", count),
            unread(victim, "/etcdserverpb.KV/Nonsense", b"", count),
        ]
    });
}

/// Each stream sends only the first half of a 1 MiB message.
fn unfinished_messages(server: &Server, size: Size) {
    withstands(server, "unfinished messages", REQUEST_BYTES, |victim| {
        let message = grpc::frame(false, &put("k", vec![b'x'; 1 << 20]).encode_to_vec());
        let mut wires = Vec::new();
        for _ in 0..size.of(4, 40) {
            let mut wire = Wire::with_preface(&victim.target);
            'streams: for _ in 0..50 {
                let stream = wire.stream();
                wire.send(&frame(HEADERS, END_HEADERS, stream, &wire::call(PutRequest::PATH)));
                // This much fits in a stream's initial flow-control window.
                for chunk in message[..1 << 19].chunks(16_384) {
                    if wire.send(&frame(DATA, 0, stream, chunk)) != Sent::All {
                        break 'streams;
                    }
                }
            }
            wires.push(wire);
        }
        wires
    });
}

fn gzip_bombs(server: &Server, size: Size) {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::best());
    encoder.write_all(&vec![0; size.of(100 << 20, 1 << 30)]).unwrap();
    let bomb = grpc::frame(true, &encoder.finish().unwrap());
    withstands(server, "gzip bombs", 48 * MIB, |victim| {
        let client = victim.server.client();
        for _ in 0..size.of(10, 100) {
            let response = client.raw(PutRequest::PATH, &[("grpc-encoding", "gzip")], bomb.clone());
            assert_eq!(response.unwrap().status.code, grpc::Code::ResourceExhausted);
        }
    });
}

fn huge_length_prefixes(server: &Server, size: Size) {
    withstands(server, "huge length prefixes", CALL_BYTES, |victim| {
        let client = victim.server.client();
        for path in [PutRequest::PATH, WATCH, KEEP_ALIVE] {
            for _ in 0..size.of(20, 1_000) {
                let response =
                    client.raw(path, &[], Bytes::from_static(b"\0\xff\xff\xff\xff!")).unwrap();
                let text = "grpc: received message larger than max (4294967295 vs. 2097152)";
                assert_eq!(
                    response.status,
                    grpc::Status::new(grpc::Code::ResourceExhausted, text),
                    "{path}"
                );
            }
        }
        // A length just within the limit, with no payload: the server must not allocate for it.
        let mut wire = Wire::with_preface(&victim.target);
        for _ in 0..size.of(1_000, 10_000) {
            let stream = wire.stream();
            wire.send(&frame(HEADERS, END_HEADERS, stream, &wire::call(PutRequest::PATH)));
            wire.send(&frame(DATA, 0, stream, &[0, 0, 0x1f, 0xff, 0xff, 0]));
        }
        wire
    });
}

/// Nests transactions deeply enough to overflow the stack of an unbounded recursive decoder.
fn deeply_nested_txns(server: &Server, size: Size) {
    withstands(server, "deep transactions", 24 * MIB, |victim| {
        let client = victim.server.client();
        for depth in [31, 40, 90, 99, 101] {
            let mut txn = then(vec![put("deep", "").op()]);
            for _ in 0..depth {
                txn = then(vec![txn.op()]);
            }
            let _ = client.try_call(&txn);
        }
        // Encoded by hand, because prost's encoder would itself recurse. Each level is an operation
        // (field 2) that holds a transaction (field 4).
        for depth in [1_000, size.of(50_000, 200_000)] {
            let mut reversed = Vec::new();
            for _ in 0..depth {
                for tag in [4 << 3 | 2, 2 << 3 | 2_u8] {
                    let length = wire::varint(reversed.len());
                    reversed.extend(length.iter().rev());
                    reversed.push(tag);
                }
            }
            reversed.reverse();
            let response =
                client.raw(TxnRequest::PATH, &[], grpc::frame(false, &reversed)).unwrap();
            assert_ne!(response.status.code, grpc::Code::Ok);
        }
    });
}

/// One connection writes at full speed and reads all responses. Other clients must still be served.
fn write_flood(server: &Server, size: Size) {
    withstands(server, "flood of writes", 128 * MIB, |victim| {
        let client = victim.server.client();
        for _ in 0..size.of(4, 50) {
            let writes: Vec<PutRequest> =
                (0..5_000).map(|n| put(format!("flood/{n}"), vec![b'x'; 100])).collect();
            for response in client.call_all(&writes, 5_000) {
                response.unwrap();
            }
        }
    });
}
