//! Adapts descriptions to other boards. `tests/e2e/operation/new_card.rs` captures and applies
//! them.

use std::path::Path;

use bramble_core::backup::{Attachment, SERVICE_RECORD};
use serde_json::json;

use super::variables::{is_among, is_portable};
use super::{Description, ServiceRecord};
use crate::board::model::k3s::config::DEFAULT_FILE;
use crate::board::model::k3s::files::NODE_PASSWORD;
use crate::board::model::k3s::{installer, record};

fn file(path: &str, text: &str) -> Attachment {
    Attachment::new(Path::new(path), 0o600, text.into()).unwrap()
}

fn server(host: &str, version: &str, flags: &[&str], config: &str) -> Description {
    let record = json!({
        "version": 1, "k3s_version": version, "flags": flags, "variables": {}, "server_dir": format!("/{host}/server"),
        "is_single": false, "tuning": {"tls": true, "low_wear": false, "variables": {}}, "host_name": host,
    });
    Description::of(&[
        file(record::PATH, &record.to_string()),
        file(DEFAULT_FILE, config),
        file(NODE_PASSWORD, host),
    ])
}

fn peer() -> Description {
    let config = "cluster-init: true\ndata-dir: /pi1\nkubelet-arg: [max-pods=50, provider-id=pi1, address=10.0.0.1]\ndisable: traefik\n";
    server("pi1", "v2", &["-i=10.0.0.1", "--secrets-encryption"], config)
}

fn settings(description: &Description) -> String {
    let settings = description.settings().unwrap();
    Vec::from_iter(
        settings.values().iter().map(|(name, values)| format!("{name}={}", values.join(","))),
    )
    .join(" ")
}

#[test]
fn another_board_gets_nothing_that_belongs_to_this_one() {
    let adapted = peer().for_other_board(None).unwrap();
    assert_eq!(
        settings(&adapted),
        "disable=traefik kubelet-arg=max-pods=50 secrets-encryption=true"
    );
    assert_eq!(Vec::from_iter(&adapted.left_out), ["data-dir", "kubelet-arg", "node-ip"]);
    for file in adapted.files.iter().chain([&adapted.k3s.unwrap().to_file().unwrap()]) {
        assert!(
            !String::from_utf8_lossy(file.contents()).contains("pi1"),
            "{}",
            file.path().display()
        );
    }
}

#[test]
fn own_configuration_returns_whole_with_the_peers_version() {
    let config = "# Mine.\nserver: https://pi1:6443\nsecrets-encryption: true\nkubelet-arg: max-pods=50\ndisable: traefik\n";
    let adapted =
        peer().for_other_board(Some(server("pi2", "v1", &["--node-ip=10.0.0.2"], config))).unwrap();
    assert_eq!(adapted.file(DEFAULT_FILE).unwrap().contents(), config.as_bytes());
    assert_eq!(adapted.file(NODE_PASSWORD).unwrap().contents(), b"pi2");
    assert!(adapted.left_out.is_empty());
    assert!(
        installer::line(&adapted.k3s.unwrap())
            .ends_with("VERSION=v2 sh -s - server --node-ip=10.0.0.2")
    );
}

#[test]
fn own_configuration_that_differs_from_the_peers_returns_with_a_warning() {
    let own =
        server("pi2", "v1", &["--node-ip=10.0.0.2"], "kubelet-arg: max-pods=20\ndisable: traefik");
    let adapted = peer().for_other_board(Some(own.clone())).unwrap();
    assert_eq!(settings(&adapted), settings(&own));
    assert!(
        adapted.warnings[0].ends_with(": kubelet-arg, secrets-encryption"),
        "{:?}",
        adapted.warnings
    );
}

#[test]
fn custom_file_moves_to_the_default_directory() {
    let mut description = server("pi1", "v1", &["-c=/opt/k.yaml"], "unused: 1");
    description.files.extend([file("/opt/k.yaml", "a: 1"), file("/opt/k.yaml.d/b.yaml", "b: 2")]);
    description.use_default_config_file().unwrap();
    assert_eq!(settings(&description), "a=1 b=2");
}

#[test]
fn installer_line_has_no_secret() {
    let mut record = server(
        "pi1",
        "v1",
        &["--vpn-auth=hush1", "--etcd-s3-proxy=http://me:hush2@proxy", "--a=b"],
        "",
    )
    .k3s
    .unwrap();
    let variables = [("K3S_AGENT_TOKEN", "hush3"), ("HTTP_PROXY", "me:hush4@proxy")];
    record.variables = variables.map(|(name, value)| (name.into(), value.into())).into();
    let expected = "HTTP_PROXY=<SECRET> K3S_AGENT_TOKEN=<SECRET> sh -s - server --vpn-auth=<SECRET> --etcd-s3-proxy=<SECRET> --a=b";
    assert_eq!(installer::line(&record).split_once("=v1 ").unwrap().1, expected);
}

#[test]
fn file_that_k3s_does_not_read_is_not_essential() {
    let mut description = server("pi1", "v1", &["--flannel-conf=/etc/rancher/k3s/named"], "a: 1");
    description
        .files
        .extend([description.k3s.unwrap().to_file().unwrap(), file("/etc/rancher/k3s/named", "1")]);
    let with_log = [description.files.clone(), vec![file("/etc/rancher/k3s/log", "1")]].concat();
    assert!(Description::essentials(&with_log).into_iter().eq(&description.files));
}

#[test]
fn service_record_format_1_is_read_and_written() {
    let text =
        include_str!("../../../../../tests/compat/fixtures/service-record-1.json").trim_end();
    let record = ServiceRecord::find(&[file(SERVICE_RECORD, text)]);
    assert_eq!(record.roster()[1].addresses, ["10.0.0.2", "10.0.1.2"]);
    assert_eq!(record.to_file().unwrap().unwrap().contents(), text.as_bytes());
}

#[test]
fn service_record_keeps_its_optional_fields() {
    let text = r#"{"variables":{},"left_out":[],"backups":{"destination":"/mnt/nas","recipients":"","no_encryption":true},"boards":[],"board":null,"is_k3s_server":true}"#;
    let record = ServiceRecord::find(&[file(SERVICE_RECORD, text)]);
    assert!(record.backups.no_encryption && record.is_k3s_server);
    assert_eq!(record.to_file().unwrap().unwrap().contents(), text.as_bytes());
}

#[test]
fn foreign_text_stays_out_of_the_owners_file() {
    for (name, value) in [
        ("LD_PRELOAD", "/x"),
        ("ETCD_MAX_\nA", "1"),
        ("ETCD_METRICS", "basic\nA=1"),
        ("ETCD_CORS", "$(a)"),
    ] {
        assert!(!is_portable(name, value), "{name}={value}");
    }
}

/// A new flag fails this test until it is either portable or listed here.
#[test]
fn every_flag_is_portable_or_has_a_reason() {
    let identity = "name initial-advertise-* initial-cluster* advertise-* listen-client-* listen-peer-* discovery* dial-* default-member-*";
    let certificates =
        "cert-file key-file trusted-ca-file client-* peer-* auto-tls self-signed-* auth-token";
    let files = "config-file data-dir wal-dir wal-page-size logger log-outputs enable-log-rotation log-rotation-* backup-include";
    let destination =
        "backup-dir backup-url backup-default-dir backup-recipient backup-no-encryption";
    let actions = "version force-new-cluster unsafe-no-fsync restore-if-empty";
    let reference = include_str!("../../../../../docs/flags.md");
    let (effective, _ignored) = reference.rsplit_once("\n## ").unwrap();
    let flags = Vec::from_iter(
        effective.lines().filter_map(|line| line.strip_prefix("| `--")?.split('`').next()),
    );
    assert!(flags.contains(&"unsafe-no-fsync"));
    for flag in flags {
        let has_reason = [identity, certificates, files, destination, actions]
            .iter()
            .any(|list| is_among(flag, list));
        assert_ne!(
            is_portable(&format!("ETCD_{}", flag.to_uppercase().replace('-', "_")), "1"),
            has_reason,
            "{flag}"
        );
    }
}
