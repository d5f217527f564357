//! Verifies client certificates: signed by a trusted CA, not revoked, and with an allowed name.

use std::collections::HashSet;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use x509_parser::prelude::{FromDer, X509Certificate};
use x509_parser::revocation_list::CertificateRevocationList;

use super::names::AllowedNames;
use super::x509::{Purpose, TrustStore, verify_schemes, verify_tls12_signature, verify_tls13_signature};

/// Verifies clients by etcd's rules.
#[derive(Debug)]
pub struct ClientVerifier {
    /// The trusted CAs.
    pub trusted: TrustStore,
    /// The subjects of `trusted`.
    pub subjects: Vec<DistinguishedName>,
    /// Serial numbers of revoked certificates.
    pub revoked: HashSet<Vec<u8>>,
    /// The names of which a client must have one.
    pub names: AllowedNames,
}

impl ClientCertVerifier for ClientVerifier {
    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.trusted.verify(end_entity, intermediates, Purpose::Client, now)?;
        for certificate in std::iter::once(end_entity).chain(intermediates) {
            if !self.revoked.is_empty() && self.revoked.contains(&serial(certificate)?) {
                return Err(CertificateError::Revoked.into());
            }
        }
        self.names.check(end_entity)?;
        Ok(ClientCertVerified::assertion())
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn client_auth_mandatory(&self) -> bool {
        true
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        verify_schemes()
    }
}

fn serial(certificate: &CertificateDer<'_>) -> Result<Vec<u8>, Error> {
    let (_, parsed) = X509Certificate::from_der(certificate).map_err(|_| CertificateError::BadEncoding)?;
    Ok(without_leading_zeros(parsed.raw_serial()))
}

/// The serial numbers in a CRL file, PEM or DER. As in etcd, the CRL's issuer and signature are not
/// checked: write access to the file is enough to revoke a certificate.
pub fn revoked_serials(file: &[u8]) -> Result<HashSet<Vec<u8>>, String> {
    let is_pem = file.trim_ascii_start().starts_with(b"-----BEGIN");
    let lists = if is_pem {
        CertificateRevocationListDer::pem_slice_iter(file).collect::<Result<_, _>>().map_err(|error| error.to_string())?
    } else {
        vec![CertificateRevocationListDer::from(file)]
    };
    if lists.is_empty() {
        return Err("it has no X509 CRL section".into());
    }
    let mut serials = HashSet::new();
    for list in &lists {
        let (_, list) = CertificateRevocationList::from_der(list).map_err(|error| error.to_string())?;
        serials.extend(list.iter_revoked_certificates().map(|revoked| without_leading_zeros(revoked.raw_serial())));
    }
    Ok(serials)
}

/// DER prefixes a zero byte to integers whose high bit is set.
fn without_leading_zeros(number: &[u8]) -> Vec<u8> {
    number.iter().copied().skip_while(|byte| *byte == 0).collect()
}
