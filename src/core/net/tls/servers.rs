//! Verifies server certificates: against trusted CAs, or not at all with auto TLS.

use rustls::Error;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};

use super::names::AllowedNames;
use super::revocation::Revocations;
use super::x509::{Purpose, TrustStore, check_encoding, handshake_methods, verify_hostname};

/// Accepts a server whose certificate is signed by a trusted CA or is trusted directly, and is
/// valid for the host that was dialled.
#[derive(Debug)]
pub struct ServerVerifier {
    /// The trusted CAs.
    pub trusted: TrustStore,
    /// The revoked keys.
    pub revoked: Revocations,
    /// The names of which a server must have one.
    pub names: AllowedNames,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.trusted.verify(end_entity, intermediates, Purpose::Server, now)?;
        self.revoked.check(end_entity, intermediates)?;
        verify_hostname(end_entity, &server_name.to_str())?;
        self.names.check(end_entity)?;
        Ok(ServerCertVerified::assertion())
    }

    handshake_methods!();
}

/// Accepts any well-formed certificate, as etcd does with `--peer-auto-tls`: traffic is encrypted,
/// but the server is not authenticated.
#[derive(Debug)]
pub struct TrustAll;

impl ServerCertVerifier for TrustAll {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        for certificate in std::iter::once(end_entity).chain(intermediates) {
            check_encoding(certificate)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    handshake_methods!();
}
