//! `undo` and `registry` on objects that are compressed, or encrypted although they are no Secrets.

use bramble_commands::ctl::Keyring;
use tempfile::NamedTempFile;

use super::safety::{encrypted, start_api_server};
use super::*;
use crate::support::kubernetes::{encryption_of_all, stored_value};

const VOLUME: &str = "persistentvolumes/pvc-1";
const SECRET: &str = "secrets/shop/db";

/// A store beside an API server that encrypts every resource.
struct EncryptedStore {
    store: Store,
    keyring: Keyring,
    api_server: Option<Running>,
    _file: NamedTempFile,
}

impl EncryptedStore {
    fn start() -> EncryptedStore {
        let store = Store::start();
        let file = NamedTempFile::new().unwrap();
        let configuration = encryption_of_all("aescbc");
        std::fs::write(&file, &configuration).unwrap();
        let api_server = Some(start_api_server(&store, file.path()));
        let keyring = Keyring::parse(&configuration).unwrap();
        let this = EncryptedStore { store, keyring, api_server, _file: file };
        this.put("namespaces/shop", json!({}));
        this
    }

    fn put(&self, path: &str, object: Value) -> i64 {
        self.store.put_bytes(path, encrypted(path, object, "one", 1))
    }

    /// The plain text of a value, which must be encrypted.
    fn decrypted(&self, path: &str) -> Vec<u8> {
        self.keyring.decrypt("", &raw(&self.store, path)).expect("an encrypted value")
    }

    fn get(&self, path: &str) -> Value {
        serde_json::from_slice(&self.decrypted(path)).unwrap()
    }
}

fn raw(store: &Store, path: &str) -> Vec<u8> {
    store.server.client().call(&key(format!("/registry/{path}"))).kvs[0].value.to_vec()
}

fn terminating(store: &Store) -> Value {
    json!({"metadata": {"deletionTimestamp": store.now()}})
}

#[test]
fn registry_shows_compressed_objects_and_hides_a_compressed_secret() {
    let store = Store::start();
    store.put_bytes(VOLUME, stored_value("volume.compressed"));
    store.put_bytes(SECRET, stored_value("secret.compressed"));
    let print = |line: &str| store.run(&format!("registry {line}")).success();
    assert_says(&print("ls pv"), &["PersistentVolume"]);
    for line in ["get pv pvc-1", "get pv pvc-1 --export", "history pv pvc-1"] {
        assert_says(&print(line), &["/mnt/ssd/pvc-1_shop_data"]);
    }
    assert_says(&print("get secret shop/db -o yaml"), &["(hidden, 1400 bytes)"]);
    store.run("registry get secret shop/db -w json").failure(1, "--show-secrets");
    assert_says(&print("export -n shop --show-secrets"), &["password: aHVudGVyMm"]);
}

#[test]
fn compressed_object_returns_uncompressed_and_a_corrupt_one_is_left_out() {
    let store = Store::start();
    store.put_bytes(VOLUME, stored_value("volume.compressed"));
    store.delete(VOLUME);
    store.undo("pv pvc-1", VOLUME);
    assert_eq!(raw(&store, VOLUME), stored_value("volume.plain"));

    store.put_bytes(SECRET, &stored_value("secret.compressed")[..50]);
    store.delete(SECRET);
    let output = store.run("undo secret shop/db --yes");
    assert_eq!(output.code, Some(1));
    assert_says(&(output.text() + &output.stderr), &["the compressed value is corrupt"]);
}

#[test]
fn compressed_and_encrypted_secret_returns_encrypted() {
    let cluster = EncryptedStore::start();
    cluster.store.put_bytes(SECRET, stored_value("secret.aescbc"));
    cluster.store.delete(SECRET);
    cluster.store.undo("-n shop", SECRET);
    let original = stored_value("secret.compressed");
    assert_eq!(cluster.decrypted(SECRET), *cluster.keyring.unwrap("", &original).unwrap());
}

#[test]
fn object_that_needs_a_change_is_encrypted_again() {
    const CLAIM: &str = "persistentvolumeclaims/shop/data";
    let cluster = EncryptedStore::start();
    cluster.put(CLAIM, json!({"spec": {"volumeName": "gone", "storageClassName": "ssd"}}));
    cluster.store.delete(CLAIM);
    cluster.store.undo("-n shop", CLAIM);
    assert_eq!(cluster.get(CLAIM)["spec"], json!({"storageClassName": "ssd"}));
}

#[test]
fn registry_decides_with_the_keys_and_fails_without_them() {
    let mut cluster = EncryptedStore::start();
    cluster.put(CARTS, definition(&["v1"], &["v1"]));
    cluster.put("example.com/carts/other/a", cart("v1"));
    let begun = cluster.put("namespaces/shop", terminating(&cluster.store));
    cluster.store.delete("namespaces/shop");
    assert_says(&cluster.store.run("registry ls ct").success(), &["other"]);
    let deleted = cluster.store.run("registry deleted --since 1 -w json").success();
    let rows: Value = serde_json::from_str(&deleted).unwrap();
    let revision = rows[0].as_object().unwrap().iter().find(|(name, _)| name.contains("restore"));
    assert_eq!(revision.unwrap().1.to_string().trim_matches('"'), (begun - 1).to_string());

    cluster.api_server = None;
    let store = &cluster.store;
    assert_says(&store.run("registry ls carts").success(), &["other"]);
    store.run("registry ls ct").failure(1, "is encrypted by aescbc:v1:one");
    let output = store.run("registry deleted --since 1");
    assert_eq!(output.code, Some(1));
    assert_says(&output.stderr, &["namespaces/shop is unreadable"]);
}
