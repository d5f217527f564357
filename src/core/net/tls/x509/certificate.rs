//! One parsed certificate. Encodings that Go's `x509.ParseCertificate` refuses are errors here too.

use std::borrow::Cow;
use std::collections::HashSet;

use rustls::pki_types::CertificateDer;
use x509_parser::extensions::{GeneralName, ParsedExtension, X509Extension};
use x509_parser::prelude::{FromDer, X509Certificate};
use x509_parser::x509::X509Version;

use super::algorithm::Algorithm;
use super::key::{MAX_PRESENTED_RSA_BITS, PublicKey};
use super::text::{printable, printable_oid};
use super::{Cause, Rejection, constraints, grammar};

/// Finds an extension of a [`Certificate`] by its variant of `ParsedExtension`.
macro_rules! extension {
    ($certificate:expr, $variant:ident) => {
        $certificate.extensions().iter().find_map(|extension| match extension.parsed_extension() {
            x509_parser::extensions::ParsedExtension::$variant(value) => Some(value),
            _ => None,
        })
    };
}
pub(super) use extension;

/// A well-formed certificate: each extension occurs once, and those that Go reads have parsed.
pub struct Certificate<'a> {
    /// The parsed fields.
    pub x509: X509Certificate<'a>,
    key: PublicKey<'a>,
}

impl<'a> Certificate<'a> {
    /// Parses DER. The rejection names the malformed part.
    pub fn parse(der: &'a [u8]) -> Result<Certificate<'a>, Rejection> {
        let Ok(([], x509)) = X509Certificate::from_der(der) else {
            return Err(Rejection::unreadable());
        };
        let key = match &x509.tbs_certificate.subject_pki.subject_public_key.data {
            Cow::Borrowed(bits) if grammar::is_certificate(der) => {
                PublicKey::parse(x509.public_key(), bits)
            }
            _ => Err(Cause::Malformed("DER encoding".into())),
        };
        let key = key.map_err(|cause| Rejection { subject: printable_subject(&x509), cause })?;
        let certificate = Certificate { x509, key };
        match certificate.malformed_part() {
            Some(part) => Err(certificate.reject(Cause::Malformed(part))),
            None => Ok(certificate),
        }
    }

    /// Like [`Certificate::parse`], for a certificate from the remote side, whose key size is
    /// limited.
    pub fn parse_presented(der: &'a [u8]) -> Result<Certificate<'a>, Rejection> {
        let certificate = Certificate::parse(der)?;
        if certificate.key.rsa_bits() > Some(MAX_PRESENTED_RSA_BITS) {
            return Err(certificate.reject(Cause::UnsupportedKey(certificate.key.to_string())));
        }
        Ok(certificate)
    }

    /// The public key, if it can verify signatures.
    pub fn usable_key(&self) -> Result<&PublicKey<'a>, Rejection> {
        self.key.check_usable().map_err(|cause| self.reject(cause))?;
        Ok(&self.key)
    }

    /// Verifies that the key of `issuer` signed this certificate.
    pub fn verify_signature(&self, issuer: &Certificate<'_>) -> Result<(), Rejection> {
        let key = issuer.usable_key()?;
        let algorithm = Algorithm::identified_by(&self.x509.signature_algorithm)
            .map_err(|cause| self.reject(cause))?;
        let signature = &self.x509.signature_value;
        let is_valid = signature.unused_bits == 0
            && key.verifies(algorithm, self.x509.tbs_certificate.as_ref(), &signature.data);
        if is_valid { Ok(()) } else { Err(self.reject(Cause::BadSignature)) }
    }

    /// Whether both certificates have the same subject, key and alternative names. A path may hold
    /// only one of them (RFC 4158 §5.2).
    pub fn is_same_entity(&self, other: &Certificate<'_>) -> bool {
        self.x509.subject().as_raw() == other.x509.subject().as_raw()
            && self.x509.public_key().raw == other.x509.public_key().raw
            && self.alternative_names() == other.alternative_names()
    }

    /// The extensions. Go ignores any in a certificate before version 3.
    pub fn extensions(&self) -> &[X509Extension<'a>] {
        if self.x509.version() == X509Version::V3 { self.x509.extensions() } else { &[] }
    }

    /// A rejection that names this certificate.
    pub fn reject(&self, cause: Cause) -> Rejection {
        Rejection { subject: printable_subject(&self.x509), cause }
    }

    /// The subject alternative names.
    pub fn alternative_names(&self) -> &[GeneralName<'a>] {
        extension!(self, SubjectAlternativeName).map_or(&[], |names| &names.general_names)
    }

    /// The OID of a critical extension whose meaning is not enforced (RFC 5280 §4.2).
    pub fn unhandled_critical_extension(&self) -> Option<String> {
        let unhandled = self
            .extensions()
            .iter()
            .find(|extension| extension.critical && !is_handled(extension))?;
        Some(printable_oid(&unhandled.oid))
    }

    fn malformed_part(&self) -> Option<String> {
        if self.x509.raw_serial().first().is_none_or(|byte| byte & 0x80 != 0) {
            return Some("serial number (it is negative)".into());
        }
        if self.x509.version().0 > X509Version::V3.0 {
            return Some("version".into());
        }
        if self.x509.signature_algorithm != self.x509.tbs_certificate.signature {
            return Some("signature algorithm (its two identifiers differ)".into());
        }
        let mut seen = HashSet::new();
        let mut extensions = self.extensions().iter();
        let malformed = extensions.find(|extension| {
            !seen.insert(extension.oid.as_bytes()) || !is_well_formed(extension)
        })?;
        Some(format!("or repeated extension {}", printable_oid(&malformed.oid)))
    }
}

/// Fails if Go would not parse `der` in a handshake, whether or not it verifies the chain.
pub fn check_encoding(der: &CertificateDer<'_>) -> Result<(), Rejection> {
    Certificate::parse_presented(der).map(drop)
}

/// The `subjectPublicKey` of a certificate: an elliptic curve point, an `RSAPublicKey` or an
/// Ed25519 key.
pub fn public_key(der: &CertificateDer<'_>) -> Result<Vec<u8>, Rejection> {
    Ok(Certificate::parse(der)?.x509.public_key().subject_public_key.data.to_vec())
}

fn is_handled(extension: &X509Extension<'_>) -> bool {
    match extension.parsed_extension() {
        ParsedExtension::SubjectAlternativeName(names) => {
            names.general_names.iter().any(constraints::is_supported)
        }
        ParsedExtension::NameConstraints(subtrees) => {
            constraints::bases(subtrees).all(constraints::is_supported)
        }
        _ => grammar::is_extension_value(extension.oid.as_bytes(), extension.value).is_some(),
    }
}

fn is_well_formed(extension: &X509Extension<'_>) -> bool {
    let oid = extension.oid.as_bytes();
    let Some(is_grammatical) = grammar::is_extension_value(oid, extension.value) else {
        return true;
    };
    // The verdict does not depend on the values of these four, so x509-parser need not understand
    // them.
    match oid {
        // The key identifiers and authorityInfoAccess (RFC 5280 §4.2.1.1, §4.2.1.2 and §4.2.2.1).
        [0x55, 0x1d, 14 | 35] | [0x2b, ..] => is_grammatical && !extension.critical,
        // cRLDistributionPoints
        [0x55, 0x1d, 31] => is_grammatical,
        _ => is_grammatical && has_valid_value(extension),
    }
}

fn has_valid_value(extension: &X509Extension<'_>) -> bool {
    match extension.parsed_extension() {
        ParsedExtension::ParseError { .. } | ParsedExtension::UnsupportedExtension { .. } => false,
        ParsedExtension::SubjectAlternativeName(names) => {
            names.general_names.iter().all(constraints::is_valid_name)
        }
        ParsedExtension::NameConstraints(subtrees) => {
            constraints::bases(subtrees).next().is_some()
                && constraints::bases(subtrees).all(constraints::is_valid_base)
        }
        ParsedExtension::CertificatePolicies(policies) => {
            let mut seen = HashSet::new();
            policies.iter().all(|policy| seen.insert(policy.policy_id.as_bytes()))
        }
        _ => true,
    }
}

/// The subject of a certificate, such as `O=home, CN=pi1`, safe for a log or a terminal.
pub fn printable_subject(certificate: &X509Certificate<'_>) -> String {
    printable(&certificate.subject().to_string())
}
