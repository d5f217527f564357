//! Builds rustls configurations from the TLS files. Errors name the flag or file and the problem.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::{Error as PemError, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::NoServerSessionStorage;
use rustls::version::{TLS12, TLS13};
use rustls::{CertificateError, CipherSuite, ClientConfig, ServerConfig, SupportedCipherSuite, SupportedProtocolVersion};

use super::clients::{ClientVerifier, revoked_serials};
use super::explain_certificate_error;
use super::names::AllowedNames;
use super::servers::{ServerVerifier, TrustAll, system_cas};
use super::x509::TrustStore;
use crate::config::{Tls, TlsVersion};

/// Builds the configuration of a listener. The error is a complete log message.
pub fn server_config(tls: &Tls) -> Result<Arc<ServerConfig>, String> {
    let (Some(cert_file), Some(key_file)) = (&tls.cert_file, &tls.key_file) else {
        return Err("TLS is enabled, but no certificate is configured: set --cert-file and --key-file, or --auto-tls".into());
    };
    let chain = certificates("certificate", cert_file)?;
    let key = private_key(key_file)?;
    let provider = Arc::new(provider(&tls.cipher_suites)?);
    let builder = ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&versions(tls)?)
        .map_err(|error| format!("the TLS versions and --cipher-suites are incompatible: {error}"))?;
    let builder = match client_verifier(tls, &provider)? {
        Some(verifier) => builder.with_client_cert_verifier(Arc::new(verifier)),
        None => builder.with_no_client_auth(),
    };
    let mut config = builder.with_single_cert(chain, key).map_err(|error| key_pair_error(error, cert_file, key_file))?;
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
    let builder = ClientConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&versions(tls)?)
        .map_err(|error| format!("the TLS versions and --cipher-suites are incompatible: {error}"))?;
    let builder = builder.dangerous().with_custom_certificate_verifier(server_verifier(tls, provider)?);
    let own = [(&tls.client_cert_file, &tls.client_key_file), (&tls.cert_file, &tls.key_file)];
    let mut config = match own.into_iter().find_map(|(cert, key)| cert.as_ref().zip(key.as_ref())) {
        Some((cert_file, key_file)) => builder
            .with_client_auth_cert(certificates("certificate", cert_file)?, private_key(key_file)?)
            .map_err(|error| key_pair_error(error, cert_file, key_file))?,
        None => builder.with_no_client_auth(),
    };
    // Session resumption would skip verifying the server's chain, which may have expired.
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

fn key_pair_error(error: rustls::Error, cert_file: &Path, key_file: &Path) -> String {
    match error {
        rustls::Error::InconsistentKeys(_) => {
            format!("the key in {} does not belong to the certificate in {}", key_file.display(), cert_file.display())
        }
        rustls::Error::InvalidCertificate(CertificateError::Other(why)) => {
            format!("cannot use the certificate in {}: {}", cert_file.display(), explain_certificate_error(&why))
        }
        error => format!("cannot use the certificate in {}: {error}", cert_file.display()),
    }
}

fn load_ca_file(ca_file: &Path, provider: &CryptoProvider) -> Result<TrustStore, String> {
    let mut trusted = TrustStore::new(provider.signature_verification_algorithms);
    for ca in certificates("CA", ca_file)? {
        trusted.add(ca).map_err(|error| format!("cannot use a CA certificate in {}: {error}", ca_file.display()))?;
    }
    Ok(trusted)
}

fn server_verifier(tls: &Tls, provider: Arc<CryptoProvider>) -> Result<Arc<dyn ServerCertVerifier>, String> {
    let trusted = match &tls.trusted_ca_file {
        Some(file) => load_ca_file(file, &provider)?,
        None if tls.auto_tls => return Ok(Arc::new(TrustAll(provider))),
        None => system_cas(&provider),
    };
    Ok(Arc::new(ServerVerifier { trusted, names: AllowedNames::new(&tls.allowed_cns, &tls.allowed_hostnames)? }))
}

fn client_verifier(tls: &Tls, provider: &CryptoProvider) -> Result<Option<ClientVerifier>, String> {
    // As in etcd, a CA file alone makes client certificates mandatory.
    let Some(ca_file) = &tls.trusted_ca_file else {
        if tls.client_cert_auth {
            return Err("--client-cert-auth needs --trusted-ca-file to verify certificates".into());
        }
        return Ok(None);
    };
    let trusted = load_ca_file(ca_file, provider)?;
    let revoked = match &tls.crl_file {
        Some(file) => revoked_serials(&read("revocation list", file)?)
            .map_err(|why| format!("{} is not a certificate revocation list: {why}", file.display()))?,
        None => Default::default(),
    };
    let names = AllowedNames::new(&tls.allowed_cns, &tls.allowed_hostnames)?;
    Ok(Some(ClientVerifier { subjects: trusted.subjects(), trusted, revoked, names }))
}

/// Reads all certificates of a PEM file, at least one. `kind` describes the file in errors.
pub fn certificates(kind: &str, path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let text = read(kind, path)?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&text).collect();
    match found {
        Ok(found) if found.is_empty() => Err(format!("{} contains no PEM certificate", path.display())),
        Ok(found) => Ok(found),
        Err(error) => Err(format!("{} is malformed PEM: {error}", path.display())),
    }
}

/// The private key of a PEM file.
pub fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, String> {
    let text = read("private key", path)?;
    PrivateKeyDer::from_pem_slice(&text).map_err(|error| match error {
        PemError::NoItemsFound => format!("{} contains no PEM private key (encrypted keys are not supported)", path.display()),
        error => format!("{} is malformed PEM: {error}", path.display()),
    })
}

fn read(kind: &str, path: &Path) -> Result<Vec<u8>, String> {
    let bytes = fs::read(path).map_err(|error| format!("cannot read the {kind} file {}: {error}", path.display()))?;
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
    let wanted = all.into_iter().filter(|(version, _)| (tls.min_version..=tls.max_version).contains(version));
    Ok(wanted.map(|(_, version)| version).collect())
}

/// A crypto provider with the named TLS 1.2 suites (all, if none is named) and all TLS 1.3 suites,
/// the fastest for this CPU first.
fn provider(names: &[String]) -> Result<CryptoProvider, String> {
    let mut provider = ring::default_provider();
    if !names.is_empty() {
        let wanted: Vec<CipherSuite> = names.iter().map(|name| suite(name)).collect::<Result<_, _>>()?;
        provider.cipher_suites.retain(|suite| suite.tls13().is_some() || wanted.contains(&suite.suite()));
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
        "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256" => CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
        "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384" => CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
        "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305" | "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256" => {
            CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256
        }
        "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256" => CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
        "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384" => CipherSuite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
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
