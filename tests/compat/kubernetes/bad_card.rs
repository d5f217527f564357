//! Kubernetes on three members, whose cards stall and fill in turn.

use std::time::{Duration, Instant};

use serde_json::json;

use crate::support::cluster::members::{Address, Cluster, name, until_slowly};
use crate::support::kubernetes::control_plane::ControlPlane;
use crate::support::kubernetes::kubectl::revision;
use crate::support::{http, under_test};

const STALL: Duration = Duration::from_secs(60);
const FULL: Duration = Duration::from_secs(20);
/// The apiserver spreads its watches over the members, so some of these caches depend on each.
const CACHES: [&str; 12] = [
    "configmaps",
    "endpoints",
    "limitranges",
    "namespaces",
    "nodes",
    "persistentvolumeclaims",
    "persistentvolumes",
    "pods",
    "podtemplates",
    "secrets",
    "serviceaccounts",
    "services",
];

/// Writes for `length`, and requires each watch cache to reach each write. Returns the failures.
fn exercise(plane: &ControlPlane, length: Duration) -> Vec<String> {
    let api = plane.api();
    let started = Instant::now();
    let mut failures = Vec::new();
    for cache in CACHES.iter().cycle().take_while(|_| started.elapsed() < length) {
        let change =
            json!({"metadata": {"annotations": {"time": format!("{:?}", started.elapsed())}}});
        let listed = api.patch("/api/v1/namespaces/default", &change).and_then(|written| {
            // A consistent list asks the cache's watch for progress. The second list is served from
            // the cache alone.
            api.get(&format!("/api/v1/{cache}"))?;
            api.get(&format!(
                "/api/v1/{cache}?resourceVersion={}&resourceVersionMatch=NotOlderThan",
                revision(&written)
            ))
        });
        failures.extend(listed.err());
        std::thread::sleep(Duration::from_millis(100));
    }
    failures
}

#[test]
#[ignore = "takes several minutes, and needs root and the Kubernetes binaries: make soak SUITE=kube"]
fn kubernetes_does_not_notice_one_bad_card() {
    let addresses = [(); 3].map(|()| Address { disk: Some(256 << 20), ..Address::direct() });
    let mut cluster = Cluster::with_default_timeouts(&addresses, under_test());
    let mut plane = ControlPlane::start(&cluster);
    cluster.move_leader(0);
    for member in 0..3 {
        let role = if cluster.leader() == member { "leader" } else { "follower" };
        if !cluster.stall_disk(member, STALL) {
            return;
        }
        let while_stalled = exercise(&plane, STALL);
        cluster.heal();
        cluster.fill_disk(member);
        let while_full = exercise(&plane, FULL);
        println!(
            "{} as {role}: failures while stalled {while_stalled:?}, while full {while_full:?}",
            name(member)
        );
        assert!(
            while_stalled.is_empty() && while_full.len() <= 1,
            "only a request in flight at the hand-over may fail"
        );
        assert_eq!(http::get(cluster.server(member), "/readyz").status, 503);
        cluster.heal();
        until_slowly("the member to return", || {
            (http::get(cluster.server(member), "/readyz").status == 200).then_some(())
        });
        // A component exits when it loses its election.
        plane.assert_running();
    }
}
