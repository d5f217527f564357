//! The names that a certificate must have, by `--client-cert-allowed-hostname` and similar flags.

use std::sync::Arc;

use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, Error, OtherError};
use x509_parser::prelude::{FromDer, X509Certificate};

/// The names of which a certificate must have one. If there are none, any name is allowed.
#[derive(Debug)]
pub struct AllowedNames {
    common_names: Vec<String>,
    hostnames: Vec<ServerName<'static>>,
}

impl AllowedNames {
    /// Fails if a host name is malformed.
    pub fn new(common_names: &[String], hostnames: &[String]) -> Result<AllowedNames, String> {
        let names = hostnames.iter().map(|name| {
            ServerName::try_from(name.clone()).map_err(|_| format!("{name:?} is neither a host name nor an IP address"))
        });
        Ok(AllowedNames { common_names: common_names.to_vec(), hostnames: names.collect::<Result<_, _>>()? })
    }

    /// Rejects a certificate without an allowed name.
    pub fn check(&self, certificate: &CertificateDer<'_>) -> Result<(), Error> {
        let is_allowed = if !self.common_names.is_empty() {
            common_name(certificate).is_some_and(|name| self.common_names.contains(&name))
        } else if !self.hostnames.is_empty() {
            let parsed = ParsedCertificate::try_from(certificate)?;
            self.hostnames.iter().any(|name| verify_server_name(&parsed, name).is_ok())
        } else {
            true
        };
        if is_allowed { Ok(()) } else { Err(refused("certificate authentication failed: the certificate has no allowed name")) }
    }
}

fn refused(why: &'static str) -> Error {
    CertificateError::Other(OtherError(Arc::from(Box::<dyn std::error::Error + Send + Sync>::from(why)))).into()
}

/// The common name of a certificate, if any. As in Go, the last of several counts.
pub fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    let name = parsed.subject().iter_common_name().last()?.as_str().ok()?;
    (!name.is_empty()).then(|| name.to_owned())
}
