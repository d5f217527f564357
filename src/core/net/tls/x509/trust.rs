//! The trusted certificates.

use rustls::DistinguishedName;
use rustls::pki_types::{CertificateDer, UnixTime};
use x509_parser::certificate::X509CertificateParser;
use x509_parser::nom::Parser;

use super::certificate::Certificate;
use super::search::Search;
use super::{Purpose, Rejection, path};

/// The certificates of a CA file.
///
/// They are validated in each handshake, not when they are loaded: one may expire while the process
/// runs, and an unusable one must not affect the others.
#[derive(Debug, Default)]
pub struct TrustStore {
    anchors: Vec<Anchor>,
}

#[derive(Debug)]
struct Anchor {
    /// The DER of the subject.
    subject: Vec<u8>,
    der: CertificateDer<'static>,
}

impl TrustStore {
    /// Adds a trust anchor, unless it is already present. Fails if it has no readable subject.
    pub fn add(&mut self, der: CertificateDer<'static>) -> Result<(), Rejection> {
        let parsed = X509CertificateParser::new().with_deep_parse_extensions(false).parse(&der);
        let subject = parsed.map_err(|_| Rejection::unreadable())?.1.subject().as_raw().to_vec();
        if !self.contains(&der) {
            self.anchors.push(Anchor { subject, der });
        }
        Ok(())
    }

    /// The subjects of the trust anchors, from which a client chooses its certificate.
    pub fn subjects(&self) -> Vec<DistinguishedName> {
        self.anchors.iter().map(|anchor| anchor.subject.clone().into()).collect()
    }

    /// Verifies that a valid path leads from `leaf` to a trust anchor. The caller checks host
    /// names.
    ///
    /// As in Go, a leaf that is itself in the store needs no issuer. This supports one certificate
    /// from `openssl req -x509` that all members share.
    pub fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        let is_trusted = self.contains(leaf);
        let leaf = Certificate::parse_presented(leaf)?;
        // Go parses every certificate that is presented, even one that is not on the path.
        let mut issuers = Vec::new();
        for (index, der) in intermediates.iter().enumerate() {
            if !intermediates[..index].contains(der) {
                issuers.push(Certificate::parse_presented(der)?);
            }
        }
        path::check_validity(&leaf, now).map_err(|cause| leaf.reject(cause).into_leaf_error())?;
        if is_trusted {
            path::validate(&[&leaf], purpose, now)?;
        } else {
            Search::new(&|subject| self.named(subject), &issuers, purpose, now).run(&leaf)?;
        }
        Ok(())
    }

    /// The DER of each trust anchor with this subject, in the order of the CA file.
    fn named(&self, subject: &[u8]) -> Vec<&[u8]> {
        self.anchors
            .iter()
            .filter(|anchor| anchor.subject == subject)
            .map(|anchor| &anchor.der[..])
            .collect()
    }

    fn contains(&self, der: &CertificateDer<'_>) -> bool {
        self.anchors.iter().any(|anchor| anchor.der == *der)
    }
}
