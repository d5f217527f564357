//! Changes to users and roles, and the permission checks of reads. Writes are checked when they are
//! applied.

use super::{Handle, RequestError};
use crate::auth::{Access, AuthChange, AuthError, AuthState, Caller};
use crate::pb::etcdserverpb::TxnRequest;
use crate::server::state::auth::AuthEpoch;
use crate::server::state::command::Command;
use crate::server::state::request::Request;

impl Handle {
    /// Whether auth is enabled in the local state.
    pub fn auth_enabled(&self) -> bool {
        self.auth_epoch().is_enabled()
    }

    /// The auth revision of the local state.
    pub fn auth_revision(&self) -> u64 {
        self.read_auth(AuthState::revision)
    }

    /// A copy of the local users and roles.
    pub fn auth_state(&self) -> AuthState {
        self.read_auth(AuthState::clone)
    }

    /// A value that differs after every change of the local auth state.
    pub(crate) fn auth_epoch(&self) -> AuthEpoch {
        self.shared.state.auth.epoch()
    }

    /// Queries the local auth state. `query` must not call this handle.
    pub(crate) fn read_auth<T>(&self, query: impl FnOnce(&AuthState) -> T) -> T {
        query(&self.shared.state.auth.read().state)
    }

    /// Checks against the local state that `caller` may read a range.
    ///
    /// # Errors
    /// `UserEmpty`, `OldRevision` or `PermissionDenied`.
    pub fn check_read(
        &self,
        caller: &Caller,
        key: &[u8],
        range_end: &[u8],
    ) -> Result<(), AuthError> {
        self.shared.state.auth.check(|auth| auth.check_range(caller, Access::Read, key, range_end))
    }

    /// Checks against the local state that `caller` is authenticated and may run a transaction.
    ///
    /// # Errors
    /// As [`Handle::check_read`].
    pub fn check_txn(&self, caller: &Caller, txn: &TxnRequest) -> Result<(), AuthError> {
        let state = &self.shared.state;
        state
            .auth
            .check(|auth| auth.check_user(caller).and_then(|()| auth.check_txn(caller, txn, state)))
    }

    /// Checks against the local state that `caller` is authenticated and has `access` to all keys
    /// of a lease.
    pub(crate) fn check_lease(
        &self,
        caller: &Caller,
        access: Access,
        lease: i64,
    ) -> Result<(), AuthError> {
        let state = &self.shared.state;
        state.auth.check(|auth| {
            auth.check_user(caller).and_then(|()| auth.check_lease(caller, access, lease, state))
        })
    }

    /// Checks against the local state that `caller` has the root role.
    pub(crate) fn check_root(&self, caller: &Caller) -> Result<(), AuthError> {
        self.shared.state.auth.check(|auth| auth.check_root(caller))
    }

    /// Changes users or roles, or enables or disables auth. Returns the store's revision.
    ///
    /// # Errors
    /// As [`Handle::put`], or the reason why the change is invalid or denied. A change that holds a
    /// plain password is invalid.
    pub async fn change_auth(
        &self,
        caller: &Caller,
        change: AuthChange,
    ) -> Result<i64, RequestError> {
        if change.has_plain_password() || matches!(change, AuthChange::Login(_)) {
            return Err(AuthError::InvalidManagement.into());
        }
        self.submit_for_revision(Request::new(Command::Auth(Box::new(change)), caller.clone()))
            .await
    }

    /// The caller of the methods that take none. Whoever holds a handle is trusted. While auth is
    /// unused, no name is needed, and none counts towards `--max-request-bytes`.
    pub(super) fn trusted_caller(&self) -> Caller {
        if self.auth_epoch().is_used() { Caller::internal() } else { Caller::anonymous() }
    }

    /// Whether `caller` lacks the credentials that the local state requires.
    pub(crate) fn lacks_credentials(&self, caller: &Caller) -> bool {
        self.auth_enabled() && caller.is_anonymous()
    }

    /// Denies a caller that [lacks credentials](Handle::lacks_credentials), unless auth was
    /// disabled through another member. Call it before anything else: such a caller must neither
    /// learn about the store nor cause a log entry.
    pub(super) async fn deny_anonymous(&self) -> Result<(), RequestError> {
        self.read_index().await?;
        if self.auth_enabled() { Err(AuthError::UserEmpty.into()) } else { Ok(()) }
    }
}
