//! Runs the Kubernetes 1.38 control plane against the server, with kubeadm's flags or the package's
//! settings: `make soak SUITE=kube`.
//!
//! The apiserver has both of its self-checks enabled. It panics if a watch cache differs from the
//! store (`KUBE_WATCHCACHE_CONSISTENCY_CHECKER`) or if it cannot decode an event
//! (`KUBE_PANIC_WATCH_DECODE_ERROR`).
//!
//! The tests cover normal use, a runaway writer (as root), leader failures, power cuts, backup and
//! restore, the recovery of deleted objects, and undo of a chart and of random mistakes. They
//! compare every stored object with kubectl's output. The test that stalls disks runs first and
//! alone, and the others two at a time (`KUBE_JOBS=`).

mod bad_card;
mod checks;
mod deleted_objects;
mod export;
mod members;
mod new_pod;
mod objects;
mod power_cuts;
mod restore;
mod runaway;
mod scenario;
mod switch;
mod undo;

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::Value;

use crate::support::kubernetes::control_plane::ControlPlane;
use crate::support::kubernetes::kubectl::{Kubectl, items, name, revision};
use crate::support::requests::*;
use crate::support::wait::{until, until_within};
use crate::support::{Server, http};
use scenario::{Watch, assert_in_order};

/// Namespace of the objects that must survive every fault.
const KEPT_NAMESPACE: &str = "kept";

/// Maps each object's name to the UID and resource version that the apiserver acknowledged.
type Acknowledged = BTreeMap<String, (String, u64)>;

fn identity(object: &Value) -> (String, (String, u64)) {
    (name(object), (object["metadata"]["uid"].as_str().unwrap().to_owned(), revision(object)))
}

/// Creates objects until `stop` is set, and records the acknowledged ones. A failed create may or
/// may not have taken effect.
fn write(kubectl: &Kubectl, round: usize, acknowledged: &Mutex<Acknowledged>, stop: &AtomicBool) {
    for n in 0.. {
        if stop.load(Ordering::Relaxed) {
            return;
        }
        let name = format!("r{round}-{n}");
        if let Some(object) = kubectl.try_json(&[
            "create",
            "configmap",
            &name,
            "-n",
            KEPT_NAMESPACE,
            "--from-literal=a=b",
        ]) {
            acknowledged.lock().unwrap().extend([identity(&object)]);
        }
    }
}

/// Lists objects until `stop` is set, and asserts that the resource version never decreases.
fn read(kubectl: &Kubectl, seen: &Mutex<u64>, stop: &AtomicBool) {
    while !stop.load(Ordering::Relaxed) {
        if let Some(list) = kubectl.try_raw("/api/v1/configmaps?limit=1") {
            assert_monotonic(seen, revision(&serde_json::from_str(&list).unwrap()));
        }
    }
}

#[track_caller]
fn assert_monotonic(seen: &Mutex<u64>, now: u64) {
    let mut seen = seen.lock().unwrap();
    assert!(now >= *seen, "the resource version went back from {seen} to {now}");
    *seen = now;
}

/// Writes a key, waits until the backup log has it, and returns its revision. Later Leases may stay
/// unsaved for minutes.
fn advance_backup_log(server: &Server) -> i64 {
    let client = server.client();
    let written = client.call(&put("tick", "")).revision();
    // The default directory gets a piece every two minutes.
    until_within("the log", Duration::from_mins(3), Duration::from_millis(100), || {
        // In this order, the difference is at most the saved revision.
        let current = client.call(&key("tick")).revision();
        let (_, unsaved) = checks::samples(
            &http::get(server, "/metrics").body,
            "bramble_backup_unsaved_revisions",
        )
        .next()?;
        (current - unsaved as i64 >= written).then_some(written)
    })
}

/// Afterwards, only the backup log has the earlier changes.
fn compact_twice(server: &Server) {
    for _ in 0..2 {
        let revision = advance_backup_log(server);
        server.client().call(&compact(revision));
    }
}

/// Time limit for writing ten objects. Kubernetes clients need up to 40 seconds to give up on an
/// unresponsive server.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(180);

/// Writes and reads while `inject_fault` runs. Asserts that all acknowledged objects survive and
/// that writes resume.
fn assert_survives(
    kubectl: &Kubectl,
    round: usize,
    acknowledged: &Mutex<Acknowledged>,
    seen: &Mutex<u64>,
    inject_fault: impl FnOnce(),
) {
    let count = || acknowledged.lock().unwrap().len();
    let ten_more = |what: &str| {
        let before = count();
        until_within(what, RECOVERY_TIMEOUT, Duration::from_millis(100), || {
            (count() >= before + 10).then_some(())
        });
    };
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| write(kubectl, round, acknowledged, &stop));
        scope.spawn(|| read(kubectl, seen, &stop));
        let _stop = StopOnDrop(&stop);
        ten_more("ten objects");
        inject_fault();
        until_within(
            "the apiserver to be ready again",
            RECOVERY_TIMEOUT,
            Duration::from_millis(100),
            || kubectl.try_raw("/readyz"),
        );
        let expected = acknowledged.lock().unwrap().clone();
        let list =
            until("a list", || kubectl.try_json(&["get", "configmaps", "-n", KEPT_NAMESPACE]));
        let found: Acknowledged = items(&list).iter().map(identity).collect();
        for (name, object) in &expected {
            assert_eq!(
                found.get(name),
                Some(object),
                "{name} was acknowledged before the list of round {round}"
            );
        }
        ten_more("ten objects afterwards");
    });
}

/// Kills the server with SIGKILL under load and restarts it. Calls `while_down` in between.
fn crash(
    server: &mut Server,
    kubectl: &Kubectl,
    round: usize,
    acknowledged: &Mutex<Acknowledged>,
    seen: &Mutex<u64>,
    while_down: impl FnOnce(),
) {
    assert_survives(kubectl, round, acknowledged, seen, || {
        checks::assert_no_failed_calls(server, &format!("before crash {round}"));
        server.kill();
        while_down();
        server.restart();
    });
}

/// Asserts that `watch` delivers every acknowledged object exactly once and in order.
#[track_caller]
fn assert_delivered(watch: &mut Watch, acknowledged: &Acknowledged) {
    let added = |events: &[scenario::Event]| -> Acknowledged {
        events
            .iter()
            .filter(|event| event.kind == "ADDED")
            .map(|event| identity(&event.object))
            .collect()
    };
    let events = watch.wait_for("every object", |events| {
        let added = added(events);
        acknowledged.keys().all(|name| added.contains_key(name))
    });
    assert_in_order(&events);
    assert!(acknowledged.iter().all(|(name, object)| added(&events).get(name) == Some(object)));
}

/// Sets the stop flag on drop, so that a failed assertion does not leave the scope waiting for its
/// threads.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Waits until `namespace` is deleted, and asserts that none of its keys remain in the store.
fn assert_gone(server: &Server, kubectl: &Kubectl, namespace: &str) {
    until(&format!("namespace {namespace} to be deleted"), || {
        kubectl
            .stdout(&["get", "namespace", namespace, "--ignore-not-found"])
            .is_empty()
            .then_some(())
    });
    for resource in [
        "configmaps",
        "pods",
        "secrets",
        "serviceaccounts",
        "deployments",
        "replicasets",
        "bramble.example",
    ] {
        let all = server.client().call(&prefix(format!("/registry/{resource}/")));
        let inside = format!("/{namespace}/");
        let left: Vec<_> = all
            .kvs
            .iter()
            .filter(|kv| String::from_utf8_lossy(&kv.key).contains(&inside))
            .collect();
        assert!(left.is_empty(), "left behind: {left:?}");
    }
}

#[test]
#[ignore = "takes eight minutes and needs the Kubernetes binaries: make soak SUITE=kube"]
fn control_plane_runs_and_survives_crashes() {
    let mut server = Server::builder().kubeadm().start();
    let mut plane = ControlPlane::start(&server);
    let kubectl = plane.kubectl().clone();
    let acknowledged = Mutex::default();
    let seen = Mutex::default();

    scenario::run_in(&kubectl, "first");
    let calls = checks::assert_no_failed_calls(&server, "in the first namespace");
    assert!(
        calls.contains_key("etcdserverpb.KV/RangeStream OK"),
        "the apiserver must fill its caches with RangeStream"
    );
    kubectl.stdout(&["create", "namespace", KEPT_NAMESPACE]);
    let mut watch = Watch::open(&kubectl, KEPT_NAMESPACE, "configmaps");

    // The server restarts before Kubernetes notices the outage.
    crash(&mut server, &kubectl, 1, &acknowledged, &seen, || {});
    // The server crashes during a namespace deletion and stays down until the apiserver notices.
    kubectl.stdout(&["delete", "namespace", "first", "--wait=false"]);
    crash(&mut server, &kubectl, 2, &acknowledged, &seen, || {
        until("the apiserver to become unready", || {
            kubectl.try_raw("/readyz").is_none().then_some(())
        });
    });
    assert_gone(&server, &kubectl, "first");

    // The watch has survived both crashes.
    assert_delivered(&mut watch, &acknowledged.into_inner().unwrap());

    // The cluster still works after the crashes.
    scenario::run_in(&kubectl, "second");
    kubectl.stdout(&["delete", "namespace", "second", "--timeout=60s"]);
    assert_gone(&server, &kubectl, "second");
    drop(watch);

    let checked = checks::wait_for_consistency_checks(&mut plane);
    println!("{checked} caches match the store");
    assert_monotonic(
        &seen,
        revision(&serde_json::from_str(&kubectl.raw("/api/v1/configmaps?limit=1")).unwrap()),
    );
    println!("{}", kubectl.raw("/readyz?verbose"));
    checks::assert_no_failed_calls(&server, "since crash 2");
    plane.assert_running();
    checks::assert_no_store_errors(&plane);
    checks::assert_no_warnings(&server);
}
