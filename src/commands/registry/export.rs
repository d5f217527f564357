//! Removes what the cluster has added to an object, so that `kubectl apply` can create it again.
//!
//! An export omits:
//!
//! - **Every object:** `status`, the metadata that the API server sets, deletion fields, owner
//!   references, `last-applied-configuration`, and fields that are known only by number.
//! - **Pod:** ephemeral containers, the priority and overhead from its classes, and the node unless
//!   a client chose it.
//! - **Service:** cluster IPs and node ports, unless a client chose them.
//! - **Job:** the generated selector and its labels.
//! - **Deployment:** the revision annotation.
//! - **PersistentVolume and its claim:** the old claim's UID and the binding annotations, so that
//!   the two bind again.
//! - **A ServiceAccount's token Secret:** the token, which the controller issues again.

use serde_json::Value;

use super::fields::{items, text};
use super::lifecycle::{has_finished, is_namespace_default};
use super::names::Name;
use super::render::compact;

/// The fields that are removed from every object, as space-separated JSON pointers (RFC 6901). The
/// garbage collector would delete an object whose owner is gone, and an owner that exists adopts
/// its objects again by their labels.
const ALWAYS: &str = "/status /metadata/uid /metadata/resourceVersion /metadata/generation /metadata/selfLink \
    /metadata/creationTimestamp /metadata/deletionTimestamp /metadata/deletionGracePeriodSeconds /metadata/managedFields \
    /metadata/ownerReferences /metadata/annotations/kubectl.kubernetes.io~1last-applied-configuration";
/// Finalizers that record a deletion in progress, or the Job that owned a Pod.
pub const TRANSIENT_FINALIZERS: [&str; 4] = [
    "foregroundDeletion",
    "orphan",
    "customresourcecleanup.apiextensions.k8s.io",
    "batch.kubernetes.io/job-tracking",
];
/// A Job's generated selector and labels hold its old UID, which validation rejects.
const JOB_SELECTOR: &str = "/spec/selector /metadata/labels/controller-uid /metadata/labels/batch.kubernetes.io~1controller-uid \
    /spec/template/metadata/labels/controller-uid /spec/template/metadata/labels/batch.kubernetes.io~1controller-uid";

/// The annotations with which a claim records that it has a volume.
const CLAIM_BINDING: &str = "/metadata/annotations/pv.kubernetes.io~1bind-completed /metadata/annotations/pv.kubernetes.io~1bound-by-controller";

/// The order in which resources are applied. Pods and custom resources follow what they refer to,
/// and `*` stands for all others. A new quota rejects objects until its controller has counted
/// them.
const ORDER: [&str; 15] = [
    "namespaces",
    "customresourcedefinitions",
    "persistentvolumes",
    "limitranges",
    "networkpolicies",
    "serviceaccounts",
    "secrets",
    "configmaps",
    "persistentvolumeclaims",
    "roles",
    "rolebindings",
    "services",
    "*",
    "pods",
    "resourcequotas",
];

/// The place of `resource` in [`ORDER`].
pub fn rank(resource: &str) -> Option<usize> {
    [resource, "*"].iter().find_map(|name| ORDER.iter().position(|known| known == name))
}

/// Whether a namespace's export leaves the stored object out, because a controller recreates it or
/// because it would run again.
pub fn is_left_out(name: &Name, object: &Value) -> bool {
    let is_controller = |owner: &Value| owner["controller"] == true || owner["kind"] == "Pod";
    match name.resource.as_str() {
        // A controller would create another password, or an empty volume.
        "secrets" | "persistentvolumeclaims" | "namespaces" => false,
        _ if items(&object["metadata"]["ownerReferences"]).iter().any(is_controller) => true,
        _ => is_namespace_default(name, object) || has_finished(name, object),
    }
}

/// Makes a claim ask for a new volume, on any node.
pub fn unbind_claim(claim: &mut Value) {
    remove(claim, CLAIM_BINDING);
    remove(
        claim,
        "/spec/volumeName /status /metadata/annotations/volume.kubernetes.io~1selected-node",
    );
}

/// Whether a client has set `field`. One that the cluster has assigned does not appear in the
/// managed fields.
pub fn is_managed(managed_fields: &Value, field: &str) -> bool {
    compact(managed_fields).contains(&format!("\"f:{field}\""))
}

/// Prepares an object of `resource`, such as `pods`.
pub fn export(resource: &str, object: &mut Value) {
    let managed =
        object.pointer_mut("/metadata/managedFields").map(Value::take).unwrap_or_default();
    let is_assigned = |field: &str| !is_managed(&managed, field);
    remove(object, ALWAYS);
    if let Some(Value::Array(finalizers)) = object.pointer_mut("/metadata/finalizers") {
        finalizers.retain(|finalizer| !TRANSIENT_FINALIZERS.contains(&text(finalizer)));
    }
    match resource {
        "pods" => {
            // Validation and admission reject these in a new Pod, or derive them from its classes.
            remove(
                object,
                "/spec/ephemeralContainers /spec/priority /spec/preemptionPolicy /spec/overhead",
            );
            if is_assigned("nodeName") {
                remove(object, "/spec/nodeName");
            }
        }
        "services" => release_addresses(object, &is_assigned),
        "jobs" if object["spec"]["manualSelector"] != true => remove(object, JOB_SELECTOR),
        "deployments" => remove(object, "/metadata/annotations/deployment.kubernetes.io~1revision"),
        // With these, the volume and its restored claim would not bind again.
        "persistentvolumes" => remove(object, "/spec/claimRef/uid /spec/claimRef/resourceVersion"),
        "persistentvolumeclaims" => remove(object, CLAIM_BINDING),
        // The token names the UID of its old ServiceAccount. The controller issues another.
        "secrets" if object["type"] == "kubernetes.io/service-account-token" => {
            remove(object, "/data /metadata/annotations/kubernetes.io~1service-account.uid");
        }
        // Older API servers stored v1beta1, which has the same fields and is no longer served.
        "apiservices" => set(object, "apiVersion", "apiregistration.k8s.io/v1"),
        _ => {}
    }
    if let Some(Value::Object(metadata)) = object.get_mut("metadata") {
        for field in ["annotations", "labels", "finalizers"] {
            if metadata.get(field).is_some_and(|value| matches!(&*compact(value), "{}" | "[]")) {
                metadata.remove(field);
            }
        }
    }
}

/// Removes the addresses and ports that the cluster has assigned to a Service. Another Service may
/// have them by now.
fn release_addresses(service: &mut Value, is_assigned: &dyn Fn(&str) -> bool) {
    if is_assigned("clusterIP")
        && is_assigned("clusterIPs")
        && service["spec"]["clusterIP"] != "None"
    {
        remove(service, "/spec/clusterIP /spec/clusterIPs");
    }
    if is_assigned("healthCheckNodePort") {
        remove(service, "/spec/healthCheckNodePort");
    }
    if is_assigned("nodePort")
        && let Some(Value::Array(ports)) = service.pointer_mut("/spec/ports")
    {
        for port in ports.iter_mut() {
            remove(port, "/nodePort");
        }
    }
}

/// Sets a field to a string, if `object` is an object.
pub fn set(object: &mut Value, field: &str, text: &str) {
    if let Value::Object(fields) = object {
        fields.insert(field.to_owned(), text.into());
    }
}

/// Removes the fields at space-separated JSON pointers.
pub fn remove(object: &mut Value, pointers: &str) {
    for (parent, field) in pointers.split(' ').filter_map(|pointer| pointer.rsplit_once('/')) {
        if let Some(Value::Object(fields)) = object.pointer_mut(parent) {
            fields.remove(&field.replace("~1", "/"));
        }
    }
}
