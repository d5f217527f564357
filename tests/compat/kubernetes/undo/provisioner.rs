//! Stands in for a volume provisioner. A claim's storage class is named after its reclaim policy.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::json;

use crate::support::kubernetes::api::Api;
use crate::support::kubernetes::kubectl::{Kubectl, items, name};

const NAME: &str = "example.com/disks";
const VOLUMES: &str = "/api/v1/persistentvolumes";

pub fn run(api: &Api, kubectl: &Kubectl, stop: &AtomicBool) {
    for class in ["retain", "delete"] {
        api.create(
            "/apis/storage.k8s.io/v1/storageclasses",
            &json!({"metadata": {"name": class}, "provisioner": NAME}),
        )
        .unwrap();
    }
    while !stop.load(Ordering::Relaxed) {
        let claims = api.get("/api/v1/persistentvolumeclaims").unwrap();
        for claim in items(&claims).iter().filter(|claim| claim["spec"]["volumeName"].is_null()) {
            let metadata = &claim["metadata"];
            let class = &claim["spec"]["storageClassName"];
            let volume = json!({
                "metadata": {
                    "name": format!("pvc-{}", metadata["uid"].as_str().unwrap()),
                    "annotations": {"pv.kubernetes.io/provisioned-by": NAME},
                },
                "spec": {
                    "storageClassName": class,
                    "persistentVolumeReclaimPolicy": if class == "retain" { "Retain" } else { "Delete" },
                    "claimRef": {"namespace": metadata["namespace"], "name": metadata["name"], "uid": metadata["uid"]},
                    "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}, "hostPath": {"path": "/none"},
                },
            });
            // The volume exists if the claim has not been bound since the last round.
            _ = api.create(VOLUMES, &volume);
        }
        for volume in items(&api.get(VOLUMES).unwrap()) {
            if volume["status"]["phase"] == "Released"
                && volume["spec"]["persistentVolumeReclaimPolicy"] == "Delete"
            {
                kubectl.stdout(&["delete", "pv", &name(volume)]);
            }
        }
        std::thread::sleep(Duration::from_secs(1));
    }
}
