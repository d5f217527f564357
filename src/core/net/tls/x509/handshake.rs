//! Verifies the signature by which the remote side of a handshake proves that it holds its
//! certificate's key. rustls's own functions refuse certificates that Go accepts, such as
//! version 1.

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::CertificateDer;
use rustls::{CertificateError, DigitallySignedStruct, Error, PeerMisbehaved, SignatureScheme};

use super::algorithm::{Algorithm, Hash};
use super::certificate::Certificate;
use super::key::{Curve, PublicKey};

/// The signature schemes that the remote side may use, in order of preference.
const SCHEMES: [(SignatureScheme, Algorithm); 10] = [
    (SignatureScheme::ECDSA_NISTP256_SHA256, Algorithm::Ecdsa(Hash::Sha256)),
    (SignatureScheme::ECDSA_NISTP384_SHA384, Algorithm::Ecdsa(Hash::Sha384)),
    (SignatureScheme::ECDSA_NISTP521_SHA512, Algorithm::Ecdsa(Hash::Sha512)),
    (SignatureScheme::ED25519, Algorithm::Ed25519),
    (SignatureScheme::RSA_PSS_SHA256, Algorithm::RsaPss(Hash::Sha256)),
    (SignatureScheme::RSA_PSS_SHA384, Algorithm::RsaPss(Hash::Sha384)),
    (SignatureScheme::RSA_PSS_SHA512, Algorithm::RsaPss(Hash::Sha512)),
    (SignatureScheme::RSA_PKCS1_SHA256, Algorithm::RsaPkcs1(Hash::Sha256)),
    (SignatureScheme::RSA_PKCS1_SHA384, Algorithm::RsaPkcs1(Hash::Sha384)),
    (SignatureScheme::RSA_PKCS1_SHA512, Algorithm::RsaPkcs1(Hash::Sha512)),
];

/// Implements the methods that rustls's two verifier traits have in common.
macro_rules! handshake_methods {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &rustls::pki_types::CertificateDer<'_>,
            signed: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            $crate::net::tls::x509::verify_tls12_signature(message, certificate, signed)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &rustls::pki_types::CertificateDer<'_>,
            signed: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            $crate::net::tls::x509::verify_tls13_signature(message, certificate, signed)
        }

        fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
            $crate::net::tls::x509::verify_schemes()
        }
    };
}
pub(crate) use handshake_methods;

/// The signature schemes to offer in a handshake.
pub fn verify_schemes() -> Vec<SignatureScheme> {
    SCHEMES.iter().map(|(scheme, _)| *scheme).collect()
}

/// Verifies a signature of TLS 1.2, in which an ECDSA scheme names only the hash.
pub fn verify_tls12_signature(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    verify(message, certificate, signed, |_, _| true)
}

/// Verifies a signature of TLS 1.3, in which an ECDSA scheme also names the curve, and RSA must use
/// PSS (RFC 8446 §4.2.3).
pub fn verify_tls13_signature(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    verify(message, certificate, signed, |key, algorithm| match (key, algorithm) {
        (PublicKey::Ecdsa(curve, _), Algorithm::Ecdsa(hash)) => {
            matches!(
                (curve, hash),
                (Curve::P256, Hash::Sha256)
                    | (Curve::P384, Hash::Sha384)
                    | (Curve::P521, Hash::Sha512)
            )
        }
        (_, algorithm) => !matches!(algorithm, Algorithm::RsaPkcs1(_)),
    })
}

fn verify(
    message: &[u8],
    certificate: &[u8],
    signed: &DigitallySignedStruct,
    is_allowed: fn(&PublicKey<'_>, Algorithm) -> bool,
) -> Result<HandshakeSignatureValid, Error> {
    let certificate = Certificate::parse_presented(certificate)?;
    let key = certificate.usable_key()?;
    let scheme = SCHEMES
        .iter()
        .find(|(scheme, algorithm)| *scheme == signed.scheme && is_allowed(key, *algorithm));
    let (_, algorithm) = scheme.ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
    if key.verifies(*algorithm, message, signed.signature()) {
        Ok(HandshakeSignatureValid::assertion())
    } else {
        Err(CertificateError::BadSignature.into())
    }
}
