//! Undoes the deletion of a namespace whose objects the API server compresses and encrypts.

use bramble_commands::ctl::Keyring;
use bramble_core::kube_value::is_compressed;

use super::*;
use crate::support::kubernetes::encryption_of_all;

const OBJECTS: &str = "deployment,service,configmap,secret,persistentvolumeclaim";

/// Starts an API server that compresses and encrypts every resource, and returns its keys too.
fn start() -> (Cluster, Keyring) {
    let dir = TempDir::new().unwrap();
    let flag = |name: &str, contents: &str| {
        let path = dir.path().join(name);
        std::fs::write(&path, contents).unwrap();
        format!("--{name}={}", path.display())
    };
    // aesgcm also authenticates the store's key.
    let encryption = encryption_of_all("aesgcm");
    let compression = json!({
        "apiVersion": "apiserver.config.k8s.io/v1alpha1",
        "kind": "StorageCompressionConfiguration",
        "compressionResources": [{"resources": ["secrets", "*.*"], "algorithm": "Deflate", "minSize": "64"}],
    });
    let flags: [&str; 3] = [
        &flag("encryption-provider-config", &encryption),
        &flag("storage-compression-config", &compression.to_string()),
        "--min-compatibility-version=1.38",
    ];
    let server = Server::builder().packaged().start();
    let plane = ControlPlane::start_apiserver_only(&(&server).into(), &flags);
    (Cluster { plane, server, dir }, Keyring::parse(&encryption).unwrap())
}

/// Creates the namespace `shop`, with a claim that is bound to a retained volume.
fn create_shop(cluster: &Cluster) {
    cluster.kubectl("create namespace shop");
    cluster.plane.kubectl().wait_for_defaults("shop");
    for object in [
        "deployment web --image=web",
        "service nodeport web --tcp=80",
        "configmap settings --from-literal=colour=green",
        "secret generic db --from-literal=password=hunter2",
    ] {
        cluster.kubectl(&format!("-n shop create {object}"));
    }
    let modes = ["ReadWriteOnce"];
    let size = json!({"storage": "1Gi"});
    cluster.plane.kubectl().create(&json!({
        "apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "data"},
        "spec": {"accessModes": modes, "capacity": size, "hostPath": {"path": "/srv/data"}},
    }));
    cluster.plane.kubectl().create(&json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data", "namespace": "shop"},
        "spec": {"accessModes": modes, "resources": {"requests": size}},
    }));
}

/// Waits until the controllers have done their work, and returns what the owner has created.
fn settled_objects(cluster: &Cluster) -> Vec<Value> {
    let get = |path: &str| cluster.plane.api().get(&format!("/api/v1/{path}")).unwrap();
    until("a Pod and a bound volume", || {
        let is_bound = ["persistentvolumes/data", "namespaces/shop/persistentvolumeclaims/data"]
            .iter()
            .all(|path| get(path)["status"]["phase"] == "Bound");
        (is_bound && !items(&get("namespaces/shop/pods")).is_empty()).then_some(())
    });
    let list = cluster.plane.kubectl().json(&["get", OBJECTS, "-n", "shop"]);
    let own = items(&list).iter().filter(|object| name(object) != "kube-root-ca.crt");
    own.map(|object| json!([object["metadata"]["uid"], object["spec"], object["data"]])).collect()
}

#[test]
#[ignore = "takes a minute, and needs Kubernetes 1.38: make soak SUITE=kube"]
fn compressed_and_encrypted_namespace_returns() {
    let (mut cluster, keyring) = start();
    let _manager = cluster.plane.supervise_controller_manager(&[]);
    create_shop(&cluster);
    let before = settled_objects(&cluster);
    assert_eq!(before.len(), 5);
    for path in ["namespaces/shop", "deployments/shop/web", "secrets/shop/db"] {
        let path = format!("/registry/{path}");
        let stored = cluster.server.client().call(&key(&path)).kvs.remove(0).value;
        assert!(is_compressed(&keyring.decrypt(&path, &stored).unwrap()), "{path}");
    }
    cluster.kubectl("delete namespace shop --wait=false");
    until("the namespace's deletion", || cluster.plane.api().get("/api/v1/namespaces/shop").err());

    let plan = cluster.bramble("undo -n shop --yes");
    assert!(!plan.contains("left out") && !plan.contains("cannot be decrypted"));
    assert_eq!(settled_objects(&cluster), before);
    assert!(cluster.bramble("undo -n shop --yes").contains("Nothing is left"));

    // To rescue this namespace, undo rewrites it and the controller manager's Lease.
    cluster
        .kubectl(r#"-n shop patch secret db -p {"metadata":{"finalizers":["example.com/hold"]}}"#);
    cluster.kubectl("delete namespace shop --wait=false");
    until("the Service's deletion", || {
        cluster.plane.api().get("/api/v1/namespaces/shop/services/web").err()
    });
    cluster.bramble("undo -n shop --yes");
    assert_eq!(settled_objects(&cluster), before);
    assert_eq!(cluster.kubectl("get namespace shop -o jsonpath={.status.phase}"), "Active");
    cluster.plane.assert_running();
}
