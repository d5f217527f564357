//! Compares the present store with the backup that the timeline has chosen. This module does no
//! I/O.
//!
//! Within one history, the higher revision before any skip wins. A store without backups there
//! loses if its revision is lower or it has under a quarter of the keys. Otherwise, if it has fewer
//! keys than the backup, `restore` asks the operator.
//!
//! If only the present store's checkpoint is damaged, `restore` replays its WAL onto the last
//! backup (`server/offline/roll_forward.rs`), and loses no write.

use bramble_core::backup::{Contents, Origin, follows_restore, is_nearly_empty};
use bramble_core::server::Skip;

/// The present store, or its salvage.
pub struct Incumbent<'a> {
    pub contents: Contents,
    /// The salvage lacks data.
    pub has_losses: bool,
    pub origin: Origin,
    /// The skips since its last backup.
    pub skips: &'a [Skip],
}

/// Which state is newer.
#[derive(Debug, PartialEq, Eq)]
pub enum Newer {
    Store,
    Backup,
    /// Each may have writes that the other lacks.
    Unknown,
}

impl Incumbent<'_> {
    /// Whether the operator has put the store in the place of another history, which ends at
    /// `revision`.
    pub fn has_replaced(&self, revision: i64) -> bool {
        match self.origin {
            Origin::Unrecorded => follows_restore(self.contents.revision, revision),
            _ => self.origin.supersedes(revision) && self.contents.revision >= revision,
        }
    }

    /// Compares the store with its own history, or that of another member of its cluster, which
    /// ends at `revision`.
    pub fn compare_own(&self, revision: i64) -> Newer {
        match self.skips.iter().find(|skip| skip.hides(revision) && !skip.is_deliberate) {
            Some(skip) if self.contents.revision > skip.to => Newer::Unknown,
            Some(_) => Newer::Backup,
            None if self.contents.revision > revision
                || self.contents.revision == revision && !self.has_losses =>
            {
                Newer::Store
            }
            None => Newer::Backup,
        }
    }

    /// Compares the store with a history that it does not continue. The operator has asked for a
    /// restore, and confirms it anyway.
    pub fn compare_foreign(&self, backup: Contents) -> Newer {
        if self.contents.revision < backup.revision
            || is_nearly_empty(self.contents.keys, backup.keys)
        {
            Newer::Backup
        } else if backup.keys > self.contents.keys || matches!(self.origin, Origin::Reverted { .. })
        {
            Newer::Unknown
        } else {
            Newer::Store
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store(revision: i64, keys: usize) -> Incumbent<'static> {
        Incumbent {
            contents: Contents { revision, keys },
            has_losses: false,
            origin: Origin::Fresh,
            skips: &[],
        }
    }

    #[test]
    fn skipped_revisions_do_not_make_a_store_newer() {
        let skips = &[Skip { from: 7, to: 1_000_007, is_deliberate: false }];
        for (revision, saved, expected) in [
            (1_000_007, 7, Newer::Store),
            (1_000_007, 8, Newer::Backup),
            (1_000_008, 8, Newer::Unknown),
        ] {
            assert_eq!(
                Incumbent { skips, ..store(revision, 9) }.compare_own(saved),
                expected,
                "{revision} {saved}"
            );
        }
    }

    #[test]
    fn backup_wins_a_tie_with_an_incomplete_salvage() {
        assert_eq!(
            [false, true]
                .map(|has_losses| Incumbent { has_losses, ..store(20, 9) }.compare_own(20)),
            [Newer::Store, Newer::Backup]
        );
    }

    #[test]
    fn reinstalled_store_loses_to_the_lost_one_until_it_is_filled() {
        for (revision, keys, expected) in [
            (400, 402, Newer::Backup),
            (1_000_001, 0, Newer::Backup),
            (1_000_400, 402, Newer::Unknown),
            (1_000_400, 2000, Newer::Store),
        ] {
            assert_eq!(
                store(revision, keys).compare_foreign(Contents { revision: 80_000, keys: 1002 }),
                expected,
                "{revision} {keys}"
            );
        }
    }
}
