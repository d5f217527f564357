//! Decides which workloads lack Pods, and whether a Service will have one.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::super::fields::{items, text};
use super::super::lifecycle::{has_finished, is_terminating};
use super::super::names::Name;
use super::cluster::{Cluster, uid};
use super::deletions::K3S_CHARTS;

/// The resources that can start a program, such as an operator or a provisioner.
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

pub fn is_workload(name: &Name) -> bool {
    WORKLOADS.contains(&name.resource.as_str())
}

/// The existing workloads in `namespace`, other than Pods.
pub fn in_namespace<'c>(
    cluster: &'c Cluster<'_>,
    namespace: &str,
) -> impl Iterator<Item = &'c Name> {
    WORKLOADS
        .into_iter()
        .filter(|resource| *resource != "pods")
        .flat_map(move |resource| existing(cluster, resource, namespace))
}

/// The number of Pods that a controller creates for `object` without waiting for any to become
/// ready.
pub fn expected_pods(name: &Name, object: &Value) -> u64 {
    let spec = &object["spec"];
    let replicas = spec["replicas"].as_u64().unwrap_or(0);
    match name.resource.as_str() {
        _ if spec["paused"] == true || spec["suspend"] == true => 0,
        // Its Deployment stands for it.
        "replicasets" if controller(object).is_some() => 0,
        "statefulsets" if spec["podManagementPolicy"] != "Parallel" => replicas.min(1),
        "deployments" | "replicasets" | "replicationcontrollers" | "statefulsets" => replicas,
        "daemonsets" => object["status"]["desiredNumberScheduled"].as_u64().unwrap_or(0),
        "jobs" if !has_finished(name, object) => spec["parallelism"].as_u64().unwrap_or(0).min(1),
        _ => 0,
    }
}

/// Those of the existing `workloads` that have fewer than their [`expected_pods`].
pub fn lacking_pods<'c>(cluster: &Cluster<'_>, workloads: &BTreeSet<&'c Name>) -> Vec<&'c Name> {
    // The number of Pods by the UID of their controller, and by that of its controller.
    let mut counts: BTreeMap<String, u64> = BTreeMap::new();
    for namespace in BTreeSet::from_iter(workloads.iter().map(|name| name.namespace.as_str())) {
        for owner in active_pods(cluster, namespace).filter_map(|pod| controller(&pod)) {
            *counts.entry(owner).or_default() += 1;
        }
        for set in
            existing(cluster, "replicasets", namespace).filter_map(|name| cluster.current(name))
        {
            if let Some((owner, count)) = controller(&set).zip(counts.get(uid(&set)).copied()) {
                *counts.entry(owner).or_default() += count;
            }
        }
    }
    let lacks_pods = |name: &&Name| {
        cluster.current(name).is_some_and(|object| {
            counts.get(uid(&object)).copied().unwrap_or(0) < expected_pods(name, &object)
        })
    };
    workloads.iter().copied().filter(lacks_pods).collect()
}

/// Whether a `service` in `namespace` selects a Pod that exists, or that one of the `starting`
/// workloads will have.
pub fn is_served(
    cluster: &Cluster<'_>,
    namespace: &str,
    service: &Value,
    starting: &[(&Name, Value)],
) -> bool {
    // Without a selector, its endpoints are outside the cluster.
    let Some(selector) = service["spec"]["selector"].as_object() else { return true };
    let is_selected =
        |pod: &Value| selector.iter().all(|(key, value)| pod["metadata"]["labels"][key] == *value);
    let will_serve = |(name, object): &(&Name, Value)| match name.resource.as_str() {
        _ if name.namespace != namespace => false,
        "pods" => is_selected(object),
        _ => expected_pods(name, object) > 0 && is_selected(&object["spec"]["template"]),
    };
    starting.iter().any(will_serve) || active_pods(cluster, namespace).any(|pod| is_selected(&pod))
}

fn active_pods(cluster: &Cluster<'_>, namespace: &str) -> impl Iterator<Item = Value> {
    existing(cluster, "pods", namespace).filter_map(|name| {
        cluster.current(name).filter(|pod| !is_terminating(pod) && !has_finished(name, pod))
    })
}

fn existing<'c>(
    cluster: &'c Cluster<'_>,
    resource: &str,
    namespace: &str,
) -> impl Iterator<Item = &'c Name> {
    let names = cluster.past.versions.names_from(Name::new(resource, namespace, ""));
    names.take_while(move |name| name.namespace == namespace).filter(|name| cluster.exists(name))
}

/// The UID of the object's managing owner.
fn controller(object: &Value) -> Option<String> {
    let owner = items(&object["metadata"]["ownerReferences"])
        .iter()
        .find(|owner| owner["controller"] == true)?;
    Some(text(&owner["uid"]).to_owned())
}
