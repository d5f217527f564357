//! The names that a certificate must have, by `--client-cert-allowed-hostname` and similar flags.

use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use rustls::{CertificateError, Error, OtherError};

use super::x509::{common_name, verify_hostname};

/// The names of which a certificate must have one. If there are none, any name is allowed.
#[derive(Debug)]
pub struct AllowedNames {
    common_names: Vec<String>,
    hostnames: Vec<String>,
}

impl AllowedNames {
    /// As in etcd, a malformed host name is no error. It matches only itself.
    pub fn new(common_names: &[String], hostnames: &[String]) -> AllowedNames {
        AllowedNames { common_names: common_names.to_vec(), hostnames: hostnames.to_vec() }
    }

    /// Rejects a certificate without an allowed name.
    pub fn check(&self, certificate: &CertificateDer<'_>) -> Result<(), Error> {
        let (cause, flag) = if !self.common_names.is_empty() {
            let name = common_name(certificate).unwrap_or_default();
            if !name.is_empty() && self.common_names.contains(&name) {
                return Ok(());
            }
            (format!("its common name is {name:?}, not one of {:?}", self.common_names), "cn")
        } else if self.hostnames.is_empty()
            || self.hostnames.iter().any(|name| verify_hostname(certificate, name).is_ok())
        {
            return Ok(());
        } else {
            (format!("it is valid for none of {:?}", self.hostnames), "hostname")
        };
        let why = format!(
            "client certificate authentication failed: the certificate has no allowed name: {cause}: reissue it, or extend \
             --client-cert-allowed-{flag} (--peer-cert-allowed-{flag} for peers)"
        );
        Err(CertificateError::Other(OtherError(Arc::from(Box::<
            dyn std::error::Error + Send + Sync,
        >::from(why))))
        .into())
    }
}
