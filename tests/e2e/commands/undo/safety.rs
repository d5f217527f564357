//! The safety checks of `undo`: objects that it skips or modifies to protect the cluster.

use std::os::unix::process::CommandExt;
use std::path::Path;

use aes::cipher::array::Array;
use aes::cipher::{BlockModeEncrypt, KeyIvInit};
use base64::prelude::*;

use super::*;
use crate::e2e::backup::scheduled::request;

/// Encrypts with the aescbc key `name`, whose bytes all equal `secret`.
pub fn encrypted(path: &str, object: Value, name: &str, secret: u8) -> Vec<u8> {
    let mut bytes = completed(path, object).to_string().into_bytes();
    let padding = 16 - bytes.len() % 16;
    bytes.resize(bytes.len() + padding, padding as u8);
    let mut encryptor =
        cbc::Encryptor::<aes::Aes256>::new_from_slices(&[secret; 32], &[7; 16]).unwrap();
    encryptor.encrypt_blocks(Array::slice_as_chunks_mut(&mut bytes).0);
    [format!("k8s:enc:aescbc:v1:{name}:").as_bytes(), &[7; 16], &bytes].concat()
}

/// Writes a configuration with aescbc keys, as [`encrypted`] takes them.
fn configure(file: &Path, keys: &[(&str, u8)]) {
    let key = |(name, secret): &(&str, u8)| json!({"name": name, "secret": BASE64_STANDARD.encode([*secret; 32])});
    let providers = json!([{"aescbc": {"keys": Vec::from_iter(keys.iter().map(key))}}]);
    let resources = json!([{"resources": ["secrets"], "providers": providers}]);
    std::fs::write(file, json!({"resources": resources}).to_string()).unwrap();
}

/// Starts a process that passes for the store's API server.
pub(super) fn start_api_server(store: &Store, configuration: &Path) -> Running {
    let mut command = Command::new("sh");
    command.arg0("kube-apiserver").args([
        "-c",
        "echo ready; read line",
        &format!("--etcd-servers={}", store.server.url()),
    ]);
    command.arg("--encryption-provider-config").arg(configuration);
    let mut api_server = Running::start(command, "");
    assert!(api_server.wait_for(DEADLINE, |text| text.contains("ready")));
    api_server
}

#[test]
fn plain_secret_returns_encrypted_once_the_api_server_encrypts() {
    const SECRET: &str = "secrets/shop/login";
    let store = Store::start();
    store.put(SECRET, json!({"data": {"a": "Yg=="}}));
    store.delete(SECRET);
    store.put_bytes("secrets/shop/other", encrypted("secrets/shop/other", json!({}), "one", 1));
    let file = tempfile::NamedTempFile::new().unwrap();
    let keys = json!([{"name": "one", "secret": BASE64_STANDARD.encode([1; 32])}]);
    let providers = json!([{"aescbc": {"keys": keys}}, {"identity": {}}]);
    let rules = json!([{"resources": ["secrets"], "providers": providers}]);
    std::fs::write(&file, json!({"resources": rules}).to_string()).unwrap();
    let _api_server = start_api_server(&store, file.path());
    store.undo("secret shop/login", SECRET);
    let stored = store.server.client().call(&key(format!("/registry/{SECRET}")));
    assert!(stored.kvs[0].value.starts_with(b"k8s:enc:aescbc:v1:one:"));
}

#[test]
fn old_secret_is_opened_by_its_backup_and_written_with_the_present_key() {
    const SECRET: &str = "secrets/shop/login";
    // An owner may give the new key the name of the old one.
    for new in ["new", "old"] {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("encryption.json");
        let place = dir.path().join("backups");
        std::fs::create_dir(&place).unwrap();
        configure(&file, &[("old", 1)]);
        let server = Server::builder()
            .flag(format!("--backup-dir={}", place.display()))
            .flag(format!("--backup-include={}", file.display()));
        let store = Store::on(server.start());
        store.put_bytes(SECRET, encrypted(SECRET, json!({"data": {"a": "Yg=="}}), "old", 1));
        request(&store.server).unwrap();
        let saved = store.pause();
        store.delete(SECRET);
        configure(&file, &[(new, 2)]);
        request(&store.server).unwrap();
        let _api_server = start_api_server(&store, &file);
        let get = |flags: &str| store.run(&format!("registry get {SECRET} -o yaml {flags}"));
        let backup = format!("--backup {}", place.display());

        assert_says(&store.undo("-n shop", ""), &["no readable backup carries it"]);
        get(&format!("{backup} --at {saved}")).failure(1, "encrypted by");
        assert_says(&get(&format!("{backup} --at {saved} --show-secrets")).success(), &["a: Yg=="]);
        store.undo(&format!("-n shop {backup}"), SECRET);
        // Without the backups, only the present key is known.
        assert_says(&get("--show-secrets").success(), &["a: Yg=="]);
        assert_says(&store.undo(&format!("-n shop {backup}"), ""), &["Nothing is left"]);
    }
}

#[test]
fn claim_gets_no_promise_if_its_driver_has_deleted_the_volume() {
    const CLAIM: &str = "persistentvolumeclaims/shop/data";
    const STORAGE: &str = "longhorn.io/volumes/longhorn-system/pvc-1";
    for is_deleted in [false, true] {
        let store = Store::start();
        store.put(CLAIM, json!({"spec": {"volumeName": "photos"}}));
        store.put("persistentvolumes/photos", json!({"spec": {"csi": {"volumeHandle": "pvc-1"}}}));
        store.put(STORAGE, json!({}));
        if is_deleted {
            store.delete(STORAGE);
        }
        store.delete(&format!("{CLAIM} persistentvolumes/photos"));
        let output = store.run("undo pvc shop/data --yes");
        let text = output.text();
        assert_eq!(output.code, Some(is_deleted.into()), "{text}");
        assert_eq!(text.contains("get their volumes back"), !is_deleted, "{text}");
        assert_eq!(text.contains("expect no files"), is_deleted, "{text}");
    }
}

#[test]
fn export_names_what_it_omits() {
    let store = Store::start();
    store.put("configmaps/shop/state", owned_by("example.com/carts/shop/a"));
    let output = store.run("registry export -n shop");
    assert!(!output.success().contains("state"));
    assert_says(&output.stderr, &["  configmaps/shop/state\n"]);
}

#[test]
fn secret_returns_only_if_the_api_server_can_decrypt_it() {
    // k3s gives rotated keys such names.
    const NEW: &str = "aescbckey-2026-08-01T10:20:30+02:00";
    const OLD: &str = "aescbckey-2026-08-01T10:05:00Z";
    let store = Store::start();
    for (path, name, secret) in
        [("good", NEW, 1), ("replaced", NEW, 2), ("rotating", OLD, 1), ("retired", "older", 1)]
    {
        let path = format!("secrets/shop/{path}");
        store.put_bytes(&path, encrypted(&path, json!({}), name, secret));
    }
    store.put("secrets/shop/plain", json!({}));
    store.delete_shop();
    assert_says(
        &store.undo("-n shop --dry-run", ""),
        &["left out secrets/shop/good, secrets/shop/replaced, because"],
    );
    store.put_bytes("secrets/other/a", format!("k8s:enc:aescbc:v1:{NEW}:0123"));
    assert_says(
        &store.undo("-n shop --dry-run", ""),
        &["not checked: secrets/shop/good", "left out secrets/shop/plain"],
    );

    let file = tempfile::NamedTempFile::new().unwrap();
    configure(file.path(), &[(NEW, 1), (OLD, 1)]);
    let _api_server = start_api_server(&store, file.path());
    assert_says(
        &store.undo(
            "-n shop",
            "namespaces/shop secrets/shop/good secrets/shop/plain secrets/shop/rotating",
        ),
        &["the key aescbc:v1:older has been retired"],
    );
    assert_says(
        &store.run("registry get secret shop/good --at 3 --export --show-secrets").success(),
        &["name: good"],
    );
    store.run("registry get secret shop/good -o yaml").failure(1, "encrypted by");
}

#[test]
fn retired_versions_and_missing_owners_are_left_out() {
    let store = Store::start();
    store.put(CARTS, definition(&["v2", "v3"], &["v3"]));
    for version in ["v1", "v2", "v3"] {
        store.put(&format!("example.com/carts/shop/{version}"), cart(version));
    }
    store.put("example.com/coupons/shop/a", json!({}));
    store.put("secrets/shop/a", owned_by("example.com/carts/shop/v1"));
    store.put("secrets/shop/b", owned_by("deployments/shop/web"));
    store.put("deployments/shop/web", json!({}));
    store.put("configmaps/shop/cycle", owned_by("configmaps/shop/cycle"));
    store.put("resourceclaimtemplates/shop/a", json!({"apiVersion": "resource.k8s.io/v1alpha3"}));
    store.put_bytes("configmaps/shop/\x1b[2J", b"k8s\0\xff");
    store.put("pods/shop/helper", json!({"spec": {"restartPolicy": "Never"}}));
    store.delete_shop();
    for path in ["namespaces/shop", "deployments/shop/web"] {
        store.put(path, json!({"metadata": {"uid": "new"}}));
    }
    let text = store.undo("-n shop", "example.com/carts/shop/v3");
    assert_says(
        &text,
        &[
            "no longer stores version v2",
            "Kind web, is gone",
            "now: deployments/shop/web, namespaces/shop.",
        ],
    );
    assert!(!text.contains('\x1b'));
}

#[test]
fn addresses_are_allocated_unless_they_are_taken() {
    let store = Store::start();
    let service = |host: u8, port: u16| json!({"spec": {"clusterIPs": [format!("10.43.0.{host}")], "ports": [{"nodePort": 30000 + port}]}});
    store.put("ranges/servicenodeports", json!({"range": "30000-32767", "data": "BA=="}));
    for (number, name) in (1..).zip(["free", "port", "address", "allocated"]) {
        store.put(&format!("services/specs/shop/{name}"), service(number, number.into()));
    }
    let webhook = |name| json!({"webhooks": [{"clientConfig": {"service": {"namespace": "shop", "name": name}}}]});
    store.put("validatingwebhookconfigurations/free", webhook("free"));
    store.put("validatingwebhookconfigurations/port", webhook("port"));
    store.delete_shop();
    store.delete("validatingwebhookconfigurations/free validatingwebhookconfigurations/port");
    store.put("services/specs/other/a", service(3, 2));
    store.put(
        "ipaddresses/10.43.0.4",
        json!({"spec": {"parentRef": {"namespace": "other", "name": "b"}}}),
    );
    let text = store
        .undo("-n shop", "ranges/servicenodeports namespaces/shop services/specs/shop/free validatingwebhookconfigurations/free");
    assert_says(
        &text,
        &["node port 30002 belongs to services/other/a", "address 10.43.0.3 belongs"],
    );
    assert_eq!(store.get("ranges/servicenodeports")["data"], "Bg==");
}

#[test]
fn claim_keeps_only_a_volume_that_has_its_files() {
    let store = Store::start();
    let volume = |policy, uid: &str| json!({"spec": {"persistentVolumeReclaimPolicy": policy, "claimRef": {"uid": uid}}});
    let policies = [
        ("doomed-db-0", "Delete"),
        ("kept", "Retain"),
        ("lost", "Delete"),
        ("reused", "Retain"),
        ("tidied", "Retain"),
    ];
    for (name, policy) in policies {
        let path = format!("persistentvolumeclaims/shop/{name}");
        store.put(&format!("persistentvolumes/{name}"), volume(policy, &path));
        store.put(&path, json!({"spec": {"volumeName": name}, "status": {"phase": "Bound"}}));
    }
    store.put(
        "statefulsets/shop/db",
        json!({"spec": {"volumeClaimTemplates": [{"metadata": {"name": "doomed"}}]}}),
    );
    store.delete_shop();
    store.pause();
    store.delete("persistentvolumes/lost persistentvolumes/tidied");
    store.put("persistentvolumes/reused", volume("Retain", "other"));
    let claims =
        ["kept", "lost", "tidied"].map(|name| format!("persistentvolumeclaims/shop/{name}"));
    let text = store
        .undo("-n shop", &format!("namespaces/shop persistentvolumes/tidied {}", claims.join(" ")));
    assert_says(
        &text,
        &[
            "empty ones: persistentvolumeclaims/shop/lost.",
            "kubectl patch pv doomed",
            "another claim",
        ],
    );
    assert_eq!(
        claims.map(|path| store.get(&path)["spec"]["volumeName"].take()),
        [json!("kept"), Value::Null, json!("tidied")]
    );
    store.put(
        "persistentvolumes/doomed-db-0",
        volume("Retain", "persistentvolumeclaims/shop/doomed-db-0"),
    );
    store.undo("-n shop", "persistentvolumeclaims/shop/doomed-db-0 statefulsets/shop/db");
}

#[test]
fn replaced_claim_is_missing_until_the_printed_steps_are_taken() {
    const CLAIM: &str = "persistentvolumeclaims/shop/data-db-0";
    let store = Store::start();
    store.put(
        "statefulsets/shop/db",
        json!({"spec": {"replicas": 3, "volumeClaimTemplates": [{"metadata": {"name": "data"}}]}}),
    );
    store.put("persistentvolumes/old", json!({"spec": {"claimRef": {"uid": CLAIM}}}));
    store.put(CLAIM, json!({"spec": {"volumeName": "old"}}));
    store.delete(CLAIM);
    store.put(CLAIM, json!({"metadata": {"uid": "new"}, "spec": {"volumeName": "new"}}));
    assert_eq!(store.listed(), [format!("{CLAIM}: 1")]);
    let text = store.undo("-n shop", "");
    assert_says(
        &text,
        &["Its files are in persistentvolumes/old.", "db --replicas=3", "not everything is back"],
    );

    store.delete(CLAIM);
    assert_says(
        &store.undo("-n shop --dry-run", ""),
        &["persistentvolumes/old has the files of an earlier"],
    );
    store.undo(
        text.lines().find_map(|line| line.strip_prefix("  sudo bramble undo ")).unwrap(),
        CLAIM,
    );
    assert_eq!(store.get(CLAIM)["spec"]["volumeName"], "old");
    assert!(store.listed().is_empty());
}

#[test]
fn changes_and_a_compaction_during_the_question_are_respected() {
    let store = Store::start();
    store.put("secrets/shop/a", json!({}));
    store.put("secrets/shop/b", json!({}));
    store.delete("secrets/shop/a secrets/shop/b");
    let mut undo = store.ask("");
    store.put("secrets/shop/a", json!({"metadata": {"uid": "new"}}));
    let revision = store.pause();
    store.server.client().call(&compact(revision));
    undo.write("y\n");
    let output = undo.finish();
    assert_eq!(output.code, Some(1));
    assert_says(
        &output.text(),
        &["secrets/shop/a and 1 more, 2 objects", "not everything is back: secrets/shop/a."],
    );
    assert_eq!(store.paths_since(revision), ["secrets/shop/b"]);
}

#[test]
fn dependent_that_is_collected_and_compacted_during_the_question_keeps_its_value() {
    for owner in ["configmaps/shop/owner", "clusterroles/owner"] {
        let store = Store::start();
        store.put(owner, json!({}));
        store.put("secrets/shop/dependent", owned_by(owner));
        let dependent = store.get("secrets/shop/dependent");
        store.delete(owner);
        let mut undo = store.ask("");
        store.delete("secrets/shop/dependent");
        store.server.client().call(&compact(store.pause()));
        undo.write("y\n");
        let output = undo.finish();
        assert_eq!(store.get("secrets/shop/dependent"), dependent, "{}", output.text());
    }
}

#[test]
fn plan_needs_no_temporary_file_for_unrelated_objects() {
    let store = Store::start();
    for revision in 0..8 {
        let object = json!({"data": {"file": revision.to_string().repeat(200_000)}});
        store.put(&format!("configmaps/other/{}", revision % 4), object);
    }
    store.put("configmaps/shop/a", json!({}));
    store.delete_shop();
    let plan = |namespace| {
        let mut command = Command::new(under_test());
        command.args(["undo", "--dry-run", "-n", namespace, "--endpoints", &store.server.url()]);
        // Not even root can create a file there.
        command.env("TMPDIR", "/proc");
        Running::start(command, "").finish()
    };
    assert_says(&plan("shop").text(), &["Write 2 objects"]);
    store.delete("configmaps/other/0 configmaps/other/1");
    assert_says(&plan("other").stderr, &["cannot use a temporary file"]);
}

#[test]
fn concurrent_undos_write_each_object_once() {
    let store = Store::start();
    let client = store.server.client();
    for batch in 0..5 {
        client.call(&then(Vec::from_iter(
            (0..100).map(|n| put(format!("/registry/configmaps/shop/{batch}-{n}"), "{}").op()),
        )));
    }
    let revision =
        client.call(&delete_range("/registry/configmaps/", "/registry/configmaps0")).revision();
    let mut undos = [store.ask(""), store.ask("")];
    undos.iter_mut().for_each(|undo| undo.write("y\n"));
    let codes = undos.map(|undo| undo.finish().code);
    assert!(codes.contains(&Some(0)));
    assert_eq!(
        (store.paths_since(revision).len(), client.call(&key("a")).revision()),
        (500, revision + 500)
    );
}

#[test]
fn undo_does_not_fill_the_quota() {
    let store = Store::on(Server::builder().flag("--quota-backend-bytes=2500000").start());
    store.put("configmaps/shop/a", json!({"data": {"a": "x".repeat(1_000_000)}}));
    store.delete("configmaps/shop/a");
    assert_says(&store.undo("-n shop", ""), &["exceed the store's quota. Nothing was changed"]);
}

/// The namespace `shop` has a provisioner, and a volume of another namespace is released.
fn with_released_volume() -> Store {
    let store = Store::start();
    store.put("deployments/shop/provisioner", json!({}));
    store.put(
        "persistentvolumes/photos",
        json!({"spec": {"persistentVolumeReclaimPolicy": "Delete"}, "status": {"phase": "Released"}}),
    );
    store
}

#[test]
fn released_volume_withholds_workloads_and_webhooks_until_it_is_given_up() {
    let store = with_released_volume();
    store.put("apiregistration.k8s.io/apiservices/v1.example.com", json!({}));
    store.delete_shop();
    store.delete("apiregistration.k8s.io/apiservices/v1.example.com");
    let text = store.undo("-n shop", "namespaces/shop");
    assert_says(
        &text,
        &[
            "kubectl patch pv photos",
            "left out apiservices/v1.example.com, deployments/shop/provisioner",
        ],
    );
    assert_says(
        &store.ask("y\ny\n").finish().success(),
        &["Give up these files?", "Brought back 2 objects"],
    );
}

#[test]
fn released_volume_is_retained_before_a_workload_is_rescued() {
    let store = with_released_volume();
    store.terminate("namespaces/shop");
    assert_says(
        &store.undo("-n shop", "persistentvolumes/photos namespaces/shop"),
        &["get the policy Retain"],
    );
    assert_eq!(
        store.get("persistentvolumes/photos")["spec"]["persistentVolumeReclaimPolicy"],
        "Retain"
    );
}

#[test]
fn new_volume_with_the_name_of_a_reclaimed_one_has_no_files() {
    let store = Store::start();
    let volume = json!({"spec": {"persistentVolumeReclaimPolicy": "Delete"}});
    store.put("persistentvolumes/a", volume.clone());
    store.put("persistentvolumeclaims/shop/a", json!({"spec": {"volumeName": "a"}}));
    store.delete("persistentvolumeclaims/shop/a persistentvolumes/a");
    store.put("persistentvolumes/a", volume);
    let text = store.undo("-n shop", "persistentvolumeclaims/shop/a");
    assert!(text.contains("shop/a are missing") && !text.contains("volumes back"), "{text}");
}
