//! Tests of a whole server through its handle, without sockets. This file uses the real disk; most
//! submodules use a simulated one.

mod bursts;
mod cluster;
mod corrupt_wal;
mod crash;
mod disk;
mod each_io;
mod history;
mod member;
mod net;
mod order;
mod page_loss;
mod reclaim;
mod relaxed;
mod rig;

use std::path::Path;

use smol::block_on;

use super::handle::Handle;
use super::startup::{Discovery, Opened, Server, Tuning, open};
use super::state::apply::Applier;
use super::state::command::Command as Applied;
use super::state::request::Request as LogRequest;
use crate::config::{Command, Config, Program, read};
use crate::error::{Error, Fault};
use crate::host::Host;
use crate::host::sim::SimClock;
use crate::lease::LeaseId;
use crate::pb::etcdserverpb::alarm_request::AlarmAction;
use crate::pb::etcdserverpb::request_op::Request;
use crate::pb::etcdserverpb::{
    AlarmRequest, AlarmType, CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, PutRequest,
    RangeRequest, RequestOp, TxnRequest,
};
use crate::wal::NoObserver;

fn config(dir: &Path, more: &[&str]) -> Config {
    let mut args = vec![format!("--data-dir={}", dir.display())];
    args.extend(more.iter().map(|arg| (*arg).to_owned()));
    match read(Program::Bramble, &args, &[]) {
        Ok(Command::Serve(config)) => *config,
        other => panic!("{other:?}"),
    }
}

fn start(dir: &Path, more: &[&str]) -> Server {
    Server::start(&config(dir, more), Host::real(), std::sync::Arc::new(NoObserver)).unwrap()
}

/// Opens a member that has the default flags and no peers.
fn open_alone(dir: &Path, host: &Host) -> Result<Opened, Fault> {
    let config = config(dir, &[]);
    open(&config, host, Tuning::default(), Discovery::EMPTY.into())
}

fn stop(server: Server) {
    server.stop();
    server.wait().unwrap();
}

fn put(handle: &Handle, key: &str, value: &str) -> Result<i64, Error> {
    let request = PutRequest {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        ..PutRequest::default()
    };
    block_on(handle.put(request)).map(|response| response.header.unwrap().revision)
}

fn get(handle: &Handle, key: &str) -> Option<String> {
    let request = RangeRequest { key: key.to_owned().into(), ..RangeRequest::default() };
    let mut range = block_on(handle.range(&request)).unwrap();
    let mut value = None;
    range
        .rows
        .take_while(|row| {
            value = Some(
                String::from_utf8(crate::mvcc::RowFields::parse(row).unwrap().value.to_vec())
                    .unwrap(),
            );
            true
        })
        .unwrap();
    value
}

/// A write may wait for a row from a slow disk. Leases must not expire because their keepalives
/// wait too.
#[test]
fn keepalives_do_not_wait_for_apply() {
    let dir = tempfile::tempdir().unwrap();
    let opened = open_alone(dir.path(), &Host::real()).unwrap();
    let shared = opened.shared;
    let mut applier = Applier::default();
    let mut run = applier.batch(&shared.state, &*shared.host.clock);
    run.apply(
        LogRequest::internal(Applied::LeaseGrant(LeaseGrantRequest { id: 7, ttl: 60 })),
        true,
    )
    .unwrap()
    .unwrap()
    .unwrap();
    let request = PutRequest { key: "a".into(), lease: 7, ..PutRequest::default() };
    run.apply(LogRequest::internal(Applied::Put(request)), true).unwrap().unwrap().unwrap();
    let lessor = shared.state.lessor.try_lock().unwrap();
    assert_eq!(
        (lessor.lease_of(b"a"), Handle::new(shared.clone()).revision()),
        (Some(LeaseId(7)), 2)
    );
    assert_eq!(run.finish().revision, 2);
}

/// Applying it would stall every member.
#[test]
fn txn_covering_too_many_keys_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let server = start(dir.path(), &[]);
    let handle = server.handle();
    let put = |n: usize| {
        Request::RequestPut(PutRequest { key: n.to_string().into(), ..PutRequest::default() })
    };
    let txn = |ops: Vec<Request>| {
        let success = ops.into_iter().map(|request| RequestOp { request: Some(request) }).collect();
        TxnRequest { success, ..TxnRequest::default() }
    };
    block_on(handle.txn(txn((0..2000).map(put).collect()))).unwrap();
    let count = RangeRequest {
        key: "0".into(),
        range_end: vec![0].into(),
        count_only: true,
        ..RangeRequest::default()
    };
    let counts = |times: usize| txn(vec![Request::RequestRange(count.clone()); times]);
    for (times, expected) in [(65, None), (66, Some(Error::TooManyOps))] {
        assert_eq!(handle.read_txn_local(&counts(times)).err(), expected);
        let nested = txn(vec![
            Request::RequestTxn(counts(times - 33)),
            Request::RequestTxn(counts(33)),
            put(0),
        ]);
        assert_eq!(block_on(handle.txn(nested)).err(), expected);
    }
    // Many ranges are fine if they cover few keys.
    let one = RangeRequest { key: "1".into(), range_end: "10".into(), ..count.clone() };
    handle.read_txn_local(&txn(vec![Request::RequestRange(one); 100])).unwrap();
    stop(server);
}

#[test]
fn memory_limit_rejects_only_growth() {
    let dir = tempfile::tempdir().unwrap();
    let server = start(dir.path(), &[]);
    assert_eq!(put(&server.handle(), "a", "1"), Ok(2));
    stop(server);
    let mut config = config(dir.path(), &[]);
    config.memory_limit = Some(1);
    let server = Server::start(&config, Host::real(), std::sync::Arc::new(NoObserver)).unwrap();
    let handle = server.handle();
    assert_eq!(put(&handle, "b", "2"), Err(Error::NoSpace));
    let delete = DeleteRangeRequest { key: "a".into(), ..DeleteRangeRequest::default() };
    assert_eq!(block_on(handle.delete_range(delete)).unwrap().deleted, 1);
    block_on(handle.compact(CompactionRequest { revision: 3, physical: true })).unwrap();
    let admitted = (0..10_000).any(|_| {
        std::thread::sleep(std::time::Duration::from_millis(1));
        put(&handle, "b", "2").is_ok()
    });
    assert!(admitted, "an index without keys takes no memory");
    stop(server);
}

/// Revisions that clients have seen are never reused, whichever backups are restored in whichever
/// order.
#[test]
fn repeated_restores_never_reuse_revisions() {
    let dir = tempfile::tempdir().unwrap();
    let backups = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let copy = |from: &std::path::Path, to: &std::path::Path| {
        let _ = std::fs::remove_dir_all(to.join("member"));
        let copied = std::process::Command::new("cp")
            .arg("-a")
            .arg(from.join("member"))
            .arg(to)
            .status()
            .unwrap();
        assert!(copied.success());
    };
    let revision = || {
        let server = start(dir.path(), &[]);
        let revision = put(&server.handle(), "a", "1").unwrap();
        stop(server);
        revision
    };
    let restored = |from: &tempfile::TempDir| {
        copy(from.path(), dir.path());
        std::fs::write(dir.path().join("restored"), "").unwrap();
        revision()
    };
    let [plain, later] = &backups;
    let mut seen = vec![revision()];
    copy(dir.path(), plain.path());
    seen.push(restored(plain));
    copy(dir.path(), later.path());
    seen.extend([later, later, plain, later, plain].map(restored));
    assert!(seen.is_sorted_by(|a, b| a < b), "{seen:?}");
}

/// Otherwise a backup that was copied to the wrong path would silently yield an empty store.
#[test]
fn restored_marker_without_data_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let marker = dir.path().join("restored");
    std::fs::write(&marker, "").unwrap();
    let open = || open_alone(dir.path(), &Host::real()).map(drop);
    for _ in 0..2 {
        let error = open().unwrap_err().to_string();
        assert!(error.contains("marked as restored") && error.contains("holds no data"), "{error}");
    }
    std::fs::remove_file(&marker).unwrap();
    open().unwrap();
}

#[test]
fn restore_that_keeps_failing_before_it_serves_bumps_once() {
    let dir = tempfile::tempdir().unwrap();
    stop(start(dir.path(), &[]));
    for _ in 0..5 {
        std::fs::write(dir.path().join("restored"), "").unwrap();
        drop(open_alone(dir.path(), &Host::real()).unwrap());
    }
    let server = start(dir.path(), &[]);
    let revision = put(&server.handle(), "a", "1").unwrap();
    assert!((20_000_000..40_000_000).contains(&revision), "{revision}");
    stop(server);
}

/// Without the wall clock, restoring the same backup twice would reuse revisions.
#[test]
fn restore_requires_the_wall_clock() {
    let dir = tempfile::tempdir().unwrap();
    stop(start(dir.path(), &[]));
    let marker = dir.path().join("restored");
    std::fs::write(&marker, "").unwrap();
    let unset = Host { clock: std::sync::Arc::new(SimClock::default()), ..Host::real() };
    let error = open_alone(dir.path(), &unset).err().unwrap().to_string();
    assert!(error.contains("timedatectl") && marker.exists(), "{error}");
    let server = start(dir.path(), &[]);
    assert!(
        (20_000_000..1 << 31).contains(&put(&server.handle(), "a", "1").unwrap())
            && !marker.exists()
    );
    stop(server);
}

#[test]
fn acknowledged_writes_survive_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let server = start(dir.path(), &[]);
    let handle = server.handle();
    assert_eq!(put(&handle, "a", "1"), Ok(2));
    assert_eq!(put(&handle, "a", "2"), Ok(3));
    let lease = block_on(handle.lease_grant(LeaseGrantRequest { id: 0, ttl: 100 })).unwrap().0;
    let leased = PutRequest { key: "leased".into(), lease: lease.id, ..PutRequest::default() };
    block_on(handle.put(leased)).unwrap();
    drop(handle);
    stop(server);
    let server = start(dir.path(), &[]);
    let handle = server.handle();
    assert_eq!(get(&handle, "a").as_deref(), Some("2"));
    assert_eq!(handle.leases(), [lease.id]);
    assert_eq!(block_on(handle.lease_revoke(lease.id)), Ok(5));
    assert_eq!(get(&handle, "leased"), None);
    assert_eq!(handle.members()[0].name, "default");
    assert_eq!(handle.cluster_version().as_deref(), Some("3.7.0"));
    stop(server);
}

/// A copy of the data directory is equivalent to a power failure after everything is synced.
#[test]
fn live_copy_has_all_acknowledged_writes() {
    let dir = tempfile::tempdir().unwrap();
    let copy = tempfile::tempdir().unwrap();
    let server = start(dir.path(), &[]);
    let handle = server.handle();
    for n in 0..100 {
        put(&handle, &format!("key{n}"), "v").unwrap();
    }
    let copied = std::process::Command::new("cp")
        .arg("-r")
        .arg(dir.path().join("member"))
        .arg(copy.path())
        .status()
        .unwrap();
    assert!(copied.success());
    let after = start(copy.path(), &[]);
    assert_eq!(after.handle().revision(), 101);
    assert_eq!(get(&after.handle(), "key99").as_deref(), Some("v"));
    stop(after);
    stop(server);
}

#[test]
fn physical_compaction_returns_when_old_revisions_are_gone() {
    let dir = tempfile::tempdir().unwrap();
    let server = start(dir.path(), &[]);
    let handle = server.handle();
    for n in 0..10 {
        put(&handle, "a", &n.to_string()).unwrap();
    }
    block_on(handle.compact(CompactionRequest { revision: 10, physical: true })).unwrap();
    let old = RangeRequest { key: "a".into(), revision: 9, ..RangeRequest::default() };
    assert_eq!(block_on(handle.range(&old)).err(), Some(Error::Compacted));
    assert_eq!(get(&handle, "a").as_deref(), Some("9"));
    assert_eq!(
        block_on(handle.compact(CompactionRequest { revision: 10, physical: false })),
        Err(Error::Compacted)
    );
    assert_eq!(
        block_on(handle.compact(CompactionRequest { revision: 12, physical: false })),
        Err(Error::FutureRevision)
    );
    stop(server);
}

#[test]
fn recovers_from_an_exceeded_quota() {
    let dir = tempfile::tempdir().unwrap();
    let server = start(dir.path(), &["--quota-backend-bytes=1000000"]);
    let handle = server.handle();
    let big = "x".repeat(100_000);
    let refused = (0..20).find_map(|n| put(&handle, &format!("key{n}"), &big).err());
    assert_eq!(refused, Some(Error::NoSpace));
    // The alarm is applied after the put has been rejected.
    while handle.alarms().is_empty() {
        std::thread::yield_now();
    }
    assert_eq!(put(&handle, "small", "x"), Err(Error::NoSpace));
    let all =
        DeleteRangeRequest { key: b"\0"[..].into(), range_end: b"\0"[..].into(), prev_kv: false };
    block_on(handle.delete_range(all)).unwrap();
    block_on(handle.compact(CompactionRequest { revision: handle.revision(), physical: true }))
        .unwrap();
    block_on(handle.defragment()).unwrap();
    let alarm = handle.alarms()[0];
    let disarm = AlarmRequest {
        action: AlarmAction::Deactivate as i32,
        member_id: alarm.member_id,
        alarm: AlarmType::Nospace as i32,
    };
    block_on(handle.alarm(disarm)).unwrap();
    assert!(put(&handle, "small", "x").is_ok());
    assert!(handle.status().unwrap().db_bytes < 200_000, "{:?}", handle.status());
    stop(server);
}

#[test]
fn locked_data_dir_error_names_the_pid() {
    let dir = tempfile::tempdir().unwrap();
    let server = start(dir.path(), &[]);
    let fault =
        Server::start(&config(dir.path(), &[]), Host::real(), std::sync::Arc::new(NoObserver))
            .err()
            .unwrap()
            .to_string();
    assert!(fault.contains(&std::process::id().to_string()), "{fault}");
    stop(server);
}

#[test]
fn missing_wal_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let server = start(dir.path(), &[]);
    put(&server.handle(), "a", "1").unwrap();
    stop(server);
    std::fs::remove_dir_all(dir.path().join("member/wal")).unwrap();
    let fault =
        Server::start(&config(dir.path(), &[]), Host::real(), std::sync::Arc::new(NoObserver))
            .err()
            .unwrap()
            .to_string();
    assert!(fault.contains("holds no WAL"), "{fault}");
}
