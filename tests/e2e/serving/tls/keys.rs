//! Private key files, on etcd and on Bramble. Each file in `key_files` has a line that describes
//! it, a key that is used nowhere else, and a self-signed certificate for 127.0.0.1.

use super::*;
use crate::support::under_test;

const ACCEPTED: [&str; 13] = [
    "p521-sec1",
    "p384-no-public-key",
    "p256-pkcs8-no-public-key",
    "p256-padded",
    "p256-stripped",
    "p256-compressed",
    "p256-wrong-label",
    "ed25519-attributes",
    "rsa-pkcs1-wrong-label",
    "rsa-no-crt",
    "rsa-exponent-3",
    "rsa-three-primes",
    "rsa-2105-unequal-primes",
];

fn key_file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("e2e/serving/tls/key_files/{name}.pem"))
}

/// Serves each key in turn. etcdctl trusts only that key's certificate, so it fails if the server
/// keeps the previous pair.
fn assert_served(binary: PathBuf, flag: &str, names: &[&str]) {
    let server = Server::builder().binary(binary).security(Security::Tls).flag(flag).start();
    let certs = server.certs().unwrap();
    for name in names {
        let text = fs::read_to_string(key_file(name)).unwrap();
        let (cert_file, key_file) = certs.pair("server");
        fs::write(cert_file, &text).unwrap();
        fs::write(key_file, &text).unwrap();
        let certificate =
            text.find("-----BEGIN CERT").unwrap()..text.find("-----END CERT").unwrap();
        fs::write(certs.ca(), format!("{}-----END CERTIFICATE-----\n", &text[certificate]))
            .unwrap();
        let output = client(
            &oracle("etcdctl"),
            &server.url(),
            &[format!("--cacert={}", certs.ca().display())],
            &[],
            PATIENT,
        );
        assert_eq!(output.code, Some(0), "{name}: {}", output.stderr);
    }
}

#[test]
fn keys_that_etcd_reads_are_served() {
    for binary in [oracle("etcd"), under_test()] {
        assert_served(binary, "--tls-min-version=TLS1.3", &ACCEPTED);
    }
    assert_served(
        under_test(),
        "--tls-max-version=TLS1.2",
        &["p521-sec1", "ed25519-attributes", "rsa-exponent-3"],
    );
}

#[test]
fn unusable_keys_are_refused_with_listener_file_and_cause() {
    for (name, cause, etcd_refuses) in [
        ("rsa-1024", "an RSA key of 1024 bits", false),
        ("p224", "its curve, P-224, is not supported", false),
        ("secp256k1", "its curve, secp256k1, is not supported", true),
        ("ed448", "its algorithm, Ed448, is not supported", true),
        ("explicit-curve", "-param_enc named_curve", true),
        ("encrypted-pkcs8", "it is encrypted", true),
        ("encrypted-legacy", "it is encrypted", true),
        ("zero-scalar", "tls: failed to parse private key", true),
        ("other-key", "tls: private key does not match public key", true),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let key = dir.path().join("peer.key");
        fs::copy(key_file(name), &key).unwrap();
        let flags = [
            format!("--peer-cert-file={}", key_file(name).display()),
            format!("--peer-key-file={}", key.display()),
        ];
        let log_of = |binary| {
            let [mut server] = members(binary, &flags);
            until("the server to exit", || server.has_exited().then_some(()));
            server.log()
        };
        let log = log_of(under_test());
        for part in
            ["cannot set up TLS for peer listeners", &format!("key in {}", key.display()), cause]
        {
            assert!(log.contains(part), "{name}: {part:?} is not in {log}");
        }
        if etcd_refuses {
            let log = log_of(oracle("etcd"));
            assert!(
                log.contains(r#""error":"tls: "#) || log.contains(r#""error":"x509: "#),
                "{name}: {log}"
            );
        }
    }
}
