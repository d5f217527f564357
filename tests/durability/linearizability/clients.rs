//! Load-generating clients. Each sends random requests one at a time, based on the values it has
//! read, until it is stopped or the server exits.

use std::collections::HashMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use bramble::pb::etcdserverpb::compare::{CompareResult, TargetUnion};
use bramble::pb::etcdserverpb::response_op::Response;
use bramble::pb::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, LeaseLeasesRequest, LeaseRevokeRequest,
    LeaseTimeToLiveRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use bramble::pb::mvccpb::KeyValue;
use bytes::Bytes;

use crate::support::Client;
use crate::support::random::Random;
use crate::support::requests::{IntoOp, cmp, delete, everything, grant, key, prefix, put, txn};
use crate::support::wait::until_within;

use super::history::{Clock, NO_SPACE, ONE_SERVER, Operation, Reply, Request};
use super::keys::{self, GROUPS, KEYS};
use super::value;

/// TTL of a lease that does not expire during the test.
const LONG_TTL_SECS: i64 = 9_000;
/// TTL of a lease that may expire during the test. This is the server's minimum TTL.
pub const SHORT_TTL_SECS: i64 = 2;

/// Timeout for the operations of one epoch. Only a hang reaches it.
const LOAD_TIMEOUT: Duration = Duration::from_secs(300);

/// State shared by all threads of a run.
pub struct RunState {
    /// The run's clock.
    pub clock: Clock,
    /// The last revision that the recorder (the watch on all keys) has received. Clients compact
    /// nothing newer, since that would cancel the recorder's watch.
    pub recorded: AtomicI64,
    /// Number of operations completed so far.
    pub operations: AtomicU64,
    /// When set, clients stop before their next request.
    pub stop: AtomicBool,
    /// Per key group, the lease ids that clients have tried to grant.
    pub leases: Mutex<Vec<Vec<i64>>>,
    /// Whether requests go to several members, some of which may lag.
    pub is_cluster: bool,
}

impl RunState {
    /// Initial state for a run against a single server.
    pub fn new() -> RunState {
        RunState {
            clock: Clock::start(),
            recorded: AtomicI64::new(1),
            operations: AtomicU64::new(0),
            stop: AtomicBool::new(false),
            leases: Mutex::new(vec![Vec::new(); GROUPS]),
            is_cluster: false,
        }
    }

    /// Initial state for a run against a cluster.
    pub fn for_cluster() -> RunState {
        RunState { is_cluster: true, ..RunState::new() }
    }

    /// Blocks until the clients have completed `more` further operations.
    pub fn wait_for(&self, more: u64) {
        let done = || self.operations.load(Ordering::Relaxed);
        let enough = done() + more;
        until_within("the load", LOAD_TIMEOUT, Duration::from_millis(1), || {
            (done() >= enough).then_some(())
        });
    }
}

/// A client that sends random requests and records their history.
pub struct LoadClient<'a> {
    id: usize,
    random: Random,
    shared: &'a RunState,
    /// The most recently read version of each key.
    known: HashMap<Bytes, KeyValue>,
    /// Counter that makes this client's values and lease ids unique.
    next_number: u64,
    /// The server process that receives the requests; see [`Operation::source`].
    source: usize,
    /// Whether the last put that got a response was rejected for lack of space.
    is_store_full: bool,
    /// Every operation this client has performed.
    pub history: Vec<Operation>,
}

impl<'a> LoadClient<'a> {
    /// Creates a client. `id` must be unique within the run.
    pub fn new(id: usize, random: Random, shared: &'a RunState) -> LoadClient<'a> {
        LoadClient {
            id,
            random,
            shared,
            known: HashMap::new(),
            next_number: 0,
            source: ONE_SERVER,
            is_store_full: false,
            history: Vec::new(),
        }
    }

    /// Sends requests until the stop flag is set or a request fails with an unknown outcome.
    pub fn run(&mut self, client: &Client, epoch: usize, source: usize) {
        self.source = source;
        while !self.shared.stop.load(Ordering::Relaxed) {
            let request = self.request();
            // On a full store, abandoned requests would pile up without an effect that lets the
            // search place them.
            let is_abandoned = self.random.below(60) == 0
                && !self.is_store_full
                && !matches!(request, Request::Compact(_));
            if !self.execute(client, epoch, request, is_abandoned) && !is_abandoned {
                return;
            }
        }
    }

    /// Finishes a run and returns the final revision.
    ///
    /// Revokes all leases so that none expires later, writes 40 revisions so that every watch with
    /// a future start revision has started, and reads all keys.
    pub fn finish(&mut self, client: &Client, epoch: usize, source: usize) -> i64 {
        self.source = source;
        self.execute(client, epoch, Request::Leases(LeaseLeasesRequest {}), false);
        let leases = match self.history.last().and_then(Operation::reply) {
            Some(Reply::Leases(reply)) => reply.leases.iter().map(|lease| lease.id).collect(),
            _ => Vec::new(),
        };
        for id in leases {
            self.execute(client, epoch, Request::Revoke(LeaseRevokeRequest { id }), false);
        }
        for round in 0..40 {
            let put = self.put_of(round % GROUPS, keys::key(round % GROUPS, 0));
            self.execute(client, epoch, Request::Put(PutRequest { lease: 0, ..put }), false);
        }
        self.execute(client, epoch, Request::Range(everything()), false);
        self.history.last().and_then(Operation::revision).expect("the final read succeeds")
    }

    /// Sends one request and records it. Returns false if its outcome is unknown.
    fn execute(
        &mut self,
        client: &Client,
        epoch: usize,
        request: Request,
        is_abandoned: bool,
    ) -> bool {
        let call = self.shared.clock.now();
        let reply = if is_abandoned {
            let timeout = Duration::from_micros(self.random.below(3_000));
            request.abandon(client, timeout);
            None
        } else {
            request.call(client)
        };
        self.is_store_full &= !matches!(reply, Some(Reply::Put(_)));
        if matches!(&reply, Some(Reply::Rejected(message)) if message == NO_SPACE) {
            self.is_store_full = true;
            // A rejected request has no effect, so the history omits it. If it did take effect, the
            // checkers report a revision that no request explains.
            self.shared.operations.fetch_add(1, Ordering::Relaxed);
            return true;
        }
        let end = reply.map(|reply| (self.shared.clock.now(), reply));
        let operation =
            Operation { client: self.id, epoch, source: self.source, call, request, end };
        self.learn(&operation);
        let has_response = operation.end.is_some();
        self.history.push(operation);
        self.shared.operations.fetch_add(1, Ordering::Relaxed);
        has_response
    }

    /// Remembers the key-values that `operation` read, for use in later compares.
    fn learn(&mut self, operation: &Operation) {
        let (Request::Range(RangeRequest { revision: 0, .. }) | Request::Txn(_)) =
            &operation.request
        else {
            return;
        };
        let mut note =
            |kvs: &[KeyValue]| self.known.extend(kvs.iter().map(|kv| (kv.key.clone(), kv.clone())));
        match operation.reply() {
            Some(Reply::Range(range)) => note(&range.kvs),
            Some(Reply::Txn(txn)) => {
                for response in &txn.responses {
                    if let Some(Response::ResponseRange(range)) = &response.response {
                        note(&range.kvs);
                    }
                }
            }
            _ => {}
        }
    }

    fn request(&mut self) -> Request {
        let group = keys::any_group(&mut self.random);
        match self.random.below(100) {
            0..24 => Request::Put(self.put(group)),
            24..38 => Request::Range(key(self.key(group))),
            38..44 => Request::Range(prefix(keys::prefix(group))),
            44..46 => Request::Range(everything()),
            46..52 => Request::Range(RangeRequest { serializable: true, ..key(self.key(group)) }),
            52..56 => {
                Request::Range(RangeRequest { serializable: true, ..prefix(keys::prefix(group)) })
            }
            56..57 => Request::Range(RangeRequest { serializable: true, ..everything() }),
            57..61 => Request::Range(self.old_range(group)),
            61..67 if !keys::is_heavy(group) => Request::DeleteRange(self.delete(group)),
            61..69 => Request::DeleteRange(DeleteRangeRequest {
                prev_kv: self.coin(),
                ..self.delete_some(group)
            }),
            69..86 => Request::Txn(self.txn(group)),
            86..89 => Request::Txn(self.read_txn(group)),
            89..93 => Request::Grant(grant(self.ttl(), self.new_lease(group))),
            93..96 => Request::Revoke(LeaseRevokeRequest { id: self.lease(group) }),
            // A member serves TimeToLive and Leases from local state, with no bound on staleness.
            96..99 if self.shared.is_cluster => Request::Range(everything()),
            96..98 => {
                Request::TimeToLive(LeaseTimeToLiveRequest { id: self.lease(group), keys: true })
            }
            98..99 => Request::Leases(LeaseLeasesRequest {}),
            _ => Request::Compact(self.compaction()),
        }
    }

    fn coin(&mut self) -> bool {
        self.random.below(2) == 0
    }

    fn key(&mut self, group: usize) -> Bytes {
        keys::key(group, self.random.below(KEYS))
    }

    fn value(&mut self, length: usize) -> Bytes {
        self.next_number += 1;
        value::name(self.id, self.next_number, length)
    }

    fn put(&mut self, group: usize) -> PutRequest {
        let key = self.key(group);
        let put = self.put_of(group, key);
        if !keys::is_heavy(group) {
            return put;
        }
        let length = keys::heavy_length(&mut self.random);
        PutRequest { value: self.value(length), ..put }
    }

    fn put_of(&mut self, group: usize, key: Bytes) -> PutRequest {
        let lease = if self.random.below(5) == 0 { self.lease(group) } else { 0 };
        let length = keys::length(&mut self.random);
        PutRequest { lease, prev_kv: self.coin(), ..put(key, self.value(length)) }
    }

    fn delete(&mut self, group: usize) -> DeleteRangeRequest {
        DeleteRangeRequest { prev_kv: self.coin(), ..delete(self.key(group)) }
    }

    /// Deletes all keys of a group, or those from a random key onwards.
    fn delete_some(&mut self, group: usize) -> DeleteRangeRequest {
        let all = prefix(keys::prefix(group));
        let from = if self.coin() { all.key } else { self.key(group) };
        DeleteRangeRequest { key: from, range_end: all.range_end, ..DeleteRangeRequest::default() }
    }

    /// A range request at a recent past revision.
    fn old_range(&mut self, group: usize) -> RangeRequest {
        let back = self.random.below(400) as i64;
        let revision = (self.shared.recorded.load(Ordering::Relaxed) - back).max(1);
        let request = match self.random.below(3) {
            0 => key(self.key(group)),
            1 => prefix(keys::prefix(group)),
            _ => everything(),
        };
        RangeRequest { revision, serializable: self.coin(), ..request }
    }

    fn compaction(&mut self) -> CompactionRequest {
        let back = self.random.below(300) as i64;
        let revision = (self.shared.recorded.load(Ordering::Relaxed) - back).max(1);
        CompactionRequest { revision, physical: self.random.below(4) == 0 }
    }

    /// A lease id that a client has tried to grant, or a nonexistent id if there is none yet.
    fn lease(&mut self, group: usize) -> i64 {
        let leases = self.shared.leases.lock().unwrap();
        // Recent leases are the most likely to be still alive.
        let recent = leases[group].iter().rev().take(6).copied().collect::<Vec<_>>();
        drop(leases);
        match recent.len() {
            0 => (GROUPS + group) as i64,
            count => recent[self.random.below(count as u64) as usize],
        }
    }

    /// A lease id to grant: usually a fresh one, sometimes one that was used before.
    fn new_lease(&mut self, group: usize) -> i64 {
        if self.random.below(8) == 0 {
            return self.lease(group);
        }
        self.next_number += 1;
        let number = (self.id as i64 + 1) * 1_000_000 + self.next_number as i64;
        let id = number * GROUPS as i64 + group as i64;
        self.shared.leases.lock().unwrap()[group].push(id);
        id
    }

    /// Picks a TTL. Cluster runs use long TTLs only: without [`Request::TimeToLive`] the checker
    /// cannot bound the time of an expiry.
    fn ttl(&mut self) -> i64 {
        if !self.shared.is_cluster && self.random.below(3) == 0 {
            SHORT_TTL_SECS
        } else {
            LONG_TTL_SECS
        }
    }

    /// An optimistic transaction: compares against the last values read, then writes.
    fn txn(&mut self, group: usize) -> TxnRequest {
        let first = self.random.below(KEYS);
        let key_at = |at: u64| keys::key(group, (first + at) % KEYS);
        let compares = (0..1 + self.random.below(2)).map(|at| self.compare(key_at(at))).collect();
        let mut success = Vec::new();
        for at in 0..1 + self.random.below(3) {
            success.push(match self.random.below(6) {
                0 => DeleteRangeRequest { prev_kv: self.coin(), ..delete(key_at(at)) }.op(),
                1 => key(key_at(at)).op(),
                _ => self.put_of(group, key_at(at)).op(),
            });
        }
        if self.random.below(4) == 0 {
            success.push(prefix(keys::prefix(group)).op());
        }
        let failure = match self.random.below(5) {
            0 => Vec::new(),
            1 => vec![self.put_of(group, key_at(0)).op(), self.put_of(group, key_at(1)).op()],
            _ => vec![key(key_at(0)).op(), key(key_at(1)).op()],
        };
        txn(compares, success, failure)
    }

    fn compare(&mut self, key: Bytes) -> Compare {
        use CompareResult::{Equal, Greater, Less, NotEqual};
        let results = [Equal, Equal, Equal, NotEqual, Greater, Less];
        let any = results[self.random.below(6) as usize];
        let same = results[self.random.below(4) as usize];
        match (self.known.get(&key).cloned(), self.random.below(8)) {
            (Some(kv), 0..4) => cmp(key, same, TargetUnion::ModRevision(kv.mod_revision)),
            (Some(kv), 4) => cmp(key, any, TargetUnion::Version(kv.version)),
            // A large value in a compare would make the request too large.
            (Some(kv), 5) if keys::group_of(&key).is_some_and(|group| !keys::is_heavy(group)) => {
                cmp(key, same, TargetUnion::Value(kv.value))
            }
            (Some(kv), 6) => cmp(key, same, TargetUnion::Lease(kv.lease)),
            (None, 0..3) => cmp(key, same, TargetUnion::ModRevision(0)),
            (_, n) if n % 2 == 0 => cmp(key, same, TargetUnion::Version(0)),
            _ => cmp(key, same, TargetUnion::CreateRevision(0)),
        }
    }

    /// A read-only transaction. It creates no revision but must still be linearizable.
    fn read_txn(&mut self, group: usize) -> TxnRequest {
        let ops: Vec<RequestOp> = vec![key(self.key(group)).op(), prefix(keys::prefix(group)).op()];
        let compares =
            if self.coin() { vec![self.compare(keys::key(group, 0))] } else { Vec::new() };
        txn(compares, ops, vec![key(self.key(group)).op()])
    }
}
