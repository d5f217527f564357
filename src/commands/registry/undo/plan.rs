//! Decides what an undo writes, and what it leaves out.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use super::super::decode::decode;
use super::super::fields::{text, time};
use super::super::lifecycle::{has_changed, helm_record, is_reclaimed, is_terminating};
use super::super::names::{CLAIMS, DEFINITIONS, NAMESPACES, Name};
use super::addresses::{RANGES, allocate};
use super::admission::{Admission, Candidate, Refusal, encode, is_gone, volume_of};
use super::cluster::{Cluster, uid};
use super::deletions::{Deletion, is_derived, last_of, root_of};
use super::mistakes::Mistake;
use super::order::{has_owner, places};

/// One key to write.
pub struct Step<'c> {
    pub name: &'c Name,
    pub stage: u8,
    pub candidate: Candidate<'c>,
}

/// An object that does not return.
pub struct Omission<'c> {
    pub name: &'c Name,
    /// A revision from which `registry` can export it.
    pub exportable_at: Option<i64>,
}

/// The decisions about one mistake.
#[derive(Default)]
pub struct UndoPlan<'c> {
    /// The changed bitmaps of the allocators. These are the only existing keys that an undo writes.
    pub allocations: Vec<Step<'c>>,
    /// The objects to create, in order.
    pub steps: Vec<Step<'c>>,
    pub omitted: BTreeMap<Refusal, Vec<Omission<'c>>>,
    /// The objects whose deletion goes on, each with the time at which that began.
    pub terminating: BTreeMap<&'c Name, Option<SystemTime>>,
    /// The volumes that are deleted with their files when their claims have gone.
    pub endangered: BTreeSet<Name>,
    /// The garbage collector must discover a definition before the objects that it could mistake for orphans return.
    pub awaits_discovery: bool,
    /// The namespaces that the mistake concerns.
    namespaces: BTreeSet<&'c str>,
    /// The objects that exist again under the same name, but are not the deleted ones.
    replaced: BTreeSet<&'c Name>,
}

impl<'c> UndoPlan<'c> {
    pub fn new(cluster: &'c Cluster<'c>, deletions: &[Deletion<'c>], mistake: &Mistake) -> UndoPlan<'c> {
        let members = mistake.members(deletions);
        let mut plan = UndoPlan::default();
        let mut wanted = BTreeMap::new();
        let mut returned = BTreeSet::new();
        for &deletion in &members {
            let name = deletion.name;
            plan.namespaces.insert(&name.namespace);
            match deletion.gone_by {
                None => plan.add_terminating(cluster, name),
                Some(_) if deletion.was_undone => {
                    returned.insert(name);
                    wanted.extend(collected_again(cluster, deletions, name).map(|again| (name, again)));
                }
                Some(_) if cluster.exists(name) => _ = plan.replaced.insert(name),
                Some(_) => _ = wanted.entry(name).or_insert(deletion),
            }
        }
        plan.add_volumes(cluster, deletions, &mut wanted);

        let mut admission = Admission::new(cluster, &wanted, returned);
        let mut candidates = BTreeMap::new();
        for (name, deletion) in &wanted {
            match admission.admit(deletion) {
                Ok(candidate) => _ = candidates.insert(*name, candidate),
                Err(refusal) => plan.omit(cluster, deletion, refusal),
            }
        }
        while let refusals = unmet_needs(cluster, &candidates, &wanted)
            && !refusals.is_empty()
        {
            for (name, refusal) in refusals {
                candidates.remove(name);
                plan.omit(cluster, wanted[name], refusal);
            }
        }
        let definitions = members.iter().filter(|member| member.name.resource == DEFINITIONS);
        let defined = Vec::from_iter(definitions.map(|member| member.name.name.as_str()));
        plan.awaits_discovery =
            candidates.iter().any(|(name, candidate)| has_owner(candidate) && defined.contains(&name.resource.as_str()));
        let mut order = Vec::from_iter(places(&candidates).into_iter().map(|(name, place)| (place, name)));
        order.sort_unstable();
        for (place, name) in order {
            plan.steps.extend(candidates.remove(name).map(|candidate| Step { name, stage: place.stage, candidate }));
        }
        plan.add_allocations(cluster);
        plan
    }

    /// The existing objects beside the deleted ones that are no longer as they were at `revision`.
    pub fn changed_survivors(&self, cluster: &'c Cluster<'c>, revision: i64) -> Vec<&'c Name> {
        let versions = &cluster.past.versions;
        let has_changed = |name: &Name| {
            let Some((old, new)) = versions.at(name, revision).zip(versions.current(name)) else { return false };
            if old.value.checksum == new.value.checksum {
                return false;
            }
            let [before, now] = [old, new].map(|put| cluster.object(name, put));
            let has_returned = old.created != new.created && uid(&before) == uid(&now);
            !has_returned && !is_derived(cluster, name, &now) && (now.is_null() || has_changed(&before, &now))
        };
        let is_beside = |name: &Name| !name.namespace.is_empty() && self.namespaces.contains(name.namespace.as_str());
        versions.names().filter(|name| self.replaced.contains(name) || is_beside(name) && has_changed(name)).collect()
    }

    fn add_terminating(&mut self, cluster: &Cluster<'_>, name: &'c Name) {
        let object = cluster.current(name).unwrap_or_default();
        self.terminating.insert(name, time(&object["metadata"]["deletionTimestamp"]));
        let goes_too = |claim: &Name| claim == name || name.resource == NAMESPACES && claim.namespace == name.name;
        for (claim, put) in cluster.past.versions.existing(CLAIMS).filter(|(claim, _)| goes_too(claim)) {
            let volume = volume_of(&cluster.object(claim, put));
            self.endangered.extend(volume.filter(|volume| cluster.current(volume).is_some_and(|volume| is_reclaimed(&volume))));
        }
    }

    /// Adds the retained volumes of the wanted claims, whenever they were deleted, and notes those that are being reclaimed.
    fn add_volumes<'d>(
        &mut self,
        cluster: &'c Cluster<'c>,
        deletions: &'d [Deletion<'c>],
        wanted: &mut BTreeMap<&'c Name, &'d Deletion<'c>>,
    ) {
        for claim in Vec::from_iter(wanted.values().copied().filter(|deletion| deletion.name.resource == CLAIMS)) {
            let name = claim.intact.and_then(|put| volume_of(&cluster.object(claim.name, put)));
            let Some(volume) = name.and_then(|name| cluster.past.versions.generations(&name).last()) else { continue };
            if volume.gone_by.is_some() {
                let last =
                    last_of(deletions, volume.name).map(|at| &deletions[at]).filter(|last| last.created == volume.last().created);
                wanted.extend(last.map(|deletion| (deletion.name, deletion)));
                continue;
            }
            let object = cluster.object(volume.name, volume.last());
            if is_reclaimed(&object) && matches!(text(&object["status"]["phase"]), "Bound" | "Released") {
                self.endangered.insert(volume.name.clone());
                self.terminating.insert(volume.name, claim.gone_by.and_then(|gone_by| cluster.past.clock.date(gone_by)));
            }
        }
    }

    fn omit(&mut self, cluster: &Cluster<'_>, deletion: &Deletion<'c>, refusal: Refusal) {
        let exportable =
            deletion.intact.filter(|put| decode(&cluster.bytes(put)).is_ok() && helm_record(deletion.name).is_none());
        self.omitted
            .entry(refusal)
            .or_default()
            .push(Omission { name: deletion.name, exportable_at: exportable.map(|put| put.until) });
    }

    fn add_allocations(&mut self, cluster: &'c Cluster<'c>) {
        let addresses = Vec::from_iter(self.steps.iter().flat_map(|step| &step.candidate.addresses).cloned());
        for (name, put) in cluster.past.versions.existing(RANGES) {
            // An encrypted bitmap is left to the API server's repair.
            let marked = allocate(cluster.object(name, put), &addresses);
            if let Some(Ok(value)) = marked.map(|allocation| encode(allocation, &cluster.bytes(put))) {
                let candidate =
                    Candidate { put, edited: Some(value), needs: Vec::new(), addresses: Vec::new(), is_opaque: false };
                self.allocations.push(Step { name, stage: 0, candidate });
            }
        }
    }
}

/// The last deletion of a dependent that had returned, if it was probably the garbage collector's.
fn collected_again<'d, 'c>(cluster: &Cluster<'_>, deletions: &'d [Deletion<'c>], name: &Name) -> Option<&'d Deletion<'c>> {
    let last = last_of(deletions, name)?;
    let root = &deletions[root_of(deletions, last)];
    (!cluster.exists(name) && root.is_routine && !root.owner_uids.is_empty()).then(|| &deletions[last])
}

/// The candidates that need an object which neither stays nor returns, or that need each other.
fn unmet_needs<'c>(
    cluster: &Cluster<'_>,
    candidates: &BTreeMap<&'c Name, Candidate<'c>>,
    wanted: &BTreeMap<&Name, &Deletion<'_>>,
) -> Vec<(&'c Name, Refusal)> {
    let obstacle = |needed: &Name| match cluster.current(needed) {
        Some(object) => is_terminating(&object).then(|| format!("{needed} is still being deleted")),
        None if candidates.contains_key(needed) => None,
        None if wanted.contains_key(needed) => Some(format!("{needed} is left out")),
        None => Some(is_gone(needed)),
    };
    let places = places(candidates);
    let mut obstacles = BTreeMap::new();
    let mut refusals = Vec::new();
    for (name, candidate) in candidates {
        let mut refusal = (!places.contains_key(name)).then(|| "the owners form a cycle".to_owned());
        for (needed, _) in &candidate.needs {
            refusal = refusal.or(obstacles.entry(*needed).or_insert_with(|| obstacle(needed)).clone());
        }
        refusals.extend(refusal.map(|refusal| (*name, refusal)));
    }
    refusals
}
