//! Decides whether a certificate chain is trusted, by the rules of Go's `crypto/x509`, which etcd
//! uses.
//!
//! ```text
//! trust.rs         the CA file, and the entry point for a chain
//! search.rs        finds certification paths and verifies their signatures
//! path.rs          the rules for one path: validity, basic constraints, key usages
//! constraints.rs   name constraints
//! policies.rs      policy constraints
//! identity.rs      host names and the common name
//! handshake.rs     the signature in a TLS handshake
//! certificate.rs   one parsed certificate, as strict about encodings as Go's parser
//! grammar.rs       the DER structure of certificates and extensions
//! uri.rs           the syntax of URIs in subject alternative names
//! algorithm.rs     signature algorithms and their identifiers
//! key.rs           public keys; verifies signatures with ring and the RustCrypto crates
//! text.rs          quotes the parts of a certificate in messages
//! ```
//!
//! rustls's usual verifier, webpki, follows the rules of the public web instead. It refuses
//! certificates that are common in private clusters, such as version 1 and leaves with `CA:TRUE`,
//! and does not validate the trust anchor.
//!
//! # Rules
//!
//! Members and the client commands apply these rules in every handshake. TLS sessions are never
//! resumed. Established connections stay open when a certificate expires or a CRL revokes it, and
//! close when its key is revoked (`docs/tls.md`).
//!
//! - Each certificate, including the trusted CA, must be within its validity period, have no
//!   unknown critical extension, and allow `clientAuth` or `serverAuth`, as needed, if it has an
//!   extended key usage.
//! - Each issuer, including the trusted CA, must have `CA:TRUE` (except a version 1 root), and
//!   `keyCertSign` if it has a key usage.
//! - Each certificate below an issuer must satisfy that issuer's path length and name constraints,
//!   and the policy constraints of intermediates.
//!
//! A certificate that is itself in the CA file needs no issuer. An unusable CA does not affect the
//! others in the file. The side that rejects a chain logs the reason:
//!
//! ```text
//! x509: certificate has expired or is not yet valid: certificate "CN=bramble-ca" expired at
//! 2026-01-01T00:00:00Z: renew it, ...
//! ```
//!
//! `docs/compatibility.md` compares the verdicts with etcd's.

mod algorithm;
mod certificate;
mod constraints;
mod grammar;
mod handshake;
mod identity;
mod key;
mod path;
mod policies;
mod search;
mod text;
mod trust;
mod uri;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::{ServerName, UnixTime};
use rustls::{CertificateError, OtherError};

use self::key::{MAX_PRESENTED_RSA_BITS, MIN_RSA_BITS};
use crate::time_text::rfc3339;

pub(crate) use certificate::{check_encoding, printable_subject, public_key};
pub(crate) use handshake::{
    handshake_methods, verify_schemes, verify_tls12_signature, verify_tls13_signature,
};
pub(crate) use identity::{common_name, verify_hostname};
pub(crate) use trust::TrustStore;

/// The side of a TLS connection that presents a chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Extended key usage `clientAuth`.
    Client,
    /// Extended key usage `serverAuth`.
    Server,
}

/// Why a chain is rejected: the certificate at fault, and the cause.
pub struct Rejection {
    /// The certificate's subject, from [`printable_subject`].
    subject: String,
    cause: Cause,
}

/// A rule that a certificate violates. Times are Unix times in seconds.
#[derive(Debug)]
enum Cause {
    /// Names the malformed part.
    Malformed(String),
    Expired {
        not_after: i64,
        now: i64,
    },
    NotValidYet {
        not_before: i64,
        now: i64,
    },
    /// Holds the extension's OID.
    UnhandledCriticalExtension(String),
    NotCa,
    NoCertSign,
    PathTooLong {
        limit: u32,
    },
    WrongPurpose(Purpose),
    RepeatedInPath,
    /// Holds a subject alternative name of a certificate below this CA.
    NameNotPermitted(String),
    NoValidPolicy,
    UnknownIssuer,
    /// A CA has the issuer's name, but its key did not sign this certificate.
    BadSignature,
    TooManyIssuers,
    /// Describes the key.
    UnsupportedKey(String),
    /// Names the algorithm of the certificate's signature.
    UnsupportedAlgorithm(String),
    WrongHost {
        host: String,
        valid_for: Vec<String>,
    },
}

impl Rejection {
    /// The rejection of bytes in which not even a subject can be found.
    fn unreadable() -> Rejection {
        Rejection { subject: "?".into(), cause: Cause::Malformed("DER encoding".into()) }
    }

    /// Like the conversion to a rustls error, for a leaf: its validity period has its own TLS
    /// alert.
    fn into_leaf_error(self) -> rustls::Error {
        let unix = |seconds: i64| {
            UnixTime::since_unix_epoch(Duration::from_secs(seconds.try_into().unwrap_or(0)))
        };
        rustls::Error::InvalidCertificate(match self.cause {
            Cause::Expired { not_after, now } => {
                CertificateError::ExpiredContext { time: unix(now), not_after: unix(not_after) }
            }
            Cause::NotValidYet { not_before, now } => CertificateError::NotValidYetContext {
                time: unix(now),
                not_before: unix(not_before),
            },
            _ => return self.into(),
        })
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "x509: {}: certificate \"{}\" {}",
            self.cause.go_phrase(),
            self.subject,
            self.cause
        )
    }
}

// rustls formats custom certificate errors with `Debug`.
impl fmt::Debug for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for Rejection {}

/// Causes that have their own TLS alert keep it, so that the remote side learns the cause.
impl From<Rejection> for rustls::Error {
    fn from(rejection: Rejection) -> rustls::Error {
        rustls::Error::InvalidCertificate(match rejection.cause {
            Cause::UnknownIssuer => CertificateError::UnknownIssuer,
            Cause::BadSignature => CertificateError::BadSignature,
            Cause::WrongHost { host, valid_for } => match ServerName::try_from(host) {
                Ok(expected) => {
                    CertificateError::NotValidForNameContext { expected, presented: valid_for }
                }
                Err(_) => CertificateError::NotValidForName,
            },
            _ => CertificateError::Other(OtherError(Arc::new(rejection))),
        })
    }
}

impl Cause {
    /// The words of Go's error, for which etcd's operators search.
    fn go_phrase(&self) -> &'static str {
        match self {
            Cause::Malformed(_) => "malformed certificate",
            Cause::Expired { .. } | Cause::NotValidYet { .. } => {
                "certificate has expired or is not yet valid"
            }
            Cause::UnhandledCriticalExtension(_) => "unhandled critical extension",
            Cause::NotCa | Cause::NoCertSign => {
                "parent certificate cannot sign this kind of certificate"
            }
            Cause::PathTooLong { .. } => "too many intermediates for path length constraint",
            Cause::WrongPurpose(_) => "certificate specifies an incompatible key usage",
            Cause::NameNotPermitted(_) => {
                "a root or intermediate certificate is not authorized to sign for this name"
            }
            Cause::NoValidPolicy => "no valid chains built",
            Cause::UnknownIssuer | Cause::BadSignature | Cause::RepeatedInPath => {
                "certificate signed by unknown authority"
            }
            Cause::TooManyIssuers => "signature check attempts limit reached",
            Cause::UnsupportedKey(_) | Cause::UnsupportedAlgorithm(_) => "cannot verify signature",
            Cause::WrongHost { .. } => "certificate is not valid for this name",
        }
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Cause::Malformed(part) => write!(f, "has a malformed {part}: reissue it"),
            Cause::Expired { not_after, now } => {
                write!(f, "expired at {}: renew it, or check the clock, which shows {}", rfc3339(*not_after), rfc3339(*now))
            }
            Cause::NotValidYet { not_before, now } => {
                write!(f, "is not valid before {}: check the clock, which shows {}", rfc3339(*not_before), rfc3339(*now))
            }
            Cause::UnhandledCriticalExtension(oid) => {
                write!(f, "has the unhandled critical extension {oid}: reissue it without that extension")
            }
            Cause::NotCa => f.write_str("is not a CA, but signed a certificate: reissue it with basicConstraints=CA:TRUE"),
            Cause::NoCertSign => f.write_str("may not sign certificates: reissue it with keyUsage=keyCertSign"),
            Cause::PathTooLong { limit } => {
                write!(f, "allows at most {limit} intermediate CAs below it: shorten the chain, or raise its pathlen")
            }
            Cause::WrongPurpose(purpose) => {
                let usage = match purpose {
                    Purpose::Client => "clientAuth",
                    Purpose::Server => "serverAuth",
                };
                write!(f, "is not for {usage}: reissue it with extendedKeyUsage={usage}")
            }
            Cause::RepeatedInPath => {
                f.write_str("has the subject and key of a certificate that it signed: add that certificate to the CA file")
            }
            Cause::NameNotPermitted(name) => {
                write!(f, "has name constraints that do not permit \"{name}\": reissue the certificate that has this name")
            }
            Cause::NoValidPolicy => {
                f.write_str("violates the policy constraints of its chain: reissue it with a policy that its CAs allow")
            }
            Cause::UnknownIssuer => f.write_str("has no trusted issuer: add its CA to the CA file"),
            Cause::BadSignature => f.write_str("is not signed by the key of the CA that it names: check the CA file"),
            Cause::TooManyIssuers => {
                write!(f, "has more than {} candidate issuers: remove unused certificates from its chain", search::MAX_STEPS)
            }
            Cause::UnsupportedKey(key) => write!(
                f,
                "has an unsupported key ({key}): reissue it with ECDSA on P-256, P-384 or P-521, Ed25519, or RSA with \
                 {MIN_RSA_BITS} to {MAX_PRESENTED_RSA_BITS} bits"
            ),
            Cause::UnsupportedAlgorithm(name) => {
                write!(f, "is signed with an insecure or unsupported algorithm ({name}): reissue it with SHA-256")
            }
            Cause::WrongHost { host, valid_for } => {
                let names = if valid_for.is_empty() { "no host".into() } else { valid_for.join(", ") };
                write!(f, "is valid for {names}, not {host}: add that name to its subject alternative names")
            }
        }
    }
}
