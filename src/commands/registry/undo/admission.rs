//! Decides whether one object can return, in which form, and what it needs. This takes the place of
//! the API server's checks.
//!
//! # Hazards and their rules
//!
//! - **One undecryptable value fails every list of its resource.** The value must decrypt with the
//!   API server's configuration. Its key must be the first, or in use. A plain value needs the
//!   `identity` provider. Any other value is encrypted again, if a backup carries its key.
//! - **A retired version fails every list too.** A custom resource's version must be in its CRD's
//!   `versions` and `storedVersions`. A built-in alpha or beta version must be in use.
//! - **Two Services share an address.** No Service and no `IPAddress` may have it. The command
//!   first marks it in the bitmaps under `ranges/`, which the API server would repair only after
//!   three minutes. The API server creates a missing `IPAddress` at once, with a warning Event.
//! - **The namespace controller or a CRD's finalizer deletes the objects again.** Neither may stay
//!   terminating. One that was created again is used as it is.
//! - **The garbage collector deletes an object without an owner.** Each owner must exist or return,
//!   with the same UID, and is written first.
//! - **A provisioner deletes the files under a returned claim.** A claim returns bound only to a
//!   retained volume.
//! - **A returning provisioner deletes a released volume.** No workload returns while one has the
//!   policy `Delete`. A rescue cannot wait, so it first sets `Retain`.
//! - **A webhook refuses the Pods that would serve it, or has no server.** Webhooks and APIServices
//!   return last, each once its own Service selects a Pod.
//! - **The store reaches its quota.** Twice the objects' size must fit.
//!
//! A rescued object, a claim without its volume, a Pod, an outdated CronJob and a bitmap need a
//! change. They are written as JSON, which the API server reads too.
//!
//! # What becomes of each kind of object
//!
//! - **Events, leases, Nodes, and what controllers recreate, such as a Deployment's Pods:**
//!   ignored. If the user names a Node or a Pod, the command says how to export it.
//! - **A Deployment's ReplicaSet:** returns unless the Deployment would create it again, so
//!   `kubectl rollout undo` keeps its history.
//! - **The ControllerRevision of a StatefulSet or a DaemonSet:** returns for the same reason, unless
//!   it is known to have the current template.
//! - **What belongs only to ignored objects, such as a scanner's report on a ReplicaSet:** ignored,
//!   unless it is a claim.
//! - **A terminating object, other than a Pod:** stops terminating at once, and keeps its current
//!   contents. It loses its references to owners that neither exist nor return.
//! - **A Secret, a ServiceAccount or a claim with a retained volume, in a terminating namespace:**
//!   returns just before the namespace reopens, so that a GitOps controller cannot take its name.
//!   One whose owner is gone too returns with that owner.
//! - **A deleted workload, while any volume is `Released` with the policy `Delete`:** left out,
//!   because it may be the provisioner, unless the user answers that the files may be lost. `--yes`
//!   is not that answer.
//! - **Such a volume, when a terminating workload or its namespace is taken back:** gets the policy
//!   `Retain` first, because that rescue cannot wait.
//! - **A webhook or an APIService:** returns once its own Service selects a Pod. Left out with the
//!   workloads, or if its Service is gone or would have no Pod.
//! - **A workload, while a deletion of the mistake cannot be stopped, or another custom resource
//!   has been terminating since then:** left out, because it may be the operator that would run the
//!   finalizer.
//! - **A claim or a Secret whose name belongs to a new one with other contents:** left out. Any
//!   other object that was created again stays as it is now.
//! - **An object that was deleted in or before a gap of the history:** left out, unless the user has named a
//!   moment, because it may have had a later value in that gap.
//! - **A finished Job:** returns as finished.
//! - **An unfinished Job, or a Pod that runs once:** left out.
//! - **Another Pod without an owner:** returns with a new UID, and is scheduled again. The command
//!   waits up to two minutes for the old one to end, unless its node is not ready.
//! - **A Service whose address or node port is taken:** left out.
//! - **A claim whose volume the provisioner has deleted:** returns with that volume once its files
//!   are back (`files.rs`). Until then it is left out, with its owners and the workloads that mount
//!   it. Without a copy, it gets a new volume.
//! - **A claim whose volume is about to be deleted, or has another claim:** left out, with its
//!   StatefulSet.
//! - **An object whose encryption key is lost, or whose API version has been retired:** left out.
//! - **An object whose namespace, CRD or owner is gone:** left out.
//! - **Helm's records, if the release has been installed again:** left out.

use std::collections::{BTreeMap, BTreeSet};

use bramble_core::backup::format_time;
use bramble_core::escape::shell_argument;
use bramble_core::host::system_time;
use serde_json::{Value, json};

use super::super::export::{is_managed, remove, set, unbind_claim};
use super::super::fields::{items, text};
use super::super::lifecycle::{has_finished, helm_record, is_reclaimed, is_terminating};
use super::super::names::{self, CLAIMS, DEFINITIONS, NAMESPACES, Name, VOLUMES};
use super::super::past::Version;
use super::addresses::{self, Address};
use super::cluster::{Cluster, uid};
use super::deletions::{Deletion, records_beside, runs_once, token_account};
use super::formats::{CustomTypes, Formats, encode};
use super::rescue::rescued_value;

/// The length of a UUID without its last group.
const UID_STEM: usize = 24;
/// The contents of a Secret or a ConfigMap.
const DATA_FIELDS: [&str; 2] = ["data", "binaryData"];
const NO_VALUE: &str = "no value from before the deletion is left";
const UNFINISHED: &str = "the work would start again from the beginning";

/// The reason why an object is left out.
pub type Refusal = String;

/// How an object depends on another.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Need {
    /// Its namespace, its definition or its volume. That comes first, and must not change
    /// meanwhile.
    Foundation,
    /// That comes first, or the garbage collector deletes the object.
    Owner,
    /// The Service of a webhook or an API, or a claim that a StatefulSet or a manager would replace
    /// with an empty one. It must not be left out.
    Companion,
}

/// An object that can return if all that it needs exists.
pub struct UndoCandidate<'c> {
    pub put: &'c Version,
    /// The value to write instead of the stored one.
    pub edited: Option<Vec<u8>>,
    /// The stored value without its compression, and under the API server's present key if its own
    /// has been retired.
    pub resealed: Option<Vec<u8>>,
    pub needs: Vec<(&'c Name, Need)>,
    pub addresses: Vec<Address>,
    /// It cannot be decrypted, so its owners are unknown.
    pub is_opaque: bool,
    /// The key is deleted instead of written.
    pub is_removal: bool,
}

impl<'c> UndoCandidate<'c> {
    /// A change of the existing value `put`, which needs nothing.
    pub fn over(put: &'c Version, edited: Option<Vec<u8>>) -> UndoCandidate<'c> {
        UndoCandidate {
            put,
            edited,
            resealed: None,
            needs: Vec::new(),
            addresses: Vec::new(),
            is_opaque: false,
            is_removal: false,
        }
    }

    /// The value to write, unless that is the stored one.
    pub fn changed(&self) -> Option<&Vec<u8>> {
        self.edited.as_ref().or(self.resealed.as_ref())
    }

    /// The size of the value to write.
    pub fn bytes(&self) -> u32 {
        self.changed().map_or(self.put.value.bytes, |value| value.len() as u32)
    }
}

/// Checks the objects of one mistake.
pub struct Admission<'a, 'c> {
    cluster: &'c Cluster<'c>,
    /// The absent and the terminating objects of the mistake.
    wanted: &'a BTreeMap<&'c Name, &'a Deletion<'c>>,
    /// The objects of the mistake that have returned already.
    returned: &'a BTreeSet<&'c Name>,
    /// The deleted volumes that return with their files.
    refilled: &'a BTreeSet<&'c Name>,
    resources: Vec<&'c str>,
    /// The claims among the wanted objects.
    claims: Vec<&'a Deletion<'c>>,
    /// The Service that has each address, or is about to get it.
    holders: BTreeMap<Address, &'c Name>,
    formats: Formats,
    custom_types: BTreeMap<&'c Name, CustomTypes>,
    /// The owners so far, by UID.
    owners: BTreeMap<String, &'c Name>,
}

impl<'a, 'c> Admission<'a, 'c> {
    pub fn new(
        cluster: &'c Cluster<'c>,
        wanted: &'a BTreeMap<&'c Name, &'a Deletion<'c>>,
        returned: &'a BTreeSet<&'c Name>,
        refilled: &'a BTreeSet<&'c Name>,
    ) -> Self {
        let mut holders = BTreeMap::new();
        let has_service = wanted.keys().any(|name| name.resource == "services");
        let services = has_service.then(|| cluster.past.versions.existing("services"));
        for (name, put) in services.into_iter().flatten() {
            holders.extend(
                addresses::of_service(&cluster.outline(name, put))
                    .into_iter()
                    .map(|address| (address, name)),
            );
        }
        Admission {
            cluster,
            wanted,
            returned,
            refilled,
            resources: cluster.past.versions.resources().collect(),
            claims: wanted.values().copied().filter(|part| part.name.resource == CLAIMS).collect(),
            holders,
            formats: Formats::default(),
            custom_types: BTreeMap::new(),
            owners: BTreeMap::new(),
        }
    }

    /// An existing object gets its value from [`Admission::rescue`], because that depends on which
    /// of its owners return.
    pub fn admit(&mut self, deletion: &Deletion<'c>) -> Result<UndoCandidate<'c>, Refusal> {
        let name = deletion.name;
        if let Some(put) = self.cluster.past.versions.current(name) {
            let needs = self.foundations(name, &self.cluster.object(name, put))?;
            return Ok(UndoCandidate { needs, ..UndoCandidate::over(put, None) });
        }
        let put = deletion.intact.ok_or(NO_VALUE)?;
        let bytes = self.cluster.bytes(name, put);
        if !put.value.is_copied() {
            return Err(NO_VALUE.to_owned());
        }
        let object = self.cluster.object(name, put);
        let resealed = self.formats.check(self.cluster, name, &bytes, &object)?;
        self.check_release(deletion)?;
        let mut candidate = UndoCandidate {
            resealed,
            needs: self.needs(name, &object)?,
            is_opaque: object.is_null(),
            ..UndoCandidate::over(put, None)
        };
        for claim in self.claims.iter().filter(|claim| deletion.manages(claim)) {
            candidate.needs.push((claim.name, Need::Companion));
        }
        let edited = match name.resource.as_str() {
            "jobs" if !has_finished(name, &object) => return Err(UNFINISHED.to_owned()),
            "pods" if runs_once(&object) => return Err(UNFINISHED.to_owned()),
            "resourceclaims" if object["status"]["allocation"].is_object() => {
                return Err("the device may be in use".to_owned());
            }
            VOLUMES if is_reclaimed(&object) => {
                return Err("the files would be deleted with the claim".to_owned());
            }
            "pods" => Some(as_new_pod(object, deletion.begun_by)),
            "cronjobs" if !deletion.is_exact() => self.with_missed_runs(object, deletion),
            "secrets" | "configmaps" => self.with_last_data(object, deletion),
            CLAIMS => self.bind(object, put.until, &mut candidate.needs)?,
            "services" => {
                candidate.addresses = self.reserve(name, &object)?;
                None
            }
            _ => None,
        };
        let stored = candidate.resealed.as_ref().unwrap_or(&bytes);
        candidate.edited =
            edited.map(|object| encode(self.cluster, name, object, stored)).transpose()?;
        Ok(candidate)
    }

    /// The value that takes `deletion` back while the `candidates` return, or `None` if the object
    /// has it.
    pub fn rescue(
        &mut self,
        deletion: &Deletion<'c>,
        candidates: &BTreeMap<&'c Name, UndoCandidate<'c>>,
    ) -> Result<Option<Vec<u8>>, Refusal> {
        let cluster = self.cluster;
        let object = cluster.current(deletion.name).unwrap_or_default();
        let mut kept = Vec::new();
        for reference in items(&object["metadata"]["ownerReferences"]) {
            if self
                .owner(deletion.name, reference)
                .is_some_and(|owner| candidates.contains_key(owner) || cluster.is_live(owner))
            {
                kept.push(reference);
            }
        }
        rescued_value(cluster, &mut self.formats, deletion, &|reference| kept.contains(&reference))
    }

    /// Returns `object` with the data that it got while it was terminating, if that differs. Other
    /// changes from that time are the work of its finalizers, or of `helm uninstall`.
    fn with_last_data(&self, mut object: Value, deletion: &Deletion<'c>) -> Option<Value> {
        let name = deletion.name;
        let mut generations = self.cluster.past.versions.generations(name);
        let put = generations.find(|generation| generation.gone_by == deletion.ended_by)?.last();
        if Some(put.revision) == deletion.intact.map(|intact| intact.revision)
            || helm_record(name).is_some()
        {
            return None;
        }
        let last = self.cluster.object(name, put);
        if last.is_null() || DATA_FIELDS.iter().all(|field| object[field] == last[field]) {
            return None;
        }
        for field in DATA_FIELDS {
            match last.get(field) {
                Some(data) => object[field] = data.clone(),
                None => _ = object.as_object_mut()?.remove(field),
            }
        }
        Some(object)
    }

    /// Old records would pass for the history of a release that has been installed again.
    fn check_release(&self, deletion: &Deletion<'c>) -> Result<(), Refusal> {
        let is_new = |record: &Name| {
            let current = self.cluster.past.versions.current(record);
            current.is_some_and(|put| put.created > deletion.intact_at())
                && !self.returned.contains(record)
        };
        if records_beside(self.cluster, deletion.name).iter().any(|(record, _)| is_new(record)) {
            return Err("Helm has installed the release again".to_owned());
        }
        Ok(())
    }

    fn foundations(
        &mut self,
        name: &Name,
        object: &Value,
    ) -> Result<Vec<(&'c Name, Need)>, Refusal> {
        let mut needs = Vec::new();
        if !name.namespace.is_empty() {
            needs.push((
                self.known(&Name::cluster_wide(NAMESPACES, &name.namespace))?,
                Need::Foundation,
            ));
        }
        if let Some(definition) = name.definition() {
            let definition = self.known(&definition)?;
            if !self.custom_types.contains_key(definition) {
                let types =
                    CustomTypes::of(&self.future(definition).ok_or_else(|| is_gone(definition))?);
                self.custom_types.insert(definition, types);
            }
            self.custom_types[definition].check(name, object)?;
            needs.push((definition, Need::Foundation));
        }
        Ok(needs)
    }

    fn needs(&mut self, name: &Name, object: &Value) -> Result<Vec<(&'c Name, Need)>, Refusal> {
        let mut needs = self.foundations(name, object)?;
        let references = items(&object["metadata"]["ownerReferences"]);
        for reference in references.iter().chain(&token_account(name, object)) {
            let missing = || {
                format!(
                    "the owner, {} {}, is gone or was created again",
                    text(&reference["kind"]),
                    text(&reference["name"])
                )
            };
            needs.push((self.owner(name, reference).ok_or_else(missing)?, Need::Owner));
        }
        for service in backends(name, object).into_iter().filter(|service| service.is_object()) {
            needs.push((
                self.known(&Name::new(
                    "services",
                    text(&service["namespace"]),
                    text(&service["name"]),
                ))?,
                Need::Companion,
            ));
        }
        for template in items(&object["spec"]["volumeClaimTemplates"]) {
            let stem = Name::new(
                CLAIMS,
                &name.namespace,
                &format!("{}-{}-", text(&template["metadata"]["name"]), name.name),
            );
            let is_own = |claim: &&Name| {
                claim.namespace == stem.namespace && claim.name.starts_with(&stem.name)
            };
            let claims = self.cluster.past.versions.names_from(stem.clone()).take_while(is_own);
            needs.extend(
                claims
                    .filter(|claim| self.wanted.contains_key(claim))
                    .map(|claim| (claim, Need::Companion)),
            );
        }
        Ok(needs)
    }

    fn known(&self, name: &Name) -> Result<&'c Name, Refusal> {
        self.cluster
            .past
            .versions
            .generations(name)
            .next()
            .map(|generation| generation.name)
            .ok_or_else(|| is_gone(name))
    }

    /// The object as it will be after the undo, unless it is left out.
    fn future(&self, name: &Name) -> Option<Value> {
        self.cluster
            .current(name)
            .or_else(|| Some(self.cluster.object(name, self.wanted.get(name)?.intact?)))
    }

    /// A reference has the owner's kind, but neither its resource nor its scope.
    fn owner(&mut self, dependent: &Name, reference: &Value) -> Option<&'c Name> {
        let wanted_uid = text(&reference["uid"]);
        if let Some(owner) = self.owners.get(wanted_uid) {
            return Some(owner);
        }
        let is_owner = |name: &Name| match self.future(name) {
            Some(Value::Null) => {
                names::built_in(&text(&reference["kind"]).to_lowercase()) == Some(&name.resource)
            }
            object => object.is_some_and(|object| uid(&object) == wanted_uid),
        };
        let scopes = [dependent.namespace.as_str(), ""];
        let mut names = self.resources.iter().flat_map(|resource| {
            scopes.map(|scope| Name::new(resource, scope, text(&reference["name"])))
        });
        let owner = self.known(&names.find(is_owner)?).ok()?;
        self.owners.insert(wanted_uid.to_owned(), owner);
        Some(owner)
    }

    /// Returns the claim to write instead, if it has lost its files. A retained volume still has
    /// the claim's UID, and binds again.
    fn bind(
        &self,
        mut claim: Value,
        intact_at: i64,
        needs: &mut Vec<(&'c Name, Need)>,
    ) -> Result<Option<Value>, Refusal> {
        let Some(name) = volume_of(&claim) else { return Ok(None) };
        if let Some(volume) = self.refilled.get(&name) {
            needs.push((volume, Need::Foundation));
            return Ok(None);
        }
        let Some(volume) = self.future(&name) else {
            unbind_claim(&mut claim);
            return Ok(Some(claim));
        };
        let holder = &volume["spec"]["claimRef"];
        let differs = |field: &&str| {
            holder[field].is_string()
                && claim["metadata"][field].is_string()
                && holder[field] != claim["metadata"][field]
        };
        if ["namespace", "name", "uid"].iter().any(differs) {
            return Err(format!("{name} belongs to another claim now"));
        }
        if is_reclaimed(&volume) && holder["uid"].is_string()
            || is_terminating(&volume) && !self.wanted.contains_key(&name)
        {
            return Err(format!(
                "{name} is about to be deleted with its files. {}, and repeat this",
                advice_to_retain(self.cluster, &name)
            ));
        }
        needs.push((self.known(&name)?, Need::Foundation));
        // A new volume may have the name of one that was reclaimed.
        let own = self
            .cluster
            .past
            .versions
            .generations(&name)
            .find(|generation| generation.gone_by > Some(intact_at));
        let own = own.map(|own| self.cluster.object(&name, own.last()));
        let has_returned = |own: &Value| uid(own) == uid(&volume) && holder["uid"].is_string();
        Ok(own.is_some_and(|own| is_reclaimed(&own) && !has_returned(&own)).then_some(claim))
    }

    fn reserve(&mut self, name: &'c Name, service: &Value) -> Result<Vec<Address>, Refusal> {
        let addresses = addresses::of_service(service);
        for address in &addresses {
            if let Some(holder) = self.holders.get(address) {
                return Err(format!("the {address} belongs to {holder} now"));
            }
            let record = address.record().and_then(|record| self.cluster.current(&record));
            let parent = record.as_ref().map(|record| &record["spec"]["parentRef"]);
            if parent.is_some_and(|parent| {
                parent["namespace"] != name.namespace || parent["name"] != name.name
            }) {
                return Err(format!("the {address} is allocated again"));
            }
        }
        self.holders.extend(addresses.iter().map(|address| (address.clone(), name)));
        Ok(addresses)
    }

    /// An outdated CronJob would repeat the last run before its deletion.
    fn with_missed_runs(&self, mut job: Value, deletion: &Deletion<'_>) -> Option<Value> {
        let time = self.cluster.past.clock.date(deletion.begun_by)?.min(system_time());
        set(job.get_mut("status")?, "lastScheduleTime", &format_time(time));
        Some(job)
    }
}

pub fn is_gone(name: &Name) -> Refusal {
    format!("{name} is gone")
}

pub fn volume_of(claim: &Value) -> Option<Name> {
    claim["spec"]["volumeName"].as_str().map(|name| Name::cluster_wide(VOLUMES, name))
}

/// Whether k3s's provisioner has started the Pod that deletes the files of the present `volume`.
pub fn has_deletion_begun(cluster: &Cluster<'_>, volume: &Name) -> bool {
    let helper = Name::new("pods", "kube-system", &format!("helper-pod-delete-{}", volume.name));
    let versions = &cluster.past.versions;
    let both = versions.last_put(&helper).zip(versions.current(volume));
    both.is_some_and(|(helper, volume)| helper.created > volume.created)
}

/// A sentence, without its full stop, for a volume whose files may still exist.
pub fn advice_to_retain(cluster: &Cluster<'_>, volume: &Name) -> String {
    if has_deletion_begun(cluster, volume) {
        return "Its provisioner has begun, so let that finish".to_owned();
    }
    let patch = r#"{"spec":{"persistentVolumeReclaimPolicy":"Retain"}}"#;
    format!(
        "To keep what is left, run `kubectl patch pv {} -p '{patch}'` now",
        shell_argument(&volume.name)
    )
}

/// The references to the Services that the API server calls on behalf of `object`.
fn backends<'o>(name: &Name, object: &'o Value) -> Vec<&'o Value> {
    match name.resource.as_str() {
        "apiservices" => vec![&object["spec"]["service"]],
        DEFINITIONS => vec![&object["spec"]["conversion"]["webhook"]["clientConfig"]["service"]],
        "mutatingwebhookconfigurations" | "validatingwebhookconfigurations" => {
            items(&object["webhooks"])
                .iter()
                .map(|webhook| &webhook["clientConfig"]["service"])
                .collect()
        }
        _ => Vec::new(),
    }
}

/// A kubelet remembers the UID of a Pod that has ended, and another Pod may have its address and
/// its place on the node.
fn as_new_pod(mut pod: Value, deleted_at: i64) -> Value {
    let new_uid = format!("{}{deleted_at:012x}", uid(&pod).get(..UID_STEM).unwrap_or_default());
    set(&mut pod["metadata"], "uid", &new_uid);
    if !is_managed(&pod["metadata"]["managedFields"], "nodeName") {
        remove(&mut pod, "/spec/nodeName");
    }
    remove(&mut pod, "/spec/ephemeralContainers");
    pod["status"] = json!({"phase": "Pending", "qosClass": pod["status"]["qosClass"]});
    pod
}
