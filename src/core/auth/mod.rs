//! Users, roles and permission checks, with the behaviour of etcd 3.7 (sans-I/O).
//!
//! [`AuthState`] is replicated: every member applies the same [`AuthChange`]s, and checks each
//! write against the [`Caller`] in its log entry. `state.rs` has the formats.
//!
//! `server/state/auth.rs` holds the live state, `server/credentials/` has the JWTs and the workers
//! for bcrypt and signatures, and `server/handle/` has auth changes and logins. `api/identity.rs`
//! identifies the caller, `api/methods.rs` has each method's permission, and `api/v3/access.rs`
//! checks reads.
//!
//! # Where a request is checked
//!
//! - **A method that needs any user or root:** in dispatch, from the method table. A denial is
//!   confirmed after a read index.
//! - **Writes, lease revocations, auth changes:** at apply time, against the caller in the entry,
//!   so all members agree. Anonymous writes are denied first, before the checks of quota and size.
//! - **Compactions, alarms, member updates:** also at apply time, if the entry has `requires_root`.
//!   A lagging follower cannot let them through.
//! - **Membership changes, keepalives:** also on the leader, against the caller in the peer
//!   request.
//! - **Reads:** after the read index, and again after the read if the auth state changed meanwhile.
//! - **Watches:** at creation.
//!
//! Lease expiry, auto-compaction and alarms run as root with a revision that is never outdated.
//! `Handle` methods that take no caller are trusted in the same way, so clippy rejects their use in
//! `src/core/api` (`.clippy.toml`). Health probes read without a check and return no keys.
//!
//! While auth is disabled, each check is one atomic load. While it is enabled, a check takes a read
//! lock and searches the merged ranges of each of the user's roles. Auth entries never have relaxed
//! durability, and a relaxed write follows the auth entries that permitted it.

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
