//! TLS for outbound connections: presents this member's certificate and verifies the server's.

use std::io;
use std::sync::Arc;

use rustls::pki_types::ServerName;
use rustls::{AlertDescription, CertificateError, ClientConfig, InvalidMessage};

use super::{Reloadable, explain_certificate_error, files};
use crate::config::Tls;
use crate::error::Fault;
use crate::net::stream::Stream;

/// Performs the client side of TLS handshakes.
pub struct TlsConnector {
    files: Arc<Reloadable<ClientConfig>>,
}

impl TlsConnector {
    /// Loads the TLS files. The fault names the file and the problem.
    pub fn new(tls: &Tls) -> Result<Arc<TlsConnector>, Fault> {
        Ok(Arc::new(TlsConnector { files: Reloadable::new(tls, files::client_config)? }))
    }

    /// Performs the handshake. The server's certificate must be valid for `host`, a name or an IP
    /// address.
    pub async fn connect(self: Arc<Self>, stream: Stream, host: &str) -> io::Result<Stream> {
        let name = ServerName::try_from(host.to_owned())
            .map_err(|_| io::Error::other(format!("{host:?} is neither a host name nor an IP address")))?;
        // Checking the files may block on a stalled disk.
        let config = smol::unblock(move || self.files.current()).await;
        Ok(Stream::new(futures_rustls::TlsConnector::from(config).connect(name, stream).await?))
    }
}

/// Explains to an operator why a handshake with a peer failed. With TLS 1.3, the error may come
/// from the first read.
pub fn explain_connect_error(error: &io::Error) -> String {
    use CertificateError as Bad;
    let Some(cause) = error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>()) else { return error.to_string() };
    match cause {
        rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "the peer does not speak TLS, but its URL starts with https".into()
        }
        rustls::Error::InvalidCertificate(Bad::UnknownIssuer | Bad::BadSignature) => {
            "the peer's certificate is not signed by a trusted CA: check --peer-trusted-ca-file on both members".into()
        }
        rustls::Error::InvalidCertificate(Bad::NotValidForName | Bad::NotValidForNameContext { .. }) => {
            "the peer's certificate is not valid for the host in its URL: add that host as a subject alternative name".into()
        }
        rustls::Error::InvalidCertificate(Bad::Expired | Bad::ExpiredContext { .. }) => {
            "the peer's certificate has expired: renew it, or check this member's clock".into()
        }
        rustls::Error::InvalidCertificate(Bad::NotValidYet | Bad::NotValidYetContext { .. }) => {
            "the peer's certificate is not valid yet: check this member's clock".into()
        }
        rustls::Error::InvalidCertificate(Bad::Other(why)) => explain_certificate_error(why),
        rustls::Error::AlertReceived(AlertDescription::CertificateRequired) => {
            "the peer requires a client certificate: set --peer-cert-file and --peer-key-file".into()
        }
        rustls::Error::AlertReceived(alert) => {
            format!("the peer rejected this member's certificate ({alert:?}): see the peer's log")
        }
        cause => cause.to_string(),
    }
}
