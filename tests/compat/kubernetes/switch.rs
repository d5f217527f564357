//! Replaces the store of a running apiserver with the steps of `docs/migration.md`:
//! `make soak SUITE=migrate`.

use std::sync::Mutex;
use std::time::Duration;

use bramble::pb::etcdserverpb::RangeRequest;
use bramble::pb::mvccpb::KeyValue;
use serde_json::json;

use super::{Acknowledged, KEPT_NAMESPACE, assert_survives};
use crate::support::command::run;
use crate::support::kubernetes::control_plane::{ControlPlane, Store};
use crate::support::kubernetes::kine::{BOOTSTRAP_KEY, Kine};
use crate::support::kubernetes::kubectl::{Kubectl, revision};
use crate::support::requests::*;
use crate::support::server::Ports;
use crate::support::wait::{DEADLINE, until_within};
use crate::support::{Client, Code, Server, oracle, under_test};

/// Keys that the apiserver itself rewrites.
const VOLATILE: [&str; 3] =
    ["/registry/leases/", "/registry/masterleases/", "/registry/peerserverleases/"];

#[test]
#[ignore = "soak test: make soak SUITE=migrate"]
fn soak_apiserver_switches_from_etcd() {
    let mut server = Server::builder().binary(oracle("etcd")).kubeadm().start();
    let plane = start_apiserver((&server).into());
    let old = server.client();
    assert_switches(plane, &old, || {
        server.kill();
        server.set_binary(under_test());
        server.restart();
        server.client()
    });
}

#[test]
#[ignore = "soak test: make soak SUITE=migrate"]
fn soak_apiserver_switches_from_kine() {
    let mut kine = Kine::start();
    let ports = Ports { client: kine.port(), ..Ports::free() };
    let mut server = Server::builder().ports(ports).packaged().prepare();
    let plane = start_apiserver((&server).into());
    let old = kine.client();
    assert_switches(plane, &old, || {
        kine.kill();
        let from = format!("--from={}", kine.database().display());
        print!(
            "{}",
            run(&under_test(), &[&["migrate", &from], &server.restore_flags()[..]].concat())
                .success()
        );
        server.restart();
        server.client()
    });
}

fn start_apiserver(store: Store<'_>) -> ControlPlane {
    ControlPlane::start_apiserver_only(&store, &["--etcd-compaction-interval=10s"])
}

/// `switch` replaces the store that `old` is connected to, and returns a client of the new one.
fn assert_switches(mut plane: ControlPlane, old: &Client, switch: impl FnOnce() -> Client) {
    let kubectl = plane.kubectl().clone();
    old.call(&put(BOOTSTRAP_KEY, (0..=255).collect::<Vec<u8>>()));
    kubectl.stdout(&["create", "namespace", KEPT_NAMESPACE]);
    let mut first = kubectl.json(&["create", "configmap", "first", "-n", KEPT_NAMESPACE]);
    let format = r#"-o=jsonpath={.metadata.name} {.metadata.resourceVersion}{"\n"}"#;
    let mut watch =
        kubectl.spawn(&["get", "configmaps", "-n", KEPT_NAMESPACE, "--watch", format], "");
    assert!(watch.wait_for(DEADLINE, |text| text.starts_with("first ")));
    wait_for_compaction(old);

    let acknowledged = Mutex::<Acknowledged>::default();
    let mut new = None;
    let mut before = Vec::new();
    assert_survives(&kubectl, 1, &acknowledged, &Mutex::default(), || {
        create_event(&kubectl, "before");
        before = stable_keys(old);
        new = Some(switch());
    });
    let new = new.unwrap();
    let after = stable_keys(&new);
    assert!(
        before.len() > 100
            && before.iter().any(|kv| kv.key == BOOTSTRAP_KEY)
            && before.iter().any(|kv| kv.lease != 0)
    );
    before.iter().for_each(|kv| assert!(after.contains(kv), "{:?} has changed", kv.key));

    // The apiserver reuses the lease of the first event for a minute, and accepts a resource
    // version from the old store.
    create_event(&kubectl, "after");
    first["data"] = json!({"switched": "yes"});
    let replaced = kubectl.run(&["replace", "-f", "-", "-o", "json"], &first.to_string()).success();
    let last = format!("first {}\n", revision(&serde_json::from_str(&replaced).unwrap()));
    assert!(
        watch.wait_for(DEADLINE, |text| text.ends_with(&last)),
        "the watch has ended: {:?}",
        watch.output_so_far()
    );
    assert_watched_once_and_in_order(&watch.kill().text(), &acknowledged.into_inner().unwrap());

    wait_for_compaction(&new);
    plane.assert_running();
    println!("{} keys kept their revisions", before.len());
}

/// Waits until the apiserver has compacted the store beyond its current revision.
fn wait_for_compaction(store: &Client) {
    let request = RangeRequest {
        revision: store.call(&key(BOOTSTRAP_KEY)).revision(),
        ..prefix("/bootstrap/")
    };
    let refusal = until_within("a compaction", DEADLINE, Duration::from_millis(200), || {
        store.try_call(&request).err()
    });
    assert_eq!(refusal.code, Code::OutOfRange, "{refusal:?}");
}

/// The key-values that nothing rewrites, without their versions, which kine lacks.
fn stable_keys(store: &Client) -> Vec<KeyValue> {
    let is_stable =
        |kv: &KeyValue| !VOLATILE.iter().any(|prefix| kv.key.starts_with(prefix.as_bytes()));
    store
        .call(&prefix("/"))
        .kvs
        .into_iter()
        .filter(is_stable)
        .map(|kv| KeyValue { version: 0, ..kv })
        .collect()
}

/// Creates an Event, which the apiserver attaches to a lease.
fn create_event(kubectl: &Kubectl, name: &str) {
    kubectl.create(&json!({
        "apiVersion": "v1", "kind": "Event", "metadata": {"name": name, "namespace": KEPT_NAMESPACE},
        "involvedObject": {"kind": "ConfigMap", "name": "first", "namespace": KEPT_NAMESPACE},
    }));
}

fn assert_watched_once_and_in_order(output: &str, acknowledged: &Acknowledged) {
    let seen: Vec<(&str, u64)> = output
        .lines()
        .map(|line| line.split_once(' ').unwrap())
        .map(|(name, version)| (name, version.parse().unwrap()))
        .collect();
    assert!(seen.is_sorted_by(|earlier, later| earlier.1 < later.1), "{seen:?}");
    for (name, (_, version)) in acknowledged {
        assert!(seen.contains(&(name, *version)), "the watch missed {name}");
    }
}
