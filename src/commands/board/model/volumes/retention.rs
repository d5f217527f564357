//! Decides which copies expire. This module does no I/O, and counts nights instead of reading dates.
//!
//! - A volume keeps every copy of its last seven nights, so an extra run displaces none. It also
//!   keeps the first copy of each of its last four weeks, and its last complete one.
//! - An incomplete copy counts only among the incomplete ones, and expires once a whole one follows.
//! - A volume that has vanished with its claim keeps all those for four weeks after the last.

use std::collections::BTreeSet;

use super::copies::{Quality, SavedCopy};
use super::selection;

const KEPT_NIGHTS: usize = 7;
const KEPT_WEEKS: usize = 4;
const NIGHTS_PER_WEEK: i64 = 7;
const NIGHTS_AFTER_VANISHING: i64 = 28;

/// The ids of the snapshots of which no copy is kept in this `night`. `is_in_use` tells by its name
/// whether a volume exists or is claimed.
pub fn expired<'a>(
    copies: &'a [SavedCopy],
    night: i64,
    is_in_use: &dyn Fn(&str) -> bool,
) -> BTreeSet<&'a str> {
    let mut ids = BTreeSet::from_iter(copies.iter().map(|copy| copy.id.as_str()));
    for (name, of_dir) in selection::series(copies) {
        for (age, series) in of_dir.iter().enumerate() {
            let has_vanished = age > 0 || !is_in_use(name);
            if !has_vanished || night - series.copies[0].run.night <= NIGHTS_AFTER_VANISHING {
                for copy in kept(&series.copies) {
                    ids.remove(copy.id.as_str());
                }
            }
        }
    }
    ids
}

fn kept<'a>(copies: &[&'a SavedCopy]) -> Vec<&'a SavedCopy> {
    let whole = Vec::from_iter(copies.iter().copied().filter(|copy| copy.is_whole()));
    let latest = Vec::from_iter(copies.iter().copied().take_while(|copy| !copy.is_whole()));
    let last_complete = whole.iter().find(|copy| copy.quality == Quality::Complete);
    let mut kept = Vec::from_iter(last_complete.copied());
    for group in [whole, latest] {
        let week = |copy: &SavedCopy| copy.run.night.div_euclid(NIGHTS_PER_WEEK);
        let nights = group.chunk_by(|one, other| one.run.night == other.run.night);
        let weeks = group.chunk_by(|one, other| week(one) == week(other));
        kept.extend(nights.take(KEPT_NIGHTS).flatten());
        kept.extend(weeks.take(KEPT_WEEKS).filter_map(<[_]>::last));
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::super::selection::tests::copy;
    use super::*;

    /// The sequence numbers that stay, of `copies` from the oldest.
    fn staying(mut copies: Vec<SavedCopy>, night: i64, is_in_use: bool) -> Vec<i64> {
        copies.reverse();
        let expired = expired(&copies, night, &|_| is_in_use);
        let staying = copies.iter().rev().filter(|copy| !expired.contains(&*copy.id));
        staying.map(|copy| copy.run.sequence).collect()
    }

    #[test]
    fn extra_runs_displace_no_nightly_copy() {
        let nightly = Vec::from_iter((1..=40).map(|night| copy(night, night, None)));
        let expected = [14, 21, 28, 34, 35, 36, 37, 38, 39, 40];
        assert_eq!(staying(nightly.clone(), 40, true), expected);
        let extra = (41..60).map(|sequence| copy(sequence, 40, None));
        assert_eq!(staying(nightly.into_iter().chain(extra).collect(), 40, true)[..10], expected);
    }

    #[test]
    fn worse_copies_displace_no_complete_one() {
        let with = |quality| {
            let later = (2..=60).map(|night| SavedCopy { quality, ..copy(night, night, None) });
            staying([copy(1, 1, None)].into_iter().chain(later).collect(), 60, true)
        };
        let expected = [1, 35, 42, 49, 54, 55, 56, 57, 58, 59, 60];
        assert_eq!(with(Quality::InUse), expected);
        assert_eq!(with(Quality::Incomplete), expected);
        let first_pass = SavedCopy { quality: Quality::Incomplete, ..copy(1, 1, None) };
        assert_eq!(staying(vec![first_pass, copy(2, 1, None)], 1, true), [2]);
    }

    #[test]
    fn vanished_volume_stays_for_four_weeks_and_a_claimed_one_for_good() {
        let last = || vec![copy(5, 5, Some("old"))];
        assert_eq!(staying(last(), 33, false), [5]);
        assert_eq!(staying(last(), 34, false), [0; 0]);
        assert_eq!(staying(last(), 999, true), [5]);
        let reused = |night| {
            let successor = (6..=night).map(|night| copy(night, night, Some("new")));
            staying(last().into_iter().chain(successor).collect(), night, true)[0]
        };
        assert_eq!((reused(33), reused(34)), (5, 7));
    }
}
