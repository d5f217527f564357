//! Status that the event loop publishes for request handlers on other threads.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use smol::channel::{self, Receiver, Sender};

use crate::raft::{Index, MemberId, Term};

/// This member's view of Raft. Only the event loop writes it.
#[derive(Default)]
pub(super) struct RaftStatus {
    term: AtomicU64,
    campaign_term: AtomicU64,
    committed: AtomicU64,
    applied: AtomicU64,
    /// 0 if no leader is known.
    leader: AtomicU64,
    is_learner: AtomicBool,
    local_reads: AtomicBool,
    /// Monotonic time in milliseconds; see [`RaftStatus::is_fresh`].
    fresh_until: AtomicU64,
    leader_loss: Latch,
}

impl RaftStatus {
    pub fn new(term: Term, committed: Index, applied: Index) -> RaftStatus {
        RaftStatus {
            term: term.0.into(),
            campaign_term: term.0.into(),
            committed: committed.0.into(),
            applied: applied.0.into(),
            ..RaftStatus::default()
        }
    }

    pub fn term(&self) -> Term {
        Term(self.term.load(Ordering::Relaxed))
    }

    /// An upper bound on the terms in which this member has been a candidate.
    pub fn campaign_term(&self) -> Term {
        Term(self.campaign_term.load(Ordering::SeqCst))
    }

    pub fn set_campaign_term(&self, term: Term) {
        self.campaign_term.store(term.0, Ordering::SeqCst);
    }

    pub fn leader(&self) -> Option<MemberId> {
        Some(self.leader.load(Ordering::Relaxed)).filter(|id| *id != 0).map(MemberId)
    }

    /// Publishes the term and its leader. Returns the previous leader.
    pub fn set_leader(&self, term: Term, leader: Option<MemberId>) -> Option<MemberId> {
        self.term.store(term.0, Ordering::Relaxed);
        Some(self.leader.swap(leader.map_or(0, |id| id.0), Ordering::Relaxed))
            .filter(|id| *id != 0)
            .map(MemberId)
    }

    pub fn committed(&self) -> Index {
        Index(self.committed.load(Ordering::Relaxed))
    }

    pub fn set_committed(&self, index: Index) {
        self.committed.store(index.0, Ordering::Relaxed);
    }

    pub fn applied(&self) -> Index {
        Index(self.applied.load(Ordering::Acquire))
    }

    pub fn set_applied(&self, index: Index) {
        self.applied.store(index.0, Ordering::Relaxed);
    }

    pub fn is_learner(&self) -> bool {
        self.is_learner.load(Ordering::Relaxed)
    }

    pub fn set_learner(&self, is_learner: bool) {
        self.is_learner.store(is_learner, Ordering::Relaxed);
    }

    /// Whether reads are linearizable without a ReadIndex round: this member is the only voter, is
    /// the leader, and has applied an entry of its own term.
    pub fn local_reads_are_linearizable(&self) -> bool {
        self.local_reads.load(Ordering::Acquire)
    }

    pub fn set_local_reads_linearizable(&self, linearizable: bool) {
        self.local_reads.store(linearizable, Ordering::Release);
    }

    /// Whether this member, if it is the leader, may acknowledge a lease renewal on its own: it is
    /// the only voter, or a quorum has confirmed it so recently that any successor's lease
    /// extension covers the renewal.
    pub fn is_fresh(&self, now: Duration) -> bool {
        self.local_reads_are_linearizable()
            || now.as_millis() < u128::from(self.fresh_until.load(Ordering::Relaxed))
    }

    pub fn extend_fresh_until(&self, deadline: Duration) {
        self.fresh_until
            .fetch_max(u64::try_from(deadline.as_millis()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// Set when the member has had no leader for too long.
    pub fn leader_loss(&self) -> &Latch {
        &self.leader_loss
    }
}

/// Notifies waiters while a condition holds. Costs nothing otherwise.
pub(super) struct Latch {
    /// Closing the channel is the notification. A reset creates a new one.
    channel: Mutex<(Option<Sender<!>>, Receiver<!>)>,
}

impl Default for Latch {
    fn default() -> Latch {
        let (sender, receiver) = channel::bounded(1);
        Latch { channel: Mutex::new((Some(sender), receiver)) }
    }
}

impl Latch {
    /// Wakes all current waiters, and future ones until [`Latch::reset`].
    pub fn notify(&self) {
        self.lock().0 = None;
    }

    /// Records that the condition has ended.
    pub fn reset(&self) {
        let mut channel = self.lock();
        if channel.0.is_none() {
            let (sender, receiver) = channel::bounded(1);
            *channel = (Some(sender), receiver);
        }
    }

    /// A channel that is closed by [`Latch::notify`].
    pub fn waiter(&self) -> Receiver<!> {
        self.lock().1.clone()
    }

    fn lock(&self) -> MutexGuard<'_, (Option<Sender<!>>, Receiver<!>)> {
        self.channel.lock().expect("a panic aborts the process")
    }
}

/// Whether the member is still starting, disagrees with the others, has been removed, or is
/// shutting down.
pub(super) struct Lifecycle {
    has_caught_up: AtomicBool,
    in_initial_check: AtomicBool,
    hash_mismatch: Mutex<Option<String>>,
    incomparable: Mutex<Vec<MemberId>>,
    is_removed: AtomicBool,
    stopping: Receiver<!>,
}

impl Lifecycle {
    /// Closing or dropping the returned sender signals the start of shutdown.
    pub fn new() -> (Lifecycle, Sender<!>) {
        let (sender, stopping) = channel::bounded(1);
        (
            Lifecycle {
                has_caught_up: false.into(),
                in_initial_check: false.into(),
                hash_mismatch: Mutex::default(),
                incomparable: Mutex::default(),
                is_removed: false.into(),
                stopping,
            },
            sender,
        )
    }

    /// Whether the member has applied every entry that was committed before it started.
    pub fn has_caught_up(&self) -> bool {
        self.has_caught_up.load(Ordering::Acquire)
    }

    pub fn mark_caught_up(&self) {
        self.has_caught_up.store(true, Ordering::Release);
    }

    /// Whether the initial corruption check is running. The member does not serve until it passes.
    pub fn in_initial_check(&self) -> bool {
        self.in_initial_check.load(Ordering::Relaxed)
    }

    pub fn set_in_initial_check(&self, running: bool) {
        self.in_initial_check.store(running, Ordering::Relaxed);
    }

    /// Describes the mismatch that the last comparison of hashes found, if any.
    pub fn hash_mismatch(&self) -> Option<String> {
        self.hash_mismatch.lock().expect("a panic aborts the process").clone()
    }

    pub fn set_hash_mismatch(&self, mismatch: Option<String>) {
        *self.hash_mismatch.lock().expect("a panic aborts the process") = mismatch;
    }

    /// The members whose hashes could not be compared with this one's in several checks.
    pub fn incomparable(&self) -> Vec<MemberId> {
        self.incomparable.lock().expect("a panic aborts the process").clone()
    }

    pub fn set_incomparable(&self, members: Vec<MemberId>) {
        *self.incomparable.lock().expect("a panic aborts the process") = members;
    }

    /// Whether the member has been removed from the cluster and is about to exit.
    pub fn is_removed(&self) -> bool {
        self.is_removed.load(Ordering::Relaxed)
    }

    pub fn mark_removed(&self) {
        self.is_removed.store(true, Ordering::Relaxed);
    }

    pub fn is_stopping(&self) -> bool {
        self.stopping.is_closed()
    }

    /// Resolves when shutdown starts.
    pub async fn stopping(&self) {
        // Nothing is ever sent: closing the channel is the signal.
        let _ = self.stopping.recv().await;
    }
}
