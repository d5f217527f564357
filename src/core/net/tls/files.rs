//! Builds rustls configurations from the TLS files. Errors name the flag or file and the problem.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::CertificateDer;
use rustls::server::NoServerSessionStorage;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{
    CipherSuite, ClientConfig, ServerConfig, SupportedCipherSuite, SupportedProtocolVersion,
};

use super::clients::ClientVerifier;
use super::keys::{EcdsaFormat, PrivateKey, TlsKey};
use super::names::AllowedNames;
use super::revocation::Revocations;
use super::secp521r1::Secp521r1;
use super::servers::{ServerVerifier, TrustAll};
use super::x509::{self, TrustStore};
use super::{pem, system_cas};
use crate::config::{Tls, TlsVersion};
use crate::host::TlsClock;

/// Builds the configuration of a listener. The error is a complete log message.
pub fn server_config(tls: &Tls) -> Result<Arc<ServerConfig>, String> {
    let (Some(cert_file), Some(key_file)) = (&tls.cert_file, &tls.key_file) else {
        return Err("TLS is enabled, but no certificate is configured: set --cert-file and --key-file, or --auto-tls".into());
    };
    let key_pair = Arc::new(SingleCertAndKey::from(key_pair(cert_file, key_file)?));
    let provider = Arc::new(provider(&tls.cipher_suites)?);
    let builder = ServerConfig::builder_with_details(provider, Arc::new(TlsClock))
        .with_protocol_versions(&versions(tls)?)
        .map_err(|error| {
            format!("the TLS versions and --cipher-suites are incompatible: {error}")
        })?;
    let builder = match client_verifier(tls)? {
        Some(verifier) => builder.with_client_cert_verifier(Arc::new(verifier)),
        None => builder.with_no_client_auth(),
    };
    let mut config = builder.with_cert_resolver(key_pair);
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    // A client orders suites for its own CPU. Without AES instructions, AES costs this server far
    // more than ChaCha20 costs any client.
    config.ignore_client_order = !has_aes();
    // Session resumption would skip verifying the client's certificate, which may have expired
    // or been revoked.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config))
}

/// Builds the configuration for outbound connections. The error is a complete log message.
pub fn client_config(tls: &Tls) -> Result<Arc<ClientConfig>, String> {
    let provider = Arc::new(provider(&tls.cipher_suites)?);
    let builder = ClientConfig::builder_with_details(provider, Arc::new(TlsClock))
        .with_protocol_versions(&versions(tls)?)
        .map_err(|error| {
            format!("the TLS versions and --cipher-suites are incompatible: {error}")
        })?;
    let builder = builder.dangerous().with_custom_certificate_verifier(server_verifier(tls)?);
    let own = [(&tls.client_cert_file, &tls.client_key_file), (&tls.cert_file, &tls.key_file)];
    let mut config = match own.into_iter().find_map(|(cert, key)| cert.as_ref().zip(key.as_ref())) {
        Some((cert_file, key_file)) => builder.with_client_cert_resolver(Arc::new(
            SingleCertAndKey::from(key_pair(cert_file, key_file)?),
        )),
        None => builder.with_no_client_auth(),
    };
    // Session resumption would skip verifying the server's chain, which may have expired.
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

/// Loads a certificate chain and its key. rustls's own loader would refuse certificates that Go
/// accepts, such as those of version 1.
pub fn key_pair(cert_file: &Path, key_file: &Path) -> Result<CertifiedKey, String> {
    let chain = certificates("certificate", cert_file)?;
    let key = private_key(key_file)?;
    let cert_file = cert_file.display();
    let key_file = key_file.display();
    let public_key = x509::check_encoding(&chain[0])
        .and_then(|()| x509::public_key(&chain[0]))
        .map_err(|why| format!("cannot use the certificate in {cert_file}: {why}"))?;
    if public_key != key.public_key {
        return Err(format!(
            "the key in {key_file} does not belong to the certificate in {cert_file} (tls: private key does not match public \
             key): use the matching pair, and put the certificate before its CAs"
        ));
    }
    Ok(CertifiedKey::new(chain, Arc::new(TlsKey(Arc::new(key)))))
}

/// Fails if the file has no usable CA. An unusable one does not affect the others.
fn load_ca_file(ca_file: &Path) -> Result<TrustStore, String> {
    let mut trusted = TrustStore::default();
    let certificates = certificates("CA", ca_file)?;
    let count = certificates.len();
    let rejections: Vec<_> =
        certificates.into_iter().filter_map(|ca| trusted.add(ca).err()).collect();
    if rejections.len() == count {
        return Err(format!(
            "cannot use a CA certificate in {}: {}",
            ca_file.display(),
            rejections[0]
        ));
    }
    for why in rejections {
        log::warn!(path:% = ca_file.display(), error:% = why; "ignoring an unusable CA certificate");
    }
    Ok(trusted)
}

fn server_verifier(tls: &Tls) -> Result<Arc<dyn ServerCertVerifier>, String> {
    let trusted = match &tls.trusted_ca_file {
        Some(file) => load_ca_file(file)?,
        None if tls.auto_tls => return Ok(Arc::new(TrustAll)),
        None => system_cas::load(),
    };
    let revoked = if tls.trusted_ca_file.is_some() {
        revocations(tls)?.for_servers()
    } else {
        Revocations::default()
    };
    Ok(Arc::new(ServerVerifier {
        trusted,
        revoked,
        names: AllowedNames::new(&tls.allowed_cns, &tls.allowed_hostnames),
    }))
}

fn client_verifier(tls: &Tls) -> Result<Option<ClientVerifier>, String> {
    // As in etcd, a CA file alone makes client certificates mandatory.
    let Some(ca_file) = &tls.trusted_ca_file else {
        if tls.client_cert_auth {
            return Err("--client-cert-auth needs --trusted-ca-file to verify certificates".into());
        }
        return Ok(None);
    };
    let trusted = load_ca_file(ca_file)?;
    let revoked = revocations(tls)?;
    let names = AllowedNames::new(&tls.allowed_cns, &tls.allowed_hostnames);
    Ok(Some(ClientVerifier { subjects: trusted.subjects(), trusted, revoked, names }))
}

/// Reads the revocation list. It is empty if `tls` has none.
pub fn revocations(tls: &Tls) -> Result<Revocations, String> {
    let Some(file) = &tls.crl_file else { return Ok(Revocations::default()) };
    Revocations::parse(&read("revocation list", file)?)
        .map_err(|why| format!("{} is not a certificate revocation list: {why}", file.display()))
}

/// Reads all certificates of a PEM file, at least one. `kind` describes the file in errors.
pub fn certificates(kind: &str, path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let text = read(kind, path)?;
    // etcd ignores the labels in a CA file, so it also reads OpenSSL's old one.
    let is_certificate =
        |label: &str| label == "CERTIFICATE" || kind == "CA" && label == "X509 CERTIFICATE";
    let blocks = pem::blocks(&text).into_iter().filter(|block| is_certificate(&block.label));
    let found: Vec<CertificateDer<'_>> = blocks.map(|block| block.der.into()).collect();
    if found.is_empty() {
        return Err(format!(
            "the {kind} file {} {}",
            path.display(),
            pem::explain_missing("certificate", &text)
        ));
    }
    Ok(found)
}

/// The first private key of a PEM file.
fn private_key(path: &Path) -> Result<PrivateKey, String> {
    let text = read("private key", path)?;
    let path = path.display();
    let block = pem::blocks(&text)
        .into_iter()
        .find(|block| block.label == "PRIVATE KEY" || block.label.ends_with(" PRIVATE KEY"));
    let block = block.ok_or_else(|| {
        format!("the private key file {path} {}", pem::explain_missing("private key", &text))
    })?;
    PrivateKey::parse(&block, EcdsaFormat::Der)
        .map_err(|why| format!("cannot use the private key in {path}: {why}"))
}

fn read(kind: &str, path: &Path) -> Result<Vec<u8>, String> {
    let bytes = fs::read(path).map_err(|error| {
        let needs_root = error.kind() == std::io::ErrorKind::PermissionDenied
            && crate::config::is_board_certificate(path);
        let remedy = if needs_root {
            ". Only root may use this store: run the command with sudo"
        } else {
            ""
        };
        format!("cannot read the {kind} file {}: {error}{remedy}", path.display())
    })?;
    if bytes.is_empty() {
        return Err(format!("the {kind} file {} is empty", path.display()));
    }
    Ok(bytes)
}

fn versions(tls: &Tls) -> Result<Vec<&'static SupportedProtocolVersion>, String> {
    if tls.min_version > tls.max_version {
        return Err("--tls-min-version is above --tls-max-version".into());
    }
    let all = [(TlsVersion::Tls12, &TLS12), (TlsVersion::Tls13, &TLS13)];
    let wanted = all
        .into_iter()
        .filter(|(version, _)| (tls.min_version..=tls.max_version).contains(version));
    Ok(wanted.map(|(_, version)| version).collect())
}

/// A crypto provider with the named TLS 1.2 suites (all, if none is named) and all TLS 1.3 suites,
/// the fastest for this CPU first.
fn provider(names: &[String]) -> Result<CryptoProvider, String> {
    #[allow(
        deprecated,
        reason = "ring lacks post-quantum key exchange, but the alternative needs a large C library"
    )]
    let mut provider = ring::default_provider();
    provider.kx_groups.push(&Secp521r1);
    if !names.is_empty() {
        let wanted: Vec<CipherSuite> =
            names.iter().map(|name| suite(name)).collect::<Result<_, _>>()?;
        provider
            .cipher_suites
            .retain(|suite| suite.tls13().is_some() || wanted.contains(&suite.suite()));
    }
    if !has_aes() {
        put_chacha20_first(&mut provider.cipher_suites);
    }
    Ok(provider)
}

/// Whether the CPU has AES instructions. Raspberry Pis have them since the Pi 5.
#[cfg(target_arch = "aarch64")]
fn has_aes() -> bool {
    std::arch::is_aarch64_feature_detected!("aes")
}

#[cfg(not(target_arch = "aarch64"))]
fn has_aes() -> bool {
    cfg!(not(target_arch = "arm"))
}

/// Moves the ChaCha20 suites to the front, keeping the order otherwise.
pub fn put_chacha20_first(suites: &mut [SupportedCipherSuite]) {
    suites.sort_by_key(|suite| {
        !matches!(
            suite.suite(),
            CipherSuite::TLS13_CHACHA20_POLY1305_SHA256
                | CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256
                | CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256
        )
    });
}

/// Looks up a cipher suite by Go's name.
fn suite(name: &str) -> Result<CipherSuite, String> {
    Ok(match name {
        "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256" => {
            CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256
        }
        "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384" => {
            CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384
        }
        "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305"
        | "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256" => {
            CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256
        }
        "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256" => {
            CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256
        }
        "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384" => {
            CipherSuite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384
        }
        "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305" | "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256" => {
            CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256
        }
        // TLS 1.3 suites are always enabled.
        "TLS_AES_128_GCM_SHA256" => CipherSuite::TLS13_AES_128_GCM_SHA256,
        "TLS_AES_256_GCM_SHA384" => CipherSuite::TLS13_AES_256_GCM_SHA384,
        "TLS_CHACHA20_POLY1305_SHA256" => CipherSuite::TLS13_CHACHA20_POLY1305_SHA256,
        _ => {
            return Err(format!(
                "cipher suite {name} is not supported: remove it from --cipher-suites, and use ECDHE with AES-GCM or \
                 ChaCha20-Poly1305"
            ));
        }
    })
}
