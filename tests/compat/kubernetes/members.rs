//! Kubernetes on three members, whose leader is killed, sleeps and is cut off. Watches of the apiserver's clients may end then, as with etcd:
//! what a watch of the store shows is judged in `tests/e2e/cluster`.

use std::sync::Mutex;

use super::{KEPT, outlives, story, verdict};
use crate::support::cluster::members::{Cluster, name};
use crate::support::kubernetes::control_plane::ControlPlane;

#[test]
#[ignore = "takes some minutes and Kubernetes' binaries: make test-kube"]
fn kubernetes_outlives_every_leader() {
    let mut cluster = Cluster::start(3);
    let mut plane = ControlPlane::start(&cluster);
    let kubectl = plane.kubectl().clone();
    let (acknowledged, seen) = (Mutex::default(), Mutex::default());
    kubectl.stdout(&["create", "namespace", KEPT]);
    type Trouble = fn(&mut Cluster, usize);
    let troubles: [(&str, Trouble); 3] = [
        ("is killed", |cluster, leader| cluster.kill(leader)),
        ("sleeps", |cluster, leader| cluster.pause(leader)),
        ("is cut off", |cluster, leader| cluster.cut_off(leader, true, true)),
    ];
    for (round, (what, trouble)) in troubles.into_iter().enumerate() {
        let leader = cluster.leader();
        println!("{}, which leads, {what}", name(leader));
        outlives(&kubectl, round, &acknowledged, &seen, || trouble(&mut cluster, leader));
        println!("{} objects by now", acknowledged.lock().unwrap().len());
        cluster.heal();
        cluster.wait_ready();
        plane.revive();
    }
    story::live_in(&kubectl, "afterwards");
    verdict::assert_no_complaint_but_of_elections(&plane);
}
