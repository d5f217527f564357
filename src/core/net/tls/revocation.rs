//! The file of `--client-crl-file` or `--peer-crl-file`: X.509 CRLs, or a [`KeyList`].
//!
//! As in etcd, a CRL applies only to the handshakes of a listener. A revoked key is also refused on
//! outbound connections, and [`super::revocable`] closes its established ones.

use std::collections::HashSet;
use std::iter;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use rustls::{CertificateError, Error};
use x509_parser::prelude::{FromDer, X509Certificate};
use x509_parser::revocation_list::CertificateRevocationList;

use crate::text_file;

use super::key_list::{Fingerprint, KeyList};

/// The contents of the file.
#[derive(Debug, Default)]
pub struct Revocations {
    /// Serial numbers of revoked certificates.
    serials: HashSet<Vec<u8>>,
    /// Keys whose certificates are all revoked.
    pub keys: KeyList,
}

impl Revocations {
    /// Parses the file.
    pub fn parse(file: &[u8]) -> Result<Revocations, String> {
        let text = text_file::decode(file);
        if KeyList::is_key_list(&text) {
            return Ok(Revocations { keys: KeyList::parse(&text)?, serials: HashSet::new() });
        }
        Ok(Revocations { serials: revoked_serials(file)?, keys: KeyList::default() })
    }

    /// Drops the serial numbers, which do not apply to servers.
    pub fn for_servers(self) -> Revocations {
        Revocations { serials: HashSet::new(), ..self }
    }

    /// The revoked serial numbers and keys, in no particular order.
    pub(super) fn entries(&self) -> Vec<&[u8]> {
        self.serials
            .iter()
            .map(Vec::as_slice)
            .chain(self.keys.0.keys().map(Fingerprint::as_bytes))
            .collect()
    }

    /// Rejects a chain that has a revoked certificate.
    pub fn check(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> Result<(), Error> {
        if self.serials.is_empty() && self.keys.0.is_empty() {
            return Ok(());
        }
        for certificate in iter::once(end_entity).chain(intermediates) {
            let (_, parsed) = X509Certificate::from_der(certificate)
                .map_err(|_| CertificateError::BadEncoding)?;
            let serial = without_leading_zeros(parsed.raw_serial());
            if self.serials.contains(&serial)
                || self.keys.contains(&Fingerprint::of_key(parsed.public_key().raw))
            {
                return Err(CertificateError::Revoked.into());
            }
        }
        Ok(())
    }
}

/// The serial numbers in a CRL file, PEM or DER. As in etcd, the CRL's issuer and signature are not
/// checked: write access to the file is enough to revoke a certificate.
fn revoked_serials(file: &[u8]) -> Result<HashSet<Vec<u8>>, String> {
    let is_pem = file.trim_ascii_start().starts_with(b"-----BEGIN");
    let lists = if is_pem {
        CertificateRevocationListDer::pem_slice_iter(file)
            .collect::<Result<_, _>>()
            .map_err(|error| error.to_string())?
    } else {
        vec![CertificateRevocationListDer::from(file)]
    };
    if lists.is_empty() {
        return Err("it has no X509 CRL section".into());
    }
    let mut serials = HashSet::new();
    for list in &lists {
        let (_, list) =
            CertificateRevocationList::from_der(list).map_err(|error| error.to_string())?;
        serials.extend(
            list.iter_revoked_certificates()
                .map(|revoked| without_leading_zeros(revoked.raw_serial())),
        );
    }
    Ok(serials)
}

/// DER prefixes a zero byte to integers whose high bit is set.
fn without_leading_zeros(number: &[u8]) -> Vec<u8> {
    number.iter().copied().skip_while(|byte| *byte == 0).collect()
}
