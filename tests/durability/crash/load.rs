//! The load: concurrent clients that write, use leases, compact, defragment, raise alarms, read and
//! watch until the server stops.
//!
//! The seed determines the requests. Their interleaving and the moment of a kill are not
//! deterministic.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Instant;

use bramble::pb::etcdserverpb::{
    AlarmRequest, AlarmType, CompactionRequest, DefragmentRequest, DeleteRangeRequest,
    HashKvRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseRevokeRequest, PutRequest,
    RequestOp, StatusRequest, WatchCreateRequest, WatchRequest, WatchResponse, alarm_request,
    compare, response_op, watch_request,
};
use bytes::Bytes;

use super::ledger::{Acknowledged, Hash, LONG_TTL, LeaseEvent, Observations, Pending, Read, Write};
use super::rows::{Effect, Row, Value};
use super::verify::gather;
use crate::support::grpc::Stream;
use crate::support::random::Random;
use crate::support::requests::{
    IntoOp, KEEP_ALIVE, Revision, WATCH, bytes, cmp, everything, grant, key, txn,
};
use crate::support::{Client, Code, Status};

const PREFIXES: u64 = 8;
const KEYS_PER_PREFIX: u64 = 8;
/// Maximum number of live leases.
const LEASES: usize = 12;
/// Number of reads sampled for verification in each run of the server.
const READS: usize = 300;

/// Parameters of the load.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// Number of writing clients.
    pub writers: usize,
    /// The longest value in bytes. etcd limits a whole request to 1.5 MiB.
    pub longest_value: usize,
}

/// State shared by the clients during one run of the server.
#[derive(Debug, Default)]
pub struct Progress {
    /// Number of acknowledged writes.
    pub acknowledged: AtomicU64,
    /// Everything up to this revision has been watched.
    watched: AtomicI64,
    /// The leases that puts can attach to: id and TTL in seconds.
    leases: Mutex<Vec<(i64, i64)>>,
}

impl Progress {
    /// The state for a run that starts at `revision` with these leases.
    pub fn new(revision: i64, leases: Vec<(i64, i64)>) -> Progress {
        Progress {
            watched: AtomicI64::new(revision),
            leases: Mutex::new(leases),
            ..Progress::default()
        }
    }

    fn lease(&self, random: &mut Random) -> Option<(i64, i64)> {
        let leases = self.leases.lock().unwrap();
        leases.get(random.below(leases.len().max(1) as u64) as usize).copied()
    }

    fn forget(&self, id: i64) {
        self.leases.lock().unwrap().retain(|(lease, _)| *lease != id);
    }
}

/// The outcome of a request that was not acknowledged.
enum Failure {
    /// The request was rejected, and has no effect.
    Rejected(Status),
    /// The outcome is unknown. The client continues unless the server is `gone`.
    Pending { gone: bool },
}

impl Failure {
    fn of(status: Status) -> Failure {
        let rejections = [
            "etcdserver: mvcc: database space exceeded",
            "etcdserver: requested lease not found",
            "etcdserver: mvcc: required revision has been compacted",
            "etcdserver: too many requests",
        ];
        let known = rejections.contains(&status.message.as_str());
        assert!(known || unknown_outcome(&status), "unexpected status: {status:?}");
        if known { Failure::Rejected(status) } else { Failure::Pending { gone: is_gone(&status) } }
    }
}

/// Whether the connection has closed, which means that the server has stopped.
fn is_gone(status: &Status) -> bool {
    status.message.starts_with("transport: ")
}

fn unknown_outcome(status: &Status) -> bool {
    matches!(
        status.code,
        Code::Unavailable | Code::Unknown | Code::Canceled | Code::DeadlineExceeded
    )
}

/// A client that writes.
pub struct Writer<'a> {
    client: Client,
    random: Random,
    load: Load,
    progress: &'a Progress,
    renewals: Option<Stream<LeaseKeepAliveRequest, LeaseKeepAliveResponse>>,
    /// The key and revision of this client's last put, for comparisons.
    last: Option<(String, i64)>,
    log: Observations,
}

impl<'a> Writer<'a> {
    /// A client that has not written yet.
    pub fn new(client: Client, random: Random, load: Load, progress: &'a Progress) -> Writer<'a> {
        Writer {
            client,
            random,
            load,
            progress,
            renewals: None,
            last: None,
            log: Observations::default(),
        }
    }

    /// Writes until the server stops, and returns the observations.
    pub fn run(mut self) -> Observations {
        loop {
            let running = match self.random.below(20) {
                0 => self.grant(),
                1 => self.revoke(),
                2 => self.renew(),
                3 => {
                    let delete = self.delete_one();
                    self.write(vec![delete])
                }
                4 => {
                    let delete = self.delete_range(None);
                    self.write(vec![delete])
                }
                5..8 => self.transaction(),
                _ => {
                    let put = self.put(None);
                    self.write(vec![put])
                }
            };
            if !running {
                return self.log;
            }
        }
    }

    fn random_key(&mut self) -> (u64, u64) {
        (self.random.below(PREFIXES), self.random.below(KEYS_PER_PREFIX))
    }

    fn value(&mut self) -> Value {
        let longest = self.load.longest_value as u64;
        let up_to = match self.random.below(100) {
            0..60 => 600,
            60..85 => 8_000,
            85..98 => 100_000,
            _ => longest,
        };
        let stamp = self.random.next();
        // Some values have exactly the maximum length.
        let bytes = if up_to == longest && self.random.below(4) == 0 {
            longest
        } else {
            self.random.below(up_to.min(longest))
        };
        Value::new(stamp, bytes as usize)
    }

    /// A put of `key`, or of a random key.
    fn put(&mut self, key: Option<(u64, u64)>) -> Effect {
        let (prefix, suffix) = key.unwrap_or_else(|| self.random_key());
        let leased = self.random.below(5) == 0;
        let lease =
            leased.then(|| self.progress.lease(&mut self.random)).flatten().map_or(0, |(id, _)| id);
        Effect::Put { key: format!("k{prefix}/{suffix}"), value: self.value(), lease }
    }

    fn delete_one(&mut self) -> Effect {
        let (prefix, suffix) = self.random_key();
        Effect::Delete { from: format!("k{prefix}/{suffix}"), to: None }
    }

    fn delete_range(&mut self, prefix: Option<u64>) -> Effect {
        let (any, from) = self.random_key();
        let prefix = prefix.unwrap_or(any);
        let to = from + 1 + self.random.below(3);
        Effect::Delete { from: format!("k{prefix}/{from}"), to: Some(format!("k{prefix}/{to}")) }
    }

    /// Several puts and perhaps a delete, on distinct keys because etcd rejects duplicates.
    fn effects(&mut self) -> Vec<Effect> {
        let (prefix, first) = self.random_key();
        let count = 2 + self.random.below(3);
        let mut effects: Vec<Effect> =
            (0..count).map(|n| self.put(Some((prefix, (first + n) % KEYS_PER_PREFIX)))).collect();
        if self.random.below(2) == 0 {
            effects.push(self.delete_range(Some((prefix + 1) % PREFIXES)));
        }
        // The request size limit applies to the transaction as a whole.
        let mut left = self.load.longest_value;
        for effect in &mut effects {
            if let Effect::Put { value, .. } = effect {
                let bytes = value.bytes().len().min(left);
                left -= bytes;
                *value = Value::new(self.random.next(), bytes);
            }
        }
        effects
    }

    fn transaction(&mut self) -> bool {
        let condition = match self.random.below(4) {
            0 => self.last.clone(),
            1 => {
                let (prefix, suffix) = self.random_key();
                Some((format!("k{prefix}/{suffix}"), 0))
            }
            _ => None,
        };
        let success = self.effects();
        let failure = if condition.is_some() { vec![self.delete_one()] } else { Vec::new() };
        self.execute(Write { condition, success, failure })
    }

    fn write(&mut self, success: Vec<Effect>) -> bool {
        self.execute(Write { condition: None, success, failure: Vec::new() })
    }

    /// Sends a write and records its outcome. Returns false if the server is gone.
    fn execute(&mut self, write: Write) -> bool {
        match send(&self.client, &write) {
            Ok((revision, succeeded, deleted)) => {
                self.log.revision = self.log.revision.max(revision);
                let done = Acknowledged { write, revision, succeeded, deleted };
                if let Some(Effect::Put { key, .. }) = done.effects().first() {
                    self.last = Some((key.clone(), revision));
                }
                self.log.acknowledged.push(done);
                self.progress.acknowledged.fetch_add(1, Ordering::Relaxed);
                true
            }
            Err(status) => match Failure::of(status) {
                Failure::Rejected(status) => {
                    if status.code == Code::NotFound {
                        self.lease_not_found(&write);
                    }
                    true
                }
                Failure::Pending { gone } => {
                    self.log.pending.push(Pending::Write(write, self.log.revision));
                    !gone
                }
            },
        }
    }

    /// Records a lease as gone if it is the only one that the rejected request names.
    fn lease_not_found(&mut self, write: &Write) {
        let leases: Vec<i64> = write
            .success
            .iter()
            .filter_map(|effect| match effect {
                Effect::Put { lease, .. } if *lease != 0 => Some(*lease),
                _ => None,
            })
            .collect();
        if let [id] = leases[..] {
            self.progress.forget(id);
            self.log.leases.push(LeaseEvent::Gone { id });
        }
    }

    fn grant(&mut self) -> bool {
        if self.progress.leases.lock().unwrap().len() >= LEASES {
            return true;
        }
        let id = (self.random.next() >> 1) as i64;
        let ttl =
            if self.random.below(2) == 0 { LONG_TTL } else { 2 + self.random.below(3) as i64 };
        let sent = Instant::now();
        match self.client.try_call(&grant(ttl, id)) {
            Ok(response) => {
                assert_eq!((response.id, response.ttl), (id, ttl), "the lease that was granted");
                self.log.leases.push(LeaseEvent::Alive { id, ttl, sent });
                self.progress.leases.lock().unwrap().push((id, ttl));
                true
            }
            Err(status) => match Failure::of(status) {
                Failure::Rejected(_) => true,
                Failure::Pending { gone } => {
                    self.log.pending.push(Pending::Grant(id, ttl));
                    !gone
                }
            },
        }
    }

    fn revoke(&mut self) -> bool {
        let Some((id, _)) = self.progress.lease(&mut self.random) else { return true };
        self.progress.forget(id);
        match self.client.try_call(&LeaseRevokeRequest { id }) {
            Ok(_) => self.log.leases.push(LeaseEvent::Gone { id }),
            Err(status) => match Failure::of(status) {
                Failure::Rejected(_) => self.log.leases.push(LeaseEvent::Gone { id }),
                Failure::Pending { gone } => {
                    self.log.pending.push(Pending::Revoke(id));
                    return !gone;
                }
            },
        }
        true
    }

    fn renew(&mut self) -> bool {
        let Some((id, ttl)) = self.progress.lease(&mut self.random) else { return true };
        if self.renewals.is_none() {
            self.renewals = self.client.try_open(KEEP_ALIVE, &[]).ok();
        }
        let Some(stream) = &mut self.renewals else { return false };
        let sent = Instant::now();
        if stream.try_send(&LeaseKeepAliveRequest { id }).is_err() {
            return false;
        }
        match stream.try_recv() {
            Ok(response) if response.ttl == 0 => {
                self.progress.forget(id);
                self.log.leases.push(LeaseEvent::Gone { id });
            }
            Ok(response) => {
                assert_eq!((response.id, response.ttl), (id, ttl), "the lease that was renewed");
                self.log.leases.push(LeaseEvent::Alive { id, ttl, sent });
            }
            Err(status) => {
                self.renewals = None;
                return !is_gone(&status);
            }
        }
        true
    }
}

/// Sends a write as a put, a delete or a transaction. Returns its revision, whether the comparison
/// held, and each delete's count.
fn send(client: &Client, write: &Write) -> Result<(i64, bool, Vec<i64>), Status> {
    if let (None, [one]) = (&write.condition, &write.success[..]) {
        return match one {
            Effect::Put { .. } => client
                .try_call(&put_request(one))
                .map(|response| (response.revision(), true, Vec::new())),
            Effect::Delete { from, to } => {
                let request = delete_request(from, to.as_deref());
                client
                    .try_call(&request)
                    .map(|response| (response.revision(), true, vec![response.deleted]))
            }
        };
    }
    let condition = write.condition.iter().map(|(key, modified)| {
        cmp(key, compare::CompareResult::Equal, compare::TargetUnion::ModRevision(*modified))
    });
    let ops = |effects: &[Effect]| -> Vec<RequestOp> {
        let op = |effect: &Effect| match effect {
            Effect::Put { .. } => put_request(effect).op(),
            Effect::Delete { from, to } => delete_request(from, to.as_deref()).op(),
        };
        effects.iter().map(op).collect()
    };
    let response =
        client.try_call(&txn(condition.collect(), ops(&write.success), ops(&write.failure)))?;
    let deleted = response.responses.iter().filter_map(|response| match &response.response {
        Some(response_op::Response::ResponseDeleteRange(response)) => Some(response.deleted),
        _ => None,
    });
    Ok((response.revision(), response.succeeded, deleted.collect()))
}

fn put_request(effect: &Effect) -> PutRequest {
    let Effect::Put { key, value, lease } = effect else {
        unreachable!("the caller passes only puts")
    };
    PutRequest {
        key: bytes(key),
        value: Bytes::from(value.bytes()),
        lease: *lease,
        ..Default::default()
    }
}

fn delete_request(from: &str, to: Option<&str>) -> DeleteRangeRequest {
    DeleteRangeRequest {
        key: bytes(from),
        range_end: to.map_or_else(Bytes::new, bytes),
        ..Default::default()
    }
}

/// Watches everything from `from` on until the server is gone.
pub fn watch(client: &Client, from: i64, progress: &Progress) -> Observations {
    let mut log = Observations::default();
    let mut history = BTreeMap::new();
    let all = everything();
    let create = WatchCreateRequest {
        key: all.key,
        range_end: all.range_end,
        start_revision: from,
        ..Default::default()
    };
    let create =
        WatchRequest { request_union: Some(watch_request::RequestUnion::CreateRequest(create)) };
    let Ok(mut stream) = client.try_open::<WatchRequest, WatchResponse>(WATCH, &[]) else {
        return log;
    };
    if stream.try_send(&create).is_err() {
        return log;
    }
    while let Ok(response) = stream.try_recv() {
        assert!(!response.canceled, "{response:?}");
        gather(&response.events, &mut history);
        if let Some((last, _)) = history.last_key_value() {
            progress.watched.store(*last, Ordering::Relaxed);
            log.revision = *last;
        }
    }
    log.watched = history;
    log
}

/// Reads keys until the server is gone.
pub fn read(client: &Client, random: &mut Random) -> Observations {
    let mut log = Observations::default();
    for count in 1.. {
        let name = format!("k{}/{}", random.below(PREFIXES), random.below(KEYS_PER_PREFIX));
        let response = match client.try_call(&key(&name)) {
            Ok(response) => response,
            Err(status) if is_gone(&status) => return log,
            Err(_) => continue,
        };
        assert!(
            response.revision() >= log.revision,
            "the revision went back from {} to {}",
            log.revision,
            response.revision()
        );
        log.revision = response.revision();
        let read =
            Read { revision: log.revision, row: response.kvs.first().map(Row::read), key: name };
        if log.reads.len() < READS {
            log.reads.push(read);
        } else {
            // Reservoir sampling: every read is equally likely to be kept.
            let at = random.below(count) as usize;
            if let Some(slot) = log.reads.get_mut(at) {
                *slot = read;
            }
        }
    }
    log
}

/// Compacts, defragments, toggles the alarm, and requests hashes and status until the server is
/// gone.
pub fn maintain(
    client: &Client,
    random: &mut Random,
    compacted: i64,
    progress: &Progress,
) -> Observations {
    let mut log = Observations { compacted, ..Observations::default() };
    loop {
        let running = match random.below(16) {
            0..2 => compact(client, random, progress, &mut log),
            2 => defragment(client, &mut log),
            3 => alarm(client, true, &mut log) && alarm(client, false, &mut log),
            4..8 => hash(client, &mut log),
            _ => status(client, &mut log),
        };
        if !running {
            return log;
        }
    }
}

/// Compacts at a revision that the watcher has seen, so that the ledger knows all compacted
/// history. Returns false if the server is gone.
pub fn compact(
    client: &Client,
    random: &mut Random,
    progress: &Progress,
    log: &mut Observations,
) -> bool {
    let watched = progress.watched.load(Ordering::Relaxed);
    let revision = watched - random.below(40) as i64;
    if revision <= log.compacted.max(1) {
        return true;
    }
    match client.try_call(&CompactionRequest { revision, physical: random.below(2) == 0 }) {
        Ok(_) => log.compacted = revision,
        Err(status) => match Failure::of(status) {
            Failure::Rejected(_) => {}
            Failure::Pending { gone } => {
                log.pending.push(Pending::Compaction(revision));
                return !gone;
            }
        },
    }
    true
}

/// Defragments. Returns false if the server is gone.
pub fn defragment(client: &Client, log: &mut Observations) -> bool {
    let Err(status) = client.try_call(&DefragmentRequest {}) else { return true };
    log.pending.push(Pending::Defragmentation);
    !is_gone(&status)
}

fn alarm(client: &Client, raise: bool, log: &mut Observations) -> bool {
    let action = if raise {
        alarm_request::AlarmAction::Activate
    } else {
        alarm_request::AlarmAction::Deactivate
    };
    let request = AlarmRequest {
        action: action as i32,
        alarm: AlarmType::Nospace as i32,
        ..Default::default()
    };
    match client.try_call(&request) {
        Ok(_) => log.alarm = Some(raise),
        Err(status) => {
            log.pending.push(Pending::Alarm);
            return !is_gone(&status);
        }
    }
    true
}

fn hash(client: &Client, log: &mut Observations) -> bool {
    match client.try_call(&HashKvRequest { revision: 0 }) {
        Ok(response) => {
            log.hashes.push(Hash {
                revision: response.hash_revision,
                compacted: response.compact_revision,
                hash: response.hash,
            });
            true
        }
        Err(status) => !is_gone(&status),
    }
}

fn status(client: &Client, log: &mut Observations) -> bool {
    let response = match client.try_call(&StatusRequest {}) {
        Ok(response) => response,
        Err(status) => return !is_gone(&status),
    };
    log.revision = log.revision.max(response.revision());
    log.term = log.term.max(response.raft_term);
    log.index = log.index.max(response.raft_index);
    true
}
