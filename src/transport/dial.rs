//! Connects to a peer URL. Host names are resolved for every connection, because addresses on a
//! home network change. If resolution fails, the last known addresses are used, because the name
//! server may itself depend on this cluster.

use std::collections::HashMap;
use std::io;
use std::net::{SocketAddr, TcpStream as StdTcpStream};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use async_io::Async;
use async_net::TcpStream;
use async_net::unix::UnixStream;
use rustix::net::sockopt;

use crate::config::{Tls, Url};
use crate::error::Fault;
use crate::net::BoxFuture;
use crate::net::poller::adopt;
use crate::net::reach::{connect, resolve};
use crate::net::stream::Stream;
use crate::net::tls::{TlsConnector, explain_connect_error};

/// `TCP_USER_TIMEOUT`: the connection is dropped if sent data stays unacknowledged for this long.
const USER_TIMEOUT: Duration = Duration::from_secs(10);

/// Time limit for resolving a host and trying all its addresses. It is shorter than the limit in
/// [`super::peer`], which also covers the handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);

/// Opens outbound connections. Tests and the simulator supply their own implementation.
pub trait Dial: Send + Sync + 'static {
    /// Connects to a peer URL, including the TLS handshake. The error text is meant for logging.
    fn dial(self: Arc<Self>, url: String) -> BoxFuture<Result<Stream, String>>;
}

/// Dials TCP and Unix sockets.
pub struct Network {
    tls: Tls,
    connector: Mutex<Option<Arc<TlsConnector>>>,
    /// The addresses that each host last resolved to.
    last_addresses: Mutex<HashMap<String, Vec<SocketAddr>>>,
}

impl Network {
    /// Creates a dialer with the certificates from the `--peer-*` flags. The fault names the
    /// unusable file and the cause.
    pub fn new(tls: &Tls) -> Result<Arc<Network>, Fault> {
        let has_files = tls.cert_file.is_some() || tls.client_cert_file.is_some() || tls.trusted_ca_file.is_some();
        let connector = if has_files { Some(TlsConnector::new(tls)?) } else { None };
        Ok(Arc::new(Network { tls: tls.clone(), connector: Mutex::new(connector), last_addresses: Mutex::default() }))
    }

    /// The TLS connector, created on first use. A peer may have an https URL although no files are
    /// configured; the system's CAs are used then.
    fn connector(&self) -> Result<Arc<TlsConnector>, String> {
        let mut connector = self.connector.lock().expect("lock poisoned");
        if connector.is_none() {
            *connector = Some(TlsConnector::new(&self.tls).map_err(|fault| fault.to_string())?);
        }
        Ok(connector.clone().expect("set above"))
    }

    async fn open(&self, url: &str) -> Result<Stream, String> {
        let url = Url::parse(url)?;
        let plain = if url.scheme.unix() {
            let path = PathBuf::from(format!("{}{}", url.host, url.path));
            Stream::new(UnixStream::connect(path).await.map_err(|error| error.to_string())?)
        } else {
            register_with_poller(self.open_tcp(&url.host).await?).map_err(|error| error.to_string())?
        };
        if !url.scheme.tls() {
            return Ok(plain);
        }
        // The zone of a link-local address names a local interface and is not part of the server
        // name.
        let host = if url.scheme.unix() { "localhost" } else { url.hostname().split('%').next().unwrap_or_default() };
        self.connector()?.connect(plain, host).await.map_err(|error| explain_connect_error(&error))
    }

    async fn open_tcp(&self, host: &str) -> Result<TcpStream, String> {
        let deadline = Instant::now() + CONNECT_TIMEOUT;
        let (addresses, lookup_error) = match resolve(host).await {
            Ok(found) => {
                self.last_addresses().insert(host.to_owned(), found.clone());
                (found, None)
            }
            Err(error) => {
                let why = format!("cannot look up {host}: {error}");
                match self.last_addresses().get(host) {
                    Some(last_addresses) => (last_addresses.clone(), Some(why)),
                    None => return Err(why),
                }
            }
        };
        match connect(&addresses, deadline.saturating_duration_since(Instant::now())).await {
            Ok(stream) => {
                set_socket_options(&stream);
                Ok(stream)
            }
            Err(error) => Err(match lookup_error {
                Some(why) => format!("{why}; at its last address: {error}"),
                None => error.to_string(),
            }),
        }
    }

    fn last_addresses(&self) -> MutexGuard<'_, HashMap<String, Vec<SocketAddr>>> {
        self.last_addresses.lock().expect("lock poisoned")
    }
}

impl Dial for Network {
    fn dial(self: Arc<Self>, url: String) -> BoxFuture<Result<Stream, String>> {
        Box::pin(async move { self.open(&url).await })
    }
}

/// Registers the socket with the current thread's poller, if it has one.
fn register_with_poller(stream: TcpStream) -> io::Result<Stream> {
    let socket = Arc::into_inner(Arc::<Async<StdTcpStream>>::from(stream)).expect("a new connection has one owner");
    Ok(match adopt(socket.into_inner()?.into())? {
        Ok(adopted) => Stream::new(adopted),
        Err(socket) => Stream::new(TcpStream::try_from(StdTcpStream::from(socket))?),
    })
}

/// Disables Nagle's algorithm, which delays small messages, and shortens the kernel's 15-minute
/// retransmission timeout for a vanished host. Errors are ignored: the socket works without these
/// options.
fn set_socket_options(stream: &TcpStream) {
    let _ = stream.set_nodelay(true);
    let _ = sockopt::set_tcp_user_timeout(stream, USER_TIMEOUT.as_millis() as u32);
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;
    use crate::net::testing::Blackhole;

    #[test]
    fn black_holed_address_leaves_time_for_the_next() {
        let network = Network::new(&Tls::default()).unwrap();
        let (hole, listening) = (Blackhole::new(), TcpListener::bind("127.0.0.1:0").unwrap());
        let listening = listening.local_addr().unwrap();
        // The name does not resolve, so the cached addresses are used.
        network.last_addresses().insert("nowhere.invalid:1".into(), vec![hole.addr, listening]);
        let stream = smol::block_on(network.open_tcp("nowhere.invalid:1")).unwrap();
        assert_eq!(stream.peer_addr().unwrap(), listening);
    }
}
