//! Fuzzes the JSON gateway through an HTTP/1.1 connection: request bodies, chunked streams and
//! WebSocket frames. A complete body of a unary response must be JSON.
//!
//! Input: a transport, a route, and a sequence of client actions, mostly chunks of the body.

use std::time::Duration;

use super::harness::{self, Connection};
use super::input::Input;

/// Routes that cannot make the shared server unusable for later inputs, as enabling auth or adding
/// a member would.
const ROUTES: [&str; 16] = [
    "kv/range",
    "kv/put",
    "kv/txn",
    "kv/deleterange",
    "watch",
    "lease/grant",
    "lease/keepalive",
    "lease/timetolive",
    "lease/revoke",
    "lock/lock",
    "election/campaign",
    "election/observe",
    "auth/role/grant",
    "cluster/member/list",
    "maintenance/alarm",
    "nonsense",
];

const WEBSOCKET_HEADERS: &str = "connection: upgrade\r\nupgrade: websocket\r\nsec-websocket-version: 13\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Transport {
    /// The rest of the input is the body.
    Whole,
    Chunked,
    WebSocket,
}

pub fn run(data: &[u8]) {
    harness::with(|harness| {
        let mut input = Input::new(data);
        let transport = input.pick(&[Transport::Whole, Transport::Chunked, Transport::WebSocket]);
        let route = input.pick(&ROUTES);
        let mut connection = harness.connect();
        let head = |method: &str, headers: &str| {
            format!("{method} /v3/{route} HTTP/1.1\r\nhost: h\r\n{headers}\r\n\r\n")
        };
        match transport {
            Transport::Whole => {
                let body = input.rest();
                connection.send(
                    &[head("POST", &format!("content-length: {}", body.len())).as_bytes(), body]
                        .concat(),
                );
            }
            Transport::Chunked => {
                connection.send(head("POST", "transfer-encoding: chunked").as_bytes())
            }
            Transport::WebSocket => connection.send(head("GET", WEBSOCKET_HEADERS).as_bytes()),
        }
        while !input.is_empty() {
            act(&mut connection, transport, &mut input);
        }
        connection.reads = true;
        connection.await_output();
        let output = connection.close();
        assert!(output.is_empty() || output.starts_with(b"HTTP/1.1 "), "{output:?}");
        if transport == Transport::Whole {
            check_json(&output);
        }
    });
}

fn act(connection: &mut Connection<'_>, transport: Transport, input: &mut Input<'_>) {
    const FINAL_TEXT: u8 = 0x81;
    match (input.byte(), transport) {
        (0, _) => connection.await_output(),
        (1, _) => connection.advance(Duration::from_secs(u64::from(input.byte()))),
        (2, _) => connection.reads = !connection.reads,
        (3, _) => connection.send(input.chunk()),
        (4, Transport::WebSocket) => connection.send(&frame(input.byte(), input.chunk())),
        (_, Transport::WebSocket) => connection.send(&frame(FINAL_TEXT, input.chunk())),
        _ => {
            let chunk = input.chunk();
            connection
                .send(&[format!("{:x}\r\n", chunk.len()).as_bytes(), chunk, b"\r\n"].concat());
        }
    }
}

/// A client's frame with a 16-bit length and a masking key of zero (RFC 6455 §5.2).
fn frame(flags_and_opcode: u8, payload: &[u8]) -> Vec<u8> {
    let length = u16::try_from(payload.len()).expect("a chunk has a 16-bit length").to_be_bytes();
    [&[flags_and_opcode, 0x80 | 126][..], &length, &[0; 4], payload].concat()
}

/// Asserts that a response with a `content-length` has a JSON object as its body.
fn check_json(output: &[u8]) {
    let text = String::from_utf8_lossy(output);
    if let Some((head, body)) = text.split_once("\r\n\r\n")
        && head.contains(&format!("content-length: {}\r\n", body.len()))
    {
        assert!(
            serde_json::from_str::<serde_json::Value>(body).is_ok_and(|json| json.is_object()),
            "{text}"
        );
    }
}
