//! Decides what an undo writes, and what it leaves out.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use bramble_core::host::system_time;
use serde_json::Value;

use super::super::fields::{text, time};
use super::super::lifecycle::{
    has_changed, helm_record, is_namespace_default, is_reclaimed, is_terminating,
};
use super::super::names::{CLAIMS, DEFINITIONS, NAMESPACES, Name, VOLUMES};
use super::super::past::Version;
use super::addresses::{RANGES, allocate};
use super::admission::{Admission, Refusal, UndoCandidate, is_gone, volume_of};
use super::cluster::{Cluster, uid};
use super::command_lines;
use super::deletions::{Deletion, is_derived, last_of, root_of};
use super::files::{self, Files};
use super::formats::encode;
use super::hazards;
use super::mistakes::Mistake;
use super::order::{is_gate, places};
use super::workloads::{self, expected_pods, follows_deployment, is_workload};

/// A deletion that takes longer is taken to be stuck. Pods have 30 seconds to end.
const MAX_DELETION_TIME: Duration = Duration::from_secs(120);

type DeletionsByName<'d, 'c> = BTreeMap<&'c Name, &'d Deletion<'c>>;
type Candidates<'c> = BTreeMap<&'c Name, UndoCandidate<'c>>;

/// One key to write.
pub struct UndoStep<'c> {
    pub name: &'c Name,
    pub candidate: UndoCandidate<'c>,
}

/// The part of a plan that may be written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// The terminating objects, and the absent ones that [`may_return_early`].
    Rescue,
    /// Also the absent ones, while no controller manager runs.
    Create,
    /// The same beside a running one.
    All,
}

/// The objects of a mistake, by their present state.
#[derive(Default)]
struct States<'d, 'c> {
    /// The absent and the terminating ones.
    wanted: DeletionsByName<'d, 'c>,
    returned: BTreeSet<&'c Name>,
    taken_back: DeletionsByName<'d, 'c>,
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
    /// The released volumes that get the policy Retain before the rescues, which cannot wait and
    /// may start their provisioner.
    pub retentions: Vec<UndoStep<'c>>,
    /// The terminating objects to take back. Only what [`may_return_early`] precedes them.
    pub rescues: Vec<UndoStep<'c>>,
    /// The blank default ServiceAccounts in the place of deleted ones, in a namespace that is back.
    pub stand_ins: Vec<UndoStep<'c>>,
    /// The changed bitmaps of the allocators.
    allocations: Vec<UndoStep<'c>>,
    /// The objects to create, in order.
    pub steps: Vec<UndoStep<'c>>,
    /// The number of steps before the first that awaits a Pod.
    ungated: usize,
    pub omitted: BTreeMap<Refusal, Vec<Omission<'c>>>,
    /// The Pods and the released volumes whose deletion has to end first, each with the time at
    /// which it began.
    awaited: BTreeMap<&'c Name, Option<SystemTime>>,
    /// The volumes that are deleted with their files when their claims have gone.
    pub endangered: BTreeSet<Name>,
    /// The deleted volumes of the claims that return, or that wait for their files.
    pub reclaimed: Vec<&'c Name>,
    /// The released volumes for whose sake the workloads are withheld.
    pub spared: Vec<&'c Name>,
    /// The claims and Secrets that cannot return, because a newer one has the name, each with its
    /// last intact value.
    pub displaced: BTreeMap<&'c Name, &'c Version>,
    /// The objects that return from before a gap, because the operator has named a moment.
    pub outdated: Vec<&'c Name>,
    /// The other objects that exist again under the same name, but are not the deleted ones.
    pub replaced: BTreeSet<&'c Name>,
    /// The objects that had returned, but whose names belong to other ones now.
    pub recreated: BTreeSet<&'c Name>,
    /// The returned and the rescued workloads that should have Pods.
    pub workloads: BTreeSet<&'c Name>,
    /// Those of them that have too few.
    pub without_pods: Vec<&'c Name>,
    /// Whether controllers that have seen the deletions could work against the undo.
    pub needs_restart: bool,
    /// The last revision at which the deletion of a further object began.
    pub last_loss: i64,
    /// The namespaces that the mistake concerns.
    namespaces: BTreeSet<&'c str>,
}

impl<'c> UndoPlan<'c> {
    pub fn new(
        cluster: &'c Cluster<'c>,
        deletions: &[Deletion<'c>],
        mistake: &Mistake,
    ) -> UndoPlan<'c> {
        let members = mistake.members(deletions);
        let mut plan = UndoPlan::default();
        let mut states = plan.classify(cluster, deletions, mistake, &members);
        plan.add_volumes(cluster, deletions, &mut states.wanted);
        plan.add_workloads(cluster, &states);
        let candidates = plan.admit(cluster, deletions, mistake, &states);
        let outdated = states.wanted.values().filter(|deletion| {
            candidates.contains_key(deletion.name) && deletion.may_be_outdated(cluster)
        });
        plan.outdated = outdated.map(|deletion| deletion.name).collect();
        plan.add_steps(cluster, candidates);
        plan.add_allocations(cluster);
        plan.add_stand_ins(cluster, &states);

        let owners =
            BTreeSet::from_iter(states.wanted.values().flat_map(|deletion| &deletion.owner_uids));
        plan.needs_restart = !plan.rescues.is_empty()
            || !plan.stand_ins.is_empty()
            || !states.taken_back.is_empty()
            || plan.steps.iter().any(|step| is_container(step.name))
            || members.iter().any(|member| owners.contains(&member.uid));
        plan
    }

    /// Whether anything is left to write or to wait for.
    pub fn has_work(&self) -> bool {
        !(self.rescues.is_empty()
            && self.stand_ins.is_empty()
            && self.steps.is_empty()
            && self.without_pods.is_empty()
            && self.awaited().is_empty())
    }

    /// The changes to other objects that must come first, and the objects to write next.
    pub fn next_writes(
        &self,
        cluster: &Cluster<'_>,
        phase: Phase,
    ) -> (&[UndoStep<'c>], Vec<&UndoStep<'c>>) {
        if phase == Phase::Rescue || !self.retentions.is_empty() || !self.rescues.is_empty() {
            // A rescued namespace accepts other clients' objects at once, so these precede it.
            let early = self.steps.iter().filter(|step| may_return_early(cluster, step));
            return (&self.retentions, early.chain(&self.rescues).collect());
        }
        // A running controller would create them again at once.
        if phase == Phase::Create && !self.stand_ins.is_empty() {
            return (&self.stand_ins, Vec::new());
        }
        (&self.allocations, self.steps[..self.ungated].iter().collect())
    }

    /// The deletions that must end first, unless they seem stuck.
    pub fn awaited(&self) -> Vec<&'c Name> {
        let oldest = system_time().checked_sub(MAX_DELETION_TIME);
        self.awaited.iter().filter(|(_, began)| **began > oldest).map(|(name, _)| *name).collect()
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

    /// The claims that return bound to a volume whose storage driver has deleted it meanwhile.
    pub fn unbacked(&self, cluster: &Cluster<'_>) -> Vec<&'c Name> {
        let claims = self.steps.iter().filter(|step| step.name.resource == CLAIMS);
        let is_unbacked = |step: &&UndoStep<'_>| {
            step.candidate.edited.is_none()
                && hazards::has_lost_storage(cluster, step.name, step.candidate.put)
        };
        claims.filter(is_unbacked).map(|step| step.name).collect()
    }

    /// The existing objects beside the deleted ones that are no longer as they were at `revision`.
    pub fn changed_survivors(&self, cluster: &'c Cluster<'c>, revision: i64) -> Vec<&'c Name> {
        let versions = &cluster.past.versions;
        let has_changed = |name: &Name| {
            let Some((old, new)) = versions.at(name, revision).zip(versions.current(name)) else {
                return false;
            };
            if old.value.checksum == new.value.checksum {
                return false;
            }
            let [before, now] = [old, new].map(|put| cluster.object(name, put));
            let has_returned = old.created != new.created && uid(&before) == uid(&now);
            !has_returned
                && !is_derived(cluster, name, &now)
                && (now.is_null() || has_changed(&before, &now))
        };
        let is_beside = |name: &Name| {
            !name.namespace.is_empty() && self.namespaces.contains(name.namespace.as_str())
        };
        versions
            .names()
            .filter(|name| {
                self.replaced.contains(name)
                    || is_beside(name) && !self.displaced.contains_key(name) && has_changed(name)
            })
            .collect()
    }

    fn classify<'d>(
        &mut self,
        cluster: &Cluster<'_>,
        deletions: &'d [Deletion<'c>],
        mistake: &Mistake,
        members: &[&'d Deletion<'c>],
    ) -> States<'d, 'c> {
        let mut states = States::default();
        for &deletion in members {
            let name = deletion.name;
            self.namespaces.insert(&name.namespace);
            self.last_loss = self.last_loss.max(deletion.begun_by);
            let is_deleted_again = || {
                last_of(deletions, name).is_some_and(|last| deletions[last].since != deletion.since)
            };
            if deletion.was_undone()
                && is_deleted_again()
                && cluster.current(name).is_some_and(|now| uid(&now) != deletion.uid)
            {
                self.recreated.insert(name);
            }
            match deletion.ended_by {
                _ if self.displaced.contains_key(name) => {}
                None => match self.must_end(cluster, name) {
                    Some(refusal) => self.omit(cluster, deletion, refusal),
                    None => _ = states.wanted.insert(name, deletion),
                },
                Some(_) if deletion.was_taken_back => _ = states.taken_back.insert(name, deletion),
                Some(_) if deletion.is_replaced => {
                    self.displaced.extend(deletion.intact.map(|put| (name, put)))
                }
                Some(_) if deletion.was_undone() => {
                    states.returned.insert(name);
                    states.wanted.extend(
                        collected_again(cluster, deletions, name).map(|again| (name, again)),
                    );
                }
                Some(_) if cluster.exists(name) => _ = self.replaced.insert(name),
                Some(_) if mistake.wants_last_values => _ = states.wanted.insert(name, deletion),
                Some(_) => _ = states.wanted.entry(name).or_insert(deletion),
            }
        }
        states
    }

    fn add_workloads(&mut self, cluster: &'c Cluster<'c>, states: &States<'_, 'c>) {
        self.workloads.extend(states.returned.iter().filter(|name| is_workload(name)));
        for &name in
            states.taken_back.keys().chain(states.wanted.keys()).filter(|name| cluster.exists(name))
        {
            if name.resource == NAMESPACES {
                self.workloads.extend(workloads::in_namespace(cluster, &name.name));
            } else {
                self.workloads.insert(name);
            }
        }
        self.workloads.retain(|name| {
            let is_current_set =
                |put| name.resource == "replicasets" && follows_deployment(cluster, name, put);
            cluster.is_live(name)
                && !cluster.past.versions.current(name).is_some_and(is_current_set)
                && expected_pods(name, &cluster.current(name).unwrap_or_default()) > 0
        });
        self.without_pods = workloads::lacking_pods(cluster, &self.workloads);
    }

    /// Returns the objects that can be written together, and omits the others.
    fn admit(
        &mut self,
        cluster: &'c Cluster<'c>,
        deletions: &[Deletion<'c>],
        mistake: &Mistake,
        states: &States<'_, 'c>,
    ) -> Candidates<'c> {
        let wanted = &states.wanted;
        let (mut candidates, withheld) =
            self.await_files(cluster, mistake, wanted, withheld_outdated(cluster, mistake, wanted));
        let refilled = BTreeSet::from_iter(candidates.keys().copied());
        let mut admission = Admission::new(cluster, wanted, &states.returned, &refilled);
        for (name, deletion) in wanted {
            match withheld
                .get(name)
                .map_or_else(|| admission.admit(deletion), |why| Err(why.clone()))
            {
                Ok(candidate) => _ = candidates.insert(*name, candidate),
                Err(refusal) => self.omit(cluster, deletion, refusal),
            }
        }
        let mut refusals = self.protect_volumes(cluster, mistake, states, &candidates);
        let hazard = hazards::terminating_stranger(cluster, deletions, mistake, wanted)
            .or(self.spared.first().map(|volume| hazards::would_reclaim(volume)));
        loop {
            refusals.extend(hazards::unserved_gates(cluster, &candidates, &self.without_pods));
            refusals.extend(unmet_needs(cluster, &candidates, wanted));
            let (existing, absent): (Vec<_>, Vec<_>) =
                candidates.keys().copied().partition(|name| cluster.exists(name));
            for name in existing {
                match admission.rescue(wanted[name], &candidates) {
                    Ok(value) => {
                        _ = candidates.entry(name).and_modify(|candidate| candidate.edited = value)
                    }
                    Err(refusal) => _ = refusals.insert(name, refusal),
                }
            }
            let stuck = wanted.values().find(|deletion| {
                deletion.ended_by.is_none() && !candidates.contains_key(deletion.name)
            });
            if let Some(refusal) =
                stuck.map(|stuck| hazards::would_finalize(stuck.name)).or(hazard.clone())
                && absent.iter().any(|name| is_workload(name))
            {
                for name in absent.into_iter().filter(|name| is_workload(name) || is_gate(name)) {
                    refusals.insert(name, refusal.clone());
                }
            }
            if refusals.is_empty() {
                break;
            }
            for (name, refusal) in std::mem::take(&mut refusals) {
                candidates.remove(name);
                self.omit(cluster, wanted[name], refusal);
            }
        }
        let needed = BTreeSet::from_iter(
            candidates.values().flat_map(|candidate| &candidate.needs).map(|need| need.0),
        );
        for unused in refilled.difference(&needed) {
            candidates.remove(unused);
            self.reclaimed.retain(|name| name != unused);
        }
        // A rescued object may since have lost its finalizer, or an owner that was going to return.
        for (name, deletion) in &states.taken_back {
            let current = cluster.past.versions.current(name);
            let Some(put) =
                current.filter(|put| put.created == deletion.created && cluster.is_live(name))
            else {
                continue;
            };
            match admission.rescue(deletion, &candidates) {
                Ok(None) => {}
                Ok(value) => _ = candidates.insert(name, UndoCandidate::over(put, value)),
                Err(refusal) => self.omit(cluster, deletion, refusal),
            }
        }
        candidates
    }

    /// Returns the deleted volumes that have their files again, and the objects that must wait for
    /// those of others: the claims, their owners, and what mounts them. It adds them to the objects
    /// that are `withheld` already.
    fn await_files(
        &mut self,
        cluster: &'c Cluster<'c>,
        mistake: &Mistake,
        wanted: &DeletionsByName<'_, 'c>,
        mut withheld: BTreeMap<&'c Name, Refusal>,
    ) -> (Candidates<'c>, BTreeMap<&'c Name, Refusal>) {
        let absent = || wanted.values().filter(|deletion| !cluster.exists(deletion.name));
        let intact = |deletion: &Deletion<'_>| {
            deletion.intact.map(|put| cluster.object(deletion.name, put)).unwrap_or_default()
        };
        let mut volumes = BTreeMap::new();
        let mut owners = BTreeMap::new();
        for claim in absent().filter(|deletion| deletion.name.resource == CLAIMS) {
            if let Some(refusal) = withheld.get(claim.name) {
                owners.extend(claim.owner_uids.iter().map(|uid| (uid, refusal.clone())));
                continue;
            }
            let reclaimed = files::reclaimed(cluster, &intact(claim));
            let retained = || files::retained(cluster, &intact(claim));
            let Some(volume) = reclaimed.map(|(volume, _)| volume).or_else(retained) else {
                continue;
            };
            self.reclaimed.push(volume);
            let unexamined = if reclaimed.is_some() { Files::Pending } else { Files::Ready };
            let candidate = match mistake.files.get(volume).cloned().unwrap_or(unexamined) {
                Files::Lost => continue,
                Files::Ready => match reclaimed {
                    Some((_, put)) => files::revived(cluster, volume, put),
                    None => continue,
                },
                Files::Pending => Err("the files of a volume are not back yet".to_owned()),
                Files::Withheld(refusal) => Err(refusal),
            };
            match candidate {
                Ok(candidate) => _ = volumes.insert(volume, candidate),
                Err(refusal) => {
                    // An operator would create an empty claim.
                    owners.extend(claim.owner_uids.iter().map(|uid| (uid, refusal.clone())));
                    withheld.insert(claim.name, refusal);
                }
            }
        }
        if withheld.is_empty() {
            return (volumes, withheld);
        }
        for other in absent() {
            let mounted = files::mounted_claims(other.name, &intact(other));
            let refusal =
                mounted.iter().find_map(|claim| withheld.get(claim)).or(owners.get(&other.uid));
            withheld.extend(refusal.cloned().map(|refusal| (other.name, refusal)));
        }
        (volumes, withheld)
    }

    /// Keeps the released volumes from a provisioner among the `candidates`. Returns the rescues
    /// that this rules out.
    fn protect_volumes(
        &mut self,
        cluster: &'c Cluster<'c>,
        mistake: &Mistake,
        states: &States<'_, 'c>,
        candidates: &Candidates<'c>,
    ) -> BTreeMap<&'c Name, Refusal> {
        let (rescued, absent): (Vec<_>, Vec<_>) = candidates
            .keys()
            .copied()
            .filter(|name| hazards::revives_workloads(cluster, name))
            .partition(|name| cluster.exists(name));
        let is_reviving =
            !rescued.is_empty() || !states.taken_back.is_empty() && !self.without_pods.is_empty();
        let mut refusals = BTreeMap::new();
        for (volume, put) in hazards::released_volumes(cluster) {
            if mistake.abandoned_volumes.contains(volume) {
                continue;
            }
            if is_reviving {
                match files::with_policy(
                    cluster,
                    volume,
                    cluster.object(volume, put),
                    put,
                    "Retain",
                ) {
                    Ok(candidate) => {
                        self.retentions.push(UndoStep { name: volume, candidate });
                        self.endangered.remove(volume);
                        continue;
                    }
                    Err(_) => refusals
                        .extend(rescued.iter().map(|name| (*name, hazards::would_reclaim(volume)))),
                }
            }
            if is_reviving || !absent.is_empty() {
                self.spared.push(volume);
                self.endangered.insert(volume.clone());
                // A provisioner that still runs deletes it within seconds.
                self.awaited.entry(volume).or_insert(cluster.past.clock.date(put.revision));
            }
        }
        refusals
    }

    fn add_steps(&mut self, cluster: &Cluster<'_>, mut candidates: Candidates<'c>) {
        for (name, candidate) in candidates.extract_if(.., |name, _| cluster.exists(name)) {
            self.rescues.push(UndoStep { name, candidate });
        }
        // These would delete the others again.
        self.rescues.sort_by_key(|step| !is_container(step.name));
        let places = places(cluster, &candidates);
        let mut order = Vec::from_iter(places.into_iter().map(|(name, place)| (place, name)));
        order.sort_unstable();
        self.ungated = order.iter().take_while(|(place, _)| !place.awaits_pods).count();
        for (_, name) in order {
            self.steps
                .extend(candidates.remove(name).map(|candidate| UndoStep { name, candidate }));
        }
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
        if !workloads::is_stranded(cluster, &object) {
            self.awaited.insert(name, time(&object["metadata"]["deletionTimestamp"]));
        }
        Some("a Pod can return only once it has ended".to_owned())
    }

    fn add_endangered(&mut self, cluster: &Cluster<'_>, name: &Name) {
        let goes_too = |claim: &Name| {
            claim == name || name.resource == NAMESPACES && claim.namespace == name.name
        };
        for (claim, put) in
            cluster.past.versions.existing(CLAIMS).filter(|(claim, _)| goes_too(claim))
        {
            let volume = volume_of(&cluster.object(claim, put));
            self.endangered.extend(volume.filter(|volume| {
                cluster.current(volume).is_some_and(|volume| is_reclaimed(&volume))
            }));
        }
    }

    /// Adds the retained or terminating volumes of the wanted claims, whenever they were deleted,
    /// and notes those that are being reclaimed.
    fn add_volumes<'d>(
        &mut self,
        cluster: &'c Cluster<'c>,
        deletions: &'d [Deletion<'c>],
        wanted: &mut DeletionsByName<'d, 'c>,
    ) {
        for claim in Vec::from_iter(
            wanted.values().copied().filter(|deletion| deletion.name.resource == CLAIMS),
        ) {
            let name = claim.intact.and_then(|put| volume_of(&cluster.object(claim.name, put)));
            let Some(volume) =
                name.and_then(|name| cluster.past.versions.generations(&name).last())
            else {
                continue;
            };
            let last = last_of(deletions, volume.name).map(|at| &deletions[at]);
            if let Some(last) =
                last.filter(|last| last.created == volume.last().created && !last.was_taken_back)
            {
                wanted.insert(last.name, last);
            }
            if volume.gone_by.is_some() || claim.ended_by.is_none() {
                continue;
            }
            let object = cluster.object(volume.name, volume.last());
            if is_reclaimed(&object)
                && matches!(text(&object["status"]["phase"]), "Bound" | "Released")
            {
                self.endangered.insert(volume.name.clone());
                self.awaited.insert(
                    volume.name,
                    claim.ended_by.and_then(|gone_by| cluster.past.clock.date(gone_by)),
                );
            }
        }
    }

    fn omit(&mut self, cluster: &Cluster<'_>, deletion: &Deletion<'c>, refusal: Refusal) {
        if deletion.ended_by.is_none() {
            self.add_endangered(cluster, deletion.name);
        }
        let exportable = deletion.intact.filter(|put| {
            !cluster.object(deletion.name, put).is_null() && helm_record(deletion.name).is_none()
        });
        self.omitted
            .entry(refusal)
            .or_default()
            .push(Omission { name: deletion.name, exportable_at: exportable.map(|put| put.until) });
    }

    fn add_stand_ins(&mut self, cluster: &'c Cluster<'c>, states: &States<'_, 'c>) {
        for name in self.replaced.clone() {
            let namespace = Name::cluster_wide(NAMESPACES, &name.namespace);
            if let Some(put) = cluster.past.versions.current(name)
                && (states.returned.contains(&namespace)
                    || states.taken_back.contains_key(&namespace))
                && is_namespace_default(name, &cluster.object(name, put))
            {
                self.replaced.remove(name);
                self.stand_ins.push(UndoStep {
                    name,
                    candidate: UndoCandidate { is_removal: true, ..UndoCandidate::over(put, None) },
                });
            }
        }
    }

    fn add_allocations(&mut self, cluster: &'c Cluster<'c>) {
        let addresses =
            Vec::from_iter(self.steps.iter().flat_map(|step| &step.candidate.addresses).cloned());
        for (name, put) in cluster.past.versions.existing(RANGES) {
            // An unreadable bitmap is left to the API server's repair.
            let marked = allocate(cluster.object(name, put), &addresses);
            if let Some(Ok(value)) = marked
                .map(|allocation| encode(cluster, name, allocation, &cluster.bytes(name, put)))
            {
                self.allocations
                    .push(UndoStep { name, candidate: UndoCandidate::over(put, Some(value)) });
            }
        }
    }
}

/// The `wanted` objects that stay out because their last values may lie in a gap.
fn withheld_outdated<'c>(
    cluster: &Cluster<'_>,
    mistake: &Mistake,
    wanted: &DeletionsByName<'_, 'c>,
) -> BTreeMap<&'c Name, Refusal> {
    if !mistake.wants_last_values {
        return BTreeMap::new();
    }
    let refusal = command_lines::lies_in_gap(mistake, cluster.past.view);
    let outdated = wanted.values().filter(|deletion| deletion.may_be_outdated(cluster));
    outdated.map(|deletion| (deletion.name, refusal.clone())).collect()
}

/// Whether the deletion of `name` takes others along, although it does not own them.
fn is_container(name: &Name) -> bool {
    [NAMESPACES, DEFINITIONS].contains(&name.resource.as_str())
}

/// Whether `step` takes a name that a GitOps controller would give to an empty object, and loses
/// nothing if a controller that has seen the deletion deletes it again.
fn may_return_early(cluster: &Cluster<'_>, UndoStep { name, candidate }: &UndoStep<'_>) -> bool {
    let is_harmless = match name.resource.as_str() {
        CLAIMS => volume_of(&cluster.object(name, candidate.put))
            .and_then(|volume| cluster.current(&volume))
            .is_some_and(|volume| !is_reclaimed(&volume)),
        resource => [VOLUMES, "secrets", "serviceaccounts"].contains(&resource),
    };
    let has_needs = candidate.needs.iter().all(|(needed, _)| cluster.exists(needed));
    is_harmless && has_needs && !candidate.is_opaque
}

/// The last deletion of a dependent that had returned, if it was probably the garbage collector's.
fn collected_again<'d, 'c>(
    cluster: &Cluster<'_>,
    deletions: &'d [Deletion<'c>],
    name: &Name,
) -> Option<&'d Deletion<'c>> {
    let last = last_of(deletions, name)?;
    let root = &deletions[root_of(deletions, last)];
    let is_dependent =
        !root.owner_uids.is_empty() && (root.is_routine || root.name.resource == CLAIMS);
    (!cluster.is_live(name) && is_dependent).then(|| &deletions[last])
}

/// The candidates that need an object which neither stays nor returns, or that need each other.
fn unmet_needs<'c>(
    cluster: &Cluster<'_>,
    candidates: &BTreeMap<&'c Name, UndoCandidate<'c>>,
    wanted: &BTreeMap<&Name, &Deletion<'_>>,
) -> Vec<(&'c Name, Refusal)> {
    let obstacle = |needed: &Name| match cluster.current(needed) {
        _ if candidates.contains_key(needed) => None,
        // Its reclaim policy is unknown.
        Some(Value::Null) if needed.resource == VOLUMES => Some(format!("{needed} cannot be read")),
        Some(object) => is_terminating(&object).then(|| format!("{needed} is still being deleted")),
        None if wanted.contains_key(needed) => Some(format!("{needed} is left out")),
        None => Some(is_gone(needed)),
    };
    let places = places(cluster, candidates);
    let mut obstacles = BTreeMap::new();
    let mut refusals = Vec::new();
    for (name, candidate) in candidates {
        let mut refusal =
            (!places.contains_key(name)).then(|| "the owners form a cycle".to_owned());
        for (needed, _) in &candidate.needs {
            refusal =
                refusal.or(obstacles.entry(*needed).or_insert_with(|| obstacle(needed)).clone());
        }
        refusals.extend(refusal.map(|refusal| (*name, refusal)));
    }
    refusals
}
