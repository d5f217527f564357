//! Floods of HTTP/2 frames that are cheap to send: frames that require an acknowledgement, and
//! frames without effect.

use super::{MIB, Size, attacks, withstands};
use crate::support::Server;
use crate::support::grpc;
use crate::support::requests::{Unary, WATCH, key, put};
use crate::support::wire::{
    self, CONTINUATION, DATA, END_HEADERS, GOAWAY, HEADERS, PING, PRIORITY, RST_STREAM, SETTINGS,
    Sent, WINDOW_UPDATE, Wire, frame,
};
use bramble::pb::etcdserverpb::{PutRequest, RangeRequest};
use prost::Message;

attacks! {
    too_many_pings
    ping_flood
    settings_flood
    no_op_frame_floods
    empty_data_flood
    one_byte_data_frames
    continuation_flood
    invalid_window_updates
}

fn count(size: Size) -> usize {
    size.of(200_000, 10_000_000)
}

/// Sends `bytes` repeatedly. Only resource usage is checked: the server may accept the flood, apply
/// backpressure or close the connection.
fn flood(server: &Server, name: &str, bytes: &[u8], times: usize) {
    withstands(server, name, 4 * MIB, |victim| {
        let mut wire = Wire::with_preface(&victim.target);
        let sent = wire.flood(bytes, times);
        println!("  {name}: {sent:?}");
        wire
    });
}

fn ping_flood(server: &Server, size: Size) {
    flood(server, "PING flood", &frame(PING, 0, 0, &[7; 8]), count(size));
}

/// `--grpc-keepalive-min-time`: the fourth PING in a row triggers a GOAWAY with the debug data that
/// gRPC clients check for.
fn too_many_pings(server: &Server, _: Size) {
    let mut wire = Wire::with_preface(&server.target());
    let stream = wire.stream();
    wire.send(&frame(HEADERS, END_HEADERS, stream, &wire::call(WATCH)));
    for _ in 0..4 {
        wire.send(&frame(PING, 0, 0, &[7; 8]));
    }
    let end = wire.frame_of(GOAWAY).expect("the server sends GOAWAY");
    assert_eq!(end.payload, [&[0, 0, 0, 1, 0, 0, 0, 11][..], b"too_many_pings"].concat());
    assert!(wire.frame().is_err(), "the connection is closed");
}

fn settings_flood(server: &Server, size: Size) {
    flood(server, "SETTINGS flood", &frame(SETTINGS, 0, 0, &[]), count(size));
    flood(
        server,
        "SETTINGS flood, table sizes",
        &frame(SETTINGS, 0, 0, &[0, 1, 0, 0, 0, 0, 0, 1, 0, 0, 0x10, 0]),
        count(size) / 2,
    );
}

fn no_op_frame_floods(server: &Server, size: Size) {
    flood(server, "PRIORITY flood", &frame(PRIORITY, 0, 1, &[0, 0, 0, 3, 16]), count(size));
    flood(server, "frames of unknown kinds", &frame(0xbe, 0, 0, b"nothing"), count(size));
    for (name, kind) in
        [("RST_STREAM on a closed stream", RST_STREAM), ("WINDOW_UPDATE flood", WINDOW_UPDATE)]
    {
        withstands(server, name, 4 * MIB, |victim| {
            // Open the stream with a zero window. On an idle stream or at the maximum window, the
            // first frame would be an error and end the flood.
            let mut wire = Wire::open(&victim.target, 0).unwrap();
            let stream = wire.stream();
            wire.send(
                &[wire::preface(0), frame(HEADERS, END_HEADERS, stream, &wire::call(WATCH))]
                    .concat(),
            );
            println!(
                "  {name}: {:?}",
                wire.flood(&frame(kind, 0, stream, &[0, 0, 0, 8]), count(size))
            );
            wire
        });
    }
}

fn empty_data_flood(server: &Server, size: Size) {
    for (name, flags, payload) in
        [("empty DATA flood", 0, &[][..]), ("DATA flood of padding", 8, &[3, 0, 0, 0])]
    {
        withstands(server, name, 4 * MIB, |victim| {
            let mut wire = Wire::with_preface(&victim.target);
            let stream = wire.stream();
            assert_eq!(
                wire.send(&frame(HEADERS, END_HEADERS, stream, &wire::call(WATCH))),
                Sent::All
            );
            let sent = wire.flood(&frame(DATA, flags, stream, payload), count(size));
            println!("  {name}: {sent:?}");
            wire
        });
    }
}

/// A put of up to 1 MiB succeeds even if it arrives in one-byte DATA frames.
fn one_byte_data_frames(server: &Server, size: Size) {
    withstands(server, "one-byte frames", 8 * MIB, |victim| {
        let request = put("in small frames", vec![b'x'; size.of(1 << 17, 1 << 20)]);
        let message = grpc::frame(false, &request.encode_to_vec());
        let mut wire = Wire::with_preface(&victim.target);
        let stream = wire.stream();
        assert_eq!(
            wire.send(&frame(HEADERS, END_HEADERS, stream, &wire::call(PutRequest::PATH))),
            Sent::All
        );
        let mut at = 0;
        wire.flood_with(message.len(), |_, bytes| {
            bytes.extend(frame(DATA, u8::from(at + 1 == message.len()), stream, &message[at..=at]));
            at += 1;
        });
        assert_eq!(wire.frame_of(DATA).expect("the put gets a response").stream, stream);
        assert_eq!(
            victim.server.client().call(&key("in small frames")).kvs[0].value.len(),
            request.value.len()
        );
        wire
    });
}

fn continuation_flood(server: &Server, size: Size) {
    for (name, chunk) in [
        ("empty CONTINUATION flood", Vec::new()),
        ("CONTINUATION flood", wire::field(0, "x", &[b'x'; 1000])),
    ] {
        withstands(server, name, 4 * MIB, |victim| {
            let mut wire = Wire::with_preface(&victim.target);
            let stream = wire.stream();
            assert_eq!(
                wire.send(&frame(HEADERS, 0, stream, &wire::call(RangeRequest::PATH))),
                Sent::All
            );
            let times = count(size) / if chunk.is_empty() { 1 } else { 100 };
            wire.flood(&frame(CONTINUATION, 0, stream, &chunk), times);
            // Wait for the connection to close, with or without GOAWAY.
            wire.frame_of(GOAWAY);
        });
    }
}

/// RFC 9113 §6.9: a zero increment and a window overflow are both errors.
fn invalid_window_updates(server: &Server, _: Size) {
    withstands(server, "WINDOW_UPDATE of 0 and overflow", 4 * MIB, |victim| {
        for increment in [0, wire::MAX_WINDOW] {
            let mut wire = Wire::with_preface(&victim.target);
            wire.send(&frame(WINDOW_UPDATE, 0, 0, &increment.to_be_bytes()));
            wire.frame_of(GOAWAY).expect("the server sends GOAWAY");
            let mut wire = Wire::with_preface(&victim.target);
            let stream = wire.stream();
            wire.send(&frame(HEADERS, END_HEADERS, stream, &wire::call(WATCH)));
            wire.send(&frame(WINDOW_UPDATE, 0, stream, &increment.to_be_bytes()));
            // The server resets the stream or closes the connection.
            if let Some(reset) = wire.frame_of(RST_STREAM) {
                assert_eq!(reset.stream, stream);
            }
        }
        // Shrink the initial window below the amount in use.
        let mut wire = Wire::with_preface(&victim.target);
        for window in [0, wire::MAX_WINDOW, 0, 1].repeat(1000) {
            let settings: Vec<u8> = [&[0, 4][..], &window.to_be_bytes()].concat();
            wire.send(&frame(SETTINGS, 0, 0, &settings));
        }
        wire
    });
}
