//! Clients. Each sends one request at a time to a random member, and checks the response against
//! the history.

use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use bramble_core::auth::{AuthChange, AuthError, Caller};
use bramble_core::error::Error;
use bramble_core::mvcc::{BudgetedResponse, RangeResult};
use bramble_core::pb::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use bramble_core::pb::etcdserverpb::request_op::Request as Op;
use bramble_core::pb::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, DeleteRangeResponse, LeaseGrantRequest,
    PutRequest, PutResponse, RangeRequest, RequestOp, TxnRequest, TxnResponse,
};
use bramble_core::raft::MemberId;
use bramble_core::server::{Handle, Member, RequestError};

use super::auth::Claim;
use super::history::{History, Value};
use super::machine::url;
use super::watchers::range_of;
use super::world::{Facts, MILLI};
use crate::checker::CheckResult;
use crate::random::Rng;

/// An outstanding request.
pub struct Request {
    pub operation: u64,
    pub client: usize,
    /// The start time, and the latest revision applied on any member at that time.
    started: u64,
    floor: i64,
    op_kind: Operation,
    /// The user on whose behalf a write is made, if any.
    claim: Option<Claim>,
    /// Whether the member had applied no auth change, so that its trusted caller had no name.
    precedes_auth: bool,
    response: Pin<Box<dyn Future<Output = Response>>>,
}

/// A client operation.
#[derive(Clone, Debug)]
pub enum Operation {
    Put {
        key: String,
        lease: i64,
    },
    Delete {
        key: String,
    },
    /// Puts both keys if the first has this mod revision; otherwise reads it.
    Swap {
        keys: [String; 2],
        modified: i64,
    },
    /// Reads all keys with this prefix.
    Read {
        prefix: &'static str,
        revision: i64,
        serializable: bool,
    },
    Grant {
        id: i64,
        ttl: i64,
    },
    Renew {
        id: i64,
    },
    /// Queries a lease's remaining TTL.
    TimeToLive {
        id: i64,
    },
    Revoke {
        id: i64,
    },
    Compact {
        revision: i64,
        physical: bool,
    },
    /// Adds the member on this machine.
    Add {
        machine: u64,
        learner: bool,
    },
    Promote {
        member: MemberId,
    },
    Remove {
        machine: u64,
        member: MemberId,
    },
    /// Transfers leadership.
    Transfer,
    /// Changes users or roles, or enables or disables auth.
    ChangeAuth(AuthChange),
}

enum Response {
    Put(Result<PutResponse, Error>),
    Delete(Result<DeleteRangeResponse, Error>),
    Swap(Result<TxnResponse, Error>),
    Read(Result<RangeResult, Error>),
    /// A TTL or a revision.
    Done(Result<i64, Error>),
    /// The result of a membership change, a leadership transfer or an auth change.
    Changed(Result<(), Error>),
    Denied(AuthError),
}

impl Response {
    /// Wraps a result with `kind`, unless it is an auth error.
    fn of<T>(result: Result<T, RequestError>, kind: fn(Result<T, Error>) -> Response) -> Response {
        match result {
            Ok(value) => kind(Ok(value)),
            Err(RequestError::Server(error)) => kind(Err(error)),
            Err(RequestError::Auth(error)) => Response::Denied(error),
        }
    }
}

/// Keys that are attached to leases. Only the end of a lease deletes them.
const LEASED: [&str; 3] = ["l0", "l1", "l2"];
const KEYS: u64 = 6;

impl Operation {
    /// Picks a random operation.
    pub fn pick(rng: &mut Rng, operation: u64, facts: &Facts) -> Operation {
        if let Some(change) = facts.auth.pick_change(rng) {
            return Operation::ChangeAuth(change);
        }
        let key = |rng: &mut Rng| format!("k{}", rng.below(KEYS));
        let lease = |rng: &mut Rng| rng.pick(&facts.leases.known());
        let current = facts.history.current();
        match rng.below(100) {
            0..30 => Operation::Put { key: key(rng), lease: 0 },
            30..38 => Operation::Delete { key: key(rng) },
            38..50 => {
                let first = key(rng);
                let modified = facts.history.at(&first, current).map_or(0, |value| value.modified);
                let modified = if rng.permille(200) { modified + 1 } else { modified };
                Operation::Swap { keys: [first, format!("s{}", rng.below(2))], modified }
            }
            50..75 => {
                let old = rng.permille(200) && current > 4;
                let revision = if old { current - rng.below(4) as i64 } else { 0 };
                let prefix = if rng.permille(500) { "" } else { "k" };
                Operation::Read { prefix, revision, serializable: rng.permille(200) }
            }
            75..80 => Operation::Grant { id: operation as i64, ttl: 2 + rng.below(7) as i64 },
            80..96 => match lease(rng) {
                Some(id) if rng.permille(300) => Operation::Put {
                    key: rng.pick(&LEASED).expect("there are some").into(),
                    lease: id,
                },
                Some(id) if rng.permille(80) => Operation::Revoke { id },
                Some(id) if rng.permille(200) => Operation::TimeToLive { id },
                Some(id) => Operation::Renew { id },
                None => Operation::Grant { id: operation as i64, ttl: 2 + rng.below(7) as i64 },
            },
            _ => Operation::Compact {
                revision: current - rng.below(20) as i64,
                physical: rng.permille(300),
            },
        }
    }
}

impl Request {
    pub fn new(
        handle: Handle,
        (operation, client): (u64, usize),
        (op_kind, caller): (Operation, Option<Caller>),
        padding: u64,
        now: u64,
        facts: &mut Facts,
    ) -> Request {
        let put = move |key: &str, lease| PutRequest {
            key: key.to_owned().into(),
            value: format!("{operation}{:.<1$}", "", padding as usize).into(),
            lease,
            prev_kv: true,
            ..PutRequest::default()
        };
        let mut claim = None;
        let precedes_auth = handle.auth_revision() == 1;
        let response: Pin<Box<dyn Future<Output = Response>>> = match op_kind.clone() {
            Operation::Put { key, lease: 0 } if caller.is_some() => {
                let request = put(&key, 0);
                let caller = caller.unwrap_or_default();
                let success = vec![RequestOp { request: Some(Op::RequestPut(request.clone())) }];
                claim = Some(Claim::new(
                    &handle,
                    caller.clone(),
                    &TxnRequest { success, ..TxnRequest::default() },
                ));
                Box::pin(async move {
                    Response::of(
                        handle.put_as(&caller, request).await.map(into_response),
                        Response::Put,
                    )
                })
            }
            Operation::Swap { keys, modified } if caller.is_some() => {
                let request = swap(&keys, modified, [put(&keys[0], 0), put(&keys[1], 0)]);
                let caller = caller.unwrap_or_default();
                claim = Some(Claim::new(&handle, caller.clone(), &request));
                Box::pin(async move {
                    Response::of(
                        handle.txn_as(&caller, request).await.map(into_response),
                        Response::Swap,
                    )
                })
            }
            Operation::ChangeAuth(change) => Box::pin(async move {
                Response::of(
                    handle.change_auth(&Caller::internal(), change).await.map(drop),
                    Response::Changed,
                )
            }),
            Operation::Put { key, lease } => Box::pin(async move {
                Response::Put(handle.put(put(&key, lease)).await.map(into_response))
            }),
            Operation::Delete { key } => {
                let request =
                    DeleteRangeRequest { key: key.into(), range_end: "".into(), prev_kv: true };
                Box::pin(async move {
                    Response::Delete(handle.delete_range(request).await.map(into_response))
                })
            }
            Operation::Swap { keys, modified } => {
                let request = swap(&keys, modified, [put(&keys[0], 0), put(&keys[1], 0)]);
                Box::pin(
                    async move { Response::Swap(handle.txn(request).await.map(into_response)) },
                )
            }
            Operation::Read { prefix, revision, serializable } => {
                let (key, range_end) = range_of(prefix);
                let request = RangeRequest {
                    key,
                    range_end,
                    revision,
                    serializable,
                    ..RangeRequest::default()
                };
                Box::pin(async move { Response::Read(handle.range(&request).await) })
            }
            Operation::Grant { id, ttl } => Box::pin(async move {
                Response::Done(
                    handle
                        .lease_grant(LeaseGrantRequest { id, ttl })
                        .await
                        .map(|(granted, _)| granted.ttl),
                )
            }),
            Operation::Renew { id } => {
                Box::pin(async move { Response::Done(handle.lease_renew(id).await) })
            }
            Operation::TimeToLive { id } => {
                let remaining = async move {
                    handle.lease_times(id, true).await.map(|times| times.remaining_secs)
                };
                Box::pin(async move { Response::Done(remaining.await) })
            }
            Operation::Revoke { id } => {
                facts.leases.revoke(id);
                Box::pin(async move { Response::Done(handle.lease_revoke(id).await) })
            }
            Operation::Add { machine, learner } => {
                let urls = vec![url(machine)];
                let assert_added = move |(added, members): (Member, Vec<Member>)| {
                    assert!(members.contains(&added), "not added: {members:?}")
                };
                Box::pin(async move {
                    Response::Changed(handle.member_add(urls, learner).await.map(assert_added))
                })
            }
            Operation::Promote { member } => {
                let assert_promoted = move |members: Vec<Member>| {
                    assert!(
                        members.iter().any(|it| it.id == member && !it.learner),
                        "not promoted: {members:?}"
                    );
                };
                Box::pin(async move {
                    Response::Changed(handle.member_promote(member).await.map(assert_promoted))
                })
            }
            Operation::Remove { machine, member } => {
                facts.removed.insert(machine);
                let assert_removed = move |members: Vec<Member>| {
                    assert!(members.iter().all(|it| it.id != member), "not removed: {members:?}")
                };
                Box::pin(async move {
                    Response::Changed(handle.member_remove(member).await.map(assert_removed))
                })
            }
            Operation::Transfer => {
                Box::pin(async move { Response::Changed(handle.move_leader(None).await) })
            }
            Operation::Compact { revision, physical } => {
                facts.history.compactable = facts.history.compactable.max(revision);
                Box::pin(async move {
                    Response::Done(handle.compact(CompactionRequest { revision, physical }).await)
                })
            }
        };
        if claim.as_ref().is_some_and(|claim| facts.auth.forbids(claim)) {
            facts.history.refuse(operation).expect("a new operation is not in the history");
        }
        Request {
            operation,
            client,
            started: now,
            floor: facts.history.current(),
            op_kind,
            claim,
            precedes_auth,
            response,
        }
    }

    /// Polls the request and checks its response. Returns whether it has completed.
    pub fn poll(&mut self, now: u64, facts: &mut Facts) -> Result<bool, String> {
        match self.response.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Pending => Ok(false),
            Poll::Ready(response) => {
                self.check_response(response, now, facts).map_err(|why| {
                    format!("{why} ({:?}, started at {})", self.op_kind, self.started)
                })?;
                Ok(true)
            }
        }
    }

    fn check_response(&self, response: Response, now: u64, facts: &mut Facts) -> CheckResult {
        if let (Some(claim), Response::Put(Ok(_)) | Response::Swap(Ok(_))) =
            (&self.claim, &response)
        {
            if facts.auth.forbids(claim) {
                return Err(format!("{:?} lacks a permission, but is not denied", claim.caller));
            }
            facts.coverage.hit("a user's write completes");
        }
        let history = &mut facts.history;
        let operation = self.operation;
        let floor = self.floor;
        let error = match (response, &self.op_kind) {
            (Response::Put(Ok(response)), Operation::Put { key, .. }) => {
                let revision = response.header.unwrap_or_default().revision;
                facts.coverage.hit("a put completes");
                history.acknowledged(operation, revision, floor)?;
                let before = response.prev_kv.map(|row| value_of(&row)).transpose()?;
                return check_value(history.at(key, revision - 1), before.as_ref());
            }
            (Response::Delete(Ok(response)), Operation::Delete { key }) => {
                let revision = response.header.unwrap_or_default().revision;
                facts.coverage.hit("a deletion completes");
                if response.deleted == 0 {
                    history.not_older(operation, revision, floor)?;
                    return check_value(history.at(key, revision), None);
                }
                history.deleted(operation, key, revision, floor)?;
                let before = response.prev_kvs.first().map(value_of).transpose()?;
                return check_value(history.at(key, revision - 1), before.as_ref());
            }
            (Response::Swap(Ok(response)), Operation::Swap { keys, modified }) => {
                let revision = response.header.unwrap_or_default().revision;
                let before = if response.succeeded { revision - 1 } else { revision };
                let found = history.at(&keys[0], before).map_or(0, |value| value.modified);
                if response.succeeded != (found == *modified) {
                    return Err(format!(
                        "operation {operation} compares {found} with {modified}: {}",
                        response.succeeded
                    ));
                }
                facts.coverage.hit(if response.succeeded {
                    "a transaction succeeds"
                } else {
                    "a transaction fails"
                });
                return match response.succeeded {
                    true => history.acknowledged(operation, revision, floor),
                    false => history.not_older(operation, revision, floor),
                };
            }
            (Response::Read(Ok(response)), Operation::Read { prefix, revision, serializable }) => {
                facts.coverage.hit(if *serializable {
                    "a serializable read completes"
                } else {
                    "a read completes"
                });
                history.not_older(
                    operation,
                    response.revision,
                    if *serializable { 0 } else { floor },
                )?;
                let at = if *revision > 0 { *revision } else { response.revision };
                if history.must_hide(at) {
                    return Err(format!(
                        "operation {operation} has read the skipped revision {at}"
                    ));
                }
                let expected: Vec<Value> = history
                    .all_at(at)
                    .into_iter()
                    .filter(|value| value.key.starts_with(prefix))
                    .collect();
                let found = rows_of(response, history)?;
                return if found == expected {
                    Ok(())
                } else {
                    Err(format!("at revision {at} a read finds {found:?}, not {expected:?}"))
                };
            }
            (Response::Done(Ok(ttl)), Operation::Grant { id, .. } | Operation::Renew { id }) => {
                facts.coverage.hit(if matches!(self.op_kind, Operation::Renew { .. }) {
                    "a lease is renewed"
                } else {
                    "a lease is granted"
                });
                return facts.leases.promised(*id, ttl, self.started);
            }
            (Response::Done(Ok(_)), Operation::TimeToLive { .. }) => {
                facts.coverage.hit("a lease TTL is queried");
                return Ok(());
            }
            (Response::Done(Ok(_)), Operation::Revoke { .. }) => {
                facts.coverage.hit("a lease is revoked");
                return Ok(());
            }
            (Response::Done(Ok(_)), Operation::Compact { .. }) => {
                facts.coverage.hit("a compaction completes");
                return Ok(());
            }
            (
                Response::Changed(Ok(()))
                | Response::Denied(AuthError::UserExists | AuthError::RoleExists),
                Operation::ChangeAuth(change),
            ) => {
                facts.coverage.hit("an auth change completes");
                facts.auth.changed(change);
                return Ok(());
            }
            (Response::Denied(error), _) => return self.denied(error, facts),
            (Response::Changed(Ok(())), op_kind) => {
                facts.coverage.hit(match op_kind {
                    Operation::Add { learner: true, .. } => "a learner is added",
                    Operation::Add { .. } => "a voter is added",
                    Operation::Promote { .. } => "a learner is promoted",
                    Operation::Remove { .. } => "a member is removed",
                    _ => "leadership is transferred",
                });
                return Ok(());
            }
            (Response::Changed(Err(error)), _)
            | (Response::Put(Err(error)), _)
            | (Response::Delete(Err(error)), _)
            | (Response::Swap(Err(error)), _)
            | (Response::Read(Err(error)), _)
            | (Response::Done(Err(error)), _) => error,
            (_, op_kind) => return Err(format!("{op_kind:?} got a response of the wrong type")),
        };
        self.refused(&error, now, facts)
    }

    fn denied(&self, error: AuthError, facts: &mut Facts) -> CheckResult {
        match (&self.claim, error) {
            (Some(claim), _) => {
                facts.coverage.hit(&format!("denied: {error:?}"));
                facts.auth.check_denial(claim, error)?;
                facts.history.refuse(self.operation)
            }
            // A random change may not fit the current users and roles.
            (None, AuthError::UserNotFound | AuthError::RoleNotFound) => Ok(()),
            (None, AuthError::RoleNotGranted | AuthError::PermissionNotGranted) => Ok(()),
            (None, error) => Err(format!("the trusted caller is denied with {error:?}")),
        }
    }

    fn refused(&self, error: &Error, now: u64, facts: &mut Facts) -> CheckResult {
        facts.coverage.hit(&format!("refused: {error:?}"));
        let changes = matches!(self.op_kind, Operation::Put { .. } | Operation::Swap { .. });
        match (error, &self.op_kind) {
            (
                _,
                Operation::Add { .. }
                | Operation::Promote { .. }
                | Operation::Remove { .. }
                | Operation::Transfer,
            ) => Ok(()),
            // The other members deny a caller without a name.
            (Error::Unhealthy, _) if self.precedes_auth && facts.auth.was_enabled() => {
                facts.history.refuse(self.operation)
            }
            // The outcome is unknown.
            (Error::Timeout | Error::TimeoutLeaderFailed | Error::TimeoutConnectionLost, _) => {
                Ok(())
            }
            (Error::LeaderChanged | Error::Stopped, _) => Ok(()),
            (
                Error::LeaseNotFound,
                Operation::Renew { id }
                | Operation::TimeToLive { id }
                | Operation::Put { lease: id, .. },
            ) => {
                if changes {
                    facts.history.refuse(self.operation)?;
                }
                facts.leases.ended(*id, now)
            }
            (Error::Compacted, Operation::Read { revision, .. })
                if *revision <= facts.history.compactable =>
            {
                Ok(())
            }
            (Error::Compacted, Operation::Read { revision, .. })
                if facts.history.may_hide(*revision) =>
            {
                facts.coverage.hit("a read inside a gap is refused");
                Ok(())
            }
            (Error::Compacted | Error::FutureRevision, Operation::Compact { .. }) => Ok(()),
            (Error::FutureRevision, Operation::Read { serializable: true, .. }) => Ok(()),
            (Error::LeaseNotFound, Operation::Revoke { .. })
            | (Error::LeaseExists, Operation::Grant { .. }) => Ok(()),
            (Error::NoLeader | Error::NotLeader | Error::TooManyRequests | Error::NoSpace, _) => {
                if changes {
                    facts.history.refuse(self.operation)
                } else {
                    Ok(())
                }
            }
            (error, op_kind) => Err(format!("{op_kind:?} failed unexpectedly with {error:?}")),
        }
    }
}

fn into_response<R>(budgeted: BudgetedResponse<R>) -> R {
    budgeted.response
}

/// Maximum time between two requests of a client.
pub const PAUSE: u64 = 300 * MILLI;

fn swap(keys: &[String; 2], modified: i64, puts: [PutRequest; 2]) -> TxnRequest {
    let compare = Compare {
        result: CompareResult::Equal as i32,
        target: CompareTarget::Mod as i32,
        key: keys[0].clone().into(),
        target_union: Some(TargetUnion::ModRevision(modified)),
        ..Compare::default()
    };
    let read = RangeRequest { key: keys[0].clone().into(), ..RangeRequest::default() };
    let op = |request| RequestOp { request: Some(request) };
    TxnRequest {
        compare: vec![compare],
        success: puts.into_iter().map(|put| op(Op::RequestPut(put))).collect(),
        failure: vec![op(Op::RequestRange(read))],
    }
}

fn check_value(expected: Option<&Value>, actual: Option<&Value>) -> CheckResult {
    if expected == actual {
        Ok(())
    } else {
        Err(format!("the key held {expected:?}, but the client received {actual:?}"))
    }
}

fn value_of(row: &bramble_core::pb::mvccpb::KeyValue) -> Result<Value, String> {
    Value::of(&prost::Message::encode_to_vec(row))
}

fn rows_of(mut response: RangeResult, history: &History) -> Result<Vec<Value>, String> {
    let mut rows = Vec::new();
    let taken = response.rows.take_while(|row| {
        rows.push(Value::of(row));
        true
    });
    taken.map_err(|fault| history.unreadable(fault))?;
    rows.into_iter().collect()
}
