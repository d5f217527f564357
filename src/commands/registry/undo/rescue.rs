//! Removes a deletion from an object that still exists.
//!
//! The API server never removes a `deletionTimestamp`, so undo writes the current value without it.
//! If that value has unknown fields or a retired key, the last intact one takes its place, provided
//! that their contents and owners agree. Namespaces and CRDs come first. Undo repeats this until
//! the controllers have stopped, and an object that they delete until then joins the mistake.
//!
//! A terminating namespace refuses a GitOps controller's retries, and a rescued one does not. So
//! Secrets, ServiceAccounts, retained volumes and their claims are written just before the rescue,
//! unless an owner of theirs is gone or they cannot be decrypted. A controller that deletes one of
//! them again destroys nothing, and undo writes it again.
//!
//! # Controllers that have seen the deletion
//!
//! These facts are from the source of Kubernetes 1.34:
//!
//! - The namespace controller begins after 5 s, and reads the namespace before each pass, but not
//!   during one. A pass that has begun deletes all that it finds, claims included.
//! - After a pass that leaves nothing, the namespace controller removes the finalizer `kubernetes`,
//!   and retries on a conflict. That hits the rescued namespace, so undo puts the finalizer back.
//! - The ReplicaSet and DaemonSet controllers count a Pod that a terminating namespace has refused
//!   as created. They create no other until they restart.
//! - The ServiceAccount controller gives a namespace without a `default` account a blank one. Once
//!   the controllers have stopped, undo deletes it, so that the old one can return with its pull
//!   secrets. So does a later run that finds the namespace back.
//! - The CRD finalizer deletes all instances, and waits up to a minute for them. It gives up on a
//!   conflict. Only the pass that has begun deletes anything.
//! - The claim protection controller removes its finalizer with an update of the cached object, and
//!   so does that of volumes. The update conflicts, and the next attempt sees no deletion.
//! - The garbage collector never forgets that it has seen an object terminating. It reads an owner
//!   again before it deletes a dependent. It does not collect such an object until the controller
//!   manager restarts, so the owner may return later. References to owners that do not return are
//!   dropped before that restart.
//! - The garbage collector remembers the last 500 absent owners, even after they return. It can
//!   delete their returned dependents until it restarts.
//!
//! A later run recognises a deletion that was taken back by the write that ends the terminating
//! state. It can therefore finish an interrupted undo.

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
    match (encode(cluster, name, object, &cluster.bytes(name, put)), deletion.intact) {
        (Err(_), Some(earlier)) if is_equivalent => {
            let bytes = cluster.bytes(name, earlier);
            Ok(formats.check(cluster, name, &bytes, &intact)?.or(Some(bytes)))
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
