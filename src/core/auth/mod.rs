//! Users, roles and permission checks, with the behaviour of etcd 3.7 (sans-I/O).
//!
//! [`AuthState`] is replicated: every member applies the same [`AuthChange`]s, and checks each
//! write against the [`Caller`] in its log entry. `docs/internals/auth.md` has the design and the
//! formats.

mod access;
mod caller;
mod change;
mod error;
pub(crate) mod password;
mod ranges;
mod simple_tokens;
mod state;
#[cfg(test)]
mod tests;

pub(crate) use access::{Access, LeaseKeys};
pub use caller::Caller;
pub use change::{AuthChange, Login};
pub use error::AuthError;
pub(crate) use simple_tokens::{
    SimpleToken, SimpleTokens, SnapshotTokens, TokenSecret, secrets_are_equal,
};
pub use state::AuthState;
pub(crate) use state::StoredAuth;

/// The name of both the user and the role that may do everything.
const ROOT: &str = "root";
