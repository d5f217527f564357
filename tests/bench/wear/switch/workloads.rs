//! The workloads of a board that is lived in, and the part of a kubelet that runs their Pods.
//!
//! The CronJob, the Deployment and their controllers are real. The autoscaler and the operators are
//! stand-ins, which make the same requests for custom resources.

use std::time::Duration;

use serde_json::{Value, json};

use super::node::{NAME as NODE, now};
use crate::support::kubernetes::api::Api;
use crate::support::kubernetes::kubectl::name;
use crate::support::wait::until;
use crate::wear::periodic::Periodic;

const PODS: &str = "/api/v1/namespaces/default/pods";
const EVENTS: &str = "/api/v1/namespaces/default/events";
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/default/leases";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const CRON_JOBS: &str = "/apis/batch/v1/namespaces/default/cronjobs";
const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const RESOURCES: &str = "/apis/example.org/v1/namespaces/default/resources";
const IMAGE: &str = "registry.example/app:1";

const OPERATORS: [&str; 3] = ["certificates", "ingress", "monitoring"];
/// controller-runtime's default.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(2);
const OPERATOR_STATUS_INTERVAL: Duration = Duration::from_secs(30);
/// The period of Kubernetes's horizontal autoscaler.
const AUTOSCALER_INTERVAL: Duration = Duration::from_secs(15);
const RESCALE_INTERVAL: Duration = Duration::from_secs(300);
/// A Job's Pod runs for this long.
const KUBELET_INTERVAL: Duration = Duration::from_secs(5);

/// Running workloads. Dropping them ends their requests.
pub struct Workloads {
    api: Api,
    _actions: Vec<Periodic>,
}

impl Workloads {
    /// Creates the objects, and starts the requests.
    pub fn start(api: &Api) -> Workloads {
        create_objects(api);
        let every = |interval, path: String, mut patch: Box<dyn FnMut() -> Value + Send>| {
            let api = api.clone();
            Periodic::start(interval, move || drop(api.patch(&path, &patch()).unwrap()))
        };
        let report = |interval, name: &str| {
            let resource = json!({"apiVersion": "example.org/v1", "kind": "Resource", "metadata": {"name": name}});
            until("the custom resource", || api.create(RESOURCES, &resource).ok());
            every(interval, format!("{RESOURCES}/{name}/status"), Box::new(resource_status))
        };
        let mut actions = vec![report(AUTOSCALER_INTERVAL, "autoscaler")];
        let mut replicas = [3, 2].into_iter().cycle();
        let rescale = move || json!({"spec": {"replicas": replicas.next()}});
        actions.push(every(
            RESCALE_INTERVAL,
            format!("{DEPLOYMENTS}/web/scale"),
            Box::new(rescale),
        ));
        for name in OPERATORS {
            let spec = json!({"holderIdentity": name, "leaseDurationSeconds": 15});
            api.create(LEASES, &json!({"metadata": {"name": name}, "spec": spec})).unwrap();
            let renewal = || json!({"spec": {"renewTime": now()}});
            actions.push(every(RENEWAL_INTERVAL, format!("{LEASES}/{name}"), Box::new(renewal)));
            actions.push(report(OPERATOR_STATUS_INTERVAL, name));
        }
        let kubelet = api.clone();
        actions.push(Periodic::start(KUBELET_INTERVAL, move || advance_pods(&kubelet)));
        Workloads { api: api.clone(), _actions: actions }
    }

    /// Asserts that the Deployment is available, and that the CronJob's Jobs succeed.
    pub fn assert_working(&self) {
        let deployment = self.api.get(&format!("{DEPLOYMENTS}/web")).unwrap();
        assert!(deployment["status"]["readyReplicas"].as_u64() >= Some(2), "{deployment}");
        let cron_job = self.api.get(&format!("{CRON_JOBS}/report")).unwrap();
        assert!(cron_job["status"]["lastSuccessfulTime"].is_string(), "{cron_job}");
    }
}

fn create_objects(api: &Api) {
    let containers = json!([{"name": "main", "image": IMAGE}]);
    let labels = json!({"app": "web"});
    let template = json!({"metadata": {"labels": labels}, "spec": {"containers": containers}});
    let spec = json!({"replicas": 2, "selector": {"matchLabels": labels}, "template": template});
    api.create(DEPLOYMENTS, &json!({"metadata": {"name": "web"}, "spec": spec})).unwrap();

    let template = json!({"spec": {"containers": containers, "restartPolicy": "Never"}});
    let spec = json!({"schedule": "* * * * *", "jobTemplate": {"spec": {"template": template}}});
    api.create(CRON_JOBS, &json!({"metadata": {"name": "report"}, "spec": spec})).unwrap();

    let version = json!({
        "name": "v1", "served": true, "storage": true, "subresources": {"status": {}},
        "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}},
    });
    let names = json!({"kind": "Resource", "plural": "resources"});
    let spec = json!({"group": "example.org", "scope": "Namespaced", "names": names, "versions": [version]});
    api.create(DEFINITIONS, &json!({"metadata": {"name": "resources.example.org"}, "spec": spec}))
        .unwrap();
}

/// A status that gives its resource about 2 kB.
fn resource_status() -> Value {
    let now = now();
    let condition = |n| {
        let message = format!("check {n} of the resource has found the desired state");
        json!({"type": format!("Check{n}"), "status": "True", "message": message, "lastProbeTime": now})
    };
    json!({"status": {"conditions": Vec::from_iter((0..10).map(condition))}})
}

/// Takes each Pod of the Node to its next state. A Pod may be deleted meanwhile, so a request may
/// fail.
fn advance_pods(api: &Api) {
    let pods = api.get(&format!("{PODS}?fieldSelector=spec.nodeName={NODE}")).unwrap();
    for pod in pods["items"].as_array().expect("a list has items") {
        let path = format!("{PODS}/{}", name(pod));
        let report = |phase| _ = api.patch(&format!("{path}/status"), &pod_status(phase));
        let is_deleted = pod["metadata"]["deletionTimestamp"].is_string();
        let is_job = pod["spec"]["restartPolicy"] == "Never";
        match pod["status"]["phase"].as_str() {
            Some("Pending") => {
                report("Pending");
                for reason in ["Pulled", "Created", "Started"] {
                    record_event(api, pod, reason);
                }
                report("Running");
            }
            Some("Running") if is_deleted => {
                record_event(api, pod, "Killing");
                report("Succeeded");
            }
            Some("Running") if is_job => report("Succeeded"),
            _ if is_deleted => _ = api.delete(&format!("{path}?gracePeriodSeconds=0")),
            _ => {}
        }
    }
}

fn pod_status(phase: &str) -> Value {
    let now = now();
    let is_ready = phase == "Running";
    let state = match phase {
        "Pending" => json!({"waiting": {"reason": "ContainerCreating"}}),
        "Running" => json!({"running": {"startedAt": now}}),
        _ => json!({"terminated": {"exitCode": 0, "reason": "Completed", "finishedAt": now}}),
    };
    let conditions = [
        ("PodScheduled", true),
        ("Initialized", true),
        ("ContainersReady", is_ready),
        ("Ready", is_ready),
    ];
    let conditions = conditions.map(|(kind, holds)| {
        json!({"type": kind, "status": if holds { "True" } else { "False" }, "lastTransitionTime": now})
    });
    let container = json!({
        "name": "main", "image": IMAGE, "imageID": format!("{IMAGE}@sha256:{:064}", 1),
        "ready": is_ready, "restartCount": 0, "state": state,
    });
    json!({"status": {"phase": phase, "conditions": conditions, "containerStatuses": [container]}})
}

fn record_event(api: &Api, pod: &Value, reason: &str) {
    let uid = &pod["metadata"]["uid"];
    let event = json!({
        "metadata": {"generateName": format!("{}-", name(pod))},
        "involvedObject": {"kind": "Pod", "namespace": "default", "name": name(pod), "uid": uid},
        "type": "Normal", "reason": reason, "message": format!("{reason} container main"),
        "source": {"component": "kubelet", "host": NODE}, "count": 1, "lastTimestamp": now(),
    });
    api.create(EVENTS, &event).unwrap();
}
