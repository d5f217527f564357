//! Sequential model of the store for the linearizability search: keys with their values, versions
//! and leases, and the set of leases. The model has no revisions. A mod revision in a compare only
//! identifies the write that was read with it.
//!
//! Keys and leases are partitioned into groups, and only reads span groups. Linearizability is a
//! local property (Herlihy and Wing, 1990), so each group is checked as a separate object.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use bramble::pb::etcdserverpb::compare::{CompareResult, TargetUnion};
use bramble::pb::etcdserverpb::request_op::Request as Op;
use bramble::pb::etcdserverpb::response_op::Response;
use bramble::pb::etcdserverpb::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, PutRequest, RangeRequest, RangeResponse,
    RequestOp, ResponseOp, TxnRequest,
};
use bramble::pb::mvccpb::KeyValue;
use bytes::Bytes;

use super::checker::{Call, Object};
use super::history::{Deadlines, Operation, Reply, Request};
use super::keys;
use super::timeline::in_range;

/// Error text for a nonexistent lease.
pub const NO_LEASE: &str = "etcdserver: requested lease not found";
const LEASE_EXISTS: &str = "etcdserver: lease already exists";

/// The state of one key.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct KeyState {
    value: Bytes,
    version: i64,
    lease: i64,
}

impl KeyState {
    fn is(&self, kv: &KeyValue) -> bool {
        self.value == kv.value && self.version == kv.version && self.lease == kv.lease
    }
}

/// A group's state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Group {
    keys: BTreeMap<Bytes, KeyState>,
    leases: BTreeSet<i64>,
}

/// Maps a key and a mod revision to the value that was read with them.
pub type Writes = HashMap<(Bytes, i64), Bytes>;

/// An operation, restricted to one group.
#[derive(Clone, Copy)]
pub struct Action<'a> {
    operation: &'a Operation,
    group: usize,
    writes: &'a Writes,
}

impl<'a> Action<'a> {
    /// The whole operation.
    pub fn operation(&self) -> &'a Operation {
        self.operation
    }
}

/// Collects the values in range responses, from which clients take the mod revisions for their
/// compares.
pub fn writes(history: &[Operation]) -> Writes {
    let mut writes = Writes::new();
    let mut note = |range: &RangeResponse| {
        writes.extend(
            range.kvs.iter().map(|kv| ((kv.key.clone(), kv.mod_revision), kv.value.clone())),
        );
    };
    for operation in history {
        match operation.reply() {
            Some(Reply::Range(range)) => note(range),
            Some(Reply::Txn(txn)) => {
                for ResponseOp { response } in &txn.responses {
                    if let Some(Response::ResponseRange(range)) = response {
                        note(range);
                    }
                }
            }
            _ => {}
        }
    }
    writes
}

/// Selects the operations on `group` that must be linearizable. Serializable reads, reads of past
/// revisions and reads without a response are excluded.
pub fn calls<'a>(
    history: &'a [Operation],
    group: usize,
    writes: &'a Writes,
) -> Vec<Call<Action<'a>>> {
    let deadlines = Deadlines::of(history);
    let concerns = |operation: &&Operation| {
        let is_read = matches!(
            operation.request,
            Request::Range(_) | Request::TimeToLive(_) | Request::Leases(_)
        );
        let read_nothing = operation.end.is_none() && is_read;
        !read_nothing && !operation.is_serializable() && touches_group(&operation.request, group)
    };
    let call = |operation: &'a Operation| Call {
        call: operation.call,
        returned: operation.returned(),
        deadline: deadlines.get(operation),
        action: Action { operation, group, writes },
    };
    history.iter().filter(concerns).map(call).collect()
}

fn touches_group(request: &Request, group: usize) -> bool {
    let has = |key: &Bytes| keys::group_of(key) == Some(group);
    match request {
        Request::Range(range) => {
            range.revision == 0 && keys::group_of(&range.key).is_none_or(|of| of == group)
        }
        Request::Put(put) => has(&put.key),
        Request::DeleteRange(delete) => has(&delete.key),
        Request::Txn(txn) => keys::of_txn(txn).is_some_and(has),
        Request::Grant(grant) => keys::group_of_lease(grant.id) == group,
        Request::Revoke(revoke) => keys::group_of_lease(revoke.id) == group,
        Request::TimeToLive(times) => keys::group_of_lease(times.id) == group,
        Request::Leases(_) => true,
        Request::Compact(_) => false,
    }
}

impl Object<Action<'_>> for Group {
    fn step(&self, action: &Action) -> Option<Group> {
        let Action { operation, group, writes } = *action;
        let mut next = self.clone();
        let is_possible = match (&operation.request, operation.reply()) {
            (Request::Range(range), Some(Reply::Range(reply))) => {
                self.matches_range(range, reply, group)
            }
            (Request::Put(put), reply) if !self.has_lease(put) => is_rejection(reply, NO_LEASE),
            (Request::Put(put), reply) => match (next.put(put), reply) {
                (_, None) => true,
                (before, Some(Reply::Put(reply))) => {
                    matches_prev_kv(before.filter(|_| put.prev_kv), &reply.prev_kv)
                }
                _ => false,
            },
            (Request::DeleteRange(delete), reply) => match (next.delete(delete), reply) {
                (_, None) => true,
                (deleted, Some(Reply::DeleteRange(reply))) => {
                    matches_deletion(&deleted, delete, reply)
                }
                _ => false,
            },
            (Request::Txn(txn), reply) => next.txn(txn, reply, writes, group),
            (Request::Grant(grant), reply) => {
                matches_outcome(next.leases.insert(grant.id), reply, LEASE_EXISTS)
            }
            (Request::Revoke(revoke), reply) => {
                next.keys.retain(|_, stored| stored.lease != revoke.id);
                matches_outcome(next.leases.remove(&revoke.id), reply, NO_LEASE)
            }
            (Request::TimeToLive(_), None) | (Request::Leases(_), None) => false,
            (Request::TimeToLive(times), Some(Reply::TimeToLive(reply))) => {
                let attached = self
                    .keys
                    .iter()
                    .filter(|(_, stored)| stored.lease == times.id)
                    .map(|(key, _)| key);
                let received: BTreeSet<&Bytes> = reply.keys.iter().collect();
                self.leases.contains(&times.id) == (reply.ttl != -1) && attached.eq(received)
            }
            (Request::Leases(_), Some(Reply::Leases(reply))) => {
                let received = reply
                    .leases
                    .iter()
                    .map(|lease| lease.id)
                    .filter(|id| keys::group_of_lease(*id) == group);
                received.collect::<BTreeSet<i64>>() == self.leases
            }
            _ => false,
        };
        is_possible.then_some(next)
    }

    fn is_read_only(action: &Action) -> bool {
        let changes_nothing = |response: &ResponseOp| match &response.response {
            Some(Response::ResponseRange(_)) => true,
            Some(Response::ResponseDeleteRange(delete)) => delete.deleted == 0,
            _ => false,
        };
        match action.operation.reply() {
            Some(
                Reply::Range(_) | Reply::TimeToLive(_) | Reply::Leases(_) | Reply::Rejected(_),
            ) => true,
            Some(Reply::DeleteRange(delete)) => delete.deleted == 0,
            Some(Reply::Txn(txn)) => txn.responses.iter().all(changes_nothing),
            _ => false,
        }
    }
}

impl Group {
    fn has_lease(&self, put: &PutRequest) -> bool {
        put.lease == 0 || self.leases.contains(&put.lease)
    }

    fn put(&mut self, put: &PutRequest) -> Option<KeyState> {
        let version = self.keys.get(&put.key).map_or(0, |stored| stored.version) + 1;
        self.keys.insert(
            put.key.clone(),
            KeyState { value: put.value.clone(), version, lease: put.lease },
        )
    }

    fn delete(&mut self, delete: &DeleteRangeRequest) -> Vec<(Bytes, KeyState)> {
        self.keys.extract_if(.., |key, _| in_range(key, &delete.key, &delete.range_end)).collect()
    }

    fn matches_range(&self, range: &RangeRequest, reply: &RangeResponse, group: usize) -> bool {
        let mut received = reply.kvs.iter().filter(|kv| keys::group_of(&kv.key) == Some(group));
        let mut stored =
            self.keys.iter().filter(|(key, _)| in_range(key, &range.key, &range.range_end));
        let is_counted =
            keys::group_of(&range.key).is_none() || reply.count == reply.kvs.len() as i64;
        let are_equal = stored
            .all(|(key, stored)| received.next().is_some_and(|kv| kv.key == *key && stored.is(kv)));
        is_counted && !reply.more && are_equal && received.next().is_none()
    }

    fn txn(
        &mut self,
        txn: &TxnRequest,
        reply: Option<&Reply>,
        writes: &Writes,
        group: usize,
    ) -> bool {
        let succeeded = txn.compare.iter().all(|compare| self.holds(compare, writes));
        let branch = if succeeded { &txn.success } else { &txn.failure };
        let lacks_lease = |op: &RequestOp| matches!(&op.request, Some(Op::RequestPut(put)) if !self.has_lease(put));
        if branch.iter().any(lacks_lease) {
            return is_rejection(reply, NO_LEASE);
        }
        let responses = match reply {
            None => None,
            Some(Reply::Txn(reply)) if reply.succeeded == succeeded => Some(&reply.responses),
            Some(_) => return false,
        };
        branch.iter().enumerate().all(|(index, op)| {
            let received = responses.map(|responses| {
                responses.get(index).and_then(|response| response.response.as_ref())
            });
            self.op(op, received, group)
        })
    }

    /// Applies one operation of a transaction and returns whether its response, `received`,
    /// matches. The outer `None` means that the transaction got no response.
    fn op(&mut self, op: &RequestOp, received: Option<Option<&Response>>, group: usize) -> bool {
        match (op.request.as_ref().expect("no empty operations are made"), received) {
            (Op::RequestRange(_), None) => true,
            (Op::RequestRange(range), Some(Some(Response::ResponseRange(reply)))) => {
                self.matches_range(range, reply, group)
            }
            (Op::RequestPut(put), received) => match (self.put(put), received) {
                (_, None) => true,
                (before, Some(Some(Response::ResponsePut(reply)))) => {
                    matches_prev_kv(before.filter(|_| put.prev_kv), &reply.prev_kv)
                }
                _ => false,
            },
            (Op::RequestDeleteRange(delete), received) => match (self.delete(delete), received) {
                (_, None) => true,
                (deleted, Some(Some(Response::ResponseDeleteRange(reply)))) => {
                    matches_deletion(&deleted, delete, reply)
                }
                _ => false,
            },
            _ => false,
        }
    }

    fn holds(&self, compare: &Compare, writes: &Writes) -> bool {
        let stored = self.keys.get(&compare.key);
        let order = match compare.target_union.as_ref().expect("every compare has its target") {
            TargetUnion::Version(version) => stored.map_or(0, |stored| stored.version).cmp(version),
            TargetUnion::Lease(lease) => stored.map_or(0, |stored| stored.lease).cmp(lease),
            TargetUnion::Value(value) => match stored {
                Some(stored) => stored.value.cmp(value),
                None => return false,
            },
            TargetUnion::CreateRevision(0) | TargetUnion::ModRevision(0) => {
                i64::from(stored.is_some()).cmp(&0)
            }
            TargetUnion::ModRevision(revision) => {
                let value = writes
                    .get(&(compare.key.clone(), *revision))
                    .expect("clients compare with what they have read");
                match (compare.result(), stored.is_some_and(|stored| stored.value == *value)) {
                    (CompareResult::Equal, same) => return same,
                    (CompareResult::NotEqual, same) => return !same,
                    _ => unreachable!("names have no order"),
                }
            }
            TargetUnion::CreateRevision(_) => {
                unreachable!("create revisions are compared with 0 only")
            }
        };
        match compare.result() {
            CompareResult::Equal => order.is_eq(),
            CompareResult::NotEqual => order.is_ne(),
            CompareResult::Greater => order.is_gt(),
            CompareResult::Less => order.is_lt(),
        }
    }
}

/// Whether `reply` is consistent with a rejection for `reason`. A missing response is.
fn is_rejection(reply: Option<&Reply>, reason: &str) -> bool {
    reply.is_none_or(|reply| matches!(reply, Reply::Rejected(text) if text == reason))
}

/// Whether `reply` is consistent with success if `done`, or else with a rejection for `reason`.
fn matches_outcome(done: bool, reply: Option<&Reply>, reason: &str) -> bool {
    match reply {
        Some(Reply::Rejected(_)) => !done && is_rejection(reply, reason),
        Some(_) => done,
        None => true,
    }
}

fn matches_prev_kv(stored: Option<KeyState>, received: &Option<KeyValue>) -> bool {
    match (stored, received) {
        (None, None) => true,
        (Some(stored), Some(kv)) => stored.is(kv),
        _ => false,
    }
}

fn matches_deletion(
    deleted: &[(Bytes, KeyState)],
    delete: &DeleteRangeRequest,
    reply: &DeleteRangeResponse,
) -> bool {
    let shown: &[(Bytes, KeyState)] = if delete.prev_kv { deleted } else { &[] };
    let is_shown =
        |((key, stored), kv): (&(Bytes, KeyState), &KeyValue)| kv.key == *key && stored.is(kv);
    let shows_all =
        reply.prev_kvs.len() == shown.len() && shown.iter().zip(&reply.prev_kvs).all(is_shown);
    reply.deleted == deleted.len() as i64 && shows_all
}
