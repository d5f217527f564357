//! The rows of the gRPC API. The benchmark is the client, so they count only the servers.

use std::time::{Duration, Instant};

use bramble::pb::etcdserverpb::compare::{CompareResult, TargetUnion};
use bramble::pb::etcdserverpb::{
    DefragmentRequest, HashKvRequest, HashRequest, LeaseKeepAliveRequest, LeaseRevokeRequest,
    MemberAddRequest, PutRequest, RangeRequest, SnapshotRequest, SnapshotResponse,
    WatchCreateRequest,
};

use super::fixture::{Fixture, builder};
use super::input::{BATCH, LAST_KEY, size};
use super::meter::{cpu_when_idle, serve};
use super::{CPU, Row, WALL};
use crate::support::measure::{Figures, Side};
use crate::support::requests::*;
use crate::support::wait::until;
use crate::support::{Client, Code, Server};
use crate::targets::{CATCH_UP_FACTOR, RESUMED_WATCHES_FACTOR};

pub const ROWS: &[Row] = &[
    Row::new("Range", "etcd", range_all),
    Row::new("Txn", "etcd", rewrite),
    Row::new("Watch catch-up", "etcd", catch_up),
    Row::new("300 resumed watches", "etcd", resume).at_most(CPU, RESUMED_WATCHES_FACTOR),
    Row::new("Hash", "etcd", hash),
    Row::new("HashKV", "etcd", hash_kv),
    Row::new("DeleteRange", "etcd", delete_all),
    Row::new("Compact", "etcd", compact_all),
    Row::new("Defragment", "etcd", defragment),
    Row::new("Leases", "etcd", leases),
    Row::new("Snapshot", "etcd", snapshot),
    Row::new("New member", "etcd", join).at_most(WALL, CATCH_UP_FACTOR),
];

const RESUMED_WATCHES: usize = 300;
const RESUMED_HISTORY_BYTES: usize = 30_000_000;
const LEASES: usize = 250;

/// Runs `work` with a new connection to `server`.
fn calls(server: &Server, work: impl FnOnce(&Client)) -> Figures {
    let client = server.client();
    serve(server, || work(&client))
}

fn range_all(fixture: &Fixture, side: Side) -> Figures {
    calls(fixture.loaded(side), |client| {
        assert_eq!(client.call(&prefix("/")).kvs.len(), fixture.input.puts.len());
    })
}

/// Writes a tenth of the objects again, in transactions that compare each key.
fn rewrite(fixture: &Fixture, side: Side) -> Figures {
    let exists = |put: &&PutRequest| cmp(&put.key, CompareResult::Greater, TargetUnion::Version(0));
    calls(fixture.writable(side), |client| {
        for batch in fixture.input.in_namespace().chunks(BATCH) {
            let puts = batch.iter().map(|&put| put.clone().op()).collect();
            let request = txn(batch.iter().map(exists).collect(), puts, Vec::new());
            assert!(client.call(&request).succeeded);
        }
    })
}

/// One watch receives the whole history.
fn catch_up(fixture: &Fixture, side: Side) -> Figures {
    calls(fixture.loaded(side), |client| {
        let mut stream = Watch::open(client);
        stream.create(WatchCreateRequest { start_revision: 1, ..watch_prefix("/") });
        let mut events = 0;
        while events < fixture.input.puts.len() {
            events += stream.events().events.len();
        }
        assert_eq!(events, fixture.input.puts.len());
    })
}

/// Watches resume together from before the last 30 MB, or from the start of a smaller history. Each
/// has its own connection, and one of the keys that were written last.
fn resume(fixture: &Fixture, side: Side) -> Figures {
    let puts = &fixture.input.puts;
    let mut start_revision = fixture.input.revision() + 1;
    let mut bytes = 0;
    for batch in puts.chunks(BATCH).rev() {
        if bytes < RESUMED_HISTORY_BYTES {
            bytes += batch.iter().map(size).sum::<usize>();
            start_revision -= 1;
        }
    }
    let server = fixture.loaded(side);
    let watched = &puts[puts.len() - RESUMED_WATCHES..];
    let mut streams = Vec::from_iter(watched.iter().map(|_| Watch::open(&server.client())));
    serve(server, || {
        for (stream, put) in streams.iter_mut().zip(watched) {
            stream.send_create(WatchCreateRequest { start_revision, ..watch(&put.key) });
        }
        for (stream, put) in streams.iter_mut().zip(watched) {
            assert!(stream.recv().created);
            let values = stream.events().events.into_iter().map(|event| event.kv.unwrap().value);
            assert!(values.eq([&put.value]));
        }
    })
}

fn hash(fixture: &Fixture, side: Side) -> Figures {
    calls(fixture.loaded(side), |client| assert_ne!(client.call(&HashRequest {}).hash, 0))
}

fn hash_kv(fixture: &Fixture, side: Side) -> Figures {
    calls(fixture.loaded(side), |client| {
        let response = client.call(&HashKvRequest { revision: 0 });
        assert_ne!(response.hash, 0);
        assert_eq!(response.hash_revision, fixture.input.revision());
    })
}

/// Returns the revision of the deletion.
fn delete_input(fixture: &Fixture, client: &Client) -> i64 {
    let response = client.call(&delete_range("/", prefix_end("/")));
    assert_eq!(response.deleted as usize, fixture.input.puts.len());
    response.revision()
}

fn delete_all(fixture: &Fixture, side: Side) -> Figures {
    calls(&fixture.copy(side), |client| _ = delete_input(fixture, client))
}

/// A physical compaction that removes the whole input.
fn compact_all(fixture: &Fixture, side: Side) -> Figures {
    let server = fixture.copy(side);
    let deleted = delete_input(fixture, &server.client());
    let revision = server.client().call(&put(LAST_KEY, "")).revision();
    calls(&server, |client| {
        client.call(&compact(revision));
        let old = RangeRequest { revision: deleted, ..key(LAST_KEY) };
        assert_eq!(client.fail(&old).code, Code::OutOfRange);
    })
}

fn defragment(fixture: &Fixture, side: Side) -> Figures {
    let server = fixture.writable(side);
    let figures = calls(server, |client| _ = client.call(&DefragmentRequest {}));
    fixture.assert_is_complete(server);
    figures
}

/// Grants each lease, attaches an object, renews the lease and revokes it. One request is in flight,
/// so that the benchmark's speed does not decide how many share a sync.
fn leases(fixture: &Fixture, side: Side) -> Figures {
    let server = fixture.writable(side);
    let figures = calls(server, |client| {
        let mut renewals = keep_alive(client);
        for object in &fixture.input.puts[..LEASES] {
            let id = client.call(&grant(600, 0)).id;
            client.call(&put_leased("/leased", &object.value, id));
            renewals.send(&LeaseKeepAliveRequest { id });
            assert_eq!(renewals.recv().ttl, 600);
            client.call(&LeaseRevokeRequest { id });
        }
    });
    fixture.assert_is_complete(server);
    figures
}

fn snapshot(fixture: &Fixture, side: Side) -> Figures {
    calls(fixture.loaded(side), |client| {
        let chunks: Vec<SnapshotResponse> =
            client.collect("/etcdserverpb.Maintenance/Snapshot", &SnapshotRequest {}).unwrap();
        assert!(chunks.iter().map(|chunk| chunk.blob.len()).sum::<usize>() > fixture.input.bytes);
    })
}

/// A learner joins a single member. The wall time is from its start until it has caught up. The CPU
/// time is that of both, and the memory is the leader's.
fn join(fixture: &Fixture, side: Side) -> Figures {
    let leader = fixture.copy(side);
    let mut learner = builder(side).flag("--name=m2").prepare();
    let [first, second] = [&leader, &learner].map(|one| builder(side).peer_url(one.ports().peer));
    learner.add_flag(format!("--initial-cluster=m1={first},m2={second}"));
    learner.add_flag("--initial-cluster-state=existing");
    let mut wall = Duration::ZERO;
    let mut figures = calls(&leader, |client| {
        client.call(&MemberAddRequest { peer_ur_ls: vec![second], is_learner: true });
        let started = Instant::now();
        learner.spawn();
        until("the new member to catch up", || has_caught_up(&learner, side).then_some(()));
        wall = started.elapsed();
    });
    *figures.get_mut(CPU).unwrap() += cpu_when_idle(&learner).as_secs_f64();
    figures.insert(WALL.to_owned(), wall.as_secs_f64());
    figures
}

/// Bramble must serve the last key. etcd need only have applied its snapshot, because it often
/// serves only after a further 7 s, when it repeats the request that publishes its URLs.
fn has_caught_up(learner: &Server, side: Side) -> bool {
    if side == Side::Etcd {
        return learner.log().contains("applied snapshot");
    }
    let request = RangeRequest { serializable: true, ..key(LAST_KEY) };
    Client::connect(&learner.target())
        .is_ok_and(|client| client.try_call(&request).is_ok_and(|response| response.count == 1))
}
