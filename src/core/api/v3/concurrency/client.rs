//! The in-process client of the services. It acts with the permissions of the request's caller.

use bytes::Bytes;
use prost::Message;

use super::{Failure, Prefix};
use crate::api::context::RequestContext;
use crate::api::v3::Api;
use crate::api::validate;
use crate::auth::Caller;
use crate::error::{Error, Fault};
use crate::mvcc::RangeResult;
use crate::pb::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::pb::etcdserverpb::request_op::Request;
use crate::pb::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest, RequestOp,
    TxnRequest, TxnResponse,
};
use crate::pb::mvccpb::KeyValue;
use crate::server::Handle;

/// TTL of the lease that is granted for a request without one (etcd's value). Nothing renews it.
const DEFAULT_TTL_SECS: i64 = 60;

#[derive(Clone)]
pub struct Client {
    server: Handle,
    caller: Caller,
}

/// The first key of a range, if it has any, and the revision at which it was read.
pub struct Found {
    pub kv: Option<KeyValue>,
    pub revision: i64,
}

impl Client {
    /// A client for the caller of a request.
    pub async fn of(api: &Api, ctx: &RequestContext<'_>) -> Result<Client, Failure> {
        Ok(Client { server: api.server.clone(), caller: api.identify(ctx).await? })
    }

    /// A client with all permissions.
    pub fn internal(server: Handle) -> Client {
        Client { server, caller: Caller::internal() }
    }

    /// The same user for a call that lasts. It outlives the token, but not the user's permissions.
    pub fn for_long_wait(self) -> Client {
        Client { caller: self.caller.without_revision(), ..self }
    }

    /// Returns `lease`, or a new lease if that is 0. The caller must be allowed to run `txn`, so
    /// that a request that will be denied grants nothing.
    pub async fn lease_or_default(
        &self,
        lease: i64,
        txn: impl FnOnce() -> TxnRequest,
    ) -> Result<i64, Failure> {
        if lease != 0 {
            return Ok(lease);
        }
        self.server.read_index().await?;
        self.server.check_txn(&self.caller, &txn())?;
        Ok(self.server.lease_grant(LeaseGrantRequest { id: 0, ttl: DEFAULT_TTL_SECS }).await?.0.id)
    }

    /// Runs a transaction through the log. It is durable when it is acknowledged, even if its keys
    /// have relaxed durability: a lock that a power failure revokes could have two holders.
    pub async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Failure> {
        validate::txn(&request, usize::MAX)?;
        Ok(self.server.strict_txn(&self.caller, request).await?.response)
    }

    /// Checks against the local state that the caller may read a range.
    pub fn check_read(&self, key: &[u8], range_end: &[u8]) -> Result<(), Failure> {
        Ok(self.server.check_read(&self.caller, key, range_end)?)
    }

    /// Reads the first key that `request` selects from the local state. The read is linearizable
    /// after [`Handle::read_index`].
    pub fn read_local(&self, request: &RangeRequest) -> Result<Found, Failure> {
        self.check_read(&request.key, &request.range_end)?;
        let RangeResult { revision, mut rows, .. } = self.server.range_local(request)?;
        // The rows may have been written after a revocation that followed the first check.
        self.check_read(&request.key, &request.range_end)?;
        let mut kv = None;
        let keep_first = |row: &[u8]| {
            kv = Some(KeyValue::decode(row).expect("rows are encoded KeyValues"));
            false
        };
        rows.take_while(keep_first).map_err(|fault| report(&self.server, fault))?;
        Ok(Found { kv, revision })
    }

    /// Reads the key that holds a lock or leads an election. The read is linearizable.
    pub async fn holder(&self, prefix: &Prefix) -> Result<Found, Failure> {
        self.server.read_index().await?;
        self.read_local(&prefix.first_created())
    }
}

/// Reports a fatal error, and returns the error for the client.
pub fn report(server: &Handle, fault: Fault) -> Error {
    server.fail(fault);
    Error::Stopped
}

/// A transaction that runs `request` if `key` has this create revision, which is 0 for a missing
/// key.
pub fn if_created_at(key: &Bytes, revision: i64, request: Request) -> TxnRequest {
    let compare = Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Create.into(),
        key: key.clone(),
        target_union: Some(TargetUnion::CreateRevision(revision)),
        ..Compare::default()
    };
    TxnRequest { compare: vec![compare], ..always(request) }
}

/// A transaction without a condition.
pub fn always(request: Request) -> TxnRequest {
    TxnRequest { success: vec![RequestOp { request: Some(request) }], ..TxnRequest::default() }
}

pub fn put(key: &Bytes, value: Bytes, lease: i64) -> Request {
    Request::RequestPut(PutRequest { key: key.clone(), value, lease, ..PutRequest::default() })
}

pub fn delete(key: &Bytes) -> Request {
    Request::RequestDeleteRange(DeleteRangeRequest {
        key: key.clone(),
        ..DeleteRangeRequest::default()
    })
}

/// The revision of the store after a transaction.
pub fn revision_of(response: &TxnResponse) -> i64 {
    response.header.as_ref().expect("the store sets the revision").revision
}
