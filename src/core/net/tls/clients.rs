//! Verifies client certificates: signed by a trusted CA, not revoked, and with an allowed name.

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DistinguishedName, Error};

use super::names::AllowedNames;
use super::revocation::Revocations;
use super::x509::{Purpose, TrustStore, handshake_methods};

/// Verifies clients by etcd's rules.
#[derive(Debug)]
pub struct ClientVerifier {
    /// The trusted CAs.
    pub trusted: TrustStore,
    /// The subjects of `trusted`.
    pub subjects: Vec<DistinguishedName>,
    /// The revoked certificates and keys.
    pub revoked: Revocations,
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
        self.revoked.check(end_entity, intermediates)?;
        self.names.check(end_entity)?;
        Ok(ClientCertVerified::assertion())
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn client_auth_mandatory(&self) -> bool {
        true
    }

    handshake_methods!();
}
