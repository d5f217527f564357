//! Decides which workloads lack Pods, and whether a Service will have one.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::super::export::remove;
use super::super::fields::{items, text};
use super::super::lifecycle::{has_finished, is_terminating};
use super::super::names::Name;
use super::super::past::Version;
use super::cluster::{Cluster, uid};
use super::gitops::MANAGERS;

/// The resources that can start a program, such as an operator or a provisioner. So can the
/// [`MANAGERS`].
const WORKLOADS: [&str; 8] = [
    "cronjobs",
    "daemonsets",
    "deployments",
    "jobs",
    "pods",
    "replicasets",
    "replicationcontrollers",
    "statefulsets",
];

pub fn is_workload(name: &Name) -> bool {
    WORKLOADS.iter().chain(&MANAGERS).any(|resource| *resource == name.resource)
}

/// The existing workloads in `namespace`, other than Pods.
pub fn in_namespace<'c>(
    cluster: &'c Cluster<'_>,
    namespace: &str,
) -> impl Iterator<Item = &'c Name> {
    WORKLOADS
        .into_iter()
        .chain(MANAGERS)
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
        "statefulsets" if spec["podManagementPolicy"] != "Parallel" => replicas.min(1),
        "deployments" | "replicasets" | "replicationcontrollers" | "statefulsets" => replicas,
        "daemonsets" => object["status"]["desiredNumberScheduled"].as_u64().unwrap_or(0),
        "jobs" if !has_finished(name, object) => spec["parallelism"].as_u64().unwrap_or(0).min(1),
        _ => 0,
    }
}

/// Whether the ReplicaSet `put` had the template of an unpaused Deployment, which recreates it.
pub fn follows_deployment(cluster: &Cluster<'_>, name: &Name, put: &Version) -> bool {
    let mut set = cluster.outline(name, put);
    remove(&mut set, "/spec/template/metadata/labels/pod-template-hash");
    last_owner(cluster, "deployments", name, put).is_some_and(|deployment| {
        let spec = &deployment["spec"];
        spec["paused"] != true && spec["template"] == set["spec"]["template"]
    })
}

/// Whether the ControllerRevision `put` had an earlier template of its owner, which no other object
/// holds. `kubectl rollout undo` needs it, and so do the Pods below a StatefulSet's `partition`. A
/// DaemonSet does not tell which revision is current, so all count once it has been edited.
pub fn is_rollout_history(cluster: &Cluster<'_>, name: &Name, put: &Version) -> bool {
    let has_moved_on =
        |set: Value| set["status"]["updateRevision"].as_str().is_some_and(|new| new != name.name);
    last_owner(cluster, "statefulsets", name, put).is_some_and(has_moved_on)
        || last_owner(cluster, "daemonsets", name, put).is_some_and(|set| was_edited(&set))
}

fn was_edited(object: &Value) -> bool {
    object["metadata"]["generation"].as_u64() > Some(1)
}

/// Whether some nodes lack a Pod with the current template of a DaemonSet that has had another.
pub fn is_rolling_out(set: &Value) -> bool {
    let count = |field: &str| set["status"][field].as_u64().unwrap_or(0);
    was_edited(set) && count("updatedNumberScheduled") < count("desiredNumberScheduled")
}

/// The owner of `put`, an object of `resource`, as it was last written during that put's life.
fn last_owner(cluster: &Cluster<'_>, resource: &str, name: &Name, put: &Version) -> Option<Value> {
    let object = cluster.outline(name, put);
    let owner = text(&object["metadata"]["ownerReferences"][0]["name"]);
    let owner = Name::new(resource, &name.namespace, owner);
    let puts = cluster.past.versions.generations(&owner).flat_map(|generation| generation.puts);
    let then = puts.take_while(|earlier| earlier.revision <= put.until).last()?;
    Some(cluster.outline(&owner, then))
}

/// Whether `pod` is terminating on a node that is not ready. Only that node's kubelet can end it.
pub fn is_stranded(cluster: &Cluster<'_>, pod: &Value) -> bool {
    let is_ready = |state: &Value| state["type"] == "Ready" && state["status"] == "True";
    let node = cluster.current(&Name::cluster_wide("nodes", text(&pod["spec"]["nodeName"])));
    is_terminating(pod)
        && node.is_some_and(|node| !items(&node["status"]["conditions"]).iter().any(is_ready))
}

/// The number of [`expected_pods`] that `name` cannot create while their predecessors are stranded.
pub fn blocked_pods(cluster: &Cluster<'_>, name: &Name) -> u64 {
    let object = cluster.current(name).unwrap_or_default();
    let is_unique = matches!(name.resource.as_str(), "daemonsets" | "statefulsets");
    if !is_unique && object["spec"]["podReplacementPolicy"] != "Failed" {
        return 0;
    }
    let is_ordered = object["spec"]["podManagementPolicy"] == "OrderedReady";
    let first = format!("-{}", object["spec"]["ordinals"]["start"].as_u64().unwrap_or(0));
    let pods = existing(cluster, "pods", &name.namespace)
        .filter(|pod| !is_ordered || pod.name.ends_with(&first))
        .filter_map(|pod| cluster.current(pod));
    let own = pods.filter(|pod| controller(pod).is_some_and(|owner| owner == uid(&object)));
    let stranded = own.filter(|pod| is_stranded(cluster, pod)).count() as u64;
    // A DaemonSet wants no Pod on a node whose taint it does not tolerate.
    stranded.saturating_sub(object["status"]["numberMisscheduled"].as_u64().unwrap_or(0))
}

/// Those of the existing `workloads` that lack [`expected_pods`] other than [`blocked_pods`].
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
            let count = counts.get(uid(&object)).copied().unwrap_or(0);
            count + blocked_pods(cluster, name) < expected_pods(name, &object)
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
