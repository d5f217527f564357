//! The etcd v3 client that the [`crate::ctl`] commands use.
//!
//! ```text
//! endpoint.rs    parses the addresses in `--endpoints`
//! connection.rs  gRPC calls on one HTTP/2 connection: TCP or a Unix socket, with optional TLS
//! methods.rs     maps each request type to its gRPC method and response type
//! token.rs       obtains the authentication token, and decides when to renew it
//! ```
//!
//! A call returns a response or a [`Failure`], which is worded like the errors of etcd's Go client.
//! A request that a server may have received is retried only if it is read-only, or if the
//! server rejected its token.
//!
//! All I/O runs in the caller's task; there are no background threads or tasks. Dropping a future
//! loses no data that has already arrived.

mod connection;
mod endpoint;
mod methods;
mod token;

use std::fmt;
use std::io;
use std::pin::{Pin, pin};
use std::time::{Duration, Instant};

use bramble_core::config::Tls;
use bramble_core::grpc::{Code, Status};
use bytes::Bytes;
use connection::DialError;
pub use connection::{CallId, Connection, REQUIRE_LEADER};
pub(crate) use endpoint::Address;
pub use endpoint::Endpoint;
pub use methods::{Method, RANGE_STREAM, Unary};
use prost::Message;
pub(crate) use token::Renewals;
use token::Token;

/// The delay before the endpoint list is tried again.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The reason a call failed. `Display` matches the error texts of etcd's Go client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The call ended with a gRPC status other than OK.
    Status {
        /// The gRPC status code.
        code: Code,
        /// The status message.
        message: String,
    },
    /// The deadline passed before a response arrived.
    TimedOut {
        /// The last connection error before the deadline, if there was one.
        because: Option<String>,
    },
    /// The connection failed. The server may or may not have executed the request.
    Lost(String),
    /// The [`Options`] are invalid.
    Options(String),
}

impl Failure {
    /// Whether the server has responded with `error`.
    pub(crate) fn is(&self, error: impl Into<Status>) -> bool {
        matches!(self, Failure::Status { message, .. } if reports(message, error))
    }
}

/// Whether a server's `message` stands for `error`. Many errors share a gRPC code, so etcd's
/// protocol identifies them by their text. A watch's cancel reason has the code in front of that.
fn reports(message: &str, error: impl Into<Status>) -> bool {
    message.ends_with(&*error.into().message)
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::Status { message, .. } if message.starts_with("etcdserver: ") => {
                f.write_str(message)
            }
            Failure::Status { code, message } => {
                write!(f, "rpc error: code = {} desc = {message}", code.name())
            }
            Failure::TimedOut { .. } => f.write_str("context deadline exceeded"),
            Failure::Lost(why) => write!(f, "rpc error: code = Unavailable desc = {why}"),
            Failure::Options(why) => f.write_str(why),
        }
    }
}

/// Connection settings of a [`Client`].
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Addresses of cluster members. One reachable member is enough.
    pub endpoints: Vec<Endpoint>,
    /// Certificates and settings for the endpoints that use TLS.
    pub tls: Tls,
    /// Use TLS for endpoints without a scheme even if no certificate file is configured.
    pub always_tls: bool,
    /// The credentials to authenticate with.
    pub credentials: Credentials,
    /// The time limit for connecting to an endpoint's addresses. With several endpoints it also
    /// covers the TLS handshake, after which the next endpoint is tried. Zero selects a default of
    /// 4 seconds for the addresses and no limit for the handshake.
    pub dial_timeout: Duration,
    /// The idle time after which the client sends an HTTP/2 PING. Values below 10 seconds count as
    /// 10.
    pub keepalive_time: Duration,
    /// The time that the server has to respond to a PING.
    pub keepalive_timeout: Duration,
    /// The maximum size of a request message, in bytes.
    pub max_request_bytes: usize,
    /// The maximum size of a response message, in bytes.
    pub max_answer_bytes: usize,
}

impl Options {
    /// Whether to use TLS for an endpoint whose scheme does not decide it.
    fn wants_tls(&self) -> bool {
        let Tls { trusted_ca_file, client_cert_file, auto_tls, .. } = &self.tls;
        self.always_tls || *auto_tls || trusted_ca_file.is_some() || client_cert_file.is_some()
    }
}

/// How the client authenticates.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Credentials {
    /// No authentication.
    #[default]
    None,
    /// An existing token (`--auth-jwt-token`).
    Token(String),
    /// A user name and a password (`--user`, `--password`), which are exchanged for a token.
    User(String, String),
}

/// The time limit of a unary call.
#[derive(Clone, Copy)]
enum Limit {
    /// For the whole call (`None`: no limit).
    Response(Option<Duration>),
    /// For reaching a server. After that, only a failed keepalive ends the call.
    Connection(Duration),
}

/// A cluster client that holds one connection at a time and fails over between endpoints.
pub struct Client {
    options: Options,
    connection: Option<Connection>,
    /// The index of the endpoint to try next.
    next: usize,
    /// The error that ended the previous connection.
    last_error: Option<String>,
    dial_error: Option<io::ErrorKind>,
    token: Token,
}

impl Client {
    /// Creates a client. It connects on first use.
    pub fn new(options: Options) -> Client {
        let token = Token::new(&options.credentials);
        Client { options, connection: None, next: 0, last_error: None, dial_error: None, token }
    }

    /// Creates a client with its own connection that starts with this client's token, which spares
    /// the server a password check. It tries the endpoint at index `first` (modulo their number)
    /// first.
    pub(crate) fn sibling(&self, first: usize) -> Client {
        let next = first % self.options.endpoints.len().max(1);
        Client { token: self.token.clone(), next, ..Client::new(self.options.clone()) }
    }

    /// The settings that the client was created with.
    pub fn options(&self) -> &Options {
        &self.options
    }

    /// Sends a unary request and waits up to `limit` for the response (`None`: indefinitely).
    /// Read-only requests are retried on a new connection if the connection fails.
    pub async fn call<R: Unary>(
        &mut self,
        request: &R,
        limit: Option<Duration>,
    ) -> Result<R::Reply, Failure> {
        connection::decode(
            self.exchange(
                R::PATH,
                R::ONLY_READS,
                connection::frame(request),
                Limit::Response(limit),
            )
            .await?,
        )
    }

    /// Like [`Client::call`], and blocks. All request types share one instance of the asynchronous
    /// code.
    pub(crate) fn call_blocking<R: Unary>(
        &mut self,
        request: &R,
        limit: Option<Duration>,
    ) -> Result<R::Reply, Failure> {
        connection::decode(self.exchange_blocking(
            R::PATH,
            R::ONLY_READS,
            connection::frame(request),
            Limit::Response(limit),
        )?)
    }

    /// Like [`Client::call_blocking`], but `limit` only covers reaching a server, which may then
    /// take any time to respond.
    pub(crate) fn call_long<R: Unary>(
        &mut self,
        request: &R,
        limit: Duration,
    ) -> Result<R::Reply, Failure> {
        connection::decode(self.exchange_blocking(
            R::PATH,
            R::ONLY_READS,
            connection::frame(request),
            Limit::Connection(limit),
        )?)
    }

    #[inline(never)]
    fn exchange_blocking(
        &mut self,
        path: &str,
        read_only: bool,
        request: Bytes,
        limit: Limit,
    ) -> Result<Bytes, Failure> {
        block_on(self.exchange(path, read_only, request, limit))
    }

    async fn exchange(
        &mut self,
        path: &str,
        read_only: bool,
        request: Bytes,
        limit: Limit,
    ) -> Result<Bytes, Failure> {
        let deadline = match limit {
            Limit::Response(time) => time.map(|time| Instant::now() + time),
            Limit::Connection(time) => Some(Instant::now() + time),
        };
        let mut renewals = Renewals::default();
        loop {
            let connection = self.connection(deadline).await?;
            let remaining =
                deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
            let outcome = match limit {
                Limit::Response(_) => {
                    timeout_after(remaining, connection.exchange(path, request.clone(), remaining))
                        .await
                }
                Limit::Connection(_) => match timeout_after(remaining, connection.established())
                    .await
                {
                    Some(Ok(())) => Some(connection.exchange(path, request.clone(), None).await),
                    Some(Err(failure)) => Some(Err(failure)),
                    None => None,
                },
            };
            let failure = match outcome {
                Some(Ok(response)) => return Ok(response),
                Some(Err(failure)) => failure,
                None => Failure::TimedOut { because: None },
            };
            match failure {
                // A read is safe to retry on another member.
                Failure::Lost(why) if read_only => self.disconnect(why),
                Failure::Lost(_) | Failure::TimedOut { .. } => {
                    self.connection = None;
                    return Err(failure);
                }
                Failure::Status { message, .. } if self.renew_token(&message, &mut renewals) => {}
                failure => return Err(failure),
            }
        }
    }

    /// Starts a server-streaming call and waits until the server accepts it, renewing a rejected
    /// token. The caller reads the responses with [`Connection::next`]. `limit` is sent as
    /// `grpc-timeout`.
    pub(crate) async fn start_stream(
        &mut self,
        path: &str,
        request: &impl Message,
        limit: Option<Duration>,
    ) -> Result<(&mut Connection, CallId), Failure> {
        let mut renewals = Renewals::default();
        loop {
            let connection = self.connection(None).await?;
            let call = connection.start_call(path, limit, None);
            connection.send(call, request, true)?;
            match connection.accepted(call).await {
                Ok(()) => return Ok((self.connection.as_mut().expect("connected above"), call)),
                Err(Failure::Status { message, .. })
                    if self.renew_token(&message, &mut renewals) => {}
                Err(failure) => return Err(failure),
            }
        }
    }

    /// Handles the error `message` of a request or a watch. Returns true if the server rejected the
    /// token and the caller should send the request again: [`Client::connection`] then logs in
    /// first.
    pub(crate) fn renew_token(&mut self, message: &str, renewals: &mut Renewals) -> bool {
        self.token.on_error(&self.options.credentials, message, renewals)
    }

    /// Returns the current connection, or tries the endpoints in turn until one connects. Fails
    /// with [`Failure::TimedOut`] at `deadline`, and at once if the options or credentials are
    /// rejected.
    pub async fn connection(
        &mut self,
        deadline: Option<Instant>,
    ) -> Result<&mut Connection, Failure> {
        if self.connection.as_ref().is_some_and(Connection::is_draining) {
            self.connection = None;
        }
        if self.connection.is_none() || self.token == Token::Needed {
            let remaining =
                || deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
            let mut because = self.last_error.take();
            self.connection = Some(loop {
                // Also back off if the last connection failed only on first use, as it does when
                // the server requires a client certificate.
                if because.is_some()
                    && self.next == 0
                    && timeout_after(remaining(), smol::Timer::after(RETRY_DELAY)).await.is_none()
                {
                    return Err(Failure::TimedOut { because });
                }
                match timeout_after(remaining(), self.connect()).await {
                    None => return Err(Failure::TimedOut { because }),
                    Some(Ok(connection)) => break connection,
                    Some(Err(Failure::Lost(why))) => because = Some(why),
                    Some(Err(failure)) => return Err(failure),
                }
            });
        }
        Ok(self.connection.as_mut().expect("connected above"))
    }

    /// Returns the current connection without connecting.
    pub fn connected(&mut self) -> Option<&mut Connection> {
        self.connection.as_mut()
    }

    /// Logs in if a token is needed, on the current connection or else on a new one.
    async fn connect(&mut self) -> Result<Connection, Failure> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.dial().await?,
        };
        self.token.attach(&self.options.credentials, &mut connection).await?;
        Ok(connection)
    }

    /// Connects to the next endpoint.
    async fn dial(&mut self) -> Result<Connection, Failure> {
        let Some(endpoint) = self.options.endpoints.get(self.next) else {
            return Err(Failure::Options("no endpoints to connect to: set --endpoints".into()));
        };
        self.next = (self.next + 1) % self.options.endpoints.len();
        // An endpoint that drops packets would otherwise delay the others by minutes.
        let limit = Some(self.options.dial_timeout)
            .filter(|limit| !limit.is_zero() && self.options.endpoints.len() > 1);
        let timed_out = || {
            let failure =
                Failure::Lost(format!("cannot reach {}: connection timed out", endpoint.text));
            Err(DialError { failure, kind: io::ErrorKind::TimedOut })
        };
        let result = timeout_after(limit, Connection::dial(endpoint, &self.options))
            .await
            .unwrap_or_else(timed_out);
        self.dial_error = result.as_ref().err().map(|error| error.kind);
        result.map_err(|error| error.failure)
    }

    /// Why the last completed attempt to connect has failed, if it has.
    pub(crate) fn dial_error(&self) -> Option<io::ErrorKind> {
        self.dial_error
    }

    /// Drops the connection. `why` is reported if reconnecting times out.
    pub fn disconnect(&mut self, why: String) {
        self.connection = None;
        self.last_error = Some(why);
    }
}

/// Runs a future to completion on this thread. The future is type-erased so that the binary
/// contains one instance of `block_on`.
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    let mut outcome = None;
    smol::block_on(
        pin!(async { outcome = Some(future.await) }) as Pin<&mut dyn Future<Output = ()>>
    );
    outcome.expect("the future has completed")
}

/// Awaits `future` for at most `limit` (`None`: indefinitely). Returns `None` on timeout.
pub async fn timeout_after<T>(
    limit: Option<Duration>,
    future: impl Future<Output = T>,
) -> Option<T> {
    let Some(limit) = limit else { return Some(future.await) };
    let timed_out = async {
        smol::Timer::after(limit).await;
        None
    };
    futures_lite::future::or(async { Some(future.await) }, timed_out).await
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;
    use crate::blackhole::Blackhole;
    use bramble_core::pb::etcdserverpb::RangeRequest;

    #[test]
    fn unresponsive_endpoint_fails_over() {
        let hole = Blackhole::new();
        let live = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoints = [hole.addr, live.local_addr().unwrap()]
            .map(|addr| Endpoint::parse(&addr.to_string()))
            .into();
        let mut client = Client::new(Options {
            endpoints,
            dial_timeout: Duration::from_millis(50),
            ..Options::default()
        });
        assert!(
            block_on(client.connection(Some(Instant::now() + Duration::from_secs(20)))).is_ok()
        );
    }

    #[test]
    fn reconnects_back_off() {
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoints = vec![Endpoint::parse(&server.local_addr().unwrap().to_string())];
        let calls = Arc::new(AtomicUsize::new(0));
        let count = calls.clone();
        std::thread::spawn(move || {
            server.incoming().for_each(|_| {
                count.fetch_add(1, Ordering::Relaxed);
            })
        });
        let mut client =
            Client::new(Options { endpoints, max_answer_bytes: 1000, ..Options::default() });
        let failure =
            block_on(client.call(&RangeRequest::default(), Some(RETRY_DELAY * 5))).unwrap_err();
        assert!(matches!(&failure, Failure::TimedOut { because: Some(_) }), "{failure:?}");
        // One initial attempt, and one after each delay.
        assert!(calls.load(Ordering::Relaxed) <= 6, "{calls:?}");
    }
}
