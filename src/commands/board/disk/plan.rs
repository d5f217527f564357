//! Decides which store the service uses in its new data directory. This module does no I/O.

use std::str::FromStr;

use crate::board::machine::store::{Store, Summary};

/// The operator's choice between two stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keep {
    /// The store that the service has now.
    Present,
    /// The store in the new data directory.
    Disk,
}

impl FromStr for Keep {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Keep, &'static str> {
        match text {
            "present" => Ok(Keep::Present),
            "disk" => Ok(Keep::Disk),
            _ => Err("expected present or disk"),
        }
    }
}

/// How the new data directory gets its store. Any other store is moved aside.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskAction {
    /// The present store is copied.
    Move,
    /// The store that is there stays.
    Adopt,
    /// The same, but clients have seen the revisions of the present store.
    AdoptInstead,
    /// There is no store, and the service waits for a restore.
    AwaitRestore,
    /// There is no store, because k3s has left. The service stays off.
    Relocate,
}

/// Why nothing changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    BothHoldData,
    /// The present store is missing, and the other is unused.
    WouldServeEmpty,
    /// The operator has chosen a store that does not exist.
    NothingToKeep,
    /// A copy of the present store could not be verified.
    PresentIsDamaged,
    /// There is nothing to copy yet.
    PresentIsUnfinished,
    /// The board's cluster relies on the votes and entries in the present store.
    PresentIsMember,
}

/// Chooses between the `present` store and the one on the `disk`. `was_moving` says that an
/// interrupted run has decided to copy the first to that disk.
pub fn decide(
    present: &Store,
    disk: &Store,
    keep: Option<Keep>,
    was_moving: bool,
) -> Result<DiskAction, Refusal> {
    let is_outdated_copy =
        was_moving && disk.intact().is_some_and(|copy| is_continued_by(copy, present));
    let keep = match keep {
        Some(keep) => keep,
        None if matches!(present, Store::Missing) => match disk {
            Store::Missing => return Ok(DiskAction::AwaitRestore),
            _ if holds_data(disk) => Keep::Disk,
            _ => return Err(Refusal::WouldServeEmpty),
        },
        // An interrupted move leaves a copy, which the present store outgrows after a reboot.
        None if !holds_data(disk) || is_copy(present, disk) || is_outdated_copy => Keep::Present,
        None if !holds_data(present) => Keep::Disk,
        // A power cut raises the revision of a new card's store.
        None if has_no_contents(present) && !has_no_contents(disk) => Keep::Disk,
        None => return Err(Refusal::BothHoldData),
    };
    match (keep, present, disk) {
        (Keep::Present, Store::Missing, _) | (Keep::Disk, _, Store::Missing) => {
            Err(Refusal::NothingToKeep)
        }
        (Keep::Present, Store::Intact(_), _) => Ok(DiskAction::Move),
        (Keep::Present, Store::Unfinished, _) => Err(Refusal::PresentIsUnfinished),
        (Keep::Present, ..) => Err(Refusal::PresentIsDamaged),
        (Keep::Disk, Store::Intact(store), _)
            if !store.is_alone() && !is_continued_by(store, disk) =>
        {
            Err(Refusal::PresentIsMember)
        }
        (Keep::Disk, ..) => {
            Ok(if holds_data(present) { DiskAction::AdoptInstead } else { DiskAction::Adopt })
        }
    }
}

/// Whether `store` may hold anything of value. A damaged one may.
pub fn holds_data(store: &Store) -> bool {
    !matches!(
        store,
        Store::Missing | Store::Unfinished | Store::Intact(Summary { usage: None, .. })
    )
}

/// Whether both stores are intact, and the same member at the same revision.
pub fn is_copy(one: &Store, other: &Store) -> bool {
    let state = |store: &Store| {
        store.intact().map(|store| (store.cluster_id, store.member_id, store.revision, store.keys))
    };
    holds_data(one) == holds_data(other) && state(one).is_some() && state(one) == state(other)
}

fn has_no_contents(store: &Store) -> bool {
    store.intact().is_some_and(|store| !store.has_contents())
}

fn is_continued_by(store: &Summary, other: &Store) -> bool {
    other.intact().is_some_and(|other| {
        other.member_id == store.member_id && other.last_index >= store.last_index
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::board::machine::store::Usage;
    use bramble_core::pb::etcdserverpb::Member;

    const KINDS: [&str; 8] =
        ["missing", "unfinished", "unused", "used", "other", "member", "later member", "damaged"];

    fn store(kind: &str) -> Store {
        let intact = |keys: usize, members: u64| {
            let members = (0..members).map(|id| Member { id, ..Member::default() }).collect();
            let usage = (keys > 0).then_some(Usage::Keys);
            Store::Intact(Summary {
                keys,
                last_index: keys as u64,
                members,
                usage,
                ..Summary::default()
            })
        };
        match kind {
            "missing" => Store::Missing,
            "unfinished" => Store::Unfinished,
            "unused" => intact(0, 1),
            "cut" => Store::Intact(Summary {
                usage: Some(Usage::OnlyRevisions),
                revision: 1_000_001,
                members: vec![Member::default()],
                ..Summary::default()
            }),
            "used" => intact(1002, 1),
            "other" => intact(402, 1),
            "member" => intact(2000, 3),
            "later member" => intact(3000, 3),
            _ => Store::Unreadable(String::new()),
        }
    }

    #[test]
    fn decisions() {
        for (present, disk, keep, expected) in [
            ("used", "missing", None, Ok(DiskAction::Move)),
            ("used", "used", None, Ok(DiskAction::Move)),
            ("unused", "used", None, Ok(DiskAction::Adopt)),
            ("cut", "used", None, Ok(DiskAction::AdoptInstead)),
            ("used", "cut", None, Err(Refusal::BothHoldData)),
            ("unused", "damaged", None, Ok(DiskAction::Adopt)),
            ("missing", "member", None, Ok(DiskAction::Adopt)),
            ("missing", "missing", None, Ok(DiskAction::AwaitRestore)),
            ("missing", "unused", None, Err(Refusal::WouldServeEmpty)),
            ("other", "used", None, Err(Refusal::BothHoldData)),
            ("other", "used", Some(Keep::Disk), Ok(DiskAction::AdoptInstead)),
            ("other", "used", Some(Keep::Present), Ok(DiskAction::Move)),
            ("used", "missing", Some(Keep::Disk), Err(Refusal::NothingToKeep)),
            ("damaged", "missing", None, Err(Refusal::PresentIsDamaged)),
            ("unfinished", "missing", None, Err(Refusal::PresentIsUnfinished)),
            ("unfinished", "used", None, Ok(DiskAction::Adopt)),
            ("used", "unfinished", None, Ok(DiskAction::Move)),
            ("later member", "member", Some(Keep::Disk), Err(Refusal::PresentIsMember)),
            ("member", "later member", Some(Keep::Disk), Ok(DiskAction::AdoptInstead)),
        ] {
            assert_eq!(
                decide(&store(present), &store(disk), keep, false),
                expected,
                "{present}, {disk}, {keep:?}"
            );
        }
    }

    #[test]
    fn only_an_interrupted_move_replaces_an_older_copy() {
        let (older, newer) = (store("other"), store("used"));
        assert_eq!(decide(&newer, &older, None, true), Ok(DiskAction::Move));
        assert_eq!(decide(&newer, &older, None, false), Err(Refusal::BothHoldData));
        assert_eq!(decide(&older, &newer, None, true), Err(Refusal::BothHoldData));
    }

    #[test]
    fn no_data_is_given_up_unasked() {
        for (present, disk) in
            KINDS.into_iter().flat_map(|present| KINDS.map(|disk| (present, disk)))
        {
            let given_up = match decide(&store(present), &store(disk), None, false) {
                Ok(DiskAction::Move) if present != disk => vec![disk],
                Ok(DiskAction::Adopt | DiskAction::AdoptInstead) => vec![present],
                Ok(DiskAction::AwaitRestore | DiskAction::Relocate) => vec![present, disk],
                Ok(DiskAction::Move) | Err(_) => vec![],
            };
            assert!(
                given_up.iter().all(|kind| ["missing", "unfinished", "unused"].contains(kind)),
                "{present}, {disk}"
            );
        }
    }
}
