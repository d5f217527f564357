//! Decides when a member defragments its checkpoint unasked (`--auto-defrag`).
//!
//! Members take turns through their health reports. Each announces its intent for longer than a
//! report takes to arrive, and then yields to one that is running or has a lower id. Safety does
//! not depend on this: it only keeps a quorum's disks free for the WAL.
//!
//! A member rewrites its file when more than half of it, and more than 32 MiB, has been free for a
//! minute. These cases are exceptions:
//!
//! - **A defragmentation has run recently, or the process died during the last one:** the member
//!   waits for six hours or 250,000 writes.
//! - **Another member is defragmenting, or is down:** it waits.
//! - **The file has more free space than the disk:** it starts within seconds, also with a member
//!   down, and at most every five minutes.
//! - **Writes would have to wait for it, or the disk cannot hold the copy:** it keeps the old file,
//!   and retries after ten minutes, doubling up to six hours.

use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::pb::peerpb::DefragPhase::{self, Announced, Idle, Running};
use crate::server::io::Io;
use crate::server::message::Job;
use crate::server::run::checkpoints::Checkpoints;
use crate::server::shared::Shared;

/// Fewest free bytes in the file that are worth a rewrite.
const MIN_FREE_BYTES: u64 = 32 << 20;
/// How long most of the file must have been free. A writer may be about to use it again.
const SETTLE_TIME: Duration = Duration::from_secs(60);
/// How long an intent is announced. Members poll each other every second.
const ANNOUNCEMENT: Duration = Duration::from_secs(3);
/// The time between two defragmentations.
const INTERVAL: Duration = Duration::from_secs(6 * 3600);
/// This many log entries also end that time. An idle Kubernetes needs more than a day for them.
const INTERVAL_ENTRIES: u64 = 250_000;
/// The time before the next attempt if the disk is short of space, or after a failure. Each failure
/// doubles it.
const SHORT_INTERVAL: Duration = Duration::from_secs(300);

/// The inputs of the decision.
#[derive(Clone, Copy, Default)]
struct Facts {
    now: Duration,
    applied: u64,
    /// Most of a sizeable file is free.
    is_wasteful: bool,
    /// The file's free pages exceed the disk's free space.
    is_urgent: bool,
    /// Checkpoints are still deleting compacted rows.
    is_shrinking: bool,
    is_peer_down: bool,
    /// A reachable member has the turn.
    must_yield: bool,
}

/// The schedule of automatic defragmentations.
#[derive(Default)]
pub(in crate::server::run) struct AutoDefrag {
    phase: DefragPhase,
    announced_at: Duration,
    wasteful_since: Option<Duration>,
    /// The time and the applied index of the last attempt.
    last: Option<(Duration, u64)>,
    /// The number of failed attempts since the last success.
    failures: u32,
}

impl AutoDefrag {
    /// If the last process ended during a defragmentation, that may have been the cause, so the
    /// next one waits for the full interval.
    pub fn new(was_interrupted: bool, now: Duration, applied: u64) -> AutoDefrag {
        match was_interrupted {
            true => AutoDefrag {
                last: Some((now, applied)),
                failures: u32::BITS,
                ..AutoDefrag::default()
            },
            false => AutoDefrag::default(),
        }
    }

    pub fn tick(&mut self, now: Duration, shared: &Shared, checkpoints: &Checkpoints, io: &Io) {
        let free = shared.admission.free_page_bytes();
        let used = shared.admission.used_bytes();
        let is_wasteful = free > used.max(MIN_FREE_BYTES);
        let peers = if is_wasteful { shared.peer_contacts() } else { Vec::new() };
        let mut reachable = peers.iter().filter(|(_, peer)| peer.is_reachable());
        let facts = Facts {
            now,
            applied: shared.raft.applied().0,
            is_wasteful,
            is_urgent: free > shared.admission.free_disk_bytes(),
            is_shrinking: checkpoints.has_much_garbage(),
            is_peer_down: peers.iter().any(|(_, peer)| !peer.is_working()),
            must_yield: reachable.any(|(id, peer)| {
                peer.defrag == Running || peer.defrag == Announced && *id < shared.member_id()
            }),
        };
        if self.advance(facts) {
            io.checkpointer.submit(Job::AutoDefragment);
        }
        shared.health.defrag.store(self.phase.into(), Ordering::Relaxed);
    }

    pub fn on_finished(&mut self, is_done: bool) {
        self.phase = Idle;
        self.failures = if is_done { 0 } else { self.failures + 1 };
    }

    /// Returns true if a defragmentation starts now.
    fn advance(&mut self, facts: Facts) -> bool {
        self.wasteful_since = facts.is_wasteful.then(|| self.wasteful_since.unwrap_or(facts.now));
        match self.phase {
            Running => {}
            _ if !self.is_due(facts) => self.phase = Idle,
            Idle => {
                self.phase = Announced;
                self.announced_at = facts.now;
            }
            Announced
                if facts.must_yield
                    || facts.is_shrinking
                    || facts.now < self.announced_at + ANNOUNCEMENT => {}
            Announced => {
                self.phase = Running;
                self.last = Some((facts.now, facts.applied));
                return true;
            }
        }
        false
    }

    fn is_due(&self, facts: Facts) -> bool {
        let backoff =
            SHORT_INTERVAL.saturating_mul(2_u32.saturating_pow(self.failures)).min(INTERVAL);
        let interval = if facts.is_urgent || self.failures > 0 { backoff } else { INTERVAL };
        self.wasteful_since.is_some_and(|since| {
            facts.is_urgent || facts.now >= since + SETTLE_TIME && !facts.is_peer_down
        }) && self.last.is_none_or(|(at, applied)| {
            facts.now >= at + interval || facts.applied >= applied + INTERVAL_ENTRIES
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The minutes at which the first three attempts of a day start, if each has the result
    /// `is_done`.
    fn starts(was_interrupted: bool, is_done: bool, change: impl Fn(&mut Facts)) -> Vec<u64> {
        let mut schedule = AutoDefrag::new(was_interrupted, Duration::ZERO, 0);
        let starts = |second: &u64| {
            let mut facts =
                Facts { now: Duration::from_secs(*second), is_wasteful: true, ..Facts::default() };
            change(&mut facts);
            schedule.advance(facts).then(|| schedule.on_finished(is_done)).is_some()
        };
        (0..86_400).filter(starts).take(3).map(|second| second / 60).collect()
    }

    #[test]
    fn runs_rarely_and_backs_off() {
        assert_eq!(starts(false, true, |_| ()), [1, 361, 721]);
        assert_eq!(
            starts(false, true, |facts| facts.applied = facts.now.as_secs() * 100),
            [1, 42, 84]
        );
        assert_eq!(starts(false, false, |_| ()), [1, 11, 31]);
        assert_eq!(starts(true, false, |facts| facts.is_urgent = true), [360, 720, 1080]);
    }

    #[test]
    fn waits_for_its_turn_and_for_a_settled_file() {
        assert!(starts(false, true, |facts| facts.must_yield = true).is_empty());
        assert!(starts(false, true, |facts| facts.is_shrinking = true).is_empty());
        assert!(
            starts(false, true, |facts| facts.is_wasteful = facts.now.as_secs() % 50 > 0)
                .is_empty()
        );
    }

    #[test]
    fn runs_with_a_member_down_only_for_lack_of_space() {
        assert!(starts(false, true, |facts| facts.is_peer_down = true).is_empty());
        assert_eq!(
            starts(false, true, |facts| *facts =
                Facts { is_peer_down: true, is_urgent: true, ..*facts }),
            [0, 5, 10]
        );
    }
}
