//! Guesses at a lineage that nothing records: that of backups before release 0.5, of a renamed
//! board, and of a store without backups.
//!
//! A history without a lineage replaces an earlier one if it begins after that one's last date and
//! revision, and one of two signs shows that it has that one's data. Either it is 18 million
//! revisions ahead, which is nearly the least jump of a restore, or its backups are no smaller. The
//! empty store of a reinstalled board shows neither sign.

use crate::backup::changes::{Chain, Stop};
use crate::backup::names::{is_far_behind, unix_secs};
use crate::server::RESTORE_MARGIN;

/// The least gap in revisions that indicates a restore. It is below the margin, because a recovered
/// member may have lagged.
const RESTORE_GAP: i64 = RESTORE_MARGIN as i64 / 10 * 9;
/// A state counts as nearly empty if another has more than this many times its keys.
const NEARLY_EMPTY_RATIO: usize = 4;
/// The times in names are rounded: down for a full backup, and up for a piece of its log.
pub const ROUNDING_SECS: u64 = 2;

/// Whether a store at `revision` was restored in place of one that had reached `earlier`.
pub fn follows_restore(revision: i64, earlier: i64) -> bool {
    revision.saturating_sub(RESTORE_GAP) > earlier
}

/// Whether a store with `keys` is that of a reinstalled board, which had `earlier_keys`.
pub fn is_nearly_empty(keys: usize, earlier_keys: usize) -> bool {
    keys.saturating_mul(NEARLY_EMPTY_RATIO) < earlier_keys
}

/// Whether the history `later` has taken the place of `earlier`. Both are oldest first.
///
/// A reinstalled board can pass the lost one by the revisions that it skips after a power cut, but
/// its backups are smaller. A history that went on after a restore was not replaced by it: the
/// restore was a rehearsal on another board.
pub fn replaces(later: &[Chain], earlier: &[Chain]) -> bool {
    let (Some(first), Some(last), Some(old)) = (later.first(), later.last(), earlier.last()) else {
        return false;
    };
    let highest = highest_revision(earlier);
    let has_ended =
        unix_secs(old.end(Stop::End).time) <= unix_secs(first.full.time) + ROUNDING_SECS;
    has_ended
        && first.full.revision >= highest
        && (follows_restore(last.full.revision, highest) || last.full.bytes >= old.full.bytes)
}

/// Whether `other` could be a board's backups under an earlier name: they are far ahead of its
/// `own`, and from another period.
pub fn may_be_predecessor(other: &[Chain], own: &[Chain]) -> bool {
    let first = |chains: &[Chain]| chains.iter().filter_map(|chain| chain.full.time).min();
    let last = |chains: &[Chain]| chains.iter().filter_map(|chain| chain.end(Stop::End).time).max();
    is_far_behind(highest_revision(own), highest_revision(other))
        && (last(other) < first(own) || last(own) < first(other))
}

/// The highest revision that any of `chains` names.
pub fn highest_revision(chains: &[Chain]) -> i64 {
    chains.iter().map(Chain::highest_revision).fold(0, i64::max)
}
