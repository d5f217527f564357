//! Watches: more than anybody needs, and such as nobody reads.

use super::{Field, MIB, REPLIES, Size, attacks, withstands};
use crate::support::Server;
use crate::support::grpc;
use crate::support::requests::{KEEP_ALIVE, Revision, WATCH, Watch, bytes, compact, put, watch, watch_prefix};
use crate::support::wire::{self, DATA, END_HEADERS, HEADERS, Sent, Wire, frame};
use bramble::pb::etcdserverpb::watch_request::RequestUnion;
use bramble::pb::etcdserverpb::{DefragmentRequest, LeaseKeepAliveRequest, WatchCreateRequest, WatchRequest};
use prost::Message;

attacks! {
    watches_without_number
    watches_of_keys_without_end
    watches_whose_answers_are_not_read
    watches_that_never_read_while_others_write
    watches_that_all_need_the_disk_at_once
    keepalives_whose_answers_are_not_read
}

/// What watches may cost the process.
const WATCHES: u64 = 256 * MIB;

/// And what a connection may, of frames that came and were not read: the windows count their bytes only.
const SHORT_FRAMES: u64 = 4 * MIB;

/// The message that asks for a watch, framed.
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

/// A client that asks for watches and reads the answers, so that nothing holds it up.
fn watching(field: &Field<'_>, request: &WatchCreateRequest, count: usize) -> (grpc::Client, Watch) {
    let client = grpc::Client::connect(&field.target).unwrap();
    let mut watch = Watch::open(&client);
    let mut refused = 0;
    for _ in 0..count.div_ceil(1_000) {
        for _ in 0..1_000 {
            watch.ask(request.clone());
        }
        for _ in 0..1_000 {
            refused += usize::from(watch.recv().canceled);
        }
    }
    println!("  {refused} of {count} watches refused");
    (client, watch)
}

fn watches_without_number(server: &Server, size: Size) {
    withstands(server, "watches without number", WATCHES, |field| watching(field, &watch("nobody"), size.of(50_000, 2_000_000)));
}

/// Long keys: what a watch holds counts with them.
fn watches_of_keys_without_end(server: &Server, size: Size) {
    withstands(server, "watches of long keys", WATCHES, |field| {
        watching(field, &watch(vec![b'x'; size.of(100_000, 1_000_000)]), size.of(5_000, 10_000))
    });
}

fn watches_whose_answers_are_not_read(server: &Server, size: Size) {
    withstands(server, "unread answers of watches", 64 * MIB, |field| {
        let unread = |n| {
            let mut wire = Wire::open(&field.target, n).unwrap();
            wire.send(&wire::greeting(0));
            let stream = open(&mut wire, WATCH);
            let request = frame(DATA, 0, stream, &create(watch("bystander")));
            // As many as the connection's first window holds.
            wire.flood(&request, (1 << 20) / (request.len() - 9) - 1);
            wire
        };
        (0..size.of(2, 20)).map(unread).collect::<Vec<_>>()
    });
}

/// Streams whose windows stay closed, while somebody writes as much as he can.
fn watches_that_never_read_while_others_write(server: &Server, size: Size) {
    withstands(server, "watches that never read", WATCHES, |field| {
        let mut wire = Wire::open(&field.target, 0).unwrap();
        wire.send(&wire::greeting(0));
        for _ in 0..size.of(200, 2_000) {
            let stream = open(&mut wire, WATCH);
            let request = WatchCreateRequest { prev_kv: true, ..watch_prefix("written/") };
            assert_eq!(wire.send(&frame(DATA, 0, stream, &create(request))), Sent::All);
        }
        let client = field.server.client();
        let mut ends = Vec::new();
        // In full size far more than the bound, or queues without one would pass.
        for round in 0..size.of(2, 100) {
            // A stream at a time, so that each stalls with events of its own.
            let stream = open(&mut wire, WATCH);
            wire.send(&frame(DATA, 0, stream, &create(watch_prefix("written/"))));
            let writes: Vec<_> = (0..50).map(|n| put(format!("written/{}/{n}", round % 2), vec![b'x'; 100_000])).collect();
            ends.push(client.call_all(&writes, 16).into_iter().map(|answer| answer.unwrap().revision()).max().unwrap());
            // The file stays small: its mapped pages would count here, though the kernel may take them at any time.
            if let [.., old, _, _] = ends[..] {
                client.call(&compact(old));
            }
        }
        wire
    });
}

/// For a long row of history, or for what a key held before: each would get a copy of its own.
fn watches_that_all_need_the_disk_at_once(server: &Server, size: Size) {
    for (name, is_live, prev_kv) in
        [("unread history", false, false), ("unread rows of before", true, true), ("both", false, true)]
    {
        withstands(server, name, REPLIES, |field| {
            let client = field.server.client();
            let long = client.call(&put("long", vec![b'x'; 1 << 20])).revision();
            // Then it is on the disk only.
            client.call(&DefragmentRequest {});
            let request = WatchCreateRequest { prev_kv, start_revision: long + i64::from(is_live), ..watch("long") };
            let mut wire = Wire::open(&field.target, 0).unwrap();
            // Room for the word that a watch is created, and no more.
            wire.send(&wire::greeting(100));
            let streams: Vec<u32> = (0..size.of(500, 2_000)).map(|_| open(&mut wire, WATCH)).collect();
            wire.send(&streams.iter().flat_map(|stream| frame(DATA, 0, *stream, &create(request.clone()))).collect::<Vec<_>>());
            for _ in 0..if is_live { streams.len() } else { 1 } {
                wire.frame_of(DATA).expect("it is created");
            }
            client.call(&put("long", "short"));
            // Those who read are served beside them, though they are more than may read at once.
            let clients: Vec<_> = (0..12).map(|_| field.server.client()).collect();
            let mut readers: Vec<Watch> = clients.iter().map(Watch::open).collect();
            readers.iter_mut().for_each(|reader| reader.ask(request.clone()));
            for reader in &mut readers {
                assert!(reader.recv().created);
                assert!(reader.recv().events[0].encoded_len() > 1 << 20);
            }
            wire
        });
    }
}

fn keepalives_whose_answers_are_not_read(server: &Server, size: Size) {
    let count = size.of(2, 20);
    withstands(server, "unread keepalives", 64 * MIB + count as u64 * SHORT_FRAMES, |field| {
        let message = grpc::frame(false, &LeaseKeepAliveRequest { id: 7 }.encode_to_vec());
        let unread = |n| {
            let mut wire = Wire::open(&field.target, n).unwrap();
            wire.send(&wire::greeting(0));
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
    });
}
