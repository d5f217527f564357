//! Deletions of many keys: their events, their memory, and their disk space.

use bramble::pb::etcdserverpb::watch_create_request::FilterType;
use bramble::pb::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, HashKvRequest, LeaseRevokeRequest,
    LeaseTimeToLiveRequest, TxnRequest, WatchCreateRequest,
};
use bramble::pb::mvccpb::Event;

use crate::support::cgroup::Cgroup;
use crate::support::cluster::members::until_slowly;
use crate::support::http::Streaming;
use crate::support::process::Memory;
use crate::support::requests::*;
use crate::support::volume::Volume;
use crate::support::{Client, Server, oracle};

const LEASE: i64 = 7;
const BATCH: usize = 100;

fn name(n: usize) -> String {
    format!(
        "/registry/events/monitoring/kube-state-metrics-7d9f8b6c5d-x2x4q.{n:06}.184e5d0c2b7a9f31"
    )
}

/// The `number`th batch of puts.
fn batch(number: usize, padding: usize, value_bytes: usize, lease: i64) -> TxnRequest {
    let op = |n| put_leased(name(n) + &"k".repeat(padding), vec![n as u8; value_bytes], lease).op();
    then((number * BATCH..).take(BATCH).map(op).collect())
}

fn fill(client: &Client, keys: usize, value_bytes: usize, lease: i64) {
    let batches: Vec<_> =
        (0..keys / BATCH).map(|number| batch(number, 0, value_bytes, lease)).collect();
    client.call_all(&batches, 4).into_iter().for_each(|result| drop(result.unwrap()));
}

fn delete_all() -> DeleteRangeRequest {
    delete_range("/registry/", prefix_end("/registry/"))
}

/// Deletes all keys, by their lease if they have one, and returns the revision.
fn delete_or_revoke(client: &Client, lease: i64) -> i64 {
    if lease == 0 {
        client.call(&delete_all()).revision()
    } else {
        client.call(&LeaseRevokeRequest { id: lease }).revision()
    }
}

fn watch_all() -> WatchCreateRequest {
    WatchCreateRequest { prev_kv: true, ..watch_prefix("/registry/") }
}

/// The watch has a connection of its own, so that its unread responses block no other call.
fn open(server: &Server, create: WatchCreateRequest) -> Watch {
    let mut watch = Watch::open(&server.client());
    watch.create(create);
    watch
}

/// The events up to revision `last`. Asserts that no revision is split, except into fragments.
fn events_until(watch: &mut Watch, last: i64) -> Vec<Event> {
    let revision = |event: &Event| event.kv.as_ref().unwrap().mod_revision;
    let mut events = Vec::new();
    let mut complete = 0;
    while complete < last {
        let response = watch.events();
        assert!(revision(&response.events[0]) > complete);
        assert!(!response.fragment || prost::Message::encoded_len(&response) < 2 << 20);
        if !response.fragment {
            complete = revision(response.events.last().unwrap());
        }
        events.extend(response.events);
    }
    events
}

/// Returns the events of several watches, first live and then from history after a crash and after
/// a checkpoint, and the hashes.
fn observe_deletions(mut server: Server) -> (Vec<Vec<Event>>, Vec<u32>) {
    let client = server.client();
    client.call(&grant(600, LEASE));
    (0..120).for_each(|number| drop(client.call(&batch(number, 0, 300, LEASE))));
    let start_revision = client.call(&delete(name(100))).revision() + 1;
    let creates = [
        watch_all(),
        WatchCreateRequest { fragment: true, ..watch_all() },
        WatchCreateRequest { filters: vec![FilterType::Nodelete.into()], ..watch_all() },
        WatchCreateRequest { range_end: bytes(name(9000)), ..watch(name(50)) },
        watch(name(60)),
    ];
    let mut watches = creates.clone().map(|create| open(&server, create));
    // The revisions of this transaction are not in key order.
    let range = |from, to| delete_range(name(from), name(to)).op();
    client.call(&then(vec![
        range(20, 90),
        put(name(4000), "new").op(),
        range(4001, 8000),
        range(0, 4000),
        put(name(8500), "").op(),
    ]));
    assert_eq!(client.call(&LeaseTimeToLiveRequest { id: LEASE, keys: true }).keys.len(), 3999);
    client.call(&LeaseRevokeRequest { id: LEASE });
    let last = client.call(&put(name(60), "last")).revision();
    let mut events: Vec<_> = watches.iter_mut().map(|watch| events_until(watch, last)).collect();
    let mut hashes = vec![client.call(&HashKvRequest::default()).hash];
    drop(watches);
    let stops: [fn(&mut Server); 2] = [Server::kill, |server| _ = server.terminate()];
    for stop in stops {
        stop(&mut server);
        server.restart();
        events.extend(creates.clone().map(|create| {
            events_until(&mut open(&server, WatchCreateRequest { start_revision, ..create }), last)
        }));
        hashes.push(server.client().call(&HashKvRequest::default()).hash);
    }
    (events, hashes)
}

#[test]
fn events_and_hashes_equal_etcds() {
    let [own, etcds] =
        [Server::start(), Server::builder().binary(oracle("etcd")).start()].map(observe_deletions);
    assert_eq!(own.0[0].len(), 12_000);
    assert_eq!(own.0.iter().zip(&etcds.0).position(|(own, etcds)| own != etcds), None);
    assert_eq!(own.1, etcds.1);
}

#[test]
fn gateway_gets_one_line() {
    let server = Server::start();
    fill(&server.client(), 4000, 10, 0);
    let mut watch = Streaming::post(&server, "/v3/watch", &[]);
    watch.send(r#"{"create_request": {"key": "AA==", "range_end": "AA==", "prev_kv": true}}"#);
    watch.head();
    assert!(watch.line().unwrap().contains("created"));
    server.client().call(&delete_all());
    server.client().call(&put("later", ""));
    for count in [4000, 1] {
        let line: serde_json::Value = serde_json::from_str(&watch.line().unwrap()).unwrap();
        assert_eq!(line["result"]["events"].as_array().unwrap().len(), count);
    }
}

#[test]
fn stalled_watcher_blocks_no_compaction_and_gets_no_partial_revision() {
    for (keys, value_bytes) in [(10_000, 1500), (1500, 10_000)] {
        let server = Server::start();
        let client = server.client();
        fill(&client, keys, value_bytes, 0);
        let mut stalled =
            Watch::open(&Client::connect_with_window(&server.target(), 65_535).unwrap());
        stalled.create(watch_all());
        let mut reading = open(&server, watch_all());
        client.call(&delete_all());
        let is_whole = |events: &[Event]| {
            events.len() == keys && events.iter().all(|event| event.prev_kv.is_some())
        };
        assert!(is_whole(&reading.events().events));
        client.call(&CompactionRequest {
            revision: client.call(&put("later", "")).revision(),
            physical: true,
        });
        assert!(
            stalled.stream.try_recv().ok().is_none_or(
                |response| response.compact_revision > 0 || response.events.len() == keys
            )
        );
    }
}

#[test]
fn system_slow_deletion_fits_the_memory_of_its_keys() {
    const KEYS: usize = 150_000;
    /// LMDB's dirty pages, and the buffers of the watch.
    const FIXED_BYTES: u64 = 10 << 20;
    for lease in [0, LEASE] {
        let Some(cgroup) = Cgroup::create("deletion") else { return };
        let mut server = Server::builder().flag("--memory-limit=64MiB").start();
        server.client().call(&grant(600, LEASE));
        fill(&server.client(), KEYS, 100, lease);
        server.terminate();
        server.restart();
        let mut watch = open(&server, watch_all());
        let before = Memory::of(&server).anonymous;
        // The cap leaves the kernel some page cache to work with.
        cgroup.confine(server.pid(), 32 << 20);
        delete_or_revoke(&server.client(), lease);
        assert_eq!(watch.events().events.len(), KEYS);
        let after = Memory::of(&server).anonymous;
        assert!(after < before + 64 * KEYS as u64 + FIXED_BYTES, "from {before} to {after} bytes");
    }
}

#[test]
fn system_slow_disk_that_the_store_has_filled_can_be_emptied() {
    for lease in [0, LEASE] {
        let Some(volume) = Volume::mount(128 << 20) else { return };
        let mut server = Server::builder().data_dir(volume.path().join("data")).start();
        let fill_disk = |client: &Client| {
            until_slowly("space for a lease", || client.try_call(&grant(600, lease)).ok());
            let is_full = |number| {
                client
                    .try_call(&batch(number, 400, 200, lease))
                    .is_err_and(|error| error.message.contains("space"))
            };
            (0..).position(is_full).unwrap()
        };
        // The second round has to use the free pages.
        for _ in 0..2 {
            assert!(fill_disk(&server.client()) > 100);
            let revision = delete_or_revoke(&server.client(), lease);
            server.kill();
            server.restart();
            let client = server.client();
            client.call(&CompactionRequest { revision, physical: true });
            let revision =
                until_slowly("writes to resume", || client.try_call(&put("k", "v")).ok())
                    .revision();
            client.call(&CompactionRequest { revision, physical: true });
        }
    }
}
