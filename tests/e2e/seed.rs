//! Seeds a server with the keys of a small Kubernetes cluster, and inspects them over mutual TLS
//! with etcdctl and the `registry` commands.

mod registry;

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bramble::pb::etcdserverpb::compare::{CompareResult, TargetUnion};

use crate::support::requests::{IntoOp, cmp, compact, grant, put_leased, txn};
use crate::support::{Client, Etcdctl, Security, Server, Version};
use registry::Entry;

/// Creates a key as kube-apiserver does: in a transaction that requires it to be absent.
fn create(client: &Client, entry: &Entry) {
    let absent = cmp(&entry.key, CompareResult::Equal, TargetUnion::ModRevision(0));
    let response = client.call(&txn(
        vec![absent],
        vec![put_leased(&entry.key, &entry.value, entry.lease).op()],
        vec![],
    ));
    assert!(response.succeeded, "{} already exists", entry.key);
}

/// Starts a server that holds the keys of a small cluster.
fn small_cluster(security: Security) -> Server {
    let server = Server::builder().security(security).start();
    let client = server.client();
    for lease in registry::LEASES {
        client.call(&grant(3_600, lease));
    }
    let cluster = registry::small_cluster();
    assert!((180..260).contains(&cluster.len()), "{} keys", cluster.len());
    for entry in &cluster {
        create(&client, entry);
    }
    server
}

/// Reads all keys and values with `etcdctl get "" --prefix -w json`.
fn all_keys(etcdctl: &Etcdctl) -> BTreeMap<String, Vec<u8>> {
    let json: serde_json::Value =
        serde_json::from_str(&etcdctl.stdout(&["get", "", "--prefix", "-w", "json"])).unwrap();
    let rows = json["kvs"].as_array().expect("rows");
    assert_eq!(json["count"].as_u64(), Some(rows.len() as u64));
    let row = |row: &serde_json::Value| {
        let key = String::from_utf8(base64(row["key"].as_str().unwrap())).unwrap();
        (key, base64(row["value"].as_str().unwrap_or_default()))
    };
    rows.iter().map(row).collect()
}

fn base64(text: &str) -> Vec<u8> {
    BASE64_STANDARD.decode(text).unwrap_or_else(|error| panic!("invalid base64 {text:?}: {error}"))
}

#[test]
fn new_pod_adds_only_its_own_keys() {
    let mut server = small_cluster(Security::Mutual);
    let client = server.client();
    let cluster = registry::small_cluster();
    let expected: BTreeMap<String, Vec<u8>> =
        cluster.iter().map(|entry| (entry.key.clone(), entry.value.clone())).collect();
    for version in [Version::V34, Version::V37] {
        assert_eq!(all_keys(&Etcdctl::new(version, &server)), expected, "with etcdctl {version:?}");
    }

    let before = all_keys(&Etcdctl::new(Version::V37, &server));
    let pod = registry::pod("default", "web-6d4b75cb6d-x2x7k");
    for entry in &pod {
        create(&client, entry);
    }
    server.kill();
    server.restart();
    let after = all_keys(&Etcdctl::new(Version::V37, &server));
    let new: Vec<&String> = after.keys().filter(|key| !before.contains_key(*key)).collect();
    let mut keys: Vec<&String> = pod.iter().map(|entry| &entry.key).collect();
    keys.sort();
    assert_eq!(new, keys);
    assert!(
        before.iter().all(|(key, value)| after.get(key) == Some(value)),
        "an existing key changed"
    );
}

/// Splits each line into words.
fn cells(text: &str) -> Vec<Vec<&str>> {
    text.lines().map(|line| line.split_whitespace().collect()).collect()
}

#[test]
fn registry_commands_show_a_new_pod() {
    let server = small_cluster(Security::Mutual);
    let bramble = Etcdctl::new(Version::Own, &server);
    let client = server.client();
    let before = client.call(&crate::support::requests::key("none")).header.unwrap().revision;
    for entry in registry::pod("default", "web-6d4b75cb6d-x2x7k") {
        create(&client, &entry);
    }
    let diff = bramble.stdout(&["registry", "diff", &before.to_string()]);
    let names: Vec<&str> = cells(&diff)[1..]
        .iter()
        .map(|row| {
            assert_eq!((row[0], row[2]), ("created", "1"));
            row[1]
        })
        .collect();
    let expected = [
        "events/default/web-6d4b75cb6d-x2x7k.18a1f0c2d3e4b5a6",
        "events/default/web-6d4b75cb6d-x2x7k.18a1f0c3a1b2c3d4",
        "pods/default/web-6d4b75cb6d-x2x7k",
    ];
    assert_eq!(names, expected);
    assert_eq!(
        cells(&bramble.stdout(&["registry", "diff", &before.to_string(), "-n", "monitoring"]))
            .len(),
        1
    );

    let all = bramble.stdout(&["registry", "ls"]);
    assert!(cells(&all).iter().any(|row| row[..2] == ["nodes", "3"]), "{all}");
    let pods = bramble.stdout(&["registry", "ls", "pods", "-n", "default"]);
    assert!(
        cells(&pods)[1..].iter().all(|row| row[0] == "default" && row[2] == "Pod")
            && cells(&pods).len() == 5,
        "{pods}"
    );
    let pod = bramble.stdout(&["registry", "get", "pod", "default/web-6d4b75cb6d-x2x7k"]);
    assert!(
        pod.starts_with("pods/default/web-6d4b75cb6d-x2x7k: v1 Pod, ")
            && pod.contains("metadata.name: \"web-"),
        "{pod}"
    );
    let backup = bramble.stdout(&["registry", "get", "backups.example.com/default/nightly"]);
    assert!(backup.contains("  \"kind\": \"Backup\","), "{backup}");

    // The Secret's 120 kB are shown only with `--show-secrets`.
    let secret = ["registry", "get", "secret", "default/sh.helm.release.v1.web.v1"];
    assert!(bramble.stdout(&secret).len() < 1000);
    assert!(bramble.stdout(&[&secret[..], &["--show-secrets"]].concat()).contains("#2"));

    // Every key was written once, so a second write puts a key at the top.
    client.call(&put_leased("/registry/minions/pi-1", "x", 0));
    let top = bramble.stdout(&["registry", "top", "--limit", "1"]);
    assert_eq!((cells(&top)[1][0], cells(&top)[1][3]), ("2", "nodes/pi-1"));
    client.call(&compact(before));
    let top = bramble.stdout(&["registry", "top", "--resources"]);
    assert!(
        cells(&top).iter().any(|row| row[3] == "events" && row[0] == "2"),
        "compacted writes must not be counted: {top}"
    );
}
