//! The chains that one store has written, and their relation to those of the member's other stores.

use super::guess;
use crate::backup::changes::{Chain, Stop};
use crate::backup::lineage::{Handover, Lineage, Origin};
use crate::backup::names::{BackupFile, unix_secs};

/// At least one chain, oldest first.
#[derive(Clone, Copy)]
pub struct History<'t>(pub &'t [Chain]);

impl PartialEq for History<'_> {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self.0, other.0)
    }
}

impl<'t> History<'t> {
    /// Divides chains that are sorted by member and then oldest first.
    pub fn all(chains: &'t [Chain]) -> Vec<History<'t>> {
        chains.chunk_by(|a, b| a.full.is_in_history_of(&b.full)).map(History).collect()
    }

    /// The oldest full backup that remains.
    pub(crate) fn oldest(self) -> &'t BackupFile {
        &self.0[0].full
    }

    /// The last full backup, with the revision and the time at which its log ends.
    pub fn end(self) -> BackupFile {
        self.0[self.0.len() - 1].end(Stop::End)
    }

    /// The Unix time of the first backup, as far as that is known.
    pub(crate) fn began(self) -> u64 {
        self.lineage().map_or(unix_secs(self.oldest().time), |lineage| lineage.began)
    }

    /// The Unix time of the last saved state.
    pub fn ended(self) -> u64 {
        unix_secs(self.end().time)
    }

    /// Whether both stores ran at once, by their dates.
    pub(crate) fn overlaps(self, other: History<'_>) -> bool {
        other.began() < self.ended() && self.began() < other.ended()
    }

    /// The member's name as the file names have it.
    pub fn member(self) -> &'t str {
        &self.oldest().member
    }

    /// Whether `name` is the member's, as its configuration or a file name has it.
    pub fn is_of(self, name: &str) -> bool {
        self.member() == name || self.oldest().is_of(name)
    }

    pub fn origin(self) -> Option<&'t Origin> {
        self.lineage().map(|lineage| &lineage.origin)
    }

    pub fn handover(self) -> Option<&'t Handover> {
        self.lineage()?.handover.as_ref()
    }

    pub fn number(self) -> u64 {
        self.oldest().history()
    }

    /// The revision at which the store began, as far as that is known. Its backups from then may
    /// have expired.
    pub(crate) fn first_revision(self) -> i64 {
        if self.oldest().is_first() {
            return self.oldest().revision;
        }
        if let Some(Handover::Converted { revision } | Handover::Renamed { revision, .. }) =
            self.handover()
        {
            return *revision;
        }
        match self.origin() {
            Some(Origin::Fresh) => 1,
            Some(
                Origin::Restored { to: revision, .. }
                | Origin::Replicated { revision }
                | Origin::Reverted { revision, .. },
            ) => *revision,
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
    pub(crate) fn is_mixed(self) -> bool {
        let recorded = || {
            self.0
                .iter()
                .filter_map(|chain| chain.lineage.as_ref())
                .filter(|lineage| lineage.origin != Origin::Unrecorded)
        };
        let is_out_of_order = |pair: &[Chain; 2]| {
            let [a, b] = pair.each_ref().map(|chain| &chain.full);
            a.revision > b.revision || a.sequence == b.sequence && a.revision != b.revision
        };
        recorded().zip(recorded().skip(1)).any(|(a, b)| a.store != b.store)
            || self.0.array_windows().any(is_out_of_order)
    }

    /// Whether the store was never used. It has backups only because a power cut has raised its
    /// revision.
    pub(crate) fn is_blank(self) -> bool {
        self.0.iter().all(Chain::is_blank)
    }

    /// Whether `earlier` is the same member's, and had saved its last state when this history
    /// began.
    pub fn follows(self, earlier: History<'_>) -> bool {
        self.member() == earlier.member()
            && self.number() > earlier.number()
            && match self.recorded() {
                Some(lineage) => {
                    self.is_same_store(earlier)
                        || lineage.earlier.get(&earlier.number())
                            >= Some(&earlier.highest_revision())
                }
                None => guess::replaces(self.0, earlier.0),
            }
    }

    /// Whether this history follows `earlier` on purpose. A store that began afresh or went back
    /// may be an accident.
    pub fn replaces(self, earlier: History<'_>) -> bool {
        let is_meant = |lineage: &Lineage| {
            self.is_same_store(earlier) || lineage.origin.supersedes(earlier.highest_revision())
        };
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
