//! Behaviour on a full, stalled or failing disk.

use std::thread;
use std::time::Duration;

use smol::block_on;
use smol::future::poll_once;

use super::rig::{Rig, delete, get, put, put_request, step};
use super::stop;
use crate::error::Error;
use crate::host::Disk;
use crate::pb::etcdserverpb::request_op::Request;
use crate::pb::etcdserverpb::{CompactionRequest, LeaseGrantRequest, RequestOp, TxnRequest};
use crate::server::handle::Handle;
use crate::server::status::Latch;

/// Writes the same hundred keys `times` times.
fn overwrite(handle: &Handle, times: usize, value: &str) {
    let op = |n: usize| RequestOp {
        request: Some(Request::RequestPut(put_request(&format!("key{n}"), value, 0))),
    };
    let txn = TxnRequest { success: (0..100).map(op).collect(), ..TxnRequest::default() };
    for _ in 0..times {
        block_on(handle.txn(txn.clone())).unwrap();
    }
}

/// Makes the disk refuse writes, and starts a put of the new `key`. Returns its thread once the WAL
/// has reported the full disk.
fn put_on_full_wal(
    rig: &Rig,
    handle: &Handle,
    key: &'static str,
) -> thread::JoinHandle<Result<i64, Error>> {
    rig.disk.set_refuses_writes(true);
    let waiting = thread::spawn({
        let handle = handle.clone();
        move || put(&handle, key, "v")
    });
    // Until the WAL reports the full disk, other writes would wait too. Reads never wait.
    while handle.admit_put(&put_request("k", "v", 0)).is_ok() {
        assert_eq!(get(handle, key), None);
    }
    waiting
}

#[test]
fn first_start_survives_a_crash_at_any_point() {
    let seed = 7;
    for lose_checkpoint in [false, true] {
        for power_cut in [false, true] {
            for changes in 0.. {
                let rig = Rig::small(seed + changes);
                rig.disk.crash_after(changes);
                let server = match rig.start() {
                    // Startup finished before the injected crash.
                    Ok(server) if !rig.disk.has_crashed() => {
                        stop(server);
                        break;
                    }
                    first => {
                        if let Ok(server) = first {
                            assert!(server.wait().is_err());
                        }
                        if power_cut {
                            rig.disk.power_cut();
                        } else {
                            rig.disk.kill();
                        }
                        if lose_checkpoint {
                            rig.lose_checkpoint();
                        }
                        rig.start().unwrap_or_else(|fault| {
                            panic!("interrupted after {changes} changes: {fault}")
                        })
                    }
                };
                let skipped = put(&server.handle(), "a", "1").unwrap() - 2;
                assert!(
                    skipped == 0 || power_cut && skipped == i64::from(crate::wal::MAX_LOST_ENTRIES),
                    "{skipped}"
                );
                assert_eq!(server.handle().members()[0].name, "default");
                stop(server);
            }
        }
    }
}

#[test]
fn failed_sync_is_fatal() {
    for syncs in 0..12 {
        let rig = Rig::small(syncs);
        let server = rig.start().unwrap();
        let handle = server.handle();
        let mut acknowledged = 0;
        rig.disk.fail_syncs_after(syncs);
        while put(&handle, "a", &format!("{:0500}", acknowledged + 1)).is_ok() {
            acknowledged += 1;
        }
        assert_eq!(put(&handle, "a", "after"), Err(Error::Stopped));
        assert_eq!(delete(&handle, "a"), Err(Error::Stopped));
        drop(handle);
        let fault = server.wait().unwrap_err().to_string();
        assert!(fault.contains("sync"), "{fault}");
        rig.disk.power_cut();
        let server = rig.start().unwrap();
        // The revision would prove nothing, because a power cut skips revisions.
        let stored: u64 = get(&server.handle(), "a").map_or(0, |value| value.parse().unwrap());
        assert!(
            stored >= acknowledged,
            "put {acknowledged} was acknowledged, and put {stored} is stored"
        );
        stop(server);
    }
}

#[test]
fn full_disk_allows_deletes_and_compactions() {
    let rig = Rig::new(1, &[]);
    let server = rig.start().unwrap();
    let handle = server.handle();
    rig.disk.set_capacity(Some(24 << 20));
    let value = "x".repeat(32 << 10);
    let put_next = |n| {
        // Free space is sampled periodically.
        rig.clock.advance(Duration::from_secs(1));
        put(&handle, &format!("key{n}"), &value).err()
    };
    let mut puts = 0..1000;
    let mut lease = Ok(());
    // A checkpoint that was in progress at the first rejection may free space again.
    while lease.is_ok() {
        assert_eq!(puts.find_map(put_next), Some(Error::NoSpace));
        lease =
            block_on(handle.lease_grant(LeaseGrantRequest { id: puts.start, ttl: 100 })).map(drop);
    }
    assert_eq!(lease, Err(Error::NoSpace));
    assert!(get(&handle, "key9").is_some());
    assert!(rig.disk.free_bytes(&rig.wal_dir()).unwrap() > 1 << 20);
    for n in 0..10 {
        delete(&handle, &format!("key{n}")).unwrap();
    }
    let compaction = CompactionRequest { revision: handle.revision(), physical: true };
    rig.wait_for(handle.compact(compaction)).unwrap();
    rig.wait_for(handle.defragment()).unwrap();
    rig.disk.set_capacity(None);
    rig.clock.advance(Duration::from_secs(1));
    put(&handle, "space", "again").unwrap();
    drop(handle);
    stop(server);
    let server = rig.start().unwrap();
    assert_eq!(get(&server.handle(), "space").as_deref(), Some("again"));
    assert_eq!(get(&server.handle(), "key9"), None);
    stop(server);
}

#[test]
fn full_wal_rejects_new_puts_and_finishes_queued_ones() {
    let rig = Rig::new(2, &[]);
    let server = rig.start().unwrap();
    let handle = server.handle();
    let waiting = put_on_full_wal(&rig, &handle, "waiting");
    assert_eq!(put(&handle, "k", "v"), Err(Error::NoSpace));
    assert_eq!(server.shared().admission.shortage(), Some("the disk is full"));
    rig.disk.set_refuses_writes(false);
    assert_eq!(waiting.join().unwrap(), Ok(2));
    assert_eq!(put(&handle, "k", "v"), Ok(3));
    let dropped = put_on_full_wal(&rig, &handle, "dropped");
    stop(server);
    assert_eq!(dropped.join().unwrap(), Err(Error::Stopped));
}

#[test]
fn free_space_is_sampled_while_the_wal_is_full() {
    let rig = Rig::new(2, &[]);
    let server = rig.start().unwrap();
    let handle = server.handle();
    let waiting = put_on_full_wal(&rig, &handle, "waiting");
    let admission = &server.shared().admission;
    for (capacity, free_bytes) in [(Some(0), 0), (None, u64::MAX)] {
        rig.disk.set_capacity(capacity);
        rig.clock.advance(Duration::from_millis(300));
        assert!(admission.is_disk_full());
        assert_eq!(admission.free_disk_bytes(), free_bytes);
    }
    rig.disk.set_refuses_writes(false);
    assert_eq!(waiting.join().unwrap(), Ok(2));
    assert_eq!(put(&handle, "k", "v"), Ok(3));
    stop(server);
}

#[test]
fn stalled_disk_blocks_only_writes() {
    let mut rig = Rig::new(3, &[]);
    rig.tuning.leave_wait = Duration::from_millis(20);
    let server = rig.start().unwrap();
    let handle = server.handle();
    put(&handle, "a", "before").unwrap();
    block_on(handle.lease_grant(LeaseGrantRequest { id: 9, ttl: 100 })).unwrap();
    rig.disk.hold_syncs();
    let stuck = thread::spawn({
        let handle = handle.clone();
        move || put(&handle, "a", "stuck")
    });
    rig.disk.await_held_sync();
    assert_eq!(get(&handle, "a").as_deref(), Some("before"));
    assert_eq!(block_on(handle.lease_renew(9)), Ok(100));
    assert_eq!(block_on(handle.lease_times(9, false)).unwrap().remaining_secs, 100);
    assert!(handle.status().unwrap().errors.is_empty());
    drop(handle.open_watch_stream());
    // The write times out with an unknown outcome, and still takes effect when the disk resumes.
    rig.clock.advance(Duration::from_secs(6));
    assert_eq!(stuck.join().unwrap(), Err(Error::Timeout));
    rig.disk.release_syncs();
    put(&handle, "b", "after").unwrap();
    assert_eq!(get(&handle, "a").as_deref(), Some("stuck"));
    rig.disk.hold_syncs();
    let stuck = thread::spawn({
        let handle = handle.clone();
        move || put(&handle, "a", "never")
    });
    rig.disk.await_held_sync();
    stop(server);
    assert_eq!(stuck.join().unwrap(), Err(Error::Stopped));
    drop(handle);
    rig.disk.release_syncs();
    // The directory stays locked until the WAL thread has exited.
    let server = rig.start().unwrap();
    assert_eq!(get(&server.handle(), "b").as_deref(), Some("after"));
    stop(server);
}

#[test]
fn expired_leases_are_revoked_in_batches() {
    let rig = Rig::new(4, &[]);
    let server = rig.start().unwrap();
    let handle = server.handle();
    let grants = (1..=2000).map(|id| handle.lease_grant(LeaseGrantRequest { id, ttl: 100 }));
    for granted in block_on(futures_util::future::join_all(grants)) {
        granted.unwrap();
    }
    put(&handle, "kept", "v").unwrap();
    block_on(handle.put(put_request("leased", "v", 2000))).unwrap();
    for _ in 0..99 {
        step(&rig, &handle, Duration::from_secs(1));
        // Only this lease is renewed.
        assert_eq!(block_on(handle.lease_renew(1)), Ok(100));
    }
    assert_eq!(handle.leases().len(), 2000);
    step(&rig, &handle, Duration::from_secs(2));
    assert!(
        handle.leases().len() >= 1500,
        "one tick revokes at most 500, but {} remain",
        handle.leases().len()
    );
    let mut steps = 0;
    while handle.leases() != [1] {
        step(&rig, &handle, Duration::from_millis(10));
        steps += 1;
        assert!(steps < 1000, "{} leases left", handle.leases().len());
    }
    assert!(steps >= 3, "2000 leases take four ticks");
    assert_eq!(get(&handle, "leased"), None);
    assert_eq!(get(&handle, "kept").as_deref(), Some("v"));
    stop(server);
}

#[test]
fn keepalive_sent_during_a_pause_renews_the_lease() {
    let rig = Rig::new(7, &[]);
    let server = rig.start().unwrap();
    let handle = server.handle();
    block_on(handle.lease_grant(LeaseGrantRequest { id: 9, ttl: 100 })).unwrap();
    rig.clock.advance(Duration::from_secs(150));
    assert_eq!(rig.wait_for(handle.lease_renew(9)), Ok(100));
    stop(server);
}

#[test]
fn quota_is_checked_before_validation() {
    let rig = Rig::new(5, &["--quota-backend-bytes=100"]);
    let server = rig.start().unwrap();
    let handle = server.handle();
    assert_eq!(handle.admit_put(&put_request("", "", 77)), Err(Error::NoSpace));
    let too_long = LeaseGrantRequest { id: 1, ttl: i64::MAX };
    assert_eq!(block_on(handle.lease_grant(too_long)).err(), Some(Error::NoSpace));
    stop(server);
}

#[test]
fn wal_ancestors_are_synced_before_the_first_write() {
    let rig = Rig::small(6);
    let server = rig.start().unwrap();
    let wal_dir = rig.wal_dir();
    rig.disk.crash_after(0);
    assert!(put(&server.handle(), "a", "1").is_err());
    assert!(server.wait().is_err());
    rig.disk.power_cut();
    for dir in wal_dir.ancestors() {
        rig.disk.list(dir).unwrap_or_else(|error| panic!("{}: {error}", dir.display()));
    }
}

/// The compaction frees more rows than one checkpoint deletes.
#[test]
fn defragmentation_reclaims_all_compacted_rows() {
    let rig = Rig::new(8, &[]);
    let server = rig.start().unwrap();
    let handle = server.handle();
    overwrite(&handle, 250, &"x".repeat(200));
    rig.wait_for(handle.defragment()).unwrap();
    let before = handle.status().unwrap().db_bytes;
    block_on(handle.compact(CompactionRequest { revision: handle.revision(), physical: false }))
        .unwrap();
    rig.wait_for(handle.defragment()).unwrap();
    let after = handle.status().unwrap().db_bytes;
    assert!(before > 5_000_000 && after < 200_000, "{before} bytes, then {after}");
    stop(server);
}

#[test]
fn leader_loss_is_signalled_only_while_leaderless() {
    let loss = Latch::default();
    let early = loss.waiter();
    assert!(!early.is_closed());
    loss.reset();
    assert!(!early.is_closed());
    loss.notify();
    assert!(early.is_closed() && loss.waiter().is_closed());
    loss.reset();
    assert!(early.is_closed() && !loss.waiter().is_closed());
}

/// A released segment keeps its name until the next release, so the first one shows when the second
/// checkpoint releases.
#[test]
fn wal_is_retained_until_the_checkpoint_is_written() {
    let mut rig = Rig::new(9, &[]);
    rig.tuning.wal_segment_bytes = 8 << 10;
    let server = rig.start().unwrap();
    let handle = server.handle();
    let fill_segments = || (0..40).for_each(|_| _ = put(&handle, "k", &"v".repeat(900)).unwrap());
    let has_first =
        || rig.disk.list(&rig.wal_dir()).unwrap().iter().any(|name| name == "0000000000000001.wal");
    // These are more segments than the WAL retains after that.
    (0..3).for_each(|_| fill_segments());
    rig.wait_for(handle.defragment()).unwrap();
    fill_segments();
    // A requested checkpoint waits for as long as the previous one took.
    rig.clock.advance(Duration::from_secs(1));
    let mut checkpoint = Box::pin(handle.defragment());
    // LMDB allows one writer, so the checkpoint starts and then waits for this transaction.
    let held = server.shared().state.store.backend().write(|_| {
        assert_eq!(block_on(poll_once(&mut checkpoint)), None);
        fill_segments();
        assert!(has_first());
        Ok(())
    });
    held.unwrap();
    rig.wait_for(checkpoint).unwrap();
    while has_first() {
        fill_segments();
    }
    stop(server);
}

#[test]
fn physical_compaction_waits_for_all_checkpoints() {
    let rig = Rig::new(10, &[]);
    let server = rig.start().unwrap();
    let handle = server.handle();
    overwrite(&handle, 150, "");
    rig.wait_for(handle.defragment()).unwrap();
    rig.wait_for(handle.compact(CompactionRequest { revision: handle.revision(), physical: true }))
        .unwrap();
    assert!(server.shared().state.store.is_compaction_finished(i64::MAX));
    stop(server);
}
