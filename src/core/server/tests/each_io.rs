//! Runs one fixed scenario and injects a fault at each of its I/O operations in turn. The recovered
//! store must equal the state after the last response or after the request in flight, including its
//! history, leases and alarms. The rest of the scenario must then reach the same final state.
//!
//! The expected states are recorded from a run without faults. `EACH_IO=k` runs only fault point k,
//! and `EACH_IO_STEP=n` every nth. Checkpoints run on their own thread, so a point maps only
//! approximately to the same operation each time.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use smol::block_on;

use super::rig::{Rig, put_request};
use super::stop;
use crate::error::Error;
use crate::pb::etcdserverpb::alarm_request::AlarmAction;
use crate::pb::etcdserverpb::request_op::Request;
use crate::pb::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmType, CompactionRequest, DeleteRangeRequest, LeaseGrantRequest,
    RangeRequest, RequestOp, TxnRequest,
};
use crate::server::handle::Handle;
use crate::server::startup::Server;

/// One step of the scenario. Steps run sequentially.
#[derive(Clone, Debug)]
enum Step {
    /// Key, value size and lease.
    Put(&'static str, usize, i64),
    /// Two puts and a deletion.
    Txn(&'static str, &'static str, &'static str),
    Delete(&'static str, &'static str),
    Grant(i64, i64),
    Revoke(i64),
    Renew(i64),
    /// Compacts this many revisions below the newest, physically if the flag is set.
    Compact(i64, bool),
    Defragment,
    Alarm(AlarmAction),
    /// Advances the clock by this many seconds and waits for this lease to expire. No other lease
    /// may expire, so that the step is atomic. Long leases are checkpointed meanwhile.
    Expire(i64, u64),
}

/// About 60 KiB of WAL: eight segments and a dozen checkpoints.
fn scenario() -> Vec<Step> {
    use Step::*;
    let mut steps = vec![
        Put("a", 10, 0),
        Grant(7, 60),
        Put("leased", 300, 7),
        Grant(8, 4000),
        Put("long", 20, 8),
        Expire(7, 301),
    ];
    for round in 0..6 {
        steps.extend([
            Put("b", 2500, 0),
            Put("a", 900 + round * 300, 0),
            Txn("pair-a", "pair-b", "b"),
            Put("c", 1800, 8),
            Renew(8),
            Delete("c", ""),
            Put("b", 60, 0),
        ]);
        match round {
            0 => {
                steps.extend([Grant(9, 90), Put("short", 40, 9), Compact(4, false), Expire(9, 91)])
            }
            1 => steps.extend([
                Compact(0, true),
                Put("d", 3000, 0),
                Alarm(AlarmAction::Activate),
                Delete("d", ""),
                Alarm(AlarmAction::Deactivate),
            ]),
            2 => steps.extend([Defragment, Put("d", 10, 0)]),
            3 => steps.extend([
                Delete("a", "z"),
                Compact(1, false),
                Grant(10, 5000),
                Put("long", 700, 10),
            ]),
            4 => steps.extend([Put("wide", 9000, 0), Revoke(10), Compact(0, true), Defragment]),
            _ => steps.extend([Compact(2, false), Put("last", 5, 0)]),
        }
    }
    steps
}

/// All state that a client can observe, except remaining TTLs.
#[derive(Clone, Debug, PartialEq)]
struct Observed {
    revision: i64,
    compacted: i64,
    hash: u32,
    /// Rows at each revision that can be read.
    history: BTreeMap<i64, Vec<Vec<u8>>>,
    /// Granted seconds and keys.
    leases: BTreeMap<i64, (i64, Vec<bytes::Bytes>)>,
    alarms: Vec<AlarmMember>,
    member: String,
}

impl Observed {
    fn of(handle: &Handle) -> Observed {
        let stats = handle.store_stats();
        let all = || bytes::Bytes::from_static(b"\0");
        let at = |revision| {
            let request =
                RangeRequest { key: all(), range_end: all(), revision, ..RangeRequest::default() };
            let mut rows = Vec::new();
            let mut range = block_on(handle.range(&request)).unwrap().rows;
            range
                .take_while(|row| {
                    rows.push(row.to_vec());
                    true
                })
                .unwrap();
            (revision, rows)
        };
        let lease = |id| {
            let times = block_on(handle.lease_times(id, true)).unwrap();
            assert!(
                (0..=times.granted_secs).contains(&times.remaining_secs),
                "{} seconds of lease {id}",
                times.remaining_secs
            );
            (id, (times.granted_secs, times.keys))
        };
        let below =
            RangeRequest { key: all(), revision: stats.compacted - 1, ..RangeRequest::default() };
        assert!(
            below.revision < 1 || block_on(handle.range(&below)).err() == Some(Error::Compacted)
        );
        Observed {
            revision: stats.current,
            compacted: stats.compacted,
            hash: handle.hash_kv(0).unwrap().hash,
            history: (stats.compacted.max(1)..=stats.current).map(at).collect(),
            leases: handle.leases().into_iter().map(lease).collect(),
            alarms: handle.alarms(),
            member: format!("{:?} {:?}", handle.members(), handle.cluster_version()),
        }
    }
}

/// Advances the clock one turn of the event loop at a time until `done`.
fn wait_until(rig: &Rig, handle: &Handle, done: impl Fn() -> bool) -> Result<(), Error> {
    while !done() {
        rig.clock.advance(Duration::from_millis(20));
        block_on(handle.alarm(AlarmRequest::default()))?;
    }
    Ok(())
}

fn run_step(rig: &Rig, server: &Server, step: &Step) -> Result<(), Error> {
    let handle = server.handle();
    let value = |len: usize| "v".repeat(len);
    let delete = |key: &str, end: &str| DeleteRangeRequest {
        key: key.to_owned().into(),
        range_end: end.to_owned().into(),
        ..DeleteRangeRequest::default()
    };
    match *step {
        Step::Put(key, len, lease) => {
            block_on(handle.put(put_request(key, &value(len), lease))).map(drop)
        }
        Step::Txn(one, two, gone) => {
            let put = |key| RequestOp {
                request: Some(Request::RequestPut(put_request(key, &value(400), 0))),
            };
            let gone = RequestOp { request: Some(Request::RequestDeleteRange(delete(gone, ""))) };
            block_on(handle.txn(TxnRequest {
                success: vec![put(one), put(two), gone],
                ..TxnRequest::default()
            }))
            .map(drop)
        }
        Step::Delete(key, end) => block_on(handle.delete_range(delete(key, end))).map(drop),
        Step::Grant(id, ttl) => {
            block_on(handle.lease_grant(LeaseGrantRequest { id, ttl })).map(drop)
        }
        Step::Revoke(id) => block_on(handle.lease_revoke(id)).map(drop),
        Step::Renew(id) => block_on(handle.lease_renew(id)).map(drop),
        Step::Compact(below, physical) => {
            let revision = handle.revision() - below;
            rig.wait_for(handle.compact(CompactionRequest { revision, physical })).map(drop)
        }
        Step::Defragment => rig.wait_for(handle.defragment()),
        Step::Alarm(action) => {
            let member_id = handle.members()[0].id.0;
            let request =
                AlarmRequest { action: action as i32, member_id, alarm: AlarmType::Nospace as i32 };
            block_on(handle.alarm(request)).map(drop)
        }
        Step::Expire(id, secs) => {
            rig.clock.advance(Duration::from_secs(secs));
            wait_until(rig, &handle, || !handle.leases().contains(&id))
        }
    }
}

/// Runs the scenario from step `from`, and returns the total number of completed steps.
fn run_steps(rig: &Rig, server: &Server, steps: &[Step], from: usize) -> usize {
    for (at, step) in steps.iter().enumerate().skip(from) {
        loop {
            match run_step(rig, server, step) {
                Ok(()) => break,
                // The step had no effect. Free space is sampled again after a while.
                Err(Error::NoSpace) => rig.clock.advance(Duration::from_secs(1)),
                Err(_) => return at,
            }
        }
    }
    steps.len()
}

/// The run without faults.
struct Reference {
    steps: Vec<Step>,
    /// The state before the first step and after each step.
    observed: Vec<Observed>,
    /// Disk operations from the first start to a clean shutdown.
    changes: u64,
}

fn reference() -> Reference {
    let steps = scenario();
    let rig = Rig::paged(1);
    let server = rig.start().unwrap();
    let mut observed = vec![Observed::of(&server.handle())];
    for (at, step) in steps.iter().enumerate() {
        assert_eq!(run_steps(&rig, &server, &steps[..=at], at), at + 1, "{step:?}");
        observed.push(Observed::of(&server.handle()));
    }
    stop(server);
    let changes = rig.disk.counts().changes;
    assert!(changes > 100, "the scenario is too short: {changes} disk operations");
    Reference { steps, observed, changes }
}

/// An injected fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Injected {
    /// The process dies; the machine stays up.
    Killed,
    /// Unsynced writes are lost, reordered or torn.
    PowerCut,
    /// A power failure, and another at the nth disk operation of the following start.
    Twice(u64),
    /// One write, sync, create, rename or remove fails.
    Io,
    /// An I/O error followed by a power failure, which loses the data of a failed sync.
    IoAndPowerCut,
    /// The disk is full for a few writes.
    Full,
    /// A power failure that loses LMDB's last meta page, so the last transaction is not committed.
    HalfCommitted,
    /// A power failure that leaves the LMDB file missing, empty or zeroed.
    Emptied,
}

/// Statistics for the runs with one kind of fault.
#[derive(Debug, Default)]
struct Tally {
    runs: u64,
    /// Runs in which the fault occurred before the end of the scenario.
    triggered: u64,
    /// Starts on an older checkpoint that succeeded, and those that were rejected.
    old_starts: u64,
    refused: u64,
}

/// Rolls an LMDB file back by one transaction.
fn without_last_commit(mut file: Vec<u8>) -> Option<Vec<u8>> {
    // Each of the two meta pages ends with its transaction id.
    let txn_at = size_of::<usize>() * 14 + 32;
    let page = usize::from(u16::from_ne_bytes(
        file.get(3 * size_of::<usize>() + 16..)?[..2].try_into().ok()?,
    ));
    let number = |file: &[u8], at: usize| {
        usize::from_ne_bytes(file[at..][..size_of::<usize>()].try_into().unwrap())
    };
    let newest = (0..2).map(|n| n * page + txn_at).max_by_key(|at| number(&file, *at))?;
    let before = number(&file, newest).checked_sub(2)?;
    file[newest..][..size_of::<usize>()].copy_from_slice(&before.to_ne_bytes());
    Some(file)
}

/// Starts on an outdated checkpoint. Either the start recovers everything, or it fails because the
/// WAL has released the entries in between. In that case it must succeed once the right file is
/// back.
fn start_on(rig: &Rig, file: Option<Vec<u8>>, tally: &mut Tally) -> Server {
    let db = rig.db();
    let right = fs::read(&db).ok();
    // The copy of the meta pages is written only after a commit.
    let _ = fs::remove_file(db.with_extension("head"));
    match file {
        Some(file) => fs::write(&db, file).unwrap(),
        None => drop(fs::remove_file(&db)),
    }
    match rig.start() {
        Ok(server) => {
            tally.old_starts += 1;
            server
        }
        Err(fault) => {
            tally.refused += 1;
            assert!(fault.needs_new_store(), "{fault}");
            fs::write(&db, right.expect("the WAL is released only after a checkpoint")).unwrap();
            rig.start().unwrap()
        }
    }
}

/// Runs the scenario with one fault at one point.
fn run(reference: &Reference, injected: Injected, point: u64, tally: &mut Tally) {
    let Reference { steps, observed, .. } = reference;
    // Without a page size, a power cut would skip revisions.
    let keeps_power = matches!(injected, Injected::Killed | Injected::Io | Injected::Full);
    let rig = if keeps_power && point.is_multiple_of(2) {
        Rig::small(point * 31 + 7)
    } else {
        Rig::paged(point * 31 + 7)
    };
    match injected {
        Injected::Io | Injected::IoAndPowerCut => rig.disk.fail_change_after(point),
        Injected::Full => rig.disk.fill_up_after(point, 2),
        _ => rig.disk.crash_after(point),
    }
    let mut completed = 0;
    let mut reached = true;
    match rig.start() {
        Ok(server) => {
            completed = run_steps(&rig, &server, steps, 0);
            server.stop();
            reached = server.wait().is_err()
                || injected == Injected::Full && rig.disk.counts().changes > point;
        }
        Err(fault) if injected == Injected::Full => assert!(fault.is_no_space(), "{fault}"),
        Err(_) => {}
    }
    if keeps_power {
        rig.disk.kill();
    } else {
        rig.disk.power_cut();
    }
    if let Injected::Twice(second) = injected {
        rig.disk.crash_after(second);
        if let Ok(server) = rig.start() {
            // The start succeeded, so the crash hits the shutdown.
            server.stop();
            drop(server.wait());
        }
        rig.disk.power_cut();
    }
    let server = match injected {
        Injected::HalfCommitted => match fs::read(rig.db()).ok().and_then(without_last_commit) {
            Some(file) => start_on(&rig, Some(file), tally),
            None => rig.start().unwrap(),
        },
        Injected::Emptied => start_on(
            &rig,
            [None, Some(0), Some(8192)][point as usize % 3].map(|len| vec![0; len]),
            tally,
        ),
        _ => rig.start().unwrap(),
    };
    let now = Observed::of(&server.handle());
    if now != observed[completed] {
        assert_eq!(
            Some(&now),
            observed.get(completed + 1),
            "neither after {completed} steps nor after the next: {:?}",
            steps.get(completed)
        );
        completed += 1;
    }
    assert_eq!(run_steps(&rig, &server, steps, completed), steps.len());
    assert_eq!(Some(&Observed::of(&server.handle())), observed.last());
    stop(server);
    let server = rig.start().unwrap();
    assert_eq!(Some(&Observed::of(&server.handle())), observed.last(), "after a clean stop");
    stop(server);
    tally.runs += 1;
    tally.triggered += u64::from(reached);
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect("a number"))
}

/// Injects faults at every `step`th point, from the first start to the end of the scenario.
fn inject_everywhere(faults_at: impl Fn(u64) -> Vec<Injected>, step: u64) {
    let reference = reference();
    let mut tallies = BTreeMap::<Injected, Tally>::new();
    let step = number("EACH_IO_STEP").unwrap_or(step);
    let last = reference.changes + reference.changes / 20;
    let points: Vec<u64> = match number("EACH_IO") {
        Some(point) => vec![point],
        None => (0..last).step_by(step as usize).collect(),
    };
    for point in points {
        for injected in faults_at(point) {
            println!("EACH_IO={point} {injected:?}");
            let kind =
                if let Injected::Twice(_) = injected { Injected::Twice(0) } else { injected };
            run(&reference, injected, point, tallies.entry(kind).or_default());
        }
    }
    for (injected, tally) in tallies {
        println!("{injected:?} at {last} points: {tally:?}");
        // A sparse sample may include no point at which the file has a commit to lose.
        let is_of_the_file =
            step == 1 && matches!(injected, Injected::HalfCommitted | Injected::Emptied);
        let has_happened =
            tally.triggered > 0 && (!is_of_the_file || tally.old_starts + tally.refused > 0);
        assert!(has_happened || number("EACH_IO").is_some(), "{injected:?} has never happened");
    }
}

const CRASHES: [Injected; 6] = [
    Injected::PowerCut,
    Injected::Killed,
    Injected::Io,
    Injected::IoAndPowerCut,
    Injected::HalfCommitted,
    Injected::Emptied,
];

#[test]
fn sampled_io_faults_lose_nothing() {
    // One kind of fault per point.
    let one = |point: u64| match point / 7 % 7 {
        6 => vec![Injected::Twice(point % 9)],
        kind => vec![CRASHES[kind as usize]],
    };
    inject_everywhere(one, 7);
}

#[test]
#[ignore = "minutes; make soak SUITE=crash-disk"]
fn all_io_faults_lose_nothing() {
    inject_everywhere(|_| CRASHES.to_vec(), 1);
}

#[test]
#[ignore = "many minutes; make soak SUITE=crash-disk"]
fn crash_during_recovery_loses_nothing() {
    inject_everywhere(|_| (0..10).map(Injected::Twice).collect(), 1);
}

#[test]
#[ignore = "minutes, because of disk-full retries; make soak SUITE=crash-disk"]
fn temporarily_full_disk_loses_nothing() {
    inject_everywhere(|_| vec![Injected::Full], 1);
}
