//! Asserts the order of a member's indexes and revisions, in release builds too.
//!
//! A violation is a bug in Bramble, so the process aborts before a client or the checkpoint sees
//! the result. No input can cause one: recovery compares the checkpoint with the WAL, Raft
//! validates a peer's indexes, a snapshot with a lower revision is not installed, and revisions are
//! bounded where they are decoded.

use crate::raft::Index;

/// How far each stage of the write path has come.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Watermarks {
    pub checkpointed: Index,
    /// The end of the durable WAL. It falls if a new leader truncates the log. It may trail
    /// `applied`, which needs only a majority's syncs, or none for relaxed keys.
    pub synced: Index,
    pub applied: Index,
    pub committed: Index,
    /// The end of the Raft log.
    pub last: Index,
    pub revision: i64,
}

impl Watermarks {
    /// Moves to the watermarks after a batch of entries.
    ///
    /// # Panics
    /// If they are out of order, or have moved back.
    pub fn advance(&mut self, next: Watermarks) {
        let holds = |invariant: bool, violation: &str| {
            assert!(invariant, "{violation}: {next:?}, after {self:?}")
        };
        holds(next.checkpointed <= next.synced, "the checkpoint is ahead of the WAL");
        holds(next.checkpointed < next.applied, "a checkpointed entry was applied");
        holds(next.applied <= next.committed, "an uncommitted entry was applied");
        holds(next.committed <= next.last, "the commit index is beyond the log");
        holds(next.applied > self.applied, "an entry was applied again");
        holds(next.committed >= self.committed, "the commit index has fallen");
        holds(next.revision >= self.revision, "the revision has fallen");
        *self = next;
    }
}

#[cfg(test)]
mod tests {
    use std::panic::catch_unwind;

    use super::*;

    const BEFORE: Watermarks = Watermarks {
        checkpointed: Index(2),
        synced: Index(9),
        applied: Index(4),
        committed: Index(7),
        last: Index(9),
        revision: 3,
    };
    const AFTER: Watermarks = Watermarks { applied: Index(5), ..BEFORE };

    fn is_accepted(next: Watermarks) -> bool {
        catch_unwind(|| { BEFORE }.advance(next)).is_ok()
    }

    #[test]
    fn truncation_and_applying_ahead_of_the_wal_are_accepted() {
        assert!(is_accepted(Watermarks { synced: Index(7), last: Index(7), ..AFTER }));
        assert!(is_accepted(Watermarks {
            synced: Index(2),
            applied: Index(7),
            revision: 6,
            ..AFTER
        }));
    }

    #[test]
    fn each_violation_panics() {
        for next in [
            Watermarks { synced: Index(1), ..AFTER },
            Watermarks { checkpointed: Index(5), ..AFTER },
            Watermarks { applied: Index(8), ..AFTER },
            Watermarks { last: Index(6), ..AFTER },
            BEFORE,
            Watermarks { committed: Index(6), ..AFTER },
            Watermarks { revision: 2, ..AFTER },
        ] {
            assert!(!is_accepted(next), "{next:?}");
        }
    }
}
