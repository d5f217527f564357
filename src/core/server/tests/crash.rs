//! Crashes a server under a random workload. After each restart, every acknowledged or observed
//! write must be present, every other write must be applied once or not at all, and the history
//! must be unchanged. `page_loss.rs` covers the default format, in which a power cut skips
//! revisions.
//!
//! The seed determines the workload, the crash point and what the disk loses. Thread scheduling
//! decides which requests share a sync, so a replay is approximate. `CRASH_SEED` runs one seed, and
//! `CRASH_RUNS` sets the number of seeds.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::{BoxFuture, join_all};
use smol::block_on;

use super::rig::{Rig, get, put, put_request, rows, written_at};
use crate::error::{Error, Fault};
use crate::host::sim::SimRandom;
use crate::pb::etcdserverpb::request_op::Request;
use crate::pb::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, RangeRequest, RequestOp, TxnRequest,
};
use crate::server::handle::Handle;
use crate::server::startup::Server;

/// The keys and values put at one revision, in key order. Empty for a deletion.
type Rows = Vec<(String, String)>;

/// The client's model of the store.
#[derive(Default)]
struct Model {
    /// The contents of each revision that was acknowledged or found after a restart.
    history: BTreeMap<i64, Rows>,
    /// Keys that were deleted, by revision.
    deleted: BTreeMap<i64, String>,
    /// Writes whose outcome is unknown.
    unknown: Vec<Rows>,
    /// The newest revision seen in a response.
    revision: i64,
    /// The newest compaction that was acknowledged, and the newest that was requested.
    compacted: i64,
    compaction_requested: i64,
    leases: BTreeSet<i64>,
    /// Leases that may or may not exist.
    unsure: BTreeSet<i64>,
    next: u64,
}

/// A finished request and its result.
enum Done {
    Wrote(Rows, Result<i64, Error>),
    Deleted(String, Result<i64, Error>),
    Granted(i64, Result<i64, Error>),
    Revoked(i64, Result<i64, Error>),
    Compacted(i64, Result<i64, Error>),
    Read(i64),
    Nothing,
}

fn op(put: (String, String)) -> RequestOp {
    RequestOp { request: Some(Request::RequestPut(put_request(&put.0, &put.1, 0))) }
}

impl Model {
    /// A value that no other write has.
    fn value(&mut self, random: &SimRandom) -> String {
        self.next += 1;
        format!("{}-{}", self.next, "x".repeat(random.below(1500) as usize))
    }

    fn lease(&self, random: &SimRandom) -> Option<i64> {
        let leases: Vec<i64> = self.leases.iter().copied().collect();
        (!leases.is_empty()).then(|| leases[random.below(leases.len() as u64) as usize])
    }

    fn request<'h>(&mut self, handle: &'h Handle, random: &SimRandom) -> BoxFuture<'h, Done> {
        let key = format!("key{}", random.below(10));
        match random.below(20) {
            0..8 => {
                let value = self.value(random);
                let request = put_request(&key, &value, 0);
                Box::pin(async move {
                    let result = handle.put(request).await.map(|r| r.header.unwrap().revision);
                    Done::Wrote(vec![(key, value)], result)
                })
            }
            8..11 => {
                let value = self.value(random);
                let pair: Rows = ["pair-a", "pair-b"]
                    .iter()
                    .map(|key| ((*key).to_owned(), value.clone()))
                    .collect();
                let request = TxnRequest {
                    success: pair.iter().cloned().map(op).collect(),
                    ..TxnRequest::default()
                };
                Box::pin(async move {
                    let result = handle.txn(request).await.map(|r| r.header.unwrap().revision);
                    Done::Wrote(pair, result)
                })
            }
            11..13 => {
                let request =
                    DeleteRangeRequest { key: key.clone().into(), ..DeleteRangeRequest::default() };
                Box::pin(async move {
                    match handle.delete_range(request).await {
                        Ok(response) if response.deleted == 0 => Done::Nothing,
                        result => Done::Deleted(key, result.map(|r| r.header.unwrap().revision)),
                    }
                })
            }
            13 => {
                self.next += 1;
                let id = self.next.cast_signed();
                Box::pin(async move {
                    Done::Granted(
                        id,
                        handle
                            .lease_grant(LeaseGrantRequest { id, ttl: 1000 })
                            .await
                            .map(|(_, revision)| revision),
                    )
                })
            }
            14 => match self.lease(random) {
                None => Box::pin(async { Done::Nothing }),
                Some(id) => {
                    Box::pin(async move { Done::Revoked(id, handle.lease_revoke(id).await) })
                }
            },
            15 => match self.lease(random) {
                None => Box::pin(async { Done::Nothing }),
                Some(id) => {
                    let key = format!("leased-by-{id}");
                    let value = self.value(random);
                    let request = put_request(&key, &value, id);
                    Box::pin(async move {
                        let result = handle.put(request).await.map(|r| r.header.unwrap().revision);
                        Done::Wrote(vec![(key, value)], result)
                    })
                }
            },
            16 => {
                let revision = handle.revision() - random.below(20).cast_signed();
                let physical = random.below(4) == 0;
                self.compaction_requested = self.compaction_requested.max(revision);
                Box::pin(async move {
                    Done::Compacted(
                        revision,
                        handle.compact(CompactionRequest { revision, physical }).await,
                    )
                })
            }
            17 if random.below(3) == 0 => Box::pin(async {
                // The result does not affect the model.
                let _ = handle.defragment().await;
                Done::Nothing
            }),
            _ => {
                let request = RangeRequest { key: key.into(), ..RangeRequest::default() };
                Box::pin(async move {
                    handle
                        .range(&request)
                        .await
                        .map_or(Done::Nothing, |result| Done::Read(result.revision))
                })
            }
        }
    }

    fn take(&mut self, done: Done) {
        match done {
            Done::Wrote(rows, Ok(revision)) => {
                self.revision = self.revision.max(revision);
                let before = self.history.insert(revision, rows);
                assert_eq!(before, None, "revision {revision} was given twice");
            }
            Done::Deleted(key, Ok(revision)) => {
                self.deleted.insert(revision, key);
                self.take(Done::Wrote(Rows::new(), Ok(revision)));
            }
            Done::Deleted(_, Err(error)) => self.take(Done::Wrote(Rows::new(), Err(error))),
            // Rejected by the state machine, so nothing changed.
            Done::Wrote(_, Err(Error::LeaseNotFound))
            | Done::Compacted(_, Err(Error::Compacted)) => {}
            Done::Wrote(rows, Err(_)) => self.unknown.push(rows),
            Done::Granted(id, Ok(_)) => {
                self.leases.insert(id);
            }
            Done::Granted(id, Err(_)) => {
                self.unsure.insert(id);
            }
            Done::Revoked(id, Ok(revision)) => {
                self.leases.remove(&id);
                self.unsure.remove(&id);
                // If the lease had keys, deleting them created a revision without puts.
                self.revision = self.revision.max(revision);
            }
            Done::Revoked(_, Err(Error::LeaseNotFound)) => {}
            Done::Revoked(id, Err(_)) => {
                self.leases.remove(&id);
                self.unsure.insert(id);
            }
            Done::Compacted(revision, Ok(_)) => self.compacted = self.compacted.max(revision),
            Done::Compacted(..) | Done::Nothing => {}
            Done::Read(revision) => self.revision = self.revision.max(revision),
        }
    }

    /// Checks the store against the model after a restart.
    fn check(&mut self, handle: &Handle) {
        let current = handle.revision();
        assert!(
            current >= self.revision,
            "a client saw revision {}, but the store is at {current}",
            self.revision
        );
        let all =
            RangeRequest { key: "k".into(), range_end: "z".into(), ..RangeRequest::default() };
        let oldest = (1..=current)
            .find(|revision| {
                rows(handle, &RangeRequest { revision: *revision, ..all.clone() }).is_ok()
            })
            .expect("the newest revision can be read");
        assert!(
            oldest >= self.compacted,
            "revision {oldest} can be read, and {} was compacted",
            self.compacted
        );
        assert!(
            oldest <= self.compaction_requested.max(1),
            "compacted at {oldest}, which was never requested"
        );
        let mut values = BTreeSet::new();
        for revision in oldest + 1..=current {
            let found = written_at(handle, revision).unwrap();
            if let Some((_, value)) = found.first() {
                assert!(
                    values.insert(value.clone()),
                    "{value} was written twice, again at {revision}"
                );
            }
            match self.history.get(&revision) {
                Some(expected) => assert_eq!(&found, expected, "at revision {revision}"),
                None if found.is_empty() => {}
                None => {
                    let whole = self.unknown.iter().position(|rows| *rows == found);
                    let at = whole.unwrap_or_else(|| {
                        panic!("revision {revision} holds {found:?}, which was never written")
                    });
                    self.unknown.swap_remove(at);
                }
            }
            self.history.insert(revision, found);
        }
        for (revision, key) in self.deleted.range(oldest..) {
            let one = RangeRequest {
                key: key.clone().into(),
                revision: *revision,
                ..RangeRequest::default()
            };
            assert_eq!(
                rows(handle, &one),
                Ok(Rows::new()),
                "{key} was deleted at revision {revision}"
            );
        }
        // A write that is missing now will never appear. A compaction may hide one that was
        // applied.
        self.unknown.clear();
        self.revision = current;
        self.compacted = oldest.max(self.compacted);
        assert_eq!(get(handle, "pair-a"), get(handle, "pair-b"));
        let leases: BTreeSet<i64> = handle.leases().into_iter().collect();
        assert!(
            leases.is_superset(&self.leases),
            "leases {:?} were granted, and {leases:?} are there",
            self.leases
        );
        for id in leases.difference(&self.leases) {
            assert!(self.unsure.contains(id), "lease {id} was never requested, or was revoked");
        }
        let everything = rows(handle, &all).unwrap();
        for (key, _) in everything.iter().filter(|(key, _)| key.starts_with("leased-by-")) {
            let id: i64 = key["leased-by-".len()..].parse().unwrap();
            assert!(leases.contains(&id), "{key} has outlived its lease");
        }
        self.leases = leases;
        self.unsure.clear();
    }
}

/// Starts the server, after up to two crashes during startup.
fn start(rig: &Rig, random: &SimRandom) -> Server {
    for _ in 0..random.below(3) {
        rig.disk.crash_after(random.below(12));
        let first: Result<Server, Fault> = rig.start();
        if let Ok(server) = first {
            if rig.disk.cancel_crash() {
                return server;
            }
            // If the crash hit the creation of a spare segment, only the next write notices it.
            assert!(put(&server.handle(), "too late", "v").is_err());
            assert!(server.wait().is_err());
        }
        crash(rig, random);
    }
    rig.start().unwrap()
}

fn crash(rig: &Rig, random: &SimRandom) {
    if random.below(3) == 0 {
        rig.disk.kill();
    } else {
        rig.disk.power_cut();
    }
}

fn run(seed: u64, restarts: u64) {
    let random = SimRandom::new(seed);
    let rig = Rig::paged(seed);
    let mut model = Model { revision: 1, next: 1000, ..Model::default() };
    for _ in 0..restarts {
        let server = start(&rig, &random);
        let handle = server.handle();
        model.check(&handle);
        let calm = random.below(20);
        let breaks = random.below(4);
        for batch in 0.. {
            if batch == calm {
                match breaks {
                    0 => break,
                    1 => rig.disk.fail_syncs_after(random.below(10)),
                    _ => rig.disk.crash_after(random.below(60)),
                }
            }
            let requests: Vec<_> =
                (0..=random.below(8)).map(|_| model.request(&handle, &random)).collect();
            for done in block_on(join_all(requests)) {
                model.take(done);
            }
            let value = model.value(&random);
            let result = put(&handle, "last", &value);
            let is_alive = result.is_ok();
            model.take(Done::Wrote(vec![("last".into(), value)], result));
            if !is_alive {
                break;
            }
        }
        drop(handle);
        if breaks == 0 {
            server.stop();
            server.wait().unwrap();
        } else {
            assert!(server.wait().is_err());
        }
        crash(&rig, &random);
    }
}

#[test]
fn acknowledged_writes_survive_crashes_at_any_moment() {
    let number = |name: &str| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let seeds = match number("CRASH_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("CRASH_RUNS").unwrap_or(12),
    };
    for seed in seeds {
        println!("CRASH_SEED={seed}");
        run(seed, 6);
    }
}
