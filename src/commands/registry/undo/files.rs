//! Decides how a claim's PersistentVolume returns with its files. Whatever its reclaim policy, its
//! directory tells whether those are gone.
//!
//! The directory is filled first (`refill.rs`), and only then do the volume, its claim and their workloads return.
//! Nothing else is recorded, so a later run, also on another board, continues from the store and the
//! directory. A deleted volume returns with the policy Retain, or the provisioner could delete it again
//! before its claim is back. It gets its own policy last.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::super::export::{remove, set};
use super::super::fields::{items, text};
use super::super::lifecycle::{is_reclaimed, is_released};
use super::super::names::{CLAIMS, Name};
use super::super::past::Version;
use super::admission::{Refusal, UndoCandidate, volume_of};
use super::cluster::{Cluster, uid};
use super::formats::{Formats, encode};

const POLICY: &str = "persistentVolumeReclaimPolicy";
/// The paths of the list of volumes in a Pod, in a workload and in a CronJob.
const POD_VOLUMES: [&str; 3] = [
    "/spec/volumes",
    "/spec/template/spec/volumes",
    "/spec/jobTemplate/spec/template/spec/volumes",
];

/// The state of a deleted volume's files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Files {
    /// They are in its directory, or will be before anything is written.
    Ready,
    /// This run has yet to examine or to fill it.
    Pending,
    /// They may still return, so its claim and their workloads wait.
    Withheld(Refusal),
    /// No board has a copy, so its claim gets a new, empty volume.
    Lost,
}

/// The state of each deleted volume that has been examined.
pub type FileStates = BTreeMap<Name, Files>;

/// The volume of `claim` with its last value, if that is gone and has given up its files.
pub fn reclaimed<'c>(cluster: &'c Cluster<'_>, claim: &Value) -> Option<(&'c Name, &'c Version)> {
    let last = cluster.past.versions.generations(&volume_of(claim)?).last()?;
    let volume = cluster.object(last.name, last.last());
    let is_own = text(&volume["spec"]["claimRef"]["uid"]) == uid(claim);
    (last.gone_by.is_some() && is_own && is_reclaimed(&volume)).then(|| (last.name, last.last()))
}

/// The volume of `claim`, if its policy keeps its files. They may be gone nevertheless, because the
/// provisioner does not read the policy again once it has begun.
pub fn retained<'c>(cluster: &'c Cluster<'_>, claim: &Value) -> Option<&'c Name> {
    let last = cluster.past.versions.generations(&volume_of(claim)?).last()?;
    let volume = cluster.object(last.name, last.last());
    let holder = text(&volume["spec"]["claimRef"]["uid"]);
    ((holder.is_empty() || holder == uid(claim)) && !is_reclaimed(&volume)).then_some(last.name)
}

/// The deleted volume `name`, as it returns.
pub fn revived<'c>(
    cluster: &Cluster<'_>,
    name: &Name,
    put: &'c Version,
) -> Result<UndoCandidate<'c>, Refusal> {
    let mut volume = cluster.object(name, put);
    remove(&mut volume, "/metadata/deletionTimestamp /metadata/deletionGracePeriodSeconds");
    volume["status"] = json!({"phase": "Bound"});
    with_policy(cluster, name, volume, put, "Retain")
}

/// The change that writes `volume` over `put`, with this reclaim `policy`.
pub fn with_policy<'c>(
    cluster: &Cluster<'_>,
    name: &Name,
    mut volume: Value,
    put: &'c Version,
    policy: &str,
) -> Result<UndoCandidate<'c>, Refusal> {
    set(&mut volume["spec"], POLICY, policy);
    // The key of a deleted volume may have been retired.
    let bytes = cluster.bytes(name, put);
    let stored = Formats::default().check(cluster, name, &bytes, &volume)?.unwrap_or(bytes);
    Ok(UndoCandidate::over(put, Some(encode(cluster, name, volume, &stored)?)))
}

/// The change that gives the revived volume `name` its earlier policy, once it has its claim.
pub fn earlier_policy<'c>(cluster: &'c Cluster<'c>, name: &Name) -> Option<UndoCandidate<'c>> {
    let put = cluster.past.versions.current(name)?;
    let volume = cluster.object(name, put);
    let holder = &volume["spec"]["claimRef"];
    let claim = Name::new(CLAIMS, text(&holder["namespace"]), text(&holder["name"]));
    let is_bound = cluster.is_live(&claim) && holder["uid"] == uid(&cluster.current(&claim)?);
    if !is_bound || is_released(&volume) {
        return None;
    }
    let earlier =
        cluster.past.versions.generations(name).filter(|old| old.gone_by.is_some()).last()?;
    let earlier = cluster.object(name, earlier.last());
    with_policy(cluster, name, volume, put, text(&earlier["spec"][POLICY])).ok()
}

/// The claims that the Pods of `object`, which has the `name`, mount.
pub fn mounted_claims(name: &Name, object: &Value) -> Vec<Name> {
    let volumes = POD_VOLUMES.iter().filter_map(|path| object.pointer(path)).flat_map(items);
    let claims = volumes.filter_map(|volume| volume["persistentVolumeClaim"]["claimName"].as_str());
    claims.map(|claim| Name::new(CLAIMS, &name.namespace, claim)).collect()
}
