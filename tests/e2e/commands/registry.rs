//! `registry get`, `history` and `diff` on hand-made objects, from a server and from backups. The
//! Kubernetes soak suite runs them on the objects of a real control plane.

use std::fs;
use std::io::Write;

use serde_json::{Value, json};

use super::bramble;
use crate::support::command::Output;
use crate::support::requests::{compact, delete, put};
use crate::support::server::free_port;
use crate::support::snapshot::Snapshot;
use crate::support::{Etcdctl, Server, Version};

const POD: &str = "/registry/pods/default/web";

fn registry(server: &Server, args: &str) -> Output {
    Etcdctl::new(Version::Own, server)
        .run(&["registry"].into_iter().chain(args.split(' ')).collect::<Vec<_>>())
}

/// Runs a `registry` command with an endpoint on which nothing listens.
fn offline(args: &str) -> Output {
    bramble(
        &format!("registry {args}"),
        &[("ETCDCTL_ENDPOINTS", &format!("127.0.0.1:{}", free_port()))],
    )
}

#[track_caller]
fn parse(output: &Output) -> Value {
    serde_json::from_str(&output.success()).unwrap()
}

/// Encodes a length-delimited protobuf field.
fn field(number: u32, bytes: impl AsRef<[u8]>) -> Vec<u8> {
    let mut field = Vec::new();
    prost::encoding::bytes::encode(number, &bytes.as_ref().to_vec(), &mut field);
    field
}

/// Wraps the fields of a core object as kube-apiserver stores them.
fn stored(kind: &str, fields: &[Vec<u8>]) -> Vec<u8> {
    [
        b"k8s\0".to_vec(),
        field(1, [field(1, "v1"), field(2, kind)].concat()),
        field(2, fields.concat()),
    ]
    .concat()
}

/// A Pod with containers of the given names and images.
fn pod(containers: &[(&str, &str)]) -> Vec<u8> {
    let containers = containers
        .iter()
        .flat_map(|(name, image)| field(2, [field(1, name), field(2, image)].concat()));
    stored(
        "Pod",
        &[
            field(1, [field(1, "web"), field(3, "default")].concat()),
            field(2, containers.collect::<Vec<_>>()),
        ],
    )
}

fn event(kind: &str, name: &str, reason: &str) -> Vec<u8> {
    let object = [field(1, kind), field(2, "default"), field(3, name)].concat();
    stored(
        "Event",
        &[field(2, object), field(3, reason), field(4, "a message"), field(9, "Normal")],
    )
}

/// Writes revisions 2 to 11: a Pod is created, changed, deleted, created again and deleted again.
fn server_with_history() -> Server {
    let server = Server::start();
    let client = server.client();
    client.call(&put(POD, pod(&[("app", "app:1")])));
    client.call(&put("/registry/events/default/z", event("Pod", "web", "Scheduled")));
    client.call(&put(POD, pod(&[("proxy", "proxy:1"), ("app", "app:2")])));
    client.call(&put("/registry/events/default/web.1", event("Service", "web", "OtherKind")));
    client.call(&put("/registry/events/default/web.2", event("Pod", "web-2", "OtherName")));
    client.call(&put("/registry/events/default/web.3", event("Pod", "web", "Killing")));
    client.call(&delete(POD));
    client.call(&put(POD, pod(&[("app", "app:2")])));
    client.call(&delete("/registry/events/default/web.3"));
    client.call(&delete(POD));
    server
}

#[test]
fn history_merges_revisions_and_events() {
    let server = server_with_history();
    let history = registry(&server, "history po web").success();
    let (first, rest) = history.split_once("3 event").unwrap();
    assert!(
        first.starts_with("2 created\n")
            && first.contains("  + spec.containers[app].image: \"app:1\"\n"),
        "{history}"
    );
    let rest: Vec<&str> = rest.lines().filter(|line| !line.contains(".resources")).collect();
    let expected = [
        " - Normal Scheduled: a message",
        "4 changed",
        r#"  - spec.containers[app].image: "app:1""#,
        r#"  + spec.containers[app].image: "app:2""#,
        r#"  + spec.containers[proxy].image: "proxy:1""#,
        r#"  + spec.containers[proxy].name: "proxy""#,
        "7 event - Normal Killing: a message",
        "8 deleted",
        "9 created (again; compared with the deleted object)",
        r#"  - spec.containers[proxy].image: "proxy:1""#,
        r#"  - spec.containers[proxy].name: "proxy""#,
        "11 deleted",
    ];
    assert_eq!(rest, expected);

    server.client().call(&compact(7));
    let rows = parse(&registry(&server, "history pod default/web -w json"));
    let steps = rows
        .as_array()
        .unwrap()
        .iter()
        .map(|row| format!("{} {}", row["revision"], row["change"].as_str().unwrap()));
    let steps: Vec<String> = steps.filter(|step| !step.ends_with(['+', '-'])).collect();
    assert_eq!(steps, ["3 event", "4 changed", "7 event", "8 deleted", "9 created", "11 deleted"]);
}

#[test]
fn get_recovers_deleted_and_overwritten_objects() {
    let server = server_with_history();
    registry(&server, "get pod default/web").failure(1, "not found: it was deleted at revision 11");
    registry(&server, "get pod default/db --deleted")
        .failure(1, "/registry/pods/default/db not found");
    for (flags, revision, image) in [
        ("--deleted", "9", "app:2"),
        ("--rev 3", "2", "app:1"),
        ("--rev 8 --deleted", "4", "proxy:1"),
    ] {
        let pod = parse(&registry(&server, &format!("get pod web -o json {flags}")));
        assert_eq!(
            [&pod["metadata"]["resourceVersion"], &pod["spec"]["containers"][0]["image"]],
            [revision, image],
            "{flags}"
        );
    }
    let fields = registry(&server, "get pods/default/web --rev 2").success();
    assert!(
        fields.contains("metadata.name: \"web\"\n")
            && fields.contains("spec.containers[app].image: \"app:1\"\n"),
        "{fields}"
    );
    assert!(
        registry(&server, "get pod web --deleted --export")
            .success()
            .starts_with("apiVersion: v1\nkind: Pod\nmetadata:\n")
    );
    assert_eq!(
        parse(&registry(&server, "get pod web --rev 2 -w json"))["kvs"][0]["mod_revision"],
        2
    );
    registry(&server, "get pod web -o wide").failure(1, "expected yaml or json");
}

#[test]
fn backups_give_the_same_output_as_the_server() {
    let server = server_with_history();
    server.client().call(&put(
        "/registry/minions/pi",
        stored("Node", &[field(1, field(1, "a".repeat(20_000)))]),
    ));
    server.client().call(&compact(5));
    let backup = Snapshot::own(&server);
    let bytes = fs::read(&backup.path).unwrap();
    let gzipped = format!("{}.gz", backup.path);
    let mut encoder = flate2::write::GzEncoder::new(
        fs::File::create(&gzipped).unwrap(),
        flate2::Compression::fast(),
    );
    encoder.write_all(&bytes).unwrap();
    encoder.finish().unwrap();
    for args in [
        "ls",
        "ls ev -w json",
        "get no pi -n default -o yaml",
        "get pod web --deleted",
        "get pod web --rev 6 --export",
        "history pod web",
        "diff 6 9 --values",
        "top",
    ] {
        assert_eq!(
            offline(&format!("{args} --backup {}", backup.path)).success(),
            registry(&server, args).success(),
            "{args}"
        );
    }
    assert_eq!(
        offline(&format!("--backup {gzipped} ls")).success(),
        registry(&server, "ls").success()
    );
    assert_eq!(fs::read(&backup.path).unwrap(), bytes);
    for (args, code, cause) in [
        ("get pod web --rev 4", 1, "the oldest available revision is 5"),
        ("get pod web --rev 13", 1, "the current revision is 12"),
        ("watch", 128, "a backup receives no new writes"),
    ] {
        offline(&format!("{args} --backup {gzipped}")).failure(code, cause);
    }
    fs::write(&backup.path, &bytes[..bytes.len() / 2]).unwrap();
    offline(&format!("ls --backup {}", backup.path)).failure(1, "truncated");
}

#[test]
fn diff_compares_backups() {
    let server = Server::start();
    let write = |name: &str, value: u32| {
        server.client().call(&put(
            format!("/registry/configmaps/a/{name}"),
            json!({ "data": { "n": value } }).to_string(),
        ));
    };
    ["same", "changed", "deleted"].into_iter().for_each(|name| write(name, 1));
    let old = Snapshot::own(&server);
    [("same", 1), ("changed", 2), ("changed", 3), ("created", 4)]
        .into_iter()
        .for_each(|(name, value)| write(name, value));
    server.client().call(&delete("/registry/configmaps/a/deleted"));
    let new = Snapshot::own(&server);
    let expected = json!([
        { "change": "changed", "name": "configmaps/a/changed", "writes": 2, "bytes": 16 },
        { "change": "created", "name": "configmaps/a/created", "writes": 1, "bytes": 16 },
        { "change": "deleted", "name": "configmaps/a/deleted", "writes": 1, "bytes": 0 },
    ]);
    assert_eq!(parse(&offline(&format!("diff {} {} -w json", old.path, new.path))), expected);
    assert_eq!(parse(&registry(&server, &format!("diff 4 {} -w json", new.path))), expected);
    let since_start = parse(&registry(&server, &format!("diff 0 {} -w json", new.path)));
    let changes: Vec<_> =
        since_start.as_array().unwrap().iter().map(|row| row["change"].as_str().unwrap()).collect();
    assert_eq!(changes, ["created"; 3]);
    let fields = "changed configmaps/a/changed\n  - data.n: 1\n  + data.n: 3\n\
        created configmaps/a/created\n  + data.n: 4\ndeleted configmaps/a/deleted\n  - data.n: 1\n";
    assert_eq!(offline(&format!("diff {} {} --values", old.path, new.path)).success(), fields);
    assert_eq!(registry(&server, &format!("diff {} --values", old.path)).success(), fields);
}

#[test]
fn secrets_are_hidden_in_every_view() {
    let server = Server::start();
    let secret = |password: &str| {
        let applied = field(
            12,
            [field(1, "kubectl.kubernetes.io/last-applied-configuration"), field(2, password)]
                .concat(),
        );
        stored(
            "Secret",
            &[
                field(1, [field(1, "db"), applied].concat()),
                field(2, [field(1, "key"), field(2, password)].concat()),
            ],
        )
    };
    for (name, value) in [
        ("secrets/default/db", secret("hunter1")),
        ("secrets/default/db", secret("hunter2")),
        (
            "secrets/default/json",
            json!({ "stringData": ["hunter2"], "other": "hunter2" }).to_string().into(),
        ),
        ("secrets/default/cut", [secret("hunter2"), vec![0xff]].concat()),
        ("secrets/default/text", "hunter2".into()),
        ("others/default/cut", r#"{"kind":"Secret","data":{"key":"hunter2""#.into()),
    ] {
        server.client().call(&put(format!("/registry/{name}"), value));
        for args in ["get", "get -o yaml", "get --export", "get -w fields", "history"] {
            let output = registry(&server, &format!("{args} {name}"));
            let text = output.text() + &output.stderr;
            assert!(
                matches!(output.code, Some(0 | 1))
                    && !text.contains("hunter")
                    && !text.contains("aHVudGVy"),
                "{args}: {text}"
            );
        }
    }
    let diff = registry(&server, "diff 1 --values").success();
    assert!(
        diff.contains("created secrets/default/text")
            && !diff.contains("hunter")
            && !diff.contains("aHVudGVy"),
        "{diff}"
    );
    let rotation = registry(&server, "diff 2 3 --values").success();
    assert!(rotation.contains("  + data.key: \"(hidden, 7 bytes) (changed)\"\n"), "{rotation}");
    registry(&server, "get secret db --export").failure(1, "add --show-secrets");
    let revealed = parse(&registry(&server, "get secret db --export -o json --show-secrets"));
    assert_eq!(
        (&revealed["data"]["key"], &revealed["metadata"]),
        (&json!("aHVudGVyMg=="), &json!({ "name": "db" }))
    );
}

#[test]
fn value_over_the_limits_is_hidden_only_if_it_is_a_secret() {
    let server = Server::start();
    let deep = |kind: &str| {
        format!(r#"{{"a":{}"Secret"{},"kind":"{kind}"}}"#, "[".repeat(200), "]".repeat(200))
    };
    server.client().call(&put("/registry/others/a/backup", deep("Backup")));
    assert_eq!(parse(&registry(&server, "get others/a/backup -w json"))["count"], 1);
    for value in [deep("Secret"), deep("Backup").replace(']', "")] {
        server.client().call(&put("/registry/others/a/hidden", value));
        registry(&server, "get others/a/hidden -w json").failure(1, "add --show-secrets");
    }
}

#[test]
fn undecodable_values_are_labelled() {
    let server = Server::start();
    for (name, value, label) in [
        ("secrets/a/b", "k8s:enc:aescbc:v1:key1:\0".to_owned(), "encrypted by aescbc:v1:key1"),
        ("pods/a/deep", format!("{{\"a\":{}", "[".repeat(100_000)), "nested more than"),
        ("pods/a/cut", "k8s\0\x0a\x7f".to_owned(), "malformed"),
    ] {
        server.client().call(&put(format!("/registry/{name}"), value));
        assert!(registry(&server, &format!("get {name}")).success().contains(label), "{name}");
        assert!(registry(&server, &format!("history {name}")).success().contains(label), "{name}");
        registry(&server, &format!("get {name} -o yaml")).failure(1, label);
    }
}

#[test]
fn get_prints_the_fields_of_each_encoding() {
    let server = Server::start();
    let manager = field(
        17,
        [field(1, "kubectl"), field(2, "Update"), field(7, field(1, r#"{"f:a":{}}"#))].concat(),
    );
    let label = field(11, [field(1, "app"), field(2, "web")].concat());
    let metadata = field(1, [field(1, "b"), label, manager].concat());
    let data = field(2, [field(1, "key"), field(2, "value")].concat());
    let built_in = [
        r#"metadata.labels[app]: "web""#,
        r#"metadata.name: "b""#,
        r#"metadata.managedFields: manager: "kubectl", operation: "Update""#,
        r#"data.key: "value""#,
    ];
    let wrong_type = "(the value is malformed: a protobuf field has the wrong type)";
    for (value, kind, expected) in [
        (stored("ConfigMap", &[metadata, data]), "v1 ConfigMap", &built_in[..]),
        (stored("ConfigMap", &[vec![1 << 3, 7]]), "v1 ConfigMap", &[wrong_type, "#1: 7"]),
        (br#"{"kind":"X"}"#.into(), " X", &["{", r#"    "kind": "X""#, "}"]),
        (b"one\ntwo".into(), " ", &["one", "two"]),
        (b"\xff".into(), " ", &["(unknown, 1 bytes)"]),
    ] {
        server.client().call(&put("/registry/configmaps/a/b", value));
        let output = registry(&server, "get configmaps/a/b").success();
        assert!(output.starts_with(&format!("configmaps/a/b: {kind}, ")), "{output}");
        assert_eq!(Vec::from_iter(output.lines().skip(2)), expected);
    }
}

#[test]
fn custom_resources_are_found_by_their_definition() {
    let server = Server::start();
    for (group, plural, kind, short) in [
        ("a.example", "octopi", "Octopus", "oct"),
        ("b.example", "octopi", "Octopus", "ob"),
        ("a.example", "pods", "Pod", "pa"),
    ] {
        let definition = json!({ "spec": { "group": group, "names": { "plural": plural, "kind": kind, "shortNames": [short] } } });
        let key =
            format!("/registry/apiextensions.k8s.io/customresourcedefinitions/{plural}.{group}");
        server.client().call(&put(key, definition.to_string()));
        server.client().call(&put(
            format!("/registry/{group}/{plural}/one"),
            json!({ "group": group }).to_string(),
        ));
    }
    for (word, group) in [
        ("oct", "a.example"),
        ("Octopus.b.example", "b.example"),
        ("octopi.v1.b.example", "b.example"),
    ] {
        assert_eq!(
            parse(&registry(&server, &format!("get {word} one -o json")))["group"],
            group,
            "{word}"
        );
    }
    registry(&server, "get octopus one")
        .failure(128, "use one of octopi.a.example, octopi.b.example");
    registry(&server, "get pod one").failure(1, "/registry/pods/one not found");
}

#[test]
fn export_omits_what_the_cluster_has_set() {
    let server = Server::start();
    let owning =
        |field: &str| json!({ "managedFields": [{ "fieldsV1": { "f:spec": { field: {} } } }] });
    let ports = json!([{ "port": 80, "nodePort": 30080 }]);
    let cases = [
        (
            "pods",
            json!({
                "metadata": { "name": "a", "uid": "1", "deletionTimestamp": "now", "ownerReferences": [{}], "finalizers": ["orphan"] },
                "spec": { "nodeName": "pi", "ephemeralContainers": [{}] },
                "status": {},
            }),
            json!({ "metadata": { "name": "a" }, "spec": {} }),
        ),
        (
            "pods",
            json!({ "metadata": owning("f:nodeName"), "spec": { "nodeName": "pi" } }),
            json!({ "metadata": {}, "spec": { "nodeName": "pi" } }),
        ),
        (
            "services/specs",
            json!({ "metadata": owning("f:nodePort"), "spec": { "clusterIP": "10.96.0.7", "ports": ports } }),
            json!({ "metadata": {}, "spec": { "ports": ports } }),
        ),
        (
            "services/specs",
            json!({ "spec": { "clusterIP": "None", "ports": ports } }),
            json!({ "spec": { "clusterIP": "None", "ports": [{ "port": 80 }] } }),
        ),
        (
            "jobs",
            json!({ "spec": { "selector": {}, "template": { "metadata": { "labels": { "batch.kubernetes.io/controller-uid": "1" } } } } }),
            json!({ "spec": { "template": { "metadata": { "labels": {} } } } }),
        ),
    ];
    for (path, object, expected) in cases {
        server.client().call(&put(format!("/registry/{path}/a"), object.to_string()));
        let resource = path.trim_end_matches("/specs");
        assert_eq!(
            parse(&registry(&server, &format!("get {resource} a --export -o json"))),
            expected
        );
    }
}

#[test]
fn diff_refuses_a_future_or_reversed_range() {
    let server = Server::builder().start();
    for value in ["1", "2"] {
        server.client().call(&put("/registry/things/a", value));
    }
    registry(&server, "diff 99").failure(1, "revision 99 is in the future");
    registry(&server, "diff 3 2").failure(1, "revision 3 is later than revision 2");
    assert_eq!(registry(&server, "diff 3 --values").success(), "");
}

#[test]
fn diff_reads_values_after_a_compaction_and_without_transactions() {
    let server = Server::builder().flag("--max-txn-ops=1").start();
    let client = server.client();
    for (name, value) in [("a", "a1"), ("b", "b1"), ("a", "a2"), ("b", "b2")] {
        client.call(&put(format!("/registry/things/{name}"), value));
    }
    client.call(&compact(4));
    assert_eq!(
        registry(&server, "diff 3 --values").success(),
        "changed things/a\n  + a2\nchanged things/b\n  - b1\n  + b2\n"
    );
}
