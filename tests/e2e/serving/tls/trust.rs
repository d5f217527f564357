//! Trust settings, compared with etcd: the system's CAs, and auto TLS beside the other TLS flags.

use std::io::{Read, Write};
use std::net::TcpStream;

use bramble::config::{Tls, TlsVersion};

use super::*;
use crate::support::under_test;

#[test]
fn clients_trust_ssl_cert_file_and_ssl_cert_dir() {
    let server = Server::builder().security(Security::Tls).start();
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    let other_ca = Certs::create(&dir.path().join("other")).ca().display().to_string();
    let ca = server.certs().unwrap().ca().display().to_string();
    fs::create_dir_all(path("cas/subdirectory")).unwrap();
    fs::write(path("cas/README"), "-----BEGIN CERTIFICATE-----\nAQID\n-----END CERTIFICATE-----\n")
        .unwrap();
    std::os::unix::fs::symlink(&ca, path("cas/any name")).unwrap();
    let directories = format!("{}::{}:{}", path("missing"), path("other"), path("cas"));
    for (file, dirs, flags, is_trusted) in [
        (&ca[..], &path("other")[..], vec![], true),
        (&path("missing"), &directories, vec![], true),
        (&other_ca, &directories, vec![], true),
        // Subdirectories are not searched.
        (&other_ca, &path(""), vec![], false),
        (&ca, &directories, vec![format!("--cacert={other_ca}")], false),
    ] {
        let env = [("SSL_CERT_FILE", file), ("SSL_CERT_DIR", dirs)];
        for program in [oracle("etcdctl"), under_test()] {
            if is_trusted {
                client(&program, &server.url(), &flags, &env, PATIENT).success();
            } else {
                client_error(
                    &program,
                    &server.url(),
                    &flags,
                    &env,
                    "x509: certificate signed by unknown authority",
                );
            }
        }
    }
}

#[test]
fn members_without_a_ca_file_trust_ssl_cert_file() {
    let dir = tempfile::tempdir().unwrap();
    let certs = Certs::create(dir.path());
    let flags = flags_for("peer-", &["cert-file", "key-file"], &certs);
    let builder = || Server::builder().env("SSL_CERT_FILE", certs.ca());
    members_of::<2>(builder, &flags).iter_mut().for_each(Server::wait_ready);
}

/// A listener's treatment of a client without a certificate.
#[derive(Debug, PartialEq)]
enum Verdict {
    DoesNotStart,
    Admits,
    Rejects,
}

/// The flags that `names` stand for. `prefix` is `peer-` or empty.
fn flags_for(prefix: &str, names: &[&str], certs: &Certs) -> Vec<String> {
    let (cert, key) = certs.pair("server");
    let crl = certs.ca().with_file_name("crl");
    fs::write(&crl, revoke(&certs.pair("client").0)).unwrap();
    let side = if prefix.is_empty() { "client-" } else { prefix };
    let flag = |name: &&str| match *name {
        "cert-file" | "client-cert-file" => format!("--{prefix}{name}={}", cert.display()),
        "key-file" => format!("--{prefix}{name}={}", key.display()),
        "trusted-ca-file" => format!("--{prefix}{name}={}", certs.ca().display()),
        "crl-file" => format!("--{side}{name}={}", crl.display()),
        "cert-allowed-hostname" => format!("--{side}{name}=pi.example"),
        "cert-allowed-cn" => format!("--peer-{name}=pi"),
        _ => format!("--{prefix}{name}"),
    };
    names.iter().map(flag).collect()
}

fn verdict(binary: PathBuf, prefix: &str, names: &[&str], certs: &Certs) -> Verdict {
    let mut server = Server::builder().binary(binary).flag(format!("--{prefix}auto-tls")).prepare();
    let port = if prefix.is_empty() { server.ports().client } else { server.ports().peer };
    let url_flags: &[&str] = match prefix {
        "" => &["--listen-client-urls", "--advertise-client-urls"],
        _ => &["--listen-peer-urls", "--initial-advertise-peer-urls", "--initial-cluster=m1"],
    };
    let urls = url_flags.iter().map(|flag| format!("{flag}=https://127.0.0.1:{port}"));
    urls.chain(flags_for(prefix, names, certs)).for_each(|flag| server.add_flag(flag));
    server.spawn();
    until("the server to respond or exit", || {
        if server.has_exited() { Some(Verdict::DoesNotStart) } else { probe(port) }
    })
}

/// Sends a request without a certificate. Returns `None` if the port does not serve yet.
fn probe(port: u16) -> Option<Verdict> {
    let trust_all = Tls { auto_tls: true, min_version: TlsVersion::Tls13, ..Tls::default() };
    let config = bramble_core::net::tls::client_config(&trust_all).unwrap();
    let connection =
        rustls::ClientConnection::new(config, "localhost".try_into().unwrap()).unwrap();
    let mut stream =
        rustls::StreamOwned::new(connection, TcpStream::connect(("127.0.0.1", port)).ok()?);
    stream.sock.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    let mut response = [0; 5];
    let sent = stream.write_all(b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n");
    let is_rejection = |error: &std::io::Error| error.to_string().contains("CertificateRequired");
    match stream.read_exact(&mut response) {
        Ok(()) => (response == *b"HTTP/").then_some(Verdict::Admits),
        Err(error) => (is_rejection(&error) || sent.is_err_and(|error| is_rejection(&error)))
            .then_some(Verdict::Rejects),
    }
}

/// Compares auto TLS plus the flags `names` with etcd, allowing for the two differences in
/// docs/tls.md.
fn assert_as_etcd(prefix: &str, names: &[&str], certs: &Certs) -> Verdict {
    let has = |name| names.contains(&name);
    let is_auto = !has("cert-file") && !has("key-file");
    let expected =
        if has("client-cert-auth") && !has("trusted-ca-file") && (prefix.is_empty() || !is_auto) {
            Verdict::DoesNotStart
        } else if prefix.is_empty() && is_auto && has("trusted-ca-file") {
            Verdict::Rejects
        } else {
            verdict(oracle("etcd"), prefix, names, certs)
        };
    assert_eq!(
        verdict(under_test(), prefix, names, certs),
        expected,
        "--{prefix}auto-tls with {names:?}"
    );
    expected
}

/// The flags that can accompany auto TLS. The last exists only for peers in etcd.
const OTHER_FLAGS: [&str; 8] = [
    "cert-file",
    "key-file",
    "trusted-ca-file",
    "client-cert-auth",
    "client-cert-file",
    "crl-file",
    "cert-allowed-hostname",
    "cert-allowed-cn",
];

#[test]
fn auto_tls_combines_with_other_flags_as_in_etcd() {
    let dir = tempfile::tempdir().unwrap();
    let certs = Certs::create(dir.path());
    for (prefix, names, expected) in [
        ("peer-", &OTHER_FLAGS[2..], Verdict::Admits),
        ("peer-", &["client-cert-auth"], Verdict::Admits),
        ("peer-", &OTHER_FLAGS[..4], Verdict::Rejects),
        ("peer-", &["cert-file"], Verdict::DoesNotStart),
        ("peer-", &["cert-file", "key-file", "client-cert-auth"], Verdict::DoesNotStart),
        ("", &OTHER_FLAGS[4..7], Verdict::Admits),
        ("", &OTHER_FLAGS[..3], Verdict::Rejects),
        ("", &["key-file"], Verdict::DoesNotStart),
        ("", &["trusted-ca-file"], Verdict::Rejects),
        ("", &["client-cert-auth"], Verdict::DoesNotStart),
    ] {
        assert_eq!(
            assert_as_etcd(prefix, names, &certs),
            expected,
            "--{prefix}auto-tls with {names:?}"
        );
    }
}

#[test]
#[ignore = "soak test: make soak SUITE=tls"]
fn soak_auto_tls_with_every_subset_of_the_other_flags() {
    let dir = tempfile::tempdir().unwrap();
    let certs = Certs::create(dir.path());
    for (prefix, flags) in [("", &OTHER_FLAGS[..7]), ("peer-", &OTHER_FLAGS[..])] {
        for subset in 0..1_u32 << flags.len() {
            let names: Vec<_> = (0..flags.len())
                .filter(|bit| subset & (1 << bit) != 0)
                .map(|bit| flags[bit])
                .collect();
            assert_as_etcd(prefix, &names, &certs);
        }
    }
}

/// etcd's certificates have P-521 keys, and are not signed by the CA that the flags also name.
#[test]
fn auto_tls_cluster_of_etcd_is_detected_and_keeps_its_certificates() {
    let dir = tempfile::tempdir().unwrap();
    let flags = flags_for(
        "peer-",
        &["auto-tls", "trusted-ca-file", "client-cert-auth"],
        &Certs::create(dir.path()),
    );
    let mut servers = members::<2>(oracle("etcd"), &flags);
    servers.iter_mut().for_each(Server::wait_ready);
    let key = |server: &Server| fs::read(server.data_dir().join("fixtures/peer/key.pem")).unwrap();
    let keys = servers.each_ref().map(key);

    servers[0].kill();
    servers[0].set_binary(under_test());
    servers[0].spawn();
    until("the conversion to be refused", || servers[0].has_exited().then_some(()));
    assert!(
        servers[0].log().contains("etcd is still running on another member"),
        "{}",
        servers[0].log()
    );

    servers.iter_mut().for_each(Server::kill);
    for server in &mut servers {
        server.set_binary(under_test());
        server.spawn();
    }
    servers.iter_mut().for_each(Server::wait_ready);
    assert_eq!(servers.each_ref().map(key), keys);
    assert!(servers[1].log().contains(
        "ignoring --peer-trusted-ca-file, --peer-client-cert-auth because of --peer-auto-tls"
    ));
}
