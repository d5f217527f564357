//! Many connections that each stall while they hold as much memory as they can. Together they must
//! fit in a small `--memory-limit`.

use std::io::Write;

use bramble::pb::etcdserverpb::{PutRequest, RangeRequest, TxnRequest, WatchCreateRequest};
use prost::Message;

use super::watches::create;
use super::{MIB, Victim, http1, withstands};
use crate::support::requests::{
    IntoOp, RANGE_STREAM, Unary, WATCH, key, prefix, put, then, watch, watch_prefix,
};
use crate::support::wire::{
    self, CONTINUATION, DATA, END_HEADERS, END_STREAM, HEADERS, MAX_WINDOW, Wire, field, frame,
};
use crate::support::{Security, Server, grpc, http};

/// The value of `--memory-limit`.
const LIMIT: u64 = 256 * MIB;
/// The JSON fields of a range over all large rows.
const LARGE_ROWS: &str = r#""key":"bGFyZ2Uv","range_end":"bGFyZ2Uw""#;

/// The bytes that each connection sends before it stalls.
pub enum Script {
    Http2(Vec<u8>),
    Http1(Vec<u8>),
}

/// Makes `calls` calls with the start of a message, or with a whole one if `flags` ends the stream.
pub fn grpc_calls(window: u32, path: &str, calls: u32, bytes: &[u8], flags: u8) -> Script {
    let mut script = wire::preface(window);
    for stream in (0..calls).map(|n| 2 * n + 1) {
        script.extend(frame(HEADERS, END_HEADERS, stream, &wire::call(path)));
        bytes.chunks(16_384).for_each(|chunk| script.extend(frame(DATA, 0, stream, chunk)));
        if flags != 0 {
            script.extend(frame(DATA, flags, stream, &[]));
        }
    }
    Script::Http2(script)
}

fn unread(window: u32, path: &str, request: &impl Message) -> Script {
    grpc_calls(window, path, 4, &grpc::frame(false, &request.encode_to_vec()), END_STREAM)
}

/// Puts of `length` bytes, of which `sent` are sent.
pub fn unfinished_puts(calls: u32, length: usize, sent: usize) -> Script {
    grpc_calls(
        0,
        PutRequest::PATH,
        calls,
        &grpc::frame(false, &put("k", vec![b'x'; length]).encode_to_vec())[..sent],
        0,
    )
}

fn unfinished_header_block() -> Script {
    let continuations = frame(CONTINUATION, 0, 1, &[0; 16_000]).repeat(20);
    Script::Http2([wire::preface(0), frame(HEADERS, 0, 1, &[0; 16_000]), continuations].concat())
}

fn gateway_calls_over_http2() -> Script {
    // POST and http are in the static table.
    let block = [
        vec![0x83, 0x86],
        field(0, ":authority", b"127.0.0.1"),
        field(0, ":path", b"/v3/kv/range"),
    ]
    .concat();
    let body = format!("{{{LARGE_ROWS}}}");
    let call = |n: u32| {
        [
            frame(HEADERS, END_HEADERS, 2 * n + 1, &block),
            frame(DATA, END_STREAM, 2 * n + 1, body.as_bytes()),
        ]
        .concat()
    };
    Script::Http2([wire::preface(0), (0..20).flat_map(call).collect()].concat())
}

/// Announces a body of `length` bytes and sends `body`.
fn post(path: &str, length: usize, body: &str) -> Script {
    Script::Http1(
        format!(
            "POST {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n{body}"
        )
        .into_bytes(),
    )
}

/// Announces a WebSocket frame of `length` bytes and sends `text`.
fn websocket(length: usize, text: &str) -> Script {
    Script::Http1(
        [
            super::gateway::WEBSOCKET,
            &[0x81, 0xff],
            &(length as u64).to_be_bytes(),
            &[0; 4],
            text.as_bytes(),
        ]
        .concat(),
    )
}

pub fn all_kinds() -> Vec<(&'static str, Script)> {
    let history = create(WatchCreateRequest { start_revision: 1, ..watch_prefix("large/") });
    let txn: TxnRequest = then(vec![key("large/0").op()]);
    let range = format!("{{{LARGE_ROWS}}}");
    let json_history = format!(r#"{{"create_request":{{{LARGE_ROWS},"start_revision":1}}}}"#);
    let start = format!(r#"{{"key":"{}"#, "A".repeat(100_000));
    vec![
        ("header blocks", unfinished_header_block()),
        ("large requests", unfinished_puts(4, 1 << 20, 60_000)),
        ("small requests", unfinished_puts(20, 16_000, 15_000)),
        ("unread requests", grpc_calls(0, WATCH, 1, &create(watch("unused")).repeat(20_000), 0)),
        ("rows without window", unread(0, RangeRequest::PATH, &key("large/0"))),
        ("ranges to a full socket", unread(MAX_WINDOW, RangeRequest::PATH, &prefix("large/"))),
        ("range streams", unread(0, RANGE_STREAM, &prefix("large/"))),
        ("transactions", unread(0, TxnRequest::PATH, &txn)),
        ("watches", grpc_calls(65_535, WATCH, 2, &history, 0)),
        ("gateway calls over HTTP/2", gateway_calls_over_http2()),
        (
            "HTTP/1.1 headers",
            Script::Http1(
                format!("GET /health HTTP/1.1\r\nx: {}", "x".repeat(60_000)).into_bytes(),
            ),
        ),
        ("HTTP/1.1 bodies", post("/health", 1 << 20, &start)),
        ("metrics", Script::Http1(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n".repeat(20))),
        ("gateway bodies", post("/v3/kv/put", 1 << 20, &start)),
        ("gateway ranges", post("/v3/kv/range", range.len(), &range)),
        ("gateway watches", post("/v3/watch", json_history.len(), &json_history)),
        ("WebSocket frames", websocket(1 << 20, &start)),
        ("WebSocket watches", websocket(json_history.len(), &json_history)),
    ]
}

/// Starts a server with rows of 1 MiB.
fn server(security: Security) -> Server {
    let server =
        Server::builder().security(security).flag(format!("--memory-limit={LIMIT}")).start();
    put_large_rows(&server);
    server
}

/// Writes the rows that the scripts read.
pub fn put_large_rows(server: &Server) {
    for n in 0..4 {
        server.client().call(&put(format!("large/{n}"), vec![b'x'; 1 << 20]));
    }
}

/// Opens connection number `n`, and runs `script` on it. The server may close it at any point.
pub fn stall(
    victim: &Victim<'_>,
    script: &Script,
    n: usize,
) -> (Option<Wire>, Option<Box<dyn Write>>) {
    match script {
        Script::Http2(bytes) => {
            let mut wire = Wire::open(&victim.target, n).unwrap();
            wire.send(bytes);
            (Some(wire), None)
        }
        Script::Http1(bytes) => {
            let mut connection = http1::open(victim, n);
            let _ = connection.write_all(bytes);
            (None, Some(connection))
        }
    }
}

/// Without a common bound, each connection would hold a row.
#[test]
fn stalled_readers_are_bounded_together_and_evicted() {
    const NONE_EVICTED: &str = "\nbramble_evicted_connections_total{reason=\"stalled\"} 0\n";
    let server = server(Security::Plain);
    let script = unread(0, RangeRequest::PATH, &key("large/0"));
    assert!(http::get(&server, "/metrics").body.contains(NONE_EVICTED));
    withstands(&server, "rows without window", 64 * MIB, |victim| {
        let connections: Vec<_> = (0..200).map(|n| stall(victim, &script, n)).collect();
        crate::support::wait::until("an eviction", || {
            server.log().contains("closed a client connection").then_some(())
        });
        connections
    });
    assert!(!http::get(&server, "/metrics").body.contains(NONE_EVICTED));
}

/// Many calls of each connection transcode a row at once.
#[test]
fn stalled_gateway_calls_over_http2_are_bounded_together() {
    let script = gateway_calls_over_http2();
    withstands(&server(Security::Plain), "gateway calls over HTTP/2", LIMIT * 5 / 8, |victim| {
        (0..100).map(|n| stall(victim, &script, n)).collect::<Vec<_>>()
    });
}

#[test]
#[ignore = "soak test: make soak SUITE=hostile"]
fn soak_a_thousand_stalled_connections_of_each_kind() {
    for security in [Security::Plain, Security::Tls] {
        for (name, script) in all_kinds() {
            withstands(
                &server(security),
                &format!("{name}, {security:?}"),
                LIMIT * 5 / 8,
                |victim| (0..1_000).map(|n| stall(victim, &script, n)).collect::<Vec<_>>(),
            );
        }
    }
}

#[test]
#[ignore = "soak test: make soak SUITE=hostile"]
fn soak_stalled_connections_of_all_kinds_at_once() {
    let kinds = all_kinds();
    withstands(&server(Security::Tls), "all kinds", LIMIT * 3 / 4, |victim| {
        (0..1_000).map(|n| stall(victim, &kinds[n % kinds.len()].1, n)).collect::<Vec<_>>()
    });
}
