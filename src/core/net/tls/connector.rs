//! TLS for outbound connections: presents this member's certificate and verifies the server's.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_io::Timer;
use futures_lite::future;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;

use super::revocable::{RevocationMonitor, remote_keys};
use super::{Reloadable, Role, explain, files};
use crate::config::Tls;
use crate::error::Fault;
use crate::net::stream::Stream;

/// How long a handshake waits for the check of the files. A member whose disk stalls must still
/// reach its peers.
const RELOAD_PATIENCE: Duration = Duration::from_millis(300);

/// Performs the client side of TLS handshakes.
pub struct TlsConnector {
    files: Arc<Reloadable<ClientConfig>>,
    revocations: Option<Arc<RevocationMonitor>>,
}

impl TlsConnector {
    /// Loads the TLS files. The fault names the file and the problem.
    pub fn new(tls: &Tls) -> Result<Arc<TlsConnector>, Fault> {
        let files = Reloadable::new(tls, "peer connections", files::client_config)?;
        Ok(Arc::new(TlsConnector { files, revocations: RevocationMonitor::of(tls)? }))
    }

    /// Performs the handshake. The server's certificate must be valid for `host`, a name or an IP
    /// address. The error explains a failure to the operator.
    pub async fn connect(self: Arc<Self>, stream: Stream, host: &str) -> io::Result<Stream> {
        let name = ServerName::try_from(host.to_owned()).map_err(|_| {
            io::Error::other(format!("{host:?} is neither a host name nor an IP address"))
        })?;
        let files = self.files.clone();
        // While another check waits for the disk, this one would only take a further thread.
        if files.file_versions.try_lock().is_ok() {
            let overdue = async { _ = Timer::after(RELOAD_PATIENCE).await };
            future::or(smol::unblock(move || drop(files.current())), overdue).await;
        }
        let config = self.files.loaded().config.clone();
        let connected = futures_rustls::TlsConnector::from(config).connect(name, stream).await;
        let watched = connected.and_then(|stream| match &self.revocations {
            Some(monitor) => {
                let keys = remote_keys(stream.get_ref().1.peer_certificates());
                monitor.watch(stream, keys)
            }
            None => Ok(Stream::new(stream)),
        });
        watched.map_err(|error| {
            io::Error::new(error.kind(), explain(&error, Role::PeerDialer, Some(&self.files.tls)))
        })
    }
}
