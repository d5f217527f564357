//! Finds what a returning object could destroy or block: a provisioner deletes volumes, an operator
//! runs finalizers, and a webhook without a server refuses requests. Nothing in the store tells
//! which workload is a provisioner or an operator.

use std::collections::BTreeMap;

use bramble_core::escape::shell_argument;
use serde_json::Value;

use super::super::fields::text;
use super::super::lifecycle::is_reclaimed;
use super::super::names::{CLAIMS, NAMESPACES, Name, VOLUMES};
use super::super::past::Version;
use super::admission::{Refusal, UndoCandidate, volume_of};
use super::cluster::{Cluster, uid};
use super::deletions::{Deletion, root_of};
use super::mistakes::Mistake;
use super::order::is_gate;
use super::workloads::{self, is_served, is_workload};

/// The volumes whose files remain only until their provisioner runs.
pub fn released_volumes<'c>(cluster: &'c Cluster<'_>) -> Vec<(&'c Name, &'c Version)> {
    let is_released = |volume: &Value| {
        let holder = &volume["spec"]["claimRef"];
        let claim = Name::new(CLAIMS, text(&holder["namespace"]), text(&holder["name"]));
        match text(&volume["status"]["phase"]) {
            "Released" => true,
            // The phase lags while no controller manager runs.
            "Bound" => cluster
                .current(&claim)
                .is_none_or(|claim| !claim.is_null() && holder["uid"] != uid(&claim)),
            _ => false,
        }
    };
    let is_doomed = |volume: Value| is_reclaimed(&volume) && is_released(&volume);
    cluster
        .past
        .versions
        .existing(VOLUMES)
        .filter(|(name, put)| is_doomed(cluster.object(name, put)))
        .collect()
}

/// Whether Pods can start again once the deletion of `name` is taken back.
pub fn revives_workloads(cluster: &Cluster<'_>, name: &Name) -> bool {
    is_workload(name)
        || name.resource == NAMESPACES
            && workloads::in_namespace(cluster, &name.name).next().is_some()
}

/// Whether the custom resource in which a CSI driver such as Longhorn keeps the volume of the claim
/// `put` has been deleted. The driver deletes the files with it, whatever the reclaim policy.
pub fn has_lost_storage(cluster: &Cluster<'_>, claim: &Name, put: &Version) -> bool {
    let versions = &cluster.past.versions;
    let volume = volume_of(&cluster.object(claim, put)).and_then(|name| cluster.last_known(&name));
    let handle = volume.as_ref().map_or("", |volume| text(&volume["spec"]["csi"]["volumeHandle"]));
    let storage =
        versions.names().filter(|name| name.name == handle && name.resource.contains("volumes."));
    storage.flat_map(|name| versions.generations(name)).any(|life| life.gone_by > Some(put.created))
}

pub fn would_reclaim(volume: &Name) -> Refusal {
    format!("{volume} is released, and a provisioner that returns would delete its files")
}

/// The gates among the `candidates` whose Service would have no Pod, although these and the
/// workloads `without_pods` get theirs.
pub fn unserved_gates<'c>(
    cluster: &Cluster<'_>,
    candidates: &BTreeMap<&'c Name, UndoCandidate<'c>>,
    without_pods: &[&'c Name],
) -> Vec<(&'c Name, Refusal)> {
    let future = |name: &Name| {
        cluster.current(name).or_else(|| Some(cluster.object(name, candidates.get(name)?.put)))
    };
    let mut refusals = Vec::new();
    for (gate, candidate) in candidates.iter().filter(|(name, _)| is_gate(name)) {
        let workloads = candidates.keys().filter(|name| is_workload(name)).chain(without_pods);
        let starting = Vec::from_iter(workloads.filter_map(|name| Some((*name, future(name)?))));
        for (service, _) in
            candidate.needs.iter().filter(|(needed, _)| needed.resource == "services")
        {
            if future(service)
                .is_some_and(|object| !is_served(cluster, &service.namespace, &object, &starting))
            {
                refusals.push((
                    *gate,
                    format!("no Pod would answer for {service}. Bring its workload back first"),
                ));
            }
        }
    }
    refusals
}

pub fn would_finalize(stuck: &Name) -> Refusal {
    format!("{stuck} is still being deleted, and an operator that returns could finish that")
}

/// The reason to withhold the workloads, if a custom resource outside the mistake has been
/// terminating since about its time.
pub fn terminating_stranger(
    cluster: &Cluster<'_>,
    deletions: &[Deletion<'_>],
    mistake: &Mistake,
    wanted: &BTreeMap<&Name, &Deletion<'_>>,
) -> Option<Refusal> {
    let is_stranger = |other: &Deletion<'_>| {
        other.ended_by.is_none()
            && other.name.definition().is_some()
            && !wanted.contains_key(other.name)
    };
    (0..deletions.len()).filter(|at| is_stranger(&deletions[*at])).find_map(|at| {
        let root = &deletions[root_of(deletions, at)];
        let is_recent = !root.is_routine
            && !cluster.past.clock.has_pause(deletions[at].begun_by, mistake.intact_at);
        let command = format!("sudo bramble undo {}", shell_argument(&root.name.to_string()));
        is_recent.then(|| format!("{}. First run `{command}`", would_finalize(deletions[at].name)))
    })
}
