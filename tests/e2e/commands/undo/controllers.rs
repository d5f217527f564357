//! The election and the observation, with the test in the role of the controller manager.

use bramble::pb::etcdserverpb::compare::{CompareResult, TargetUnion};

use super::*;
use crate::support::wait::until;

const LEASE: &str = "leases/kube-system/kube-controller-manager";
const WEB: &str = "deployments/shop/web";
const WEBHOOK: &str = "validatingwebhookconfigurations/web";

impl Store {
    /// A store with an API server, a leading controller manager, and a Deployment that serves a
    /// webhook.
    fn with_election() -> Store {
        let store = Store::start();
        let labels = json!({"app": "web"});
        store.put("masterleases/10.0.0.1", json!({}));
        store.pause();
        store.put(LEASE, json!({"spec": {"holderIdentity": "pi1", "leaseDurationSeconds": 1, "renewTime": store.now()}}));
        store.put(
            WEB,
            json!({"spec": {"replicas": 1, "template": {"metadata": {"labels": labels}}}}),
        );
        store.put("services/specs/shop/web", json!({"spec": {"selector": labels}}));
        store.put(WEBHOOK, json!({"webhooks": [{"clientConfig": {"service": {"namespace": "shop", "name": "web"}}}]}));
        store.put("configmaps/shop/a", json!({}));
        store
    }

    /// Starts an undo, and returns once it has printed `progress`.
    fn undo_until(&self, progress: &str) -> Running {
        let undo = Etcdctl::new(Version::Own, &self.server).spawn(&["undo", "-nshop", "--yes"], "");
        until(progress, || {
            self.renew_lease();
            undo.output_so_far().stderr.contains(progress).then_some(())
        });
        undo
    }

    /// Writes the Lease again, unless an undo has taken it.
    fn renew_lease(&self) {
        let client = self.server.client();
        let path = format!("/registry/{LEASE}");
        let Some(lease) = client.call(&key(&path)).kvs.pop() else { return };
        if String::from_utf8_lossy(&lease.value).contains("pi1") {
            let unchanged =
                cmp(&path, CompareResult::Equal, TargetUnion::ModRevision(lease.mod_revision));
            client.call(&txn(vec![unchanged], vec![put(&path, &lease.value).op()], Vec::new()));
        }
    }

    fn create_pod(&self) {
        self.put("replicasets/shop/web-1", owned_by(WEB));
        let mut pod = owned_by("replicasets/shop/web-1");
        pod["metadata"]["labels"] = json!({"app": "web"});
        self.put("pods/shop/web-1-a", pod);
    }

    /// Collects the probes until `undo` has ended.
    fn collect_garbage(&self, undo: Running) -> Output {
        let client = self.server.client();
        let probes = "/registry/leases/kube-system/bramble-undo-";
        until("the undo to end", || {
            client.call(&delete_range(probes, prefix_end(probes)));
            undo.output_so_far().text().contains("Brought back").then_some(())
        });
        undo.finish()
    }
}

#[test]
fn objects_return_under_the_lease_and_a_webhook_follows_its_pod() {
    let store = Store::with_election();
    store.delete_shop();
    store.delete(WEBHOOK);
    assert_says(
        &store.undo("-n shop --dry-run", ""),
        &["Restart the controller manager", "Pods keep running"],
    );
    let before = store.pause();
    let undo = store.undo_until("Waiting for the Pods of 1 workload");
    assert_eq!(
        store.paths_since(before),
        ["namespaces/shop", "configmaps/shop/a", "services/specs/shop/web", WEB, LEASE]
    );
    let lease = store.get(LEASE)["spec"].take();
    assert_eq!(json!([lease["holderIdentity"], lease["leaseDurationSeconds"]]), json!(["", 1]));
    store.create_pod();
    assert_says(
        &store.collect_garbage(undo).success(),
        &["Brought back 5 objects", "created the Pods of 1 workload"],
    );
}

#[test]
fn lone_workload_needs_no_restart_and_its_webhook_does_not_return_without_it() {
    let store = Store::with_election();
    store.delete(&format!("{WEB} {WEBHOOK}"));
    assert_says(&store.undo(WEBHOOK, ""), &["no Pod would answer for services/shop/web"]);
    let undo = store.undo_until("Waiting for the Pods");
    store.create_pod();
    undo.finish().success();
    assert_eq!(store.get(LEASE)["spec"]["holderIdentity"], "pi1");
}

#[test]
fn second_deletion_is_reported() {
    let store = Store::with_election();
    store.delete(LEASE);
    store.delete_shop();
    let undo = store.undo_until("Waiting for the Pods");
    store.delete("configmaps/shop/a");
    store.create_pod();
    let output = store.collect_garbage(undo);
    assert_says(&output.text(), &["safer to stop kube-controller-manager"]);
    output.failure(1, "has again deleted configmaps/shop/a");
    let command = output.stderr.split_once("and then run: sudo bramble undo ").unwrap().1;
    store.undo(command, "configmaps/shop/a");
}

#[test]
fn rescue_does_not_wait_and_a_second_undo_takes_the_lease_over() {
    let store = Store::with_election();
    store.put(LEASE, json!({"spec": {"holderIdentity": "pi1", "leaseDurationSeconds": 200, "renewTime": store.now()}}));
    store.terminate("namespaces/shop");
    let first = store.undo_until("to exit");
    assert_eq!(store.get("namespaces/shop"), completed("namespaces/shop", json!({})));
    store.terminate("configmaps/shop/a");
    until("the late rescue", || {
        store.get("configmaps/shop/a")["metadata"]["deletionTimestamp"].is_null().then_some(())
    });
    let second = store.undo_until("to exit");
    first.finish().failure(1, "another undo has taken");
    assert_says(&second.kill().text(), &["about 202 s"]);
    assert_eq!(store.get(LEASE)["spec"]["leaseDurationSeconds"], 20);
}

#[test]
fn workload_without_pods_is_no_success_while_kubernetes_is_stopped() {
    let store = Store::with_election();
    store.delete("masterleases/10.0.0.1");
    store.delete_shop();
    for _ in 0..2 {
        store
            .run("undo -n shop --yes")
            .failure(1, "Pods are missing for deployments/shop/web. Start Kubernetes");
    }
    store.create_pod();
    assert_says(&store.run("undo -n shop --yes").success(), &["Nothing is left"]);
}

#[test]
fn default_account_of_a_rescued_namespace_replaces_a_blank_one() {
    const ACCOUNT: &str = "serviceaccounts/shop/default";
    let store = Store::with_election();
    store.put(LEASE, json!({"spec": {"holderIdentity": "pi1", "leaseDurationSeconds": 8, "renewTime": store.now()}}));
    store.put(ACCOUNT, json!({"imagePullSecrets": [{"name": "registry"}]}));
    let before = store.get(ACCOUNT);
    store.terminate("namespaces/shop");
    store.delete(ACCOUNT);
    let undo = store.undo_until("to exit");
    store.delete(ACCOUNT);
    store.put(ACCOUNT, json!({"metadata": {"uid": "blank"}}));
    store.create_pod();
    store.collect_garbage(undo).success();
    assert_eq!(store.get(ACCOUNT), before);
}

/// A Pod of the workload at `owner` that is terminating on the node `pi2`.
fn terminating_pod(store: &Store, owner: &str) -> Value {
    let mut pod = owned_by(owner);
    pod["metadata"]["deletionTimestamp"] = store.now().into();
    pod["spec"] = json!({"nodeName": "pi2"});
    pod
}

#[test]
fn no_pod_is_expected_on_a_node_that_is_not_ready() {
    let daemons = |misscheduled| json!({"status": {"desiredNumberScheduled": 1, "numberMisscheduled": misscheduled}});
    let ordered = |start| json!({"spec": {"replicas": 2, "podManagementPolicy": "OrderedReady", "ordinals": {"start": start}}});
    let job = json!({"spec": {"parallelism": 1, "podReplacementPolicy": "Failed"}});
    for (resource, object, ready, is_blocked) in [
        ("daemonsets", daemons(0), "Unknown", true),
        ("daemonsets", daemons(0), "True", false),
        ("daemonsets", daemons(1), "Unknown", false),
        ("statefulsets", json!({"spec": {"replicas": 1}}), "False", true),
        ("statefulsets", ordered(0), "False", false),
        ("statefulsets", ordered(1), "False", true),
        ("jobs", job, "Unknown", true),
        ("replicasets", json!({"spec": {"replicas": 1}}), "Unknown", false),
    ] {
        let store = Store::start();
        let path = format!("{resource}/shop/a");
        store.put(
            "minions/pi2",
            json!({"status": {"conditions": [{"type": "Ready", "status": ready}]}}),
        );
        store.put(&path, object);
        store.terminate(&path);
        store.put("pods/shop/a-1", terminating_pod(&store, &path));
        let output = store.run("undo -n shop --yes");
        if is_blocked {
            assert_says(&output.success(), &[&format!("a node that is not ready: {path}.")]);
        } else {
            output.failure(1, &format!("Pods are missing for {path}"));
        }
    }
}

#[test]
fn pod_on_a_node_that_is_not_ready_is_not_awaited() {
    let store = Store::start();
    store.seconds.set(jiff::Timestamp::now().as_second() + 3600);
    store.put("pods/shop/a", json!({"spec": {"nodeName": "pi2"}}));
    store.terminate("pods/shop/a");
    for (ready, is_awaited) in [("True", true), ("Unknown", false)] {
        store.put(
            "minions/pi2",
            json!({"status": {"conditions": [{"type": "Ready", "status": ready}]}}),
        );
        let text = store.run("undo -n shop --dry-run").text();
        assert_eq!(text.contains("Wait for Kubernetes to finish deleting"), is_awaited, "{text}");
    }
}

#[test]
fn webhook_waits_only_for_the_pod_behind_its_own_service() {
    const OTHER: &str = "deployments/shop/other";
    let store = Store::with_election();
    store.put(OTHER, json!({"spec": {"replicas": 1}}));
    store.delete(&format!("{WEB} {OTHER} {WEBHOOK}"));
    let undo = store.undo_until("Waiting for the Pods of 2 workloads");
    assert!(store.get(WEBHOOK).is_null());
    store.create_pod();
    until("the webhook", || store.get(WEBHOOK).is_object().then_some(()));
    store.put("pods/shop/other", owned_by(OTHER));
    undo.finish().success();
}

#[test]
fn replica_set_that_ends_during_the_question_is_left_to_its_deployment() {
    const SET: &str = "replicasets/shop/web-1";
    let store = Store::start();
    let mut set = owned_by(WEB);
    set["spec"] = json!({"replicas": 1});
    store.put(WEB, json!({}));
    store.put(SET, set);
    store.terminate(WEB);
    store.terminate(SET);
    let mut undo = store.ask("");
    store.delete(SET);
    undo.write("y\n");
    assert_says(&undo.finish().success(), &[SET, "Brought back 1 object."]);
}

#[test]
fn replica_set_returns_unless_its_deployment_would_create_it() {
    const SET: &str = "replicasets/shop/web-1";
    let template =
        |image, labels| json!({"metadata": {"labels": labels}, "spec": {"image": image}});
    for (is_paused, image, replicas, is_gone, returns) in [
        (false, "good", 1, true, false),
        (true, "good", 1, true, true),
        (false, "broken", 1, true, true),
        (false, "broken", 0, true, true),
        (false, "good", 0, true, false),
        (false, "good", 1, false, true),
    ] {
        let store = Store::start();
        let spec =
            json!({"replicas": 1, "paused": is_paused, "template": template(image, json!({}))});
        store.put(WEB, json!({"spec": spec}));
        let mut set = owned_by(WEB);
        set["spec"] = json!({"replicas": replicas, "template": template("good", json!({"pod-template-hash": "1"}))});
        store.put(SET, set.clone());
        store.delete(WEB);
        if is_gone {
            store.delete(SET);
        } else {
            store.terminate(SET);
        }
        store.run("undo -n shop --yes").failure(1, "Pods are missing");
        assert_eq!(store.get(SET), if returns { completed(SET, set) } else { Value::Null });
        store.put("pods/shop/a", owned_by(if returns { SET } else { WEB }));

        // A later edit does not change what the deletion took.
        store.put(WEB, json!({"spec": {"template": template("next", json!({}))}}));
        assert_says(&store.undo("-n shop", ""), &["Nothing is left"]);
    }
}

#[test]
fn rollout_history_returns_without_the_replica_sets_that_were_pruned() {
    let store = Store::start();
    let spec = |image| json!({"replicas": 0, "template": {"spec": {"image": image}}});
    store.put(WEB, json!({"spec": spec(3)}));
    for image in 1..=3 {
        let mut set = owned_by(WEB);
        set["spec"] = spec(image);
        store.put(&format!("replicasets/shop/web-{image}"), set);
    }
    store.delete("replicasets/shop/web-1");
    assert!(store.listed().is_empty());
    store.delete(&format!("{WEB} replicasets/shop/web-2 replicasets/shop/web-3"));
    store.undo("deploy shop/web", &format!("{WEB} replicasets/shop/web-2"));
}

#[test]
fn revision_returns_unless_its_stateful_set_would_create_it() {
    const SET: &str = "statefulsets/shop/db";
    const REVISION: &str = "controllerrevisions/shop/db-1";
    for (current, update, returns) in [
        ("db-1", "db-2", true),
        ("db-1", "db-1", false),
        ("db-0", "db-1", false),
        ("db-2", "db-2", true),
    ] {
        let store = Store::start();
        store.put(SET, json!({"status": {"currentRevision": current, "updateRevision": update}}));
        store.put(REVISION, owned_by(SET));
        store.delete(&format!("{SET} {REVISION}"));
        store.run("undo -n shop --yes").success();
        let expected = if returns { completed(REVISION, owned_by(SET)) } else { Value::Null };
        assert_eq!(store.get(REVISION), expected, "from {current} to {update}");
        assert_says(&store.undo("-n shop", ""), &["Nothing is left"]);
    }
}

#[test]
fn secret_that_returned_early_returns_again_after_a_late_pass() {
    const SECRET: &str = "secrets/shop/login";
    let store = Store::with_election();
    store.put(LEASE, json!({"spec": {"holderIdentity": "pi1", "leaseDurationSeconds": 200, "renewTime": store.now()}}));
    store.put(SECRET, json!({}));
    store.terminate("namespaces/shop");
    store.delete(SECRET);
    let undo = store.undo_until("to exit");
    store.delete(SECRET);
    until("the Secret", || store.get(SECRET).is_object().then_some(()));
    undo.kill();
}

#[test]
fn terminal_that_accepts_no_output_does_not_keep_the_lease() {
    const STOP_OUTPUT: &str = "\x13";
    const START_OUTPUT: &str = "\x11";
    let store = Store::with_election();
    store.delete_shop();
    let mut undo = store.ask("y\n");
    let holder = || store.get(LEASE)["spec"]["holderIdentity"].take();
    until("the Lease to be taken", || {
        store.renew_lease();
        (holder() != "pi1").then_some(())
    });
    undo.write(STOP_OUTPUT);
    until("the Lease to be released", || (holder() == "").then_some(()));
    assert!(store.get(WEB).is_object());
    undo.write(START_OUTPUT);
    store.create_pod();
    store.collect_garbage(undo).success();
}

#[test]
fn absent_controller_manager_is_named_and_not_awaited() {
    for needs_restart in [false, true] {
        let store = Store::with_election();
        if needs_restart {
            store.delete_shop();
        } else {
            store.delete(WEB);
        }
        let output = store.run("undo -n shop --yes");
        output.failure(1, "Pods are missing for deployments/shop/web. Start Kubernetes with its");
        assert_says(&output.text(), &["No controller manager runs"]);
        assert!(!output.stderr.contains("Waiting"), "{}", output.stderr);
        assert_eq!(store.get(LEASE)["spec"]["holderIdentity"], "pi1");
    }
}

#[test]
fn edited_daemon_set_returns_with_its_revisions() {
    const SET: &str = "daemonsets/shop/agent";
    const REVISIONS: &str = "controllerrevisions/shop/agent-1 controllerrevisions/shop/agent-2";
    for updated in [1, 2] {
        let store = Store::start();
        let status = json!({"desiredNumberScheduled": 2, "updatedNumberScheduled": updated});
        store.put(SET, json!({"metadata": {"generation": 2}, "status": status}));
        for path in REVISIONS.split(' ') {
            store.put(path, owned_by(SET));
        }
        store.delete(&format!("{SET} {REVISIONS}"));
        let before = store.pause();
        let text = store.run(&format!("undo {SET} --yes")).text();
        assert_eq!(store.paths_since(before).join(" "), format!("{SET} {REVISIONS}"));
        assert_eq!(text.contains("kubectl rollout undo"), updated == 1, "{text}");
    }
}
