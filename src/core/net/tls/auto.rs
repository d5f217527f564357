//! `--auto-tls`: a self-signed certificate in the data directory, reused until it expires. The
//! files have the same paths as etcd's, so either server can use the other's.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, KeyUsagePurpose,
};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::files;
use crate::config::Tls;
use crate::error::Fault;
use crate::host::{MIN_VALID_UNIX_TIME, unix_time};
use crate::pending_file::PendingFile;

const YEAR: Duration = Duration::from_hours(365 * 24);

/// Returns `tls`, with a self-signed certificate filled in if it enables auto TLS and names no
/// certificate.
///
/// The certificate is stored in `dir` (`<data-dir>/fixtures/client` or `.../peer`), and is valid
/// for the names and addresses in `hosts`.
pub fn with_auto_certificate(tls: &Tls, dir: &Path, hosts: &[String]) -> Result<Tls, Fault> {
    if !tls.auto_tls {
        return Ok(tls.clone());
    }
    if tls.cert_file.is_some() || tls.key_file.is_some() {
        log::warn!("ignoring --auto-tls because a certificate is configured");
        return Ok(tls.clone());
    }
    let files = Files { cert: dir.join("cert.pem"), key: dir.join("key.pem") };
    if !files.are_usable() {
        // If the wall clock is not set yet, an expiry counted from it would already be in the past.
        let years =
            (unix_time() >= MIN_VALID_UNIX_TIME).then_some(tls.self_signed_validity_years.max(1));
        files.create(dir, hosts, years).map_err(|why| {
            Fault::new(format!(
                "cannot generate a self-signed certificate in {}: {why}",
                dir.display()
            ))
        })?;
        let validity = years
            .map_or("unlimited, because the clock is not set".to_owned(), |years| {
                format!("{years} year(s)")
            });
        log::warn!(path:% = files.cert.display(), hosts:% = hosts.join(","), validity:% = validity; "generated a self-signed certificate");
    }
    Ok(Tls { cert_file: Some(files.cert), key_file: Some(files.key), ..tls.clone() })
}

struct Files {
    cert: PathBuf,
    key: PathBuf,
}

impl Files {
    /// Whether the files exist and form a pair, and the certificate has not expired.
    fn are_usable(&self) -> bool {
        if !self.cert.exists() && !self.key.exists() {
            return false;
        }
        match self.expiry() {
            Ok(expiry) if expiry > unix_time() => true,
            Ok(_) => {
                log::warn!(path:% = self.cert.display(); "replacing the expired self-signed certificate");
                false
            }
            Err(why) => {
                log::warn!(error:% = why; "replacing the unusable self-signed certificate; keeping its files as *.old");
                // The cause may be repairable, and clients may trust this certificate. A missing
                // file is no error.
                for path in [&self.cert, &self.key] {
                    _ = fs::rename(path, path.with_extension("old"));
                }
                false
            }
        }
    }

    fn expiry(&self) -> Result<Duration, String> {
        let chain = files::key_pair(&self.cert, &self.key)?.cert;
        let (_, parsed) =
            X509Certificate::from_der(&chain[0]).map_err(|error| error.to_string())?;
        Ok(Duration::from_secs(u64::try_from(parsed.validity().not_after.timestamp()).unwrap_or(0)))
    }

    fn create(&self, dir: &Path, hosts: &[String], years: Option<u32>) -> Result<(), String> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
            .map_err(|error| error.to_string())?;
        let certificate =
            params(hosts, years)?.self_signed(&key).map_err(|error| error.to_string())?;
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(dir)
            .map_err(|error| error.to_string())?;
        // Write the key first: a certificate without its key would look like a corrupt pair.
        replace(&self.key, key.serialize_pem().as_bytes(), 0o600)
            .map_err(|error| error.to_string())?;
        replace(&self.cert, certificate.pem().as_bytes(), 0o644).map_err(|error| error.to_string())
    }
}

fn params(hosts: &[String], years: Option<u32>) -> Result<CertificateParams, String> {
    let mut params = CertificateParams::new(hosts).map_err(|error| error.to_string())?;
    let mut name = DistinguishedName::new();
    name.push(DnType::OrganizationName, "etcd");
    params.distinguished_name = name;
    // Clients that trust this file use it as a CA.
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![
        KeyUsagePurpose::DigitalSignature,
        KeyUsagePurpose::KeyEncipherment,
        KeyUsagePurpose::KeyCertSign,
        KeyUsagePurpose::CrlSign,
    ];
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    // Valid since 1970, for clients whose clock is not set yet.
    params.not_before = UNIX_EPOCH.into();
    // Without `years`, rcgen's default expiry applies: the year 4096.
    if let Some(years) = years {
        params.not_after = (UNIX_EPOCH + unix_time() + YEAR * years).into();
    }
    Ok(params)
}

/// Replaces a file atomically.
fn replace(path: &Path, bytes: &[u8], mode: u32) -> Result<(), Fault> {
    PendingFile::with_contents(path, bytes, mode)?.commit()
}
