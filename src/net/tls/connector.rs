//! TLS for outbound connections: presents this member's certificate and verifies the server's.

use std::io;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::pki_types::ServerName;

use super::{Reloadable, Role, explain, files};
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
        Ok(Arc::new(TlsConnector { files: Reloadable::new(tls, "peer connections", files::client_config)? }))
    }

    /// Performs the handshake. The server's certificate must be valid for `host`, a name or an IP
    /// address. The error explains a failure to the operator.
    pub async fn connect(self: Arc<Self>, stream: Stream, host: &str) -> io::Result<Stream> {
        let name = ServerName::try_from(host.to_owned())
            .map_err(|_| io::Error::other(format!("{host:?} is neither a host name nor an IP address")))?;
        // Checking the files may block on a stalled disk.
        let files = self.files.clone();
        let config = smol::unblock(move || files.current()).await;
        match futures_rustls::TlsConnector::from(config).connect(name, stream).await {
            Ok(stream) => Ok(Stream::new(stream)),
            Err(error) => Err(io::Error::new(error.kind(), explain(&error, Role::PeerDialer, Some(&self.files.tls)))),
        }
    }
}
