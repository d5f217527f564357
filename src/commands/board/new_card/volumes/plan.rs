//! Decides which volumes a restore fills, and from which copies. This module does no I/O.

use std::collections::BTreeSet;

use bramble_core::backup::At;

use crate::board::model::volumes::awaited::Awaited;
use crate::board::model::volumes::copies::SavedCopy;
use crate::board::model::volumes::{Volume, VolumeSet, selection};
use crate::terminal::{Result, failure};

/// The arguments of `restore --volumes`.
#[derive(Clone, Default)]
pub struct VolumeQuery {
    /// A claim, or a directory that has none.
    pub name: Option<String>,
    pub at: Option<At>,
    /// The board whose copies to take.
    pub member: Option<String>,
}

impl VolumeQuery {
    /// Whether it asks for the last state of all of this board's volumes.
    pub fn is_plain(&self) -> bool {
        self.name.is_none() && self.at.is_none() && self.member.is_none()
    }
}

/// The results of the command's inspection.
#[derive(Default)]
pub struct VolumeFacts {
    pub query: VolumeQuery,
    /// The volumes that the store has on this board.
    pub own: VolumeSet,
    /// Those that it has on the board of the `copies`.
    pub claimed: VolumeSet,
    /// From the newest.
    pub copies: Vec<SavedCopy>,
    /// The names of the volumes that have files here, and of those whose directories exist.
    pub with_files: BTreeSet<String>,
    pub existing: BTreeSet<String>,
    /// The record of the new card's step, if that remains.
    pub awaited: Option<Awaited>,
}

/// The planned action for one volume.
pub struct VolumeStep {
    pub volume: Volume,
    /// In the order in which to try them.
    pub copies: Vec<SavedCopy>,
    pub action: VolumeAction,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VolumeAction {
    Fill,
    /// The volume has its own files, or is an empty directory without a copy.
    Keep,
    /// The volume has files, but an application may have written them into an empty volume.
    KeepInDoubt,
    /// The volume is claimed, but has neither a directory nor a copy.
    Lost,
    /// The volume's claim is gone, so it returns only by its name.
    Skip,
}

/// The steps in their order. Fails if the query names no volume, or an ambiguous time.
pub fn decide(facts: &VolumeFacts) -> Result<Vec<VolumeStep>> {
    let mut steps = match &facts.query.name {
        Some(name) => vec![named(facts, name)?],
        None => all(facts)?,
    };
    // A large volume takes no space from a small one, and no volume's parent is created for another.
    steps.sort_by_key(|step| {
        (step.volume.name.matches('/').count(), step.copies.first().map(|copy| copy.bytes))
    });
    Ok(steps)
}

/// A claim that was created again gets the files of its earlier volumes too.
fn named(facts: &VolumeFacts, name: &str) -> Result<VolumeStep> {
    let is_named = |volume: &&Volume| volume.claim.as_deref() == Some(name) || volume.name == name;
    let saved = facts.copies.iter().map(|copy| &copy.volume);
    let Some(volume) = facts.own.values().chain(facts.claimed.values()).chain(saved).find(is_named)
    else {
        return Err(failure(format!("{name} is no volume of this board, and has no copy"))
            .remedy("To list them, leave the name out. For those of another board, add --member"));
    };
    let is_related = |copy: &&SavedCopy| copy.volume.name == volume.name || is_named(&&copy.volume);
    step(facts, volume, facts.copies.iter().filter(is_related).collect())
}

fn all(facts: &VolumeFacts) -> Result<Vec<VolumeStep>> {
    let mut wanted = facts.claimed.clone();
    let last_run =
        facts.copies.iter().find(|copy| copy.is_whole()).map_or(i64::MIN, |copy| copy.run.sequence);
    let mut skipped = Vec::new();
    for (name, series) in selection::series(&facts.copies) {
        let newest = series[0].copies[0];
        match facts.own.get(name) {
            _ if wanted.contains_key(name) => {}
            Some(moved) => _ = wanted.insert(name.to_owned(), moved.clone()),
            None if newest.volume.claim.is_none() && newest.run.sequence >= last_run => {
                wanted.insert(name.to_owned(), newest.volume.clone());
            }
            None if facts.existing.contains(name) => {}
            None => skipped.push(VolumeStep {
                volume: newest.volume.clone(),
                copies: vec![newest.clone()],
                action: VolumeAction::Skip,
            }),
        }
    }
    let steps = wanted
        .values()
        .map(|volume| step(facts, volume, selection::own_copies(&facts.copies, volume)));
    steps.chain(skipped.into_iter().map(Ok)).collect()
}

fn step(facts: &VolumeFacts, volume: &Volume, mut copies: Vec<&SavedCopy>) -> Result<VolumeStep> {
    if let Some(at) = facts.query.at {
        copies = selection::until(&copies, at)?;
    }
    let name = &volume.name;
    let is_awaited = facts.awaited.as_ref().is_some_and(|record| !record.has_own_files(name))
        && copies.iter().any(|copy| copy.is_whole());
    let action = match (facts.with_files.contains(name), copies.is_empty()) {
        (true, _) if is_awaited => VolumeAction::KeepInDoubt,
        (true, _) => VolumeAction::Keep,
        (false, false) => VolumeAction::Fill,
        (false, true) if facts.existing.contains(name) => VolumeAction::Keep,
        (false, true) => VolumeAction::Lost,
    };
    let copies = selection::by_preference(copies).into_iter().cloned().collect();
    Ok(VolumeStep { volume: volume.clone(), copies, action })
}

#[cfg(test)]
mod tests {
    use super::VolumeAction::{Fill, Keep, KeepInDoubt, Lost, Skip};
    use super::*;
    use crate::board::model::volumes::selection::tests::copy;

    fn claimed(name: &str, claim: &str) -> Volume {
        Volume {
            name: name.into(),
            persistent_volume: Some(name.into()),
            claim: Some(claim.into()),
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
            ("removed", Skip),
            ("used", Keep),
        ];
        assert_eq!(actions(&facts()), expected.map(|(name, action)| (name.to_owned(), action)));
        let awaited = Some(Awaited::default());
        assert_eq!(actions(&VolumeFacts { awaited, ..facts() })[5].1, KeepInDoubt);
    }

    #[test]
    fn name_and_number_select_one_copy() {
        let select = |name: &str, at: Option<i64>| {
            let query =
                VolumeQuery { name: Some(name.into()), at: at.map(At::Revision), member: None };
            let step = decide(&VolumeFacts { query, ..facts() }).ok()?.remove(0);
            Some(format!(
                "{} from {} {}",
                step.volume.name, step.copies[0].volume.name, step.copies[0].id
            ))
        };
        assert_eq!(select("shop/a", Some(1)).unwrap(), "a from a 1");
        assert_eq!(select("shop/again", None).unwrap(), "new from old 2");
        assert_eq!(select("removed", None).unwrap(), "removed from removed 1");
        assert_eq!(select("shop/typo", None), None);
    }
}
