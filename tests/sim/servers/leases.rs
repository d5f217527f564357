//! Checks that no lease expires early. A lease must last for the TTL of its last acknowledged
//! renewal, measured on the fastest clock. The deletion of its keys reveals its expiry.

use std::collections::BTreeMap;

use super::clients::Operation;
use super::history::Value;
use super::machine::FASTEST;
use super::timing::Timing;
use super::world::{SECOND, World};
use crate::checker::CheckResult;

#[derive(Default)]
pub struct Leases(BTreeMap<i64, Lease>);

#[derive(Default)]
struct Lease {
    /// The earliest time at which the lease may expire.
    until: u64,
    /// A client has requested its revocation.
    revoked: bool,
    /// When the lease was first seen to be gone.
    ended: Option<u64>,
}

impl Leases {
    /// Records a grant or renewal, requested at `started`, that returned `ttl_secs`.
    pub fn promised(&mut self, id: i64, ttl_secs: i64, started: u64) -> CheckResult {
        let lease = self.0.entry(id).or_default();
        let until = started + ttl_secs.unsigned_abs() * SECOND * 1000 / FASTEST;
        lease.until = lease.until.max(until);
        match lease.ended {
            Some(ended) if ended < until && !lease.revoked => {
                Err(format!("lease {id} was promised until {until}, and had ended at {ended}"))
            }
            _ => Ok(()),
        }
    }

    /// Records that a client requested the lease's revocation.
    pub fn revoke(&mut self, id: i64) {
        self.0.entry(id).or_default().revoked = true;
    }

    /// Records the deletion of a key that only the end of its lease can delete.
    pub fn key_deleted(&mut self, value: &Value, now: u64) -> CheckResult {
        self.ended(value.lease, now).map_err(|why| format!("{} is gone: {why}", value.key))
    }

    /// Records that a lease is gone, and checks that this is not too early.
    pub fn ended(&mut self, id: i64, now: u64) -> CheckResult {
        let lease = self.0.entry(id).or_default();
        lease.ended.get_or_insert(now);
        if now < lease.until && !lease.revoked {
            return Err(format!(
                "lease {id} ends at {now}, and was promised until {}",
                lease.until
            ));
        }
        Ok(())
    }

    /// Leases that a client may still believe to exist.
    pub fn renewed(&self) -> Vec<i64> {
        self.0
            .iter()
            .filter(|(_, lease)| lease.until > 0 && !lease.revoked)
            .map(|(id, _)| *id)
            .collect()
    }

    /// Granted leases that are not known to be gone.
    pub fn known(&self) -> Vec<i64> {
        self.0
            .iter()
            .filter(|(_, lease)| lease.until > 0 && !lease.revoked && lease.ended.is_none())
            .map(|(id, _)| *id)
            .collect()
    }
}

/// A leader with a full disk applies nothing ahead of its WAL, so the follower acknowledges the
/// grant first. The run fails if the leader then reports the lease as not found.
#[test]
fn leader_that_has_not_applied_a_grant_does_not_deny_the_lease() {
    let mut world = World::calm(1, 3, &[Timing::Default]);
    let leader = world.leader();
    let followers = world.followers();
    world.machine(leader).disk.set_refuses_writes(true);
    // The leader must notice its full disk before the grant is committed.
    for follower in &followers {
        world.machine(*follower).slow = 5;
    }
    world.call(followers[0], Operation::Grant { id: 7, ttl: 60 });
    assert_eq!(world.facts.leases.known(), [7]);
    assert_eq!(world.leaders(), [leader]);
    assert_eq!(
        world.machines[&leader].running.as_ref().unwrap().server.handle().leases(),
        [0_i64; 0]
    );
    world.call(followers[0], Operation::TimeToLive { id: 7 });
    assert_eq!(world.facts.leases.known(), [7]);
}
