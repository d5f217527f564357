//! Explains a failed handshake to an operator. Each explanation starts with the text that Go gives
//! for the same failure, which etcd's users search for, and goes on to the cause and the remedy.

use std::io;
use std::path::PathBuf;

use rustls::{
    AlertDescription as Alert, CertificateError, Error, InvalidMessage, PeerIncompatible,
};

use crate::config::Tls;
use crate::time_text::rfc3339;

/// The local end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// A listener for clients or metrics.
    ClientListener,
    /// A listener for peers.
    PeerListener,
    /// A member that connects to a peer.
    PeerDialer,
    /// A client of a server, such as a command.
    Client,
    /// A client of an S3 server.
    BucketClient,
}

/// The words and flags that differ between roles.
struct Terms {
    /// The remote end.
    remote: &'static str,
    /// The owner of the local certificate and clock.
    local: &'static str,
    ca_flag: &'static str,
    cert_flag: &'static str,
    /// Where the remote end keeps its trusted CAs.
    remote_cas: &'static str,
    /// The flags that give the connecting end a certificate.
    client_pair_flags: &'static str,
}

const CLIENT_LISTENER: Terms = Terms {
    remote: "client",
    local: "this member",
    ca_flag: "--trusted-ca-file",
    cert_flag: "--cert-file",
    remote_cas: "the client's CA file (--cacert)",
    client_pair_flags: "the client's --cert and --key",
};
const PEER: Terms = Terms {
    remote: "peer",
    local: "this member",
    ca_flag: "--peer-trusted-ca-file",
    cert_flag: "--peer-cert-file",
    remote_cas: "the peer's --peer-trusted-ca-file",
    client_pair_flags: "--peer-cert-file and --peer-key-file on every member",
};
const CLIENT: Terms = Terms {
    remote: "server",
    local: "this client",
    ca_flag: "--cacert",
    cert_flag: "--cert",
    remote_cas: "the server's --trusted-ca-file",
    client_pair_flags: "--cert and --key",
};
const BUCKET_CLIENT: Terms = Terms {
    remote: "server",
    local: "this machine",
    ca_flag: "the URL's ca-file (or AWS_CA_BUNDLE)",
    cert_flag: "a client certificate",
    remote_cas: "the server's CAs",
    client_pair_flags: "the server to accept clients without one",
};

/// Explains to an operator why a handshake with a peer failed. With TLS 1.3, the error may come
/// from the first read.
pub fn explain_connect_error(error: &io::Error) -> String {
    explain(error, Role::PeerDialer, None)
}

/// Explains an error of a TLS stream, naming the files of `tls` if it is given. An error that is
/// not about TLS keeps its text.
pub fn explain(error: &io::Error, role: Role, tls: Option<&Tls>) -> String {
    let terms = match role {
        Role::ClientListener => &CLIENT_LISTENER,
        Role::PeerListener | Role::PeerDialer => &PEER,
        Role::Client => &CLIENT,
        Role::BucketClient => &BUCKET_CLIENT,
    };
    match error.get_ref().and_then(|cause| cause.downcast_ref::<Error>()) {
        Some(cause) => Explainer { role, terms, tls }.error(cause),
        None => error.to_string(),
    }
}

struct Explainer<'a> {
    role: Role,
    terms: &'static Terms,
    tls: Option<&'a Tls>,
}

impl Explainer<'_> {
    fn is_listener(&self) -> bool {
        matches!(self.role, Role::ClientListener | Role::PeerListener)
    }

    fn error(&self, error: &Error) -> String {
        let Terms { remote, client_pair_flags, .. } = self.terms;
        match error {
            Error::InvalidMessage(InvalidMessage::InvalidContentType | InvalidMessage::UnknownProtocolVersion) => {
                let remedy =
                    if self.is_listener() { "it must connect to an https URL" } else { "its URL must start with http://" };
                format!("tls: first record does not look like a TLS handshake: the {remote} does not speak TLS: {remedy}")
            }
            Error::NoCertificatesPresented if self.is_listener() => format!(
                "tls: client didn't provide a certificate: the {remote} presented no certificate: set {client_pair_flags}, \
                 signed by {}",
                self.trusted_cas()
            ),
            Error::InvalidCertificate(error) => self.certificate(error),
            Error::AlertReceived(alert) => format!("remote error: tls: {}: {}", alert_text(*alert), self.alert(*alert)),
            Error::PeerIncompatible(why) => self.incompatible(why),
            Error::NoApplicationProtocol => {
                "tls: client requested unsupported application protocols: it must offer h2 or http/1.1".into()
            }
            Error::DecryptError => {
                format!("local error: tls: bad record MAC: cannot decrypt the {remote}'s data: see the {remote}'s log")
            }
            error => format!("tls: {error}"),
        }
    }

    /// Explains why the local end rejected the remote end's certificate.
    fn certificate(&self, error: &CertificateError) -> String {
        use CertificateError as Bad;
        const INVALID_TIME: &str = "x509: certificate has expired or is not yet valid";
        let Terms { remote, local, .. } = self.terms;
        let time = |time: &rustls::pki_types::UnixTime| {
            rfc3339(i64::try_from(time.as_secs()).unwrap_or(i64::MAX))
        };
        let why = match error {
            Bad::UnknownIssuer | Bad::BadSignature => format!(
                "x509: certificate signed by unknown authority: the {remote}'s certificate is not signed by {}: add its CA to {}, \
                 and any intermediate CAs to the {remote}'s certificate file",
                self.trusted_cas(),
                self.terms.ca_flag
            ),
            Bad::ExpiredContext { time: now, not_after } => format!(
                "{INVALID_TIME}: the {remote}'s certificate has expired, at {}: renew it, or check {local}'s clock, which shows {}",
                time(not_after),
                time(now)
            ),
            Bad::NotValidYetContext { time: now, not_before } => format!(
                "{INVALID_TIME}: the {remote}'s certificate is not valid before {}: check {local}'s clock, which shows {}",
                time(not_before),
                time(now)
            ),
            Bad::NotValidForNameContext { expected, presented } => {
                let host = expected.to_str();
                format!(
                    "{}: add {host} to the {remote}'s certificate as a subject alternative name",
                    name_mismatch(&host, presented)
                )
            }
            Bad::Revoked => {
                let flag = match self.role {
                    Role::ClientListener => "--client-crl-file",
                    Role::PeerListener | Role::PeerDialer => "--peer-crl-file",
                    Role::Client | Role::BucketClient => "the revocation list",
                };
                let list = with_path(flag, self.tls.and_then(|tls| tls.crl_file.as_ref()));
                format!("the {remote}'s certificate is revoked by {list}: issue a new one")
            }
            Bad::Other(why) => why.to_string(),
            error => format!("the {remote}'s certificate is invalid: {error}"),
        };
        format!("tls: failed to verify certificate: {why}")
    }

    /// Explains why the remote end aborted the handshake.
    fn alert(&self, alert: Alert) -> String {
        let Terms { remote, local, remote_cas, client_pair_flags, .. } = self.terms;
        let remedy = match alert {
            Alert::CertificateRequired => {
                return format!(
                    "the {remote} requires a client certificate: set {client_pair_flags}"
                );
            }
            Alert::ProtocolVersion => {
                return format!("the {remote} shares no TLS version: {CHECK_VERSIONS}");
            }
            Alert::HandshakeFailure | Alert::InsufficientSecurity => {
                return format!(
                    "the {remote} shares no cipher suite or signature algorithm, or requires a client certificate: check \
                     --cipher-suites and {client_pair_flags}"
                );
            }
            Alert::UnknownCA | Alert::DecryptError => format!("add its CA to {remote_cas}"),
            Alert::CertificateExpired => format!("renew it, or check the {remote}'s clock"),
            Alert::CertificateRevoked => "issue a new one".into(),
            Alert::BadCertificate
            | Alert::CertificateUnknown
            | Alert::UnsupportedCertificate
            | Alert::AccessDenied => {
                let needs = if self.is_listener() {
                    format!("the host that the {remote} dials")
                } else {
                    "clientAuth".into()
                };
                format!(
                    "check that its CA is in {remote_cas} and that it is valid for {needs}; the {remote} logs the reason"
                )
            }
            _ => return format!("the {remote} aborted the handshake: see the {remote}'s log"),
        };
        // Go sends `bad_certificate` in most cases for which other libraries send a specific alert.
        let alias = if alert == Alert::BadCertificate {
            ""
        } else {
            " (with etcd, often \"remote error: tls: bad certificate\")"
        };
        format!(
            "the {remote} rejected {local}'s certificate, {}: {remedy}{alias}",
            self.own_certificate()
        )
    }

    fn incompatible(&self, why: &PeerIncompatible) -> String {
        use PeerIncompatible as Why;
        let remote = self.terms.remote;
        match why {
            Why::Tls12NotOffered
            | Why::Tls12NotOfferedOrEnabled
            | Why::SupportedVersionsExtensionRequired
            | Why::SignatureAlgorithmsExtensionRequired => format!(
                "tls: client offered only unsupported versions: the {remote} needs TLS 1.2 or later: upgrade it, or {CHECK_VERSIONS}"
            ),
            Why::ServerDoesNotSupportTls12Or13 | Why::ServerTlsVersionIsDisabledByOurConfig => {
                format!("tls: server selected unsupported protocol version: {CHECK_VERSIONS}")
            }
            Why::NoCipherSuitesInCommon => format!(
                "tls: no cipher suite supported by both client and server: check that --cipher-suites and the {remote} allow ECDHE \
                 with AES-GCM or ChaCha20 for the key type of {}",
                self.own_certificate()
            ),
            Why::NoKxGroupsInCommon => format!(
                "tls: no key exchanges supported by both client and server: the {remote} must offer X25519, P-256, P-384 or P-521"
            ),
            Why::NoSignatureSchemesInCommon | Why::NoCertificateRequestSignatureSchemesInCommon => {
                format!(
                    "tls: peer doesn't support any of the certificate's signature algorithms: upgrade the {remote}, or use a P-256 or \
                 RSA key for {}",
                    self.own_certificate()
                )
            }
            why => format!("tls: the {remote}'s TLS library is incompatible ({why:?}): upgrade it"),
        }
    }

    fn trusted_cas(&self) -> String {
        match self.tls.map(|tls| tls.trusted_ca_file.as_ref()) {
            Some(None) => "a CA of the system, SSL_CERT_FILE or SSL_CERT_DIR".into(),
            file => format!("a CA in {}", with_path(self.terms.ca_flag, file.flatten())),
        }
    }

    fn own_certificate(&self) -> String {
        let Some(tls) = self.tls else { return self.terms.cert_flag.into() };
        match (self.role, &tls.client_cert_file) {
            (Role::Client, file) => with_path(self.terms.cert_flag, file.as_ref()),
            (Role::PeerDialer, Some(file)) => with_path("--peer-client-cert-file", Some(file)),
            (Role::ClientListener, _) if tls.auto_tls => {
                with_path("--auto-tls", tls.cert_file.as_ref())
            }
            _ if tls.auto_tls => with_path("--peer-auto-tls", tls.cert_file.as_ref()),
            _ => with_path(self.terms.cert_flag, tls.cert_file.as_ref()),
        }
    }
}

const CHECK_VERSIONS: &str = "check --tls-min-version and --tls-max-version";

fn with_path(flag: &str, path: Option<&PathBuf>) -> String {
    path.map_or(flag.to_owned(), |path| format!("{flag} ({})", path.display()))
}

/// Go's text for a certificate that is valid for `names`, but not for `host`. The verifier has
/// escaped the names and limited their number.
fn name_mismatch(host: &str, names: &[String]) -> String {
    let is_address = |name: &str| name.parse::<std::net::IpAddr>().is_ok();
    if is_address(host) && !names.iter().any(|name| is_address(name)) {
        return format!(
            "x509: cannot validate certificate for {host} because it doesn't contain any IP SANs"
        );
    }
    if names.is_empty() {
        return format!("x509: certificate is not valid for any names, but wanted to match {host}");
    }
    format!("x509: certificate is valid for {}, not {host}", names.join(", "))
}

/// Go's name for an alert.
fn alert_text(alert: Alert) -> String {
    let text = match alert {
        Alert::UnexpectedMessage => "unexpected message",
        Alert::BadRecordMac => "bad record MAC",
        Alert::RecordOverflow => "record overflow",
        Alert::HandshakeFailure => "handshake failure",
        Alert::BadCertificate => "bad certificate",
        Alert::UnsupportedCertificate => "unsupported certificate",
        Alert::CertificateRevoked => "revoked certificate",
        Alert::CertificateExpired => "expired certificate",
        Alert::CertificateUnknown => "unknown certificate",
        Alert::IllegalParameter => "illegal parameter",
        Alert::UnknownCA => "unknown certificate authority",
        Alert::AccessDenied => "access denied",
        Alert::DecodeError => "error decoding message",
        Alert::DecryptError => "error decrypting message",
        Alert::ProtocolVersion => "protocol version not supported",
        Alert::InsufficientSecurity => "insufficient security level",
        Alert::InternalError => "internal error",
        Alert::UserCanceled => "user canceled",
        Alert::MissingExtension => "missing extension",
        Alert::UnrecognisedName => "unrecognized name",
        Alert::CertificateRequired => "certificate required",
        Alert::NoApplicationProtocol => "no application protocol",
        _ => return format!("alert({})", u8::from(alert)),
    };
    text.into()
}
