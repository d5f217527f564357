//! Proposes commands on behalf of a caller. The state machine checks the caller's permissions.

use futures_channel::oneshot;

use super::Handle;
use crate::auth::{AuthError, Caller};
use crate::error::Error;
use crate::metrics;
use crate::mvcc::BudgetedResponse;
use crate::pb::etcdserverpb::alarm_request::AlarmAction;
use crate::pb::etcdserverpb::{
    AlarmMember, AlarmRequest, CompactionRequest, DeleteRangeRequest, DeleteRangeResponse,
    LeaseRevokeRequest, PutRequest, PutResponse, TxnRequest, TxnResponse,
};
use crate::server::message::{Input, Proposal};
use crate::server::state::apply::Response;
use crate::server::state::command::Command;
use crate::server::state::request::Request;

/// Why a request that has a caller failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequestError {
    /// A failure that does not depend on the caller.
    Server(Error),
    /// The request was denied, or is an invalid auth change.
    Auth(AuthError),
}

impl From<Error> for RequestError {
    fn from(error: Error) -> RequestError {
        RequestError::Server(error)
    }
}

impl From<AuthError> for RequestError {
    fn from(error: AuthError) -> RequestError {
        RequestError::Auth(error)
    }
}

impl RequestError {
    /// The error for a trusted caller, which is denied only if this member has missed every auth
    /// change.
    pub(super) fn for_trusted(self) -> Error {
        match self {
            RequestError::Server(error) => error,
            RequestError::Auth(_) => Error::Unhealthy,
        }
    }
}

impl Handle {
    /// [`Handle::put`] on behalf of `caller`.
    ///
    /// # Errors
    /// Also `UserEmpty`, `OldRevision` and `PermissionDenied`.
    pub async fn put_as(
        &self,
        caller: &Caller,
        request: PutRequest,
    ) -> Result<BudgetedResponse<PutResponse>, RequestError> {
        match self.submit(Request::new(Command::Put(request), caller.clone())).await? {
            Response::Put(response) => Ok(response),
            other => unreachable!("unexpected response to a put: {other:?}"),
        }
    }

    /// [`Handle::delete_range`] on behalf of `caller`.
    ///
    /// # Errors
    /// As [`Handle::put_as`].
    pub async fn delete_range_as(
        &self,
        caller: &Caller,
        request: DeleteRangeRequest,
    ) -> Result<BudgetedResponse<DeleteRangeResponse>, RequestError> {
        match self.submit(Request::new(Command::DeleteRange(request), caller.clone())).await? {
            Response::DeleteRange(response) => Ok(response),
            other => unreachable!("unexpected response to a delete: {other:?}"),
        }
    }

    /// [`Handle::txn`] on behalf of `caller`.
    ///
    /// # Errors
    /// As [`Handle::put_as`].
    pub fn txn_as(
        &self,
        caller: &Caller,
        request: TxnRequest,
    ) -> impl Future<Output = Result<BudgetedResponse<TxnResponse>, RequestError>> {
        self.submit_txn(caller, request, false)
    }

    /// Like [`Handle::txn_as`], but durable before the response even if its keys have relaxed
    /// durability.
    ///
    /// # Errors
    /// As [`Handle::put_as`].
    pub async fn strict_txn(
        &self,
        caller: &Caller,
        request: TxnRequest,
    ) -> Result<BudgetedResponse<TxnResponse>, RequestError> {
        self.submit_txn(caller, request, true).await
    }

    /// This is no `async fn`, which would keep a second copy of `txn` in its future.
    fn submit_txn(
        &self,
        caller: &Caller,
        txn: TxnRequest,
        is_strict: bool,
    ) -> impl Future<Output = Result<BudgetedResponse<TxnResponse>, RequestError>> {
        let store = &self.shared.state.store;
        async move {
            if self.lacks_credentials(caller) {
                Box::pin(self.deny_anonymous()).await?;
            }
            if let Err(error) = store.admit_txn(&txn) {
                // The error reveals how many keys the ranges hold, or where the history has a gap.
                self.check_txn(caller, &txn)?;
                return Err(error.into());
            }
            match self
                .submit(Request { is_strict, ..Request::new(Command::Txn(txn), caller.clone()) })
                .await?
            {
                Response::Txn(response) => Ok(response),
                other => unreachable!("unexpected response to a transaction: {other:?}"),
            }
        }
    }

    /// [`Handle::lease_revoke`] on behalf of `caller`, who must be able to write all of the lease's
    /// keys.
    ///
    /// # Errors
    /// As [`Handle::put_as`].
    pub async fn lease_revoke_as(&self, caller: &Caller, id: i64) -> Result<i64, RequestError> {
        self.submit_for_revision(Request::new(
            Command::LeaseRevoke(LeaseRevokeRequest { id }),
            caller.clone(),
        ))
        .await
    }

    /// [`Handle::compact`] on behalf of `caller`, who must have the root role.
    pub(crate) async fn compact_as(
        &self,
        caller: &Caller,
        request: CompactionRequest,
    ) -> Result<i64, RequestError> {
        let compaction = Request {
            requires_root: true,
            ..Request::new(Command::Compaction(request), caller.clone())
        };
        let revision = self.submit_for_revision(compaction).await?;
        if request.physical {
            let (responder, result) = oneshot::channel();
            self.shared.inbox.push(Input::AwaitPhysicalCompaction(request.revision, responder));
            result.await.unwrap_or(Err(Error::Stopped))?;
        }
        Ok(revision)
    }

    /// [`Handle::alarm`] on behalf of `caller`, who must have the root role to raise or clear one.
    pub(crate) async fn alarm_as(
        &self,
        caller: &Caller,
        request: AlarmRequest,
    ) -> Result<Vec<AlarmMember>, RequestError> {
        let requires_root = request.action != AlarmAction::Get as i32;
        match self
            .submit(Request {
                requires_root,
                ..Request::new(Command::Alarm(request), caller.clone())
            })
            .await?
        {
            Response::Alarm(alarms) => Ok(alarms),
            other => unreachable!("unexpected response to an alarm request: {other:?}"),
        }
    }

    /// Replicates a request and returns the result of applying it.
    ///
    /// # Errors
    /// `RequestTooLarge`, `TooManyRequests`, `NoSpace`, `NoLeader`, `Stopped`, a denial, or a
    /// timeout, after which the outcome is unknown.
    pub(super) async fn submit(&self, mut request: Request) -> Result<Response, RequestError> {
        if self.lacks_credentials(&request.caller) && request.needs_caller() {
            Box::pin(self.deny_anonymous()).await?;
        }
        request.bypasses_alarm = self.shared.admit_command(&request.command)?;
        let _copies = self.shared.admit_copies(&request.command)?;
        let id = self.shared.request_ids.next();
        let data = request.encode(id);
        if data.len() > self.shared.admission.max_request_bytes() {
            return Err(Error::RequestTooLarge.into());
        }
        let _pending = metrics::PROPOSALS_PENDING.hold();
        let (responder, result) = oneshot::channel();
        self.shared.inbox.propose(Proposal {
            id,
            request,
            data,
            responder: Some(responder),
            accepted: None,
        })?;
        Ok(result.await.unwrap_or(Err(Error::Stopped))??)
    }

    /// Submits a request whose only result is the store's revision.
    pub(super) async fn submit_for_revision(&self, request: Request) -> Result<i64, RequestError> {
        match self.submit(request).await? {
            Response::Done(revision) => Ok(revision),
            other => unreachable!("unexpected response to a command: {other:?}"),
        }
    }

    /// Submits a command that needs no permission, and returns the store's revision.
    pub(super) async fn propose_for_revision(&self, command: Command) -> Result<i64, Error> {
        self.submit_for_revision(Request::new(command, Caller::anonymous()))
            .await
            .map_err(RequestError::for_trusted)
    }
}
