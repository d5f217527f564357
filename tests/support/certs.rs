//! A certificate authority with a server and a client certificate, fresh for every test.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose as Usage,
    IsCa, KeyPair, KeyUsagePurpose,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore, SupportedProtocolVersion};

/// PEM files in a directory.
#[derive(Clone, Debug)]
pub struct Certs {
    dir: PathBuf,
    issuer: Arc<CertifiedIssuer<'static, KeyPair>>,
}

impl Certs {
    /// Creates `ca.crt`, `server.crt`, `server.key`, `client.crt` and `client.key` in `dir`. The
    /// server certificate is valid for 127.0.0.1 and localhost and, like kubeadm's, also for client
    /// authentication.
    pub fn create(dir: &Path) -> Certs {
        fs::create_dir_all(dir).unwrap();
        let certs = Certs { dir: dir.to_path_buf(), issuer: Arc::new(create_ca("test-ca")) };
        fs::write(certs.ca(), certs.issuer.pem()).unwrap();
        certs.issue("server", "server", None, &[Usage::ServerAuth, Usage::ClientAuth]);
        certs.issue("client", "root", None, &[Usage::ClientAuth]);
        certs
    }

    /// Issues another certificate, as `{file}.crt` and `{file}.key`. An empty `common_name` is left
    /// out.
    pub fn issue(
        &self,
        file: &str,
        common_name: &str,
        organization: Option<&str>,
        usages: &[Usage],
    ) {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let mut params =
            CertificateParams::new(vec!["127.0.0.1".into(), "localhost".into()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, common_name);
        if common_name.is_empty() {
            params.distinguished_name.remove(DnType::CommonName);
        }
        if let Some(organization) = organization {
            params.distinguished_name.push(DnType::OrganizationName, organization);
        }
        params.extended_key_usages = usages.to_vec();
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        let cert = params.signed_by(&key, &self.issuer).unwrap();
        let (cert_file, key_file) = self.pair(file);
        fs::write(cert_file, cert.pem()).unwrap();
        fs::write(key_file, key.serialize_pem()).unwrap();
    }

    /// The path of the CA certificate.
    pub fn ca(&self) -> PathBuf {
        self.dir.join("ca.crt")
    }

    /// The certificate and key paths for `server`, `client`, or another issued name.
    pub fn pair(&self, name: &str) -> (PathBuf, PathBuf) {
        (self.dir.join(format!("{name}.crt")), self.dir.join(format!("{name}.key")))
    }

    /// A client configuration that trusts the CA and offers `alpn`. If `mutual`, it presents the
    /// client certificate.
    pub fn client_config(&self, mutual: bool, alpn: &[&str]) -> Arc<ClientConfig> {
        self.client_config_of(rustls::ALL_VERSIONS, mutual, alpn)
    }

    /// Like [`Certs::client_config`], restricted to the given TLS versions.
    pub fn client_config_of(
        &self,
        versions: &[&'static SupportedProtocolVersion],
        mutual: bool,
        alpn: &[&str],
    ) -> Arc<ClientConfig> {
        self.client_config_as(versions, mutual.then_some("client"), alpn)
    }

    /// Like [`Certs::client_config_of`], presenting the certificate that was issued as `file`.
    pub fn client_config_as(
        &self,
        versions: &[&'static SupportedProtocolVersion],
        file: Option<&str>,
        alpn: &[&str],
    ) -> Arc<ClientConfig> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(self.ca()).unwrap()).unwrap();
        #[allow(deprecated, reason = "the product uses ring too")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let builder = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(versions)
            .unwrap()
            .with_root_certificates(roots);
        let mut config = if let Some(file) = file {
            let (cert, key) = self.pair(file);
            let chain = vec![CertificateDer::from_pem_file(cert).unwrap()];
            builder
                .with_client_auth_cert(chain, PrivateKeyDer::from_pem_file(key).unwrap())
                .unwrap()
        } else {
            builder.with_no_client_auth()
        };
        config.alpn_protocols = alpn.iter().map(|name| name.as_bytes().to_vec()).collect();
        Arc::new(config)
    }
}

fn create_ca(name: &str) -> CertifiedIssuer<'static, KeyPair> {
    let mut params = CertificateParams::new(Vec::<String>::new()).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![
        KeyUsagePurpose::KeyCertSign,
        KeyUsagePurpose::CrlSign,
        KeyUsagePurpose::DigitalSignature,
    ];
    CertifiedIssuer::self_signed(
        params,
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
    )
    .unwrap()
}
