//! Leases: ids with a time to live (TTL) and attached keys, like etcd's lessor.
//!
//! The module is sans-I/O. The caller passes `now`, a monotonic `Duration` since a fixed instant.
//! The lessor only reports expired leases: the event loop proposes their revocation, and a lease is
//! removed when that entry is applied.
//!
//! Invariants:
//! - A key is attached to at most one lease.
//! - Only the leader's lessor tracks deadlines.
//! - No lease expires earlier than the last response to its client promised.
//! - Grants, revocations, attachments and lease checkpoints come from the Raft log, so all members
//!   agree on them.
//!
//! A *lease checkpoint* is a log entry that records a lease's remaining TTL, as in etcd. It is
//! unrelated to the storage checkpoint.

mod lessor;

use std::fmt;

pub(crate) use lessor::MAX_TTL_SECS;
pub use lessor::{Config, LeaseRecord, Lessor, Renewal, TimeToLive};

/// A lease's id: any number except 0, which the client may choose. `Display` prints hexadecimal, as
/// etcd's tools do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseId(pub i64);

impl LeaseId {
    /// Stands for "no lease" on the wire.
    pub(crate) const NONE: LeaseId = LeaseId(0);
}

impl fmt::Display for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}
