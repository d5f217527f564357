//! Lease expiry on the leader.
//!
//! Renewals and TTL queries are forwarded to the leader, and only the leader expires leases. A new
//! leader gives each lease its full TTL, or the logged remainder, plus two election timeouts and at
//! least 300 ms.
//!
//! A leader that is not the only voter acknowledges a renewal only within 200 ms of starting a
//! round of heartbeats that a quorum has confirmed, and starts a round if there is none. Any
//! successor is elected after that start, so its extension covers the renewal whatever timeouts the
//! two have.

use std::time::Duration;

use crate::error::Error;
use crate::lease::LeaseId;
use crate::metrics;
use crate::pb::etcdserverpb::{LeaseCheckpoint, LeaseCheckpointRequest, LeaseRevokeRequest};
use crate::server::message::{Responder, respond};
use crate::server::shared::Shared;
use crate::server::state::command::Command;

/// Most leases revoked per tick (etcd's value).
const REVOKES_PER_TICK: usize = 500;
/// Most leases whose remaining TTL is logged per tick.
const LEASE_CHECKPOINTS_PER_TICK: usize = 1000;

/// The revocations and lease checkpoints that the leader should propose now.
pub(super) fn due_commands(
    shared: &Shared,
    now: Duration,
) -> impl Iterator<Item = Command> + use<> {
    let (expired, due) = {
        let mut lessor = shared.lessor();
        (
            lessor.expired(now, REVOKES_PER_TICK),
            lessor.checkpoints_due(now, LEASE_CHECKPOINTS_PER_TICK),
        )
    };
    metrics::LEASES_EXPIRED.add(expired.len() as u64);
    let checkpoints: Vec<_> = due
        .into_iter()
        .map(|(id, remaining_ttl)| LeaseCheckpoint { id: id.0, remaining_ttl })
        .collect();
    let checkpoint = (!checkpoints.is_empty())
        .then_some(Command::LeaseCheckpoint(LeaseCheckpointRequest { checkpoints }));
    expired
        .into_iter()
        .map(|id| Command::LeaseRevoke(LeaseRevokeRequest { id: id.0 }))
        .chain(checkpoint)
}

/// Keepalives waiting for an expired lease to be revoked, with their start times.
///
/// A lease is gone only once its revocation is applied. Until then a new leader could extend it, so
/// a keepalive must not report it as missing.
#[derive(Default)]
pub(super) struct RevokeWaiters {
    waiters: Vec<(LeaseId, Duration, Responder<()>)>,
}

impl RevokeWaiters {
    pub fn add(&mut self, lease: LeaseId, now: Duration, responder: Responder<()>) {
        self.waiters.push((lease, now, responder));
    }

    /// Responds to the waiters whose lease is gone, that have timed out, or that must ask a new
    /// leader.
    pub fn poll(&mut self, now: Duration, timeout: Duration, is_leader: bool, shared: &Shared) {
        if self.waiters.is_empty() {
            return;
        }
        let lessor = shared.lessor();
        for (lease, since, responder) in std::mem::take(&mut self.waiters) {
            if !lessor.contains(lease) {
                respond(responder, Ok(()));
            } else if !is_leader {
                respond(responder, Err(Error::NotLeader));
            } else if since + timeout <= now {
                respond(responder, Err(Error::Timeout));
            } else {
                self.waiters.push((lease, since, responder));
            }
        }
    }
}
