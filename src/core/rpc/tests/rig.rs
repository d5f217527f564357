//! The test fixture: a server over pipes with a manual clock, test services and a client.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_lite::{AsyncRead, AsyncWrite};
use futures_util::{StreamExt, stream};
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use http::{HeaderMap, Request, Response, StatusCode};
use smol::Executor;
use tokio::io::ReadBuf;

use crate::grpc::{Code, Status};
use crate::memory::BudgetKind;
use crate::net::BoxFuture;
use crate::net::stream::Stream;
pub use crate::net::testing::{Pipe, TestTimers, Writes, pipe};
use crate::net::tls::Protocol;
use crate::rpc::conn::{ConnectionServer, ListenerServices, ProcessBudgets, Settings};
use crate::rpc::service::{
    Call, Endpoints, MethodId, Peer, PeerAddr, Route, Services, UnaryResponse,
};
use crate::rpc::stream::{RequestStream, ResponseSender, first};

/// Test services that record their calls.
#[derive(Default)]
pub struct TestServices {
    pub started: AtomicUsize,
    pub handled: Mutex<Vec<(MethodId, Code)>>,
    pub received: AtomicUsize,
    /// Number of chunks or stream messages produced.
    pub produced: AtomicUsize,
    /// Handlers that were dropped before they ended.
    pub dropped: Arc<AtomicUsize>,
    pub seen: Mutex<Option<Call>>,
}

const METHODS: [&str; 10] =
    ["Echo", "Fail", "Stuck", "Big", "Chat", "Flood", "Wait", "Long", "Ponder", "Huge"];
pub const ECHO: MethodId = MethodId(0);
pub const STUCK: MethodId = MethodId(2);
pub const WAIT: MethodId = MethodId(6);

/// Chunk size of the `Big` method's response.
pub const CHUNK_BYTES: usize = 256 * 1024;

struct DropCounter(Arc<AtomicUsize>);

impl Drop for DropCounter {
    fn drop(&mut self) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}

impl Services for TestServices {
    fn find(&self, service: &str, method: &str) -> Route {
        if service != "test.Service" {
            return Route::UnknownService;
        }
        match METHODS.iter().position(|name| *name == method) {
            Some(id @ (4..=6 | 8)) => Route::BidiStream(MethodId(id as u16)),
            Some(id) => Route::Unary(MethodId(id as u16)),
            None => Route::UnknownMethod,
        }
    }

    fn unary(
        self: Arc<Self>,
        method: MethodId,
        call: Call,
        message: Bytes,
    ) -> BoxFuture<Result<UnaryResponse, Status>> {
        Box::pin(async move {
            *self.seen.lock().unwrap() = Some(call);
            match METHODS[method.0 as usize] {
                "Echo" => Ok(UnaryResponse::Whole(message)),
                "Fail" => {
                    Err(Status::new(Code::DataLoss, String::from_utf8(message.to_vec()).unwrap()))
                }
                "Stuck" => {
                    let _counted = DropCounter(self.dropped.clone());
                    std::future::pending().await
                }
                // One chunk per request byte. The request "x" declares one byte more than it sends.
                // With "s", the chunks are small.
                "Big" => {
                    let count = message.len();
                    let bytes = if message.starts_with(b"s") { 100 } else { CHUNK_BYTES };
                    let total = (count * bytes) as u32 + u32::from(&message[..] == b"x");
                    let pieces = stream::iter(0..count).map(move |number| {
                        self.produced.fetch_add(1, Ordering::SeqCst);
                        Bytes::from(vec![number as u8; bytes])
                    });
                    Ok(UnaryResponse::Pieces { total, reserve: 64 << 10, pieces: Box::pin(pieces) })
                }
                "Long" => Ok(UnaryResponse::Whole(vec![b'l'; 100 * 1024].into())),
                "Huge" => Ok(UnaryResponse::Whole(vec![0; 1 << 20].into())),
                other => unreachable!("{other} is no unary method"),
            }
        })
    }

    fn stream(
        self: Arc<Self>,
        method: MethodId,
        _call: Call,
        mut requests: RequestStream,
        mut replies: ResponseSender,
    ) -> BoxFuture<Result<(), Status>> {
        Box::pin(async move {
            match METHODS[method.0 as usize] {
                "Chat" => {
                    while let Some(message) = requests.next().await {
                        crate::rpc::stream::send(&mut replies, message?).await?;
                    }
                    Ok(())
                }
                "Flood" => loop {
                    crate::rpc::stream::send(&mut replies, Bytes::from_static(&[b'f'; 16 * 1024]))
                        .await?;
                    self.produced.fetch_add(1, Ordering::SeqCst);
                },
                "Wait" => {
                    let _counted = DropCounter(self.dropped.clone());
                    replies.push([Bytes::from("a "), Bytes::from("word")])?;
                    std::future::pending().await
                }
                "Ponder" => {
                    let _request = first(&mut requests).await?;
                    std::future::pending().await
                }
                other => unreachable!("{other} is no stream"),
            }
        })
    }

    fn started(&self, _: MethodId) {
        self.started.fetch_add(1, Ordering::SeqCst);
    }

    fn received(&self, _: MethodId, _: usize) {
        self.received.fetch_add(1, Ordering::SeqCst);
    }

    fn handled(&self, method: MethodId, code: Code, _: Duration) {
        self.handled.lock().unwrap().push((method, code));
    }
}

/// Test endpoints that echo the method, path and body length.
pub struct TestEndpoints;

impl Endpoints for TestEndpoints {
    fn may_idle(&self, head: &Request<()>) -> bool {
        head.uri().path() == "/"
    }

    fn answer(
        self: Arc<Self>,
        _: Arc<Peer>,
        request: Request<Bytes>,
    ) -> BoxFuture<Response<Bytes>> {
        Box::pin(async move {
            if request.uri().path() == "/stuck" {
                std::future::pending::<()>().await;
            }
            let path = request.uri().path();
            Response::new(format!("{} {path} {}", request.method(), request.body().len()).into())
        })
    }
}

/// A server without sockets.
pub struct Rig {
    pub executor: Arc<Executor<'static>>,
    pub timers: TestTimers,
    pub connections: Arc<ConnectionServer>,
    pub services: Arc<TestServices>,
}

/// The sizes of the process-wide budgets, in bytes.
pub struct Memory {
    pub requests: usize,
    pub calls: usize,
    pub replies: usize,
}

pub const MEMORY: Memory = Memory { requests: 64 << 20, calls: 128 << 20, replies: 64 << 20 };

pub fn settings() -> Settings {
    Settings {
        max_request_bytes: 1024 * 1024,
        max_concurrent_streams: u32::MAX,
        keepalive_min_time: Duration::from_secs(5),
        keepalive_interval: Duration::ZERO,
        keepalive_timeout: Duration::from_secs(20),
        max_connections: 100,
        makes_room: false,
    }
}

impl Rig {
    pub fn new() -> Rig {
        Rig::with(settings())
    }

    pub fn with(settings: Settings) -> Rig {
        Rig::build(settings, MEMORY)
    }

    pub fn with_memory(memory: Memory) -> Rig {
        Rig::build(settings(), memory)
    }

    fn build(settings: Settings, memory: Memory) -> Rig {
        let budgets = ProcessBudgets::new(|kind| match kind {
            BudgetKind::Calls => memory.calls,
            BudgetKind::SmallRequests | BudgetKind::LargeRequests => memory.requests,
            _ => memory.replies,
        });
        let executor = Arc::new(Executor::new());
        let timers = TestTimers::default();
        let connections = ConnectionServer::new(
            settings,
            budgets,
            vec![executor.clone()],
            Arc::new(timers.clone()),
        );
        Rig { executor, timers, connections, services: Arc::default() }
    }

    pub fn services_for_listener(&self) -> ListenerServices {
        ListenerServices {
            services: Some(self.services.clone()),
            endpoints: Some(Arc::new(TestEndpoints)),
            besides: None,
        }
    }

    /// Runs all tasks until they are idle.
    pub fn settle(&self) {
        while self.executor.try_tick() {}
    }

    pub fn advance(&self, time: Duration) {
        self.settle();
        self.timers.advance(time);
        self.settle();
    }

    /// Runs a future with all other tasks. It must finish without time advancing.
    pub fn run<T: Send + 'static>(&self, future: impl Future<Output = T> + Send + 'static) -> T {
        let task = self.executor.spawn(future);
        self.settle();
        assert!(task.is_finished(), "the future is stuck");
        smol::block_on(task)
    }

    /// Opens a connection and returns the client's end.
    pub fn dial(&self, services_for_listener: ListenerServices) -> Pipe {
        self.dial_counted(services_for_listener).0
    }

    pub fn dial_counted(&self, services_for_listener: ListenerServices) -> (Pipe, Writes) {
        let (ours, theirs) = pipe();
        let writes = theirs.writes();
        let connections = self.connections.clone();
        let peer = Peer { addr: PeerAddr::Local, tls: false, common_name: None };
        self.executor
            .spawn(async move {
                connections.serve(theirs, Protocol::Unsaid, peer, services_for_listener).await
            })
            .detach();
        (ours, writes)
    }

    /// Connects an HTTP/2 client to both the services and the endpoints.
    pub fn client(&self) -> Client {
        let services_for_listener = self.services_for_listener();
        self.client_of(self.dial(services_for_listener))
    }

    pub fn client_of(&self, pipe: Pipe) -> Client {
        let executor = self.executor.clone();
        self.run(async move { Client::over(Stream::new(pipe), &executor).await })
    }
}

/// An HTTP/2 client that speaks gRPC.
#[derive(Clone)]
pub struct Client {
    requests: SendRequest<Bytes>,
    pub pings: Arc<Mutex<Option<h2::PingPong>>>,
    /// Set when the connection has ended, with its error if there was one.
    pub ended: Arc<Mutex<Option<Option<h2::Error>>>>,
}

/// How a call ended.
#[derive(Debug)]
pub struct Outcome {
    pub http: StatusCode,
    pub headers: HeaderMap,
    pub body: Bytes,
    pub trailers: HeaderMap,
    /// Headers and trailers came as one frame.
    pub trailers_only: bool,
}

impl Outcome {
    pub fn status(&self) -> (&str, &str) {
        let from = if self.trailers_only { &self.headers } else { &self.trailers };
        let text = |name| from.get(name).map_or("", |value| value.to_str().unwrap());
        (text("grpc-status"), text("grpc-message"))
    }

    /// The response messages, without their prefixes.
    pub fn messages(&self) -> Vec<Bytes> {
        let mut body = self.body.clone();
        let mut messages = Vec::new();
        while !body.is_empty() {
            let prefix = body.split_to(5);
            let length = u32::from_be_bytes(prefix[1..].try_into().unwrap());
            messages.push(body.split_to(length as usize));
        }
        messages
    }
}

/// A gRPC message, framed.
pub fn framed(message: &[u8]) -> Bytes {
    flagged(0, message)
}

pub fn flagged(flags: u8, message: &[u8]) -> Bytes {
    let mut bytes = vec![flags];
    bytes.extend((message.len() as u32).to_be_bytes());
    bytes.extend(message);
    bytes.into()
}

pub fn post(method: &str) -> http::request::Builder {
    Request::post(format!("http://server{method}")).header("content-type", "application/grpc")
}

/// Adapts a [`Stream`] to the I/O traits that h2 uses.
pub struct Wire(pub Stream);

impl tokio::io::AsyncRead for Wire {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut bytes = [0; 4096];
        let most = buffer.remaining().min(bytes.len());
        let count = ready!(Pin::new(&mut self.0).poll_read(cx, &mut bytes[..most]))?;
        buffer.put_slice(&bytes[..count]);
        Poll::Ready(Ok(()))
    }
}

impl tokio::io::AsyncWrite for Wire {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_close(cx)
    }
}

impl Client {
    pub async fn over(stream: Stream, executor: &Executor<'static>) -> Client {
        let (requests, mut connection) = h2::client::Builder::new()
            .initial_connection_window_size(1024 * 1024)
            .handshake(Wire(stream))
            .await
            .unwrap();
        let pings = Arc::new(Mutex::new(connection.ping_pong()));
        let ended = Arc::new(Mutex::new(None));
        let ended_slot = ended.clone();
        let drive = async move {
            let result = poll_fn(|cx| Pin::new(&mut connection).poll(cx)).await;
            *ended_slot.lock().unwrap() = Some(result.err());
        };
        executor.spawn(drive).detach();
        Client { requests, pings, ended }
    }

    /// Starts a request and leaves its body open.
    pub async fn begin(
        &self,
        request: http::request::Builder,
    ) -> (ResponseFuture, SendStream<Bytes>) {
        self.try_begin(request).await.unwrap()
    }

    /// Fails if the connection accepts no more streams.
    pub async fn try_begin(
        &self,
        request: http::request::Builder,
    ) -> Result<(ResponseFuture, SendStream<Bytes>), h2::Error> {
        self.requests.clone().ready().await?.send_request(request.body(()).unwrap(), false)
    }

    /// Sends a complete request and reads the complete response.
    pub async fn request(&self, request: http::request::Builder, body: Bytes) -> Outcome {
        let (response, mut stream) = self.begin(request).await;
        send(&mut stream, body, true).await;
        outcome(response).await
    }

    /// A unary call.
    pub async fn call(&self, method: &str, message: &[u8]) -> Outcome {
        self.request(post(&format!("/test.Service/{method}")), framed(message)).await
    }
}

/// Sends as flow control allows. Returns early if the server has ended the stream.
pub async fn send(stream: &mut SendStream<Bytes>, mut bytes: Bytes, end: bool) {
    while !bytes.is_empty() {
        stream.reserve_capacity(bytes.len());
        let capacity = match stream.capacity() {
            0 => match poll_fn(|cx| stream.poll_capacity(cx)).await {
                Some(Ok(capacity)) => capacity,
                _ => return,
            },
            capacity => capacity,
        };
        if stream.send_data(bytes.split_to(capacity.min(bytes.len())), false).is_err() {
            return;
        }
    }
    if end {
        let _ = stream.send_data(Bytes::new(), true);
    }
}

pub async fn outcome(response: ResponseFuture) -> Outcome {
    let (head, mut body) = response.await.unwrap().into_parts();
    let trailers_only = body.is_end_stream();
    let (body, trailers) = rest(&mut body).await.unwrap();
    Outcome { http: head.status, headers: head.headers, body, trailers, trailers_only }
}

/// The rest of a stream and its trailers.
pub async fn rest(body: &mut RecvStream) -> Result<(Bytes, HeaderMap), h2::Error> {
    let mut bytes = BytesMut::new();
    while let Some(part) = poll_fn(|cx| body.poll_data(cx)).await {
        let part = part?;
        body.flow_control().release_capacity(part.len()).unwrap();
        bytes.extend_from_slice(&part);
    }
    let trailers = poll_fn(|cx| body.poll_trailers(cx)).await?.unwrap_or_default();
    Ok((bytes.freeze(), trailers))
}
