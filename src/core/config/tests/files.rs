//! The YAML configuration file.

use super::*;
use crate::config::units::Interval;
use crate::config::value::Value as _;

#[test]
fn file_overrides_flags_and_variables() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("c.yaml");
    std::fs::write(&path, "name: from-file\n").unwrap();
    let path = path.to_str().unwrap();
    let flags = ["--config-file", path, "--name=x", "--max-wals=3", "--election-timeout=1"];
    let Ok(Command::Serve(config)) =
        read_as(Program::Etcd, &flags, &[("ETCD_NAME", "y"), ("ETCD_FOO", "z")])
    else {
        panic!()
    };
    assert_eq!(
        (config.name.as_str(), config.election_timeout),
        ("from-file", Duration::from_secs(5))
    );
    assert_eq!(config.notices.len(), 2, "{:?}", config.notices); // loaded, data-dir
    let Ok(Command::Serve(config)) =
        read_as(Program::Etcd, &["--name=x"], &[("ETCD_CONFIG_FILE", path)])
    else {
        panic!()
    };
    assert_eq!(config.name, "from-file");
}

#[test]
fn file_errors_name_the_line() {
    let cases = [
        ("name: [a\n", "FILE:"),
        ("name: a\nsnapshot-count: \"5\"\n", "FILE:2: snapshot-count: expected an integer"),
        ("name: 5\n", "FILE:1: name: expected a string; put it in quotes"),
        ("\nsnapshot-count: -5\n", "FILE:2: snapshot-count: parse error"),
        ("pre-vote: maybe\n", "FILE:1: pre-vote: expected true or false"),
        ("snapshot-count: 1.5\n", "FILE:1: snapshot-count: expected an integer"),
        (
            "client-transport-security: 5\n",
            "FILE:1: client-transport-security: expected a block of keys",
        ),
        (
            "peer-transport-security:\n  cert-file: /c\n  client-cert-auth: 3\n",
            "FILE:3: peer-transport-security.client-cert-auth: expected true",
        ),
        ("listen-client-urls: foo\n", "FILE:1: listen-client-urls: URL scheme must be http"),
        (
            "watch-progress-notify-interval: 5x\n",
            "FILE:1: watch-progress-notify-interval: parse error",
        ),
        (
            "peer-transport-security:\n  allowed-cn:\n  -\n",
            "allowed-cn: expected a list of strings",
        ),
        ("log-outputs:\n- [a]\n", "log-outputs: expected a list of strings"),
        ("initial-cluster-state: foo\n", "FILE:1: initial-cluster-state: invalid value"),
        ("feature-gates: foo=true\n", "FILE:1: feature-gates: unrecognized feature gate: foo"),
        ("- a\n", "FILE:1: expected keys with values"),
        ("a: b: c\n", "FILE:1: not valid YAML"),
        ("name: a\n\tx: b\n", "not valid YAML"),
        ("auto-compaction-mode: x\n", "unknown auto-compaction-mode \"x\""),
        ("name: a\n<<: [b]\n", "FILE:2: not valid YAML: only maps can be merged"),
        ("name: a\ndata-dir: *where\n", "FILE:2: not valid YAML"),
        ("a: &a\n- *a\n", "FILE:2: not valid YAML: recursive alias"),
        ("name: a\n? [b]\n: c\n", "FILE:2: not valid YAML: a key must be a string"),
    ];
    for (text, error) in cases {
        let why = yaml(text).expect_err(text);
        assert!(why.contains(error), "{text}: {why}");
        assert!(!why.contains('\n'), "{why}");
    }
}

#[test]
fn file_parsing_is_as_lenient_as_etcd() {
    assert_eq!(yaml_config("").name, "default");
    assert_eq!(yaml_config("# nothing\n\n").name, "default");
    assert_eq!(yaml_config("---\n").name, "default");
    assert_eq!(yaml_config("---\n...\n").name, "default");
    assert_eq!(yaml_config("---\nname: a\n").name, "a");
    assert_eq!(yaml_config("NAME: a\n").name, "a");
    assert_eq!(yaml_config("name: a\nname: b\n").name, "b");
    assert_eq!(yaml_config("name:\ndata-dir: ''\n").name, "default");
    assert_eq!(yaml_config("snapshot-count: 1e4\n").snapshot_count, 10_000);
    assert!(!yaml_config("pre-vote: no\n").pre_vote);
    assert_eq!(yaml_config("{\"name\": \"json\", \"snapshot-count\": 5}").name, "json");
    assert_eq!(
        yaml_config("watch-progress-notify-interval: 5000000000\n").watch_progress_notify_interval,
        Duration::from_secs(5)
    );
    assert_eq!(
        yaml_config("watch-progress-notify-interval: 5s\n").watch_progress_notify_interval,
        Duration::from_secs(5)
    );
    // Unlike flags, a file may omit advertise-client-urls.
    let config = yaml_config("listen-client-urls: http://127.0.0.1:1234\n");
    assert_eq!(config.advertise_client_urls, ["http://localhost:2379"]);
    let config = yaml_config("foo: bar\ncert-file: /x\nclient-transport-security:\n  what: 1\n");
    let unknown = "unknown key in the configuration file - ignoring";
    assert_eq!(
        notice_fields(&config, unknown),
        ["foo", "cert-file", "client-transport-security.what"]
    );
    assert_eq!(config.client_tls.cert_file, None);
    assert!(
        yaml_config("experimental-enable-v2: true\nenable-v2: true\n")
            .notices
            .iter()
            .any(|n| n.message.contains("no longer"))
    );
}

#[test]
fn file_supports_scalars_anchors_and_merges() {
    for (number, is) in [
        ("0x10", 16),
        ("0o17", 15),
        ("017", 15),
        ("0b11", 3),
        ("1_000", 1000),
        ("+7", 7),
        ("08", 8),
        ("1e3", 1000),
        ("!!int '9'", 9),
    ] {
        assert_eq!(
            yaml_config(&format!("snapshot-count: {number}\n")).snapshot_count,
            is,
            "{number}"
        );
    }
    for text in ["\"5\"", "!!str 5", "|-\n  5", "&x '5'"] {
        assert_eq!(yaml_config(&format!("name: {text}\n")).name, "5", "{text}");
    }
    for text in ["0xyz", "1.2.3", "inf", "5s", "+", ".", "_1"] {
        assert_eq!(yaml_config(&format!("name: {text}\n")).name, text);
    }
    for number in [".inf", "1e400", "0.5", "99999999999999999999999999999999999999999999"] {
        assert!(yaml(&format!("snapshot-count: {number}\n")).is_err(), "{number}");
    }
    let config = yaml_config(
        "common: &common\n  name: a\n  snapshot-count: &n 7\n<<: *common\nname: b\nmax-request-bytes: *n\n",
    );
    assert_eq!(
        (config.name.as_str(), config.snapshot_count, config.max_request_bytes),
        ("b", 7, 7)
    );
}

#[test]
fn nested_aliases_are_limited() {
    let mut text = "a0: &a0 [x, x, x, x, x, x, x, x, x, x]\n".to_owned();
    for n in 1..30 {
        text += &format!("a{n}: &a{n} [{}]\n", vec![format!("*a{}", n - 1); 10].join(", "));
    }
    let why = yaml(&text).unwrap_err();
    assert!(why.contains("aliases expand to too much data"), "{why}");
}

#[test]
fn aliases_of_long_strings_are_limited() {
    let long = "x".repeat(1000);
    let aliases = vec!["*a"; 1000].join(",");
    for anchored in [long.clone(), format!("{{{long}: 1}}")] {
        let why = yaml(&format!("a: &a {anchored}\nb: [{aliases}]\n")).unwrap_err();
        assert!(why.contains("aliases expand to too much data"), "{why}");
    }
}

/// The expected directories come from etcd 3.7.3.
#[test]
fn file_edge_cases_match_etcd() {
    for (text, dir) in [
        ("a: &a {data-dir: x}\nb: &b {data-dir: z}\n<<: [*a, *b]\n", "x"),
        ("data-dir: x\n---\n", "x"),
        ("data-dir: x\npre-vote: y\n", "x"),
        ("\u{feff}data-dir: x\r\n", "x"),
        ("data-dir: x\ndata-dir:\n", "default.etcd"),
    ] {
        assert_eq!(yaml_config(text).data_dir.to_str(), Some(dir), "{text:?}");
    }
}

#[test]
fn oversized_file_is_rejected() {
    let mut notices = Vec::new();
    let why = file::read("/dev/zero", &mut notices).unwrap_err();
    assert!(why.contains("larger than 1 MiB"), "{why}");
    assert!(file::read("/", &mut notices).unwrap_err().contains("is a directory"));
}

#[test]
fn nested_discovery_blocks_are_read() {
    let text = "discovery-config:\n  client:\n    secure: {cacert: ca.pem}\n    auth: {username: u, password: p}\n";
    let settings = file::parse("FILE", text, &mut Vec::new()).unwrap();
    let found: Vec<_> =
        settings.iter().map(|setting| (setting.flag.name, setting.value.as_str())).collect();
    assert_eq!(
        found,
        [("discovery-cacert", "ca.pem"), ("discovery-user", "u"), ("discovery-password", "p")]
    );
}

/// etcd 3.7.3 starts with each of these.
#[test]
fn keys_that_etcd_ignores_never_prevent_startup() {
    for text in [
        "proxy: on",
        "proxy: [a]",
        "Experimental-Max-Learners: '1'",
        "discovery: https://discovery.example/token",
        "discovery-token: x",
        "discovery-endpoints: x",
        "discovery-fallback: foo",
        "discovery-config: {insecure-transport: 5}",
        "raft-read-timeout: x",
        "initial-corrupt-check: 'true'",
        "v2-deprecation: foo",
        "client-transport-security: {crl-file: 5}",
        "1.5: x",
        "---\nname: b",
        "---\n[[[",
    ] {
        let config = yaml_config(&format!("name: a\ndata-dir: d\n{text}\n"));
        assert!(
            config.name == "a" && config.notices.iter().any(|notice| notice.level == Level::Warn),
            "{text}"
        );
    }
    yaml_config("proxy: false\ndiscovery: ''\nexperimental-compact-hash-check-time: 0\n");
    assert_eq!(
        yaml("backup-interval: daily\n").unwrap_err(),
        format!("FILE:1: backup-interval: {}", Interval::parse("soon").unwrap_err())
    );
}

#[test]
fn file_accepts_every_form_of_a_value() {
    let config = yaml_config(
        "peer-transport-security:\n  allowed-cn: ['Acme, Inc.', ~, b]\nquota-backend-bytes: 1e18\n",
    );
    assert_eq!(config.peer_tls.allowed_cns, ["Acme, Inc.", "b"]);
    assert_eq!(config.quota_backend_bytes, Some(10_u64.pow(18)));
    let config = yaml_config("listen-client-urls: http://me:secret@127.0.0.1:1\n");
    assert_eq!(config.listen_client_urls[0].addr, ListenAddr::Tcp(([127, 0, 0, 1], 1).into()));
    let file = tempfile::NamedTempFile::new().unwrap();
    for unit in [u16::to_le_bytes, u16::to_be_bytes] {
        std::fs::write(
            &file,
            "\u{feff}name: é\r\n".encode_utf16().flat_map(unit).collect::<Vec<_>>(),
        )
        .unwrap();
        assert_eq!(config_of(&["--config-file", file.path().to_str().unwrap()]).name, "é");
    }
}

#[test]
fn restrictions_that_are_not_in_force_get_warnings() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let text = "name: a\ndata-dir: d\nclient-cert-auth: true\nmemory-mlock: true\npeer-transport-security: {allowed-cn: ['']}\n";
    std::fs::write(&file, text).unwrap();
    let args = ["--config-file", file.path().to_str().unwrap(), "--trusted-ca-file=ca"];
    let Ok(Command::Serve(config)) =
        read_as(Program::Etcd, &args, &[("ETCD_HOST_WHITELIST", "pi")])
    else {
        panic!()
    };
    let warnings = config
        .notices
        .iter()
        .filter(|notice| notice.level == Level::Warn && !notice.message.starts_with("unknown key"));
    let named: Vec<&str> = warnings.map(|notice| notice.fields[0].1.as_str()).collect();
    assert_eq!(
        named,
        [
            "client-cert-auth",
            "trusted-ca-file",
            "host-whitelist",
            "memory-mlock",
            "peer-cert-allowed-cn"
        ]
    );
}
