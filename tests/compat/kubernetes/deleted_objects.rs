//! Recovers a deleted object of each kind with `registry get --export` and kubectl, as
//! `docs/undo.md` does for a Deployment.

use std::process::Command;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::command::{Output, Running};
use crate::support::kubernetes::control_plane::ControlPlane;
use crate::support::wait::until;
use crate::support::{Server, oracle, under_test};

/// A control plane, and a shell whose `bramble` and `kubectl` talk to it.
struct Terminal {
    plane: ControlPlane,
    server: Server,
    dir: TempDir,
}

impl Terminal {
    fn start() -> Terminal {
        let server = Server::start();
        let dir = TempDir::new().unwrap();
        let plane = ControlPlane::start(&server);
        plane.kubectl().wait_for_defaults("default");
        for (name, program) in [("bramble", under_test()), ("kubectl", oracle("kubectl"))] {
            std::os::unix::fs::symlink(program, dir.path().join(name)).unwrap();
        }
        Terminal { plane, server, dir }
    }

    fn run(&self, line: &str) -> Output {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", line]).current_dir(&self.dir).env_clear();
        command.env("PATH", self.dir.path()).env("HOME", self.dir.path());
        command
            .env("KUBECONFIG", self.plane.kubectl().config())
            .env("ETCDCTL_ENDPOINTS", self.server.url());
        Running::start(command, "").finish()
    }
}

fn object(api_version: &str, kind: &str, name: &str, field: &str, value: Value) -> Value {
    json!({ "apiVersion": api_version, "kind": kind, "metadata": { "name": name }, field: value })
}

/// Objects that the API server or a controller changes in ways that would prevent their
/// re-creation.
fn samples() -> Vec<Value> {
    let pod = json!({ "containers": [{ "name": "a", "image": "registry.example/a" }] });
    let job = json!({ "template": { "spec": { "containers": pod["containers"], "restartPolicy": "Never" } } });
    let labels = json!({ "app": "a" });
    let workload = json!({ "selector": { "matchLabels": labels }, "template": { "metadata": { "labels": labels }, "spec": pod } });
    let balancer = json!({ "type": "LoadBalancer", "externalTrafficPolicy": "Local", "ports": [{ "port": 80 }] });
    let definition = json!({
        "group": "example.com",
        "scope": "Namespaced",
        "names": { "plural": "octopi", "kind": "Octopus" },
        "versions": [{
            "name": "v1", "served": true, "storage": true,
            "schema": { "openAPIV3Schema": { "type": "object", "x-kubernetes-preserve-unknown-fields": true } },
            "subresources": { "status": {} },
            "additionalPrinterColumns": [{ "name": "Arms", "type": "integer", "jsonPath": ".spec.arms" }],
        }],
    });
    let volume = json!({ "accessModes": ["ReadWriteOnce"], "capacity": { "storage": "1Gi" }, "hostPath": { "path": "/a" } });
    let claim = json!({ "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Gi" } }, "volumeName": "a" });
    vec![
        object(
            "apiextensions.k8s.io/v1",
            "CustomResourceDefinition",
            "octopi.example.com",
            "spec",
            definition,
        ),
        object("apps/v1", "Deployment", "a", "spec", workload.clone()),
        object("apps/v1", "StatefulSet", "a", "spec", workload.clone()),
        object("apps/v1", "DaemonSet", "a", "spec", workload),
        object(
            "batch/v1",
            "CronJob",
            "a",
            "spec",
            json!({ "schedule": "@yearly", "jobTemplate": { "spec": job } }),
        ),
        object("batch/v1", "Job", "a", "spec", job),
        object("v1", "Service", "a", "spec", balancer),
        object("v1", "Service", "headless", "spec", json!({ "clusterIP": "None" })),
        object(
            "v1",
            "Service",
            "fixed",
            "spec",
            json!({ "clusterIP": "10.96.0.10", "ports": [{ "port": 53 }] }),
        ),
        object("v1", "Secret", "a", "data", json!({ "password": "aHVudGVyMg==" })),
        object("v1", "ConfigMap", "a", "data", json!({ "script": "yes\n  no\n", "on": "true" })),
        object("v1", "PersistentVolume", "a", "spec", volume),
        object("v1", "PersistentVolumeClaim", "a", "spec", claim),
        object("example.com/v1", "Octopus", "a", "spec", json!({ "arms": 8 })),
    ]
}

#[test]
#[ignore = "soak test: make soak SUITE=kube"]
fn soak_deleted_objects_are_exported_and_applied() {
    let terminal = Terminal::start();
    let kubectl = terminal.plane.kubectl();
    for sample in samples() {
        let kind = sample["kind"].as_str().unwrap();
        let name = sample["metadata"]["name"].as_str().unwrap();
        // A custom resource is served shortly after its definition is created.
        until(kind, || {
            (kubectl.run(&["apply", "-f", "-"], &sample.to_string()).code == Some(0)).then_some(())
        });
        let get = format!("bramble registry get {kind} {name}");
        let export = format!("{get} --deleted --export --show-secrets");
        let original = kubectl.json(&["get", kind, name]);
        if kind == "Secret" {
            terminal
                .run(&format!("{get} -o yaml | kubectl apply -f -"))
                .failure(1, "illegal base64");
        }
        let wait_until_bound = || {
            kubectl.stdout(&[
                "wait",
                "--for=jsonpath={.status.phase}=Bound",
                "--timeout=50s",
                "pvc/a",
            ])
        };
        if kind == "PersistentVolumeClaim" {
            wait_until_bound();
        }
        kubectl.stdout(&["delete", kind, name]);
        if kind == "PersistentVolumeClaim" {
            // The released volume refers to the deleted claim's UID, so it must be recovered too.
            kubectl.stdout(&["delete", "pv", "a"]);
            terminal
                .run("bramble registry get pv a --deleted --export | kubectl apply -f -")
                .success();
        }
        terminal.run(&format!("{export} | kubectl apply -f -")).success();
        if kind == "PersistentVolumeClaim" {
            wait_until_bound();
        }
        let restored = kubectl.json(&["get", kind, name]);
        assert_ne!(restored["metadata"]["uid"], original["metadata"]["uid"]);
        if kind == "Job" {
            assert_eq!(restored["spec"]["template"]["spec"], original["spec"]["template"]["spec"]);
        } else if original["spec"]["type"] == "LoadBalancer" {
            assert_eq!(restored["spec"]["ports"][0]["port"], 80);
        } else {
            assert_eq!(
                [&restored["spec"], &restored["data"]],
                [&original["spec"], &original["data"]]
            );
        }
    }
}
