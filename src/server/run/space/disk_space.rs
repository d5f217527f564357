//! Tracks which members are out of disk space.
//!
//! Commands that grow the store are rejected while no quorum has free space, so that deletions and
//! compactions, which need a little, can still free more. A leader with a full disk rejects writes for
//! the whole cluster, so it transfers leadership to a member with free space.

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
/// How long a leader with a full disk waits before a transfer. A checkpoint may free space, and by
/// then the other full members have reported.
const TRANSFER_DELAY: Duration = Duration::from_secs(5);
/// Interval between transfer attempts. It is long because a transfer blocks proposals.
const TRANSFER_RETRY: Duration = Duration::from_secs(60);
const URGENT_TRANSFER_RETRY: Duration = Duration::from_secs(20);
/// Largest log lag of a leadership transfer target, in entries.
const MAX_TRANSFER_LAG: u64 = 1000;

#[derive(Default)]
pub(in crate::server::run) struct DiskSpace {
    /// Members that reported a full disk, and when each report expires.
    full_peers: BTreeMap<MemberId, Duration>,
    /// Since when this member's disk has been full.
    full_since: Option<Duration>,
    reported_at: Option<Duration>,
    checked_at: Option<Duration>,
    transferred_at: Option<Duration>,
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
    pub fn set_full(&mut self, is_full: bool, now: Duration) -> bool {
        let before = self.full_since;
        self.full_since = if is_full { before.or(Some(now)) } else { None };
        is_full && before.is_none()
    }

    /// Returns true if this follower should report its full disk to the leader now.
    pub fn claim_report(&mut self, now: Duration) -> bool {
        let is_due = self.full_since.is_some() && self.reported_at.is_none_or(|at| now >= at + REPORT_INTERVAL);
        if is_due {
            self.reported_at = Some(now);
        }
        is_due
    }

    /// Whether this leader should attempt a transfer now.
    pub fn is_transfer_due(&self, now: Duration, leader_age: Duration, is_urgent: bool) -> bool {
        let has_waited = |time| self.transferred_at.is_none_or(|at| now >= at + time);
        let stays_full = self.full_since.is_some_and(|since| now >= since + TRANSFER_DELAY) && leader_age >= TRANSFER_DELAY;
        is_urgent && has_waited(URGENT_TRANSFER_RETRY) || stays_full && has_waited(TRANSFER_RETRY)
    }

    /// The member to transfer leadership to, among those for which `is_fit` holds.
    pub fn pick_successor(
        &mut self,
        now: Duration,
        core: &Core,
        contacts: &Contacts,
        is_fit: impl Fn(MemberId) -> bool,
    ) -> Option<MemberId> {
        let committed = core.committed().0;
        let can_lead = |member: MemberId| member != core.id() && self.can_commit(member, core, contacts) && is_fit(member);
        let others = core.matched().filter(|(member, matched)| matched.0 + MAX_TRANSFER_LAG >= committed && can_lead(*member));
        let (to, _) = others.max_by_key(|(_, matched)| *matched)?;
        self.transferred_at = Some(now);
        Some(to)
    }

    /// Whether nothing can be committed without a member whose disk is full.
    pub fn blocks_quorum(&self, core: &Core, contacts: &Contacts) -> bool {
        let voters = &core.conf().voters;
        let usable = voters.iter().filter(|voter| self.can_commit(**voter, core, contacts)).count();
        voters.iter().any(|voter| self.full_peers.contains_key(voter)) && 2 * usable <= voters.len()
    }

    /// Whether `member` is an active voter with free space.
    fn can_commit(&self, member: MemberId, core: &Core, contacts: &Contacts) -> bool {
        let is_full = if member == core.id() { self.full_since.is_some() } else { self.full_peers.contains_key(&member) };
        !is_full && core.conf().is_voter(member) && (member == core.id() || contacts.is_active(member))
    }
}
