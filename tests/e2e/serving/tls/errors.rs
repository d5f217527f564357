//! The errors that client and server report for a failed handshake.

use rcgen::ExtendedKeyUsagePurpose::ServerAuth;

use super::*;
use crate::support::under_test;

/// Waits for a log line that contains all of `parts`.
#[track_caller]
fn assert_logged(server: &Server, parts: &[&str]) {
    let has_all = |line: &str| parts.iter().all(|part| line.contains(part));
    until(&format!("a log line with {parts:?}"), || {
        server.log().lines().any(has_all).then_some(())
    });
}

#[test]
fn client_and_server_both_explain_a_failure() {
    let server = Server::builder().security(Security::Mutual).start();
    let certs = server.certs().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let foreign = Certs::create(dir.path());
    certs.issue("server-only", "pi\u{1b}[2J", None, &[ServerAuth]);
    let flags = |ca: &Certs, pair: Option<(PathBuf, PathBuf)>| {
        let pair = pair.map(|(cert, key)| {
            [format!("--cert={}", cert.display()), format!("--key={}", key.display())]
        });
        pair.into_iter()
            .flatten()
            .chain([format!("--cacert={}", ca.ca().display())])
            .collect::<Vec<_>>()
    };
    let https = server.url();
    let http = format!("http://{}", server.addr());
    let [ca_file, cert_file] =
        [certs.ca(), certs.pair("server").0].map(|path| path.display().to_string());
    let unknown_authority =
        "tls: failed to verify certificate: x509: certificate signed by unknown authority";
    for (url, flags, client_says, server_says) in [
        (
            &https,
            flags(certs, None),
            "remote error: tls: certificate required",
            ["tls: client didn't provide a certificate", &ca_file],
        ),
        (
            &https,
            flags(&foreign, None),
            unknown_authority,
            ["remote error: tls: bad certificate", &cert_file],
        ),
        (
            &https,
            flags(certs, Some(foreign.pair("client"))),
            "the server's --trusted-ca-file",
            [unknown_authority, &ca_file],
        ),
        (
            &https,
            flags(certs, Some(certs.pair("server-only"))),
            "valid for clientAuth",
            ["incompatible key usage", "clientAuth"],
        ),
        (
            &http,
            vec![],
            "the server expects TLS",
            ["tls: first record does not look like a TLS handshake", "https URL"],
        ),
    ] {
        let error = client_error(&under_test(), url, &flags, &[], client_says);
        assert!(!error.contains("Other") && !error.contains('\u{1b}'), "{error}");
        assert_logged(
            &server,
            &["rejected connection on client endpoint", &https, server_says[0], server_says[1]],
        );
    }
    let peer_port = format!("https://127.0.0.1:{}", server.ports().peer);
    client_error(&under_test(), &peer_port, &[], &[], "the server does not speak TLS");
}

#[test]
fn metrics_listener_is_named() {
    let url = format!("https://127.0.0.1:{}", free_port());
    let server = Server::builder()
        .security(Security::Tls)
        .flag(format!("--listen-metrics-urls={url}"))
        .start();
    client_error(
        &oracle("etcdctl"),
        &url,
        &[],
        &[],
        "x509: certificate signed by unknown authority",
    );
    assert_logged(
        &server,
        &["rejected connection on metrics endpoint", &url, "remote error: tls: bad certificate: "],
    );
}

#[test]
fn both_peers_explain_a_certificate_without_client_auth() {
    let dir = tempfile::tempdir().unwrap();
    let certs = Certs::create(dir.path());
    certs.issue("peer", "peer", None, &[ServerAuth]);
    let (cert, key) = certs.pair("peer");
    let flags = [("cert-file", cert), ("key-file", key), ("trusted-ca-file", certs.ca())];
    let servers = members::<2>(
        under_test(),
        &flags.map(|(flag, path)| format!("--peer-{flag}={}", path.display())),
    );
    assert_logged(
        &servers[0],
        &["rejected connection on peer endpoint", "incompatible key usage", "clientAuth"],
    );
    assert_logged(&servers[0], &["remote error: tls: bad certificate", "--peer-cert-file"]);
    assert!(!servers[0].log().contains("client endpoint"));
}
