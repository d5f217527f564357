//! Permission checks. All of them pass while auth is disabled.
//!
//! # What each request needs
//!
//! A permission must cover the request's whole range, whichever keys exist.
//!
//! - **Range, RangeStream, Watch:** read.
//! - **Put, DeleteRange:** write; also read with `prev_kv`. A put with a lease needs write on all
//!   of the lease's keys.
//! - **Txn:** read on the compares, and the permissions of all operations in both branches, at any
//!   depth.
//! - **LeaseRevoke, LeaseKeepAlive:** any user with write on the lease's keys.
//! - **LeaseTimeToLive with keys, LeaseLeases:** any user with read on the keys of that lease, or
//!   of all leases.
//! - **Locks and elections:** the permissions for the keys below the name.
//! - **LeaseGrant, LeaseTimeToLive, MemberList, Status, listing alarms:** any user.
//! - **UserGet, RoleGet:** that user, a holder of that role, or the `root` role.
//! - **Compact, Snapshot and all other Maintenance, Cluster and Auth calls:** the `root` role.
//! - **Authenticate, AuthStatus, gRPC health, `/health`, `/livez`, `/readyz`, `/version`,
//!   `/metrics`:** nothing.
//!
//! Clients of etcd authenticate again when a token is rejected.
//!
//! # Edge cases that differ from etcd
//!
//! `docs/tls.md` lists the differences that clients are likely to meet. These are the others:
//!
//! - A caller who lacks the user or role that a method needs gets that error before any error about
//!   the request's fields.
//! - A client without credentials never gets `database space exceeded`.
//! - An inverted range, which is empty, needs the permission for its start. etcd's verdict depends
//!   on the user's other permissions.
//! - A transaction without keys accepts an outdated JWT.
//! - An anonymous `UserGet` for the empty name fails with `user name is empty`.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::ranges::{End, RangeSet, Union};
use super::state::User;
use super::{AuthError, AuthState, Caller};
use crate::pb::etcdserverpb::request_op::Request;
use crate::pb::etcdserverpb::{DeleteRangeRequest, PutRequest, TxnRequest};

/// The kind of access that a request needs to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    Write,
}

/// The keys that are attached to leases.
pub(crate) trait LeaseKeys {
    /// The first key of `lease` at or after `from`. An unknown lease has no keys.
    fn first_key(&self, lease: i64, from: &[u8]) -> Option<Bytes>;
}

impl AuthState {
    /// Requires credentials. As in etcd, a certificate's common name need not be a known user.
    pub(crate) fn check_user(&self, caller: &Caller) -> Result<(), AuthError> {
        if self.is_enabled && caller.is_anonymous() { Err(AuthError::UserEmpty) } else { Ok(()) }
    }

    /// Requires the root role. The caller's revision is not checked, so that one JWT can make
    /// several changes.
    pub(crate) fn check_root(&self, caller: &Caller) -> Result<(), AuthError> {
        if !self.is_enabled {
            return Ok(());
        }
        self.check_user(caller)?;
        let user = self.users.get(caller.name()).ok_or(AuthError::UserNotFound)?;
        if user.is_root() { Ok(()) } else { Err(AuthError::PermissionDenied) }
    }

    /// Requires `access` to every possible key in a range, whether or not it exists.
    pub(crate) fn check_range(
        &self,
        caller: &Caller,
        access: Access,
        key: &[u8],
        range_end: &[u8],
    ) -> Result<(), AuthError> {
        if !self.is_enabled {
            return Ok(());
        }
        let user = self.current_user(caller)?;
        if user.is_root() || self.granted(user, access).covers(key, range_end) {
            Ok(())
        } else {
            Err(AuthError::PermissionDenied)
        }
    }

    /// The user of a caller whose credentials are up to date.
    fn current_user(&self, caller: &Caller) -> Result<&User, AuthError> {
        match caller.revision() {
            0 => Err(AuthError::UserEmpty),
            revision if revision < self.revision => Err(AuthError::OldRevision),
            _ => self.users.get(caller.name()).ok_or(AuthError::PermissionDenied),
        }
    }

    /// The ranges to which the roles of `user` grant `access`.
    fn granted<'a>(
        &'a self,
        user: &'a User,
        access: Access,
    ) -> Union<impl Iterator<Item = &'a RangeSet> + Clone> {
        Union(user.roles.iter().filter_map(|name| self.roles.get(name)).map(
            move |role| match access {
                Access::Read => &role.readable,
                Access::Write => &role.writable,
            },
        ))
    }

    /// Requires `access` to every key that is attached to `lease`. The cost is one search per
    /// granted range that holds such keys, however many they are.
    pub(crate) fn check_lease(
        &self,
        caller: &Caller,
        access: Access,
        lease: i64,
        keys: &dyn LeaseKeys,
    ) -> Result<(), AuthError> {
        if lease == 0 || self.check_root(caller).is_ok() {
            return Ok(());
        }
        let mut from: &[u8] = b"";
        while let Some(key) = keys.first_key(lease, from) {
            match self
                .granted(self.current_user(caller)?, access)
                .end_from(&key)
                .ok_or(AuthError::PermissionDenied)?
            {
                End::Before(end) => from = end,
                End::Unbounded => break,
            }
        }
        Ok(())
    }

    pub(crate) fn check_put(
        &self,
        caller: &Caller,
        put: &PutRequest,
        keys: &dyn LeaseKeys,
    ) -> Result<(), AuthError> {
        self.check_put_key(caller, put)?;
        // A put that uses a lease needs its other keys too. Otherwise it could keep the lease's
        // owner from renewing or revoking it.
        self.check_lease(caller, Access::Write, put.lease, keys)
    }

    fn check_put_key(&self, caller: &Caller, put: &PutRequest) -> Result<(), AuthError> {
        self.check_range(caller, Access::Write, &put.key, b"")?;
        if put.prev_kv { self.check_range(caller, Access::Read, &put.key, b"") } else { Ok(()) }
    }

    pub(crate) fn check_delete(
        &self,
        caller: &Caller,
        delete: &DeleteRangeRequest,
    ) -> Result<(), AuthError> {
        self.check_range(caller, Access::Write, &delete.key, &delete.range_end)?;
        if delete.prev_kv {
            self.check_range(caller, Access::Read, &delete.key, &delete.range_end)
        } else {
            Ok(())
        }
    }

    /// Checks the compares and both branches, whichever would run, and each of their leases once.
    pub(crate) fn check_txn(
        &self,
        caller: &Caller,
        txn: &TxnRequest,
        keys: &dyn LeaseKeys,
    ) -> Result<(), AuthError> {
        let mut leases = BTreeSet::new();
        self.check_txn_keys(caller, txn, &mut leases)?;
        leases
            .into_iter()
            .try_for_each(|lease| self.check_lease(caller, Access::Write, lease, keys))
    }

    /// Checks the keys that a transaction names, and collects the leases of its puts. Decoding
    /// bounds the recursion.
    fn check_txn_keys(
        &self,
        caller: &Caller,
        txn: &TxnRequest,
        leases: &mut BTreeSet<i64>,
    ) -> Result<(), AuthError> {
        txn.compare.iter().try_for_each(|compare| {
            self.check_range(caller, Access::Read, &compare.key, &compare.range_end)
        })?;
        txn.success.iter().chain(&txn.failure).try_for_each(|op| match &op.request {
            Some(Request::RequestRange(range)) => {
                self.check_range(caller, Access::Read, &range.key, &range.range_end)
            }
            Some(Request::RequestPut(put)) => {
                if put.lease != 0 {
                    leases.insert(put.lease);
                }
                self.check_put_key(caller, put)
            }
            Some(Request::RequestDeleteRange(delete)) => self.check_delete(caller, delete),
            Some(Request::RequestTxn(nested)) => self.check_txn_keys(caller, nested, leases),
            None => Ok(()),
        })
    }
}
