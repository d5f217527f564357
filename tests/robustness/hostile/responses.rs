//! Responses of up to 100 MB to clients that do not read them.

use super::{CALL_BYTES, MIB, RESPONSE_BYTES, Size, Victim, attacks, withstands};
use crate::support::grpc::{self, Client, Stream};
use crate::support::requests::{IntoOp, RANGE_STREAM, Unary, Watch, key, prefix, put, watch};
use crate::support::wire::{self, DATA, END_HEADERS, END_STREAM, HEADERS, Sent, Wire, frame};
use crate::support::{Security, Server};
use bramble::pb::etcdserverpb::{RangeRequest, RangeResponse, RangeStreamResponse, TxnRequest};
use prost::Message;

attacks! {
    large_responses_on_one_connection
    large_responses_on_many_connections
    large_responses_to_zero_windows
    unread_metrics
    ranges_of_many_rows
    txns_that_read_everything
}

/// Memory that each connection may hold beyond the shared response budget, in bytes: its guaranteed
/// share and, because rows are never split, one row each for streams and unary calls.
const PER_CONNECTION_BYTES: u64 = 2 * 64 * 1024 + 2 * ROW as u64;
const ROW: usize = 1 << 18;
const LARGE: &str = "large/";

/// Writes large values: 16 MiB in total at the short size, 100 MiB at the full size.
fn fill(server: &Server, size: Size) {
    let client = server.client();
    let puts: Vec<_> =
        (0..size.of(64, 400)).map(|n| put(format!("{LARGE}{n:04}"), vec![b'x'; ROW])).collect();
    for response in client.call_all(&puts, 16) {
        response.unwrap();
    }
}

/// Requests all large values `times` times on connection number `n`, and reads nothing.
fn request_all(victim: &Victim<'_>, path: &str, window: u32, n: usize, times: usize) -> Wire {
    send_unread(victim, path, &prefix(LARGE), window, n, times)
}

fn send_unread(
    victim: &Victim<'_>,
    path: &str,
    request: &impl Message,
    window: u32,
    n: usize,
    times: usize,
) -> Wire {
    let message = grpc::frame(false, &request.encode_to_vec());
    let mut wire = Wire::open(&victim.target, n).unwrap();
    wire.send(&wire::preface(window));
    for _ in 0..times {
        let stream = wire.stream();
        let mut call = frame(HEADERS, END_HEADERS, stream, &wire::call(path));
        message.chunks(16_384).for_each(|chunk| call.extend(frame(DATA, 0, stream, chunk)));
        call.extend(frame(DATA, END_STREAM, stream, &[]));
        if wire.send(&call) != Sent::All {
            break;
        }
    }
    wire
}

fn large_responses_on_one_connection(server: &Server, size: Size) {
    fill(server, size);
    for path in [RangeRequest::PATH, RANGE_STREAM] {
        for window in [wire::MAX_WINDOW, 65_535] {
            withstands(server, &format!("{path}, window {window}"), RESPONSE_BYTES, |victim| {
                request_all(victim, path, window, 0, size.of(300, 5_000))
            });
        }
    }
    let all: RangeResponse = server.client().call(&prefix(LARGE));
    assert_eq!(all.kvs.len(), size.of(64, 400));
}

fn large_responses_on_many_connections(server: &Server, size: Size) {
    fill(server, size);
    for path in [RangeRequest::PATH, RANGE_STREAM] {
        let count = size.of(200, 1_000);
        withstands(
            server,
            &format!("{path} on many connections"),
            RESPONSE_BYTES + count as u64 * PER_CONNECTION_BYTES,
            |victim| {
                (0..count)
                    .map(|n| request_all(victim, path, wire::MAX_WINDOW, n, 4))
                    .collect::<Vec<_>>()
            },
        );
    }
}

/// The clients' flow-control windows stay at zero, so the server can send no response data.
fn large_responses_to_zero_windows(server: &Server, size: Size) {
    fill(server, size);
    for path in [RangeRequest::PATH, RANGE_STREAM] {
        let count = size.of(20, 100);
        withstands(
            server,
            &format!("{path}, window 0"),
            CALL_BYTES + RESPONSE_BYTES + count as u64 * PER_CONNECTION_BYTES,
            |victim| {
                (0..count)
                    .map(|n| request_all(victim, path, 0, n, size.of(50, 100)))
                    .collect::<Vec<_>>()
            },
        );
    }
    assert_eq!(server.client().call(&key(format!("{LARGE}0000"))).count, 1);
}

/// A response keeps a list of the rows it has yet to send. For small rows that list is larger than
/// the rows themselves.
fn ranges_of_many_rows(server: &Server, size: Size) {
    let client = server.client();
    let puts = |n: usize| TxnRequest {
        success: (0..100).map(|m| put(format!("{LARGE}{n}/{m}"), "").op()).collect(),
        ..TxnRequest::default()
    };
    let txns: Vec<_> = (0..size.of(300, 1_000)).map(puts).collect();
    for response in client.call_all(&txns, 16) {
        response.unwrap();
    }
    withstands(server, "ranges of many rows", 2 * RESPONSE_BYTES, |victim| {
        request_all(victim, RangeRequest::PATH, 65_535, 0, size.of(1_000, 2_000))
    });
}

/// Unlike a range response, a transaction response is built in memory as a whole.
fn txns_that_read_everything(server: &Server, size: Size) {
    fill(server, size);
    let all = prefix(LARGE);
    let request =
        TxnRequest { success: vec![put("small", "1").op(), all.op()], ..TxnRequest::default() };
    // Two responses at a time, each in three copies: decoded, encoded and queued for sending.
    let built = 6 * size.of(64, 400) * ROW as u64;
    withstands(server, "transactions", RESPONSE_BYTES + built, |victim| {
        send_unread(victim, TxnRequest::PATH, &request, 65_535, 0, size.of(200, 1_000))
    });
}

/// Each request decodes to over 10 MB, so it must stay encoded while it waits for response budget.
#[test]
fn waiting_txns_stay_encoded() {
    let server = Server::builder().flag("--max-txn-ops=100000").start();
    fill(&server, Size::Short);
    let mut request = TxnRequest { success: vec![key("x").op(); 60_000], ..TxnRequest::default() };
    request.success.push(prefix(LARGE).op());
    withstands(&server, "waiting transactions", 120 * MIB, |victim| {
        send_unread(victim, TxnRequest::PATH, &request, 65_535, 0, 40)
    });
}

/// `/metrics` over HTTP/2 is not a gRPC call, but its responses must be bounded too.
fn unread_metrics(server: &Server, size: Size) {
    withstands(server, "unread metrics", RESPONSE_BYTES, |victim| {
        let get = |n| {
            let mut wire = Wire::open(&victim.target, n).unwrap();
            wire.send(&wire::preface(0));
            // GET and http are in the static table.
            let block = [
                vec![0x82, 0x86],
                wire::field(0, ":authority", b"127.0.0.1"),
                wire::field(0, ":path", b"/metrics"),
            ]
            .concat();
            for _ in 0..size.of(200, 1_000) {
                let stream = wire.stream();
                if wire.send(&frame(HEADERS, END_HEADERS | END_STREAM, stream, &block)) != Sent::All
                {
                    break;
                }
            }
            wire
        };
        (0..size.of(4, 20)).map(get).collect::<Vec<_>>()
    });
}

/// A client that writes in the middle of reading stalls its range streams. Three stalled stream
/// windows leave capacity in the connection window for other calls.
#[test]
fn stalled_responses_do_not_block_other_calls() {
    let server = super::server(Security::Plain);
    fill(&server, Size::Short);
    let client = Client::connect_with_window(&server.target(), 65_535).unwrap();
    let mut ranges: Vec<Stream<RangeRequest, RangeStreamResponse>> =
        (0..3).map(|_| client.open(RANGE_STREAM, &[])).collect();
    for stream in &mut ranges {
        stream.send(&prefix(LARGE));
        stream.close_send();
    }
    let mut watching = Watch::open(&client);
    watching.create(watch("beside"));
    for n in 0..100 {
        client.call(&put("beside", format!("{n}")));
        assert_eq!(client.call(&key("beside")).kvs[0].value, format!("{n}"));
        watching.events();
    }
    for mut stream in ranges {
        let mut rows = 0;
        while let Ok(chunk) = stream.try_recv() {
            rows += chunk.range_response.unwrap().kvs.len();
        }
        assert_eq!(rows, 64, "the stalled response is complete");
    }
}
