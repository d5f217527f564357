//! Connects to a peer URL, and performs the handshake. Host names are resolved for every
//! connection, because addresses on a home network change. If resolution fails, the last known
//! addresses are used, because the name server may itself depend on this cluster.

use std::io;
use std::net::{SocketAddr, TcpStream as StdTcpStream};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use async_io::Async;
use async_net::TcpStream;
use async_net::unix::UnixStream;
use futures_lite::{AsyncReadExt, future};
use rustix::net::sockopt;

use super::connection::write_all;
use super::frame::{self, Decoder, Frame};
use super::handshake::{self, Hello, PREFACE, Refusal};
use crate::config::{Tls, Url};
use crate::error::Fault;
use crate::net::BoxFuture;
use crate::net::local::AdvertisedHosts;
use crate::net::poller::adopt;
use crate::net::reach::{connect, split_host_port};
use crate::net::resolver::Resolver;
use crate::net::stream::Stream;
use crate::net::tls::{TlsConnector, explain_connect_error};
use crate::outgoing::Outgoing;

/// Time limit for connecting and the handshake. It allows for TCP's retransmissions after one and
/// three seconds.
pub const OPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// `TCP_USER_TIMEOUT`: the connection is dropped if sent data stays unacknowledged for this long.
const USER_TIMEOUT: Duration = Duration::from_secs(10);

/// Time limit for resolving a host and trying all its addresses. It is shorter than
/// [`OPEN_TIMEOUT`], which also covers the handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);

/// The part of [`CONNECT_TIMEOUT`] that a lookup may take. A slower lookup serves a later attempt.
const LOOKUP_WAIT: Duration = Duration::from_secs(3);

/// Opens outbound connections. Tests and the simulator supply their own implementation.
pub trait Dial: Send + Sync + 'static {
    /// Connects to a peer URL, including the TLS handshake. The error text is meant for logging.
    fn dial(self: Arc<Self>, url: String) -> BoxFuture<Result<Stream, String>>;
}

/// Dials TCP and Unix sockets.
pub struct Network {
    tls: Tls,
    sources: AdvertisedHosts,
    connector: Mutex<Option<Arc<TlsConnector>>>,
}

impl Network {
    /// Creates a dialer with the certificates from the `--peer-*` flags. The fault names the
    /// unusable file and the cause.
    ///
    /// Connections come from an address of `sources` whenever possible.
    pub fn new(tls: &Tls, sources: AdvertisedHosts) -> Result<Arc<Network>, Fault> {
        let has_files = tls.cert_file.is_some()
            || tls.client_cert_file.is_some()
            || tls.trusted_ca_file.is_some();
        let connector = if has_files { Some(TlsConnector::new(tls)?) } else { None };
        Ok(Arc::new(Network { tls: tls.clone(), sources, connector: Mutex::new(connector) }))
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
            register_with_poller(open_tcp(Resolver::global(), &self.sources, &url.host).await?)
                .map_err(|error| error.to_string())?
        };
        if !url.scheme.tls() {
            return Ok(plain);
        }
        // The zone of a link-local address names a local interface and is not part of the server
        // name.
        let host = if url.scheme.unix() {
            "localhost"
        } else {
            url.hostname().split('%').next().unwrap_or_default()
        };
        self.connector()?.connect(plain, host).await.map_err(|error| explain_connect_error(&error))
    }
}

impl Dial for Network {
    fn dial(self: Arc<Self>, url: String) -> BoxFuture<Result<Stream, String>> {
        Box::pin(async move { self.open(&url).await })
    }
}

/// Connects to a peer's `host:port`. Even addresses that DNS has withdrawn are tried, because a
/// restarted router forgets the names of its DHCP clients, and the handshake checks the peer's
/// identity.
async fn open_tcp(
    resolver: &Resolver,
    sources: &AdvertisedHosts,
    host: &str,
) -> Result<TcpStream, String> {
    let deadline = Instant::now() + CONNECT_TIMEOUT;
    let (host, port) = split_host_port(host).map_err(|error| error.to_string())?;
    let (answer, sources) =
        future::zip(resolver.addresses(&host, LOOKUP_WAIT), sources.addresses(resolver)).await;
    resolver.mark_as_peer(&host);
    let addresses: Vec<SocketAddr> =
        answer.last_known.iter().filter_map(|host| host.with_port(port)).collect();
    let connected =
        connect(&sources, &addresses, deadline.saturating_duration_since(Instant::now())).await;
    connected.inspect(set_socket_options).map_err(|error| match answer.error {
        Some(why) if addresses.is_empty() => format!("cannot look up {host}: {why}"),
        Some(why) => format!("cannot look up {host}: {why}; at its last address: {error}"),
        None => error.to_string(),
    })
}

/// Registers the socket with the current thread's poller, if it has one.
fn register_with_poller(stream: TcpStream) -> io::Result<Stream> {
    let socket = Arc::into_inner(Arc::<Async<StdTcpStream>>::from(stream))
        .expect("a new connection has one owner");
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

/// Dials `url` and performs the handshake. The outer error is a connection failure, the inner one
/// the peer's refusal.
pub async fn dial_and_handshake(
    dial: &Arc<dyn Dial>,
    url: &str,
    hello: &Hello,
) -> Result<Result<Stream, Refusal>, String> {
    let mut stream = dial.clone().dial(url.to_owned()).await?;
    let mut out = Outgoing::new();
    out.put(PREFACE);
    frame::put(&mut out, handshake::HELLO, hello);
    write_all(&mut stream, &mut out).await.map_err(|error| explain_connect_error(&error))?;
    let response = read_frame(&mut stream, handshake::LIMIT).await?;
    match response.kind {
        handshake::WELCOME => Ok(Ok(stream)),
        handshake::REFUSED => Ok(Err(Refusal::read(response.body)?)),
        _ => Err("the peer sent an invalid handshake response".into()),
    }
}

/// Reads exactly one frame of up to `limit` bytes, leaving later bytes in the stream.
pub async fn read_frame(stream: &mut Stream, limit: usize) -> Result<Frame, String> {
    const HEADER_LEN: usize = 5;
    let mut bytes = vec![0; HEADER_LEN];
    let lost = |error: std::io::Error| {
        format!("the connection closed during the handshake: {}", explain_connect_error(&error))
    };
    stream.read_exact(&mut bytes).await.map_err(lost)?;
    if bytes == b"HTTP/" {
        return Err(
            "it speaks HTTP only: the URL belongs to an etcd member or is a client URL".into()
        );
    }
    // The header of a TLS alert record (RFC 8446 §5.1).
    if bytes.starts_with(&[21, 3]) && bytes[3..] == [0, 2] {
        return Err(
            "the peer expects TLS, but its URL starts with http: change the URL to https".into()
        );
    }
    let length = u32::from_le_bytes(bytes[..4].try_into().expect("four bytes")) as usize;
    if length > limit {
        return Err("the remote side does not speak the peer protocol".into());
    }
    bytes.resize(HEADER_LEN + length + 4, 0);
    stream.read_exact(&mut bytes[HEADER_LEN..]).await.map_err(lost)?;
    let frame = Decoder::new(limit).next(&mut &bytes[..])?;
    Ok(frame.expect("the whole frame was read"))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;
    use crate::net::resolver::testing::{MockResolver, down};
    use crate::net::resolver::{LookupError, NameService};
    use crate::net::testing::Blackhole;

    #[test]
    fn black_holed_address_leaves_time_for_the_next() {
        let hole = Blackhole::new();
        let listening = TcpListener::bind("127.0.0.1:0").unwrap();
        let listening = listening.local_addr().unwrap();
        let stream =
            smol::block_on(connect(&[], &[hole.addr, listening], CONNECT_TIMEOUT)).unwrap();
        assert_eq!(stream.peer_addr().unwrap(), listening);
    }

    #[test]
    fn last_known_address_is_dialed_when_the_lookup_fails() {
        let mock = MockResolver::new();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let listening = listener.local_addr().unwrap();
        let dial = |result| {
            mock.set(NameService::Dns, "pi2", result);
            mock.expire();
            smol::block_on(open_tcp(
                &mock.resolver,
                &AdvertisedHosts::default(),
                &format!("pi2:{}", listening.port()),
            ))
            .map(|stream| stream.peer_addr().unwrap())
        };
        assert_eq!(dial(Err(down())), Err("cannot look up pi2: DNS is down".into()));
        for result in [Ok("127.0.0.1"), Err(down()), Err(LookupError::NotFound)] {
            assert_eq!(dial(result), Ok(listening));
        }
    }
}
