//! Checks that `registry diff` shows the keys that a real kube-apiserver writes for a new Pod.

use crate::support::kubernetes::control_plane::ControlPlane;
use crate::support::wait::until;
use crate::support::{Etcdctl, Server, Version};

#[test]
#[ignore = "takes a minute and needs the Kubernetes binaries: make soak SUITE=kube"]
fn registry_diff_shows_new_pod() {
    let server = Server::builder().kubeadm().start();
    let plane = ControlPlane::start(&server);
    let kubectl = plane.kubectl();
    kubectl.wait_for_defaults("default");
    let bramble = Etcdctl::new(Version::Own, &server);
    let revision = || {
        let json: serde_json::Value =
            serde_json::from_str(&bramble.stdout(&["get", "none", "-w", "json"])).unwrap();
        json["header"]["revision"].to_string()
    };
    let before = revision();
    kubectl.stdout(&["run", "web", "--image=registry.example/web", "--labels=app=web"]);
    // The cluster has no node, which the scheduler reports in an event and in the pod's status.
    until("the FailedScheduling event", || {
        let events = kubectl.json(&["get", "events"]);
        events["items"]
            .as_array()
            .is_some_and(|items| items.iter().any(|event| event["reason"] == "FailedScheduling"))
            .then_some(())
    });
    let diff = bramble.stdout(&["registry", "diff", &before, &revision(), "-n", "default"]);
    println!("$ bramble registry diff {before}\n{diff}");
    let created: Vec<&str> = diff
        .lines()
        .filter_map(|line| line.strip_prefix("created")?.split_whitespace().next())
        .collect();
    assert!(
        created.contains(&"pods/default/web")
            && created.iter().any(|name| name.starts_with("events/default/web.")),
        "{diff}"
    );
    assert_eq!(created.len(), 2, "{diff}");

    let pod = bramble.stdout(&["registry", "get", "pod", "default/web"]);
    println!("$ bramble registry get pod default/web\n{pod}");
    for part in [
        "pods/default/web: v1 Pod",
        "metadata.labels[app]: \"web\"",
        "metadata.managedFields: manager: \"kubectl-run\"",
    ] {
        assert!(pod.contains(part), "{part} is not in {pod}");
    }
    let api_service = bramble.stdout(&["registry", "get", "apiservices/v1.apps"]);
    assert!(api_service.contains("\"kind\": \"APIService\""), "{api_service}");
    println!("$ bramble registry top\n{}", bramble.stdout(&["registry", "top", "--limit=5"]));
    println!("$ bramble status\n{}", bramble.stdout(&["status"]));
}
