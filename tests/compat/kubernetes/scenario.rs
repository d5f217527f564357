//! A scenario of common kubectl operations, with assertions after each step.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::support::command::Running;
use crate::support::kubernetes::kubectl::{Kubectl, items, name, revision};
use crate::support::wait::{DEADLINE, until};

const MAPS: usize = 20;
const GROUP: &str = "bramble.example";

/// Creates `namespace` and runs the scenario in it. The caller deletes the namespace.
pub fn run_in(kubectl: &Kubectl, namespace: &str) {
    kubectl.stdout(&["create", "namespace", namespace]);
    create_maps(kubectl, namespace);
    list_in_chunks(kubectl, namespace);
    label_under_watch(kubectl, namespace);
    deploy(kubectl, namespace);
    create_custom_resource(kubectl, namespace);
}

fn create_maps(kubectl: &Kubectl, namespace: &str) {
    let map = |n: usize| {
        let name = format!("map-{n:02}");
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name, "namespace": namespace}, "data": {"n": n.to_string()}})
    };
    let maps: Vec<Value> = (0..MAPS).map(map).collect();
    kubectl.create(&json!({"apiVersion": "v1", "kind": "List", "items": maps}));
    // The controller manager adds the cluster's CA certificate to every namespace.
    until("kube-root-ca.crt", || {
        kubectl.try_json(&["get", "configmap", "kube-root-ca.crt", "-n", namespace])
    });
}

/// Asserts that the pages of a list share one resource version, report the remaining count and
/// contain every object once.
fn list_in_chunks(kubectl: &Kubectl, namespace: &str) {
    let path = format!("/api/v1/namespaces/{namespace}/configmaps?limit=7");
    let mut from = String::new();
    let mut left = MAPS + 1;
    let mut found = Vec::new();
    let mut revisions = BTreeSet::new();
    loop {
        let page: Value = serde_json::from_str(&kubectl.raw(&format!("{path}{from}"))).unwrap();
        found.extend(items(&page).iter().map(name));
        revisions.insert(revision(&page));
        left -= items(&page).len();
        assert_eq!(
            page["metadata"]["remainingItemCount"].as_u64().unwrap_or(0),
            left as u64,
            "{path}{from}"
        );
        match page["metadata"]["continue"].as_str() {
            Some(token) => from = format!("&continue={token}"),
            None => break,
        }
    }
    assert_eq!(revisions.len(), 1, "all pages must have the same resource version");
    let expected: Vec<String> = std::iter::once("kube-root-ca.crt".to_owned())
        .chain((0..MAPS).map(|n| format!("map-{n:02}")))
        .collect();
    assert_eq!(found, expected);
    let whole =
        kubectl.stdout(&["get", "configmaps", "-n", namespace, "--chunk-size=7", "-o", "name"]);
    assert_eq!(whole.lines().count(), MAPS + 1);
}

fn label_under_watch(kubectl: &Kubectl, namespace: &str) {
    let mut watch = Watch::open(kubectl, namespace, "configmaps");
    kubectl.stdout(&["label", "configmaps", "-n", namespace, "--all", "step=labelled"]);
    let labelled = |event: &Event| {
        event.kind == "MODIFIED" && event.object["metadata"]["labels"]["step"] == "labelled"
    };
    let events = watch.wait_for("every label", |events| {
        events.iter().filter(|event| labelled(event)).count() == MAPS + 1
    });
    assert!(events.iter().all(labelled), "unexpected events: {events:?}");
    assert_in_order(&events);
    let names: BTreeSet<String> = events.iter().map(|event| name(&event.object)).collect();
    assert_eq!(names.len(), MAPS + 1);
}

/// Asserts that the resource versions of `events` strictly increase.
#[track_caller]
pub fn assert_in_order(events: &[Event]) {
    let order: Vec<u64> = events.iter().map(|event| revision(&event.object)).collect();
    assert!(order.is_sorted_by(|a, b| a < b), "events are out of order: {order:?}");
}

/// Creates a Deployment. The cluster has no node, so its pods stay pending and are marked
/// unschedulable.
fn deploy(kubectl: &Kubectl, namespace: &str) {
    kubectl.stdout(&[
        "create",
        "deployment",
        "web",
        "-n",
        namespace,
        "--image=registry.example/web",
        "--replicas=3",
    ]);
    until("three pods that cannot be scheduled", || {
        let pods = kubectl.json(&["get", "pods", "-n", namespace, "-l", "app=web"]);
        let unschedulable = |pod: &Value| {
            let conditions = pod["status"]["conditions"].as_array();
            let has_reason = conditions
                .is_some_and(|all| all.iter().any(|one| one["reason"] == "Unschedulable"));
            has_reason && pod["status"]["phase"] == "Pending"
        };
        (items(&pods).len() == 3 && items(&pods).iter().all(unschedulable)).then_some(())
    });
    let deployment = kubectl.json(&["get", "deployment", "web", "-n", namespace]);
    assert_eq!(deployment["status"]["unavailableReplicas"], 3, "{deployment}");
}

/// Creates a CustomResourceDefinition named after `namespace`, and one object of that kind.
fn create_custom_resource(kubectl: &Kubectl, namespace: &str) {
    let plural = format!("{namespace}thorns");
    let kind = format!("{namespace}thorn");
    let crd = format!("{plural}.{GROUP}");
    kubectl.create(&json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": crd},
        "spec": {
            "group": GROUP, "scope": "Namespaced",
            "names": {"plural": plural, "singular": kind, "kind": kind},
            "versions": [{
                "name": "v1", "served": true, "storage": true,
                "schema": {"openAPIV3Schema": {
                    "type": "object",
                    "properties": {"spec": {"type": "object", "properties": {"length": {"type": "integer"}}}},
                }},
            }],
        },
    }));
    kubectl.stdout(&[
        "wait",
        "--for=condition=Established",
        "--timeout=60s",
        &format!("crd/{crd}"),
    ]);
    let thorn = json!({
        "apiVersion": format!("{GROUP}/v1"), "kind": kind,
        "metadata": {"name": "sharp", "namespace": namespace}, "spec": {"length": 7},
    });
    // The CRD becomes Established shortly before the apiserver serves the kind everywhere.
    until("the object of the new kind", || {
        (kubectl.run(&["create", "-f", "-"], &thorn.to_string()).code == Some(0)).then_some(())
    });
    assert_eq!(kubectl.json(&["get", &crd, "sharp", "-n", namespace])["spec"]["length"], 7);
}

/// A Kubernetes watch event.
#[derive(Clone, Debug)]
pub struct Event {
    /// `ADDED`, `MODIFIED` or `DELETED`.
    pub kind: String,
    /// The object after the event; for `DELETED`, the object before it.
    pub object: Value,
}

/// A watch on one resource in one namespace, run by a kubectl process.
pub struct Watch {
    running: Running,
}

impl Watch {
    /// Lists the resource and watches from the list's resource version, as Kubernetes clients do.
    pub fn open(kubectl: &Kubectl, namespace: &str, resource: &str) -> Watch {
        let path = format!("/api/v1/namespaces/{namespace}/{resource}");
        let list: Value = serde_json::from_str(&kubectl.raw(&path)).unwrap();
        let path =
            format!("{path}?watch=1&timeoutSeconds=3600&resourceVersion={}", revision(&list));
        Watch { running: kubectl.spawn(&["get", "--raw", &path], "") }
    }

    /// Waits until the events received so far satisfy `enough`, and returns them. Panics after
    /// [`DEADLINE`].
    #[track_caller]
    pub fn wait_for(&mut self, what: &str, enough: impl Fn(&[Event]) -> bool) -> Vec<Event> {
        let arrived = self.running.wait_for(DEADLINE, |text| enough(&events(text)));
        let output = self.running.output_so_far();
        assert!(arrived, "the watch does not show {what}: {}{}", output.text(), output.stderr);
        events(&output.text())
    }
}

/// Parses the complete lines of `text`. kubectl may still be writing the last line.
fn events(text: &str) -> Vec<Event> {
    let whole = text.rfind('\n').map_or("", |end| &text[..end]);
    let event = |line: &str| {
        let mut event: Value =
            serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}"));
        Event {
            kind: event["type"].as_str().expect("a type").to_owned(),
            object: event["object"].take(),
        }
    };
    whole.lines().map(event).collect()
}
