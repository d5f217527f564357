//! Measures how long the log has had an entry that is not committed, whatever the cause.

use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use crate::pb::peerpb::Uncommitted;
use crate::raft::{Core, Index};

/// Follows one entry at a time. The entry also ages while the event loop is blocked.
#[derive(Default)]
pub(crate) struct CommitTracker(Mutex<Option<Followed>>);

struct Followed {
    index: Index,
    since: Duration,
    awaited: Vec<u64>,
}

impl CommitTracker {
    /// Call this on every tick, in any role, so that a change of the leader does not hide a stall.
    pub fn sample(&self, core: &Core, now: Duration) {
        let mut followed = self.lock();
        let is_pending = |index| core.committed() < index && index <= core.last().index;
        let (index, since) = match &*followed {
            Some(entry) if is_pending(entry.index) => (entry.index, entry.since),
            _ => (core.last().index, now),
        };
        let behind = core.matched().filter(|(id, matched)| {
            *id != core.id() && core.conf().is_voter(*id) && *matched < index
        });
        *followed = is_pending(index).then(|| Followed {
            index,
            since,
            awaited: behind.map(|(id, _)| id.0).collect(),
        });
    }

    pub fn report(&self, committed: Index, now: Duration) -> Option<Uncommitted> {
        let followed = self.lock();
        let entry = followed.as_ref().filter(|entry| committed < entry.index)?;
        Some(Uncommitted {
            age_ms: now.saturating_sub(entry.since).as_millis() as u64,
            awaited: entry.awaited.clone(),
        })
    }

    fn lock(&self) -> MutexGuard<'_, Option<Followed>> {
        self.0.lock().expect("a panic aborts the process")
    }
}
