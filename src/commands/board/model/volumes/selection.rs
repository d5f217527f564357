//! Decides which copy of a volume a restore takes. This module does no I/O.
//!
//! Every list of copies here begins with the newest, by their sequence numbers.

use std::collections::BTreeMap;

use bramble_core::backup::At;

use super::Volume;
use super::copies::SavedCopy;
use super::restic::to_system_time;
use crate::terminal::{Result, failure};

/// The copies of one directory while it belonged to one PersistentVolume. Under a `pathPattern`,
/// a new claim can get the directory of a deleted one.
pub struct Series<'a> {
    pub persistent_volume: Option<&'a str>,
    pub copies: Vec<&'a SavedCopy>,
}

/// The series of each directory, from the newest. A copy that names no PersistentVolume belongs to
/// the series of the next later one.
pub fn series(copies: &[SavedCopy]) -> BTreeMap<&str, Vec<Series<'_>>> {
    let mut all: BTreeMap<&str, Vec<Series<'_>>> = BTreeMap::new();
    for copy in copies {
        let own = copy.volume.persistent_volume.as_deref();
        let of_dir = all.entry(&copy.volume.name).or_default();
        match of_dir.last_mut() {
            Some(last)
                if own.zip(last.persistent_volume).is_none_or(|(one, other)| one == other) =>
            {
                last.persistent_volume = last.persistent_volume.or(own);
                last.copies.push(copy);
            }
            _ => of_dir.push(Series { persistent_volume: own, copies: vec![copy] }),
        }
    }
    all
}

/// The copies of `volume`, without those of another PersistentVolume in its directory.
pub fn own_copies<'a>(copies: &'a [SavedCopy], volume: &Volume) -> Vec<&'a SavedCopy> {
    let wanted = volume.persistent_volume.as_deref();
    let of_dir = series(copies).remove(&*volume.name).unwrap_or_default();
    let is_own = |series: &Series<'_>| {
        series.persistent_volume.zip(wanted).is_none_or(|(one, other)| one == other)
    };
    of_dir.into_iter().filter(is_own).flat_map(|series| series.copies).collect()
}

/// The `copies` in the order in which a restore tries them: those with all files come first.
pub fn by_preference(mut copies: Vec<&SavedCopy>) -> Vec<&SavedCopy> {
    copies.sort_by_key(|copy| !copy.is_whole());
    copies
}

/// Those of one volume's `copies` that existed at a time, or that have at most a number. Fails if
/// their dates contradict their order around that time.
pub fn until<'a>(copies: &[&'a SavedCopy], at: At) -> Result<Vec<&'a SavedCopy>> {
    let is_earlier = |copy: &SavedCopy| match at {
        At::Revision(number) => copy.run.sequence <= number,
        At::Time(time) => to_system_time(copy.time) <= time,
    };
    let later = copies.iter().take_while(|copy| !is_earlier(copy)).count();
    if copies[later..].iter().all(|copy| is_earlier(copy)) {
        return Ok(copies[later..].to_vec());
    }
    let list = Vec::from_iter(copies.iter().map(|copy| copy.describe())).join("; ");
    Err(failure(format!(
        "the clock was wrong for a copy of {}, so that time is ambiguous",
        copies[0].volume
    ))
    .remedy(format!("Give --at the number of one of these: {list}")))
}

#[cfg(test)]
pub mod tests {
    use jiff::Timestamp;

    use super::super::copies::{Quality, Run};
    use super::*;

    /// A complete copy of the directory `a`, whose id is its sequence number.
    pub fn copy(sequence: i64, night: i64, persistent_volume: Option<&str>) -> SavedCopy {
        SavedCopy {
            id: sequence.to_string(),
            volume: Volume {
                persistent_volume: persistent_volume.map(Into::into),
                ..Volume::unclaimed("a")
            },
            quality: Quality::Complete,
            run: Run { sequence, night, repaired_in: None },
            time: Timestamp::from_second(night).unwrap(),
            ..SavedCopy::default()
        }
    }

    fn ids(copies: &[&SavedCopy]) -> String {
        Vec::from_iter(copies.iter().map(|copy| &*copy.id)).join(" ")
    }

    #[test]
    fn directory_of_a_deleted_claim_keeps_its_copies_apart() {
        let mut copies = [(5, None), (4, Some("new")), (3, Some("old")), (2, None)]
            .map(|(n, pv)| copy(n, n, pv));
        assert_eq!(ids(&own_copies(&copies, &copies[1].volume)), "5 4");
        assert_eq!(ids(&own_copies(&copies, &copies[2].volume)), "3 2");
        assert_eq!(ids(&own_copies(&copies, &copy(0, 0, Some("third")).volume)), "");
        copies[0].quality = Quality::Incomplete;
        assert_eq!(ids(&by_preference(own_copies(&copies, &copies[0].volume))), "4 3 2 5");
    }

    #[test]
    fn time_selects_only_where_the_dates_agree_with_the_order() {
        // The third run had a clock that was ahead.
        let copies =
            [(5, 50), (4, 40), (3, 99), (2, 20), (1, 10)].map(|(n, time)| copy(n, time, None));
        let select = |at| until(&Vec::from_iter(&copies), at).map(|copies| ids(&copies)).ok();
        let time = |second| At::Time(to_system_time(Timestamp::from_second(second).unwrap()));
        assert_eq!(select(time(25)).unwrap(), "2 1");
        assert_eq!(select(time(5)).unwrap(), "");
        assert_eq!(select(time(45)), None);
        assert_eq!(select(At::Revision(4)).unwrap(), "4 3 2 1");
    }
}
