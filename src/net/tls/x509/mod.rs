//! Decides whether a certificate chain is trusted, by the rules of Go's `crypto/x509`, which etcd
//! uses.
//!
//! ```text
//! trust.rs         the CA file; finds certification paths and verifies their signatures, with webpki
//! certificate.rs   one parsed certificate, as strict about encodings as Go's parser
//! path.rs          the rules for one path: validity, basic constraints, key usages
//! constraints.rs   name constraints
//! policies.rs      policy constraints
//! uri.rs           the syntax of URIs in subject alternative names
//! ```
//!
//! webpki reduces a trust anchor to its name, key and name constraints, as RFC 5280 §6.1.1 allows.
//! Go validates it like any other issuer. The rules here cover the whole path, and do not rely on
//! webpki for anything but the chaining of names and signatures.

mod certificate;
mod constraints;
mod path;
mod policies;
mod trust;
mod uri;

use std::fmt;
use std::sync::Arc;

use rustls::{CertificateError, OtherError};

pub use certificate::{printable_subject, rfc3339};
pub use trust::TrustStore;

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
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "x509: certificate \"{}\" {}", self.subject, self.cause)
    }
}

// rustls formats custom certificate errors with `Debug`.
impl fmt::Debug for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for Rejection {}

impl From<Rejection> for rustls::Error {
    fn from(rejection: Rejection) -> rustls::Error {
        CertificateError::Other(OtherError(Arc::new(rejection))).into()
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
                write!(f, "specifies an incompatible key usage: reissue it with extendedKeyUsage={usage}")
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
        }
    }
}
