//! The chains that one store has written, and their relation to those of the member's other stores.

use super::guess;
use crate::backup::changes::Chain;
use crate::backup::lineage::{Lineage, Origin};
use crate::backup::names::BackupFile;

/// At least one chain, oldest first.
#[derive(Clone, Copy)]
pub struct History<'t>(pub &'t [Chain]);

impl<'t> History<'t> {
    /// Divides one member's chains, which are oldest first.
    pub fn all(chains: &'t [Chain]) -> Vec<History<'t>> {
        chains.chunk_by(|a, b| a.full.history() == b.full.history()).map(History).collect()
    }

    /// The oldest full backup that remains.
    pub fn oldest(self) -> &'t BackupFile {
        &self.0[0].full
    }

    pub fn number(self) -> u64 {
        self.oldest().history()
    }

    /// The revision at which the store began, as far as that is known. Its backups from then may have expired.
    pub fn first_revision(self) -> i64 {
        match self.lineage().map(|lineage| &lineage.origin).filter(|_| !self.oldest().is_first()) {
            Some(Origin::Fresh) => 1,
            Some(Origin::Restored { to: revision, .. } | Origin::Replicated { revision } | Origin::Reverted { revision, .. }) => {
                *revision
            }
            Some(Origin::Unrecorded) | None => self.oldest().revision,
        }
    }

    pub fn highest_revision(self) -> i64 {
        guess::highest_revision(self.0)
    }

    /// The newest record. All of them say the same about the history's beginning.
    pub fn lineage(self) -> Option<&'t Lineage> {
        self.0.iter().rev().find_map(|chain| chain.lineage.as_ref())
    }

    /// Whether two stores have used this number, as after the merger of two directories.
    pub fn is_mixed(self) -> bool {
        let recorded =
            || self.0.iter().filter_map(|chain| chain.lineage.as_ref()).filter(|lineage| lineage.origin != Origin::Unrecorded);
        let is_out_of_order = |pair: &[Chain]| {
            let [a, b] = [&pair[0].full, &pair[1].full];
            a.revision > b.revision || a.sequence == b.sequence && a.revision != b.revision
        };
        recorded().zip(recorded().skip(1)).any(|(a, b)| a.store != b.store) || self.0.windows(2).any(is_out_of_order)
    }

    /// Whether the store was never used. It has backups only because a power cut has raised its revision.
    pub fn is_blank(self) -> bool {
        let is_blank = |lineage: &Lineage| lineage.origin == Origin::Fresh && lineage.is_empty;
        self.0.iter().all(|chain| chain.lineage.as_ref().is_some_and(is_blank) && chain.highest_revision() == chain.full.revision)
    }

    /// Whether `earlier` had saved its last state when this history began. Otherwise both stores ran at once.
    pub fn follows(self, earlier: History<'_>) -> bool {
        self.number() > earlier.number()
            && match self.recorded() {
                Some(lineage) => {
                    self.is_same_store(earlier) || lineage.earlier.get(&earlier.number()) >= Some(&earlier.highest_revision())
                }
                None => guess::replaces(self.0, earlier.0),
            }
    }

    /// Whether this history follows `earlier` on purpose. A store that began afresh or went back may be an accident.
    pub fn replaces(self, earlier: History<'_>) -> bool {
        let is_meant = |lineage: &Lineage| self.is_same_store(earlier) || lineage.origin.supersedes(earlier.highest_revision());
        self.follows(earlier) && self.recorded().is_none_or(is_meant)
    }

    fn recorded(self) -> Option<&'t Lineage> {
        self.lineage().filter(|lineage| lineage.origin != Origin::Unrecorded)
    }

    /// A store gets a new number when it has used up its sequence numbers.
    fn is_same_store(self, other: History<'_>) -> bool {
        self.lineage().zip(other.lineage()).is_some_and(|(own, other)| own.store == other.store)
    }
}
