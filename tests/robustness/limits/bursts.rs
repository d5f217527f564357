//! Bursts of large writes that exceed the request budget. They must be slowed, not rejected.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Barrier;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bramble::pb::etcdserverpb::{PutRequest, RangeRequest};

use super::revision_of;
use crate::support::cluster::members::Cluster;
use crate::support::requests::{prefix, put};
use crate::support::wait::{DEADLINE, block_on, until};
use crate::support::wire::{DATA, END_HEADERS, END_STREAM, HEADERS, Wire, dial, field, frame};
use crate::support::{Server, http, under_test};

/// The budget for large requests is 12 MiB at this limit.
const LIMIT: &str = "--memory-limit=268435456";
/// The bursts, as a number of puts and the bytes of each value.
const BURSTS: [(usize, usize); 2] = [(20, 1 << 20), (200, 100_000)];

/// Sends all of `puts` at once, and checks that each succeeds.
type Transport = fn(&Server, &[PutRequest]);

const GRPC: [Transport; 2] = [grpc_on_one_connection, grpc_on_many_connections];
const GATEWAY: [Transport; 4] =
    [json_over_http1, json_over_one_http2_connection, json_without_length, json_over_websockets];

/// Sends a burst through each transport, and checks that every put was applied exactly once.
fn assert_accepted(server: &Server, transports: &[Transport], (count, bytes): (usize, usize)) {
    for transport in transports {
        let name = format!("burst/{}/", revision_of(&server.client()));
        let puts: Vec<_> =
            (0..count).map(|n| put(format!("{name}{n}"), vec![b'x'; bytes])).collect();
        transport(server, &puts);
        let stored =
            server.client().call(&RangeRequest { keys_only: true, ..prefix(name.as_str()) }).kvs;
        assert!(stored.len() == count && stored.iter().all(|row| row.version == 1), "{name}");
    }
    assert!(!server.log().contains("rejected a request"), "{}", server.log());
}

/// Runs `send` for each put on a thread of its own.
fn concurrently(puts: &[PutRequest], send: impl Fn(&PutRequest) + Sync) {
    let start = Barrier::new(puts.len());
    std::thread::scope(|scope| {
        for request in puts {
            scope.spawn(|| {
                start.wait();
                send(request);
            });
        }
    });
}

fn json(request: &PutRequest) -> String {
    format!(
        r#"{{"key":"{}","value":"{}"}}"#,
        BASE64_STANDARD.encode(&request.key),
        BASE64_STANDARD.encode(&request.value)
    )
}

fn grpc_on_one_connection(server: &Server, puts: &[PutRequest]) {
    for response in server.client().call_all(puts, puts.len()) {
        response.unwrap();
    }
}

fn grpc_on_many_connections(server: &Server, puts: &[PutRequest]) {
    concurrently(puts, |request| drop(server.client().call(request)));
}

fn json_over_http1(server: &Server, puts: &[PutRequest]) {
    concurrently(puts, |request| {
        let response = http::post(server, "/v3/kv/put", &[], &json(request));
        assert_eq!(response.status, 200, "{response:?}");
    });
}

fn json_over_one_http2_connection(server: &Server, puts: &[PutRequest]) {
    let client = server.client();
    let start = |request| {
        let body = json(request);
        let (mut stream, response) = client.start_plain(
            "POST",
            "/v3/kv/put",
            &[("content-length", &body.len().to_string())],
        );
        stream.send_data(body.into(), true).unwrap();
        response
    };
    for response in puts.iter().map(start).collect::<Vec<_>>() {
        assert_eq!(block_on("the put", response).unwrap().status(), 200);
    }
}

fn json_without_length(server: &Server, puts: &[PutRequest]) {
    concurrently(puts, |request| {
        let mut call = http::Streaming::post(server, "/v3/kv/put", &[]);
        call.send(&json(request));
        call.finish();
        assert_eq!(call.head().status, 200);
    });
}

fn json_over_websockets(server: &Server, puts: &[PutRequest]) {
    concurrently(puts, |request| drop(websocket(server, "/v3/kv/put", &json(request))));
}

/// Sends one message on a new WebSocket, and waits for a successful response.
fn websocket(server: &Server, path: &str, message: &str) -> TcpStream {
    let handshake = format!(
        "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\
         Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
    );
    let mut socket = dial(server.addr(), 0).unwrap();
    socket.set_write_timeout(Some(DEADLINE)).unwrap();
    // One text frame with a 64-bit length and a mask of zeros.
    let header = [&[0x81, 0xff][..], &(message.len() as u64).to_be_bytes(), &[0; 4]].concat();
    socket.write_all(&[handshake.as_bytes(), &header, message.as_bytes()].concat()).unwrap();
    let mut response = String::new();
    let mut buffer = [0; 1024];
    while !response.contains("revision") {
        let count = socket.read(&mut buffer).unwrap();
        assert!(count > 0, "{response}");
        response += &String::from_utf8_lossy(&buffer[..count]);
    }
    socket
}

/// Starts a server with 3 MiB for large requests and 5 MiB for small ones.
fn server_with_least_memory() -> Server {
    Server::builder().flag("--memory-limit=64M").flag("--max-request-bytes=200000").start()
}

/// While they arrive, the three requests take nearly all of the budget.
#[test]
fn idle_websockets_block_no_large_request() {
    let server = server_with_least_memory();
    let create = format!(r#"{{"create_request":{{"key":"{}"}}}}"#, "A".repeat(340_000));
    let _watches = [(); 3].map(|()| websocket(&server, "/v3/watch", &create));
    assert_accepted(&server, &[grpc_on_one_connection], (1, 150_000));
}

#[test]
fn grpc_bursts_are_slowed() {
    let server = Server::builder().flag(LIMIT).start();
    assert_accepted(&server, &[grpc_on_one_connection], BURSTS[1]);
    assert_accepted(&server, &[grpc_on_many_connections], BURSTS[0]);
}

/// A cgroup of 128 MiB gives this limit by default. Nearly all of the puts wait at once.
#[test]
fn hundreds_of_puts_are_slowed_at_the_smallest_limit() {
    assert_accepted(&server_with_least_memory(), &GRPC, (400, 100_000));
}

/// Smaller than [`BURSTS`], because JSON is slow in a debug build.
#[test]
fn gateway_bursts_are_slowed() {
    assert_accepted(&server_with_least_memory(), &GATEWAY, (20, 100_000));
}

/// All bodies begin to arrive before any is complete. Their starts exceed the budget for small
/// requests.
#[test]
fn interleaved_json_bodies_are_slowed() {
    const FRAME_BYTES: usize = 4096;
    let server = server_with_least_memory();
    let body = json(&put("k", vec![b'x'; 13_000]));
    for length in [field(0, "content-length", body.len().to_string().as_bytes()), Vec::new()] {
        let mut wire = Wire::with_preface(&server.target());
        let streams = (0..200).map(|n| 2 * n + 1);
        // POST and http are in the static table.
        let block = [
            vec![0x83, 0x86],
            field(0, ":authority", b"127.0.0.1"),
            field(0, ":path", b"/v3/kv/put"),
            length,
        ]
        .concat();
        let mut bytes: Vec<u8> = streams
            .clone()
            .flat_map(|stream| frame(HEADERS, END_HEADERS, stream, &block))
            .collect();
        for chunk in body.as_bytes().chunks(FRAME_BYTES) {
            let flags = if chunk.len() < FRAME_BYTES { END_STREAM } else { 0 };
            streams.clone().for_each(|stream| bytes.extend(frame(DATA, flags, stream, chunk)));
        }
        wire.send_patiently(&bytes);
        for _ in streams {
            let response = std::iter::from_fn(|| wire.frame_of(DATA))
                .find(|data| !data.payload.is_empty())
                .expect("a response");
            let text = String::from_utf8_lossy(&response.payload);
            assert!(text.contains("revision"), "{text}");
        }
    }
}

#[test]
fn forwarded_bursts_are_slowed() {
    let cluster = Cluster::of(under_test(), 3, &[LIMIT, "--election-timeout=5000"]);
    assert_accepted(cluster.server(cluster.follower()), &[grpc_on_one_connection], (12, 1 << 20));
}

#[test]
#[ignore = "soak test: make soak SUITE=limits"]
fn soak_bursts_are_slowed_on_every_transport() {
    let cluster = Cluster::of(under_test(), 3, &[LIMIT]);
    for member in [cluster.leader(), cluster.follower()] {
        for burst in BURSTS {
            assert_accepted(cluster.server(member), &GRPC, burst);
            assert_accepted(cluster.server(member), &GATEWAY, burst);
        }
    }
}

#[test]
#[ignore = "soak test: make soak SUITE=limits"]
fn soak_hundreds_of_puts_are_slowed_at_the_smallest_limit() {
    for transport in GRPC.into_iter().chain(GATEWAY) {
        let server = Server::builder().flag("--memory-limit=64M").start();
        assert_accepted(&server, &[transport], (400, 100_000));
    }
}

/// At the default limit the request budget is larger than the queues of proposals and checkpoints.
#[test]
#[ignore = "soak test: make soak SUITE=limits"]
fn soak_bursts_wait_for_the_write_backlog() {
    let cluster = Cluster::start(3);
    assert_accepted(cluster.server(cluster.leader()), &GRPC, (200, 1 << 20));
    assert_accepted(cluster.server(cluster.follower()), &GRPC, (200, 1 << 20));
}

/// The decoded form of this request exceeds the budget, so waiting would not help.
#[test]
fn rejections_are_counted_and_logged() {
    const SAMPLE: &str = "\nbramble_rejected_requests_total{reason=\"request_memory\"}";
    let server = Server::builder().flag(LIMIT).start();
    assert!(http::get(&server, "/metrics").body.contains(&format!("{SAMPLE} 0\n")));
    let body = format!(r#"{{"success":[{}{{}}]}}"#, "{},".repeat(20_000));
    for _ in 0..3 {
        assert!(
            http::post(&server, "/v3/kv/txn", &[], &body)
                .body
                .contains("etcdserver: too many requests")
        );
    }
    assert!(http::get(&server, "/metrics").body.contains(&format!("{SAMPLE} 3\n")));
    until("the rejection to be logged", || {
        server.log().contains("rejected a request: the memory for requests").then_some(())
    });
}
