//! Decides which volumes a restore fills, and from which copies. This module does no I/O.

use std::collections::BTreeSet;
use std::path::PathBuf;

use bramble_core::backup::At;

use crate::board::model::volumes::awaited::Awaited;
use crate::board::model::volumes::copies::{SavedCopy, is_below};
use crate::board::model::volumes::{Volume, VolumeSet, Volumes, selection};
use crate::board::steps::volumes::fill::Refill;
use crate::terminal::{Result, failure};

/// The arguments of `restore --volumes`.
#[derive(Clone, Default)]
pub struct VolumeQuery {
    /// A claim, a PersistentVolume, or a directory that has neither.
    pub name: Option<String>,
    /// The one file or directory of that volume that is wanted.
    pub path: Option<String>,
    pub at: Option<At>,
    /// The board whose copies to take.
    pub member: Option<String>,
    /// Whether it asks only for the claimed volumes that are missing or empty, as after a rewind.
    pub is_refill: bool,
}

impl VolumeQuery {
    /// Whether it asks for the last state of all of this board's volumes.
    pub fn is_plain(&self) -> bool {
        self.name.is_none() && self.at.is_none() && self.member.is_none() && !self.is_refill
    }
}

/// The results of the command's inspection.
#[derive(Default)]
pub struct VolumeFacts {
    pub query: VolumeQuery,
    /// The board whose volumes are restored.
    pub place: Volumes,
    /// The volumes that the store has on this board.
    pub own: VolumeSet,
    /// Those that it has on that board.
    pub claimed: VolumeSet,
    /// From the newest.
    pub copies: Vec<SavedCopy>,
    /// The names of the volumes that have files here, and of those whose directories exist.
    pub with_files: BTreeSet<String>,
    pub existing: BTreeSet<String>,
    pub awaited: Option<Awaited>,
    /// The names of those whose files are older than their copies.
    pub outdated: BTreeSet<String>,
}

/// The planned action for one volume.
pub struct VolumeStep {
    pub volume: Volume,
    /// Its copy, if it has one.
    pub refill: Option<Refill>,
    /// Its further copies, and those of its claim that do not fit it.
    pub further: Vec<SavedCopy>,
    pub others: Vec<SavedCopy>,
    pub action: VolumeAction,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VolumeAction {
    Fill,
    /// The copy, or one path of it, goes beside the volume.
    Beside,
    /// The volume has its own files, or is an empty directory without a copy.
    Keep,
    /// The volume has files, but an application may have written them into an empty volume, or they are outdated.
    KeepInDoubt,
    /// The volume is claimed, but has neither a directory nor a copy.
    Lost,
    /// The store lacks the volume's PersistentVolume, or a run has seen it deleted. It returns only by its name.
    Skip,
}

/// The steps in their order. Fails if the query names no volume, or is ambiguous.
pub fn decide(facts: &VolumeFacts) -> Result<Vec<VolumeStep>> {
    let mut steps = match &facts.query.name {
        Some(name) => vec![named(facts, name)?],
        None => all(facts)?,
    };
    let is_filled = |step: &&VolumeStep| step.action == VolumeAction::Fill;
    let filled = Vec::from_iter(steps.iter().filter(is_filled).map(|step| step.volume.clone()));
    for refill in steps.iter_mut().filter_map(|step| step.refill.as_mut()) {
        refill.leave_to(&filled);
    }
    // A large volume takes no space from a small one, and no volume's parent is created for another.
    steps.sort_by_key(|step| {
        (
            step.volume.name.matches('/').count(),
            step.refill.as_ref().map(|refill| refill.copy.bytes),
        )
    });
    Ok(steps)
}

/// The `path` of a query, relative to its volume.
pub fn part(path: &str) -> Result<PathBuf> {
    let relative = path.trim_prefix("./").trim_start_matches('/');
    if !is_below(relative) {
        return Err(failure(format!("{path} is no path within a volume")));
    }
    Ok(relative.into())
}

/// A claim's name means its present volume, or else the last one that was saved.
fn named(facts: &VolumeFacts, name: &str) -> Result<VolumeStep> {
    let is_named = |volume: &&Volume| volume.is_named(name);
    let stored = facts.own.values().chain(facts.claimed.values()).filter(is_named);
    let saved = facts.copies.iter().filter(|copy| copy.board == facts.place.node);
    let volume = stored.min_by_key(|volume| volume.is_released);
    let Some(volume) = volume.or_else(|| saved.map(|copy| &copy.volume).find(is_named)) else {
        return Err(failure(format!("{name} is no volume of this board, and has no copy"))
            .remedy("To list them, leave the name out. For those of another board, add --member"));
    };
    let mut step = step(facts, volume)?;
    let has_lost_dir = facts.own.get(&volume.name).is_some_and(|present| present != volume);
    let is_beside = step.action != VolumeAction::Fill || has_lost_dir || facts.query.path.is_some();
    if is_beside && step.refill.is_some() {
        step.action = VolumeAction::Beside;
    }
    Ok(step)
}

fn all(facts: &VolumeFacts) -> Result<Vec<VolumeStep>> {
    let mut wanted = facts.claimed.clone();
    if facts.query.is_refill {
        wanted.retain(|name, _| !facts.with_files.contains(name) || facts.outdated.contains(name));
        return wanted.values().map(|volume| step(facts, volume)).collect();
    }
    // These may have moved here from the board that --member names.
    let has_copy =
        |volume: &Volume| !selection::fitting(&facts.copies, volume, &facts.place).is_empty();
    wanted.extend(facts.own.clone().into_iter().filter(|(_, volume)| has_copy(volume)));
    let mut steps = Vec::new();
    for group in selection::remaining(&facts.copies, &wanted, &facts.place) {
        let volume = &group[0].volume;
        if volume.claim.is_none() && !selection::is_deleted(&facts.copies, group[0]) {
            wanted.entry(volume.name.clone()).or_insert_with(|| volume.clone());
        } else if wanted.contains_key(&volume.name) || !facts.with_files.contains(&volume.name) {
            let step = step(facts, volume)?;
            steps.extend(
                step.refill.is_some().then_some(VolumeStep { action: VolumeAction::Skip, ..step }),
            );
        }
    }
    for volume in wanted.values() {
        steps.push(step(facts, volume)?);
    }
    Ok(steps)
}

fn step(facts: &VolumeFacts, volume: &Volume) -> Result<VolumeStep> {
    let mut further = selection::fitting(&facts.copies, volume, &facts.place);
    let mut others = selection::others_of_claim(&facts.copies, volume, &further);
    let chosen = facts.awaited.as_ref().and_then(|record| record.chosen.get(&volume.name));
    let begun = further.iter().chain(&others).copied().find(|copy| Some(&copy.id) == chosen);
    let copy = match facts.query.at {
        None => begun.or_else(|| selection::newest(&further)),
        Some(at) if facts.query.name.is_some() => selection::named(&further, &others, at)?,
        Some(at) => selection::named(&further, &[], at)?,
    };
    let refill = copy.map(|copy| Refill::new(volume, copy, &further, facts.query.member.clone()));
    let name = &volume.name;
    let is_awaited = Awaited::includes(facts.awaited.as_ref(), name);
    let action = match (facts.with_files.contains(name), copy) {
        (true, Some(_)) if is_awaited || facts.outdated.contains(name) => VolumeAction::KeepInDoubt,
        (true, _) => VolumeAction::Keep,
        (false, Some(_)) => VolumeAction::Fill,
        (false, None) if facts.existing.contains(name) => VolumeAction::Keep,
        (false, None) => VolumeAction::Lost,
    };
    // A run may have taken several passes, of which the first in the list is the best.
    for list in [&mut further, &mut others] {
        list.dedup_by_key(|other| (other.run.sequence, &other.path));
        list.retain(|other| Some(*other) != copy);
    }
    let further = further.into_iter().cloned().collect();
    let others = others.into_iter().cloned().collect();
    Ok(VolumeStep { volume: volume.clone(), refill, further, others, action })
}

#[cfg(test)]
mod tests {
    use super::VolumeAction::{Beside, Fill, Keep, KeepInDoubt, Lost, Skip};
    use super::*;
    use crate::board::model::volumes::selection::tests::copy;

    fn claimed(name: &str, claim: &str) -> Volume {
        Volume {
            name: name.into(),
            persistent_volume: Some(name.into()),
            claim: Some(claim.into()),
            ..Volume::default()
        }
    }

    fn facts() -> VolumeFacts {
        let saved = |volume, sequence| SavedCopy { volume, ..copy(sequence, sequence, None) };
        let own =
            [claimed("a", "shop/a"), claimed("new", "shop/again"), claimed("used", "shop/used")];
        let own = VolumeSet::from(own.map(|volume| (volume.name.clone(), volume)));
        VolumeFacts {
            copies: vec![
                saved(claimed("a", "shop/a"), 2),
                saved(claimed("used", "shop/used"), 2),
                saved(claimed("old", "shop/again"), 2),
                saved(Volume::unclaimed("by-hand"), 2),
                saved(claimed("a", "shop/a"), 1),
                saved(Volume::unclaimed("removed"), 1),
            ],
            claimed: own.clone(),
            own,
            with_files: ["used".into()].into(),
            existing: ["used".into()].into(),
            ..VolumeFacts::default()
        }
    }

    fn actions(facts: &VolumeFacts) -> Vec<(String, VolumeAction)> {
        let mut all = Vec::from_iter(
            decide(facts).unwrap().into_iter().map(|step| (step.volume.name, step.action)),
        );
        all.sort_by_key(|(name, _)| name.clone());
        all
    }

    #[test]
    fn each_volume_gets_its_own_action() {
        let expected = [
            ("a", Fill),
            ("by-hand", Fill),
            ("new", Lost),
            ("old", Skip),
            ("removed", Fill),
            ("used", Keep),
        ];
        assert_eq!(actions(&facts()), expected.map(|(name, action)| (name.to_owned(), action)));
        let mut later = facts();
        later.copies[0].deleted = vec!["removed".into()];
        assert_eq!(actions(&later)[4].1, Skip);
        let awaited = Some(Awaited::default());
        assert_eq!(actions(&VolumeFacts { awaited, ..facts() })[5].1, KeepInDoubt);
    }

    #[test]
    fn interrupted_restore_goes_on_with_its_copy_and_an_empty_deleted_volume_is_named() {
        let chosen = [("a".to_owned(), "1".to_owned())].into();
        let mut facts =
            VolumeFacts { awaited: Some(Awaited { chosen, ..Awaited::default() }), ..facts() };
        facts.existing.insert("old".into());
        let steps = decide(&facts).unwrap();
        let step = |name| steps.iter().find(|step| step.volume.name == name).unwrap();
        assert_eq!(step("a").refill.as_ref().unwrap().copy.id, "1");
        assert_eq!(step("old").action, Skip);
    }

    #[test]
    fn name_and_number_select_one_copy() {
        let select = |name: &str, at: Option<i64>| {
            let at = at.map(At::Revision);
            let query = VolumeQuery { name: Some(name.into()), at, ..VolumeQuery::default() };
            let mut facts = VolumeFacts { query, ..facts() };
            let released = Volume { is_released: true, ..claimed("0", "shop/a") };
            facts.own.insert("0".into(), released);
            let step = decide(&facts).ok()?.remove(0);
            let copy =
                step.refill.map(|Refill { copy, .. }| format!("{} {}", copy.volume.name, copy.id));
            Some((step.volume.name, copy.unwrap_or_default(), step.action))
        };
        for (name, at, volume, copy, action) in [
            ("shop/a", Some(1), "a", "a 1", Fill),
            ("shop/a", Some(3), "a", "", Lost),
            ("shop/again", None, "new", "", Lost),
            ("shop/again", Some(2), "new", "old 2", Fill),
            ("old", None, "old", "old 2", Fill),
            ("shop/used", None, "used", "used 2", Beside),
        ] {
            assert_eq!(
                select(name, at),
                Some((volume.into(), copy.into(), action)),
                "{name} {at:?}"
            );
        }
        assert_eq!(select("shop/typo", None), None);
    }
}
