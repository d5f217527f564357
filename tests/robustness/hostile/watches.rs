//! Excessive numbers of watches, and watch and keepalive streams that are never read.

use super::{MIB, RESPONSE_BYTES, Size, Victim, attacks, withstands};
use crate::support::Server;
use crate::support::grpc;
use crate::support::requests::{
    KEEP_ALIVE, Revision, WATCH, Watch, bytes, compact, put, watch, watch_prefix,
};
use crate::support::wire::{self, DATA, END_HEADERS, HEADERS, Sent, Wire, frame};
use bramble::pb::etcdserverpb::watch_request::RequestUnion;
use bramble::pb::etcdserverpb::{
    DefragmentRequest, LeaseKeepAliveRequest, WatchCreateRequest, WatchRequest,
};
use prost::Message;

attacks! {
    many_watches
    watches_of_long_keys
    unread_watch_responses
    stalled_watches_under_writes
    concurrent_watch_disk_reads
    unread_keepalive_responses
}

/// Memory limit for all watches, in bytes.
const WATCH_BYTES: u64 = 256 * MIB;

/// Memory limit per connection for small unread frames, in bytes. Flow control counts only their
/// payload.
const SMALL_FRAME_BYTES: u64 = 4 * MIB;

/// Encodes a watch create request as a gRPC message.
pub fn create(request: WatchCreateRequest) -> Vec<u8> {
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(request)) };
    grpc::frame(false, &request.encode_to_vec()).to_vec()
}

/// Opens a stream on a connection.
fn open(wire: &mut Wire, path: &str) -> u32 {
    let stream = wire.stream();
    assert_eq!(wire.send(&frame(HEADERS, END_HEADERS, stream, &wire::call(path))), Sent::All);
    stream
}

/// Creates `count` watches and reads the responses, so that backpressure does not slow it down.
fn watching(
    victim: &Victim<'_>,
    request: &WatchCreateRequest,
    count: usize,
) -> (grpc::Client, Watch) {
    let client = grpc::Client::connect(&victim.target).unwrap();
    let mut watch = Watch::open(&client);
    let mut refused = 0;
    for _ in 0..count.div_ceil(1_000) {
        for _ in 0..1_000 {
            watch.send_create(request.clone());
        }
        for _ in 0..1_000 {
            refused += usize::from(watch.recv().canceled);
        }
    }
    println!("  {refused} of {count} watches refused");
    (client, watch)
}

fn many_watches(server: &Server, size: Size) {
    withstands(server, "many watches", WATCH_BYTES, |victim| {
        watching(victim, &watch("unused"), size.of(50_000, 2_000_000))
    });
}

/// A watch's memory accounting must include its key.
fn watches_of_long_keys(server: &Server, size: Size) {
    withstands(server, "watches of long keys", WATCH_BYTES, |victim| {
        watching(victim, &watch(vec![b'x'; size.of(100_000, 1_000_000)]), size.of(5_000, 10_000))
    });
}

fn unread_watch_responses(server: &Server, size: Size) {
    withstands(server, "unread watch responses", 64 * MIB, |victim| {
        let unread = |n| {
            let mut wire = Wire::open(&victim.target, n).unwrap();
            wire.send(&wire::preface(0));
            let stream = open(&mut wire, WATCH);
            let request = frame(DATA, 0, stream, &create(watch("bystander")));
            // Send as many requests as fit in the connection's initial window.
            wire.flood(&request, (1 << 20) / (request.len() - 9) - 1);
            wire
        };
        (0..size.of(2, 20)).map(unread).collect::<Vec<_>>()
    });
}

/// Watch streams keep a zero window while another client writes at full speed.
fn stalled_watches_under_writes(server: &Server, size: Size) {
    withstands(server, "watches that never read", WATCH_BYTES, |victim| {
        let mut wire = Wire::open(&victim.target, 0).unwrap();
        wire.send(&wire::preface(0));
        for _ in 0..size.of(200, 2_000) {
            let stream = open(&mut wire, WATCH);
            let request = WatchCreateRequest { prev_kv: true, ..watch_prefix("written/") };
            assert_eq!(wire.send(&frame(DATA, 0, stream, &create(request))), Sent::All);
        }
        let client = victim.server.client();
        let mut ends = Vec::new();
        // The full size writes far more than the memory limit, or unbounded queues would pass.
        for round in 0..size.of(2, 100) {
            // Add one stream per round, so that each stalls on different events.
            let stream = open(&mut wire, WATCH);
            wire.send(&frame(DATA, 0, stream, &create(watch_prefix("written/"))));
            let writes: Vec<_> = (0..50)
                .map(|n| put(format!("written/{}/{n}", round % 2), vec![b'x'; 100_000]))
                .collect();
            ends.push(
                client
                    .call_all(&writes, 16)
                    .into_iter()
                    .map(|response| response.unwrap().revision())
                    .max()
                    .unwrap(),
            );
            // Keep the checkpoint small: its mapped pages count as resident, although the kernel
            // can reclaim them at any time.
            if let [.., old, _, _] = ends[..] {
                client.call(&compact(old));
            }
        }
        wire
    });
}

/// Many watches need a large row from disk, as history or as `prev_kv`. Without a limit, each would
/// hold its own copy.
fn concurrent_watch_disk_reads(server: &Server, size: Size) {
    for (name, is_live, prev_kv) in
        [("unread history", false, false), ("unread prev_kv", true, true), ("both", false, true)]
    {
        withstands(server, name, RESPONSE_BYTES, |victim| {
            let client = victim.server.client();
            let long = client.call(&put("long", vec![b'x'; 1 << 20])).revision();
            // After defragmentation the row is on disk only.
            client.call(&DefragmentRequest {});
            let request = WatchCreateRequest {
                prev_kv,
                start_revision: long + i64::from(is_live),
                ..watch("long")
            };
            let mut wire = Wire::open(&victim.target, 0).unwrap();
            // The window fits the `created` response and no event.
            wire.send(&wire::preface(100));
            let streams: Vec<u32> =
                (0..size.of(500, 2_000)).map(|_| open(&mut wire, WATCH)).collect();
            wire.send(
                &streams
                    .iter()
                    .flat_map(|stream| frame(DATA, 0, *stream, &create(request.clone())))
                    .collect::<Vec<_>>(),
            );
            for _ in 0..if is_live { streams.len() } else { 1 } {
                wire.frame_of(DATA).expect("the watch is created");
            }
            client.call(&put("long", "short"));
            // Clients that do read are still served, even though they outnumber the concurrent disk
            // reads allowed.
            let clients: Vec<_> = (0..12).map(|_| victim.server.client()).collect();
            let mut readers: Vec<Watch> = clients.iter().map(Watch::open).collect();
            readers.iter_mut().for_each(|reader| reader.send_create(request.clone()));
            for reader in &mut readers {
                assert!(reader.recv().created);
                assert!(reader.recv().events[0].encoded_len() > 1 << 20);
            }
            wire
        });
    }
}

fn unread_keepalive_responses(server: &Server, size: Size) {
    let count = size.of(2, 20);
    withstands(
        server,
        "unread keepalives",
        64 * MIB + count as u64 * SMALL_FRAME_BYTES,
        |victim| {
            let message = grpc::frame(false, &LeaseKeepAliveRequest { id: 7 }.encode_to_vec());
            let unread = |n| {
                let mut wire = Wire::open(&victim.target, n).unwrap();
                wire.send(&wire::preface(0));
                for _ in 0..size.of(10, 100) {
                    let stream = open(&mut wire, KEEP_ALIVE);
                    let request = frame(DATA, 0, stream, &bytes(&message));
                    if wire.flood(&request, 1_000) != Sent::All {
                        break;
                    }
                }
                wire
            };
            (0..count).map(unread).collect::<Vec<_>>()
        },
    );
}
