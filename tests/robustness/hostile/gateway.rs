//! Abusive clients of the JSON gateway.

use std::io::Write;

use super::http1::{flood, open};
use super::{MIB, REQUEST_BYTES, RESPONSE_BYTES, Size, Victim, attacks, withstands};
use crate::support::Server;
use crate::support::requests::put;

attacks! {
    bodies_of_empty_objects
    unfinished_objects
    unread_ranges
    unread_watches
    websocket_pings
}

/// Memory that an HTTP/1.1 connection may hold beyond the shared budgets, in bytes.
const PER_CONNECTION_BYTES: u64 = 512 * 1024;
pub const WEBSOCKET: &[u8] =
    b"GET /v3/watch HTTP/1.1\r\nHost: localhost\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\
    Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n";

/// Opens `count` connections, sends `bytes` on each, and reads nothing.
fn send_on_many(victim: &Victim<'_>, count: usize, bytes: &[u8]) -> Vec<Box<dyn Write>> {
    let connect = |n| {
        let mut connection = open(victim, n);
        let _ = connection.write_all(bytes);
        connection
    };
    (0..count).map(connect).collect()
}

fn post(path: &str, body: &str) -> Vec<u8> {
    format!(
        "POST {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    )
    .into_bytes()
}

/// Each body is 1 MB of text and would decode to hundreds of times that.
fn bodies_of_empty_objects(server: &Server, size: Size) {
    let request =
        post("/v3/kv/txn", &format!(r#"{{"compare":[{}{{}}]}}"#, r#"{"lease":0},"#.repeat(85_000)));
    withstands(server, "empty objects", 32 * MIB, |victim| {
        send_on_many(victim, size.of(4, 8), &request)
    });
}

/// Each connection sends most of an object that is under the size limit, as a body or in a frame.
fn unfinished_objects(server: &Server, size: Size) {
    let object = format!(r#"{{"key":"{}"}}"#, "A".repeat(1_000_000));
    let frame_header = [&[0x81, 0xff][..], &(object.len() as u64).to_be_bytes(), &[0; 4]].concat();
    let count = size.of(80, 1_000);
    for (name, request) in [
        ("unfinished bodies", post("/v3/kv/put", &object)),
        ("unfinished frames", [WEBSOCKET, &frame_header, object.as_bytes()].concat()),
    ] {
        withstands(server, name, REQUEST_BYTES + count as u64 * 100 * 1024, |victim| {
            send_on_many(victim, count, &request[..request.len() - 1])
        });
    }
}

/// Writes 16 MiB under the prefix `large/`, and returns a range request for it.
fn fill(server: &Server) -> &'static str {
    let puts: Vec<_> =
        (0..256).map(|n| put(format!("large/{n:04}"), vec![b'x'; 1 << 16])).collect();
    for response in server.client().call_all(&puts, 16) {
        response.unwrap();
    }
    r#""key":"bGFyZ2Uv","range_end":"bGFyZ2Uw""#
}

fn unread_ranges(server: &Server, size: Size) {
    let request = post("/v3/kv/range", &format!("{{{}}}", fill(server)));
    let count = size.of(8, 500);
    let bound = size.of(32 * MIB, RESPONSE_BYTES) + count as u64 * PER_CONNECTION_BYTES;
    withstands(server, "unread ranges", bound, |victim| send_on_many(victim, count, &request));
}

fn unread_watches(server: &Server, size: Size) {
    let request = post(
        "/v3/watch",
        &format!(r#"{{"create_request":{{{},"start_revision":1}}}}"#, fill(server)),
    );
    let count = size.of(8, 500);
    let bound = size.of(64 * MIB, 2 * RESPONSE_BYTES) + count as u64 * PER_CONNECTION_BYTES;
    withstands(server, "unread watches", bound, |victim| send_on_many(victim, count, &request));
}

/// The client reads none of the pongs.
fn websocket_pings(server: &Server, size: Size) {
    let ping = [&[0x89, 0x80 | 125][..], &[0; 4 + 125]].concat();
    withstands(server, "WebSocket pings", 4 * MIB, |victim| {
        let mut connection = open(victim, 0);
        let _ = connection.write_all(WEBSOCKET);
        flood(&mut connection, &ping, size.of(10_000, 1_000_000));
        connection
    });
}
