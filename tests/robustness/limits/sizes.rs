//! Large keys, values and responses.

use std::time::Instant;

use bramble::pb::etcdserverpb::{RangeRequest, RangeResponse, RangeStreamResponse};
use prost::Message;

use super::{report, report_memory, size, with_concurrent_client};
use crate::support::grpc::Stream;
use crate::support::process::Memory;
use crate::support::requests::{
    IntoOp, RANGE_STREAM, Unary, Watch, delete, key, prefix, put, range, then, watch, watch_prefix,
};
use crate::support::{Client, Code, Server, Status};

/// The default of `--max-request-bytes`.
const REQUEST_BYTES: usize = 1_536 * 1024;

fn too_large() -> Status {
    Status::new(Code::InvalidArgument, "etcdserver: request is too large")
}

/// Finds the largest size for which `accept` succeeds. Larger sizes must be rejected as too large.
fn largest(accept: impl Fn(usize) -> Result<(), Status>) -> usize {
    let mut low = REQUEST_BYTES - 100;
    let mut high = REQUEST_BYTES;
    assert_eq!(accept(low), Ok(()));
    assert_eq!(accept(high), Err(too_large()));
    while high - low > 1 {
        let middle = low.midpoint(high);
        match accept(middle) {
            Ok(()) => low = middle,
            Err(status) => {
                assert_eq!(status, too_large());
                high = middle;
            }
        }
    }
    low
}

#[test]
fn value_can_fill_the_request_limit() {
    let mut server = Server::start();
    let client = server.client();
    let value = |bytes: usize| vec![bytes as u8; bytes];
    let max = largest(|bytes| client.try_call(&put("big", value(bytes))).map(drop));
    // The overhead consists of the key, the two length prefixes, and the request id.
    assert!((REQUEST_BYTES - 40..REQUEST_BYTES - 10).contains(&max), "{max} bytes");
    report("largest value of a key of 3 bytes", format!("{max} bytes"));
    let mut watching = Watch::open(&client);
    watching.create(watch("big"));
    client.call(&put("big", value(max)));
    assert_eq!(watching.events().events[0].kv.as_ref().unwrap().value, value(max));
    assert_eq!(client.fail(&put("big", value(max + 1))), too_large());
    assert_eq!(
        client.fail(&then(vec![put("big", value(max)).op()])),
        too_large(),
        "a transaction has more overhead"
    );
    report_memory(&server, "after values of 1.5 MiB");
    server.kill();
    server.restart();
    assert_eq!(server.client().call(&key("big")).kvs[0].value, value(max), "after kill -9");
}

#[test]
fn key_length_is_limited_only_by_the_request_size() {
    let mut server = Server::start();
    let client = server.client();
    // Keys of 2 kB that differ only at the end. Neither LMDB's 511-byte key limit nor a hash may
    // confuse them.
    let name = |n: usize| format!("{}/{n:04}", "k".repeat(2_043));
    for n in 0..200 {
        client.call(&put(name(n), format!("{n}")));
    }
    client.call(&delete(name(7)));
    let max = largest(|bytes| {
        let long = vec![b'x'; bytes];
        client.try_call(&put(&long, "")).map(drop)?;
        client.try_call(&delete(&long)).map(drop)
    });
    report("longest key, with no value", format!("{max} bytes"));
    let longest = vec![b'x'; max];
    let mut watching = Watch::open(&client);
    watching.create(watch(&longest));
    client.call(&put(&longest, ""));
    assert_eq!(watching.events().events[0].kv.as_ref().unwrap().key, longest);
    let check = |client: &Client| {
        let found = client.call(&prefix("k"));
        let expected: Vec<String> = (0..200).filter(|n| *n != 7).map(name).collect();
        assert_eq!(
            found.kvs.iter().map(|kv| kv.key.to_vec()).collect::<Vec<_>>(),
            expected.iter().map(|k| k.as_bytes().to_vec()).collect::<Vec<_>>()
        );
        assert_eq!(client.call(&range(name(10), name(20))).count, 10);
        assert_eq!(client.call(&key(name(199))).kvs[0].value, "199");
        assert_eq!(client.call(&key(&longest)).count, 1);
    };
    check(&client);
    report_memory(&server, "with keys of 2 kB and 1.5 MiB");
    server.kill();
    server.restart();
    check(&server.client());
    assert_eq!(server.terminate().code(), None, "the server must exit by the signal");
    server.restart();
    check(&server.client());
}

const ROWS: usize = 400;
const ROW_BYTES: usize = 256 * 1024;
const SLOW_READERS: usize = 8;
/// Memory allowed per stalled reader: one chunk being encoded, one queued, and the connection's
/// buffers.
const PER_SLOW_READER: u64 = 6 << 20;

/// Stores 105 MB under `big/`.
fn fill(client: &Client) {
    let requests: Vec<_> =
        (0..ROWS).map(|n| put(format!("big/{n:04}"), vec![n as u8; ROW_BYTES])).collect();
    for response in client.call_all(&requests, 4) {
        response.unwrap();
    }
}

fn assert_complete(kvs: &[bramble::pb::mvccpb::KeyValue]) {
    assert_eq!(kvs.len(), ROWS);
    for (n, kv) in kvs.iter().enumerate() {
        assert!(
            kv.key == format!("big/{n:04}") && kv.value == vec![n as u8; ROW_BYTES],
            "row {n} differs"
        );
    }
}

fn collect_stream(client: &Client) -> Vec<bramble::pb::mvccpb::KeyValue> {
    let parts: Vec<RangeStreamResponse> = client.collect(RANGE_STREAM, &prefix("big/")).unwrap();
    parts.into_iter().flat_map(|part| part.range_response.unwrap().kvs).collect()
}

#[test]
fn large_responses_to_slow_readers_use_bounded_memory() {
    let server = Server::start();
    let client = server.client();
    fill(&client);
    let before = Memory::of(&server).anonymous;
    report_memory(&server, "with 105 MB of rows");
    with_concurrent_client(&server, "during fast reads of 105 MB", || {
        let started = Instant::now();
        assert_complete(&client.call(&prefix("big/")).kvs);
        report("Range of 105 MB, one fast reader", format!("{:.2?}", started.elapsed()));
        let started = Instant::now();
        assert_complete(&collect_stream(&client));
        report("RangeStream of 105 MB, one fast reader", format!("{:.2?}", started.elapsed()));
    });
    report_memory(&server, "after fast readers");
    let mut ranges = Vec::new();
    let mut streams = Vec::new();
    for n in 0..SLOW_READERS {
        let slow = Client::connect_with_window(&server.target(), 65_535).unwrap();
        if n % 2 == 0 {
            let mut call = slow.open::<RangeRequest, RangeResponse>(RangeRequest::PATH, &[]);
            call.send(&prefix("big/"));
            call.close_send();
            ranges.push(call);
        } else {
            let mut call = slow.open::<RangeRequest, RangeStreamResponse>(RANGE_STREAM, &[]);
            call.send(&prefix("big/"));
            call.close_send();
            streams.push(call);
        }
    }
    // Wait until each response has started, so that its revision predates the changes below.
    ranges.iter_mut().for_each(Stream::wait_for_headers);
    streams.iter_mut().for_each(Stream::wait_for_headers);
    with_concurrent_client(&server, "with stalled readers", || {
        // Overwrite and compact the history that the readers still need.
        for n in 0..ROWS {
            client.call(&put(format!("big/{n:04}"), "new"));
        }
        let revision = super::revision_of(&client);
        client.call(&bramble::pb::etcdserverpb::CompactionRequest { revision, physical: false });
        let max = Memory::of(&server).anonymous;
        report(
            format!("anonymous memory with {SLOW_READERS} unread responses of 105 MB"),
            format!("+{}", size(max.saturating_sub(before))),
        );
        assert!(
            max < before + SLOW_READERS as u64 * PER_SLOW_READER,
            "{before} bytes before, {max} with slow readers"
        );
    });
    for mut call in ranges {
        assert_complete(&call.recv().kvs);
    }
    for mut call in streams {
        let mut kvs = Vec::new();
        while let Ok(part) = call.try_recv() {
            assert!(part.encoded_len() < 4 << 20, "a chunk is larger than etcd's");
            kvs.extend(part.range_response.unwrap().kvs);
        }
        assert_complete(&kvs);
    }
    let after = Memory::of(&server).anonymous;
    assert!(
        after < before + SLOW_READERS as u64 * PER_SLOW_READER,
        "{before} bytes before, {after} after slow readers"
    );
    report_memory(&server, "after slow readers");
    let mut watching = Watch::open(&client);
    watching.create(watch_prefix("big/"));
    client.call(&put("big/0000", "newest"));
    assert_eq!(watching.events().events.len(), 1);
}
