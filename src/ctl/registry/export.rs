//! Removes what the cluster has added to an object, so that `kubectl apply` can create it again.

use serde_json::Value;

use super::fields::text;
use super::render::compact;

/// The fields that are removed from every object, as space-separated JSON pointers (RFC 6901). The
/// garbage collector would delete an object whose owner is gone, and an owner that exists adopts
/// its objects again by their labels.
const ALWAYS: &str = "/status /metadata/uid /metadata/resourceVersion /metadata/generation /metadata/selfLink \
    /metadata/creationTimestamp /metadata/deletionTimestamp /metadata/deletionGracePeriodSeconds /metadata/managedFields \
    /metadata/ownerReferences /metadata/annotations/kubectl.kubernetes.io~1last-applied-configuration";
/// Finalizers that record a deletion in progress, or the Job that owned a Pod.
const TRANSIENT_FINALIZERS: [&str; 4] =
    ["foregroundDeletion", "orphan", "customresourcecleanup.apiextensions.k8s.io", "batch.kubernetes.io/job-tracking"];
/// A Job's generated selector and labels hold its old UID, which validation rejects.
const JOB_SELECTOR: &str = "/spec/selector /metadata/labels/controller-uid /metadata/labels/batch.kubernetes.io~1controller-uid \
    /spec/template/metadata/labels/controller-uid /spec/template/metadata/labels/batch.kubernetes.io~1controller-uid";

/// Prepares an object of `resource`, such as `pods`.
pub fn export(resource: &str, object: &mut Value) {
    // A field that a client has set appears in the managed fields. One that the cluster has assigned does not.
    let managed = compact(&object["metadata"]["managedFields"]);
    let is_assigned = |field: &str| !managed.contains(&format!("\"f:{field}\""));
    remove(object, ALWAYS);
    if let Some(Value::Array(finalizers)) = object.pointer_mut("/metadata/finalizers") {
        finalizers.retain(|finalizer| !TRANSIENT_FINALIZERS.contains(&text(finalizer)));
    }
    match resource {
        "pods" => {
            // Validation and admission reject these in a new Pod, or derive them from its classes.
            remove(object, "/spec/ephemeralContainers /spec/priority /spec/preemptionPolicy /spec/overhead");
            if is_assigned("nodeName") {
                remove(object, "/spec/nodeName");
            }
        }
        "services" => release_addresses(object, &is_assigned),
        "jobs" if object["spec"]["manualSelector"] != true => remove(object, JOB_SELECTOR),
        "deployments" => remove(object, "/metadata/annotations/deployment.kubernetes.io~1revision"),
        // With these, the volume and its restored claim would not bind again.
        "persistentvolumes" => remove(object, "/spec/claimRef/uid /spec/claimRef/resourceVersion"),
        "persistentvolumeclaims" => remove(
            object,
            "/metadata/annotations/pv.kubernetes.io~1bind-completed /metadata/annotations/pv.kubernetes.io~1bound-by-controller",
        ),
        "customresourcedefinitions" if object["apiVersion"] == "apiextensions.k8s.io/v1beta1" => convert_definition(object),
        "apiservices" => set(object, "apiVersion", Some("apiregistration.k8s.io/v1".into())),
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
    if is_assigned("clusterIP") && is_assigned("clusterIPs") && service["spec"]["clusterIP"] != "None" {
        remove(service, "/spec/clusterIP /spec/clusterIPs");
    }
    if is_assigned("healthCheckNodePort") {
        remove(service, "/spec/healthCheckNodePort");
    }
    if is_assigned("nodePort") {
        items_mut(service, "/spec/ports").iter_mut().for_each(|port| remove(port, "/nodePort"));
    }
}

/// Converts a CustomResourceDefinition from v1beta1, which the API server stores but no longer
/// serves, to v1.
fn convert_definition(definition: &mut Value) {
    set(definition, "apiVersion", Some("apiextensions.k8s.io/v1".into()));
    remove(definition, "/spec/version");
    // v1beta1 stores a field once if it is the same in all versions.
    for (shared, field) in [
        ("/spec/validation", "schema"),
        ("/spec/subresources", "subresources"),
        ("/spec/additionalPrinterColumns", "additionalPrinterColumns"),
        ("/spec/selectableFields", "selectableFields"),
    ] {
        let value = take(definition, shared);
        items_mut(definition, "/spec/versions").iter_mut().for_each(|version| set(version, field, value.clone()));
    }
    for version in items_mut(definition, "/spec/versions") {
        for column in items_mut(version, "/additionalPrinterColumns") {
            let path = take(column, "/JSONPath");
            set(column, "jsonPath", path);
        }
    }
    if let Some(conversion) = definition.pointer_mut("/spec/conversion") {
        let mut webhook = Value::Object(serde_json::Map::new());
        set(&mut webhook, "clientConfig", take(conversion, "/webhookClientConfig"));
        set(&mut webhook, "conversionReviewVersions", take(conversion, "/conversionReviewVersions"));
        let is_used = conversion["strategy"] == "Webhook";
        set(conversion, "webhook", is_used.then_some(webhook));
    }
}

/// Sets a field, if `object` is an object and there is a value.
pub fn set(object: &mut Value, field: &str, value: Option<Value>) {
    if let (Value::Object(fields), Some(value)) = (object, value) {
        fields.insert(field.to_owned(), value);
    }
}

fn take(object: &mut Value, pointer: &str) -> Option<Value> {
    let (parent, field) = pointer.rsplit_once('/')?;
    object.pointer_mut(parent)?.as_object_mut()?.remove(&field.replace("~1", "/"))
}

fn remove(object: &mut Value, pointers: &str) {
    for pointer in pointers.split(' ') {
        take(object, pointer);
    }
}

fn items_mut<'v>(object: &'v mut Value, pointer: &str) -> &'v mut [Value] {
    object.pointer_mut(pointer).and_then(Value::as_array_mut).map_or(&mut [], Vec::as_mut_slice)
}
