//! The trusted certificates, and the search for a certification path that ends at one of them.

use std::cell::Cell;
use std::sync::Arc;
use std::{iter, ptr};

use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, DistinguishedName, Error, OtherError, RootCertStore};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath};

use super::certificate::Certificate;
use super::{Purpose, Rejection, path};

/// Most bytes of a rejected chain that are parsed to explain the rejection. Their signatures are not
/// verified, and the cost of checking name constraints is quadratic.
const MAX_DIAGNOSED_BYTES: usize = 12 * 1024;

/// The certificates of a CA file.
///
/// They are validated in each handshake, not when they are loaded: one may expire while the process
/// runs, and an unusable one must not affect the others.
#[derive(Debug)]
pub struct TrustStore {
    certificates: Vec<CertificateDer<'static>>,
    /// webpki's view of `certificates`, in the same order.
    anchors: RootCertStore,
    /// The signature algorithms for certificates and handshakes.
    pub algorithms: WebPkiSupportedAlgorithms,
}

impl TrustStore {
    /// Creates a store that trusts nothing.
    pub fn new(algorithms: WebPkiSupportedAlgorithms) -> TrustStore {
        TrustStore { certificates: Vec::new(), anchors: RootCertStore::empty(), algorithms }
    }

    /// Adds a trust anchor. Fails if it has no readable subject and key.
    pub fn add(&mut self, certificate: CertificateDer<'static>) -> Result<(), Error> {
        self.anchors.add(certificate.clone())?;
        self.certificates.push(certificate);
        Ok(())
    }

    /// The subjects of the trust anchors, from which a client chooses its certificate.
    pub fn subjects(&self) -> Vec<DistinguishedName> {
        self.anchors.subjects()
    }

    /// Verifies that a valid path leads from `leaf` to a trust anchor. The caller checks host names.
    ///
    /// As in Go, a leaf that is itself in the store needs no issuer. This supports one certificate
    /// from `openssl req -x509` that all members share.
    pub fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), Error> {
        if self.certificates.iter().any(|trusted| trusted == leaf) {
            validate([&leaf[..]], purpose, now)?;
        } else {
            self.find_path(leaf, intermediates, purpose, now)?;
        }
        // Go parses every certificate that is presented, even one that is not on the path.
        Ok(intermediates.iter().try_for_each(|der| Certificate::parse(der).map(drop))?)
    }

    /// Tries each correctly signed path until one is valid, so that a renewed CA works beside its
    /// expired predecessor. webpki bounds the search.
    fn find_path(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), Error> {
        let rejection = Cell::new(None);
        let validate_path = |path: &VerifiedPath<'_>| {
            let issuers: Vec<_> = path.intermediate_certificates().map(|issuer| issuer.der()).collect();
            let index = self.anchors.roots.iter().position(|anchor| ptr::eq(anchor, path.anchor()));
            let anchor = &self.certificates[index.expect("webpki returns one of the anchors that it was given")];
            let path = iter::once(&leaf[..]).chain(issuers.iter().map(|der| &der[..])).chain([&anchor[..]]);
            validate(path, purpose, now).map_err(|why| {
                rejection.set(Some(why));
                webpki::Error::UnknownIssuer
            })
        };
        let usage = match purpose {
            Purpose::Client => KeyUsage::client_auth(),
            Purpose::Server => KeyUsage::server_auth(),
        };
        let found = EndEntityCert::try_from(leaf).and_then(|leaf| {
            let (algorithms, anchors) = (self.algorithms.all, &self.anchors.roots);
            leaf.verify_for_usage(algorithms, anchors, intermediates, now, usage, None, Some(&validate_path)).map(drop)
        });
        found.map_err(|error| {
            let rejection = rejection.take().or_else(|| self.diagnose(&error, leaf, intermediates, purpose, now));
            rejection.map_or_else(|| to_rustls(error), Error::from)
        })
    }

    /// Names the certificate behind an error of webpki, which reports only the cause. It assumes that
    /// the chain was presented in order, and affects only the message.
    fn diagnose(
        &self,
        error: &webpki::Error,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Option<Rejection> {
        use webpki::Error as E;
        match error {
            // The leaf's validity has its own TLS alert, which tells the remote side the cause.
            E::CertExpired { .. } | E::CertNotValidYet { .. } if validate([&leaf[..]], purpose, now).is_err() => return None,
            E::CertExpired { .. }
            | E::CertNotValidYet { .. }
            | E::EndEntityUsedAsCa
            | E::PathLenConstraintViolated
            | E::NameConstraintViolation
            | E::UnsupportedCriticalExtension
            | E::RequiredEkuNotFoundContext(_) => {}
            _ => return None,
        }
        let presented = iter::once(leaf).chain(intermediates);
        if presented.clone().map(|der| der.len()).sum::<usize>() > MAX_DIAGNOSED_BYTES {
            return None;
        }
        let mut path: Vec<_> = presented.map_while(|der| Certificate::parse(der).ok()).collect();
        let top = &path.last()?.x509;
        if top.issuer().as_raw() != top.subject().as_raw() {
            let index = self.subjects().iter().position(|subject| subject.as_ref() == top.issuer().as_raw());
            path.extend(index.and_then(|index| Certificate::parse(&self.certificates[index]).ok()));
        }
        path::validate(&path, purpose, seconds(now)).err()
    }
}

fn validate<'a>(path: impl IntoIterator<Item = &'a [u8]>, purpose: Purpose, now: UnixTime) -> Result<(), Rejection> {
    let path: Vec<_> = path.into_iter().map(Certificate::parse).collect::<Result<_, _>>()?;
    path::validate(&path, purpose, seconds(now))
}

fn seconds(time: UnixTime) -> i64 {
    i64::try_from(time.as_secs()).unwrap_or(i64::MAX)
}

/// Converts the errors that have their own TLS alert or explanation.
fn to_rustls(error: webpki::Error) -> Error {
    use webpki::Error as E;
    Error::InvalidCertificate(match error {
        E::BadDer | E::BadDerTime | E::TrailingData(_) => CertificateError::BadEncoding,
        E::CertNotValidYet { time, not_before } => CertificateError::NotValidYetContext { time, not_before },
        E::CertExpired { time, not_after } => CertificateError::ExpiredContext { time, not_after },
        E::InvalidCertValidity => CertificateError::Expired,
        E::UnknownIssuer => CertificateError::UnknownIssuer,
        E::InvalidSignatureForPublicKey => CertificateError::BadSignature,
        E::RequiredEkuNotFoundContext(_) => CertificateError::InvalidPurpose,
        E::UnsupportedSignatureAlgorithmContext(context) => CertificateError::UnsupportedSignatureAlgorithmContext {
            signature_algorithm_id: context.signature_algorithm_id,
            supported_algorithms: context.supported_algorithms,
        },
        E::UnsupportedSignatureAlgorithmForPublicKeyContext(context) => {
            CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext {
                signature_algorithm_id: context.signature_algorithm_id,
                public_key_algorithm_id: context.public_key_algorithm_id,
            }
        }
        other => CertificateError::Other(OtherError(Arc::new(other))),
    })
}
