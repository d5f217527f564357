//! Disaster recovery with the steps of `docs/without-the-package.md`.

use std::sync::Mutex;

use super::{Acknowledged, KEPT_NAMESPACE, assert_survives, scenario};
use crate::e2e::backup::Snapshot;
use crate::support::kubernetes::control_plane::ControlPlane;
use crate::support::kubernetes::kubectl::{items, name};
use crate::support::{Etcdctl, Security, Server, Version, under_test};

#[test]
#[ignore = "takes several minutes and needs the Kubernetes binaries: make soak SUITE=kube"]
fn kubernetes_recovers_from_backup() {
    let mut server = Server::builder().packaged().security(Security::Mutual).start();
    let mut plane = ControlPlane::start(&server);
    let kubectl = plane.kubectl().clone();
    scenario::run_in(&kubectl, "before");
    kubectl.stdout(&["create", "namespace", KEPT_NAMESPACE]);
    let acknowledged = Mutex::<Acknowledged>::default();
    let seen = Mutex::default();
    let snapshot = Snapshot::unwritten();
    let mut backed_up = Acknowledged::new();
    assert_survives(&kubectl, 1, &acknowledged, &seen, || {
        backed_up = acknowledged.lock().unwrap().clone();
        Etcdctl::new(Version::Own, &server).stdout(&["snapshot", "save", &snapshot.path]);
    });
    kubectl.stdout(&["create", "configmap", "after-the-backup", "-n", KEPT_NAMESPACE]);

    plane.stop_components();
    server.kill();
    std::fs::remove_dir_all(server.data_dir()).unwrap();
    snapshot
        .restore_with(&under_test(), &server, &["--bump-revision=50000000", "--mark-compacted"])
        .success();
    server.restart();
    plane.start_components(&(&server).into());

    // Every backed-up object has its uid and resource version, and resource versions of lists never
    // go back.
    assert_survives(&kubectl, 2, &Mutex::new(backed_up), &seen, || {});
    assert!(
        items(&kubectl.json(&["get", "configmaps", "-n", KEPT_NAMESPACE]))
            .iter()
            .all(|object| name(object) != "after-the-backup")
    );
    scenario::run_in(&kubectl, "afterwards");
    plane.assert_running();
}
