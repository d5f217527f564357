//! The leader's per-follower replication state and flow control, like `tracker.Progress` in
//! etcd-io/raft.

use std::collections::VecDeque;

use super::types::Index;

/// A follower's progress as the leader sees it. Invariant: `matched < next`.
#[derive(Debug)]
pub(super) struct Progress {
    /// The paper's `matchIndex`: the follower's log is durable and matches the leader's up to here.
    pub(super) matched: Index,
    /// The paper's `nextIndex`: the next entry to send.
    pub(super) next: Index,
    pub(super) state: State,
    /// The latest read round that the follower acknowledged.
    pub(super) round: u64,
    /// The follower has responded since the last quorum check.
    pub(super) active: bool,
    /// The commit index in the last append sent to the follower.
    pub(super) sent_commit: Index,
    /// Send an append even if it is empty, because entries or a snapshot acknowledgement may have
    /// been lost.
    pub(super) force_append: bool,
}

#[derive(Debug)]
pub(super) enum State {
    /// The match point is unknown. The leader sends one append, then waits for its response or for
    /// a heartbeat response. With `empty` the probe has no entries, because an earlier probe with
    /// entries is unacknowledged and may only be slow.
    Probe { sent: bool, empty: bool },
    /// The match point is known. Appends are pipelined, up to a limit on the bytes in flight
    /// (thesis §10.2.2).
    Replicate { inflight: Inflight },
    /// The follower needs compacted entries and waits for a snapshot.
    Snapshot,
}

impl Progress {
    pub(super) fn new(last: Index) -> Progress {
        Progress {
            matched: Index(0),
            next: Index(last.0 + 1),
            state: State::Probe { sent: false, empty: false },
            round: 0,
            active: true,
            sent_commit: Index(0),
            force_append: false,
        }
    }

    /// Records that the follower matches up to `index`. A follower that waits for a snapshot
    /// resumes replication once it reaches `base`, the leader's compaction point, whether or not
    /// through that snapshot.
    pub(super) fn maybe_update(&mut self, index: Index, base: Index) {
        self.matched = self.matched.max(index);
        self.next = self.next.max(Index(self.matched.0 + 1));
        match &mut self.state {
            State::Replicate { inflight } => inflight.free_to(index),
            State::Probe { .. } => self.become_replicate(),
            State::Snapshot if self.matched >= base => self.become_replicate(),
            State::Snapshot => {}
        }
    }

    /// Moves `next` back after the follower rejected an append at `prev`. `match_hint` is the
    /// highest index that may still match. Returns false if the rejection is stale.
    pub(super) fn maybe_decr_to(&mut self, prev: Index, match_hint: Index) -> bool {
        match self.state {
            State::Snapshot => return false,
            State::Replicate { .. } if prev <= self.matched => return false,
            State::Probe { .. } if prev.0 + 1 != self.next.0 => return false,
            State::Replicate { .. } | State::Probe { .. } => {}
        }
        let next = Index(prev.0.min(match_hint.0 + 1).max(self.matched.0 + 1));
        // If there is no lower index to try, the rejection is stale or the follower has lost
        // acknowledged entries. Wait for a heartbeat response before the next probe, to avoid a
        // busy loop.
        let wait = next == self.next;
        self.next = next;
        self.state = State::Probe { sent: wait, empty: false };
        true
    }

    /// Resumes sending after a heartbeat response, since earlier appends may have been lost.
    pub(super) fn on_heartbeat_response(&mut self, last: Index) {
        match &mut self.state {
            State::Probe { sent, empty } => {
                *empty |= *sent;
                *sent = false;
            }
            State::Replicate { .. } => self.force_append |= self.matched < last,
            State::Snapshot => self.force_append = true,
        }
    }

    /// Returns to probing after a snapshot transfer finished or failed. The probe waits for the
    /// follower's acknowledgement or its next heartbeat response.
    pub(super) fn snapshot_done(&mut self) {
        if let State::Snapshot = self.state {
            self.next = Index(self.matched.0 + 1);
            self.state = State::Probe { sent: true, empty: false };
        }
    }

    fn become_replicate(&mut self) {
        self.next = Index(self.matched.0 + 1);
        self.state = State::Replicate { inflight: Inflight::default() };
    }
}

/// Appends that were sent but not yet acknowledged.
#[derive(Debug, Default)]
pub(super) struct Inflight {
    /// The last index and the size in bytes of each append, oldest first.
    appends: VecDeque<(Index, usize)>,
    bytes: usize,
}

impl Inflight {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn add(&mut self, last: Index, bytes: usize) {
        self.appends.push_back((last, bytes));
        self.bytes += bytes;
    }

    fn free_to(&mut self, index: Index) {
        while let Some(&(last, bytes)) = self.appends.front()
            && last <= index
        {
            self.bytes -= bytes;
            self.appends.pop_front();
        }
    }
}
