//! Relaxed durability for keys under `r/` and for leases: what a power failure may lose, and that
//! it loses nothing else.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use smol::block_on;
use smol::future::poll_once;

use super::rig::{Rig, delete, get, put, put_request, written_at};
use super::{config, start, stop};
use crate::error::Error;
use crate::host::sim::{SimDisk, SimRandom};
use crate::host::{Host, Random};
use crate::mvcc::watch::{Delivery, NewWatch};
use crate::pb::etcdserverpb::request_op::Request;
use crate::pb::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, RangeRequest, RequestOp, TxnRequest,
};
use crate::server::handle::Handle;
use crate::server::startup::Server;
use crate::wal::NoObserver;

const FLAGS: [&str; 3] = ["--relaxed-prefixes=r/", "--relaxed-leases", "--relaxed-interval=5s"];
/// Revisions skipped after a kill: the most entries that may be unsynced.
const SKIPPED: i64 = 1000;

fn relaxed(seed: u64) -> Rig {
    Rig::new(seed, &FLAGS)
}

/// Uses checkpoints and segments so small that a short run creates many.
fn small(seed: u64) -> Rig {
    let mut rig = relaxed(seed);
    rig.tuning = Rig::small(seed).tuning;
    rig
}

/// Simulates a power failure and restarts the server.
fn power_cycle(rig: &Rig, server: Server) -> Server {
    crash(rig, server, SimDisk::power_cut)
}

/// Crashes the server, and restarts it after `outage`.
fn crash(rig: &Rig, server: Server, outage: fn(&SimDisk)) -> Server {
    rig.disk.crash_after(0);
    // The next disk operation triggers the crash.
    let _ = put(&server.handle(), "last", "");
    assert!(server.wait().is_err());
    outage(&rig.disk);
    rig.start().unwrap()
}

#[test]
fn only_strict_writes_wait_for_a_sync() {
    let rig = relaxed(1);
    let server = rig.start().unwrap();
    let handle = server.handle();
    put(&handle, "strict", "").unwrap();
    rig.disk.hold_syncs();
    let before = rig.disk.counts();
    for n in 0..10 {
        put(&handle, "r/a", &n.to_string()).unwrap();
    }
    block_on(handle.lease_grant(LeaseGrantRequest { id: 7, ttl: 100 })).unwrap();
    block_on(handle.put(put_request("r/leased", "", 7))).unwrap();
    block_on(handle.lease_revoke(7)).unwrap();
    delete(&handle, "r/a").unwrap();
    let after = rig.disk.counts();
    assert_eq!((after.syncs - before.syncs, after.writes - before.writes), (0, 14));
    let strict = std::thread::spawn({
        let handle = handle.clone();
        move || put(&handle, "strict", "again")
    });
    rig.disk.await_held_sync();
    assert!(!strict.is_finished());
    rig.disk.release_syncs();
    strict.join().unwrap().unwrap();
    stop(server);
}

#[test]
fn strict_write_makes_earlier_writes_durable() {
    for seed in 0..20 {
        let rig = relaxed(seed);
        let server = rig.start().unwrap();
        let handle = server.handle();
        for n in 0..5 {
            put(&handle, &format!("r/{n}"), "before").unwrap();
        }
        block_on(handle.lease_grant(LeaseGrantRequest { id: 7, ttl: 1000 })).unwrap();
        block_on(handle.put(put_request("strict", "", 7))).unwrap();
        let revision = put(&handle, "r/0", "after").unwrap();
        drop(handle);
        let server = power_cycle(&rig, server);
        let handle = server.handle();
        assert_eq!(handle.leases(), [7]);
        assert!(get(&handle, "strict").is_some() && get(&handle, "r/4").is_some());
        assert!(handle.revision() >= revision, "seed {seed}");
        stop(server);
    }
}

/// When the revocation is proposed, the key's put is in the log but not yet applied.
#[test]
fn revoke_is_strict_while_a_strict_put_is_pending() {
    for seed in 0..10 {
        let rig = relaxed(seed);
        let server = rig.start().unwrap();
        let handle = server.handle();
        block_on(handle.lease_grant(LeaseGrantRequest { id: 7, ttl: 1000 })).unwrap();
        put(&handle, "strict", "").unwrap();
        rig.disk.hold_syncs();
        let mut put = Box::pin(handle.put(put_request("leased", "", 7)));
        assert!(block_on(poll_once(&mut put)).is_none());
        rig.disk.await_held_sync();
        let mut end = Box::pin(handle.lease_revoke(7));
        assert!(block_on(poll_once(&mut end)).is_none());
        // Once this returns, the event loop has proposed the revocation.
        block_on(handle.defragment()).unwrap();
        rig.disk.release_syncs();
        block_on(put).unwrap();
        block_on(end).unwrap();
        drop(handle);
        let server = power_cycle(&rig, server);
        assert_eq!(get(&server.handle(), "leased"), None, "seed {seed}");
        stop(server);
    }
}

#[test]
fn relaxed_writes_are_synced_at_the_interval() {
    let rig = relaxed(4);
    let server = rig.start().unwrap();
    let handle = server.handle();
    put(&handle, "strict", "").unwrap();
    put(&handle, "r/a", "1").unwrap();
    let before = rig.wal_syncs();
    let mut waited = Duration::ZERO;
    while rig.wal_syncs() == before {
        // The event loop sees each step before the next.
        rig.clock.advance(Duration::from_millis(100));
        waited += Duration::from_millis(100);
        put(&handle, "r/b", "1").unwrap();
        assert!(waited < Duration::from_secs(6));
    }
    assert!(waited > Duration::from_secs(4), "synced after {waited:?} of five seconds");
    drop(handle);
    let server = power_cycle(&rig, server);
    assert_eq!(get(&server.handle(), "r/a").as_deref(), Some("1"));
    stop(server);
}

#[test]
fn skipped_revisions_can_be_read_watched_and_compacted() {
    for seed in 0..2 {
        let rig = relaxed(seed);
        let server = rig.start().unwrap();
        let handle = server.handle();
        let kept = put(&handle, "a", "strict").unwrap();
        let mut seen = BTreeMap::new();
        for n in 0..30 {
            seen.insert(
                put(&handle, &format!("r/{}", n % 3), &n.to_string()).unwrap(),
                n.to_string(),
            );
        }
        let last = *seen.last_key_value().unwrap().0;
        drop(handle);
        let server = crash(&rig, server, SimDisk::kill);
        let handle = server.handle();
        assert!(handle.revision() > last, "seed {seed}");
        let mut stream = handle.open_watch_stream();
        for start_revision in [0, kept, last, last + 1, handle.revision() + 1] {
            stream.create(&NewWatch { key: "a".into(), start_revision, ..NewWatch::default() });
        }
        for (revision, value) in &seen {
            assert_eq!(&written_at(&handle, *revision).unwrap()[0].1, value);
        }
        let next = put(&handle, "a", "after").unwrap();
        assert!(next > last + 1, "seed {seed}");
        let mut events = 0;
        while let Some(delivery) = stream.pop() {
            match delivery {
                Delivery::Events(batch) => {
                    events +=
                        batch.events.iter().filter(|event| event.revision.main == next).count()
                }
                Delivery::Created { .. } => {}
                other => panic!("{other:?}"),
            }
        }
        while let Some(catch_up) = stream.catch_up() {
            stream.finish_catch_up(catch_up.read()).unwrap();
            while let Some(delivery) = stream.pop() {
                if let Delivery::Events(batch) = delivery {
                    events +=
                        batch.events.iter().filter(|event| event.revision.main == next).count();
                }
            }
        }
        assert_eq!(events, 5, "every watch continues, whatever its start revision");
        // Hashing and compaction also work at skipped revisions.
        let hash = handle.hash_kv(next - 1).unwrap().hash;
        assert_eq!(handle.hash_kv(next - 2).unwrap().hash, hash);
        rig.wait_for(handle.compact(CompactionRequest { revision: next - 2, physical: true }))
            .unwrap();
        assert_eq!(written_at(&handle, next - 3).err(), Some(Error::Compacted));
        assert_eq!(get(&handle, "a").as_deref(), Some("after"));
        drop(stream);
        drop(handle);
        stop(server);
        let server = rig.start().unwrap();
        assert_eq!(
            (server.handle().revision(), get(&server.handle(), "a").as_deref()),
            (next, Some("after"))
        );
        stop(server);
    }
}

#[test]
fn clean_shutdown_loses_and_skips_nothing() {
    let dir = tempfile::tempdir().unwrap();
    for round in 0..3 {
        let server = start(dir.path(), &FLAGS);
        assert_eq!(put(&server.handle(), "r/a", "1"), Ok(2 + round));
        stop(server);
    }
    // Nor does disabling relaxed durability.
    let server = start(dir.path(), &[]);
    assert_eq!(put(&server.handle(), "r/a", "1"), Ok(5));
    stop(server);
}

/// A checkpoint that is ahead of the WAL would hold a write that a power cut takes from the log.
#[test]
fn shutdown_writes_a_checkpoint_only_if_the_wal_is_synced() {
    for does_sync_fail in [false, true] {
        let rig = relaxed(5);
        let server = rig.start().unwrap();
        put(&server.handle(), "r/a", "1").unwrap();
        let before = std::fs::read(rig.db()).unwrap();
        if does_sync_fail {
            rig.disk.fail_syncs_after(0);
        }
        server.stop();
        assert!(server.wait().is_ok() || does_sync_fail);
        let is_unchanged = std::fs::read(rig.db()).unwrap() == before;
        assert_eq!(is_unchanged, does_sync_fail);
    }
}

#[test]
fn disabling_after_a_kill_skips_once() {
    let rig = relaxed(3);
    let server = rig.start().unwrap();
    let revision = put(&server.handle(), "r/a", "1").unwrap();
    let flags = |rig: &mut Rig, flags: &[&str]| rig.set_flags(flags);
    let server = crash(&rig, server, SimDisk::kill);
    let after = server.handle().revision();
    // The interrupted write may have reached the page cache.
    let kept = |key| i64::from(get(&server.handle(), key).is_some());
    assert_eq!(after, revision - 1 + kept("r/a") + kept("last") + SKIPPED);
    let mut rig = rig;
    flags(&mut rig, &[]);
    let server = crash(&rig, server, SimDisk::kill);
    assert!(server.handle().revision() >= after + SKIPPED);
    let strict = put(&server.handle(), "r/a", "2").unwrap();
    let server = crash(&rig, server, SimDisk::kill);
    assert!(
        server.handle().revision() - strict <= 1,
        "nothing was relaxed, and nothing is skipped"
    );
    assert_eq!(get(&server.handle(), "r/a").as_deref(), Some("2"));
    stop(server);
}

/// The last write's commit is not recorded yet, and `--force-new-cluster` may be left in the flags
/// permanently.
#[test]
fn force_new_cluster_keeps_acknowledged_writes() {
    let rig = Rig::new(4, &[&FLAGS[..], &["--force-new-cluster"]].concat());
    let mut server = rig.start().unwrap();
    for n in 0..4 {
        let key = format!("strict {n}");
        put(&server.handle(), &key, "v").unwrap();
        server = power_cycle(&rig, server);
        assert_eq!(get(&server.handle(), &key).as_deref(), Some("v"));
    }
    stop(server);
}

#[test]
fn process_crash_loses_nothing() {
    for seed in 0..10 {
        let rig = small(seed);
        let server = rig.start().unwrap();
        let handle = server.handle();
        for n in 0..40 {
            put(&handle, &format!("r/{n}"), &"v".repeat(700)).unwrap();
        }
        drop(handle);
        rig.disk.crash_after(0);
        let _ = put(&server.handle(), "last", "");
        assert!(server.wait().is_err());
        rig.disk.kill();
        let server = rig.start().unwrap();
        for n in 0..40 {
            assert!(get(&server.handle(), &format!("r/{n}")).is_some(), "r/{n}, seed {seed}");
        }
        stop(server);
    }
}

/// The observable state: the current rows, and the leases with their keys.
#[derive(Clone, Debug, Default, PartialEq)]
struct Observed {
    rows: BTreeMap<Bytes, Vec<u8>>,
    leases: BTreeMap<i64, Vec<Bytes>>,
}

impl Observed {
    fn of(handle: &Handle) -> Observed {
        let all = || Bytes::from_static(b"\0");
        let request = RangeRequest { key: all(), range_end: all(), ..RangeRequest::default() };
        let mut rows = BTreeMap::new();
        let mut range = block_on(handle.range(&request)).unwrap().rows;
        range
            .take_while(|row| {
                rows.insert(
                    Bytes::copy_from_slice(crate::mvcc::RowFields::parse(row).unwrap().key),
                    row.to_vec(),
                );
                true
            })
            .unwrap();
        let keys = |id| (id, block_on(handle.lease_times(id, true)).unwrap().keys);
        Observed { rows, leases: handle.leases().into_iter().map(keys).collect() }
    }

    /// Whether the states are equal apart from the keys and lease that `step` touches.
    fn is_like(&self, other: &Observed, step: &Step) -> bool {
        let rows = |seen: &Observed| {
            seen.rows
                .clone()
                .into_iter()
                .filter(|(key, _)| !step.touches(key, self, other))
                .collect::<Vec<_>>()
        };
        let leases = |seen: &Observed| {
            let rest = |keys: &Vec<Bytes>| {
                keys.iter()
                    .filter(|key| !step.touches(key, self, other))
                    .cloned()
                    .collect::<Vec<_>>()
            };
            seen.leases
                .iter()
                .filter(|(id, _)| step.lease() != Some(**id))
                .map(|(id, keys)| (*id, rest(keys)))
                .collect::<Vec<_>>()
        };
        rows(self) == rows(other) && leases(self) == leases(other)
    }
}

#[derive(Clone, Debug)]
enum Step {
    /// Keys, value size and lease.
    Put(Vec<String>, usize, i64),
    Delete(String, String),
    Grant(i64),
    Revoke(i64),
    /// Compacts this many revisions below the newest.
    Compact(i64),
    Pass,
    Defragment,
}

impl Step {
    fn random(random: &SimRandom, seen: &Observed) -> Step {
        let key = || format!("{}{}", ["r/", "s/"][random.below(3) as usize % 2], random.below(6));
        let leases: Vec<i64> = seen.leases.keys().copied().collect();
        let lease = || leases.get(random.below(leases.len() as u64 + 1) as usize).copied();
        match random.below(24) {
            0 => Step::Compact(random.below(30).cast_signed()),
            1 => Step::Pass,
            2 if random.below(4) == 0 => Step::Defragment,
            2..4 => Step::Grant((random.next_u64() >> 1).cast_signed()),
            4..6 => lease().map_or(Step::Pass, Step::Revoke),
            6..8 => Step::Delete(key(), String::new()),
            8 => Step::Delete("r/1".into(), "r/4".into()),
            9 => Step::Delete("r/4".into(), "s/2".into()),
            10..13 => {
                let keys: BTreeSet<String> = [key(), key()].into();
                Step::Put(keys.into_iter().collect(), random.below(300) as usize, 0)
            }
            13..16 => Step::Put(vec![key()], random.below(1500) as usize, lease().unwrap_or(0)),
            _ => Step::Put(vec![key()], random.below(600) as usize, 0),
        }
    }

    /// Whether the response makes this step and all earlier ones durable. `before` is the state
    /// before it.
    fn is_strict(&self, before: &Observed) -> bool {
        let relaxed = |key: &[u8]| key.starts_with(b"r/");
        match self {
            Step::Put(keys, ..) => !keys.iter().all(|key| relaxed(key.as_bytes())),
            Step::Delete(key, end) => !relaxed(key.as_bytes()) || end.starts_with("s/"),
            Step::Revoke(id) => {
                before.leases.get(id).is_some_and(|keys| !keys.iter().all(|key| relaxed(key)))
            }
            Step::Compact(_) => true,
            Step::Grant(_) | Step::Pass | Step::Defragment => false,
        }
    }

    fn lease(&self) -> Option<i64> {
        match self {
            Step::Grant(id) | Step::Revoke(id) => Some(*id),
            _ => None,
        }
    }

    fn touches(&self, key: &[u8], one: &Observed, other: &Observed) -> bool {
        match self {
            Step::Put(keys, ..) => keys.iter().any(|touched| touched.as_bytes() == key),
            Step::Delete(from, end) if end.is_empty() => from.as_bytes() == key,
            Step::Delete(from, end) => from.as_bytes() <= key && key < end.as_bytes(),
            Step::Revoke(id) => [one, other]
                .iter()
                .any(|seen| seen.leases.get(id).is_some_and(|keys| keys.iter().any(|k| k == key))),
            Step::Grant(_) | Step::Compact(_) | Step::Pass | Step::Defragment => false,
        }
    }

    /// Runs the step and returns the revision that it created, if any.
    fn take(&self, rig: &Rig, handle: &Handle, stamp: u64) -> Result<Option<i64>, Error> {
        let before = handle.revision();
        match self {
            Step::Put(keys, len, lease) => {
                let value = format!("{stamp}-{}", "v".repeat(*len));
                let put = |key: &String| RequestOp {
                    request: Some(Request::RequestPut(put_request(key, &value, *lease))),
                };
                match &keys[..] {
                    [key] => block_on(handle.put(put_request(key, &value, *lease))).map(drop),
                    keys => block_on(handle.txn(TxnRequest {
                        success: keys.iter().map(put).collect(),
                        ..TxnRequest::default()
                    }))
                    .map(drop),
                }
            }
            Step::Delete(key, end) => {
                let request = DeleteRangeRequest {
                    key: key.clone().into(),
                    range_end: end.clone().into(),
                    prev_kv: false,
                };
                block_on(handle.delete_range(request)).map(drop)
            }
            Step::Grant(id) => {
                block_on(handle.lease_grant(LeaseGrantRequest { id: *id, ttl: 1_000_000 }))
                    .map(drop)
            }
            Step::Revoke(id) => block_on(handle.lease_revoke(*id)).map(drop),
            Step::Compact(below) => {
                match block_on(
                    handle.compact(CompactionRequest { revision: before - below, physical: false }),
                ) {
                    Err(Error::Compacted) => Ok(()),
                    done => done.map(drop),
                }
            }
            Step::Pass => {
                rig.clock.advance(Duration::from_secs(3));
                Ok(())
            }
            Step::Defragment => rig.wait_for(handle.defragment()),
        }?;
        let after = handle.revision();
        assert!(after <= before + 1);
        Ok((after > before).then_some(after))
    }
}

/// A sequential client's model of the store.
#[derive(Default)]
struct Model {
    /// The state after the last strict step and after each acknowledged step since.
    states: Vec<Observed>,
    /// The puts of each revision that was acknowledged and is not lost.
    written: BTreeMap<i64, Vec<(String, String)>>,
    lost: BTreeSet<i64>,
    newest: i64,
    stamp: u64,
    tally: Tally,
}

#[derive(Debug, Default)]
struct Tally {
    cuts: u64,
    lossy_cuts: u64,
    steps: u64,
    steps_lost: u64,
    in_flight_applied: u64,
}

impl Model {
    /// Runs up to `count` random steps. Returns the step that failed, if any.
    fn run_steps(
        &mut self,
        rig: &Rig,
        server: &Server,
        random: &SimRandom,
        count: u64,
    ) -> Option<Step> {
        let handle = server.handle();
        for _ in 0..count {
            let before = self.states.last().expect("there is always one").clone();
            let step = Step::random(random, &before);
            self.stamp += 1;
            self.tally.steps += 1;
            let Ok(revision) = step.take(rig, &handle, self.stamp) else { return Some(step) };
            if let Some(revision) = revision {
                assert!(
                    revision > self.newest && !self.lost.contains(&revision),
                    "revision {revision} was reused"
                );
                self.newest = revision;
                self.written.insert(revision, written_at(&handle, revision).unwrap());
            }
            if step.is_strict(&before) {
                self.states.clear();
            }
            self.states.push(Observed::of(&handle));
        }
        None
    }

    /// Checks the store after a restart. If `all` is set, no acknowledged step may be missing.
    fn check(&mut self, handle: &Handle, all: bool, in_flight: Option<&Step>) {
        let now = Observed::of(handle);
        assert!(
            handle.revision() >= self.newest,
            "a client saw revision {}, but the store is at {}",
            self.newest,
            handle.revision()
        );
        let newest = self.states.last().expect("there is always one");
        let point = self.states.iter().rposition(|state| *state == now);
        let in_flight_applied = in_flight.is_some_and(|step| now.is_like(newest, step));
        match point {
            Some(point) if point + 1 == self.states.len() => {}
            _ if in_flight_applied => self.tally.in_flight_applied += 1,
            Some(point) => {
                assert!(
                    !all,
                    "{} steps were lost without a power failure",
                    self.states.len() - 1 - point
                );
                self.tally.lossy_cuts += 1;
                self.tally.steps_lost += (self.states.len() - 1 - point) as u64;
            }
            None => panic!(
                "the store never had this state: {now:?}\nnewest: {newest:?}\nin flight: {in_flight:?}"
            ),
        }
        self.tally.cuts += u64::from(!all);
        let oldest = handle.store_stats().compacted;
        self.written.retain(|revision, _| *revision > oldest);
        let taken: Vec<i64> = self
            .written
            .iter()
            .filter(|(revision, rows)| written_at(handle, **revision).as_ref() != Ok(*rows))
            .map(|(revision, _)| *revision)
            .collect();
        for revision in &taken {
            assert_eq!(
                written_at(handle, *revision),
                Err(Error::Compacted),
                "revision {revision} had {:?}",
                self.written[revision]
            );
            self.written.remove(revision);
        }
        let kept = self
            .written
            .iter()
            .rev()
            .find(|(_, rows)| !rows.is_empty())
            .map(|(revision, _)| *revision);
        assert!(
            taken.iter().all(|revision| Some(*revision) > kept),
            "{taken:?} are lost, and {kept:?} is not"
        );
        assert!(!all || taken.is_empty(), "{taken:?} were lost without a power failure");
        self.lost.extend(taken);
        for revision in self.lost.range(oldest.max(1)..) {
            assert_eq!(
                written_at(handle, *revision),
                Err(Error::Compacted),
                "revision {revision} was lost, and is back"
            );
        }
        self.newest = self.newest.max(handle.revision());
        self.states = vec![now];
    }
}

/// Runs several restarts. The first crash occurs at this disk operation.
fn run(seed: u64, point: u64, killed: bool, tally: &mut Tally) -> bool {
    let random = SimRandom::new(seed ^ point << 20);
    let mut rig = small(seed ^ point);
    if point.is_multiple_of(5) {
        rig = Rig::paged(seed ^ point);
        rig.set_flags(&[&FLAGS[..], &["--wal-page-size=4096"]].concat());
    }
    let mut model = Model {
        states: vec![Observed::default()],
        tally: std::mem::take(tally),
        ..Model::default()
    };
    let mut in_flight = None;
    let mut reached = false;
    let mut all = false;
    rig.disk.crash_after(point);
    for restart in 0..4 {
        let server = loop {
            match rig.start() {
                Ok(server) => break server,
                Err(fault) => {
                    assert!(rig.disk.has_crashed(), "{fault}");
                    reached = true;
                    rig.disk.power_cut();
                    all = false;
                }
            }
        };
        model.check(&server.handle(), all, in_flight.as_ref());
        in_flight = model.run_steps(&rig, &server, &random, if restart == 0 { 120 } else { 40 });
        if in_flight.is_none() && random.below(3) == 0 && rig.disk.cancel_crash() {
            stop(server);
            // Everything is synced now.
            rig.disk.power_cut();
            all = true;
            model.states.drain(..model.states.len() - 1);
            continue;
        }
        rig.disk.crash_after(0);
        server.stop();
        reached |= server.wait().is_err();
        if killed {
            rig.disk.kill();
        } else {
            rig.disk.power_cut();
        }
        all = killed;
        rig.disk.crash_after(random.below(400));
    }
    *tally = model.tally;
    reached
}

fn crash_at(points: impl Iterator<Item = u64>) -> Tally {
    let mut tally = Tally::default();
    for point in points {
        println!("RELAXED_PLACE={point}");
        run(17, point, point % 4 == 3, &mut tally);
    }
    println!("{tally:?}");
    tally
}

#[test]
fn sampled_power_cuts_lose_only_a_relaxed_suffix() {
    let tally = match std::env::var("RELAXED_PLACE") {
        Ok(point) => crash_at([point.parse().unwrap()].into_iter()),
        Err(_) => crash_at((0..400).step_by(9)),
    };
    assert!(tally.lossy_cuts > tally.cuts / 20 && tally.steps_lost > 0, "{tally:?}");
}

#[test]
#[ignore = "minutes; make soak SUITE=crash-disk"]
fn all_power_cuts_lose_only_a_relaxed_suffix() {
    crash_at(0..1500);
}

/// On a single member, relaxed durability does not change the data that clients see.
#[test]
fn relaxed_flags_are_reported_and_can_be_removed() {
    let dir = tempfile::tempdir().unwrap();
    let with = config(dir.path(), &FLAGS);
    assert!(
        with.notices
            .iter()
            .any(|notice| notice.message.contains("acknowledged before they are synced"))
    );
    let server = Server::start(&with, Host::real(), std::sync::Arc::new(NoObserver)).unwrap();
    put(&server.handle(), "r/a", "1").unwrap();
    stop(server);
    let server = start(dir.path(), &[]);
    assert_eq!(get(&server.handle(), "r/a").as_deref(), Some("1"));
    stop(server);
}
