//! `registry deleted` and `registry export` on hand-made objects. The Kubernetes soak suite applies
//! an export.

use serde_json::{Value, json};

use super::*;
use crate::support::cluster::members::Cluster;

fn store(server: &Server, path: &str, kind: &str, mut object: Value) {
    object["apiVersion"] = "v1".into();
    object["kind"] = kind.into();
    object["metadata"]["name"] = path.rsplit('/').next().into();
    server.client().call(&put(format!("/registry/{path}"), object.to_string()));
}

fn fill(server: &Server) {
    let owned = json!({"metadata": {"ownerReferences": [{"controller": true}]}});
    for (path, kind, object) in [
        ("namespaces/shop", "Namespace", json!({})),
        ("example.com/carts/shop/a", "Cart", json!({})),
        (
            "apiextensions.k8s.io/customresourcedefinitions/carts.example.com",
            "CustomResourceDefinition",
            json!({}),
        ),
        (
            "persistentvolumes/disk",
            "PersistentVolume",
            json!({"spec": {"claimRef": {"namespace": "shop", "uid": "1"}}, "status": {"phase": "Released"}}),
        ),
        ("persistentvolumes/other", "PersistentVolume", json!({})),
        (
            "persistentvolumeclaims/shop/a",
            "PersistentVolumeClaim",
            json!({"spec": {"volumeName": "disk"}}),
        ),
        ("services/specs/shop/a", "Service", json!({"spec": {"selector": {"a": "b"}}})),
        ("services/endpoints/shop/a", "Endpoints", json!({})),
        ("secrets/shop/a", "Secret", owned.clone()),
        ("pods/shop/a", "Pod", owned),
        ("pods/shop2/a", "Pod", json!({})),
        (
            "jobs/shop/a",
            "Job",
            json!({"status": {"conditions": [{"type": "Complete", "status": "True"}]}}),
        ),
        ("events/shop/a", "Event", json!({})),
    ] {
        store(server, path, kind, object);
    }
}

fn kinds(export: &Output) -> String {
    Vec::from_iter(export.text().lines().filter_map(|line| line.strip_prefix("kind: "))).join(" ")
}

/// The name and the revision in each row.
fn rows(listing: &Output) -> Vec<String> {
    listing
        .success()
        .lines()
        .skip(1)
        .map(|row| Vec::from_iter(row.split_whitespace().skip(1)).join(" "))
        .collect()
}

#[test]
fn deleted_namespace_is_found_and_exported_after_a_compaction() {
    let dir = TempDir::new().unwrap();
    let server = start(dir.path(), &[]);
    let registry = |line: &str| {
        bramble(&Vec::from_iter(
            ["registry", "--backup", text(dir.path())].into_iter().chain(line.split(' ')),
        ))
    };
    fill(&server);
    store(
        &server,
        "namespaces/shop",
        "Namespace",
        json!({"metadata": {"deletionTimestamp": "2027-01-15T08:00:00Z"}}),
    );
    for path in ["secrets/shop/a", "events/shop/a", "namespaces/shop", "pods/shop2/a"] {
        server.client().call(&delete(format!("/registry/{path}")));
    }
    put_and_wait(&server, "later");
    server.client().call(&compact(21));
    request(&server).unwrap();

    assert_eq!(rows(&registry("deleted -n shop")), ["namespaces/shop 15", "secrets/shop/a 16"]);
    assert_eq!(rows(&registry("deleted --since 19")), ["pods/shop2/a 19"]);
    assert_eq!(kinds(&registry("get pod shop2/a --export --at 19")), "Pod");
    let refused = registry("export -n shop --at 15");
    refused.failure(1, "--show-secrets");
    assert_eq!(refused.text(), "");
    let export = "export -n shop --show-secrets --at";
    let all = "Namespace CustomResourceDefinition PersistentVolume Secret PersistentVolumeClaim Service Cart";
    assert_eq!(kinds(&registry(&format!("{export} 15"))), all);
    let compared = registry(&format!("{export} 15 --endpoints {}", server.url()));
    assert_eq!(kinds(&compared), all.replace(" CustomResourceDefinition", ""));
    assert!(
        compared.success().contains("uid: null") && compared.stderr.contains("not in an export")
    );
    assert!(registry(&format!("{export} 17")).stderr.contains("already being deleted"));
    registry(&format!("{export} 2")).failure(1, "has no namespace shop");
    registry("export").failure(128, "needs -n");
    server.client().call(&put("/registry/secrets/shop/b", "k8s:enc:aescbc:v1:key:0123"));
    put_and_wait(&server, "encrypted");
    registry("export -n shop").failure(1, "the export lacks 1 object.");
}

#[test]
fn deletion_after_the_last_backup_is_found_without_a_log() {
    let dir = TempDir::new().unwrap();
    let server = start(dir.path(), &["--backup-log-interval=0"]);
    fill(&server);
    request(&server).unwrap();
    server.client().call(&delete("/registry/secrets/shop/a"));
    let listing = bramble(&[
        "registry",
        "deleted",
        "--backup",
        text(dir.path()),
        "--endpoints",
        &server.url(),
    ]);
    assert_eq!(rows(&listing), ["secrets/shop/a 15"]);
}

#[test]
fn deletion_before_a_rename_is_found() {
    let dir = TempDir::new().unwrap();
    let mut server = start(dir.path(), &[]);
    fill(&server);
    server.client().call(&delete("/registry/pods/shop2/a"));
    put_and_wait(&server, "later");
    server.client().call(&compact(17));
    for name in ["renamed", "m1"] {
        server.terminate();
        server.add_flag(format!("--name={name}"));
        server.restart();
        request(&server).unwrap();
        put_and_wait(&server, name);
        let place = text(dir.path());
        assert_eq!(
            rows(&bramble(&["registry", "deleted", "--backup", place])),
            ["pods/shop2/a 15"]
        );
        assert_eq!(
            kinds(&bramble(&[
                "registry", "get", "pod", "shop2/a", "--export", "--at=15", "--backup", place
            ])),
            "Pod"
        );
        assert!(keys(&restore(place, &[]).0).contains(name));
    }
    assert!(restore(text(dir.path()), &["--member=renamed"]).1.contains("--member m1 --history 2"));
}

#[test]
fn key_history_fills_in_for_a_log_and_the_rest_is_named() {
    let dir = TempDir::new().unwrap();
    let server = start(dir.path(), &["--backup-log-interval=0"]);
    let url = server.url();
    let flags = ["registry", "--backup", text(dir.path()), "--endpoints", &url, "--show-secrets"];
    let registry = |line: &str| bramble(&Vec::from_iter(flags.into_iter().chain(line.split(' '))));
    fill(&server);
    server.client().call(&compact(15));
    server.client().call(&delete("/registry/secrets/shop/a"));
    for place in ["the server's key history", "the key history in"] {
        let listing = registry("deleted");
        assert_eq!(rows(&listing), ["secrets/shop/a 15"]);
        assert!(listing.stderr.contains("(revisions 2 to 15)"), "{}", listing.stderr);
        let export = registry("export -n shop --at 15");
        assert!(
            kinds(&export).contains("Secret") && export.stderr.contains(place),
            "{}",
            export.stderr
        );
        request(&server).unwrap();
        server.client().call(&compact(server.client().call(&put("tick", "")).revision()));
    }
    assert!(registry("export -n shop --at 16").stderr.contains("this backup has no log"));
}

#[test]
fn export_drops_lost_volumes_and_names_what_needs_care() {
    let server = Server::start();
    fill(&server);
    store(
        &server,
        "persistentvolumes/disk",
        "PersistentVolume",
        json!({"spec": {"persistentVolumeReclaimPolicy": "Delete"}}),
    );
    store(&server, "example.com/carts/shop/a", "Cart", json!({"status": {"finished": true}}));
    store(&server, "clusterroles/shop", "ClusterRole", json!({}));
    for path in [
        "persistentvolumeclaims/shop/a",
        "persistentvolumes/disk",
        "example.com/carts/shop/a",
        "clusterroles/shop",
    ] {
        server.client().call(&delete(format!("/registry/{path}")));
    }
    store(&server, "secrets/shop/a", "Secret", json!({"data": {"password": "bmV3"}}));
    let export = bramble(&[
        "registry",
        "export",
        "-nshop",
        "--at=17",
        "--show-secrets",
        "--endpoints",
        &server.url(),
    ]);
    assert_eq!(kinds(&export), "Namespace Secret PersistentVolumeClaim Service Cart");
    assert!(!export.success().contains("disk"));
    for warning in [
        "a claim: persistentvolumeclaims/shop/a\n",
        "that back: secrets/shop/a\n",
        "work: carts.example.com/shop/a\n",
        "the export: clusterroles/shop\n",
    ] {
        assert!(export.stderr.contains(warning), "{}", export.stderr);
    }
}

#[test]
fn new_cluster_is_compared_with_old_backups_by_name() {
    let dir = TempDir::new().unwrap();
    let old = start(dir.path(), &[]);
    fill(&old);
    put_and_wait(&old, "later");
    let new = Server::start();
    let flags = ["--backup", text(dir.path()), "--endpoints", &new.url(), "-nshop2"];
    assert_eq!(
        rows(&bramble(&[&["registry", "deleted"], &flags[..]].concat())),
        ["pods/shop2/a 16"]
    );
    bramble(&[&["undo", "--yes"], &flags[..]].concat())
        .failure(1, "not those of the running store");
}

#[test]
fn peers_fill_the_gap_of_a_member_and_an_undo_needs_only_a_quorum() {
    let dir = TempDir::new().unwrap();
    let place = text(dir.path());
    let mut cluster =
        Cluster::of(under_test(), 3, &[&format!("--backup-dir={place}"), EVERY_SECOND]);
    cluster.call_with_retry(0, &put("/registry/namespaces/kube-system", "{}"));
    cluster.wait_converged();
    (0..3).for_each(|member| _ = request(cluster.server(member)).unwrap());
    // Only this member's log will reach the end, but it misses the object.
    cluster.terminate(2);
    cluster.call_with_retry(0, &put("/registry/clusterroles/brief", "{}"));
    cluster.call_with_retry(0, &delete("/registry/clusterroles/brief"));
    put_and_wait(cluster.server(0), "later");
    cluster.call_with_retry(0, &compact(cluster.call_with_retry(0, &put("tick", "")).revision()));
    cluster.terminate(1);
    cluster.add_flag(1, "--backup-log-interval=0");
    cluster.spawn(1);
    cluster.spawn(2);
    cluster.wait_ready();
    cluster.terminate(0);
    cluster.call_with_retry(2, &put("tick", ""));
    put_and_wait(cluster.server(2), "last");

    assert!(
        bramble(&["registry", "deleted", "--backup", place])
            .success()
            .contains("clusterroles/brief")
    );
    bramble(&[
        "undo",
        "clusterrole",
        "brief",
        "--yes",
        "--backup",
        place,
        "--endpoints",
        &cluster.server(2).url(),
    ])
    .success();
    assert_eq!(cluster.call_with_retry(1, &key("/registry/clusterroles/brief")).count, 1);
}

#[test]
fn backup_with_an_old_key_hides_no_other() {
    let dir = TempDir::new().unwrap();
    let keys = TempDir::new().unwrap();
    let [(old, _), (new, identity)] = [(); 2].map(|()| age_keys(keys.path()));
    let mut server = start(dir.path(), &[&format!("--backup-recipient={old}")]);
    server.terminate();
    server.add_flag(format!("--backup-recipient={new}"));
    server.restart();
    store(&server, "clusterroles/a", "ClusterRole", json!({}));
    request(&server).unwrap();
    server.client().call(&delete("/registry/clusterroles/a"));
    put_and_wait(&server, "later");
    server.client().call(&compact(server.client().call(&put("tick", "")).revision()));
    let undo = [
        "undo",
        "clusterrole/a",
        "--yes",
        "--backup",
        text(dir.path()),
        "--endpoints",
        &server.url(),
    ];
    bramble(&undo).failure(1, "--identity");
    let output = bramble(&[&undo[..], &["--identity", text(&identity)]].concat());
    assert!(
        output.success().contains("Brought back 1 object")
            && output.stderr.contains("skipped a backup"),
        "{}",
        output.stderr
    );
}
