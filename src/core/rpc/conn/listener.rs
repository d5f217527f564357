//! Listening sockets and the accept loop.
//!
//! Each connection gets its own task before the TLS handshake, so a slow handshake delays no other
//! client. Connections above the limit wait in the kernel's listen backlog.
//!
//! Listeners are async-net's. An accepted socket moves to the [`crate::net::poller`] of the thread
//! that serves it, which saves a thread switch per request.

use std::fs;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, TcpStream};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::FileTypeExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_io::Async;
use async_net::TcpListener;
use async_net::unix::UnixListener;
use bytes::Bytes;
use futures_lite::AsyncReadExt;
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, listen, socket_with, sockopt};
use smol::Executor;
use smol::lock::SemaphoreGuardArc;

use super::context::ListenerServices;
use super::server::ConnectionServer;
use super::shutdown::{Phase, Registration};
use crate::config::{ListenAddr, ListenUrl};
use crate::error::Fault;
use crate::metrics::LOCAL_CLIENTS;
use crate::net::local::is_local;
use crate::net::poller::adopt;
use crate::net::stream::Stream;
use crate::net::timers::with_timeout;
use crate::net::tls::{Negotiated, Protocol, TlsAcceptor};
use crate::rpc::service::{Peer, PeerAddr};

/// Length of the listen backlog.
const BACKLOG: i32 = 1024;
/// How long a TLS handshake may take. Small boards are slow when a hundred clients reconnect at
/// once.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(20);
/// TCP keepalive idle time and interval. It detects dead hosts long before an HTTP/2 PING is due.
const TCP_KEEPALIVE: Duration = Duration::from_secs(15);
/// First delay after `accept` fails for lack of resources. It doubles up to one second.
const INITIAL_BACKOFF: Duration = Duration::from_millis(5);

/// A bound socket and its TLS settings. Clients can connect at once, and
/// [`ConnectionServer::accept`] serves them.
pub struct Listener {
    url: String,
    addr: ListenAddr,
    socket: Socket,
    security: Security,
    /// Whether the listener serves `--listen-metrics-urls`. Only the log depends on it.
    is_for_metrics: bool,
}

/// Whether the connections to an address use TLS.
#[derive(Clone)]
enum Security {
    Plain,
    Tls(Arc<TlsAcceptor>),
    /// The address has both an http and an https URL, so the client's first byte decides.
    Either(Arc<TlsAcceptor>),
}

impl Security {
    /// Fails if `url` needs TLS but the caller has no acceptor.
    fn of(url: &ListenUrl, tls: Option<&Arc<TlsAcceptor>>) -> Result<Security, Fault> {
        match (url.tls, tls) {
            (false, _) => Ok(Security::Plain),
            (true, Some(acceptor)) => Ok(Security::Tls(acceptor.clone())),
            (true, None) => Err(Fault::new(format!(
                "cannot listen on {}: TLS needs a certificate, and none is configured",
                url.url
            ))),
        }
    }

    fn acceptor(&self) -> Option<&TlsAcceptor> {
        match self {
            Security::Plain => None,
            Security::Tls(acceptor) | Security::Either(acceptor) => Some(acceptor),
        }
    }

    fn and(self, other: Security) -> Security {
        match (self, other) {
            (Security::Plain, Security::Plain) => Security::Plain,
            (Security::Tls(acceptor), Security::Tls(_)) => Security::Tls(acceptor),
            (Security::Either(acceptor), _)
            | (_, Security::Either(acceptor))
            | (Security::Tls(acceptor), Security::Plain)
            | (Security::Plain, Security::Tls(acceptor)) => Security::Either(acceptor),
        }
    }
}

/// The properties of a listener that its connections' handshakes need.
struct Endpoint {
    /// "client", "peer" or "metrics".
    kind: &'static str,
    url: String,
    security: Security,
}

impl Endpoint {
    /// Logs a rejected connection with etcd's message, and counts that of a local client for the
    /// status.
    fn log_rejection(&self, addr: &PeerAddr, error: &io::Error) {
        let why = self
            .security
            .acceptor()
            .map_or_else(|| error.to_string(), |acceptor| acceptor.explain(error));
        log::warn!("remote-addr":% = addr, url:% = self.url, error:% = why; "rejected connection on {} endpoint", self.kind);
        if self.kind == "client" && addr.ip().is_none_or(is_local) {
            LOCAL_CLIENTS.on_rejected(why, Instant::now());
        }
    }
}

enum Socket {
    Tcp(TcpListener),
    Unix(UnixListener, #[allow(dead_code)] SocketFile), // kept for its `Drop`
}

/// An accepted socket that is not registered with any poller yet.
enum Accepted {
    Tcp(TcpStream),
    Unix(UnixStream),
}

impl Accepted {
    /// Registers the socket with the current thread's poller, or with async-net if the thread has
    /// none.
    fn open(self) -> io::Result<Stream> {
        match self {
            Accepted::Tcp(socket) => Ok(match adopt(socket.into())? {
                Ok(adopted) => Stream::new(adopted),
                Err(socket) => {
                    Stream::new(async_net::TcpStream::try_from(TcpStream::from(socket))?)
                }
            }),
            Accepted::Unix(socket) => Ok(match adopt(socket.into())? {
                Ok(adopted) => Stream::new(adopted),
                Err(socket) => {
                    Stream::new(async_net::unix::UnixStream::try_from(UnixStream::from(socket))?)
                }
            }),
        }
    }
}

/// An accepted connection from which nothing has been read. It counts towards the connection limit.
pub(crate) struct Incoming {
    socket: Accepted,
    addr: PeerAddr,
    endpoint: Endpoint,
    permit: SemaphoreGuardArc,
}

impl Incoming {
    /// The non-blocking socket; `None` for a Unix socket.
    pub fn tcp(&self) -> Option<&TcpStream> {
        match &self.socket {
            Accepted::Tcp(socket) => Some(socket),
            Accepted::Unix(_) => None,
        }
    }
}

impl Listener {
    /// Binds all `urls`. URLs with the same address share a socket, as in etcd.
    pub(crate) fn bind_all(
        urls: &[ListenUrl],
        tls: Option<&Arc<TlsAcceptor>>,
        reuse_port: bool,
    ) -> Result<Vec<Listener>, Fault> {
        let mut listeners: Vec<Listener> = Vec::new();
        for url in urls {
            match listeners.iter_mut().find(|listener| listener.addr == url.addr) {
                Some(listener) => {
                    listener.security = listener.security.clone().and(Security::of(url, tls)?)
                }
                None => listeners.push(Listener::bind(url, tls, reuse_port)?),
            }
            log::info!("listening on {}", url.url);
        }
        Ok(listeners)
    }

    /// Binds `url`, with `tls` if its scheme needs it.
    pub fn bind(
        url: &ListenUrl,
        tls: Option<&Arc<TlsAcceptor>>,
        reuse_port: bool,
    ) -> Result<Listener, Fault> {
        let security = Security::of(url, tls)?;
        let socket = match &url.addr {
            ListenAddr::Tcp(addr) => bind_tcp(*addr, reuse_port).map(Socket::Tcp),
            ListenAddr::Unix(path) => {
                bind_unix(path).map(|(listener, file)| Socket::Unix(listener, file))
            }
        };
        let socket = socket
            .map_err(|error| Fault::os(format!("cannot listen on {}: {error}", url.url), &error))?;
        Ok(Listener {
            url: url.url.clone(),
            addr: url.addr.clone(),
            socket,
            security,
            is_for_metrics: false,
        })
    }

    /// Sets whether the log calls this listener the metrics endpoint.
    pub(crate) fn for_metrics(self, is_for_metrics: bool) -> Listener {
        Listener { is_for_metrics, ..self }
    }

    pub(crate) fn has_tls(&self) -> bool {
        self.security.acceptor().is_some()
    }

    fn endpoint(&self) -> Endpoint {
        let is_for_peers = self.security.acceptor().is_some_and(TlsAcceptor::is_for_peers);
        let kind = match (is_for_peers, self.is_for_metrics) {
            (true, _) => "peer",
            (false, true) => "metrics",
            (false, false) => "client",
        };
        Endpoint { kind, url: self.url.clone(), security: self.security.clone() }
    }

    /// The bound address, with the port that the kernel chose for port 0. `None` for a Unix socket.
    pub(crate) fn tcp_addr(&self) -> Option<SocketAddr> {
        match &self.socket {
            Socket::Tcp(listener) => listener.local_addr().ok(),
            Socket::Unix(..) => None,
        }
    }

    /// Waits until a connection is in the backlog, without accepting it.
    async fn wait_for_pending(&self) {
        // The following `accept` reports any error.
        let _ = match &self.socket {
            Socket::Tcp(listener) => Arc::<Async<_>>::from(listener.clone()).readable_owned().await,
            Socket::Unix(listener, _) => {
                Arc::<Async<_>>::from(listener.clone()).readable_owned().await
            }
        };
    }

    async fn next(&self) -> io::Result<(Accepted, PeerAddr)> {
        match &self.socket {
            Socket::Tcp(listener) => {
                let (socket, addr) = listener.accept().await?;
                let socket = deregister(socket.into())?;
                set_socket_options(&socket);
                let addr = SocketAddr::new(addr.ip().to_canonical(), addr.port());
                Ok((Accepted::Tcp(socket), PeerAddr::Tcp(addr)))
            }
            Socket::Unix(listener, _) => {
                let (socket, _) = listener.accept().await?;
                Ok((Accepted::Unix(deregister(socket.into())?), PeerAddr::Local))
            }
        }
    }
}

/// Takes a newly accepted socket out of async-io's reactor. It stays non-blocking.
fn deregister<T>(socket: Arc<Async<T>>) -> io::Result<T> {
    Arc::into_inner(socket).expect("a newly accepted socket has one owner").into_inner()
}

impl ConnectionServer {
    /// Accepts and serves connections until shutdown.
    pub async fn accept(self: Arc<Self>, listener: Listener, services: ListenerServices) {
        let mut registration = self.register();
        let accept_all = async {
            loop {
                self.spawn(self.next_incoming(&listener).await, services.clone());
            }
        };
        futures_lite::future::or(registration.reached(Phase::Drain), accept_all).await;
    }

    /// Accepts one connection, once the connection limit allows.
    pub(crate) async fn next_incoming(&self, listener: &Listener) -> Incoming {
        let mut pause = INITIAL_BACKOFF;
        loop {
            let permit = self.permit(listener.wait_for_pending()).await;
            match listener.next().await {
                Ok((socket, addr)) => {
                    return Incoming { socket, addr, endpoint: listener.endpoint(), permit };
                }
                // The client disconnected while it was in the backlog.
                Err(error) if is_transient(&error) => {}
                Err(error) => {
                    log::warn!(url:% = listener.url, error:% = error; "cannot accept connections; retrying in {pause:?}");
                    self.timers().sleep(pause).await;
                    pause = (pause * 2).min(Duration::from_secs(1));
                }
            }
        }
    }

    /// Serves a connection in a task of its own.
    pub(crate) fn spawn(self: &Arc<Self>, incoming: Incoming, services: ListenerServices) {
        let Incoming { socket, addr, endpoint, permit } = incoming;
        let server = self.clone();
        let executor = self.executor();
        let registration = self.register_unidentified();
        let serve = {
            let executor = executor.clone();
            async move {
                server
                    .serve_accepted(executor, socket, addr, &endpoint, services, registration)
                    .await;
                drop(permit);
            }
        };
        executor.spawn(serve).detach();
    }

    async fn serve_accepted(
        &self,
        executor: Arc<Executor<'static>>,
        socket: Accepted,
        addr: PeerAddr,
        endpoint: &Endpoint,
        services: ListenerServices,
        mut registration: Registration,
    ) {
        let stream = socket.open();
        let secured = async { secure(stream?, addr.ip(), endpoint.security.clone()).await };
        let secured = with_timeout(&**self.timers(), HANDSHAKE_TIMEOUT, secured);
        let stopped = async {
            registration.reached(Phase::Drain).await;
            Some(Err(io::ErrorKind::ConnectionAborted.into()))
        };
        match futures_lite::future::or(secured, stopped).await {
            Some(Ok(Negotiated { stream, tls, protocol, common_name })) => {
                let peer = Peer { addr, tls, common_name };
                self.serve_registered(executor, stream, protocol, peer, services, registration)
                    .await;
            }
            // Load balancer probes and port scans end like this, so it is not worth a warning.
            Some(Err(error)) if has_hung_up(&error) => {
                log::debug!("remote-addr":% = addr, error:% = error; "client disconnected during the TLS handshake");
            }
            Some(Err(error)) => endpoint.log_rejection(&addr, &error),
            None => endpoint.log_rejection(
                &addr,
                &io::Error::other(format!("no TLS handshake in {HANDSHAKE_TIMEOUT:?}")),
            ),
        }
    }
}

async fn secure(
    mut stream: Stream,
    from: Option<IpAddr>,
    security: Security,
) -> io::Result<Negotiated> {
    let acceptor = match security {
        Security::Tls(acceptor) => Some(acceptor),
        Security::Either(acceptor) if starts_with_tls(&mut stream).await? => Some(acceptor),
        Security::Plain | Security::Either(_) => None,
    };
    match acceptor {
        Some(acceptor) => acceptor.accept(stream, from).await,
        None => {
            Ok(Negotiated { stream, tls: false, protocol: Protocol::Unsaid, common_name: None })
        }
    }
}

/// Peeks at whether the first byte starts a TLS handshake record (RFC 8446 §5.1). No HTTP request
/// starts with that byte.
async fn starts_with_tls(stream: &mut Stream) -> io::Result<bool> {
    const HANDSHAKE_RECORD: u8 = 22;
    let mut first = [0];
    stream.read_exact(&mut first).await?;
    stream.unread(Bytes::copy_from_slice(&first));
    Ok(first[0] == HANDSHAKE_RECORD)
}

fn is_transient(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionReset, Interrupted};
    matches!(error.kind(), ConnectionAborted | ConnectionReset | Interrupted)
}

fn has_hung_up(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionAborted | ConnectionReset | UnexpectedEof)
}

/// Sets `TCP_NODELAY`, so that small responses are not delayed, and TCP keepalive. A socket that
/// rejects an option is used without it.
fn set_socket_options(stream: &TcpStream) {
    let _ = stream.set_nodelay(true);
    let _ = sockopt::set_socket_keepalive(stream, true)
        .and_then(|()| sockopt::set_tcp_keepidle(stream, TCP_KEEPALIVE))
        .and_then(|()| sockopt::set_tcp_keepintvl(stream, TCP_KEEPALIVE));
    limit_unsent_bytes(stream);
}

/// Sets `TCP_NOTSENT_LOWAT`. Without it the kernel holds megabytes for each client that stops
/// reading, and they count towards the memory limit of a container.
fn limit_unsent_bytes(stream: &TcpStream) {
    let bytes: libc::c_int = 64 * 1024;
    let value = (&raw const bytes).cast();
    let length = size_of_val(&bytes) as libc::socklen_t;
    // SAFETY: The descriptor is open while `stream` is borrowed, and `value` points to `length`
    // bytes.
    unsafe {
        libc::setsockopt(
            stream.as_raw_fd(),
            libc::IPPROTO_TCP,
            libc::TCP_NOTSENT_LOWAT,
            value,
            length,
        )
    };
}

/// As in Go, 0.0.0.0 also listens on IPv6 where available. Clients that resolve `localhost` to ::1
/// rely on that.
fn bind_tcp(addr: SocketAddr, reuse_port: bool) -> io::Result<TcpListener> {
    if addr.ip() == IpAddr::from([0, 0, 0, 0]) {
        let both = SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), addr.port());
        match bind_one(both, reuse_port) {
            Err(error) if is_without_ipv6(&error) => {}
            bound => return bound,
        }
    }
    bind_one(addr, reuse_port)
}

fn is_without_ipv6(error: &io::Error) -> bool {
    let code = error.raw_os_error();
    [rustix::io::Errno::AFNOSUPPORT, rustix::io::Errno::ADDRNOTAVAIL]
        .iter()
        .any(|errno| code == Some(errno.raw_os_error()))
}

/// Builds the socket by hand, because async-net cannot set options before `bind`.
fn bind_one(addr: SocketAddr, reuse_port: bool) -> io::Result<TcpListener> {
    let family = if addr.is_ipv6() { AddressFamily::INET6 } else { AddressFamily::INET };
    let socket: OwnedFd = socket_with(family, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    // Without it a restart would fail while old connections linger in TIME_WAIT.
    sockopt::set_socket_reuseaddr(&socket, true)?;
    if reuse_port {
        sockopt::set_socket_reuseport(&socket, true)?;
    }
    if addr.ip() == IpAddr::from(Ipv6Addr::UNSPECIFIED) {
        sockopt::set_ipv6_v6only(&socket, false)?;
    }
    bind(&socket, &addr)?;
    listen(&socket, BACKLOG)?;
    TcpListener::try_from(socket)
}

/// The path of a Unix socket, which is removed on drop.
struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

fn bind_unix(path: &Path) -> io::Result<(UnixListener, SocketFile)> {
    remove_stale(path)?;
    let listener = UnixListener::bind(path)?;
    Ok((listener, SocketFile(path.to_owned())))
}

/// Removes a socket left by a killed server. Fails on a live socket or any other kind of file.
fn remove_stale(path: &Path) -> io::Result<()> {
    let kind = match fs::symlink_metadata(path) {
        Ok(metadata) => metadata.file_type(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    };
    if !kind.is_socket() {
        return Err(io::Error::new(
            io::ErrorKind::AlreadyExists,
            "the path exists and is not a socket",
        ));
    }
    if UnixStream::connect(path).is_ok() {
        return Err(io::Error::new(io::ErrorKind::AddrInUse, "another process listens there"));
    }
    fs::remove_file(path)
}
