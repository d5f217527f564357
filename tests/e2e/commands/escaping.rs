//! Stored text in Bramble's own views cannot act on the terminal.

use crate::support::requests::put;
use crate::support::wait::{DEADLINE, until};
use crate::support::{Etcdctl, Server, Version, http};

/// C0, DEL, C1 and bidirectional controls, and a line that a raw newline would forge.
const HOSTILE: &str = "a\x1b[2J\r\x7f\u{9b}\u{202e}\u{2066}\nforged";

/// Asserts that `view` shows [`HOSTILE`] without any of its controls.
#[track_caller]
fn assert_escaped(view: &str) {
    let is_raw = view.contains(['\x1b', '\r', '\x7f', '\u{9b}', '\u{202e}', '\u{2066}'])
        || view.contains("\nforged");
    assert!(!is_raw && view.contains("nforged"), "{view:?}");
}

#[test]
fn registry_escapes_names_and_values() {
    let server = Server::start();
    let etcdctl = Etcdctl::new(Version::Own, &server);
    let key = format!("/registry/pods/default/{HOSTILE}");
    let value = serde_json::json!({ "kind": HOSTILE }).to_string();
    server.client().call(&put(key.clone(), value.clone()));
    server.client().call(&put(format!("/registry/{HOSTILE}/b"), "\u{9b}\x1b"));
    for format in ["simple", "table", "fields", "json"] {
        for command in
            [&["ls"][..], &["ls", "pods"], &["top"], &["diff", "1"], &["diff", "1", "--values"]]
        {
            assert_escaped(&etcdctl.stdout(&[&["registry", "-w", format][..], command].concat()));
        }
    }
    assert_escaped(&etcdctl.stdout(&["registry", "get", "pod", "-n", "default", HOSTILE]));
    assert_escaped(&etcdctl.stdout(&["registry", "get", "pod", HOSTILE, "-o", "yaml"]));
    assert_escaped(&etcdctl.stdout(&["registry", "history", "pod", HOSTILE]));
    assert_escaped(&etcdctl.run(&["registry", "get", "node", HOSTILE]).stderr);
    let json: serde_json::Value =
        serde_json::from_str(&etcdctl.stdout(&["registry", "ls", "pods", "-w", "json"])).unwrap();
    assert_eq!(json[0]["name"], HOSTILE);

    let mut watch = etcdctl.spawn(&["registry", "watch", "--values"], "");
    until("the watch to start", || {
        server.client().call(&put(key.clone(), value.clone()));
        (!watch.output_so_far().stdout.is_empty()).then_some(())
    });
    assert!(watch.wait_for(DEADLINE, |text| text.contains("forged")));
    assert_escaped(&watch.output_so_far().text());

    assert_eq!(
        etcdctl.stdout(&["get", &key]),
        format!("{key}\n{value}\n"),
        "etcdctl's output is not escaped"
    );
}

#[test]
fn registry_lists_names_longer_than_65535_characters() {
    let server = Server::start();
    let name = "a".repeat(70_000);
    server.client().call(&put(format!("/registry/pods/default/{name}"), ""));
    for format in ["simple", "table"] {
        assert!(
            Etcdctl::new(Version::Own, &server)
                .stdout(&["registry", "ls", "pods", "-w", format])
                .contains(&name)
        );
    }
}

#[test]
fn status_and_logs_escape_text() {
    for format in ["console", "json"] {
        let server = Server::builder()
            .flag(format!("--log-format={format}"))
            .env("ETCD_UNKNOWN", HOSTILE)
            .start();
        assert_escaped(&server.log());
        // A prefix with ASCII controls would only be counted under "other keys".
        server.client().call(&put("/\u{9b}\u{202e}\u{2066}unforged/b", ""));
        let etcdctl = Etcdctl::new(Version::Own, &server);
        let format = if format == "json" { "json" } else { "simple" };
        assert_escaped(&until("the prefix", || {
            Some(etcdctl.stdout(&["status", "-w", format])).filter(|text| text.contains("forged"))
        }));
        assert_escaped(&http::get_plain(server.ports().client, "/status").body);
    }
}

#[test]
fn surplus_arguments_get_a_warning() {
    let server = Server::start();
    let output =
        Etcdctl::new(Version::Own, &server).run(&["registry", "ls", "pods", "kube-system"]);
    output.success();
    assert_eq!(output.stderr, "Warning: ignoring the surplus argument \"kube-system\"\n");
}
