//! gRPC calls (see gRPC's PROTOCOL-HTTP2.md) on one [`bramble_core::http2::Client`] connection. A
//! caller that waits for a response reads the socket for all calls, and data for the other calls is
//! buffered.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use async_net::unix::UnixStream;
use bramble_core::grpc::Code;
use bramble_core::grpc::frame::PREFIX;
use bramble_core::http2::{self, Event, Field, Reason};
use bramble_core::net::reach::{connect, resolve_within};
use bramble_core::net::stream::Stream;
use bramble_core::net::tls::{NO_RELAY_PROTOCOL, Role, client_config, explain};
use bramble_core::pb::etcdserverpb::AuthenticateRequest;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_lite::{AsyncRead, AsyncWrite};
use futures_rustls::TlsConnector;
use prost::Message;
use rustls::pki_types::ServerName;

use super::endpoint::{Address, Endpoint, Tls};
use super::{Failure, Options, Unary, timeout_after};

/// The minimum PING interval. Servers disconnect clients that ping more often.
const MIN_KEEPALIVE_TIME: Duration = Duration::from_secs(10);
/// A member that is out of service sends nothing before the first request.
const SILENCE_BEFORE_PROMPT: Duration = Duration::from_millis(500);
/// The time limit for connecting to a host's addresses when the dial timeout is zero.
const DEFAULT_DIAL_TIMEOUT: Duration = Duration::from_secs(4);
/// The size of the read buffer, in bytes.
const READ_BUFFER_BYTES: usize = 64 * 1024;

/// The start of a TLS alert record (RFC 8446 §5.1). The first HTTP/2 frame cannot start like this.
const TLS_ALERT: [u8; 2] = [21, 3];

/// Metadata that makes the server end a call when it loses its leader.
pub const REQUIRE_LEADER: (&str, &str) = ("hasleader", "true");

/// Identifies a call on its [`Connection`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CallId(u32);

/// A gRPC connection to one member.
pub struct Connection {
    name: String,
    authority: String,
    scheme: &'static str,
    token: Option<String>,
    io: Stream,
    buffer: Vec<u8>,
    http2: http2::Client,
    calls: BTreeMap<u32, CallState>,
    max_request_bytes: usize,
    max_response_bytes: usize,
    keepalive_time: Duration,
    keepalive_timeout: Duration,
    /// Whether a keepalive PING was sent and nothing has been received since.
    ping_pending: bool,
    /// Whether the server has sent anything, apart from a TLS handshake.
    has_received: bool,
}

/// A message's buffer is allocated whole once one part in this many has arrived. Doubling it would
/// hold two large copies, and a prefix alone must not allocate gigabytes.
const RESERVATION_FACTOR: usize = 16;

/// The data received so far for one call.
#[derive(Default)]
struct CallState {
    bytes: BytesMut,
    has_headers: bool,
    end: Option<Result<(), Failure>>,
    /// Whether this is a plain HTTP request, which has no gRPC status.
    is_plain_http: bool,
    http_status: u16,
}

/// A failed attempt to connect, with the kind of its cause.
pub(super) struct DialError {
    pub failure: Failure,
    pub kind: io::ErrorKind,
}

/// The cause of rejected TLS settings: the error of the first file that cannot be read, or else
/// invalid input.
fn tls_error_kind(Options { tls, .. }: &Options) -> io::ErrorKind {
    let mut files =
        [&tls.trusted_ca_file, &tls.client_cert_file, &tls.client_key_file].into_iter().flatten();
    let error = files.find_map(|file| rustix::fs::access(file, rustix::fs::Access::READ_OK).err());
    error.map_or(io::ErrorKind::InvalidInput, |error| error.kind())
}

impl Connection {
    /// Connects to an endpoint.
    pub(super) async fn dial(
        endpoint: &Endpoint,
        options: &Options,
    ) -> Result<Connection, DialError> {
        let lost = |error: io::Error| {
            let why = format!(
                "cannot reach {}: {}",
                endpoint.text,
                explain(&error, Role::Client, Some(&options.tls))
            );
            DialError { failure: Failure::Lost(why), kind: error.kind() }
        };
        let invalid =
            |why| DialError { failure: Failure::Options(why), kind: tls_error_kind(options) };
        let mut io = match &endpoint.address {
            Address::Tcp(address) => {
                let time = if options.dial_timeout.is_zero() {
                    DEFAULT_DIAL_TIMEOUT
                } else {
                    options.dial_timeout
                };
                // A slower lookup continues for the next attempt. Giving up before the dial timeout
                // lets the error name DNS.
                let found = resolve_within(address, time - time / 4).await.map_err(lost)?;
                let socket = connect(&[], &found, time).await.map_err(lost)?;
                // `TCP_NODELAY` is only an optimisation, so a failure is ignored.
                let _ = socket.set_nodelay(true);
                Stream::new(socket)
            }
            Address::Unix(path) => Stream::new(UnixStream::connect(path).await.map_err(lost)?),
        };
        let is_secure = match endpoint.tls {
            Tls::Always => true,
            Tls::Never => false,
            Tls::IfConfigured => options.wants_tls(),
        };
        if is_secure {
            let mut config = (*client_config(&options.tls).map_err(invalid)?).clone();
            config.alpn_protocols = vec![b"h2".to_vec(), NO_RELAY_PROTOCOL.to_vec()];
            let name = ServerName::try_from(endpoint.server_name()).map_err(|_| {
                invalid(format!("cannot use TLS with {}: invalid host name", endpoint.text))
            })?;
            io = Stream::new(
                TlsConnector::from(Arc::new(config)).connect(name, io).await.map_err(lost)?,
            );
        }
        Ok(Connection {
            name: endpoint.text.clone(),
            authority: endpoint.authority(),
            scheme: if is_secure { "https" } else { "http" },
            token: None,
            io,
            buffer: vec![0; READ_BUFFER_BYTES],
            http2: http2::Client::new(),
            calls: BTreeMap::new(),
            max_request_bytes: options.max_request_bytes,
            max_response_bytes: options.max_answer_bytes,
            keepalive_time: options.keepalive_time.max(MIN_KEEPALIVE_TIME),
            keepalive_timeout: options.keepalive_timeout,
            ping_pending: false,
            has_received: false,
        })
    }

    /// Exchanges a user name and password for an authentication token.
    pub async fn authenticate(&mut self, name: &str, password: &str) -> Result<String, Failure> {
        let request = AuthenticateRequest { name: name.into(), password: password.into() };
        self.call(&request, None).await.map(|response| response.token)
    }

    /// Sets the authentication token for subsequent calls. An empty token is not sent.
    pub fn set_token(&mut self, token: String) {
        self.token = Some(token).filter(|token| !token.is_empty());
    }

    /// Whether the server has sent GOAWAY and accepts no new calls.
    pub fn is_draining(&self) -> bool {
        self.http2.go_away_message().is_some()
    }

    /// Waits for the server's first bytes. The kernel also accepts connections for a process that
    /// hangs.
    pub(super) async fn established(&mut self) -> Result<(), Failure> {
        while !self.has_received {
            match timeout_after(Some(SILENCE_BEFORE_PROMPT), self.drive()).await {
                Some(driven) => driven?,
                // Any response will do.
                None => self
                    .request("GET", "/version", "*/*")
                    .await
                    .map(drop)
                    .or_else(|failure| self.has_received.ok_or(failure))?,
            }
        }
        Ok(())
    }

    /// Sends a unary request and waits for the response. `limit` is sent as `grpc-timeout`.
    pub async fn call<R: Unary>(
        &mut self,
        request: &R,
        limit: Option<Duration>,
    ) -> Result<R::Reply, Failure> {
        decode(self.exchange(R::PATH, frame(request), limit).await?)
    }

    /// The non-generic part of [`Connection::call`], so that the binary contains it once.
    pub(super) async fn exchange(
        &mut self,
        path: &str,
        request: Bytes,
        limit: Option<Duration>,
    ) -> Result<Bytes, Failure> {
        let call = self.start_call(path, limit, None);
        self.send_frame(call, request, true)?;
        let none = || Failure::Status {
            code: Code::Internal,
            message: "the server sent no response message".into(),
        };
        let response = self.next_message(call).await?.ok_or_else(none)?;
        // Wait for the trailers, which carry the status.
        self.next_message(call).await?;
        Ok(response)
    }

    /// Sends an HTTP request without a body, with `accept` as its Accept header. Returns the status
    /// code and the body.
    pub(crate) async fn request(
        &mut self,
        method: &str,
        path: &str,
        accept: &str,
    ) -> Result<(u16, Bytes), Failure> {
        let headers = [
            (":method", method),
            (":scheme", self.scheme),
            (":path", path),
            (":authority", &self.authority),
            ("accept", accept),
        ];
        let authorization = self.token.as_deref().map(|token| ("authorization", token));
        let stream = self.http2.open_stream(headers.into_iter().chain(authorization));
        self.http2.send(stream, Bytes::new(), true);
        self.calls.insert(stream, CallState { is_plain_http: true, ..CallState::default() });
        while self.calls[&stream].end.is_none() {
            self.drive().await?;
        }
        let state = self.calls.remove(&stream).expect("inserted above");
        state.end.unwrap_or(Ok(()))?;
        Ok((state.http_status, state.bytes.freeze()))
    }

    /// Starts a call to the method at `path`. `limit` is sent as `grpc-timeout`.
    pub fn start_call(
        &mut self,
        path: &str,
        limit: Option<Duration>,
        metadata: Option<(&str, &str)>,
    ) -> CallId {
        let timeout = limit.map(|limit| format!("{}m", limit.as_millis().clamp(1, 99_999_999)));
        let optional = |name, value: Option<&'_ str>| value.map(|value| (name, value.to_owned()));
        let more = [
            optional("grpc-timeout", timeout.as_deref()),
            optional("token", self.token.as_deref()),
        ];
        let headers = [
            (":method", "POST"),
            (":scheme", self.scheme),
            (":path", path),
            (":authority", &self.authority),
            ("content-type", "application/grpc"),
            ("te", "trailers"),
            ("user-agent", concat!("bramble/", env!("CARGO_PKG_VERSION"))),
        ];
        let more = more.iter().flatten().map(|(name, value)| (*name, value.as_str()));
        let stream = self.http2.open_stream(headers.into_iter().chain(metadata).chain(more));
        self.calls.insert(stream, CallState::default());
        CallId(stream)
    }

    /// Queues a request message; `ends` marks it as the last. The message is written when a caller
    /// next waits on the connection. Fails if it exceeds the request size limit.
    pub fn send(
        &mut self,
        call: CallId,
        message: &impl Message,
        ends: bool,
    ) -> Result<(), Failure> {
        self.send_frame(call, frame(message), ends)
    }

    fn send_frame(&mut self, call: CallId, frame: Bytes, ends: bool) -> Result<(), Failure> {
        let length = frame.len() - PREFIX;
        if length > self.max_request_bytes {
            let message = format!(
                "trying to send message larger than max ({length} vs. {})",
                self.max_request_bytes
            );
            return Err(Failure::Status { code: Code::ResourceExhausted, message });
        }
        self.http2.send(call.0, frame, ends);
        Ok(())
    }

    /// Waits for the call's next response. Returns `None` once the call has ended with status OK.
    pub async fn next<R: Message + Default>(&mut self, call: CallId) -> Result<Option<R>, Failure> {
        self.next_message(call).await?.map(decode).transpose()
    }

    /// Waits until the call's first response starts to arrive or the call ends. Fails if the call
    /// ended with an error and no response.
    pub(super) async fn accepted(&mut self, call: CallId) -> Result<(), Failure> {
        while let Some(state) = self.calls.get(&call.0).filter(|state| state.bytes.is_empty()) {
            if state.end.is_some() {
                return self.next_message(call).await.map(drop);
            }
            self.drive().await?;
        }
        Ok(())
    }

    async fn next_message(&mut self, call: CallId) -> Result<Option<Bytes>, Failure> {
        loop {
            let state = self
                .calls
                .entry(call.0)
                .or_insert_with(|| CallState { end: Some(Ok(())), ..CallState::default() });
            if let Some(message) = state.message(self.max_response_bytes)? {
                return Ok(Some(message));
            }
            if let Some(end) = state.end.take() {
                self.calls.remove(&call.0);
                return end.map(|()| None);
            }
            self.drive().await?;
        }
    }

    /// Cancels a call and discards its buffered responses.
    pub fn cancel(&mut self, call: CallId) {
        self.http2.cancel(call.0);
        self.calls.remove(&call.0);
    }

    /// Writes pending output and waits for one read. Sends a PING if the server has been idle for
    /// the keepalive time, and fails with [`Failure::Lost`] if that PING times out.
    pub async fn drive(&mut self) -> Result<(), Failure> {
        let timeout = if self.ping_pending { self.keepalive_timeout } else { self.keepalive_time };
        match timeout_after(Some(timeout), poll_fn(|cx| self.poll_io(cx))).await {
            Some(Ok(())) => {
                self.ping_pending = false;
                Ok(())
            }
            Some(Err(why)) => Err(Failure::Lost(format!("{}: {why}", self.name))),
            None if self.ping_pending => Err(Failure::Lost(format!(
                "{}: no response to a keepalive ping within {timeout:?}",
                self.name
            ))),
            None => {
                self.http2.ping();
                self.ping_pending = true;
                Ok(())
            }
        }
    }

    fn poll_io(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), String>> {
        let failed = |error: io::Error| explain(&error, Role::Client, None);
        let written = self.write_pending(cx);
        // A server that rejects the handshake sends an alert and closes the connection. A write may
        // fail first, but only the alert tells why.
        if self.has_received && written.is_err() {
            return Poll::Ready(written.map_err(failed));
        }
        let Poll::Ready(count) = Pin::new(&mut self.io).poll_read(cx, &mut self.buffer) else {
            return if written.is_ok() {
                Poll::Pending
            } else {
                Poll::Ready(written.map_err(failed))
            };
        };
        let count = count.map_err(failed)?;
        if !std::mem::replace(&mut self.has_received, true)
            && self.buffer[..count].starts_with(&TLS_ALERT)
        {
            return Poll::Ready(Err(
                "the server expects TLS: use an https:// endpoint, and --cacert for a private CA"
                    .into(),
            ));
        }
        written.map_err(failed)?;
        if count == 0 {
            let why = self.http2.go_away_message().unwrap_or("the server closed the connection");
            return Poll::Ready(Err(why.to_owned()));
        }
        let calls = &mut self.calls;
        let received =
            self.http2.receive(&self.buffer[..count], &mut |event| handle_event(calls, event));
        Poll::Ready(
            received.map_err(|error| {
                format!("HTTP/2 protocol error (is this a gRPC endpoint?): {error}")
            }),
        )
    }

    /// Writes as much of the pending output as the socket takes.
    fn write_pending(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        while self.http2.outgoing() > 0 {
            let mut slices = [IoSlice::new(&[]); 8];
            let filled = self.http2.slices(&mut slices);
            match Pin::new(&mut self.io).poll_write_vectored(cx, &slices[..filled]) {
                Poll::Ready(count) => self.http2.mark_sent(count?),
                Poll::Pending => break,
            }
        }
        // Flush the records that the TLS layer has buffered.
        match Pin::new(&mut self.io).poll_flush(cx) {
            Poll::Ready(flushed) => flushed,
            Poll::Pending => Ok(()),
        }
    }
}

/// Encodes a message with gRPC's length prefix.
pub(super) fn frame(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut bytes = BytesMut::with_capacity(PREFIX + length);
    bytes.put_u8(0);
    bytes.put_u32(length as u32);
    message.encode(&mut bytes).expect("BytesMut grows as needed");
    bytes.freeze()
}

pub(super) fn decode<R: Message + Default>(message: Bytes) -> Result<R, Failure> {
    R::decode(message).map_err(|error| Failure::Status {
        code: Code::Internal,
        message: format!("cannot decode the response: {error}"),
    })
}

/// Records an HTTP/2 event in the state of the call that it belongs to.
fn handle_event(calls: &mut BTreeMap<u32, CallState>, event: Event) {
    let (stream, ends) = match &event {
        Event::Fields { stream, ends, .. } | Event::Data { stream, ends, .. } => (*stream, *ends),
        Event::Reset { stream, .. } => (*stream, true),
    };
    let Some(state) = calls.get_mut(&stream) else { return };
    let end = match event {
        Event::Data { bytes, .. } => {
            state.bytes.extend_from_slice(&bytes);
            None
        }
        Event::Fields { fields, .. } => {
            let is_headers = !std::mem::replace(&mut state.has_headers, true);
            if state.is_plain_http {
                let status = fields.iter().find(|field| field.name == ":status");
                let number =
                    status.and_then(|field| std::str::from_utf8(&field.value).ok()?.parse().ok());
                state.http_status = number.unwrap_or(state.http_status);
                None
            } else {
                status(&fields, is_headers)
            }
        }
        Event::Reset { reason: Reason::REFUSED_STREAM, .. } => {
            Some(Err(Failure::Lost("the server refused the stream".into())))
        }
        Event::Reset { reason, .. } => Some(Err(Failure::Lost(format!(
            "the server reset the stream (HTTP/2 error {})",
            reason.0
        )))),
    };
    let without_status = || {
        Err(Failure::Status {
            code: Code::Internal,
            message: "the response has no gRPC status".into(),
        })
    };
    if state.end.is_none() {
        let otherwise = || if state.is_plain_http { Ok(()) } else { without_status() };
        state.end = end.or_else(|| ends.then(otherwise));
    }
}

/// Extracts the call's result from its headers or trailers. Returns `None` if the call continues.
fn status(fields: &[Field], is_headers: bool) -> Option<Result<(), Failure>> {
    let get = |name: &str| {
        fields
            .iter()
            .find(|field| field.name == name.as_bytes())
            .map(|field| String::from_utf8_lossy(&field.value))
    };
    let Some(number) = get("grpc-status") else {
        let http = get(":status").filter(|status| is_headers && status != "200")?;
        let message = format!("unexpected HTTP status code received from server: {http}");
        return Some(Err(Failure::Status { code: Code::Unavailable, message }));
    };
    let code = number
        .parse()
        .ok()
        .and_then(|number: usize| Code::ALL.get(number).copied())
        .unwrap_or(Code::Unknown);
    let message = unescape(&get("grpc-message").unwrap_or_default());
    Some(if code == Code::Ok { Ok(()) } else { Err(Failure::Status { code, message }) })
}

/// Percent-decodes `grpc-message`. Malformed escapes are kept unchanged.
fn unescape(text: &str) -> String {
    let mut plain = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((&byte, after)) = rest.split_first() {
        let coded = after
            .get(..2)
            .filter(|_| byte == b'%')
            .and_then(|digits| std::str::from_utf8(digits).ok());
        match coded.and_then(|digits| u8::from_str_radix(digits, 16).ok()) {
            Some(decoded) => {
                plain.push(decoded);
                rest = &after[2..];
            }
            None => {
                plain.push(byte);
                rest = after;
            }
        }
    }
    String::from_utf8_lossy_owned(plain)
}

impl CallState {
    /// Removes and returns the next message, if it has arrived completely.
    fn message(&mut self, max_bytes: usize) -> Result<Option<Bytes>, Failure> {
        let Some([flags, length @ ..]) = self.bytes.first_chunk::<PREFIX>().copied() else {
            return Ok(None);
        };
        let length = u32::from_be_bytes(length) as usize;
        if length > max_bytes {
            let message = format!("received message larger than max ({length} vs. {max_bytes})");
            return Err(Failure::Status { code: Code::ResourceExhausted, message });
        }
        if flags != 0 {
            return Err(Failure::Status {
                code: Code::Internal,
                message: "the server sent a compressed response, which was not negotiated".into(),
            });
        }
        if self.bytes.len() < PREFIX + length {
            if self.bytes.len() >= length / RESERVATION_FACTOR {
                self.bytes.reserve(PREFIX + length - self.bytes.len());
            }
            return Ok(None);
        }
        self.bytes.advance(PREFIX);
        Ok(Some(self.bytes.split_to(length).freeze()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fields(pairs: &[(&'static str, &'static str)]) -> Vec<Field> {
        pairs
            .iter()
            .map(|(name, value)| Field {
                name: Bytes::from_static(name.as_bytes()),
                value: Bytes::from_static(value.as_bytes()),
            })
            .collect()
    }

    #[test]
    fn status_from_headers_or_trailers() {
        assert_eq!(status(&fields(&[(":status", "200")]), true), None);
        assert_eq!(status(&fields(&[("grpc-status", "0")]), false), Some(Ok(())));
        let refused = status(
            &fields(&[(":status", "200"), ("grpc-status", "11"), ("grpc-message", "a%20b%zz%")]),
            true,
        );
        assert_eq!(
            refused,
            Some(Err(Failure::Status { code: Code::OutOfRange, message: "a b%zz%".into() }))
        );
        let Some(Err(failure)) = status(&fields(&[(":status", "404")]), true) else {
            panic!("404 is a failure")
        };
        assert_eq!(
            failure.to_string(),
            "rpc error: code = Unavailable desc = unexpected HTTP status code received from server: 404"
        );
    }

    #[test]
    fn splits_buffered_messages() {
        let mut state = CallState::default();
        state.bytes.extend_from_slice(&[0, 0, 0, 0, 2, 7]);
        assert_eq!(state.message(10), Ok(None));
        state.bytes.extend_from_slice(&[8, 0, 0, 0, 0, 0, 0, 0, 0, 0, 11]);
        assert_eq!(state.message(10), Ok(Some(Bytes::from_static(&[7, 8]))));
        assert_eq!(state.message(10), Ok(Some(Bytes::new())));
        assert!(state.message(10).is_err(), "11 bytes exceed the limit");
    }
}
