//! TLS: which connections are accepted, and how rejections are logged.

mod errors;
mod keys;
mod revocation;
mod trust;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rcgen::{
    CertificateParams, CertificateRevocationListParams, IsCa, Issuer, KeyIdMethod, KeyPair,
    RevokedCertParams, SerialNumber,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::version::{TLS12, TLS13};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::serves;
use crate::support::command::{Output, Running};
use crate::support::requests::{Watch, put, watch};
use crate::support::server::{Builder, Target, free_port};
use crate::support::wait::until;
use crate::support::wall_clock::WallClock;
use crate::support::{Certs, Client, Security, Server, http, oracle};

/// A client's timeout when it is expected to succeed.
const PATIENT: &str = "60s";

/// Reads a key with `program`, which is etcdctl or Bramble.
fn client(
    program: &Path,
    url: &str,
    flags: &[String],
    env: &[(&str, &str)],
    timeout: &str,
) -> Output {
    let mut command = Command::new(program);
    command.args(["get", "k", &format!("--endpoints={url}")]).args(flags).envs(env.iter().copied());
    command.args([format!("--dial-timeout={timeout}"), format!("--command-timeout={timeout}")]);
    Running::start(command, "").finish()
}

/// Returns the error of a client that must fail because of `cause`. Clients report it only when
/// they time out, so the timeout starts short, and doubles while it ends before the handshake.
#[track_caller]
fn client_error(
    program: &Path,
    url: &str,
    flags: &[String],
    env: &[(&str, &str)],
    cause: &str,
) -> String {
    let mut error = String::new();
    for doublings in 0..8 {
        let output = client(program, url, flags, env, &format!("{}ms", 100 << doublings));
        assert_ne!(output.code, Some(0), "{cause:?} was expected");
        error = output.stderr;
        if error.contains(cause) {
            return error;
        }
    }
    panic!("{cause:?} is not in {error}");
}

/// Spawns the members of a cluster with https peer URLs.
fn members<const N: usize>(binary: PathBuf, flags: &[String]) -> [Server; N] {
    members_of(|| Server::builder().binary(binary.clone()), flags)
}

fn members_of<const N: usize>(builder: impl Fn() -> Builder, flags: &[String]) -> [Server; N] {
    let mut servers: [Server; N] = std::array::from_fn(|_| builder().prepare());
    let urls =
        servers.each_ref().map(|server| format!("https://127.0.0.1:{}", server.ports().peer));
    let cluster: Vec<_> = urls.iter().enumerate().map(|(n, url)| format!("m{n}={url}")).collect();
    for (n, (server, url)) in servers.iter_mut().zip(&urls).enumerate() {
        server.add_flag(format!("--name=m{n}"));
        server.add_flag(format!("--listen-peer-urls={url}"));
        server.add_flag(format!("--initial-advertise-peer-urls={url}"));
        server.add_flag(format!("--initial-cluster={}", cluster.join(",")));
        flags.iter().for_each(|flag| server.add_flag(flag));
        server.spawn();
    }
    servers
}

fn target(server: &Server, tls: Arc<rustls::ClientConfig>) -> Target {
    Target { tls: Some(tls), ..server.target() }
}

#[test]
fn only_certificates_from_the_ca_are_accepted() {
    let server = Server::builder().security(Security::Mutual).start();
    let certs = server.certs().unwrap();
    assert!(serves(&target(&server, certs.client_config(true, &["h2"]))));
    assert!(!serves(&target(&server, certs.client_config(false, &["h2"]))), "no certificate");
    let dir = tempfile::tempdir().unwrap();
    let foreign = Certs::create(dir.path());
    fs::copy(certs.ca(), foreign.ca()).unwrap();
    assert!(
        !serves(&target(&server, foreign.client_config(true, &["h2"]))),
        "a certificate from another CA"
    );
    assert!(!serves(&Target { tls: None, ..server.target() }), "no TLS");
    // Each rejection is logged with the client's address and the reason.
    for why in [
        "the client presented no certificate",
        "the client's certificate is not signed by a CA in --trusted-ca-file",
        "the client does not speak TLS",
    ] {
        let line =
            until(why, || server.log().lines().find(|line| line.contains(why)).map(str::to_owned));
        let line: serde_json::Value = serde_json::from_str(&line).unwrap();
        assert_eq!(
            (&line["level"], &line["msg"]),
            (&"warn".into(), &"rejected connection on client endpoint".into())
        );
        assert!(line["remote-addr"].as_str().unwrap().starts_with("127.0.0.1:"), "{line}");
    }
}

/// A DER revocation list that contains one certificate.
fn revoke(certificate: &Path) -> Vec<u8> {
    let der = CertificateDer::from_pem_file(certificate).unwrap();
    let serial = X509Certificate::from_der(&der).unwrap().1.raw_serial().to_vec();
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let mut ca = CertificateParams::new(Vec::<String>::new()).unwrap();
    ca.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let revoked = RevokedCertParams {
        serial_number: SerialNumber::from_slice(&serial),
        revocation_time: rcgen::date_time_ymd(2026, 1, 1),
        reason_code: None,
        invalidity_date: None,
    };
    let list = CertificateRevocationListParams {
        this_update: rcgen::date_time_ymd(2026, 1, 1),
        next_update: rcgen::date_time_ymd(2126, 1, 1),
        crl_number: SerialNumber::from(1),
        issuing_distribution_point: None,
        revoked_certs: vec![revoked],
        key_identifier_method: KeyIdMethod::Sha256,
    };
    list.signed_by(&Issuer::new(ca, key)).unwrap().der().to_vec()
}

#[test]
fn revocation_needs_no_restart() {
    let dir = tempfile::tempdir().unwrap();
    let list = dir.path().join("crl");
    let other = Certs::create(&dir.path().join("other"));
    fs::write(&list, revoke(&other.pair("client").0)).unwrap();
    let server = Server::builder()
        .security(Security::Mutual)
        .flag(format!("--client-crl-file={}", list.display()))
        .start();
    let client = target(&server, server.certs().unwrap().client_config(true, &["h2"]));
    assert!(serves(&client), "another certificate is on the list");
    fs::write(&list, revoke(&server.certs().unwrap().pair("client").0)).unwrap();
    assert!(!serves(&client));
    until("the rejection to be logged", || {
        server.log().contains("the client's certificate is revoked").then_some(())
    });
}

#[test]
fn only_allowed_names_are_accepted() {
    for (name, allowed) in [("localhost", true), ("127.0.0.1", true), ("pi.example", false)] {
        let mut server = Server::builder()
            .security(Security::Mutual)
            .flag(format!("--client-cert-allowed-hostname={name}"))
            .prepare();
        server.spawn();
        server.log_once_ready();
        assert_eq!(serves(&server.target()), allowed, "{name}");
    }
}

#[test]
fn tls_versions_are_enforced() {
    for (flags, versions) in [
        (&["--tls-min-version=TLS1.3"][..], (false, true)),
        (&["--tls-max-version=TLS1.2"], (true, false)),
        (&["--cipher-suites=TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"], (true, true)),
        (&["--cipher-suites=TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"], (false, true)),
        (&["--cipher-suites=TLS_AES_128_GCM_SHA256"], (false, true)),
    ] {
        let server = flags
            .iter()
            .fold(Server::builder().security(Security::Tls), |server, flag| server.flag(*flag))
            .start();
        let with = |version| {
            serves(&target(
                &server,
                server.certs().unwrap().client_config_of(&[version], false, &["h2"]),
            ))
        };
        assert_eq!((with(&TLS12), with(&TLS13)), versions, "{flags:?}: the certificate is ECDSA");
    }
}

#[test]
fn certificate_rotation_keeps_connections() {
    let server = Server::builder().security(Security::Mutual).start();
    let old = server.certs().unwrap().clone();
    let client = server.client();
    let mut watched = Watch::open(&client);
    watched.create(watch("a"));
    let dir = tempfile::tempdir().unwrap();
    let new = Certs::create(dir.path());
    let before = old.client_config(true, &["h2"]);
    // Replace the key first: while the pair does not match, the previous pair stays in use.
    fs::copy(new.pair("server").1, old.pair("server").1).unwrap();
    assert!(serves(&target(&server, before.clone())));
    fs::copy(new.pair("server").0, old.pair("server").0).unwrap();
    fs::copy(new.ca(), old.ca()).unwrap();
    let after = target(&server, new.client_config(true, &["h2"]));
    assert!(serves(&after));
    assert!(!serves(&target(&server, before)), "the previous CA is still trusted");
    Client::connect(&after).unwrap().call(&put("a", "1"));
    assert_eq!(watched.events().events.len(), 1);
    let reloads = server.log().matches("reloaded TLS files").count();
    assert!((1..=2).contains(&reloads), "{}", server.log());
}

/// A CA certificate in PEM that expires `days` from now.
fn ca_expiring_in(days: i32, name: &str, key: &KeyPair) -> String {
    let mut ca = CertificateParams::default();
    ca.distinguished_name.push(rcgen::DnType::CommonName, name);
    ca.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let now = SystemTime::now();
    let offset = Duration::from_secs(24 * 3600) * days.unsigned_abs();
    ca.not_after = if days < 0 { now - offset } else { now + offset }.into();
    ca.self_signed(key).unwrap().pem()
}

#[test]
fn expiry_warnings_follow_the_files() {
    let mut server = Server::builder().security(Security::Mutual).prepare();
    let ca_file = server.certs().unwrap().ca();
    let original = fs::read_to_string(&ca_file).unwrap();
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let trust_also = |cas: &[(i32, &str)]| {
        let more: String =
            cas.iter().map(|(days, name)| ca_expiring_in(*days, name, &key)).collect();
        fs::write(&ca_file, original.clone() + &more).unwrap();
    };
    trust_also(&[(29, "soon"), (31, "later"), (-1, "renewed"), (365, "renewed")]);
    server.restart();
    let logged = |message: &str, subject: &str| {
        let count = || {
            server
                .log()
                .lines()
                .filter(|line| line.contains(message) && line.contains(subject))
                .count()
        };
        assert_eq!(
            until(message, || Some(count()).filter(|count| *count > 0)),
            1,
            "{}",
            server.log()
        );
    };
    let days_left = |subject: &str| {
        let metrics = http::get(&server, "/metrics").body;
        let mut lines = metrics
            .lines()
            .filter(|line| line.starts_with("bramble_certificate_expiry_timestamp_seconds{"));
        let expiry: f64 =
            lines.find(|line| line.contains(subject))?.rsplit(' ').next()?.parse().unwrap();
        Some(
            ((expiry - SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs_f64()) / 86_400.0).round(),
        )
    };
    logged("certificate expires within 30 days", "CN=soon");
    assert_eq!(
        ["CN=soon", "CN=later", "CN=renewed"].map(days_left),
        [Some(29.0), Some(31.0), Some(365.0)]
    );
    assert!(days_left("CN=server").is_some());
    let status = http::get(&server, "/status").body;
    assert!(status.contains("CN=soon"), "{status}");
    for text in [status, server.log()] {
        assert!(!text.contains("CN=later") && !text.contains("CN=renewed"), "{text}");
    }

    // The handshake of the next request reloads the file.
    trust_also(&[(-1, "past")]);
    let status = http::get(&server, "/status").body;
    assert!(status.contains("CN=past") && !status.contains("CN=soon"), "{status}");
    assert_eq!(["CN=soon", "CN=past"].map(days_left), [None, Some(-1.0)]);
    logged("certificate has expired", "CN=past");
}

#[test]
fn auto_tls_covers_all_listen_hosts() {
    let http = format!("--listen-client-http-urls=https://127.0.0.2:{}", free_port());
    let server = Server::builder().flag("--auto-tls").flag(http).start();
    assert!(
        server
            .log()
            .contains(r#"cert.pem","hosts":"127.0.0.1,127.0.0.2,localhost","validity":"1 year"#)
    );
}

/// A board without a clock battery may generate the certificate in 1970 and set its clock later.
#[test]
fn system_auto_tls_survives_an_unset_clock() {
    let Some(wall_clock) = WallClock::new() else { return };
    wall_clock.set(-19_999);
    let http = format!("--listen-client-http-urls=https://127.0.0.2:{}", free_port());
    let builder = Server::builder().flag("--auto-tls").flag(http);
    let server = wall_clock
        .env()
        .into_iter()
        .fold(builder, |builder, (name, value)| builder.env(name, value))
        .start();
    let generated =
        CertificateDer::from_pem_file(server.data_dir().join("fixtures/client/cert.pem")).unwrap();
    assert!(
        X509Certificate::from_der(&generated).unwrap().1.validity().is_valid(),
        "{}",
        server.log()
    );
}

#[test]
fn auto_tls_works_with_etcdctl_across_restarts() {
    let mut server = Server::builder().flag("--auto-tls").prepare();
    let url = format!("https://127.0.0.1:{}", server.ports().client);
    server.add_flag(format!("--listen-client-urls={url}"));
    server.add_flag(format!("--advertise-client-urls={url}"));
    server.spawn();
    let ready = |server: &Server, times| {
        until("the server to be ready", || {
            (server.log().matches("ready to serve client requests").count() == times).then_some(())
        });
    };
    ready(&server, 1);
    let etcdctl = |name: &str, flags: &[&str], args: &[&str]| {
        let mut command = Command::new(oracle(name));
        command.env("ETCDCTL_API", "3").arg(format!("--endpoints={url}")).args(flags).args(args);
        Running::start(command, "").finish().text()
    };
    const SKIP_VERIFY: [&str; 2] = ["--insecure-transport=false", "--insecure-skip-tls-verify"];
    assert_eq!(etcdctl("etcdctl", &SKIP_VERIFY, &["put", "a", "1"]), "OK\n");
    assert_eq!(etcdctl("etcdctl34", &SKIP_VERIFY, &["get", "a"]), "a\n1\n");
    let cert = server.data_dir().join("fixtures/client/cert.pem");
    let generated = fs::read(&cert).unwrap();
    server.terminate();
    server.spawn();
    ready(&server, 2);
    assert_eq!(fs::read(&cert).unwrap(), generated);
    assert_eq!(
        etcdctl("etcdctl", &[&format!("--cacert={}", cert.display())], &["get", "a"]),
        "a\n1\n"
    );
}
