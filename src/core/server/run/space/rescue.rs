//! Compacts the history of a Kubernetes store that rejects writes for lack of space
//! (`--auto-disarm-nospace`).
//!
//! Kubernetes would discard that history within two of its intervals, but only if its API server
//! stays up for that long and the reserve admits its put. The history of other clients is left
//! alone.
//!
//! The leader compacts all history after writes have failed for 10 s, then every two minutes and
//! after each of Kubernetes's own compactions. It does so only in a store with the API server's
//! `compact_rev_key`.

use std::time::Duration;

use crate::mvcc::Stats;
use crate::pb::etcdserverpb::AlarmType;
use crate::server::kubernetes::COMPACTION_KEY;
use crate::server::shared::Shared;

/// How long writes fail before the first compaction. A leader whose own disk is full transfers
/// leadership sooner.
const DELAY: Duration = Duration::from_secs(10);
/// The time between compactions. Each one expires the paginated lists in progress, which the owner
/// needs to find the cause.
const INTERVAL: Duration = Duration::from_secs(120);

/// The schedule of these compactions. Only the leader acts on it.
#[derive(Default)]
pub(in crate::server::run) struct Rescue {
    /// While the store is full: when to compact next, and the last compacted revision that was seen
    /// or proposed.
    pending: Option<(Duration, i64)>,
}

impl Rescue {
    /// The revision to compact at now, if any.
    pub fn tick(&mut self, now: Duration, shared: &Shared, is_leader: bool) -> Option<i64> {
        let store = &shared.state.store;
        let is_full = is_leader
            && (shared.admission.was_exhausted()
                || shared.state.alarms().is_active(AlarmType::Nospace));
        let revision =
            self.due(now, (is_full && store.contains(COMPACTION_KEY)).then(|| store.stats()))?;
        log::warn!(revision; "the store is full: compacting Kubernetes's history early");
        Some(revision)
    }

    /// `full` is present while the store is full.
    fn due(&mut self, now: Duration, full: Option<Stats>) -> Option<i64> {
        self.pending = full.map(|store| self.pending.unwrap_or((now + DELAY, store.compacted)));
        let ((due, known), store) = self.pending.zip(full)?;
        // Kubernetes's own compaction spares the last interval, so it is completed at once.
        if now < due && store.compacted <= known || store.current <= store.compacted {
            return None;
        }
        self.pending = Some((now + INTERVAL, store.current));
        Some(store.current)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compacts_after_a_delay_then_rarely_or_with_kubernetes() {
        let mut rescue = Rescue::default();
        for (second, full, expected) in [
            (0, Some((50, 1)), None),
            (9, None, None),
            (11, Some((50, 1)), None),
            (21, Some((50, 1)), Some(50)),
            (22, Some((51, 1)), None),
            (140, Some((60, 50)), None),
            (141, Some((60, 50)), Some(60)),
            (150, Some((70, 65)), Some(70)),
            (900, Some((70, 70)), None),
            (901, Some((71, 70)), Some(71)),
        ] {
            let full =
                full.map(|(current, compacted)| Stats { current, compacted, ..Stats::default() });
            assert_eq!(rescue.due(Duration::from_secs(second), full), expected, "at {second} s");
        }
    }
}
