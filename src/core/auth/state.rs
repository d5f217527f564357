//! The users and roles, their stored form, and the queries of the Auth service.
//!
//! # Formats
//!
//! Log entries are etcd's `InternalRaftRequest`, with `username` and `auth_revision` in the header.
//! Fields 1000 to 1204 have etcd's effects, which the conversion of etcd's WAL relies on. Queries
//! are not logged. Bramble adds field 100 to the header (`requires_root`) and to the Authenticate
//! entry (the digest). Entries hold password hashes, never passwords.
//!
//! The state is *used* once any change has taken effect. Until then it is not stored.
//! `docs/internals/formats.md` has its form in a checkpoint, a Raft snapshot and a backup.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use super::ranges::RangeSet;
use super::{AuthError, Caller, ROOT};
use crate::pb::authpb::permission::Type;
use crate::pb::authpb::{self, Permission, UserAddOptions};

/// The replicated auth state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthState {
    pub(super) is_enabled: bool,
    pub(super) revision: u64,
    pub(super) users: BTreeMap<Arc<str>, User>,
    pub(super) roles: BTreeMap<String, Role>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Role {
    /// Sorted by key.
    pub permissions: Vec<Permission>,
    // Derived from the permissions by `Role::merge_ranges`.
    pub readable: RangeSet,
    pub writable: RangeSet,
}

impl Role {
    /// Recomputes the ranges. Call this after a change to the permissions.
    pub fn merge_ranges(&mut self) {
        let granted = |access: Type| {
            let grants_access = |perm: &&Permission| {
                [access as i32, Type::Readwrite as i32].contains(&perm.perm_type)
            };
            RangeSet::of(
                self.permissions
                    .iter()
                    .filter(grants_access)
                    .map(|perm| (&perm.key, &perm.range_end)),
            )
        };
        self.readable = granted(Type::Read);
        self.writable = granted(Type::Write);
    }
}

#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct User {
    /// A bcrypt hash; empty if the user has no password.
    pub password: Bytes,
    pub options: Option<UserAddOptions>,
    /// Sorted by name.
    pub roles: Vec<String>,
}

/// Omits the password hash.
impl fmt::Debug for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("User")
            .field("roles", &self.roles)
            .field("options", &self.options)
            .finish_non_exhaustive()
    }
}

impl User {
    pub fn is_root(&self) -> bool {
        self.has_role(ROOT)
    }

    pub fn has_role(&self, role: &str) -> bool {
        self.roles.iter().any(|granted| granted == role)
    }

    pub fn is_passwordless(&self) -> bool {
        self.options.is_some_and(|options| options.no_password)
    }
}

/// The auth state as a checkpoint stores it. Users and roles are in etcd's encoding, sorted by
/// name.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct StoredAuth {
    #[prost(bool, tag = "1")]
    pub is_enabled: bool,
    #[prost(uint64, tag = "2")]
    pub revision: u64,
    #[prost(message, repeated, tag = "3")]
    pub users: Vec<authpb::User>,
    #[prost(message, repeated, tag = "4")]
    pub roles: Vec<authpb::Role>,
}

impl Default for AuthState {
    fn default() -> AuthState {
        AuthState { is_enabled: false, revision: 1, users: BTreeMap::new(), roles: BTreeMap::new() }
    }
}

impl AuthState {
    /// Whether requests need permissions.
    pub fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// The auth revision, which starts at 1 and counts changes.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Whether any change was ever applied. Only then is the state stored.
    pub(crate) fn is_used(&self) -> bool {
        *self != AuthState::default()
    }

    pub(crate) fn to_stored(&self) -> StoredAuth {
        let user = |(name, user): (&Arc<str>, &User)| authpb::User {
            name: Bytes::copy_from_slice(name.as_bytes()),
            password: user.password.clone(),
            roles: user.roles.clone(),
            options: user.options,
        };
        let role = |(name, role): (&String, &Role)| authpb::Role {
            name: name.clone().into(),
            key_permission: role.permissions.clone(),
        };
        let users = self.users.iter().map(user).collect();
        let roles = self.roles.iter().map(role).collect();
        StoredAuth { is_enabled: self.is_enabled, revision: self.revision, users, roles }
    }

    /// # Errors
    /// A phrase that names the defect of `stored`.
    pub(crate) fn from_stored(stored: StoredAuth) -> Result<AuthState, &'static str> {
        let text = |name: &[u8]| match str::from_utf8(name) {
            Ok(name) if !name.is_empty() => Ok(name.to_owned()),
            _ => Err("the name of a user or role is empty or not UTF-8"),
        };
        if stored.revision > i64::MAX as u64 {
            return Err("the auth revision is out of range");
        }
        let mut state = AuthState {
            is_enabled: stored.is_enabled,
            revision: stored.revision.max(1),
            ..AuthState::default()
        };
        for authpb::Role { name, key_permission } in stored.roles {
            let mut role = Role { permissions: key_permission, ..Role::default() };
            role.merge_ranges();
            state.roles.insert(text(&name)?, role);
        }
        for authpb::User { name, password, roles, options } in stored.users {
            let mut user = User { password, options, roles };
            user.roles.sort_unstable();
            state.users.insert(text(&name)?.into(), user);
        }
        if state.is_enabled && state.check_root_exists().is_err() {
            return Err("auth is enabled without a root user that has the root role");
        }
        Ok(state)
    }

    pub(super) fn check_root_exists(&self) -> Result<(), AuthError> {
        let root = self.users.get(ROOT).ok_or(AuthError::RootUserMissing)?;
        if root.is_root() { Ok(()) } else { Err(AuthError::RootRoleMissing) }
    }

    /// The user `name` at the current revision. The user need not exist.
    pub(crate) fn caller(&self, name: &str) -> Caller {
        let name =
            self.users.get_key_value(name).map_or_else(|| name.into(), |(name, _)| name.clone());
        Caller::user(name, self.revision)
    }

    /// The hash that the password of user `name` must match.
    pub(crate) fn password_hash(&self, name: &str) -> Result<Bytes, AuthError> {
        if !self.is_enabled {
            return Err(AuthError::NotEnabled);
        }
        let user = self.users.get(name).ok_or(AuthError::AuthFailed)?;
        if user.is_passwordless() {
            Err(AuthError::NoPasswordUser)
        } else {
            Ok(user.password.clone())
        }
    }

    /// `UserList`, which requires the root role.
    pub(crate) fn user_names(&self, caller: &Caller) -> Result<Vec<String>, AuthError> {
        self.check_root(caller)?;
        Ok(self.users.keys().map(|name| name.to_string()).collect())
    }

    /// `RoleList`, which requires the root role.
    pub(crate) fn role_names(&self, caller: &Caller) -> Result<Vec<String>, AuthError> {
        self.check_root(caller)?;
        Ok(self.roles.keys().cloned().collect())
    }

    /// `UserGet`. A user may query itself.
    pub(crate) fn roles_of(&self, caller: &Caller, name: &str) -> Result<Vec<String>, AuthError> {
        if caller.name() != name {
            self.check_root(caller)?;
        }
        Ok(self.users.get(name).ok_or(AuthError::UserNotFound)?.roles.clone())
    }

    /// `RoleGet`. A user may query its own roles.
    pub(crate) fn permissions_of(
        &self,
        caller: &Caller,
        role: &str,
    ) -> Result<Vec<Permission>, AuthError> {
        if !self.users.get(caller.name()).is_some_and(|user| user.has_role(role)) {
            self.check_root(caller)?;
        }
        let permissions = &self.roles.get(role).ok_or(AuthError::RoleNotFound)?.permissions;
        let everything = Permission {
            perm_type: Type::Readwrite.into(),
            key: Bytes::new(),
            range_end: Bytes::from_static(&[0]),
        };
        Ok(if role == ROOT { vec![everything] } else { permissions.clone() })
    }
}
