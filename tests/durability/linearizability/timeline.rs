//! All changes to the keys in revision order, as received by one watch on all keys that is resumed
//! after every kill.
//!
//! Responses are checked against this timeline, so it is validated too: no revision is missing, and
//! each event is consistent with the earlier events of its key.

use std::collections::BTreeMap;

use bramble::pb::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use bramble::pb::etcdserverpb::request_op::Request as Op;
use bramble::pb::etcdserverpb::response_op::Response;
use bramble::pb::etcdserverpb::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest,
    RangeResponse, ResponseOp, TxnRequest, TxnResponse,
};
use bramble::pb::mvccpb::event::EventType;
use bramble::pb::mvccpb::{Event, KeyValue};
use bytes::Bytes;

use super::history::{Reply, Request};
use super::violation::Violation;

/// The revision of the first write to an empty store.
pub const FIRST: i64 = 2;

/// All events, and the state of every key at every revision.
#[derive(Default)]
pub struct Timeline {
    events: BTreeMap<i64, Vec<Event>>,
    /// Per key, its successive states and the revision at which each begins.
    keys: BTreeMap<Bytes, Vec<(i64, Option<KeyValue>)>>,
}

/// Whether `key` lies in the range that a request gives as `from` (its key) and `end`.
pub fn in_range(key: &Bytes, from: &Bytes, end: &Bytes) -> bool {
    match &end[..] {
        [] => key == from,
        [0] => key >= from,
        _ => key >= from && key < end,
    }
}

impl Timeline {
    /// Builds the timeline from the events of a watch on all keys, in the order received.
    ///
    /// # Errors
    /// The events are not a valid history of a store.
    pub fn new(events: impl IntoIterator<Item = Event>) -> Result<Timeline, Violation> {
        let mut timeline = Timeline::default();
        for event in events {
            timeline.append(event)?;
        }
        Ok(timeline)
    }

    fn append(&mut self, mut event: Event) -> Result<(), Violation> {
        event.prev_kv = None;
        let kv = event.kv.clone().unwrap_or_default();
        let last = self.last();
        let revision = kv.mod_revision;
        let violation = |claim: &str| {
            Violation::new(format!("{claim}, after revision {last}"), [format!("{event:?}")])
        };
        if revision != last && revision != last + 1 || revision < FIRST {
            return Err(violation("the watch on all keys skipped or repeated a revision"));
        }
        let before = self.at(&kv.key, revision - 1).cloned();
        let expected = match (event.r#type(), &before) {
            (EventType::Put, before) => KeyValue {
                create_revision: before.as_ref().map_or(revision, |before| before.create_revision),
                version: before.as_ref().map_or(0, |before| before.version) + 1,
                ..kv.clone()
            },
            (EventType::Delete, Some(_)) => {
                KeyValue { key: kv.key.clone(), mod_revision: revision, ..KeyValue::default() }
            }
            (EventType::Delete, None) => return Err(violation("a nonexistent key is deleted")),
        };
        if kv != expected {
            return Err(violation(&format!(
                "create revision or version is inconsistent with the previous state ({before:?})"
            )));
        }
        let states = self.keys.entry(kv.key.clone()).or_default();
        if states.last().is_some_and(|(latest, _)| *latest == revision) {
            return Err(violation("a key changes twice in one revision"));
        }
        states.push((revision, (event.r#type() == EventType::Put).then_some(kv)));
        self.events.entry(revision).or_default().push(event);
        Ok(())
    }

    /// The last revision.
    pub fn last(&self) -> i64 {
        self.events.last_key_value().map_or(FIRST - 1, |(revision, _)| *revision)
    }

    /// The events of `revision`.
    pub fn events(&self, revision: i64) -> &[Event] {
        self.events.get(&revision).map_or(&[], Vec::as_slice)
    }

    /// The events from `revision` onwards, grouped by revision.
    pub fn since(&self, revision: i64) -> impl Iterator<Item = (i64, &[Event])> {
        self.events.range(revision..).map(|(revision, events)| (*revision, events.as_slice()))
    }

    /// Whether `request` may have changed the store. It has not if each of its branches only reads,
    /// or puts a value that no event carries.
    pub fn may_include(&self, request: &Request) -> bool {
        let has = |put: &PutRequest| {
            self.keys
                .get(&put.key)
                .into_iter()
                .flatten()
                .filter_map(|(_, kv)| kv.as_ref())
                .any(|kv| kv.value == put.value)
        };
        match request {
            Request::Put(put) => has(put),
            Request::Txn(txn) => [&txn.success, &txn.failure].into_iter().any(|branch| {
                let ops = || branch.iter().filter_map(|op| op.request.as_ref());
                ops().any(|op| !matches!(op, Op::RequestRange(_)))
                    && !ops().any(|op| matches!(op, Op::RequestPut(put) if !has(put)))
            }),
            _ => true,
        }
    }

    /// The state of `key` at `revision`.
    pub fn at(&self, key: &Bytes, revision: i64) -> Option<&KeyValue> {
        let states = self.keys.get(key)?;
        let after = states.partition_point(|(begin, _)| *begin <= revision);
        states[..after].last()?.1.as_ref()
    }
}

/// Evaluates a request just after a revision, giving the expected response and the events of the
/// next revision.
pub struct Evaluation<'a> {
    timeline: &'a Timeline,
    base: i64,
    events: Vec<Event>,
}

impl Evaluation<'_> {
    /// Evaluates `request` at revision `base`. The response has no headers, and is `None` if the
    /// keys do not determine it.
    pub fn of(timeline: &Timeline, base: i64, request: &Request) -> (Option<Reply>, Vec<Event>) {
        let mut evaluation = Evaluation { timeline, base, events: Vec::new() };
        let reply = match request {
            Request::Range(range) => Some(Reply::Range(evaluation.range(range))),
            Request::Put(put) => Some(Reply::Put(evaluation.put(put))),
            Request::DeleteRange(delete) => {
                Some(Reply::DeleteRange(evaluation.delete_range(delete)))
            }
            Request::Txn(txn) => Some(Reply::Txn(evaluation.txn(txn))),
            Request::Revoke(revoke) => {
                evaluation.delete(|kv| kv.lease == revoke.id);
                None
            }
            Request::Compact(_)
            | Request::Grant(_)
            | Request::TimeToLive(_)
            | Request::Leases(_) => None,
        };
        (reply, evaluation.events)
    }

    fn get(&self, key: &Bytes) -> Option<KeyValue> {
        let own = self
            .events
            .iter()
            .rev()
            .find(|event| event.kv.as_ref().is_some_and(|kv| kv.key == *key));
        match own {
            Some(event) if event.r#type() == EventType::Delete => None,
            Some(event) => event.kv.clone(),
            None => self.timeline.at(key, self.base).cloned(),
        }
    }

    /// The existing key-values that satisfy `fits`, in key order.
    fn select(&self, fits: impl Fn(&KeyValue) -> bool) -> Vec<KeyValue> {
        let own = self.events.iter().filter_map(|event| Some(event.kv.as_ref()?.key.clone()));
        let mut keys: Vec<Bytes> = self.timeline.keys.keys().cloned().chain(own).collect();
        keys.sort();
        keys.dedup();
        keys.iter().filter_map(|key| self.get(key)).filter(fits).collect()
    }

    fn range(&self, request: &RangeRequest) -> RangeResponse {
        let fits = |kv: &KeyValue| in_range(&kv.key, &request.key, &request.range_end);
        let kvs = match request.revision {
            0 => self.select(fits),
            revision => Evaluation { timeline: self.timeline, base: revision, events: Vec::new() }
                .select(fits),
        };
        RangeResponse { count: kvs.len() as i64, kvs, ..RangeResponse::default() }
    }

    fn put(&mut self, request: &PutRequest) -> PutResponse {
        let before = self.get(&request.key);
        let kv = KeyValue {
            key: request.key.clone(),
            create_revision: before.as_ref().map_or(self.base + 1, |before| before.create_revision),
            mod_revision: self.base + 1,
            version: before.as_ref().map_or(0, |before| before.version) + 1,
            value: request.value.clone(),
            lease: request.lease,
        };
        self.events.push(Event { r#type: EventType::Put.into(), kv: Some(kv), prev_kv: None });
        PutResponse { header: None, prev_kv: before.filter(|_| request.prev_kv) }
    }

    fn delete_range(&mut self, request: &DeleteRangeRequest) -> DeleteRangeResponse {
        let removed = self.delete(|kv| in_range(&kv.key, &request.key, &request.range_end));
        let deleted = removed.len() as i64;
        DeleteRangeResponse {
            header: None,
            deleted,
            prev_kvs: if request.prev_kv { removed } else { Vec::new() },
        }
    }

    fn delete(&mut self, fits: impl Fn(&KeyValue) -> bool) -> Vec<KeyValue> {
        let removed = self.select(fits);
        let tombstone = |kv: &KeyValue| KeyValue {
            key: kv.key.clone(),
            mod_revision: self.base + 1,
            ..KeyValue::default()
        };
        let event =
            |kv| Event { r#type: EventType::Delete.into(), kv: Some(tombstone(kv)), prev_kv: None };
        let events: Vec<Event> = removed.iter().map(event).collect();
        self.events.extend(events);
        removed
    }

    fn txn(&mut self, request: &TxnRequest) -> TxnResponse {
        let succeeded =
            request.compare.iter().all(|compare| holds(compare, self.get(&compare.key).as_ref()));
        let mut responses = Vec::new();
        for op in if succeeded { &request.success } else { &request.failure } {
            let response = match op.request.as_ref().expect("no empty operations are made") {
                Op::RequestRange(range) => Response::ResponseRange(self.range(range)),
                Op::RequestPut(put) => Response::ResponsePut(self.put(put)),
                Op::RequestDeleteRange(delete) => {
                    Response::ResponseDeleteRange(self.delete_range(delete))
                }
                Op::RequestTxn(_) => unreachable!("no nested transactions are made"),
            };
            responses.push(ResponseOp { response: Some(response) });
        }
        TxnResponse { header: None, succeeded, responses }
    }
}

fn holds(compare: &Compare, kv: Option<&KeyValue>) -> bool {
    let absent = KeyValue::default();
    let held = kv.unwrap_or(&absent);
    let union = compare.target_union.as_ref().expect("every compare has its target");
    let order = match union {
        TargetUnion::Version(version) => held.version.cmp(version),
        TargetUnion::CreateRevision(revision) => held.create_revision.cmp(revision),
        TargetUnion::ModRevision(revision) => held.mod_revision.cmp(revision),
        TargetUnion::Lease(lease) => held.lease.cmp(lease),
        TargetUnion::Value(value) => held.value.cmp(value),
    };
    (kv.is_some() || compare.target() != CompareTarget::Value)
        && match compare.result() {
            CompareResult::Equal => order.is_eq(),
            CompareResult::NotEqual => order.is_ne(),
            CompareResult::Greater => order.is_gt(),
            CompareResult::Less => order.is_lt(),
        }
}
