//! Brings a deleted namespace back with `registry export` and kubectl.

use serde_json::{Value, json};

use super::{advance_backup_log, compact_twice};
use crate::support::kubernetes::control_plane::ControlPlane;
use crate::support::kubernetes::kubectl::items;
use crate::support::wait::until;
use crate::support::{Etcdctl, Server, Version};

fn object(api_version: &str, kind: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": name, "namespace": "shop"}, "spec": spec})
}

fn definition(kind: &str) -> Value {
    let plural = format!("{}s", kind.to_lowercase());
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    let versions = json!([{"name": "v1", "served": true, "storage": true, "schema": schema}]);
    let spec = json!({"group": "example.com", "scope": "Namespaced", "names": {"plural": plural, "kind": kind}, "versions": versions});
    object(
        "apiextensions.k8s.io/v1",
        "CustomResourceDefinition",
        &format!("{plural}.example.com"),
        spec,
    )
}

#[test]
#[ignore = "needs the Kubernetes binaries: make soak SUITE=kube"]
fn deleted_namespace_returns_and_later_changes_remain() {
    let backups = tempfile::tempdir().unwrap();
    let place = backups.path().to_str().unwrap();
    let server = Server::builder()
        .packaged()
        .flag(format!("--backup-dir={place}"))
        .flag("--backup-log-interval=1s")
        .start();
    let plane = ControlPlane::start(&server);
    let kubectl = plane.kubectl();
    let run = |line: &str| kubectl.stdout(&Vec::from_iter(line.split(' ').chain(["-n", "shop"])));
    let registry = |line: &str| {
        Etcdctl::new(Version::Own, &server)
            .run(&Vec::from_iter(line.split(' ').chain(["--backup", place])))
    };
    let wait_until_bound =
        || run("wait --for=jsonpath={.status.phase}=Bound pvc/kept pvc/lost pv/kept pv/lost");

    run("create namespace shop");
    run("create deployment web --image=web:1 --replicas=2");
    run("expose deployment web --port=80");
    run("create secret generic login --from-literal=password=hush");
    for name in ["kept", "lost"] {
        let size = json!({"storage": "1Gi"});
        let volume = json!({"storageClassName": name, "accessModes": ["ReadWriteOnce"], "capacity": size, "hostPath": {"path": "/none"}});
        let claim = json!({"storageClassName": name, "accessModes": ["ReadWriteOnce"], "resources": {"requests": size}});
        kubectl.create(&object("v1", "PersistentVolume", name, volume));
        kubectl.create(&object("v1", "PersistentVolumeClaim", name, claim));
    }
    for kind in ["Cart", "Coupon"] {
        kubectl.create(&definition(kind));
        let custom = object("example.com/v1", kind, "one", json!({"items": 3})).to_string();
        until(kind, || {
            kubectl.run(&["create", "-f", "-"], &custom).text().contains("created").then_some(())
        });
    }
    wait_until_bound();
    advance_backup_log(&server);

    run("delete namespace shop");
    run("delete pv/lost crd/coupons.example.com");
    run("create namespace later");
    run(
        r#"patch crd carts.example.com --type=json -p [{"op":"add","path":"/spec/versions/0/deprecated","value":true}]"#,
    );
    run("wait --for=jsonpath={.status.phase}=Released pv/kept");
    compact_twice(&server);

    let deleted = registry("registry deleted --since 1d").success();
    println!("{deleted}");
    assert!(deleted.contains("secrets/shop/login") && !deleted.contains("events/"));
    let at = deleted
        .lines()
        .find(|row| row.contains("namespaces/shop"))
        .unwrap()
        .rsplit(' ')
        .next()
        .unwrap();
    let export = || registry(&format!("registry export -n shop --at {at} --show-secrets"));
    let first = export();
    let applied = kubectl.run(&["apply", "-f", "-"], &first.success());
    println!("{}{}{}", first.stderr, applied.text(), applied.stderr);
    assert!(first.stderr.contains("files in volumes are not in an export"));
    assert_eq!(
        applied.text().matches(" created").count() + usize::from(applied.stderr.contains("Coupon")),
        10
    );
    wait_until_bound();
    run("wait --for=condition=Established crd/coupons.example.com");
    kubectl.run(&["apply", "-f", "-"], &export().success()).success();
    assert!(
        kubectl.run(&["apply", "-f", "-"], &first.success()).stderr.contains("has been modified"),
        "a stale export unbinds nothing"
    );

    wait_until_bound();
    until("the Pods", || {
        (items(&kubectl.json(&["get", "pods", "-n", "shop"])).len() == 2).then_some(())
    });
    run("get service/web endpoints/web namespace/later");
    assert_eq!(run("get secret login -o jsonpath={.data.password}"), "aHVzaA==");
    assert_eq!(run("get carts,coupons -o jsonpath={.items[*].spec.items}"), "3 3");
    assert_eq!(run("get crd carts.example.com -o jsonpath={.spec.versions[0].deprecated}"), "true");
}
