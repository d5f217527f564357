//! Decides which copies belong to a volume. The status, `restore`, `undo` and retention all ask
//! [`fitting`]. This module does no I/O.
//!
//! Every list of copies here begins with the newest, by their sequence numbers.

use std::collections::{BTreeMap, BTreeSet};

use bramble_core::backup::At;

use super::copies::{Quality, SavedCopy};
use super::{Volume, VolumeSet, Volumes};
use crate::terminal::{Result, failure};

/// The copies of `volume`, which is on the board `place`.
///
/// | The copy and the volume | The copy fits if it has |
/// |---|---|
/// | Both have a PersistentVolume | The same one, or else the same claim and directory, unless it is a successor's |
/// | One has none | The same directory, on the same board |
///
/// The provisioner's PersistentVolumes have unique names, so a board's name does not matter for their
/// copies. Two clusters can have different files under any other name, even with the same claim and
/// directory. Another board's such copies fit only while the volume has none here. The same holds if
/// that board had no store, which would have told it that the volume has left.
pub fn fitting<'a>(
    copies: &'a [SavedCopy],
    volume: &Volume,
    place: &Volumes,
) -> Vec<&'a SavedCopy> {
    let dir = place.dir.join(&volume.name);
    let is_own = |copy: &SavedCopy| copy.board == place.node;
    let fits = |copy: &&SavedCopy| {
        let has_same_dir = || copy.volume.name == volume.name || copy.path == dir;
        match (&copy.volume.persistent_volume, &volume.persistent_volume) {
            (Some(saved), Some(wanted)) => {
                let has_same_claim = copy.volume.claim == volume.claim;
                // The owner may give the name of a deleted PersistentVolume to an unrelated one.
                let is_related = volume.is_provisioned || has_same_claim || has_same_dir();
                saved == wanted && is_related || has_same_claim && has_same_dir()
            }
            _ => is_own(copy) && has_same_dir(),
        }
    };
    let mut fitting = Vec::from_iter(copies.iter().filter(fits));
    if let Some(last_own) = fitting.iter().copied().find(|copy| is_own(copy)) {
        fitting.retain(|copy| is_certain(copy, volume, place));
        // Release 0.10.0 numbered each board's copies apart, so a higher number alone proves nothing.
        fitting.sort_by_key(|copy| !is_own(copy) && copy.time < last_own.time);
    }
    // Another PersistentVolume that was saved after this one's last copy has succeeded it.
    let has_same_object =
        |copy: &&SavedCopy| copy.volume.persistent_volume == volume.persistent_volume;
    if volume.persistent_volume.is_some()
        && let Some(last) = fitting.iter().position(has_same_object)
    {
        fitting.extract_if(..last, |copy| copy.volume.persistent_volume.is_some()).for_each(drop);
    }
    fitting
}

/// Whether a fitting `copy` can be of no other volume than `volume`.
pub fn is_certain(copy: &SavedCopy, volume: &Volume, place: &Volumes) -> bool {
    let has_unique_name =
        volume.is_provisioned && copy.volume.persistent_volume == volume.persistent_volume;
    copy.board == place.node || has_unique_name && !copy.is_assumed
}

/// The one of a volume's `fitting` copies that a restore takes unasked.
pub fn newest<'a>(fitting: &[&'a SavedCopy]) -> Option<&'a SavedCopy> {
    fitting.iter().copied().find(|copy| copy.quality != Quality::Awaited)
}

/// The copies that have the claim of `volume`, but are not among its `fitting` ones.
pub fn others_of_claim<'a>(
    copies: &'a [SavedCopy],
    volume: &Volume,
    fitting: &[&SavedCopy],
) -> Vec<&'a SavedCopy> {
    let has_claim = |copy: &&SavedCopy| volume.claim.is_some() && copy.volume.claim == volume.claim;
    copies.iter().filter(has_claim).filter(|copy| !fitting.contains(copy)).collect()
}

/// The board's copies that fit none of the `known` volumes, grouped by the volume of the newest.
pub fn remaining<'a>(
    copies: &'a [SavedCopy],
    known: &VolumeSet,
    place: &Volumes,
) -> Vec<Vec<&'a SavedCopy>> {
    let key = |copy: &'a SavedCopy| (&copy.id, &copy.volume.name);
    let of_known = known.values().flat_map(|volume| fitting(copies, volume, place));
    let mut taken = BTreeSet::from_iter(of_known.map(key));
    let mut groups = Vec::new();
    for first in copies.iter().filter(|copy| copy.board == place.node) {
        if !taken.contains(&key(first)) {
            let mut group = fitting(copies, &first.volume, place);
            group.retain(|copy| !taken.contains(&key(copy)));
            taken.extend(group.iter().copied().map(key));
            groups.push(group);
        }
    }
    groups
}

/// Whether a later run of its board has seen that the volume of `copy` is gone.
pub fn is_deleted(copies: &[SavedCopy], copy: &SavedCopy) -> bool {
    let is_later =
        |other: &&SavedCopy| other.board == copy.board && other.run.sequence > copy.run.sequence;
    copies.iter().filter(is_later).any(|later| later.deleted.contains(&copy.volume.name))
}

/// The volumes that had a claim when they were last saved, and are not known to be deleted. They stand
/// in for a store that is off.
pub fn last_claimed(copies: &[SavedCopy], place: &Volumes) -> VolumeSet {
    let own = copies.iter().rev().filter(|copy| copy.board == place.node);
    let mut last = BTreeMap::new();
    for copy in own {
        last.insert(&copy.volume.name, copy);
    }
    last.retain(|_, copy| copy.volume.claim.is_some() && !is_deleted(copies, copy));
    last.into_iter().map(|(name, copy)| (name.clone(), copy.volume.clone())).collect()
}

/// The copy that the owner names. A number is exact, and may be that of one of the claim's `others`.
/// A time selects the last `fitting` copy before it. Fails if either is ambiguous.
pub fn named<'a>(
    fitting: &[&'a SavedCopy],
    others: &[&'a SavedCopy],
    at: At,
) -> Result<Option<&'a SavedCopy>> {
    let time = match at {
        At::Time(time) => time,
        At::Revision(number) => return numbered(fitting, others, number),
    };
    let is_earlier = |copy: &&SavedCopy| copy.system_time() <= time;
    let earlier = &fitting[fitting.iter().take_while(|copy| !is_earlier(copy)).count()..];
    if earlier.iter().all(is_earlier) {
        return Ok(newest(earlier));
    }
    let list = Vec::from_iter(fitting.iter().map(|copy| copy.describe())).join("; ");
    Err(failure(format!(
        "the clock was wrong for a copy of {}, so that time is ambiguous",
        fitting[0].volume
    ))
    .remedy(format!("Give --at the number of one of these: {list}")))
}

fn numbered<'a>(
    fitting: &[&'a SavedCopy],
    others: &[&'a SavedCopy],
    number: i64,
) -> Result<Option<&'a SavedCopy>> {
    let has_number = |copy: &&SavedCopy| copy.run.sequence == number;
    if let Some(copy) = fitting.iter().copied().find(has_number) {
        return Ok(Some(copy));
    }
    let matches = Vec::from_iter(others.iter().copied().filter(has_number));
    let Some(first) = matches.first() else { return Ok(None) };
    if matches.iter().any(|copy| (&copy.board, &copy.path) != (&first.board, &first.path)) {
        return Err(failure(format!("several volumes of {} have a copy {number}", first.volume))
            .hint("name the PersistentVolume instead of the claim, or add --member"));
    }
    Ok(Some(first))
}

#[cfg(test)]
pub mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::super::copies::Run;
    use super::*;

    /// A complete copy of the directory `a`, whose id is its sequence number.
    pub fn copy(sequence: i64, night: i64, persistent_volume: Option<&str>) -> SavedCopy {
        SavedCopy {
            id: sequence.to_string(),
            volume: Volume {
                persistent_volume: persistent_volume.map(Into::into),
                claim: persistent_volume.map(|name| format!("shop/{name}")),
                ..Volume::unclaimed("a")
            },
            path: "/old/a".into(),
            quality: Quality::Complete,
            run: Run { sequence, night, repaired_in: None },
            time: Duration::from_secs(night.unsigned_abs()),
            ..SavedCopy::default()
        }
    }

    fn ids(copies: &[SavedCopy], volume: &Volume) -> String {
        let fitting = fitting(copies, volume, &Volumes::default());
        Vec::from_iter(fitting.iter().map(|copy| &*copy.id)).join(" ")
    }

    #[test]
    fn copy_fits_its_persistent_volume_or_its_claim_and_directory() {
        let copies = [copy(2, 2, Some("new")), copy(1, 1, Some("old"))];
        for (persistent_volume, claim, dir, expected) in [
            ("new", "shop/new", "a", "2"),
            ("old", "shop/renamed", "moved", "1"),
            ("rebound", "shop/old", "a", "1"),
            ("rebound", "shop/old", "/old/a", "1"),
            ("again", "shop/old", "b", ""),
            ("third", "shop/third", "a", ""),
        ] {
            let volume = Volume {
                persistent_volume: Some(persistent_volume.into()),
                claim: Some(claim.into()),
                is_provisioned: true,
                ..Volume::unclaimed(dir)
            };
            assert_eq!(ids(&copies, &volume), expected, "{volume:?}");
        }
        let by_hand = Volume { claim: Some("blog/www".into()), ..copies[1].volume.clone() };
        assert_eq!(ids(&copies, &by_hand), "1");
        assert_eq!(ids(&copies, &Volume { name: "www".into(), ..by_hand }), "");
        assert_eq!(ids(&copies, &Volume::unclaimed("a")), "2 1");
        assert_eq!(ids(&[copy(1, 1, None)], &copies[0].volume), "1");
    }

    #[test]
    fn boards_name_matters_only_for_names_that_the_owner_has_chosen() {
        let other = |sequence, night| SavedCopy {
            board: "pi2".into(),
            ..copy(sequence, night, Some("pv"))
        };
        let own = copy(3, 30, Some("pv"));
        let provisioned = Volume { is_provisioned: true, ..own.volume.clone() };
        assert_eq!(ids(&[other(4, 40), own.clone()], &provisioned), "4 3");
        let leftover = SavedCopy { is_assumed: true, ..other(4, 40) };
        assert_eq!(ids(&[leftover, own.clone()], &provisioned), "3");
        let mut of_other_cluster = other(4, 40);
        of_other_cluster.volume.persistent_volume = Some("other".into());
        assert_eq!(ids(&[of_other_cluster.clone(), own.clone()], &provisioned), "3");
        assert_eq!(ids(&[own.clone(), of_other_cluster], &provisioned), "3");
        assert_eq!(ids(&[other(9, 9), own.clone()], &provisioned), "3 9");
        assert_eq!(ids(&[other(4, 40), own.clone()], &own.volume), "3");
        assert_eq!(ids(&[other(4, 40)], &own.volume), "4");
        assert_eq!(ids(&[other(4, 40)], &Volume::unclaimed("a")), "");
    }

    #[test]
    fn deleted_claim_does_not_stand_in_for_the_store() {
        let mut copies = [copy(2, 2, Some("kept")), copy(1, 1, Some("old"))];
        copies[0].volume.name = "kept".into();
        assert_eq!(last_claimed(&copies, &Volumes::default()).len(), 2);
        copies[0].deleted = vec!["a".into()];
        assert_eq!(
            Vec::from_iter(last_claimed(&copies, &Volumes::default()).into_keys()),
            ["kept"]
        );
    }

    #[test]
    fn number_is_exact_and_a_time_needs_dates_that_agree_with_the_order() {
        // The third run had a clock that was ahead.
        let mut copies =
            [(6, 60), (4, 40), (3, 99), (2, 20), (1, 10)].map(|(n, time)| copy(n, time, None));
        copies[0].quality = Quality::Awaited;
        copies[1].quality = Quality::Incomplete;
        let fitting = Vec::from_iter(&copies);
        assert_eq!(newest(&fitting), Some(&copies[1]));
        let other = copy(7, 7, None);
        let select = |at| Some(named(&fitting, &[&other], at).ok()?.map(|copy| copy.run.sequence));
        let time = |second| At::Time(UNIX_EPOCH + Duration::from_secs(second));
        assert_eq!(
            [25, 5, 45].map(|second| select(time(second))),
            [Some(Some(2)), Some(None), None]
        );
        let numbers = [4, 5, 6, 7].map(|number| select(At::Revision(number)).unwrap());
        assert_eq!(numbers, [Some(4), None, Some(6), Some(7)]);
    }

    #[test]
    fn volume_inherits_the_copies_of_its_predecessor_but_not_of_its_successor() {
        let first = copy(1, 1, Some("first"));
        let mut next = copy(2, 2, Some("next"));
        next.volume.claim.clone_from(&first.volume.claim);
        let copies = [next, first];
        assert_eq!(ids(&copies, &copies[0].volume), "2 1");
        assert_eq!(ids(&copies, &copies[1].volume), "1");
    }
}
