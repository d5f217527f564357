//! Decides what an undo writes, and what it leaves out.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use bramble_core::escape::shell_argument;

use super::super::decode::decode;
use super::super::fields::{text, time};
use super::super::lifecycle::{has_changed, helm_record, is_reclaimed, is_terminating};
use super::super::names::{CLAIMS, DEFINITIONS, NAMESPACES, Name};
use super::super::past::Version;
use super::addresses::{RANGES, allocate};
use super::admission::{Admission, Candidate, Refusal, encode, is_gone, volume_of};
use super::cluster::{Cluster, uid};
use super::deletions::{Deletion, K3S_CHARTS, is_derived, last_of, root_of};
use super::mistakes::Mistake;
use super::order::{has_owner, places};

/// The resources that can start an operator, which would run the finalizers of whatever is still terminating.
const WORKLOADS: [&str; 9] = [
    "cronjobs",
    "daemonsets",
    "deployments",
    "jobs",
    "pods",
    "replicasets",
    "replicationcontrollers",
    "statefulsets",
    K3S_CHARTS,
];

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
    /// The changed bitmaps of the allocators.
    pub allocations: Vec<Step<'c>>,
    /// The terminating objects to take back. Nothing else is written until there are none.
    pub rescues: Vec<Step<'c>>,
    /// The objects to create, in order.
    pub steps: Vec<Step<'c>>,
    pub omitted: BTreeMap<Refusal, Vec<Omission<'c>>>,
    /// The Pods and the released volumes whose deletion has to end first, each with the time at which it began.
    pub awaited: BTreeMap<&'c Name, Option<SystemTime>>,
    /// The volumes that are deleted with their files when their claims have gone.
    pub endangered: BTreeSet<Name>,
    /// The garbage collector must discover a definition before the objects that it could mistake for orphans return.
    pub awaits_discovery: bool,
    /// The claims and Secrets that cannot return, because a newer one has the name, each with its last intact value.
    pub displaced: BTreeMap<&'c Name, &'c Version>,
    /// The last revision at which the deletion of a further object began.
    pub last_loss: i64,
    /// The namespaces that the mistake concerns.
    namespaces: BTreeSet<&'c str>,
    /// The other objects that exist again under the same name, but are not the deleted ones.
    replaced: BTreeSet<&'c Name>,
}

impl<'c> UndoPlan<'c> {
    pub fn new(cluster: &'c Cluster<'c>, deletions: &[Deletion<'c>], mistake: &Mistake) -> UndoPlan<'c> {
        let members = mistake.members(deletions);
        let mut plan = UndoPlan::default();
        let mut wanted = BTreeMap::new();
        let mut returned = BTreeSet::new();
        let mut taken_back = BTreeMap::new();
        for &deletion in &members {
            let name = deletion.name;
            plan.namespaces.insert(&name.namespace);
            plan.last_loss = plan.last_loss.max(deletion.begun_by);
            match deletion.ended_by {
                _ if plan.displaced.contains_key(name) => {}
                None => match plan.must_end(cluster, name) {
                    Some(refusal) => plan.omit(cluster, deletion, refusal),
                    None => _ = wanted.insert(name, deletion),
                },
                Some(_) if deletion.was_taken_back => _ = taken_back.insert(name, deletion),
                Some(_) if deletion.is_replaced => plan.displaced.extend(deletion.intact.map(|put| (name, put))),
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
        let stranger = terminating_stranger(cluster, deletions, mistake, &wanted);
        loop {
            let mut refusals = BTreeMap::from_iter(unmet_needs(cluster, &candidates, &wanted));
            for name in Vec::from_iter(candidates.keys().copied().filter(|name| cluster.exists(name))) {
                match admission.rescue(wanted[name], &candidates) {
                    Ok(value) => _ = candidates.entry(name).and_modify(|candidate| candidate.edited = value),
                    Err(refusal) => _ = refusals.insert(name, refusal),
                }
            }
            let stuck = wanted.values().find(|deletion| deletion.ended_by.is_none() && !candidates.contains_key(deletion.name));
            if let Some(refusal) = stuck.map(|stuck| would_finalize(stuck.name)).or(stranger.clone()) {
                let is_workload = |name: &&Name| WORKLOADS.contains(&name.resource.as_str()) && !cluster.exists(name);
                refusals.extend(candidates.keys().copied().filter(is_workload).map(|name| (name, refusal.clone())));
            }
            if refusals.is_empty() {
                break;
            }
            for (name, refusal) in refusals {
                candidates.remove(name);
                plan.omit(cluster, wanted[name], refusal);
            }
        }
        // A rescued object may since have lost its finalizer, or an owner that was going to return.
        for (name, deletion) in taken_back {
            let current = cluster.past.versions.current(name);
            let Some(put) = current.filter(|put| put.created == deletion.created && cluster.is_live(name)) else { continue };
            match admission.rescue(deletion, &candidates) {
                Ok(None) => {}
                Ok(value) => _ = candidates.insert(name, Candidate::over(put, value)),
                Err(refusal) => plan.omit(cluster, deletion, refusal),
            }
        }
        for (name, candidate) in candidates.extract_if(.., |name, _| cluster.exists(name)) {
            plan.rescues.push(Step { name, stage: 0, candidate });
        }
        // These would delete the others again.
        plan.rescues.sort_by_key(|step| ![NAMESPACES, DEFINITIONS].contains(&step.name.resource.as_str()));
        let definitions = members
            .iter()
            .filter(|member| member.name.resource == DEFINITIONS && member.ended_by.is_some() && !member.was_taken_back);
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

    /// The objects that are not back after all writes of this plan.
    pub fn missing(&self) -> BTreeSet<&'c Name> {
        let omitted = self.omitted.values().flatten().map(|omission| omission.name);
        omitted.chain(self.displaced.keys().copied()).collect()
    }

    /// The claims that return without their files.
    pub fn emptied(&self) -> Vec<&'c Name> {
        self.steps
            .iter()
            .filter(|step| step.name.resource == CLAIMS && step.candidate.edited.is_some())
            .map(|step| step.name)
            .collect()
    }

    /// Whether the namespace controller may be in its last pass. No write stops that, and it would end by removing the finalizer.
    pub fn may_be_emptying(&self) -> bool {
        let holds_nothing = |namespace: &str| !self.rescues.iter().any(|step| step.name.namespace == namespace);
        let has_lost =
            |namespace: &str| self.steps.iter().any(|step| step.name.namespace == namespace && step.name.resource != "pods");
        self.rescues
            .iter()
            .any(|step| step.name.resource == NAMESPACES && holds_nothing(&step.name.name) && has_lost(&step.name.name))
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
        versions
            .names()
            .filter(|name| {
                self.replaced.contains(name) || is_beside(name) && !self.displaced.contains_key(name) && has_changed(name)
            })
            .collect()
    }

    /// The reason why the deletion in progress of `name` is never taken back, if there is one.
    fn must_end(&mut self, cluster: &Cluster<'_>, name: &'c Name) -> Option<Refusal> {
        let object = cluster.current(name).unwrap_or_default();
        if !is_terminating(&object) {
            return Some("Helm still has the release as removed. Run `helm rollback` with its name and version".to_owned());
        }
        if name.resource != "pods" {
            return None;
        }
        self.awaited.insert(name, time(&object["metadata"]["deletionTimestamp"]));
        Some("a Pod can return only once it has ended".to_owned())
    }

    fn add_endangered(&mut self, cluster: &Cluster<'_>, name: &Name) {
        let goes_too = |claim: &Name| claim == name || name.resource == NAMESPACES && claim.namespace == name.name;
        for (claim, put) in cluster.past.versions.existing(CLAIMS).filter(|(claim, _)| goes_too(claim)) {
            let volume = volume_of(&cluster.object(claim, put));
            self.endangered.extend(volume.filter(|volume| cluster.current(volume).is_some_and(|volume| is_reclaimed(&volume))));
        }
    }

    /// Adds the retained or terminating volumes of the wanted claims, whenever they were deleted, and notes those that are being reclaimed.
    fn add_volumes<'d>(
        &mut self,
        cluster: &'c Cluster<'c>,
        deletions: &'d [Deletion<'c>],
        wanted: &mut BTreeMap<&'c Name, &'d Deletion<'c>>,
    ) {
        for claim in Vec::from_iter(wanted.values().copied().filter(|deletion| deletion.name.resource == CLAIMS)) {
            let name = claim.intact.and_then(|put| volume_of(&cluster.object(claim.name, put)));
            let Some(volume) = name.and_then(|name| cluster.past.versions.generations(&name).last()) else { continue };
            let last = last_of(deletions, volume.name).map(|at| &deletions[at]);
            if let Some(last) = last.filter(|last| last.created == volume.last().created && !last.was_taken_back) {
                wanted.insert(last.name, last);
            }
            if volume.gone_by.is_some() || claim.ended_by.is_none() {
                continue;
            }
            let object = cluster.object(volume.name, volume.last());
            if is_reclaimed(&object) && matches!(text(&object["status"]["phase"]), "Bound" | "Released") {
                self.endangered.insert(volume.name.clone());
                self.awaited.insert(volume.name, claim.ended_by.and_then(|gone_by| cluster.past.clock.date(gone_by)));
            }
        }
    }

    fn omit(&mut self, cluster: &Cluster<'_>, deletion: &Deletion<'c>, refusal: Refusal) {
        if deletion.ended_by.is_none() {
            self.add_endangered(cluster, deletion.name);
        }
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
                self.allocations.push(Step { name, stage: 0, candidate: Candidate::over(put, Some(value)) });
            }
        }
    }
}

fn would_finalize(stuck: &Name) -> Refusal {
    format!("{stuck} is still being deleted, and an operator that returns could finish that")
}

/// The reason to withhold the workloads, if a custom resource outside the mistake has been terminating since about its time. Nothing
/// tells which operator it waits for.
fn terminating_stranger(
    cluster: &Cluster<'_>,
    deletions: &[Deletion<'_>],
    mistake: &Mistake,
    wanted: &BTreeMap<&Name, &Deletion<'_>>,
) -> Option<Refusal> {
    let is_stranger =
        |other: &Deletion<'_>| other.ended_by.is_none() && other.name.definition().is_some() && !wanted.contains_key(other.name);
    (0..deletions.len()).filter(|at| is_stranger(&deletions[*at])).find_map(|at| {
        let root = &deletions[root_of(deletions, at)];
        let is_recent = !root.is_routine && !cluster.past.clock.has_pause(deletions[at].begun_by, mistake.intact_at);
        let command = format!("sudo bramble undo {}", shell_argument(&root.name.to_string()));
        is_recent.then(|| format!("{}. First run `{command}`", would_finalize(deletions[at].name)))
    })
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
        _ if candidates.contains_key(needed) => None,
        Some(object) => is_terminating(&object).then(|| format!("{needed} is still being deleted")),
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
