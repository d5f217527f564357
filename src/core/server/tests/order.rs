//! Ordering guarantees, startup validation and memory bounds.

use std::path::Path;
use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use smol::block_on;

use super::rig::{Rig, get, put, put_request};
use super::{config, start, stop};
use crate::backend::{Backend, Options, Table, WriteError, Writer};
use crate::error::Error;
use crate::host::Host;
use crate::mvcc::watch::{Delivery, NewWatch};
use crate::pb::etcdserverpb::LeaseGrantRequest;
use crate::raft::LogId;
use crate::server::startup::Server;
use crate::wal::{self, Identity, NoObserver, Wal};

/// The error of a start that must fail.
fn start_error(dir: &Path, flags: &[&str]) -> String {
    let refused = Server::start(&config(dir, flags), Host::real(), Arc::new(NoObserver));
    refused.err().expect("the start fails").to_string()
}

fn copy(from: &Path, to: &Path) {
    let copied = std::process::Command::new("cp").arg("-rT").arg(from).arg(to).status().unwrap();
    assert!(copied.success());
}

#[test]
fn event_is_published_before_the_response() {
    let rig = Rig::new(1, &[]);
    let server = rig.start().unwrap();
    let handle = server.handle();
    let mut stream = handle.open_watch_stream();
    stream.create(&NewWatch { key: "a".into(), ..NewWatch::default() });
    assert!(matches!(stream.pop(), Some(Delivery::Created { .. })));
    for n in 0..50 {
        let revision = put(&handle, "a", &n.to_string()).unwrap();
        match stream.pop() {
            Some(Delivery::Events(batch)) => assert_eq!(batch.events[0].revision.main, revision),
            other => panic!("{other:?} at revision {revision}"),
        }
        stream.request_progress(1);
        assert!(
            matches!(stream.pop(), Some(Delivery::Progress { revision: reported, .. }) if reported == revision)
        );
    }
    drop(stream);
    stop(server);
}

#[test]
fn wal_older_than_the_checkpoint_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let older = tempfile::tempdir().unwrap();
    let wal = dir.path().join("member/wal");
    let server = start(dir.path(), &[]);
    put(&server.handle(), "a", "1").unwrap();
    stop(server);
    copy(&wal, older.path());
    let server = start(dir.path(), &[]);
    put(&server.handle(), "a", "2").unwrap();
    stop(server);
    std::fs::remove_dir_all(&wal).unwrap();
    copy(older.path(), &wal);
    let fault = start_error(dir.path(), &[]);
    assert!(fault.contains("the WAL is older than the checkpoint"), "{fault}");
}

#[test]
fn wal_of_another_cluster_is_rejected() {
    let ours = tempfile::tempdir().unwrap();
    let others = tempfile::tempdir().unwrap();
    for (dir, flags) in [(&ours, &[][..]), (&others, &["--initial-cluster-token=other"][..])] {
        let server = start(dir.path(), flags);
        put(&server.handle(), "a", "1").unwrap();
        stop(server);
    }
    let wal = ours.path().join("member/wal");
    std::fs::remove_dir_all(&wal).unwrap();
    copy(&others.path().join("member/wal"), &wal);
    let fault = start_error(ours.path(), &[]);
    assert!(fault.contains("it comes from another data directory"), "{fault}");
}

#[test]
fn empty_wal_of_another_member_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let wal = dir.path().join("member/wal");
    std::fs::create_dir_all(&wal).unwrap();
    let identity = Identity { cluster_id: 1, member_id: 2 };
    drop(
        Wal::create(&Host::real(), &wal, identity, LogId::default(), wal::Options::default())
            .unwrap(),
    );
    let fault = start_error(dir.path(), &[]);
    assert!(fault.contains("the WAL was created for member 2 of cluster 1"), "{fault}");
}

#[test]
fn invalid_checkpoint_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let server = start(dir.path(), &[]);
    let handle = server.handle();
    block_on(handle.lease_grant(LeaseGrantRequest { id: 7, ttl: 1000 })).unwrap();
    block_on(handle.put(put_request("leased", "v", 7))).unwrap();
    drop(handle);
    stop(server);
    let db = |dir: &Path| dir.join("member/snap/db");
    type Change = fn(&mut Writer<'_>) -> Result<(), WriteError>;
    let changes: [(Change, &str); 4] = [
        (|writer| writer.clear(Table::Member), "it has no members"),
        (|writer| writer.clear(Table::Lease), "lacks the lease of 1 key"),
        (
            |writer| writer.put(Table::Meta, b"format", &2_u64.to_be_bytes()),
            "its auth state does not match its format",
        ),
        (
            |writer| writer.put(Table::Meta, b"format", &3_u64.to_be_bytes()),
            "has format 3, but this bramble supports formats up to 2",
        ),
    ];
    for (change, expected) in changes {
        let copied = tempfile::tempdir().unwrap();
        copy(dir.path(), copied.path());
        let backend =
            Backend::open(&db(copied.path()), Options { map_bytes: 64 << 20, no_fsync: true })
                .unwrap();
        backend.write(change).unwrap();
        // Otherwise startup would rebuild the checkpoint from the previous commit and the WAL.
        std::fs::remove_dir_all(copied.path().join("member/wal")).unwrap();
        drop(backend);
        let fault = start_error(copied.path(), &[]);
        assert!(fault.contains(expected), "{fault}");
    }
}

/// At most 10,000 proposals wait in the inbox and 20,000 in the log.
#[test]
fn proposals_are_bounded_on_a_stalled_disk() {
    let rig = Rig::new(2, &[]);
    let server = rig.start().unwrap();
    let handle = server.handle();
    rig.disk.hold_syncs();
    let mut waiting: FuturesUnordered<_> =
        (0..60_000).map(|_| handle.put(put_request("k", "v", 0))).collect();
    // The clock is stopped, so nothing times out, and the disk is stalled, so nothing succeeds.
    while waiting.len() > 30_000 {
        assert_eq!(block_on(waiting.next()).unwrap().err(), Some(Error::TooManyRequests));
    }
    rig.disk.release_syncs();
    block_on(async {
        while let Some(result) = waiting.next().await {
            assert!(matches!(result, Ok(_) | Err(Error::TooManyRequests)), "{result:?}");
        }
    });
    drop(waiting);
    stop(server);
}

#[test]
fn uncheckpointed_rows_are_bounded() {
    let mut rig = Rig::new(3, &[]);
    (rig.tuning.checkpoint_recent_bytes, rig.tuning.checkpoint_wal_bytes) = (u64::MAX, u64::MAX);
    let server = rig.start().unwrap();
    let handle = server.handle();
    let value = "x".repeat(1 << 20);
    let refused = (0..100)
        .find_map(|n| put(&handle, &format!("key{n}"), &value).err().map(|error| (n, error)));
    // The accounting is updated after the response is sent, so one more put may be admitted.
    assert!(matches!(refused, Some((64..=66, Error::TooManyRequests))), "{refused:?}");
    assert_eq!(get(&handle, "key0").as_deref(), Some(&*value));
    // A checkpoint frees the memory.
    rig.wait_for(handle.defragment()).unwrap();
    assert!(put(&handle, "again", "v").is_ok());
    stop(server);
}
