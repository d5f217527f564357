//! The connection server: detects each connection's protocol, serves it, and shuts it down.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use futures_lite::AsyncReadExt;
use smol::Executor;
use smol::lock::{Semaphore, SemaphoreGuardArc};

use super::context::{ConnectionContext, ListenerServices};
use super::settings::{ConnectionLimits, ProcessBudgets, Settings};
use super::shutdown::{Phase, Registration, Registry};
use super::{http1, http2};
use crate::metrics::ConnectionWait;
use crate::net::stream::{Io, Stream};
use crate::net::timers::{Timers, with_timeout};
use crate::net::tls::Protocol;
use crate::rpc::service::Peer;

/// The HTTP/2 connection preface (RFC 9113 §3.4). No HTTP/1.1 request starts with it.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// How long a client may take to send enough bytes to identify its protocol.
const DETECTION_TIMEOUT: Duration = Duration::from_mins(1);

/// The protocol of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Detected {
    Http2,
    Http1,
    ExtraProtocol,
}

/// Serves a set of connections that share a connection limit and shut down together.
pub struct ConnectionServer {
    settings: Settings,
    executors: Vec<Arc<Executor<'static>>>,
    timers: Arc<dyn Timers>,
    memory: ProcessBudgets,
    connections: Arc<Semaphore>,
    registry: Arc<Registry>,
}

impl ConnectionServer {
    /// Creates a server without listeners. `executors` must not be empty; each connection stays on
    /// one of them, together with its streams. Other servers may share `memory`.
    pub fn new(
        settings: Settings,
        memory: ProcessBudgets,
        executors: Vec<Arc<Executor<'static>>>,
        timers: Arc<dyn Timers>,
    ) -> Arc<ConnectionServer> {
        let connections = Arc::new(Semaphore::new(settings.max_connections));
        Arc::new(ConnectionServer {
            settings,
            executors,
            timers,
            memory,
            connections,
            registry: Arc::default(),
        })
    }

    /// Creates a server for metrics listeners, with the same memory budgets but its own connection
    /// limit, so that monitoring still works when clients have used up theirs. It must be shut down
    /// separately.
    pub(crate) fn for_monitors(&self) -> Arc<ConnectionServer> {
        let settings = Settings {
            max_connections: ConnectionLimits::get().monitors,
            makes_room: true,
            ..self.settings.clone()
        };
        ConnectionServer::new(
            settings,
            self.memory.clone(),
            self.executors.clone(),
            self.timers.clone(),
        )
    }

    /// Serves one connection over any byte stream, until it closes.
    pub async fn serve(
        &self,
        io: impl Io,
        protocol: Protocol,
        peer: Peer,
        services: ListenerServices,
    ) {
        let executor = self.executor();
        let registration = self.register();
        self.serve_registered(executor, Stream::new(io), protocol, peer, services, registration)
            .await;
    }

    /// Stops accepting calls, gives running calls `limit` to finish, then closes the remaining
    /// connections. Returns when all are closed.
    pub async fn shutdown(&self, limit: Duration) {
        self.registry.enter(Phase::Drain);
        let ended =
            with_timeout(&*self.timers, limit, poll_fn(|cx| self.registry.poll_empty(cx))).await;
        if ended.is_none() {
            if !limit.is_zero() {
                log::info!("closing connections whose calls did not finish within {limit:?}");
            }
            self.registry.enter(Phase::Close);
            poll_fn(|cx| self.registry.poll_empty(cx)).await;
        }
    }

    /// While suspended, HTTP/2 connections are drained, and a new one gets no output before its
    /// first request. gRPC's load balancers wait for the server's SETTINGS, and so use other
    /// endpoints. Browsers, scrapers and this crate's client do not wait.
    pub(crate) fn set_suspended(&self, is_suspended: bool) {
        self.registry.set_suspended(is_suspended);
    }

    /// Drains the HTTP/2 connection from `client`, and ends its bidirectional streams, which have
    /// no end of their own.
    pub(crate) fn dismiss(&self, client: SocketAddr) {
        self.registry.dismiss(client);
    }

    pub(super) fn register(&self) -> Registration {
        self.registry.register()
    }

    pub(super) fn register_unidentified(&self) -> Registration {
        self.registry.register_unidentified()
    }

    /// Acquires a connection permit. If none is free once `pending_connection` shows that a new
    /// connection is waiting, evicts one if that is enabled, and otherwise reports the wait.
    pub(super) async fn permit(
        &self,
        pending_connection: impl Future<Output = ()>,
    ) -> SemaphoreGuardArc {
        let at_limit = async {
            pending_connection.await;
            if self.settings.makes_room {
                self.registry.evict_oldest_unidentified();
                return std::future::pending().await;
            }
            loop {
                ConnectionWait::report(self.settings.max_connections);
                self.timers.sleep(ConnectionWait::REPORT_INTERVAL).await;
            }
        };
        futures_lite::future::or(self.connections.acquire_arc(), at_limit).await
    }

    /// Counts another socket towards the connection limit, unless that is reached.
    pub(crate) fn try_permit(&self) -> Option<SemaphoreGuardArc> {
        self.connections.try_acquire_arc()
    }

    /// The executor with the fewest connections. Each connection holds one reference to its
    /// executor.
    pub(super) fn executor(&self) -> Arc<Executor<'static>> {
        self.executors
            .iter()
            .min_by_key(|executor| Arc::strong_count(executor))
            .expect("at least one executor")
            .clone()
    }

    pub(super) fn timers(&self) -> &Arc<dyn Timers> {
        &self.timers
    }

    pub(super) async fn serve_registered(
        &self,
        executor: Arc<Executor<'static>>,
        mut stream: Stream,
        protocol: Protocol,
        peer: Peer,
        services: ListenerServices,
        mut registration: Registration,
    ) {
        let conn = Arc::new(ConnectionContext {
            settings: self.settings.clone(),
            executor,
            timers: self.timers.clone(),
            memory: self.memory.clone(),
            offer: services,
            peer: Arc::new(peer),
        });
        let detected = match protocol {
            Protocol::Unsaid => {
                let preface = conn.offer.besides.as_ref().map(|besides| besides.preface);
                let detection = with_timeout(
                    &*self.timers,
                    DETECTION_TIMEOUT,
                    detect_protocol(&mut stream, preface),
                );
                let stopped = async {
                    registration.reached(Phase::Drain).await;
                    None
                };
                match futures_lite::future::or(detection, stopped).await {
                    Some(Some(detected)) => detected,
                    Some(None) | None => return,
                }
            }
            Protocol::Http2 => Detected::Http2,
            Protocol::Http1 => Detected::Http1,
        };
        match (detected, &conn.offer.besides) {
            (Detected::Http2, _) => http2::serve(stream, conn, registration).await,
            (Detected::ExtraProtocol, Some(besides)) => {
                // The port is left out because it differs on every attempt, and repeated warnings
                // are deduplicated by their text.
                let address = conn
                    .peer
                    .addr
                    .ip()
                    .map_or_else(|| conn.peer.addr.to_string(), |ip| ip.to_string());
                let served =
                    (besides.serve)(stream, address, Box::new(registration.mark_identified()));
                futures_lite::future::or(served, registration.reached(Phase::Close)).await;
            }
            (Detected::Http1 | Detected::ExtraProtocol, _) => {
                http1::serve(stream, conn, registration).await
            }
        }
    }
}

/// Reads until the first bytes identify the protocol, then puts them back. Returns `None` if the
/// stream ends first.
async fn detect_protocol(stream: &mut Stream, besides: Option<&'static [u8]>) -> Option<Detected> {
    let known = [(PREFACE, Detected::Http2), (besides.unwrap_or(PREFACE), Detected::ExtraProtocol)];
    let mut first = BytesMut::with_capacity(PREFACE.len());
    let detected = loop {
        if let Some((_, detected)) = known.iter().find(|(preface, _)| first.starts_with(preface)) {
            break *detected;
        }
        let Some((preface, _)) = known.iter().find(|(preface, _)| preface.starts_with(&first))
        else {
            break Detected::Http1;
        };
        let mut bytes = [0; PREFACE.len()];
        let missing = (preface.len() - first.len()).min(bytes.len());
        match stream.read(&mut bytes[..missing]).await {
            Ok(0) | Err(_) => return None,
            Ok(count) => first.extend_from_slice(&bytes[..count]),
        }
    };
    stream.unread(first.freeze());
    Some(detected)
}
