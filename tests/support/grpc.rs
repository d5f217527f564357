//! A blocking gRPC client that exposes headers, trailers, frames and status as received. Every wait
//! has a deadline.

pub mod gateway;

use std::fmt;
use std::io::{self, Read};
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_rustls::TlsConnector;
use futures_util::{StreamExt, stream};
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use http::{HeaderMap, Request};
use prost::Message;
use rustls::pki_types::ServerName;
use smol::io::{AsyncRead, AsyncWrite};
use smol::net::TcpStream;
use tokio::io::ReadBuf;

use super::requests::{Unary, authenticate};
use super::server::Target;
use super::wait::{DEADLINE, block_on};

/// gRPC's status codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Code {
    Ok = 0,
    Canceled = 1,
    Unknown = 2,
    InvalidArgument = 3,
    DeadlineExceeded = 4,
    NotFound = 5,
    AlreadyExists = 6,
    PermissionDenied = 7,
    ResourceExhausted = 8,
    FailedPrecondition = 9,
    Aborted = 10,
    OutOfRange = 11,
    Unimplemented = 12,
    Internal = 13,
    Unavailable = 14,
    DataLoss = 15,
    Unauthenticated = 16,
}

impl Code {
    const ALL: [Code; 17] = [
        Code::Ok,
        Code::Canceled,
        Code::Unknown,
        Code::InvalidArgument,
        Code::DeadlineExceeded,
        Code::NotFound,
        Code::AlreadyExists,
        Code::PermissionDenied,
        Code::ResourceExhausted,
        Code::FailedPrecondition,
        Code::Aborted,
        Code::OutOfRange,
        Code::Unimplemented,
        Code::Internal,
        Code::Unavailable,
        Code::DataLoss,
        Code::Unauthenticated,
    ];
}

/// The status of a completed call.
#[derive(Clone, PartialEq, Eq)]
pub struct Status {
    /// `grpc-status`
    pub code: Code,
    /// `grpc-message`, percent-decoded.
    pub message: String,
}

impl Status {
    /// Creates a status.
    pub fn new(code: Code, message: impl Into<String>) -> Status {
        Status { code, message: message.into() }
    }

    fn transport(error: impl fmt::Display) -> Status {
        Status::new(Code::Unavailable, format!("transport: {error}"))
    }

    fn of(fields: &HeaderMap) -> Option<Status> {
        let number: usize = fields.get("grpc-status")?.to_str().ok()?.parse().ok()?;
        let raw = fields.get("grpc-message").map_or(&b""[..], |value| value.as_bytes());
        Some(Status::new(*Code::ALL.get(number)?, percent_decoded(raw)))
    }
}

impl fmt::Debug for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {:?}", self.code, self.message)
    }
}

fn percent_decoded(raw: &[u8]) -> String {
    let mut bytes = Vec::with_capacity(raw.len());
    let mut rest = raw;
    while let Some((&byte, tail)) = rest.split_first() {
        let hex = (byte == b'%')
            .then(|| tail.get(..2))
            .flatten()
            .and_then(|two| std::str::from_utf8(two).ok());
        match hex.and_then(|two| u8::from_str_radix(two, 16).ok()) {
            Some(value) => {
                bytes.push(value);
                rest = &tail[2..];
            }
            None => {
                bytes.push(byte);
                rest = tail;
            }
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Encodes a message with its 5-byte gRPC prefix.
pub fn frame(compressed: bool, message: &[u8]) -> Bytes {
    let mut framed = BytesMut::with_capacity(5 + message.len());
    framed.put_u8(u8::from(compressed));
    framed.put_u32(u32::try_from(message.len()).unwrap());
    framed.put_slice(message);
    framed.freeze()
}

fn gunzip(message: &[u8]) -> Bytes {
    let mut inflated = Vec::new();
    flate2::read::GzDecoder::new(message)
        .read_to_end(&mut inflated)
        .expect("gzip is the only compression");
    inflated.into()
}

/// A complete response, as received.
#[derive(Debug)]
pub struct RawResponse {
    /// `:status`
    pub http_status: u16,
    /// The first header block.
    pub headers: HeaderMap,
    /// Messages without their prefixes.
    pub messages: Vec<Bytes>,
    /// The last header block; empty if the first was also the last.
    pub trailers: HeaderMap,
    /// The status from the trailers or, if there are none, from the headers.
    pub status: Status,
}

/// A gRPC connection. Clones share the connection.
#[derive(Clone)]
pub struct Client {
    send: SendRequest<Bytes>,
    authority: String,
    scheme: &'static str,
    /// Time after which a call is cancelled. If `None`, a call without a response fails the test.
    timeout: Option<Duration>,
    /// The auth token that every call carries.
    token: Option<String>,
}

const WINDOW: u32 = 16 << 20;

impl Client {
    /// Connects with a large flow-control window.
    pub fn connect(target: &Target) -> io::Result<Client> {
        Client::connect_with_window(target, WINDOW)
    }

    /// Connects with a per-stream flow-control window of `window` bytes.
    pub fn connect_with_window(target: &Target, window: u32) -> io::Result<Client> {
        block_on("the connection", Client::dial(target, window))
    }

    /// Connects within `timeout`, which then also applies to each call. A paused server never
    /// completes a TLS handshake.
    pub fn connect_with_timeout(
        target: &Target,
        window: Option<u32>,
        timeout: Duration,
    ) -> io::Result<Client> {
        let expiry = async {
            smol::Timer::after(timeout).await;
            Err(io::ErrorKind::TimedOut.into())
        };
        let client = smol::block_on(smol::future::or(
            Client::dial(target, window.unwrap_or(WINDOW)),
            expiry,
        ))?;
        Ok(client.with_timeout(timeout))
    }

    async fn dial(target: &Target, window: u32) -> io::Result<Client> {
        let socket = TcpStream::connect(target.addr).await?;
        socket.set_nodelay(true)?;
        let (send, scheme) = match &target.tls {
            None => (handshake(socket, window).await?, "http"),
            Some(config) => {
                let name = ServerName::try_from("127.0.0.1").unwrap();
                let session = TlsConnector::from(config.clone()).connect(name, socket).await?;
                (handshake(session, window).await?, "https")
            }
        };
        Ok(Client { send, authority: target.addr.to_string(), scheme, timeout: None, token: None })
    }

    /// Returns a client on the same connection that cancels calls after `timeout`.
    pub fn with_timeout(self, timeout: Duration) -> Client {
        Client { timeout: Some(timeout), ..self }
    }

    /// Returns a client on the same connection whose calls carry `token`, or no token.
    pub fn with_token(&self, token: Option<&str>) -> Client {
        Client { token: token.map(str::to_owned), ..self.clone() }
    }

    /// Authenticates, and returns a client on the same connection whose calls carry the new token.
    #[track_caller]
    pub fn login(&self, user: &str, password: &str) -> Client {
        self.with_token(Some(&self.with_token(None).call(&authenticate(user, password)).token))
    }

    /// The auth token that this client's calls carry.
    pub fn token(&self) -> Option<&str> {
        self.token.as_deref()
    }

    #[track_caller]
    fn wait<T>(
        &self,
        what: &str,
        inbound: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let Some(timeout) = self.timeout else { return block_on(what, inbound) };
        let expiry = async {
            smol::Timer::after(timeout).await;
            Err(Status::new(Code::Canceled, "the client timed out"))
        };
        smol::block_on(smol::future::or(inbound, expiry))
    }

    /// Makes a unary call that must succeed.
    #[track_caller]
    pub fn call<R: Unary>(&self, request: &R) -> R::Response {
        self.try_call(request).unwrap_or_else(|status| panic!("{}: {status:?}", R::PATH))
    }

    /// Makes a unary call that must fail, and returns its status.
    #[track_caller]
    pub fn fail<R: Unary>(&self, request: &R) -> Status {
        match self.try_call(request) {
            Ok(response) => panic!("{} should have failed, but returned {response:?}", R::PATH),
            Err(status) => status,
        }
    }

    /// Makes a unary call.
    #[track_caller]
    pub fn try_call<R: Unary>(&self, request: &R) -> Result<R::Response, Status> {
        self.call_at(R::PATH, request)
    }

    /// Makes a unary call of the method at `path`.
    #[track_caller]
    pub fn call_at<Q: Message, A: Message + Default>(
        &self,
        path: &str,
        request: &Q,
    ) -> Result<A, Status> {
        let response = self.raw(path, &[], frame(false, &request.encode_to_vec()))?;
        if response.status.code != Code::Ok {
            return Err(response.status);
        }
        assert_eq!(response.messages.len(), 1, "{path}: a unary call has one response");
        Ok(A::decode(response.messages[0].clone()).expect("a decodable response"))
    }

    /// Makes many unary calls with at most `concurrency` in flight. Returns the results in request
    /// order.
    #[track_caller]
    pub fn call_all<R: Unary>(
        &self,
        requests: &[R],
        concurrency: usize,
    ) -> Vec<Result<R::Response, Status>> {
        let call = async |request: &R| {
            let (mut send, response) = self.request(R::PATH, &[]).await?;
            send_whole(&mut send, frame(false, &request.encode_to_vec()));
            let response = Inbound::Waiting(response).collect().await?;
            match response.status.code {
                Code::Ok => Ok(R::Response::decode(response.messages[0].clone())
                    .expect("a decodable response")),
                _ => Err(response.status),
            }
        };
        // The deadline applies to each response, because the total time depends on the machine.
        let mut results = stream::iter(requests).map(call).buffered(concurrency);
        let mut all = Vec::new();
        while let Some(result) = block_on(R::PATH, results.next()) {
            all.push(result);
        }
        all
    }

    /// Makes a server-streaming call and returns all its messages.
    #[track_caller]
    pub fn collect<Q: Message, A: Message + Default>(
        &self,
        path: &str,
        request: &Q,
    ) -> Result<Vec<A>, Status> {
        let response = self.raw(path, &[], frame(false, &request.encode_to_vec()))?;
        if response.status.code != Code::Ok {
            return Err(response.status);
        }
        Ok(response
            .messages
            .into_iter()
            .map(|message| A::decode(message).expect("a decodable response"))
            .collect())
    }

    /// Makes a call with a raw body and reads the whole response. An error means that no response
    /// arrived.
    #[track_caller]
    pub fn raw(
        &self,
        path: &str,
        fields: &[(&str, &str)],
        body: Bytes,
    ) -> Result<RawResponse, Status> {
        self.wait(path, async {
            let (mut send, response) = self.request(path, fields).await?;
            send_whole(&mut send, body);
            Inbound::Waiting(response).collect().await
        })
    }

    /// Sends one encoded request to a method of any kind. Returns the first response message, or
    /// the status if there is none, without waiting for a stream to end.
    #[track_caller]
    pub fn first_message(&self, path: &str, request: &[u8]) -> Result<Bytes, Status> {
        self.wait(path, async {
            let (mut send, response) = self.request(path, &[]).await?;
            send_whole(&mut send, frame(false, request));
            let mut inbound = Inbound::Waiting(response);
            match (inbound.message().await?, inbound) {
                (Some(message), _) => Ok(message),
                (None, Inbound::Ended(status)) => Err(status),
                (None, _) => unreachable!("no message means the end"),
            }
        })
    }

    /// Makes a plain `GET` request over HTTP/2. Returns the status, content type and body.
    #[track_caller]
    pub fn get(&self, path: &str) -> (u16, String, String) {
        block_on(path, async {
            let mut send = self.send.clone().ready().await.unwrap();
            let request = Request::get(format!("{}://{}{path}", self.scheme, self.authority))
                .body(())
                .unwrap();
            let (parts, mut body) =
                send.send_request(request, true).unwrap().0.await.unwrap().into_parts();
            let mut bytes = Vec::new();
            while let Some(data) = body.data().await {
                bytes.extend_from_slice(&data.unwrap());
            }
            let kind = parts
                .headers
                .get("content-type")
                .map_or("", |kind| kind.to_str().unwrap())
                .to_owned();
            (parts.status.as_u16(), kind, String::from_utf8(bytes).unwrap())
        })
    }

    /// Starts a plain request over HTTP/2, and leaves its body open.
    #[track_caller]
    pub fn start_plain(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
    ) -> (h2::SendStream<Bytes>, h2::client::ResponseFuture) {
        let request = Request::builder()
            .method(method)
            .uri(format!("{}://{}{path}", self.scheme, self.authority));
        let request =
            headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let mut send = block_on(path, self.send.clone().ready()).unwrap();
        let (response, body) = send.send_request(request.body(()).unwrap(), false).unwrap();
        (body, response)
    }

    /// Starts a call and resets it before sending a body.
    #[track_caller]
    pub fn start_and_reset(&self, path: &str) {
        block_on(path, async {
            let (mut send, _response) = self.request(path, &[]).await.unwrap();
            send.send_reset(h2::Reason::CANCEL);
        });
    }

    /// Opens a bidirectional stream.
    #[track_caller]
    pub fn open<Q: Message, A: Message + Default>(
        &self,
        path: &str,
        fields: &[(&str, &str)],
    ) -> Stream<Q, A> {
        self.try_open(path, fields).unwrap_or_else(|status| panic!("{path}: {status:?}"))
    }

    /// Like [`Client::open`], but returns an error if the connection is closed.
    pub fn try_open<Q: Message, A: Message + Default>(
        &self,
        path: &str,
        fields: &[(&str, &str)],
    ) -> Result<Stream<Q, A>, Status> {
        let (send, response) = self.wait(path, self.request(path, fields))?;
        Ok(Stream {
            send,
            inbound: Inbound::Waiting(response),
            path: path.to_owned(),
            types: PhantomData,
        })
    }

    async fn request(
        &self,
        path: &str,
        fields: &[(&str, &str)],
    ) -> Result<(SendStream<Bytes>, ResponseFuture), Status> {
        let mut send = self.send.clone().ready().await.map_err(Status::transport)?;
        let uri = format!("{}://{}{path}", self.scheme, self.authority);
        let mut request = Request::post(uri);
        if !fields.iter().any(|(name, _)| *name == "content-type") {
            request = request.header("content-type", "application/grpc");
        }
        request = request.header("te", "trailers");
        if let Some(token) = &self.token {
            request = request.header("token", token);
        }
        for (name, value) in fields {
            request = request.header(*name, *value);
        }
        let (response, stream) =
            send.send_request(request.body(()).unwrap(), false).map_err(Status::transport)?;
        Ok((stream, response))
    }
}

/// Sends a call's whole body, ignoring errors. A server that rejects a call by its headers may
/// already have closed the stream, and its response is more informative than the send error. If the
/// connection is closed, waiting for the response fails as well.
fn send_whole(send: &mut SendStream<Bytes>, body: Bytes) {
    let _ = send.send_data(body, true);
}

async fn handshake<T: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    io: T,
    window: u32,
) -> io::Result<SendRequest<Bytes>> {
    let (send, connection) = h2::client::Builder::new()
        .initial_window_size(window)
        .initial_connection_window_size(window.saturating_mul(4))
        .max_frame_size(1 << 20)
        .handshake(Io(io))
        .await
        .map_err(io::Error::other)?;
    smol::spawn(async move {
        // A connection error surfaces in the calls on the connection.
        let _ = connection.await;
    })
    .detach();
    Ok(send)
}

/// The receiving half of a call.
enum Inbound {
    Waiting(ResponseFuture),
    Open { http_status: u16, headers: HeaderMap, body: RecvStream, buffer: BytesMut },
    Ended(Status),
}

impl Inbound {
    async fn open(&mut self) -> Result<(), Status> {
        if let Inbound::Waiting(response) = self {
            let (parts, body) = response.await.map_err(Status::transport)?.into_parts();
            *self = Inbound::Open {
                http_status: parts.status.as_u16(),
                headers: parts.headers,
                body,
                buffer: BytesMut::new(),
            };
        }
        Ok(())
    }

    /// The next message, or `None` if the response has ended, in which case the state is `Ended`.
    async fn message(&mut self) -> Result<Option<Bytes>, Status> {
        self.open().await?;
        let Inbound::Open { headers, body, buffer, .. } = self else { return Ok(None) };
        loop {
            if buffer.len() >= 5 {
                let length = u32::from_be_bytes(buffer[1..5].try_into().unwrap()) as usize;
                if buffer.len() >= 5 + length {
                    assert_eq!(buffer[0], 0, "unexpected compressed response");
                    buffer.advance(5);
                    return Ok(Some(buffer.split_to(length).freeze()));
                }
            }
            match body.data().await {
                Some(data) => {
                    let data = data.map_err(Status::transport)?;
                    let _ = body.flow_control().release_capacity(data.len());
                    buffer.extend_from_slice(&data);
                }
                None => {
                    let trailers = body.trailers().await.map_err(Status::transport)?;
                    let status =
                        trailers.as_ref().and_then(Status::of).or_else(|| Status::of(headers));
                    assert!(buffer.is_empty(), "the response ends within a message");
                    *self = Inbound::Ended(
                        status
                            .ok_or_else(|| Status::transport("the response has no grpc-status"))?,
                    );
                    return Ok(None);
                }
            }
        }
    }

    async fn collect(mut self) -> Result<RawResponse, Status> {
        self.open().await?;
        let Inbound::Open { http_status, headers, mut body, mut buffer } = self else {
            unreachable!("just opened")
        };
        while let Some(data) = body.data().await {
            let data = data.map_err(Status::transport)?;
            let _ = body.flow_control().release_capacity(data.len());
            buffer.extend_from_slice(&data);
        }
        let trailers = body.trailers().await.map_err(Status::transport)?.unwrap_or_default();
        let status = Status::of(&trailers).or_else(|| Status::of(&headers));
        let mut messages = Vec::new();
        let mut bytes = buffer.freeze();
        while bytes.len() >= 5 && status.is_some() {
            let compressed = bytes[0] == 1;
            let length = u32::from_be_bytes(bytes[1..5].try_into().unwrap()) as usize;
            bytes.advance(5);
            let message = bytes.split_to(length);
            messages.push(if compressed { gunzip(&message) } else { message });
        }
        let status = status.unwrap_or_else(|| Status::new(Code::Unknown, "no grpc-status"));
        Ok(RawResponse { http_status, headers, messages, trailers, status })
    }
}

/// A bidirectional stream with requests `Q` and responses `A`.
pub struct Stream<Q, A> {
    send: SendStream<Bytes>,
    inbound: Inbound,
    path: String,
    types: PhantomData<fn(Q) -> A>,
}

impl<Q: Message, A: Message + Default> Stream<Q, A> {
    /// Sends a message.
    #[track_caller]
    pub fn send(&mut self, message: &Q) {
        self.try_send(message).expect("the stream is open");
    }

    /// Sends a message, or returns an error if the stream has ended.
    pub fn try_send(&mut self, message: &Q) -> Result<(), Status> {
        self.send
            .send_data(frame(false, &message.encode_to_vec()), false)
            .map_err(Status::transport)
    }

    /// Sends a message and half-closes the stream, or returns an error if the stream has ended.
    pub fn try_send_last(&mut self, message: &Q) -> Result<(), Status> {
        self.send.send_data(frame(false, &message.encode_to_vec()), true).map_err(Status::transport)
    }

    /// Sends raw bytes. If the call has ended, the error surfaces when receiving.
    pub fn send_bytes(&mut self, bytes: Bytes) {
        let _ = self.send.send_data(bytes, false);
    }

    /// Half-closes the stream.
    pub fn close_send(&mut self) {
        self.send.send_data(Bytes::new(), true).expect("the stream is open");
    }

    /// Resets the call.
    pub fn reset(mut self) {
        self.send.send_reset(h2::Reason::CANCEL);
    }

    /// Receives the next message. Panics if the call has ended.
    #[track_caller]
    pub fn recv(&mut self) -> A {
        self.try_recv().unwrap_or_else(|status| panic!("{} ended with {status:?}", self.path))
    }

    /// Receives the next message or the final status. The deadline is extended while a large
    /// message is still arriving.
    #[track_caller]
    pub fn try_recv(&mut self) -> Result<A, Status> {
        let received = |inbound: &Inbound| {
            if let Inbound::Open { buffer, .. } = inbound { buffer.len() } else { 0 }
        };
        loop {
            let before = received(&self.inbound);
            if let Some(next) = self.recv_within(DEADLINE) {
                return next;
            }
            assert!(
                received(&self.inbound) > before,
                "timed out after {DEADLINE:?} waiting for the next message of {}",
                self.path
            );
        }
    }

    /// Waits for the response headers without reading any message.
    #[track_caller]
    pub fn wait_for_headers(&mut self) {
        block_on(&self.path, self.inbound.open())
            .unwrap_or_else(|status| panic!("{} ended with {status:?}", self.path));
    }

    /// Receives the next message or the final status, or `None` after `timeout`.
    pub fn recv_within(&mut self, timeout: Duration) -> Option<Result<A, Status>> {
        let next = async { Some(self.inbound.message().await) };
        let expiry = async {
            smol::Timer::after(timeout).await;
            None
        };
        match smol::block_on(smol::future::or(next, expiry))? {
            Ok(Some(message)) => Some(Ok(A::decode(message).expect("a decodable response"))),
            Ok(None) => match &self.inbound {
                Inbound::Ended(status) => Some(Err(status.clone())),
                _ => unreachable!("no message means the end"),
            },
            Err(status) => Some(Err(status)),
        }
    }

    /// Receives the final status. Panics if a message arrives first.
    #[track_caller]
    pub fn end(&mut self) -> Status
    where
        A: fmt::Debug,
    {
        match self.try_recv() {
            Ok(message) => panic!("{} should have ended, but sent {message:?}", self.path),
            Err(status) => status,
        }
    }
}

/// Adapts the I/O traits of `futures` to those of tokio, which h2 requires.
struct Io<T>(T);

impl<T: AsyncRead + Unpin> tokio::io::AsyncRead for Io<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = ready!(Pin::new(&mut self.0).poll_read(cx, buf.initialize_unfilled()))?;
        buf.advance(read);
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin> tokio::io::AsyncWrite for Io<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_close(cx)
    }
}
