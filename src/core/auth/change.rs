//! The auth commands in the Raft log, and their effects. Each has exactly the effect that it has in
//! etcd, including on the auth revision, so that the entries of etcd's WAL can be applied.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;

use super::state::{Role, User};
use super::{AuthError, AuthState, Caller, ROOT, ranges};
use crate::pb::authpb::Permission;
use crate::pb::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthRoleDeleteRequest,
    AuthRoleGrantPermissionRequest, AuthRoleRevokePermissionRequest, AuthUserAddRequest,
    AuthUserChangePasswordRequest, AuthUserDeleteRequest, AuthUserGrantRoleRequest,
    AuthUserRevokeRoleRequest,
};

/// An auth command. The tags are the field numbers of etcd's `InternalRaftRequest`.
#[derive(Clone, PartialEq, prost::Oneof)]
#[prost(skip_debug)]
#[non_exhaustive]
pub enum AuthChange {
    #[prost(message, tag = "1000")]
    Enable(AuthEnableRequest),
    #[prost(message, tag = "1011")]
    Disable(AuthDisableRequest),
    #[prost(message, tag = "1012")]
    Login(Login),
    #[prost(message, tag = "1100")]
    UserAdd(AuthUserAddRequest),
    #[prost(message, tag = "1101")]
    UserDelete(AuthUserDeleteRequest),
    #[prost(message, tag = "1103")]
    UserChangePassword(AuthUserChangePasswordRequest),
    #[prost(message, tag = "1104")]
    UserGrantRole(AuthUserGrantRoleRequest),
    #[prost(message, tag = "1105")]
    UserRevokeRole(AuthUserRevokeRoleRequest),
    #[prost(message, tag = "1200")]
    RoleAdd(AuthRoleAddRequest),
    #[prost(message, tag = "1201")]
    RoleDelete(AuthRoleDeleteRequest),
    #[prost(message, tag = "1203")]
    RoleGrantPermission(AuthRoleGrantPermissionRequest),
    #[prost(message, tag = "1204")]
    RoleRevokePermission(AuthRoleRevokePermissionRequest),
}

/// Makes a simple token valid on every member.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Login {
    /// The user, whose password the proposer has verified.
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    /// The SHA-256 of the token's secret.
    #[prost(bytes = "vec", tag = "100")]
    pub(crate) digest: Vec<u8>,
}

/// Names the change for the log, without passwords, hashes or digests.
impl fmt::Debug for AuthChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            AuthChange::Enable(_) => f.write_str("enable auth"),
            AuthChange::Disable(_) => f.write_str("disable auth"),
            AuthChange::Login(login) => write!(f, "authenticate user {:?}", login.name),
            AuthChange::UserAdd(add) => write!(f, "add user {:?}", add.name),
            AuthChange::UserDelete(delete) => write!(f, "delete user {:?}", delete.name),
            AuthChange::UserChangePassword(change) => {
                write!(f, "change the password of user {:?}", change.name)
            }
            AuthChange::UserGrantRole(grant) => {
                write!(f, "grant role {:?} to user {:?}", grant.role, grant.user)
            }
            AuthChange::UserRevokeRole(revoke) => {
                write!(f, "revoke role {:?} from user {:?}", revoke.role, revoke.name)
            }
            AuthChange::RoleAdd(add) => write!(f, "add role {:?}", add.name),
            AuthChange::RoleDelete(delete) => write!(f, "delete role {:?}", delete.role),
            AuthChange::RoleGrantPermission(grant) => {
                write!(f, "grant a permission to role {:?}", grant.name)
            }
            AuthChange::RoleRevokePermission(revoke) => {
                write!(f, "revoke a permission from role {:?}", revoke.role)
            }
        }
    }
}

impl AuthChange {
    /// Whether the change holds a password instead of its hash. Such a change must not be proposed.
    pub(crate) fn has_plain_password(&self) -> bool {
        match self {
            AuthChange::UserAdd(add) => !add.password.is_empty(),
            AuthChange::UserChangePassword(change) => !change.password.is_empty(),
            _ => false,
        }
    }
}

/// Whether a successful change increments the auth revision.
#[derive(PartialEq)]
enum Revision {
    Increment,
    Keep,
}

type Outcome = Result<Revision, AuthError>;

impl AuthState {
    /// Applies a change on behalf of `caller`. A failed change has no effect.
    pub(crate) fn apply(&mut self, caller: &Caller, change: &AuthChange) -> Result<(), AuthError> {
        if !matches!(change, AuthChange::Login(_)) {
            self.check_root(caller)?;
        }
        let revision = match change {
            AuthChange::Enable(_) => self.enable(),
            AuthChange::Disable(_) => Ok(if std::mem::take(&mut self.is_enabled) {
                Revision::Increment
            } else {
                Revision::Keep
            }),
            AuthChange::Login(login) => self.check_login(caller, login),
            AuthChange::UserAdd(add) => self.add_user(add),
            AuthChange::UserDelete(delete) => self.delete_user(&delete.name),
            AuthChange::UserChangePassword(change) => self.change_password(change),
            AuthChange::UserGrantRole(grant) => self.grant_role(&grant.user, &grant.role),
            AuthChange::UserRevokeRole(revoke) => self.revoke_role(&revoke.name, &revoke.role),
            AuthChange::RoleAdd(add) => self.add_role(&add.name),
            AuthChange::RoleDelete(delete) => self.delete_role(&delete.role),
            AuthChange::RoleGrantPermission(grant) => self.grant_permission(grant),
            AuthChange::RoleRevokePermission(revoke) => self.revoke_permission(revoke),
        }?;
        self.revision += u64::from(revision == Revision::Increment);
        Ok(())
    }

    fn enable(&mut self) -> Outcome {
        self.check_root_exists()?;
        self.is_enabled = true;
        Ok(Revision::Keep)
    }

    /// The caller's revision is the one at which the password was verified.
    fn check_login(&self, caller: &Caller, login: &Login) -> Outcome {
        self.password_hash(&login.name)?;
        if caller.revision() < self.revision {
            Err(AuthError::OldRevision)
        } else {
            Ok(Revision::Keep)
        }
    }

    fn add_user(&mut self, add: &AuthUserAddRequest) -> Outcome {
        if add.name.is_empty() {
            return Err(AuthError::UserEmpty);
        }
        if self.users.contains_key(&*add.name) {
            return Err(AuthError::UserExists);
        }
        let mut user = User { options: Some(add.options.unwrap_or_default()), ..User::default() };
        user.password = stored_hash(&user, &add.hashed_password)?;
        self.users.insert(add.name.as_str().into(), user);
        Ok(Revision::Increment)
    }

    fn delete_user(&mut self, name: &str) -> Outcome {
        if self.is_enabled && name == ROOT {
            return Err(AuthError::InvalidManagement);
        }
        self.users.remove(name).ok_or(AuthError::UserNotFound)?;
        Ok(Revision::Increment)
    }

    fn change_password(&mut self, change: &AuthUserChangePasswordRequest) -> Outcome {
        let user = self.users.get_mut(&*change.name).ok_or(AuthError::UserNotFound)?;
        user.password = stored_hash(user, &change.hashed_password)?;
        Ok(Revision::Increment)
    }

    fn grant_role(&mut self, name: &str, role: &str) -> Outcome {
        let user = self.users.get_mut(name).ok_or(AuthError::UserNotFound)?;
        // The root role is built in, and may be granted without having been added.
        if role != ROOT && !self.roles.contains_key(role) {
            return Err(AuthError::RoleNotFound);
        }
        let Err(position) = user.roles.binary_search_by(|granted| granted.as_str().cmp(role))
        else {
            return Ok(Revision::Keep);
        };
        user.roles.insert(position, role.to_owned());
        Ok(Revision::Increment)
    }

    fn revoke_role(&mut self, name: &str, role: &str) -> Outcome {
        if self.is_enabled && name == ROOT && role == ROOT {
            return Err(AuthError::InvalidManagement);
        }
        let user = self.users.get_mut(name).ok_or(AuthError::UserNotFound)?;
        if !user.has_role(role) {
            return Err(AuthError::RoleNotGranted);
        }
        user.roles.retain(|granted| granted != role);
        Ok(Revision::Increment)
    }

    fn add_role(&mut self, role: &str) -> Outcome {
        if role.is_empty() {
            return Err(AuthError::RoleEmpty);
        }
        if self.roles.contains_key(role) {
            return Err(AuthError::RoleExists);
        }
        self.roles.insert(role.to_owned(), Role::default());
        Ok(Revision::Increment)
    }

    fn delete_role(&mut self, role: &str) -> Outcome {
        if self.is_enabled && role == ROOT {
            return Err(AuthError::InvalidManagement);
        }
        self.roles.remove(role).ok_or(AuthError::RoleNotFound)?;
        for user in self.users.values_mut() {
            user.roles.retain(|granted| granted != role);
        }
        Ok(Revision::Increment)
    }

    fn grant_permission(&mut self, grant: &AuthRoleGrantPermissionRequest) -> Outcome {
        let Permission { perm_type, key, range_end } =
            grant.perm.as_ref().ok_or(AuthError::PermissionNotGiven)?;
        if !ranges::is_valid(key, range_end) {
            return Err(AuthError::InvalidManagement);
        }
        let role = self.roles.get_mut(&grant.name).ok_or(AuthError::RoleNotFound)?;
        let permissions = &mut role.permissions;
        // etcd compares only with the first permission for this key, so a role can list a range
        // twice.
        match permissions
            .iter_mut()
            .find(|granted| granted.key == key)
            .filter(|granted| granted.range_end == range_end)
        {
            Some(granted) => granted.perm_type = *perm_type,
            None => {
                // Copied, because the request's bytes keep a whole receive buffer alive.
                let [key, range_end] = [key, range_end].map(|bytes| Bytes::copy_from_slice(bytes));
                let position = permissions.partition_point(|granted| granted.key <= key);
                permissions.insert(position, Permission { perm_type: *perm_type, key, range_end });
            }
        }
        role.merge_ranges();
        Ok(Revision::Increment)
    }

    fn revoke_permission(&mut self, revoke: &AuthRoleRevokePermissionRequest) -> Outcome {
        let role = self.roles.get_mut(&revoke.role).ok_or(AuthError::RoleNotFound)?;
        let permissions = &mut role.permissions;
        let before = permissions.len();
        permissions
            .retain(|granted| granted.key != revoke.key || granted.range_end != revoke.range_end);
        if permissions.len() == before {
            return Err(AuthError::PermissionNotGranted);
        }
        role.merge_ranges();
        Ok(Revision::Increment)
    }
}

/// The hash to store for `user`.
fn stored_hash(user: &User, hash_base64: &str) -> Result<Bytes, AuthError> {
    if user.is_passwordless() {
        return Ok(Bytes::new());
    }
    STANDARD.decode(hash_base64).map(Bytes::from).or(Err(AuthError::NoPasswordUser))
}
