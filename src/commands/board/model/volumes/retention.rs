//! Decides which copies expire. This module does no I/O, and counts nights instead of reading dates.
//!
//! - A volume keeps every copy of its last seven nights, so an extra run displaces none. It also
//!   keeps the first copy of each of its last four weeks, and its last complete one.
//! - A worse copy displaces no better one. Of one run's passes, only the best stays.
//! - A volume that has vanished with its claim keeps all those for four weeks after the last.
//! - A snapshot without tags never expires, because the owner's own job may have taken it.

use std::collections::BTreeSet;

use super::copies::{Quality, SavedCopy};
use super::{VolumeSet, Volumes, selection};

const KEPT_NIGHTS: usize = 7;
const KEPT_WEEKS: usize = 4;
const NIGHTS_PER_WEEK: i64 = 7;
const NIGHTS_AFTER_VANISHING: i64 = 28;

/// The ids of the snapshots of which no copy is kept in this `night`. The `known` volumes exist or
/// are claimed, and `is_awaited` tells by its name whether a volume must keep every copy.
pub fn expired<'a>(
    copies: &'a [SavedCopy],
    night: i64,
    known: &VolumeSet,
    place: &Volumes,
    is_awaited: &dyn Fn(&str) -> bool,
) -> BTreeSet<&'a str> {
    let mut ids = BTreeSet::new();
    let mut staying =
        Vec::from_iter(copies.iter().filter(|copy| copy.quality == Quality::Unchecked));
    let of_known = known.values().map(|volume| (volume, selection::fitting(copies, volume, place)));
    for (volume, mut group) in of_known {
        group.retain(|copy| selection::is_certain(copy, volume, place));
        ids.extend(group.iter().map(|copy| copy.id.as_str()));
        staying.extend(kept(&group));
        if is_awaited(&volume.name) {
            staying.extend(group.iter().filter(|copy| copy.quality != Quality::Awaited));
        }
    }
    for mut group in selection::remaining(copies, known, place) {
        group.retain(|copy| copy.board == place.node);
        ids.extend(group.iter().map(|copy| copy.id.as_str()));
        let is_recent = night - group[0].run.night <= NIGHTS_AFTER_VANISHING;
        if is_recent || is_awaited(&group[0].volume.name) {
            staying.extend(kept(&group));
        }
    }
    for copy in staying {
        ids.remove(copy.id.as_str());
    }
    ids
}

/// The ids of the `fitting` copies that a volume gives up if its next one does not fit, from the
/// oldest. It keeps its last copy, its last complete one, and any snapshot of several volumes.
pub fn expendable<'a>(fitting: &[&'a SavedCopy]) -> Vec<&'a str> {
    let last = [selection::newest(fitting), last_complete(fitting)];
    let is_spare = |copy: &&&SavedCopy| copy.run.sequence > 0 && !last.contains(&Some(**copy));
    fitting.iter().rev().filter(is_spare).map(|copy| copy.id.as_str()).collect()
}

fn last_complete<'a>(copies: &[&'a SavedCopy]) -> Option<&'a SavedCopy> {
    copies.iter().copied().find(|copy| copy.quality == Quality::Complete)
}

fn kept<'a>(copies: &[&'a SavedCopy]) -> Vec<&'a SavedCopy> {
    let mut best = copies.to_vec();
    best.dedup_by_key(|copy| (copy.run.sequence, &copy.board));
    let mut kept = Vec::from_iter(last_complete(copies));
    for worst in [Quality::Awaited, Quality::Incomplete, Quality::InUse] {
        best.retain(|copy| copy.quality <= worst);
        let week = |copy: &SavedCopy| copy.run.night.div_euclid(NIGHTS_PER_WEEK);
        let nights = best.chunk_by(|one, other| one.run.night == other.run.night);
        let weeks = best.chunk_by(|one, other| week(one) == week(other));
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
        let known = VolumeSet::from_iter(is_in_use.then(|| ("a".into(), copies[0].volume.clone())));
        let expired = expired(&copies, night, &known, &Volumes::default(), &|_| false);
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
        let incomplete = SavedCopy { quality: Quality::Incomplete, ..copy(1, 1, None) };
        assert_eq!(staying(vec![incomplete.clone(), copy(2, 2, None)], 2, true), [1, 2]);
        let first_pass = SavedCopy { id: "pass".into(), ..incomplete };
        assert_eq!(staying(vec![first_pass, copy(1, 1, None)], 1, true), [1]);
    }

    #[test]
    fn volume_that_does_not_fit_keeps_its_last_and_its_last_complete_copy() {
        let mut copies = [4, 3, 2, 1, 0].map(|number| copy(number, number, None));
        copies[0].quality = Quality::InUse;
        assert_eq!(expendable(&Vec::from_iter(&copies)), ["1", "2"]);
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

    #[test]
    fn snapshot_without_tags_never_expires() {
        let untagged =
            |age: i64| SavedCopy { quality: Quality::Unchecked, ..copy(age, age * 30, None) };
        let copies = Vec::from_iter((-11..=0).map(untagged));
        assert_eq!(staying(copies.clone(), 99, true).len(), 12);
        assert_eq!(staying(copies, 99, false).len(), 12);
    }
}
