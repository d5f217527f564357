//! One parsed certificate. Encodings that Go's `x509.ParseCertificate` refuses are errors here too.

use std::collections::HashSet;

use time::OffsetDateTime;
use x509_parser::asn1_rs::{Any, Tag};
use x509_parser::extensions::{GeneralName, ParsedExtension, X509Extension};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::{Cause, Rejection, constraints};

/// Longest text from a certificate that a message quotes, in characters.
const MAX_QUOTED_CHARS: usize = 200;

/// Finds an extension of a [`Certificate`] by its variant of `ParsedExtension`.
macro_rules! extension {
    ($certificate:expr, $variant:ident) => {
        $certificate.x509.extensions().iter().find_map(|extension| match extension.parsed_extension() {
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
}

impl<'a> Certificate<'a> {
    /// Parses DER. The rejection names the malformed part.
    pub fn parse(der: &'a [u8]) -> Result<Certificate<'a>, Rejection> {
        let Ok(([], x509)) = X509Certificate::from_der(der) else {
            return Err(Rejection { subject: "?".into(), cause: Cause::Malformed("DER encoding".into()) });
        };
        let certificate = Certificate { x509 };
        match certificate.malformed_part() {
            Some(part) => Err(certificate.reject(Cause::Malformed(part))),
            None => Ok(certificate),
        }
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
        let unhandled = self.x509.extensions().iter().find(|extension| extension.critical && !is_handled(extension))?;
        Some(printable(&unhandled.oid.to_id_string()))
    }

    fn malformed_part(&self) -> Option<String> {
        if self.x509.raw_serial().first().is_none_or(|byte| byte & 0x80 != 0) {
            return Some("serial number (it is negative)".into());
        }
        let mut attributes = self.x509.subject().iter_attributes().chain(self.x509.issuer().iter_attributes());
        if !attributes.all(|attribute| is_valid_string(attribute.attr_value())) {
            return Some("subject or issuer".into());
        }
        let mut seen = HashSet::new();
        let mut extensions = self.x509.extensions().iter();
        let malformed = extensions.find(|extension| !seen.insert(extension.oid.as_bytes()) || !is_well_formed(extension))?;
        Some(format!("or repeated extension {}", printable(&malformed.oid.to_id_string())))
    }
}

/// Whether Go parses this extension. It skips any other that is not critical.
fn is_known(extension: &X509Extension<'_>) -> bool {
    const AUTHORITY_INFO_ACCESS: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 1, 1];
    // 0x55 0x1d is the arc 2.5.29 of RFC 5280 §4.2.1.
    matches!(extension.oid.as_bytes(), [0x55, 0x1d, 14 | 15 | 17 | 19 | 30..=33 | 35..=37 | 54] | AUTHORITY_INFO_ACCESS)
}

fn is_handled(extension: &X509Extension<'_>) -> bool {
    match extension.parsed_extension() {
        ParsedExtension::SubjectAlternativeName(names) => names.general_names.iter().any(constraints::is_supported),
        ParsedExtension::NameConstraints(subtrees) => constraints::bases(subtrees).all(constraints::is_supported),
        _ => is_known(extension),
    }
}

fn is_well_formed(extension: &X509Extension<'_>) -> bool {
    match extension.parsed_extension() {
        ParsedExtension::ParseError { .. } | ParsedExtension::UnsupportedExtension { .. } => !is_known(extension),
        // RFC 5280 §4.2.1.1, §4.2.1.2 and §4.2.2.1.
        ParsedExtension::AuthorityKeyIdentifier(_)
        | ParsedExtension::SubjectKeyIdentifier(_)
        | ParsedExtension::AuthorityInfoAccess(_) => !extension.critical,
        ParsedExtension::SubjectAlternativeName(names) => names.general_names.iter().all(constraints::is_valid_name),
        ParsedExtension::NameConstraints(subtrees) => {
            constraints::bases(subtrees).next().is_some() && constraints::bases(subtrees).all(constraints::is_valid_base)
        }
        ParsedExtension::CertificatePolicies(policies) => {
            let mut seen = HashSet::new();
            policies.iter().all(|policy| seen.insert(policy.policy_id.as_bytes()))
        }
        _ => true,
    }
}

/// Whether the value of a name attribute is a string of a type that Go reads.
fn is_valid_string(value: &Any<'_>) -> bool {
    let bytes = value.data;
    match value.tag() {
        Tag::T61String => true,
        Tag::Utf8String => str::from_utf8(bytes).is_ok(),
        Tag::Ia5String => bytes.is_ascii(),
        Tag::NumericString => bytes.iter().all(|byte| byte.is_ascii_digit() || *byte == b' '),
        // Go tolerates `*` and `&`, which X.680 does not allow.
        Tag::PrintableString => bytes.iter().all(|byte| byte.is_ascii_alphanumeric() || b" '()+,-./:=?*&".contains(byte)),
        Tag::BmpString => {
            let (units, rest) = bytes.as_chunks();
            let is_character =
                |unit: &[u8; 2]| !matches!(u16::from_be_bytes(*unit), 0xd800..=0xdfff | 0xfdd0..=0xfdef | 0xfffe..);
            rest.is_empty() && units.iter().all(is_character)
        }
        _ => false,
    }
}

/// The subject of a certificate, such as `O=home, CN=pi1`, safe for a log or a terminal.
pub fn printable_subject(certificate: &X509Certificate<'_>) -> String {
    printable(&certificate.subject().to_string())
}

/// Truncates and escapes text from a certificate, which the remote side controls.
pub fn printable(text: &str) -> String {
    text.chars().take(MAX_QUOTED_CHARS).collect::<String>().escape_debug().to_string()
}

/// Formats a Unix time in seconds as RFC 3339, in UTC.
pub fn rfc3339(unix_time: i64) -> String {
    let Ok(time) = OffsetDateTime::from_unix_timestamp(unix_time) else { return format!("Unix time {unix_time}") };
    let (month, (hour, minute, second)) = (u8::from(time.month()), time.to_hms());
    format!("{:04}-{month:02}-{:02}T{hour:02}:{minute:02}:{second:02}Z", time.year(), time.day())
}
