//! The reasons for which a request fails authentication or authorization.

/// An auth error that is returned to a client. The API layer maps it to a gRPC code and etcd's
/// text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum AuthError {
    /// The request has no credentials, or names no user.
    UserEmpty,
    /// The token is malformed, unknown or expired.
    InvalidToken,
    /// Users or roles have changed since the caller was identified. It must authenticate again.
    OldRevision,
    /// The caller lacks a permission.
    PermissionDenied,
    /// The user does not exist or the password is wrong.
    AuthFailed,
    /// The user has no password to authenticate with, or the given hash is not base64.
    NoPasswordUser,
    /// The password is longer than the 72 bytes that bcrypt uses.
    PasswordTooLong,
    /// The member has only a public key, so it cannot issue tokens.
    VerifyOnly,
    /// Auth is disabled, so there is nothing to authenticate for.
    NotEnabled,
    /// Enabling auth requires the root user.
    RootUserMissing,
    /// Enabling auth requires the root user to have the root role.
    RootRoleMissing,
    /// A user with this name exists.
    UserExists,
    /// No user has this name.
    UserNotFound,
    /// The request names no role.
    RoleEmpty,
    /// A role with this name exists.
    RoleExists,
    /// No role has this name.
    RoleNotFound,
    /// The user does not have this role.
    RoleNotGranted,
    /// The request has no permission to grant.
    PermissionNotGiven,
    /// The role has no permission for exactly this range.
    PermissionNotGranted,
    /// The change would lock root out, or grants an empty range.
    InvalidManagement,
}
