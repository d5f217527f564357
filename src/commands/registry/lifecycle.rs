//! Facts about how Kubernetes and Helm create and delete objects.

use std::sync::LazyLock;

use bramble_core::kube_value::{self, PROTOBUF};
use memchr::memmem::Finder;
use serde_json::Value;

use super::decode::wire::{Wire, first_fields, take_field};
use super::fields::{items, text};
use super::names::Name;

/// The resources in which Kubernetes and its network plugins record their own state.
const BOOKKEEPING: [&str; 16] = [
    "certificatesigningrequests",
    "csinodes",
    "csistoragecapacities",
    "ipaddresses",
    "leasecandidates",
    "nodes",
    "podcertificaterequests",
    "ranges",
    "resourceslices",
    "storageversions",
    "volumeattachments",
    "etcdsnapshotfiles.k3s.cattle.io",
    "ciliumidentities.cilium.io",
    "ipamblocks.crd.projectcalico.org",
    "ipamhandles.crd.projectcalico.org",
    "blockaffinities.crd.projectcalico.org",
];

/// Whether only a controller ever creates the object.
pub fn is_bookkeeping(name: &Name) -> bool {
    BOOKKEEPING.contains(&name.resource.as_str())
}

/// Whether the object is one that every new namespace gets, without changes.
pub fn is_namespace_default(name: &Name, object: &Value) -> bool {
    let settings = [
        &object["imagePullSecrets"],
        &object["automountServiceAccountToken"],
        &object["secrets"],
        &object["metadata"]["annotations"],
        &object["metadata"]["labels"],
    ];
    match (name.resource.as_str(), name.name.as_str()) {
        ("configmaps", "kube-root-ca.crt") => true,
        ("serviceaccounts", "default") => settings.iter().all(|field| field.is_null()),
        _ => false,
    }
}

/// Whether the object is deleted, but awaits its finalizers.
pub fn is_terminating(object: &Value) -> bool {
    object["metadata"]["deletionTimestamp"].is_string()
}

/// False if a stored value is certainly not terminating. This is much faster than decoding it.
pub fn may_be_terminating(stored: &[u8]) -> bool {
    const DELETION_TIMESTAMP_FIELD: u32 = 9;
    static DELETION_TIMESTAMP: LazyLock<Finder<'_>> =
        LazyLock::new(|| Finder::new("deletionTimestamp"));
    let Ok(value) = kube_value::unwrap(stored, || None) else { return true };
    let Some(envelope) = value.strip_prefix(PROTOBUF) else {
        return DELETION_TIMESTAMP.find(&value).is_some();
    };
    let Some([_, Some(Wire::Bytes(object)), _]) = first_fields(envelope) else { return true };
    let Some([Some(Wire::Bytes(mut metadata)), ..]) = first_fields(object) else { return true };
    std::iter::from_fn(|| take_field(&mut metadata))
        .any(|(number, _)| number == DELETION_TIMESTAMP_FIELD)
}

/// Whether a PersistentVolume has lost its claim.
pub fn is_released(volume: &Value) -> bool {
    matches!(text(&volume["status"]["phase"]), "Released" | "Failed")
}

/// Whether the object is a Job or a Pod that has run to its end.
pub fn has_finished(name: &Name, object: &Value) -> bool {
    let is_final = |condition: &Value| {
        matches!(text(&condition["type"]), "Complete" | "Failed") && condition["status"] == "True"
    };
    match name.resource.as_str() {
        "jobs" => items(&object["status"]["conditions"]).iter().any(is_final),
        "pods" => matches!(text(&object["status"]["phase"]), "Succeeded" | "Failed"),
        _ => false,
    }
}

/// Whether a PersistentVolume loses its files when its claim is deleted.
pub fn is_reclaimed(volume: &Value) -> bool {
    matches!(text(&volume["spec"]["persistentVolumeReclaimPolicy"]), "Delete" | "Recycle")
}

/// The release's name and its version, if `name` is one of Helm's records.
pub fn helm_record(name: &Name) -> Option<(&str, u32)> {
    let (release, version) = name.name.strip_prefix("sh.helm.release.v1.")?.rsplit_once(".v")?;
    Some((release, version.parse().ok()?))
}

/// Whether the object is Helm's record of a release that it has begun to remove. Helm refuses to
/// upgrade that.
pub fn is_uninstalling(name: &Name, object: &Value) -> bool {
    helm_record(name).is_some()
        && matches!(text(&object["metadata"]["labels"]["status"]), "uninstalling" | "uninstalled")
}

/// Whether two values of an object differ in more than what controllers keep updating.
pub fn has_changed(old: &Value, new: &Value) -> bool {
    let mut fields =
        [old, new].into_iter().filter_map(Value::as_object).flat_map(|object| object.keys());
    fields.any(|field| !matches!(field.as_str(), "metadata" | "status") && old[field] != new[field])
        || ["uid", "labels"].iter().any(|field| old["metadata"][field] != new["metadata"][field])
}
