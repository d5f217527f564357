//! Removes a deletion from an object that still exists.

use serde_json::{Value, json};

use super::super::export::{TRANSIENT_FINALIZERS, remove, set};
use super::super::fields::{items, text};
use super::super::lifecycle::{has_changed, is_terminating};
use super::super::names::NAMESPACES;
use super::cluster::Cluster;
use super::deletions::Deletion;
use super::formats::{Formats, encode};

/// The value to write over the object of `deletion`, or `None` if it needs no change. The error is
/// the reason to leave it out.
///
/// `stays` tells whether the owner in a reference exists after the undo. The garbage collector
/// ignores an object that it has seen terminating, but after its restart it would delete one whose
/// owners are gone.
pub fn rescued_value(
    cluster: &Cluster<'_>,
    formats: &mut Formats,
    deletion: &Deletion<'_>,
    stays: &dyn Fn(&Value) -> bool,
) -> Result<Option<Vec<u8>>, String> {
    let name = deletion.name;
    let Some(put) = cluster.past.versions.current(name) else { return Ok(None) };
    let current = cluster.object(name, put);
    let intact = deletion.intact.map_or(Value::Null, |put| cluster.object(name, put));
    let mut object = current.clone();
    if is_terminating(&object) {
        // An outdated value may have finalizers that no controller would remove any more.
        let finalizers =
            if deletion.is_exact() { items(&intact["metadata"]["finalizers"]) } else { &[] };
        remove_deletion(&mut object, finalizers);
    }
    if name.resource == NAMESPACES {
        reactivate(&mut object, &intact);
    }
    if let Some(Value::Array(owners)) = object.pointer_mut("/metadata/ownerReferences") {
        owners.retain(stays);
    }
    if object == current {
        return Ok(None);
    }
    let is_equivalent = !has_changed(&intact, &object)
        && intact["metadata"]["ownerReferences"] == object["metadata"]["ownerReferences"];
    match (encode(object, &cluster.bytes(put)), deletion.intact) {
        (Err(_), Some(earlier)) if is_equivalent => {
            let bytes = cluster.bytes(earlier);
            formats.check(cluster, name, &bytes, &intact)?;
            Ok(Some(bytes))
        }
        (encoded, _) => encoded.map(Some),
    }
}

/// Removes the marks of a deletion, and adds the `earlier` finalizers that it has removed.
fn remove_deletion(object: &mut Value, earlier: &[Value]) {
    let is_added = |finalizer: &&Value| {
        !earlier.contains(finalizer) && !TRANSIENT_FINALIZERS.contains(&text(finalizer))
    };
    let finalizers = Vec::from_iter(
        earlier
            .iter()
            .chain(items(&object["metadata"]["finalizers"]).iter().filter(is_added))
            .cloned(),
    );
    remove(
        object,
        "/metadata/deletionTimestamp /metadata/deletionGracePeriodSeconds /metadata/finalizers",
    );
    if !finalizers.is_empty() {
        object["metadata"]["finalizers"] = finalizers.into();
    }
    if let Some(Value::Array(conditions)) = object.pointer_mut("/status/conditions") {
        conditions.retain(|condition| condition["type"] != "Terminating");
    }
}

/// The namespace controller removes its finalizer after its last pass, even if the namespace was
/// rescued during that pass.
fn reactivate(namespace: &mut Value, intact: &Value) {
    if namespace["status"]["phase"] == "Terminating" {
        remove(namespace, "/status/conditions");
        set(&mut namespace["status"], "phase", "Active");
    }
    let spec = if intact.is_null() {
        json!({"finalizers": ["kubernetes"]})
    } else {
        intact["spec"].clone()
    };
    if namespace.is_object()
        && items(&namespace["spec"]["finalizers"]).len() < items(&spec["finalizers"]).len()
    {
        namespace["spec"] = spec;
    }
}
