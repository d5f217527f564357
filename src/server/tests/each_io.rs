//! One fixed story, and a machine, a disk or a file that fails at each of its IOs in turn. What comes up afterwards is the store as
//! it was after the last answer, or after the request that was under way: whole, with all history, leases and alarms. Then the
//! story is told to its end, and ends as it does without a fault.
//!
//! What is right is not computed but seen: a run without faults is looked at after each step. `EACH_IO=k` runs one place,
//! `EACH_IO_STEP=n` every nth. Checkpoints go beside the story in their own thread, so a place means nearly the same IO each time.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use smol::block_on;

use super::super::{Handle, Server};
use super::rig::{Rig, put_request};
use super::stop;
use crate::error::Error;
use crate::pb::etcdserverpb::alarm_request::AlarmAction;
use crate::pb::etcdserverpb::request_op::Request;
use crate::pb::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmType, CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, RangeRequest, RequestOp,
    TxnRequest,
};

/// A step of the story. One is under way at a time.
#[derive(Clone, Debug)]
enum Step {
    /// A key, bytes of its value, a lease.
    Put(&'static str, usize, i64),
    /// Two puts and a deletion.
    Txn(&'static str, &'static str, &'static str),
    Delete(&'static str, &'static str),
    Grant(i64, i64),
    Revoke(i64),
    Renew(i64),
    /// Up to this far below the newest revision.
    Compact(i64, bool),
    Defragment,
    Alarm(AlarmAction),
    /// So many seconds pass, and more until this lease has run out. No other may: a step is done whole or not at all. Leases that have long to
    /// live are written to the log meanwhile.
    Expire(i64, u64),
}

/// Some 60 KiB of log: eight segments, a dozen checkpoints.
fn story() -> Vec<Step> {
    use Step::*;
    let mut steps =
        vec![Put("a", 10, 0), Grant(7, 60), Put("leased", 300, 7), Grant(8, 4000), Put("long", 20, 8), Expire(7, 301)];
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
            0 => steps.extend([Grant(9, 90), Put("short", 40, 9), Compact(4, false), Expire(9, 91)]),
            1 => steps.extend([
                Compact(0, true),
                Put("d", 3000, 0),
                Alarm(AlarmAction::Activate),
                Delete("d", ""),
                Alarm(AlarmAction::Deactivate),
            ]),
            2 => steps.extend([Defragment, Put("d", 10, 0)]),
            3 => steps.extend([Delete("a", "z"), Compact(1, false), Grant(10, 5000), Put("long", 700, 10)]),
            4 => steps.extend([Put("wide", 9000, 0), Revoke(10), Compact(0, true), Defragment]),
            _ => steps.extend([Compact(2, false), Put("last", 5, 0)]),
        }
    }
    steps
}

/// Everything that a client could ask for, but times.
#[derive(Clone, Debug, PartialEq)]
struct Seen {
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

impl Seen {
    fn of(handle: &Handle) -> Seen {
        let stats = handle.store_stats();
        let all = || bytes::Bytes::from_static(b"\0");
        let at = |revision| {
            let request = RangeRequest { key: all(), range_end: all(), revision, ..RangeRequest::default() };
            let mut rows = Vec::new();
            let mut answer = block_on(handle.range(&request)).unwrap().rows;
            answer
                .take_while(|row| {
                    rows.push(row.to_vec());
                    true
                })
                .unwrap();
            (revision, rows)
        };
        let lease = |id| {
            let times = block_on(handle.lease_times(id, true)).unwrap();
            assert!((0..=times.granted_secs).contains(&times.remaining_secs), "{} seconds of lease {id}", times.remaining_secs);
            (id, (times.granted_secs, times.keys))
        };
        let below = RangeRequest { key: all(), revision: stats.compacted - 1, ..RangeRequest::default() };
        assert!(below.revision < 1 || block_on(handle.range(&below)).err() == Some(Error::Compacted));
        Seen {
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

/// Time goes on, tick by tick and each of them seen, until `done`.
fn wait_until(rig: &Rig, handle: &Handle, done: impl Fn() -> bool) -> Result<(), Error> {
    while !done() {
        rig.clock.advance(Duration::from_millis(20));
        block_on(handle.alarm(AlarmRequest::default()))?;
    }
    Ok(())
}

fn take(rig: &Rig, server: &Server, step: &Step) -> Result<(), Error> {
    let handle = server.handle();
    let value = |len: usize| "v".repeat(len);
    let delete = |key: &str, end: &str| DeleteRangeRequest {
        key: key.to_owned().into(),
        range_end: end.to_owned().into(),
        ..DeleteRangeRequest::default()
    };
    match *step {
        Step::Put(key, len, lease) => block_on(handle.put(put_request(key, &value(len), lease))).map(drop),
        Step::Txn(one, two, gone) => {
            let put = |key| RequestOp { request: Some(Request::RequestPut(put_request(key, &value(400), 0))) };
            let gone = RequestOp { request: Some(Request::RequestDeleteRange(delete(gone, ""))) };
            block_on(handle.txn(TxnRequest { success: vec![put(one), put(two), gone], ..TxnRequest::default() })).map(drop)
        }
        Step::Delete(key, end) => block_on(handle.delete_range(delete(key, end))).map(drop),
        Step::Grant(id, ttl) => block_on(handle.lease_grant(LeaseGrantRequest { id, ttl })).map(drop),
        Step::Revoke(id) => block_on(handle.lease_revoke(id)).map(drop),
        Step::Renew(id) => block_on(handle.lease_renew(id)).map(drop),
        Step::Compact(below, physical) => {
            let revision = handle.revision() - below;
            rig.wait_for(handle.compact(CompactionRequest { revision, physical })).map(drop)
        }
        Step::Defragment => rig.wait_for(handle.defragment()),
        Step::Alarm(action) => {
            let member_id = handle.members()[0].id.0;
            let request = AlarmRequest { action: action as i32, member_id, alarm: AlarmType::Nospace as i32 };
            block_on(handle.alarm(request)).map(drop)
        }
        Step::Expire(id, secs) => {
            rig.clock.advance(Duration::from_secs(secs));
            wait_until(rig, &handle, || !handle.leases().contains(&id))
        }
    }
}

/// Tells the story from a step on, and returns how many steps have been answered in all.
fn tell(rig: &Rig, server: &Server, steps: &[Step], from: usize) -> usize {
    for (at, step) in steps.iter().enumerate().skip(from) {
        loop {
            match take(rig, server, step) {
                Ok(()) => break,
                // Refused, and nothing done. The disk is asked again from time to time.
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
    /// Before the first step, and after each.
    seen: Vec<Seen>,
    /// Changes of the disk from the first start to a clean stop.
    changes: u64,
}

fn reference() -> Reference {
    let steps = story();
    let rig = Rig::small(1);
    let server = rig.start().unwrap();
    let mut seen = vec![Seen::of(&server.handle())];
    for (at, step) in steps.iter().enumerate() {
        assert_eq!(tell(&rig, &server, &steps[..=at], at), at + 1, "{step:?}");
        seen.push(Seen::of(&server.handle()));
    }
    stop(server);
    let changes = rig.disk.counts().changes;
    assert!(changes > 100, "{changes} changes: too short to mean anything");
    Reference { steps, seen, changes }
}

/// What goes wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Wrong {
    /// The process dies; the machine stays up.
    Killed,
    /// What was not synced is lost, reordered or torn.
    PowerCut,
    /// As before, and again with the nth change of the start after it.
    Twice(u64),
    /// One write, sync, creation, renaming or removal fails.
    Io,
    /// The same, and then the power goes: what a failed sync was to cover is not there.
    IoAndPowerCut,
    /// No room for some writes.
    Full,
    /// A power cut that leaves LMDB's file without its last meta page: the commit's pages are there, the commit is not.
    HalfCommitted,
    /// A power cut, and LMDB's file is gone, has no length, or holds zeros.
    Emptied,
}

/// What came of the runs with one thing going wrong.
#[derive(Debug, Default)]
struct Tally {
    runs: u64,
    /// Those in which it happened before the story's end.
    struck: u64,
    /// Starts on an older checkpoint, and those that were refused for one.
    old_starts: u64,
    refused: u64,
}

/// What the file is without its last commit.
fn without_last_commit(mut file: Vec<u8>) -> Option<Vec<u8>> {
    // The transaction's number stands in each of two pages, at the end of LMDB's meta data.
    let txn_at = size_of::<usize>() * 14 + 32;
    let page = usize::from(u16::from_ne_bytes(file.get(3 * size_of::<usize>() + 16..)?[..2].try_into().ok()?));
    let number = |file: &[u8], at: usize| usize::from_ne_bytes(file[at..][..size_of::<usize>()].try_into().unwrap());
    let newest = (0..2).map(|n| n * page + txn_at).max_by_key(|at| number(&file, *at))?;
    let before = number(&file, newest).checked_sub(2)?;
    file[newest..][..size_of::<usize>()].copy_from_slice(&before.to_ne_bytes());
    Some(file)
}

/// Starts on a checkpoint that is older than the WAL: with the same answers, or, where the WAL has let go of what lies between, not
/// at all; and what was there comes up all the same when the right file is put back.
fn start_on(rig: &Rig, file: Option<Vec<u8>>, tally: &mut Tally) -> Server {
    let db = rig.db();
    let right = fs::read(&db).ok();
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
            let fault = fault.to_string();
            // The file of a segment that was let go of may be another segment's already, in all sectors or in some.
            let gone = [".wal is missing, and the checkpoint stands at index", "under another name", "a frame is invalid here"];
            assert!(gone.iter().any(|what| fault.contains(what)), "{fault}");
            assert!(fault.contains("Restore its data directory"), "{fault}");
            fs::write(&db, right.expect("without one there is nothing to miss")).unwrap();
            rig.start().unwrap()
        }
    }
}

/// Runs with one thing going wrong at one place.
fn run(reference: &Reference, wrong: Wrong, place: u64, tally: &mut Tally) {
    let Reference { steps, seen, .. } = reference;
    let rig = Rig::small(place * 31 + 7);
    match wrong {
        Wrong::Io | Wrong::IoAndPowerCut => rig.disk.fail_change_after(place),
        Wrong::Full => rig.disk.fill_up_after(place, 2),
        _ => rig.disk.crash_after(place),
    }
    let (mut told, mut reached) = (0, true);
    match rig.start() {
        Ok(server) => {
            told = tell(&rig, &server, steps, 0);
            server.stop();
            reached = server.wait().is_err() || wrong == Wrong::Full && rig.disk.counts().changes > place;
        }
        Err(fault) if wrong == Wrong::Full => {
            let fault = fault.to_string();
            let said = ["is full", "no space left", "no storage space"];
            assert!(said.iter().any(|what| fault.contains(what)), "{fault}");
        }
        Err(_) => {}
    }
    match wrong {
        Wrong::Killed | Wrong::Io | Wrong::Full => rig.disk.kill(),
        _ => rig.disk.power_cut(),
    }
    if let Wrong::Twice(second) = wrong {
        rig.disk.crash_after(second);
        if let Ok(server) = rig.start() {
            // Up, and down a little later.
            server.stop();
            drop(server.wait());
        }
        rig.disk.power_cut();
    }
    let server = match wrong {
        Wrong::HalfCommitted => match fs::read(rig.db()).ok().and_then(without_last_commit) {
            Some(file) => start_on(&rig, Some(file), tally),
            None => rig.start().unwrap(),
        },
        Wrong::Emptied => start_on(&rig, [None, Some(0), Some(8192)][place as usize % 3].map(|len| vec![0; len]), tally),
        _ => rig.start().unwrap(),
    };
    let now = Seen::of(&server.handle());
    if now != seen[told] {
        assert_eq!(Some(&now), seen.get(told + 1), "neither after {told} steps nor after the next: {:?}", steps.get(told));
        told += 1;
    }
    assert_eq!(tell(&rig, &server, steps, told), steps.len());
    assert_eq!(Some(&Seen::of(&server.handle())), seen.last());
    stop(server);
    let server = rig.start().unwrap();
    assert_eq!(Some(&Seen::of(&server.handle())), seen.last(), "after a clean stop");
    stop(server);
    tally.runs += 1;
    tally.struck += u64::from(reached);
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect("a number"))
}

/// Every `step`th place from the first start on, until the story ends before it.
fn everywhere(wrongs: impl Fn(u64) -> Vec<Wrong>, step: u64) {
    let reference = reference();
    let mut tallies = BTreeMap::<Wrong, Tally>::new();
    let step = number("EACH_IO_STEP").unwrap_or(step);
    let last = reference.changes + reference.changes / 20;
    let places: Vec<u64> = match number("EACH_IO") {
        Some(place) => vec![place],
        None => (0..last).step_by(step as usize).collect(),
    };
    for place in places {
        for wrong in wrongs(place) {
            println!("EACH_IO={place} {wrong:?}");
            let kind = if let Wrong::Twice(_) = wrong { Wrong::Twice(0) } else { wrong };
            run(&reference, wrong, place, tallies.entry(kind).or_default());
        }
    }
    for (wrong, tally) in tallies {
        println!("{wrong:?} among {last} places: {tally:?}");
        // Among few places there may be none at which the file has a commit to lose.
        let is_of_the_file = step == 1 && matches!(wrong, Wrong::HalfCommitted | Wrong::Emptied);
        let has_happened = tally.struck > 0 && (!is_of_the_file || tally.old_starts + tally.refused > 0);
        assert!(has_happened || number("EACH_IO").is_some(), "{wrong:?} has never happened");
    }
}

const CRASHES: [Wrong; 6] =
    [Wrong::PowerCut, Wrong::Killed, Wrong::Io, Wrong::IoAndPowerCut, Wrong::HalfCommitted, Wrong::Emptied];

#[test]
fn whatever_io_fails_nothing_acknowledged_is_lost_and_nothing_is_half() {
    // Each place with one of the things that go wrong.
    let one = |place: u64| match place / 7 % 7 {
        6 => vec![Wrong::Twice(place % 9)],
        kind => vec![CRASHES[kind as usize]],
    };
    everywhere(one, 7);
}

#[test]
#[ignore = "minutes; make crash-disk"]
fn whatever_io_fails_in_whatever_way_nothing_acknowledged_is_lost_and_nothing_is_half() {
    everywhere(|_| CRASHES.to_vec(), 1);
}

#[test]
#[ignore = "many minutes; make crash-disk"]
fn a_second_crash_at_any_io_of_the_start_after_the_first_loses_nothing_either() {
    everywhere(|_| (0..10).map(Wrong::Twice).collect(), 1);
}

#[test]
#[ignore = "minutes, in which a full disk is tried again; make crash-disk"]
fn a_disk_that_is_full_for_a_while_at_any_io_changes_nothing() {
    everywhere(|_| vec![Wrong::Full], 1);
}
