//! Checks that `registry get -o json|yaml` prints what the API server and kubectl print.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bramble_commands::ctl::{decode, render};
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use serde_json::{Value, json};

use crate::support::kubernetes::control_plane::ControlPlane;
use crate::support::kubernetes::kubectl::{Kubectl, items, revision};
use crate::support::requests::prefix;
use crate::support::wait::until;
use crate::support::{Etcdctl, Security, Server, Version};

/// Enables every API, and keeps every revision readable.
const APISERVER_FLAGS: [&str; 3] = [
    "--runtime-config=api/all=true",
    "--feature-gates=AllAlpha=true,AllBeta=true",
    "--etcd-compaction-interval=0",
];
/// The API server's own records, which it does not serve.
const UNSERVED: [&str; 3] = ["masterleases/", "peerserverleases/", "ranges/"];
/// The API groups that are never stored, and the version that is converted after decoding.
const SKIPPED_FIXTURES: [&str; 5] = [
    "authentication.",
    "authorization.",
    "imagepolicy.",
    "apidiscovery.",
    "apiextensions.k8s.io.v1beta1.",
];

#[test]
#[ignore = "takes two minutes and needs the Kubernetes binaries: make soak SUITE=kube"]
fn soak_every_stored_object_prints_as_in_kubectl() {
    let server = Server::builder().packaged().security(Security::Mutual).start();
    let mut plane = ControlPlane::start_apiserver_only(&(&server).into(), &APISERVER_FLAGS);
    let kubectl = plane.kubectl().clone();
    plane.start_controllers();
    create_samples(&kubectl);
    plane.stop_controllers();

    let bramble = Etcdctl::new(Version::Own, &server);
    let get = |name: &str, flags: &[&str]| {
        bramble.stdout(&[&["registry", "get", name, "--show-secrets"], flags].concat())
    };
    let mut names = BTreeMap::new();
    let mut types = BTreeSet::new();
    for name in stored_names(&server, &bramble) {
        let object: Value = serde_json::from_str(&get(&name, &["-o", "json"])).unwrap();
        assert_eq!(decode::drop_unknown_fields(&mut object.clone()), 0, "{object}");
        if !UNSERVED.iter().any(|unserved| name.starts_with(unserved)) {
            let kind = object["kind"].as_str().unwrap();
            let api_version = object["apiVersion"].as_str().unwrap();
            let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
            types.insert(format!("{kind}.{version}.{group}"));
            names.insert(object["metadata"]["uid"].to_string(), name);
        }
    }
    for line in kubectl.stdout(&["api-resources", "--verbs=watch", "--no-headers"]).lines() {
        let kind = line.split_whitespace().last().unwrap();
        assert!(
            types.iter().any(|stored| stored.starts_with(&format!("{kind}."))),
            "samples.yaml lacks a {kind}"
        );
    }

    let mut list = kubectl.json(&[
        "get",
        &Vec::from_iter(types.clone()).join(","),
        "-A",
        "--show-managed-fields",
    ]);
    // The API server may have created an object since the names were read.
    list["items"]
        .as_array_mut()
        .unwrap()
        .retain(|object| names.contains_key(&object["metadata"]["uid"].to_string()));
    assert_eq!(items(&list).len(), names.len(), "the API server must list every stored object");
    for format in ["json", "yaml"] {
        // An empty local patch makes kubectl print one item after another, which saves hundreds of
        // runs of `kubectl get`.
        let patch = [
            "patch",
            "--local",
            "-f-",
            "--type=json",
            "-p=[]",
            "--show-managed-fields",
            "-o",
            format,
        ];
        let printed = kubectl.run(&patch, &list.to_string()).success();
        let mut expected = printed.lines();
        for object in items(&list) {
            let name = &names[&object["metadata"]["uid"].to_string()];
            let own = get(name, &[&format!("--rev={}", revision(object)), "-o", format]);
            if format == "json" {
                assert_eq!(serde_json::from_str::<Value>(&own).unwrap(), *object, "{name}");
            }
            own.lines().for_each(|line| {
                assert_eq!(Some(line), expected.next(), "{name} was printed as\n{own}")
            });
        }
        assert_eq!(expected.next(), None);
    }
    println!("{} objects of {} kinds are equal in JSON and in YAML", names.len(), types.len());
}

/// Creates the samples, and waits until the controllers have written some of their status.
fn create_samples(kubectl: &Kubectl) {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let mut params = CertificateParams::default();
    let request = params.serialize_request(&key).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let samples = include_str!("samples.yaml")
        .replace("$CA", &json!(params.self_signed(&key).unwrap().pem()).to_string())
        .replace("$REQUEST_PEM", &BASE64_STANDARD.encode(request.pem().unwrap()))
        .replace("$REQUEST_DER", &BASE64_STANDARD.encode(request.der()));
    kubectl.wait_for_defaults("default");
    kubectl.run(&["create", "-f-"], &samples).success();
    kubectl.stdout(&["wait", "--for=condition=Established", "--timeout=2m", "crd", "--all"]);
    kubectl.create(&json!({"apiVersion": "example.com/v1", "kind": "Board", "metadata": {"name": "sample"}, "model": "4B"}));
    let spec = json!({
        "integers": [0, i64::MAX, i64::MIN],
        "floats": [0.1, -1.5e-7, 0.00001, 1234567.5, 1e20, 1e21, 2.2250738585072014e-308, 0.30000000000000004],
        "nested": [[], [[1, 2], {}], {"a": null, "b": [true]}],
        "long key ".repeat(20): {"a": [1]},
        "two\nlines": ["a", "b"],
    });
    kubectl.create(&json!({"apiVersion": "example.com/v1", "kind": "Backup", "metadata": {"name": "sample"}, "spec": spec}));
    for (object, field) in [
        ("deployment/sample", "conditions"),
        ("pod/sample", "conditions"),
        ("job/sample", "startTime"),
    ] {
        until(&format!("the status of {object}"), || {
            kubectl.try_json(&["get", object])?["status"].get(field).map(drop)
        });
    }
}

/// Returns the name of each key under `/registry`, as the `registry` commands print it.
fn stored_names(server: &Server, bramble: &Etcdctl) -> Vec<String> {
    let keys = server.client().call(&prefix("/registry/"));
    let diff =
        bramble.stdout(&["registry", "diff", "0", &keys.header.unwrap().revision.to_string()]);
    let names: Vec<String> = diff
        .lines()
        .filter_map(|line| {
            Some(line.strip_prefix("created")?.split_whitespace().next()?.to_owned())
        })
        .collect();
    assert_eq!(names.len(), keys.kvs.len(), "{diff}");
    names
}

/// Runs Go in the module that pins Kubernetes, and returns its output. The settings are those of
/// `tests/oracle/build.sh`, so that its compiled packages are reused.
fn go(args: &[&str]) -> String {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("oracle/kube");
    let output = Command::new("go")
        .args(args)
        .current_dir(dir)
        .env("CGO_ENABLED", "0")
        .env("GOFLAGS", "-trimpath")
        .output();
    let output = output.expect("go is installed");
    assert!(
        output.status.success(),
        "go {args:?} failed: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).unwrap()
}

#[test]
#[ignore = "needs Go and the Kubernetes modules: make soak SUITE=kube"]
fn soak_schema_table_is_current() {
    go(&["vet", "./schema"]);
    go(&["run", "./schema", "-check", "../../../src/commands/registry/schema.gz"]);
}

/// Kubernetes' Go modules hold an object of each kind and version, with every field set, as
/// protobuf and as YAML.
#[test]
#[ignore = "needs Go and the Kubernetes modules: make soak SUITE=kube"]
fn soak_every_field_decodes_as_in_kubernetes_fixtures() {
    let mut compared = 0;
    for (module, dir) in [
        ("k8s.io/api", "testdata/HEAD"),
        ("k8s.io/apiextensions-apiserver", "pkg/apis/testdata/HEAD"),
    ] {
        let dir = PathBuf::from(go(&["list", "-m", "-f={{.Dir}}", module]).trim_end()).join(dir);
        for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
            let name = path.file_name().unwrap().to_str().unwrap();
            if !name.ends_with(".pb")
                || SKIPPED_FIXTURES.iter().any(|skipped| name.starts_with(skipped))
            {
                continue;
            }
            let expected = fs::read_to_string(path.with_extension("yaml")).unwrap();
            // Only kinds with object metadata are stored.
            if expected.contains("\nmetadata:\n  annotations:") {
                let mut yaml = String::new();
                render::yaml(&decode::decode(&fs::read(&path).unwrap()).unwrap(), &mut |line| {
                    yaml.extend([line, "\n"])
                });
                assert_eq!(yaml, expected, "{name}");
                compared += 1;
            }
        }
    }
    assert!(compared > 100, "only {compared} fixtures were found");
    println!("{compared} fixtures are equal");
}
