//! Tracks which members are out of disk space.
//!
//! Commands that grow the store are rejected while no quorum has free space, so that deletions and
//! compactions, which need a little, can still free more. A leader with a full disk rejects writes
//! for the whole cluster, so it transfers leadership to a member with free space.
//!
//! The leader decides whether writes may grow the store. They may if its own disk has space and the
//! members with space form a quorum. A follower with a full disk lags until it has space again.
//!
//! A member with a full disk also frees the log that it keeps for absent followers, usually up to
//! 32 MiB, except for the last 4 MiB. A follower that has missed more gets a snapshot.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::raft::{Core, MemberId};
use crate::server::run::contacts::Contacts;

/// How often this member checks its disk.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often a follower with a full disk reports that to the leader.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// How long a disk-full report stays valid.
const DISK_FULL_REPORT_TTL: Duration = Duration::from_secs(6);

#[derive(Default)]
pub(in crate::server::run) struct DiskSpace {
    /// Members that reported a full disk, and when each report expires.
    full_peers: BTreeMap<MemberId, Duration>,
    is_full: bool,
    reported_at: Option<Duration>,
    checked_at: Option<Duration>,
}

impl DiskSpace {
    /// Records another member's disk-full report.
    pub fn on_peer_full(&mut self, member: MemberId, now: Duration) {
        self.full_peers.insert(member, now + DISK_FULL_REPORT_TTL);
    }

    /// If a check is due, expires old reports and returns true.
    pub fn start_check(&mut self, now: Duration) -> bool {
        if self.checked_at.is_some_and(|at| now < at + CHECK_INTERVAL) {
            return false;
        }
        self.checked_at = Some(now);
        self.full_peers.retain(|_, until| now < *until);
        true
    }

    /// Records the state of this member's disk. Returns true if it has just become full.
    pub fn set_full(&mut self, is_full: bool) -> bool {
        !std::mem::replace(&mut self.is_full, is_full) && is_full
    }

    pub fn is_full(&self) -> bool {
        self.is_full
    }

    pub fn is_peer_full(&self, member: MemberId) -> bool {
        self.full_peers.contains_key(&member)
    }

    /// Returns true if this follower should report its full disk to the leader now.
    pub fn claim_report(&mut self, now: Duration) -> bool {
        let is_due = self.is_full && self.reported_at.is_none_or(|at| now >= at + REPORT_INTERVAL);
        if is_due {
            self.reported_at = Some(now);
        }
        is_due
    }

    /// Whether nothing can be committed without a member whose disk is full.
    pub fn blocks_quorum(&self, core: &Core, contacts: &Contacts) -> bool {
        let voters = &core.conf().voters;
        let usable = voters.iter().filter(|voter| self.can_commit(**voter, core, contacts)).count();
        voters.iter().any(|voter| self.full_peers.contains_key(voter)) && 2 * usable <= voters.len()
    }

    /// Whether `member` is an active voter with free space.
    fn can_commit(&self, member: MemberId, core: &Core, contacts: &Contacts) -> bool {
        let is_full =
            if member == core.id() { self.is_full } else { self.full_peers.contains_key(&member) };
        !is_full
            && core.conf().is_voter(member)
            && (member == core.id() || contacts.is_active(member))
    }
}
