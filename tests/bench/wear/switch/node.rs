//! A Node, and the writes that its idle kubelet makes through the apiserver.

use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};

use crate::support::command;
use crate::support::kubernetes::api::Api;
use crate::support::wait::until;
use crate::wear::periodic::Periodic;

pub const NAME: &str = "pi";
const NODES: &str = "/api/v1/nodes";
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";

const LEASE_INTERVAL: Duration = Duration::from_secs(10);
/// k3s's `nodeStatusReportFrequency`.
const STATUS_INTERVAL: Duration = Duration::from_secs(300);

/// A registered Node. Dropping it ends its heartbeats.
pub struct Node {
    api: Api,
    _heartbeats: [Periodic; 2],
}

impl Node {
    /// Creates the Node and its Lease, and starts the heartbeats.
    pub fn register(api: &Api) -> Node {
        let registered = now();
        let node = api
            .create(NODES, &json!({"metadata": {"name": NAME}, "status": status(&registered)}))
            .unwrap();
        let owner = json!({"apiVersion": "v1", "kind": "Node", "name": NAME, "uid": node["metadata"]["uid"]});
        let lease = json!({
            "metadata": {"name": NAME, "ownerReferences": [owner]},
            "spec": {"holderIdentity": NAME, "leaseDurationSeconds": 40, "renewTime": registered},
        });
        until("the namespace of the Node's Lease", || api.create(LEASES, &lease).ok());
        let heartbeats = [
            heartbeat(
                api,
                LEASE_INTERVAL,
                format!("{LEASES}/{NAME}"),
                || json!({"spec": {"renewTime": now()}}),
            ),
            heartbeat(
                api,
                STATUS_INTERVAL,
                format!("{NODES}/{NAME}/status"),
                move || json!({"status": status(&registered)}),
            ),
        ];
        Node { api: api.clone(), _heartbeats: heartbeats }
    }

    /// Asserts that the controller manager considers the Node ready. It taints a Node whose
    /// heartbeats are missing.
    pub fn assert_ready(&self) {
        let node = self.api.get(&format!("{NODES}/{NAME}")).unwrap();
        assert!(node["spec"]["taints"].is_null(), "the Node is not ready: {node}");
    }
}

fn heartbeat(
    api: &Api,
    interval: Duration,
    path: String,
    patch: impl Fn() -> Value + Send + 'static,
) -> Periodic {
    let api = api.clone();
    Periodic::start(interval, move || {
        // A request may time out while the store is paused.
        if let Err(error) = api.patch(&path, &patch()) {
            println!("cannot update {path}: {}", error.lines().next().unwrap_or_default());
        }
    })
}

/// The status of a healthy board with a few images, whose conditions have not changed since
/// `registered`.
fn status(registered: &str) -> Value {
    let now = now();
    let conditions = [
        ("MemoryPressure", "False", "KubeletHasSufficientMemory"),
        ("DiskPressure", "False", "KubeletHasNoDiskPressure"),
        ("PIDPressure", "False", "KubeletHasSufficientPID"),
        ("Ready", "True", "KubeletReady"),
    ];
    let conditions = conditions.map(|(kind, status, reason)| {
        json!({"type": kind, "status": status, "reason": reason, "lastHeartbeatTime": now, "lastTransitionTime": registered})
    });
    let image = |n| json!({"names": [format!("registry.example/image-{n}@sha256:{n:064}")], "sizeBytes": 50_000_000});
    json!({
        "capacity": {"cpu": "4", "memory": "4Gi", "ephemeral-storage": "32Gi", "pods": "110"},
        "conditions": conditions,
        "images": (0..10).map(image).collect::<Vec<_>>(),
        "nodeInfo": {"architecture": "arm64", "operatingSystem": "linux"},
    })
}

/// The current time as a Kubernetes `MicroTime`. Such strings sort by time.
pub fn now() -> String {
    command::run(Path::new("date"), &["-u", "+%Y-%m-%dT%H:%M:%S.%6NZ"]).success().trim().to_owned()
}
