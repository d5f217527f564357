//! Kubernetes on a three-member cluster whose leader is killed, paused and partitioned.
//!
//! As with etcd, these faults may end the watches of the apiserver's clients, so this test does not
//! check them. `tests/e2e/cluster` checks watches on the store itself.

use std::sync::Mutex;

use super::{KEPT_NAMESPACE, assert_survives, checks, scenario};
use crate::support::cluster::members::{Cluster, name};
use crate::support::kubernetes::control_plane::ControlPlane;

#[test]
#[ignore = "takes several minutes and needs the Kubernetes binaries: make soak SUITE=kube"]
fn kubernetes_survives_leader_failures() {
    let mut cluster = Cluster::start(3);
    let mut plane = ControlPlane::start(&cluster);
    let kubectl = plane.kubectl().clone();
    let acknowledged = Mutex::default();
    let seen = Mutex::default();
    kubectl.stdout(&["create", "namespace", KEPT_NAMESPACE]);
    type InjectFault = fn(&mut Cluster, usize);
    let faults: [(&str, InjectFault); 3] = [
        ("is killed", |cluster, leader| cluster.kill(leader)),
        ("is paused", |cluster, leader| cluster.pause(leader)),
        ("is partitioned", |cluster, leader| cluster.isolate(leader, true, true)),
    ];
    for (round, (description, inject_fault)) in faults.into_iter().enumerate() {
        let leader = cluster.leader();
        println!("leader {} {description}", name(leader));
        assert_survives(&kubectl, round, &acknowledged, &seen, || {
            inject_fault(&mut cluster, leader)
        });
        println!("{} objects so far", acknowledged.lock().unwrap().len());
        cluster.heal();
        cluster.wait_ready();
        plane.restart_exited();
    }
    scenario::run_in(&kubectl, "afterwards");
    checks::assert_no_store_errors_except_no_leader(&plane);
}
