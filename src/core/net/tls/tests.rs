use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_lite::{AsyncReadExt, AsyncWriteExt};
use futures_rustls::TlsConnector as Connector;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType, IsCa, Issuer,
    KeyIdMethod, KeyPair, RevokedCertParams, SerialNumber, date_time_ymd,
};
use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::version::{TLS12, TLS13};
use rustls::{CipherSuite, ClientConfig, SupportedProtocolVersion};
use tempfile::TempDir;

use super::servers::TrustAll;
use super::*;
use crate::config::TlsVersion;
use crate::net::testing::pipe;

/// A CA that issues test certificates.
pub struct TestCa {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
}

/// A certificate and its key, PEM.
pub struct Pair {
    pub cert: String,
    pub key: String,
}

impl TestCa {
    pub fn new() -> TestCa {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let pem = params.self_signed(&key).unwrap().pem();
        TestCa { issuer: Issuer::new(params, key), pem }
    }

    pub fn sign(&self, common_name: &str, serial: u64, names: &[&str]) -> Pair {
        let mut params =
            CertificateParams::new(names.iter().map(|name| name.to_string()).collect::<Vec<_>>())
                .unwrap();
        params.distinguished_name.push(DnType::CommonName, common_name);
        params.serial_number = Some(SerialNumber::from(serial));
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let cert = params.signed_by(&key, &self.issuer).unwrap().pem();
        Pair { cert, key: key.serialize_pem() }
    }

    fn revoke(&self, serials: &[u64]) -> rcgen::CertificateRevocationList {
        let revoked = |serial: &u64| RevokedCertParams {
            serial_number: SerialNumber::from(*serial),
            revocation_time: date_time_ymd(2024, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let params = CertificateRevocationListParams {
            this_update: date_time_ymd(2024, 1, 1),
            next_update: date_time_ymd(2034, 1, 1),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: serials.iter().map(revoked).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        params.signed_by(&self.issuer).unwrap()
    }
}

/// A directory with the files of a server.
pub struct Files {
    pub dir: TempDir,
    pub authority: TestCa,
}

impl Files {
    pub fn new() -> Files {
        let files = Files { dir: tempfile::tempdir().unwrap(), authority: TestCa::new() };
        files.write_pair(&files.authority.sign("server", 1, &["localhost"]));
        files.write("ca.pem", &files.authority.pem);
        files
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Replaces the file by a rename, as rotation tools do.
    fn write(&self, name: &str, text: impl AsRef<[u8]>) {
        fs::write(self.path("new"), text).unwrap();
        fs::rename(self.path("new"), self.path(name)).unwrap();
    }

    fn write_pair(&self, pair: &Pair) {
        self.write("cert.pem", &pair.cert);
        self.write("key.pem", &pair.key);
    }

    pub fn server(&self) -> Tls {
        Tls {
            cert_file: Some(self.path("cert.pem")),
            key_file: Some(self.path("key.pem")),
            min_version: TlsVersion::Tls12,
            max_version: TlsVersion::Tls13,
            ..Tls::default()
        }
    }

    pub fn mutual(&self) -> Tls {
        Tls { trusted_ca_file: Some(self.path("ca.pem")), client_cert_auth: true, ..self.server() }
    }
}

/// The TLS settings of a test client.
pub struct Client<'a> {
    pub pair: Option<&'a Pair>,
    pub versions: Vec<&'static SupportedProtocolVersion>,
    pub suites: Option<Vec<CipherSuite>>,
    pub groups: Option<Vec<&'static dyn rustls::crypto::SupportedKxGroup>>,
    pub alpn: &'a [&'a [u8]],
}

impl Default for Client<'_> {
    fn default() -> Self {
        Client {
            pair: None,
            versions: vec![&TLS12, &TLS13],
            suites: None,
            groups: None,
            alpn: &[b"h2"],
        }
    }
}

impl Client<'_> {
    pub fn config(&self) -> ClientConfig {
        #[allow(deprecated, reason = "the product uses ring too")]
        let mut provider = ring::default_provider();
        if let Some(suites) = &self.suites {
            provider.cipher_suites.retain(|suite| suites.contains(&suite.suite()));
        }
        if let Some(groups) = &self.groups {
            provider.kx_groups.clone_from(groups);
        }
        let provider = Arc::new(provider);
        let builder = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&self.versions)
            .unwrap()
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(TrustAll));
        let mut config = match self.pair {
            Some(pair) => {
                let chain = vec![CertificateDer::from_pem_slice(pair.cert.as_bytes()).unwrap()];
                builder
                    .with_client_auth_cert(
                        chain,
                        PrivateKeyDer::from_pem_slice(pair.key.as_bytes()).unwrap(),
                    )
                    .unwrap()
            }
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = self.alpn.iter().map(|name| name.to_vec()).collect();
        config
    }
}

/// The outcome of a handshake on both sides.
struct Handshake {
    server: io::Result<Negotiated>,
    /// The common name of the server's certificate, if the handshake succeeded.
    client: io::Result<String>,
}

fn handshake(acceptor: &Arc<TlsAcceptor>, client: Client<'_>) -> Handshake {
    let (near, far) = pipe();
    let connect =
        Connector::from(Arc::new(client.config())).connect("localhost".try_into().unwrap(), near);
    smol::block_on(async {
        let server = acceptor.clone().accept(Stream::new(far), None);
        let client = async {
            let mut stream = connect.await?;
            let name =
                x509::common_name(&stream.get_ref().1.peer_certificates().unwrap()[0]).unwrap();
            // With TLS 1.3, a client learns of a rejection only on its first read.
            let mut byte = [0];
            stream.read_exact(&mut byte).await?;
            Ok(name)
        };
        let server = async {
            let mut secured = server.await?;
            secured.stream.write_all(b"!").await?;
            secured.stream.flush().await?;
            Ok(secured)
        };
        let (server, client) = futures_lite::future::zip(server, client).await;
        Handshake { server, client }
    })
}

fn rejection(outcome: Handshake) -> String {
    assert!(outcome.client.is_err());
    outcome.server.err().expect("the server refuses").to_string()
}

#[test]
fn trusted_client_is_accepted_with_its_common_name() {
    let files = Files::new();
    let acceptor = TlsAcceptor::new(&files.mutual()).unwrap();
    let pair = files.authority.sign("apiserver", 7, &[]);
    for version in [&TLS12, &TLS13] {
        let outcome = handshake(
            &acceptor,
            Client { pair: Some(&pair), versions: vec![version], ..Client::default() },
        );
        assert_eq!(outcome.client.unwrap(), "server");
        assert_eq!(outcome.server.unwrap().common_name.as_deref(), Some("apiserver"));
    }
}

#[test]
fn untrusted_clients_are_rejected() {
    let files = Files::new();
    let stranger = TestCa::new().sign("apiserver", 7, &[]);
    // A CA file alone also makes client certificates mandatory.
    for tls in [files.mutual(), Tls { client_cert_auth: false, ..files.mutual() }] {
        let acceptor = TlsAcceptor::new(&tls).unwrap();
        for version in [&TLS12, &TLS13] {
            let versions = || vec![version];
            rejection(handshake(&acceptor, Client { versions: versions(), ..Client::default() }));
            rejection(handshake(
                &acceptor,
                Client { versions: versions(), pair: Some(&stranger), ..Client::default() },
            ));
        }
    }
}

#[test]
fn no_common_name_without_mutual_tls() {
    let files = Files::new();
    let acceptor = TlsAcceptor::new(&files.server()).unwrap();
    let pair = files.authority.sign("apiserver", 7, &[]);
    assert_eq!(
        handshake(&acceptor, Client { pair: Some(&pair), ..Client::default() })
            .server
            .unwrap()
            .common_name,
        None
    );
}

#[test]
fn alpn_selects_the_protocol() {
    let files = Files::new();
    let acceptor = TlsAcceptor::new(&files.server()).unwrap();
    for (alpn, protocol) in [
        (&[&b"h2"[..], b"http/1.1"][..], Protocol::Http2),
        (&[b"http/1.1", b"h2"], Protocol::Http2),
        (&[b"http/1.1"], Protocol::Http1),
        (&[], Protocol::Unsaid),
    ] {
        assert_eq!(
            handshake(&acceptor, Client { alpn, ..Client::default() }).server.unwrap().protocol,
            protocol
        );
    }
}

#[test]
fn rotated_files_apply_to_the_next_handshake() {
    let files = Files::new();
    let acceptor = TlsAcceptor::new(&files.mutual()).unwrap();
    let old = files.authority.sign("client", 7, &[]);
    let new_authority = TestCa::new();
    let new = new_authority.sign("client", 7, &[]);
    let name =
        |pair| handshake(&acceptor, Client { pair: Some(pair), ..Client::default() }).client.ok();
    assert_eq!((name(&old).as_deref(), name(&new).as_deref()), (Some("server"), None));

    files.write_pair(&files.authority.sign("renewed", 2, &["localhost"]));
    assert_eq!(name(&old).as_deref(), Some("renewed"));

    files.write("ca.pem", &new_authority.pem);
    assert_eq!((name(&old).as_deref(), name(&new).as_deref()), (None, Some("renewed")));
}

#[test]
fn failed_reload_keeps_previous_files() {
    let files = Files::new();
    let acceptor = TlsAcceptor::new(&files.server()).unwrap();
    let name = || handshake(&acceptor, Client::default()).client.unwrap();
    let renewed = files.authority.sign("renewed", 2, &["localhost"]);
    // The rotation is first half done, then has a malformed key, then no key.
    files.write("cert.pem", &renewed.cert);
    assert_eq!(name(), "server");
    files.write("key.pem", "-----BEGIN PRIVATE KEY-----\n");
    assert_eq!(name(), "server");
    fs::remove_file(files.path("key.pem")).unwrap();
    assert_eq!(name(), "server");
    files.write("key.pem", &renewed.key);
    assert_eq!(name(), "renewed");
}

#[test]
fn revocation_applies_immediately() {
    let files = Files::new();
    // Serial 0x80 has its high bit set, so DER prefixes a zero byte.
    let one = files.authority.sign("one", 0x80, &[]);
    let other = files.authority.sign("other", 2, &[]);
    let tls = Tls { crl_file: Some(files.path("crl")), ..files.mutual() };
    files.write("crl", files.authority.revoke(&[]).pem().unwrap());
    let acceptor = TlsAcceptor::new(&tls).unwrap();
    let handshake = |pair| handshake(&acceptor, Client { pair: Some(pair), ..Client::default() });
    assert!(handshake(&one).client.is_ok());

    files.write("crl", files.authority.revoke(&[0x80, 99]).pem().unwrap());
    assert!(rejection(handshake(&one)).contains("Revoked"));
    assert!(handshake(&other).client.is_ok());

    // DER works too. An unreadable list leaves the previous one in force.
    files.write("crl", files.authority.revoke(&[2]).der());
    assert!(handshake(&one).client.is_ok());
    assert!(rejection(handshake(&other)).contains("Revoked"));
    files.write("crl", "nonsense");
    assert!(rejection(handshake(&other)).contains("Revoked"));
}

#[test]
fn policy_changes_with_every_demand_of_a_client() {
    let files = Files::new();
    let base = Tls { crl_file: Some(files.path("crl")), ..files.mutual() };
    files.write("crl", files.authority.revoke(&[]).pem().unwrap());
    files.write("other-ca.pem", TestCa::new().pem);
    let acceptor = TlsAcceptor::new(&base).unwrap();
    let original = acceptor.policy().unwrap();
    for changed in [
        files.server(),
        Tls { trusted_ca_file: Some(files.path("other-ca.pem")), ..base.clone() },
        Tls { client_cert_auth: false, ..base.clone() },
        Tls { allowed_cns: vec!["root".into()], ..base.clone() },
        Tls { allowed_hostnames: vec!["root".into()], ..base.clone() },
        Tls { min_version: TlsVersion::Tls13, ..base.clone() },
    ] {
        assert_ne!(policy::read(&changed).unwrap(), original, "{changed:?}");
    }
    let reloaded = || {
        acceptor.reload();
        acceptor.policy()
    };
    files.write_pair(&files.authority.sign("pi2", 2, &["pi2", "localhost"]));
    assert_eq!(reloaded(), Some(original));
    files.write("crl", files.authority.revoke(&[7]).pem().unwrap());
    assert_ne!(reloaded().unwrap(), original);
    files.write_pair(&files.authority.sign("pi2", 3, &["pi2"]));
    assert_eq!(reloaded(), None);
}

#[test]
fn sessions_are_not_resumed() {
    let files = Files::new();
    let acceptor = TlsAcceptor::new(&files.mutual()).unwrap();
    let pair = files.authority.sign("client", 3, &[]);
    for version in [&TLS12, &TLS13] {
        // A client that would resume its session if it could.
        let config = Arc::new(
            Client { pair: Some(&pair), versions: vec![version], ..Client::default() }.config(),
        );
        for _ in 0..3 {
            let (near, far) = pipe();
            let connect =
                Connector::from(config.clone()).connect("localhost".try_into().unwrap(), near);
            let server = async {
                let mut stream =
                    acceptor.clone().accept(Stream::new(far), None).await.unwrap().stream;
                stream.write_all(b"!").await.unwrap();
                stream.flush().await.unwrap();
            };
            let client = async {
                let mut stream = connect.await.unwrap();
                stream.read_exact(&mut [0]).await.unwrap();
                stream.get_ref().1.handshake_kind()
            };
            let ((), kind) = smol::block_on(futures_lite::future::zip(server, client));
            assert_eq!(kind, Some(rustls::HandshakeKind::Full));
        }
    }
}

#[test]
fn outbound_sessions_are_not_resumed() {
    let files = Files::new();
    let client = files::client_config(&files.mutual()).unwrap();
    // A server that would resume sessions, as etcd does.
    let mut server = ServerConfig::clone(&files::server_config(&files.server()).unwrap());
    server.session_storage = rustls::server::ServerSessionMemoryCache::new(16);
    server.send_tls13_tickets = 2;
    let server = futures_rustls::TlsAcceptor::from(Arc::new(server));
    for _ in 0..2 {
        let (near, far) = pipe();
        let accept = async {
            let mut stream = server.accept(far).await.unwrap();
            stream.write_all(b"!").await.unwrap();
            stream.flush().await.unwrap();
        };
        let connect = async {
            let mut stream = Connector::from(client.clone())
                .connect("localhost".try_into().unwrap(), near)
                .await
                .unwrap();
            stream.read_exact(&mut [0]).await.unwrap();
            stream.get_ref().1.handshake_kind()
        };
        assert_eq!(
            smol::block_on(futures_lite::future::zip(accept, connect)).1,
            Some(rustls::HandshakeKind::Full)
        );
    }
}

#[test]
fn ca_expires_without_a_reload() {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "ca\u{1b}[2J");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.not_after = date_time_ymd(2030, 1, 1);
    let last_second = params.not_after.unix_timestamp().unsigned_abs();
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let mut trusted = x509::TrustStore::default();
    trusted.add(params.self_signed(&key).unwrap().der().clone()).unwrap();
    let leaf = CertificateParams::default()
        .signed_by(
            &KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
            &Issuer::new(params, key),
        )
        .unwrap();
    let verify = |secs| {
        let now =
            rustls::pki_types::UnixTime::since_unix_epoch(std::time::Duration::from_secs(secs));
        trusted
            .verify(leaf.der(), &[], x509::Purpose::Client, now)
            .map_err(|why| explain(&io::Error::other(why), Role::ClientListener, None))
    };
    assert_eq!(verify(last_second), Ok(()));
    let why = verify(last_second + 1).unwrap_err();
    assert!(
        why.contains(r#""CN=ca\u{1b}[2J""#) && why.contains("2030-01-01T00:00:00Z: renew it"),
        "{why}"
    );
}

#[test]
fn only_allowed_names_are_accepted() {
    let files = Files::new();
    let alice = files.authority.sign("alice", 3, &["alice.example.com", "10.0.0.1"]);
    let bob = files.authority.sign("bob", 4, &["*.example.org"]);
    for (cns, hostnames, alice_allowed, bob_allowed) in [
        (&["alice"][..], &[][..], true, false),
        (&["carol", "bob"], &[], false, true),
        (&[], &["alice.example.com"], true, false),
        (&[], &["10.0.0.1"], true, false),
        (&[], &["x.example.org", "nobody"], false, true),
    ] {
        let owned = |names: &[&str]| names.iter().map(|name| name.to_string()).collect();
        let tls =
            Tls { allowed_cns: owned(cns), allowed_hostnames: owned(hostnames), ..files.mutual() };
        let acceptor = TlsAcceptor::new(&tls).unwrap();
        for (pair, is_allowed) in [(&alice, alice_allowed), (&bob, bob_allowed)] {
            let outcome = handshake(&acceptor, Client { pair: Some(pair), ..Client::default() });
            assert_eq!(outcome.server.is_ok(), is_allowed, "{cns:?} {hostnames:?}");
        }
    }
}

#[test]
fn versions_and_suites_are_enforced() {
    let files = Files::new();
    let accepts =
        |tls: &Tls, client| handshake(&TlsAcceptor::new(tls).unwrap(), client).client.is_ok();
    let only = |version| Client { versions: vec![version], ..Client::default() };
    let new = Tls { min_version: TlsVersion::Tls13, ..files.server() };
    assert!(!accepts(&new, only(&TLS12)) && accepts(&new, only(&TLS13)));
    let old = Tls { max_version: TlsVersion::Tls12, ..files.server() };
    assert!(accepts(&old, only(&TLS12)) && !accepts(&old, only(&TLS13)));

    let suites = Tls {
        cipher_suites: vec!["TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256".into()],
        ..files.server()
    };
    let with =
        |suite| Client { suites: Some(vec![suite]), versions: vec![&TLS12], ..Client::default() };
    assert!(accepts(&suites, with(CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256)));
    assert!(!accepts(&suites, with(CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384)));
    assert!(accepts(&suites, only(&TLS13)));
}

#[test]
fn chacha20_is_moved_first() {
    #[allow(deprecated, reason = "the product uses ring too")]
    let mut suites = ring::default_provider().cipher_suites;
    files::put_chacha20_first(&mut suites);
    let first: Vec<CipherSuite> = suites.iter().map(|suite| suite.suite()).take(4).collect();
    let expected = [
        CipherSuite::TLS13_CHACHA20_POLY1305_SHA256,
        CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
        CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
        CipherSuite::TLS13_AES_256_GCM_SHA384,
    ];
    assert_eq!(first, expected);
}

#[test]
fn client_may_offer_only_p521_for_the_key_exchange() {
    let files = Files::new();
    let acceptor = TlsAcceptor::new(&files.server()).unwrap();
    for version in [&TLS12, &TLS13] {
        let client = Client {
            groups: Some(vec![&secp521r1::Secp521r1]),
            versions: vec![version],
            ..Client::default()
        };
        assert_eq!(handshake(&acceptor, client).client.unwrap(), "server");
    }
}

#[test]
fn unusable_ca_does_not_affect_the_others() {
    let files = Files::new();
    let unusable = "-----BEGIN CERTIFICATE-----\nAQID\n-----END CERTIFICATE-----\n";
    files.write("ca.pem", unusable);
    assert!(
        TlsAcceptor::new(&files.mutual())
            .err()
            .unwrap()
            .to_string()
            .contains("cannot use a CA certificate in")
    );
    files.write("ca.pem", format!("{unusable}{}", files.authority.pem));
    let pair = files.authority.sign("client", 7, &[]);
    assert!(
        handshake(
            &TlsAcceptor::new(&files.mutual()).unwrap(),
            Client { pair: Some(&pair), ..Client::default() }
        )
        .client
        .is_ok()
    );
}

#[test]
fn file_errors_name_file_and_cause() {
    let files = Files::new();
    files.write("empty.pem", "");
    files.write("text.pem", "hello");
    files.write("cut.pem", &files.authority.pem[..100]);
    let other = files.authority.sign("other", 9, &[]);
    files.write("other-key.pem", &other.key);
    let path = |name| Some(files.path(name));
    let server = || files.server();
    for (tls, parts) in [
        (Tls { cert_file: path("no.pem"), ..server() }, ["no.pem", "No such file"]),
        (Tls { key_file: path("no.pem"), ..server() }, ["no.pem", "No such file"]),
        (Tls { cert_file: path("empty.pem"), ..server() }, ["empty.pem", "is empty"]),
        (Tls { cert_file: path("text.pem"), ..server() }, ["text.pem", "no PEM certificate"]),
        (Tls { cert_file: path("cut.pem"), ..server() }, ["cut.pem", "malformed PEM"]),
        (Tls { key_file: path("cert.pem"), ..server() }, ["cert.pem", "no PEM private key"]),
        (
            Tls { key_file: path("other-key.pem"), ..server() },
            ["other-key.pem", "does not belong to the certificate"],
        ),
        (Tls { cert_file: None, ..server() }, ["no certificate", "--cert-file"]),
        (Tls { client_cert_auth: true, ..server() }, ["--client-cert-auth", "--trusted-ca-file"]),
        (Tls { trusted_ca_file: path("text.pem"), ..server() }, ["text.pem", "no PEM certificate"]),
        (
            Tls { crl_file: path("text.pem"), ..files.mutual() },
            ["text.pem", "not a certificate revocation list"],
        ),
        (
            Tls { crl_file: path("ca.pem"), ..files.mutual() },
            ["ca.pem", "not a certificate revocation list"],
        ),
        (
            Tls { cipher_suites: vec!["TLS_RSA_WITH_RC4_128_SHA".into()], ..server() },
            ["RC4_128_SHA", "--cipher-suites"],
        ),
        (
            Tls { min_version: TlsVersion::Tls13, max_version: TlsVersion::Tls12, ..server() },
            ["min", "max"],
        ),
    ] {
        let text = TlsAcceptor::new(&tls)
            .err()
            .unwrap_or_else(|| panic!("{parts:?} expected"))
            .to_string();
        assert!(parts.iter().all(|part| text.contains(part)), "{text:?} should hold {parts:?}");
    }
}

#[test]
fn auto_tls_generates_and_reuses_a_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let fixtures = dir.path().join("fixtures/client");
    let auto = Tls {
        auto_tls: true,
        self_signed_validity_years: 2,
        min_version: TlsVersion::Tls12,
        max_version: TlsVersion::Tls13,
        ..Tls::default()
    };
    let hosts = ["127.0.0.1".to_string(), "pi.local".to_string()];
    let tls = with_auto_certificate(&auto, &fixtures, &hosts).unwrap();
    let read = |name: &str| fs::read_to_string(fixtures.join(name)).unwrap();
    let first = read("cert.pem");
    assert_eq!(fs::metadata(fixtures.join("key.pem")).unwrap().permissions().mode() & 0o777, 0o600);
    let key = KeyPair::from_pem(&read("key.pem")).unwrap();
    assert_eq!(key.algorithm(), &rcgen::PKCS_ECDSA_P256_SHA256, "the cheapest to sign with");

    let der = CertificateDer::from_pem_slice(first.as_bytes()).unwrap();
    let parsed = rustls::server::ParsedCertificate::try_from(&der).unwrap();
    for host in &hosts {
        let name = ServerName::try_from(host.clone()).unwrap();
        rustls::client::verify_server_name(&parsed, &name).unwrap();
    }
    let acceptor = TlsAcceptor::new(&tls).unwrap();
    assert!(handshake_unnamed(&acceptor));

    with_auto_certificate(&auto, &fixtures, &hosts).unwrap();
    assert_eq!(read("cert.pem"), first);

    // Corrupt files and an expired certificate are both replaced.
    fs::write(fixtures.join("key.pem"), "x").unwrap();
    with_auto_certificate(&auto, &fixtures, &hosts).unwrap();
    let second = read("cert.pem");
    assert_ne!(second, first);
    write_expired(&fixtures);
    with_auto_certificate(&auto, &fixtures, &hosts).unwrap();
    assert_ne!(read("cert.pem"), second);
    assert!(handshake_unnamed(&acceptor));
}

/// As [`handshake`], for a server certificate without a common name.
fn handshake_unnamed(acceptor: &Arc<TlsAcceptor>) -> bool {
    let (near, far) = pipe();
    let connect = Connector::from(Arc::new(Client::default().config()))
        .connect("localhost".try_into().unwrap(), near);
    let both = futures_lite::future::zip(acceptor.clone().accept(Stream::new(far), None), connect);
    let (server, client) = smol::block_on(both);
    server.is_ok() && client.is_ok()
}

fn write_expired(dir: &Path) {
    let mut params = CertificateParams::default();
    params.not_after = date_time_ymd(2020, 1, 1);
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    fs::write(dir.join("cert.pem"), params.self_signed(&key).unwrap().pem()).unwrap();
    fs::write(dir.join("key.pem"), key.serialize_pem()).unwrap();
}

#[test]
fn configured_certificate_overrides_auto_tls() {
    let files = Files::new();
    let tls = Tls { auto_tls: true, ..files.server() };
    let fixtures = files.path("fixtures");
    assert_eq!(with_auto_certificate(&tls, &fixtures, &[]).unwrap(), tls);
    assert!(!fixtures.exists());
}

/// Connects one peer from address `from` to another at `host`. Returns the acceptor's and the
/// connector's error, each empty on success.
fn peer_handshake(
    acceptor: &Arc<TlsAcceptor>,
    connector: &Arc<TlsConnector>,
    host: &str,
    from: &str,
) -> (String, String) {
    let (near, far) = pipe();
    smol::block_on(async {
        let server = async {
            let mut stream = acceptor
                .clone()
                .accept(Stream::new(far), Some(from.parse().unwrap()))
                .await?
                .stream;
            stream.write_all(b"!").await?;
            stream.flush().await
        };
        let client = async {
            let mut stream = connector.clone().connect(Stream::new(near), host).await?;
            stream.read_exact(&mut [0]).await
        };
        let (server, client) = futures_lite::future::zip(server, client).await;
        (
            server.err().map_or(String::new(), |error| explain(&error, Role::ClientListener, None)),
            client.err().map_or(String::new(), |e| explain_connect_error(&e)),
        )
    })
}

#[test]
fn peers_verify_ca_and_host_name() {
    let files = Files::new();
    let strangers = Files::new();
    let acceptor = TlsAcceptor::for_peers(&files.mutual()).unwrap();
    let connector = TlsConnector::new(&files.mutual()).unwrap();
    let handshake = |connector: &Arc<TlsConnector>, host: &str| {
        peer_handshake(&acceptor, connector, host, "127.0.0.1")
    };
    assert_eq!(handshake(&connector, "localhost"), (String::new(), String::new()));
    assert!(handshake(&connector, "10.0.0.9").1.contains("subject alternative name"));
    assert!(
        handshake(&connector, "10.0.0.9")
            .1
            .contains("for 10.0.0.9 because it doesn't contain any IP SANs")
    );
    assert!(
        handshake(&connector, "pi2")
            .1
            .contains("x509: certificate is valid for localhost, not pi2")
    );
    assert!(handshake(&connector, "a b").1.contains("neither a host name"));

    let stranger = TlsConnector::new(&strangers.mutual()).unwrap();
    assert!(
        handshake(&stranger, "localhost")
            .1
            .contains("not signed by a CA in --peer-trusted-ca-file (/")
    );
    // A peer that trusts the acceptor but is not trusted by it, then one without a certificate.
    let half = Tls { trusted_ca_file: files.mutual().trusted_ca_file, ..strangers.server() };
    let (server, client) = handshake(&TlsConnector::new(&half).unwrap(), "localhost");
    assert!(
        server.contains("not signed by a CA")
            && client.contains("rejected this member's certificate"),
        "{server}, {client}"
    );
    let nameless = Tls { cert_file: None, key_file: None, ..files.mutual() };
    let (server, client) = handshake(&TlsConnector::new(&nameless).unwrap(), "localhost");
    assert!(
        server.contains("presented no certificate") && client.contains("--peer-cert-file"),
        "{server}, {client}"
    );
}

/// `openssl req -x509` issues such a certificate: a self-signed CA.
#[test]
fn peers_may_share_a_self_signed_certificate() {
    let files = Files::new();
    let mut params =
        CertificateParams::new(vec!["localhost".to_owned(), "127.0.0.1".to_owned()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let shared = Pair { cert: params.self_signed(&key).unwrap().pem(), key: key.serialize_pem() };
    files.write_pair(&shared);
    files.write("ca.pem", &shared.cert);
    let acceptor = TlsAcceptor::for_peers(&files.mutual()).unwrap();
    let connector = TlsConnector::new(&files.mutual()).unwrap();
    assert_eq!(
        peer_handshake(&acceptor, &connector, "localhost", "127.0.0.1"),
        (String::new(), String::new())
    );
    assert!(
        peer_handshake(&acceptor, &connector, "10.0.0.9", "127.0.0.1")
            .1
            .contains("subject alternative name")
    );
    let strangers = Files::new();
    let (_, client) = peer_handshake(
        &acceptor,
        &TlsConnector::new(&strangers.mutual()).unwrap(),
        "localhost",
        "127.0.0.1",
    );
    assert!(client.contains("x509: certificate signed by unknown authority"), "{client}");

    params.not_after = date_time_ymd(2001, 1, 1);
    let old = params.self_signed(&key).unwrap().pem();
    files.write("cert.pem", &old);
    files.write("ca.pem", &old);
    let expired = TlsConnector::new(&files.mutual()).unwrap();
    let (_, client) = peer_handshake(
        &TlsAcceptor::for_peers(&files.mutual()).unwrap(),
        &expired,
        "localhost",
        "127.0.0.1",
    );
    assert!(!client.is_empty(), "an expired certificate was accepted");
}

#[test]
fn connector_enforces_allowed_names() {
    let files = Files::new();
    let acceptor = TlsAcceptor::for_peers(&files.mutual()).unwrap();
    for (name, is_allowed) in [("server", true), ("other", false)] {
        let restricted = Tls { allowed_cns: vec![name.to_owned()], ..files.mutual() };
        let (_, client) = peer_handshake(
            &acceptor,
            &TlsConnector::new(&restricted).unwrap(),
            "localhost",
            "127.0.0.1",
        );
        assert_eq!(client.is_empty(), is_allowed, "{name}: {client}");
        assert!(is_allowed || client.contains("no allowed name"), "{client}");
    }
}

#[test]
fn peer_address_must_match_its_certificate() {
    let files = Files::new();
    let connector = TlsConnector::new(&files.mutual()).unwrap();
    let acceptor = TlsAcceptor::for_peers(&files.mutual()).unwrap();
    let lenient =
        TlsAcceptor::for_peers(&Tls { skip_client_san_verification: true, ..files.mutual() })
            .unwrap();
    for (names, from, is_allowed) in [
        (&["localhost", "10.0.0.1"][..], "10.0.0.1", true),
        (&["localhost", "10.0.0.1"], "10.0.0.2", false),
        // localhost resolves to this address.
        (&["localhost", "10.0.0.1"], "127.0.0.1", true),
        (&["localhost"], "10.0.0.1", false),
        (&["localhost", "fe80::7"], "fe80::7", true),
    ] {
        files.write_pair(&files.authority.sign("member", 5, names));
        let (server, _) = peer_handshake(&acceptor, &connector, "localhost", from);
        assert_eq!(server.is_empty(), is_allowed, "{names:?} {from}: {server}");
        assert!(
            is_allowed
                || server.contains(from) && server.contains("--peer-skip-client-san-verification"),
            "{server}"
        );
        assert_eq!(peer_handshake(&lenient, &connector, "localhost", from).0, "");
    }
}

#[test]
fn auto_tls_peers_trust_any_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let auto = Tls {
        auto_tls: true,
        min_version: TlsVersion::Tls12,
        max_version: TlsVersion::Tls13,
        ..Tls::default()
    };
    let tls = |name: &str| {
        with_auto_certificate(&auto, &dir.path().join(name), &["127.0.0.1".into()]).unwrap()
    };
    let acceptor = TlsAcceptor::for_peers(&tls("one")).unwrap();
    let connector = TlsConnector::new(&tls("two")).unwrap();
    assert_eq!(
        peer_handshake(&acceptor, &connector, "10.0.0.7", "10.0.0.8"),
        (String::new(), String::new())
    );
}
