//! Serves an HTTP/2 connection in one task.
//!
//! Each turn of the task reads every request that has arrived, runs the calls, and writes all
//! responses at once. Only streaming calls that may be expensive get their own task. A waiting call
//! never blocks reads or PING acknowledgements.

use std::borrow::Cow;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_lite::future::or;
use futures_util::StreamExt;
use futures_util::future::Either;
use futures_util::stream::FuturesUnordered;

use super::context::ConnectionContext;
use super::http2_endpoints::{self, HttpRequest};
use super::keepalive::{Keepalive, PingPolicy, TOO_MANY_PINGS};
use super::settings::{ConnectionBudgets, FLOOR};
use super::shutdown::{Phase, Registration};
use super::stall::{MIN_PROGRESS_BYTES, StallGuard};
use crate::grpc::frame::Encoding;
use crate::grpc::metadata::parse_timeout;
use crate::grpc::{Code, Status};
use crate::http2::{Reason, RequestHeaders, Settings};
use crate::memory::Reservation;
use crate::metrics::Rejection;
use crate::net::BoxFuture;
use crate::net::poller::wakeups::{Target, WakeBatch};
use crate::net::stream::{Socket, Stream};
use crate::net::timers::{ArmedTimer, DeadlineQueue, with_timeout};
use crate::rpc::call::{self, CallResources, Dismissal, FinishedCalls, OpenCall};
use crate::rpc::intake::{CONNECTION_WINDOW, STREAM_WINDOW, reject};
use crate::rpc::service::{Call, Endpoints, ExchangeResources, PeerAddr, Route};
use crate::rpc::stream::{RequestBody, ResponseWriter, Sender, Streams};

/// How long the client's connection preface may take.
const PREFACE_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a closing connection waits for the client to read the last output.
const LINGER_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_HEADER_LIST_BYTES: u32 = 1024 * 1024;
/// Reading pauses while the socket is full and this much output other than response bodies is
/// unsent. That bounds the output caused by a flood of requests, PINGs or protocol errors.
const MAX_UNSENT_CONTROL_BYTES: usize = 32 * 1024;
/// Measured memory of an open call (stream, call state and task), in bytes.
const CALL_OVERHEAD: usize = 5 * 1024;
/// Further memory of a streaming call, whose handler keeps its state while it is idle, in bytes.
const STREAM_OVERHEAD: usize = 3 * 1024;
/// Further memory of a request other than gRPC (header map, endpoint and JSON state), in bytes.
const HTTP_OVERHEAD: usize = 8 * 1024;
/// Memory of one header field beyond its share of the header list size, in bytes.
const FIELD_OVERHEAD: usize = 96;

/// Serves a connection, whose preface is still unread, until it closes.
pub async fn serve(stream: Stream, conn: Arc<ConnectionContext>, registration: Registration) {
    let mut connection = Connection::new(stream, conn.clone(), registration, run_job);
    match with_timeout(
        &*conn.timers,
        PREFACE_TIMEOUT,
        poll_fn(|cx| connection.poll_established(cx)),
    )
    .await
    {
        Some(Ok(())) => {
            poll_fn(|cx| connection.poll_turn(cx)).await;
            if connection.is_over {
                connection.linger().await;
            }
        }
        Some(Err(Closed)) => {}
        None => {
            log::debug!("remote-addr":% = conn.peer.addr; "closing a connection: no HTTP/2 preface in {PREFACE_TIMEOUT:?}")
        }
    }
}

fn settings(conn: &ConnectionContext) -> Settings {
    Settings {
        max_concurrent_streams: conn.settings.max_concurrent_streams,
        max_header_list_size: MAX_HEADER_LIST_BYTES,
        stream_window: STREAM_WINDOW as u32,
        connection_window: CONNECTION_WINDOW as u32,
    }
}

/// Work that runs inside the connection's task.
enum Job {
    Unary(Arc<CallResources>, OpenCall),
    Stream(Arc<CallResources>, OpenCall, Arc<Dismissal>),
    Http(Arc<dyn Endpoints>, HttpRequest, Arc<ExchangeResources>, Reservation, Arc<FinishedCalls>),
}

/// Other futures than the far more numerous unary ones are boxed, because they are larger.
fn run_job(
    conn: &Arc<ConnectionContext>,
    job: Job,
) -> Either<impl Future<Output = ()> + use<>, BoxFuture<()>> {
    match job {
        Job::Unary(shared, open_call) => Either::Left(call::unary(shared, open_call)),
        Job::Stream(shared, open_call, dismissal) => {
            Either::Right(Box::pin(call::stream(shared, open_call, Some(dismissal))))
        }
        Job::Http(endpoints, request, resources, reservation, finished) => {
            let conn = conn.clone();
            Either::Right(Box::pin(async move {
                // The only error is that the client is gone.
                let _ = http2_endpoints::serve(&conn, endpoints, request, &resources).await;
                finished.push(reservation);
            }))
        }
    }
}

struct Connection<A, F> {
    streams: Arc<Streams>,
    socket: Socket,
    conn: Arc<ConnectionContext>,
    registration: Registration,
    /// `None` if the listener serves no gRPC.
    shared: Option<Arc<CallResources>>,
    /// Always [`run_job`]. It is a field so that `F` can name that function's future.
    run_job: A,
    /// The jobs in progress.
    jobs: FuturesUnordered<F>,
    deadlines: Arc<DeadlineQueue>,
    armed: ArmedTimer,
    budget: ConnectionBudgets,
    resources: Arc<ExchangeResources>,
    stall: StallGuard,
    finished: Arc<FinishedCalls>,
    keepalive: Keepalive,
    pings: PingPolicy,
    calls: u64,
    dismissal: Arc<Dismissal>,
    draining: bool,
    /// The connection has been open while the server was not suspended, so a load balancer may have
    /// chosen it.
    was_offered: bool,
    has_had_request: bool,
    /// The connection has shut down cleanly, with all output written.
    is_over: bool,
}

/// The connection must be closed.
struct Closed;

impl<A: Fn(&Arc<ConnectionContext>, Job) -> F, F: Future<Output = ()>> Connection<A, F> {
    fn new(
        stream: Stream,
        conn: Arc<ConnectionContext>,
        registration: Registration,
        run_job: A,
    ) -> Self {
        let deadlines = DeadlineQueue::new(conn.timers.clone());
        let budget = conn.memory.of_connection();
        let finished = Arc::<FinishedCalls>::default();
        let resources = Arc::new(conn.resources(&budget));
        let stall = StallGuard::new(conn.clone());
        let streams = Streams::new(settings(&conn), &budget.unread, resources.intake.clone());
        let socket = Socket::new(stream);
        let shared = conn.offer.services.as_ref().map(|services| {
            Arc::new(CallResources {
                services: services.clone(),
                observer: Arc::new(services.clone()),
                timers: conn.timers.clone(),
                deadlines: deadlines.clone(),
                requests: budget.requests.clone(),
                running: resources.running.clone(),
                replies: budget.replies.clone(),
                streamed: budget.streamed.clone(),
                lists: budget.lists.clone(),
                streamed_lists: budget.streamed_lists.clone(),
                finished: finished.clone(),
                message_limit: conn.settings.message_limit(),
            })
        });
        let interval = conn.settings.keepalive_interval;
        let timeout = conn.settings.keepalive_timeout;
        let keepalive = Keepalive::new(conn.timers.clone(), interval, timeout);
        let jobs = FuturesUnordered::new();
        let pings = PingPolicy::new(conn.settings.keepalive_min_time);
        let dismissal = Arc::<Dismissal>::default();
        if let PeerAddr::Tcp(address) = conn.peer.addr {
            registration.set_client(address, dismissal.clone());
        }
        Connection {
            streams,
            socket,
            conn,
            registration,
            shared,
            run_job,
            jobs,
            deadlines,
            armed: ArmedTimer::default(),
            budget,
            resources,
            stall,
            finished,
            keepalive,
            pings,
            calls: 0,
            dismissal,
            draining: false,
            was_offered: false,
            has_had_request: false,
            is_over: false,
        }
    }

    /// Ready when the client has sent a valid preface.
    fn poll_established(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Closed>> {
        self.turn(cx)?;
        if self.streams.is_established() { Poll::Ready(Ok(())) } else { Poll::Pending }
    }

    /// Ready when the connection must be closed.
    fn poll_turn(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        match self.turn(cx) {
            Ok(()) => Poll::Pending,
            Err(Closed) => Poll::Ready(()),
        }
    }

    fn turn(&mut self, cx: &mut Context<'_>) -> Result<(), Closed> {
        let now = self.conn.timers.now();
        self.streams.start_turn(now, cx);
        self.socket.begin_turn();
        match self.registration.poll_phase(cx) {
            Phase::Open if self.dismissal.is_initialized() => self.drain(),
            Phase::Open if !self.registration.is_suspended() => self.was_offered = true,
            Phase::Open if !self.was_offered && !self.registration.predates_suspension() => {}
            Phase::Open | Phase::Drain => self.drain(),
            Phase::Close => return Err(Closed),
        }
        // Read all input before running any call, and write all responses together. One write per
        // response would cost twice as much as the call itself. The event loop likewise gets all
        // proposals together, so that they share a WAL sync.
        let wakeups = WakeBatch::open(Target::EventLoop);
        loop {
            self.read(cx)?;
            if !self.run(cx) {
                break;
            }
        }
        drop(wakeups);
        self.deadlines.poll(&mut self.armed, cx);
        if self.keepalive.poll(self.socket.received(), || self.streams.ping(), cx).is_ready() {
            log::debug!("remote-addr":% = self.conn.peer.addr; "closing a connection: keepalive PING timed out");
            return Err(Closed);
        }
        if !self.pings.record(self.streams.take_activity(), !self.budget.calls.is_idle(), now) {
            log::debug!("remote-addr":% = self.conn.peer.addr; "closing a connection: too many PINGs");
            self.streams.go_away(Reason::ENHANCE_YOUR_CALM, TOO_MANY_PINGS);
            // Best effort: a client that is not reading misses the GOAWAY.
            let _ = self.streams.finish_turn(&mut self.socket, cx);
            return Err(Closed);
        }
        if self.was_offered || self.has_had_request || self.draining {
            self.write(cx)?;
        }
        let stalled = self
            .stall
            .poll(cx, &mut |is_full| self.streams.probe_stall(is_full, MIN_PROGRESS_BYTES));
        if stalled.is_ready() { Err(Closed) } else { Ok(()) }
    }

    /// Ends the turn by writing as much output as the socket accepts.
    fn write(&mut self, cx: &mut Context<'_>) -> Result<(), Closed> {
        let written = self.streams.finish_turn(&mut self.socket, cx);
        self.stall.set_socket_full(written.is_pending());
        match written {
            Poll::Ready(Err(error)) => {
                log::debug!("remote-addr":% = self.conn.peer.addr, error:% = error; "HTTP/2 connection failed");
                Err(Closed)
            }
            Poll::Ready(Ok(())) => {
                self.finished.clear();
                self.is_over = self.streams.is_over();
                if self.is_over { Err(Closed) } else { Ok(()) }
            }
            Poll::Pending => {
                let (sent, queued) = self.streams.passed();
                self.finished.release_sent(sent, queued);
                if self.is_unresponsive() {
                    Rejection::StalledConnection.record();
                    log::debug!("remote-addr":% = self.conn.peer.addr; "closing a connection: the client is not reading responses");
                    return Err(Closed);
                }
                Ok(())
            }
        }
    }

    /// Whether the call budget is exhausted while this client's finished but unread calls exceed
    /// its floor.
    fn is_unresponsive(&self) -> bool {
        !self.budget.calls.has_capacity() && self.finished.bytes() > FLOOR
    }

    /// Half-closes the socket and discards input until the client closes too. After a full close,
    /// the kernel would answer further input with RST and drop the output that the client has not
    /// read.
    async fn linger(&mut self) {
        let Connection { socket, registration, conn, .. } = self;
        let drain_socket = async {
            if poll_fn(|cx| socket.poll_close(cx)).await.is_err() {
                return;
            }
            poll_fn(|cx| {
                socket.begin_turn();
                while ready!(socket.poll_read(cx, |_| {})).is_ok_and(|count| count > 0) {}
                Poll::Ready(())
            })
            .await;
        };
        with_timeout(
            &*conn.timers,
            LINGER_TIMEOUT,
            or(drain_socket, registration.reached(Phase::Close)),
        )
        .await;
    }

    fn drain(&mut self) {
        if !self.draining {
            self.draining = true;
            self.streams.leave();
        }
    }

    /// Reads all available input and starts the requests in it.
    fn read(&mut self, cx: &mut Context<'_>) -> Result<(), Closed> {
        loop {
            match self.streams.send(MAX_UNSENT_CONTROL_BYTES, &mut self.socket, cx) {
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(_)) => return Err(Closed),
                Poll::Pending => return Ok(()),
            }
            let mut received = Ok(());
            let count = match self
                .socket
                .poll_read(cx, |bytes| received = self.streams.receive(bytes))
            {
                Poll::Ready(Ok(count)) => count,
                Poll::Ready(Err(error)) => {
                    log::debug!("remote-addr":% = self.conn.peer.addr, error:% = error; "HTTP/2 connection failed");
                    return Err(Closed);
                }
                Poll::Pending => return Ok(()),
            };
            while let Some((head, body, writer)) = self.streams.accept() {
                self.start_request(head, body, writer);
            }
            if let Err(broken) = received {
                log::debug!("remote-addr":% = self.conn.peer.addr, error:% = broken; "HTTP/2 protocol error");
                // Best effort: a client that is not reading misses the GOAWAY.
                let _ = self.streams.finish_turn(&mut self.socket, cx);
                return Err(Closed);
            }
            if count == 0 {
                return Err(Closed);
            }
        }
    }

    /// Polls the jobs, and returns whether any finished.
    fn run(&mut self, cx: &mut Context<'_>) -> bool {
        let mut finished = false;
        while let Poll::Ready(Some(())) = self.jobs.poll_next_unpin(cx) {
            finished = true;
        }
        finished
    }

    fn start_request(
        &mut self,
        head: Arc<RequestHeaders>,
        body: RequestBody,
        writer: ResponseWriter,
    ) {
        self.has_had_request = true;
        let content_type = head.get("content-type").unwrap_or_default();
        let is_grpc = is_grpc(content_type);
        let cost = CALL_OVERHEAD + header_bytes(&head) + if is_grpc { 0 } else { HTTP_OVERHEAD };
        let mut reservation = self.budget.calls.charge(0);
        if !reservation.grow(cost) {
            self.finished.push(self.budget.calls.charge(CALL_OVERHEAD));
            let http = if is_grpc { 200 } else { 503 };
            return Sender::new(writer, content_type).reject(http, &reject(Rejection::OpenCalls));
        }
        match (&self.conn.offer.endpoints, &self.shared) {
            (_, Some(shared)) if is_grpc => {
                let sender = Sender::new(writer, content_type);
                self.start_call(shared.clone(), &head, body, sender, reservation);
            }
            (_, None) if is_grpc => {
                let text =
                    "this address serves HTTP only, no gRPC: use one of --listen-client-urls";
                self.finished.push(reservation);
                Sender::new(writer, content_type)
                    .reject(200, &Status::new(Code::Unimplemented, text));
            }
            (Some(endpoints), _) => {
                let request = HttpRequest { head, body, writer };
                let job = Job::Http(
                    endpoints.clone(),
                    request,
                    self.resources.clone(),
                    reservation,
                    self.finished.clone(),
                );
                self.jobs.push((self.run_job)(&self.conn, job));
            }
            (None, _) => {
                let text = format!(
                    "invalid gRPC request content-type {:?}",
                    String::from_utf8_lossy(content_type)
                );
                let status = Status::new(Code::InvalidArgument, text);
                self.finished.push(reservation);
                Sender::new(writer, content_type).reject(415, &status);
            }
        }
    }

    fn start_call(
        &mut self,
        shared: Arc<CallResources>,
        head: &Arc<RequestHeaders>,
        body: RequestBody,
        sender: Sender,
        mut reservation: Reservation,
    ) {
        let opened = match open(&self.conn, &shared, head) {
            Ok(opened) => opened,
            Err((http, status)) => {
                self.finished.push(reservation);
                return sender.reject(http, &status);
            }
        };
        let Opened { route, call, encoding } = opened;
        if !matches!(route, Route::Unary(_)) && !reservation.grow(STREAM_OVERHEAD) {
            self.finished.push(reservation);
            return sender.reject(200, &reject(Rejection::OpenCalls));
        }
        if matches!(route, Route::BidiStream(_) | Route::LightStream(_)) {
            // Clients open watch and keep-alive streams before they have anything to send.
            body.allow_idle();
        }
        self.calls += 1;
        let id = self.calls;
        let open_call = |method| OpenCall { id, method, call, encoding, body, sender, reservation };
        let job = match route {
            Route::Unary(method) => Job::Unary(shared, open_call(method)),
            Route::LightStream(method) => {
                Job::Stream(shared, open_call(method), self.dismissal.clone())
            }
            Route::ServerStream(method) | Route::BidiStream(method) => {
                let dismissal =
                    matches!(route, Route::BidiStream(_)).then(|| self.dismissal.clone());
                return self
                    .conn
                    .executor
                    .spawn(call::stream(shared, open_call(method), dismissal))
                    .detach();
            }
            Route::UnknownMethod | Route::UnknownService => unreachable!("rejected by `open`"),
        };
        self.jobs.push((self.run_job)(&self.conn, job));
    }
}

/// Notifies the handlers that run in other tasks that the client is gone.
impl<A, F> Drop for Connection<A, F> {
    fn drop(&mut self) {
        self.streams.end();
    }
}

/// A gRPC request with valid headers.
struct Opened {
    route: Route,
    call: Call,
    encoding: Encoding,
}

/// Validates a gRPC request's headers, in grpc-go's order and with its errors. The error includes
/// the HTTP status.
fn open(
    conn: &ConnectionContext,
    shared: &CallResources,
    head: &Arc<RequestHeaders>,
) -> Result<Opened, (u16, Status)> {
    let timeout = head.get("grpc-timeout").map(|value| parse_timeout(&text(value)));
    let timeout = timeout.transpose().map_err(|why| {
        (400, Status::new(Code::Internal, format!("malformed grpc-timeout: {why}")))
    })?;
    if head.method != "POST" {
        let method = String::from_utf8_lossy(&head.method);
        let text = format!("Received a HEADERS frame with :method {method:?} which should be POST");
        return Err((405, Status::new(Code::Internal, text)));
    }
    let rejected = |status| (200, status);
    if timeout.is_some_and(|timeout| timeout.is_zero()) {
        return Err(rejected(Status::deadline_exceeded()));
    }
    let path = text(&head.path);
    let Some((service, method)) = path.strip_prefix('/').and_then(|path| path.rsplit_once('/'))
    else {
        return Err(rejected(Status::new(
            Code::Unimplemented,
            format!("malformed method name: {path:?}"),
        )));
    };
    let route = shared.services.find(service, method);
    match route {
        Route::UnknownService => {
            return Err(rejected(Status::new(
                Code::Unimplemented,
                format!("unknown service {service}"),
            )));
        }
        Route::UnknownMethod => {
            let text = format!("unknown method {method} for service {service}");
            return Err(rejected(Status::new(Code::Unimplemented, text)));
        }
        Route::Unary(_) | Route::ServerStream(_) | Route::BidiStream(_) | Route::LightStream(_) => {
        }
    }
    let encoding = Encoding::parse(head.get("grpc-encoding")).map_err(rejected)?;
    let deadline = timeout.map(|timeout| conn.timers.now().saturating_add(timeout));
    let (replies, lists) = match route {
        Route::Unary(_) => (&shared.replies, &shared.lists),
        _ => (&shared.streamed, &shared.streamed_lists),
    };
    let replies = replies.clone();
    let lists = lists.clone();
    let call = Call { head: head.clone(), peer: conn.peer.clone(), deadline, replies, lists };
    Ok(Opened { route, call, encoding })
}

/// Like `from_utf8_lossy`, but faster for valid UTF-8, which is the usual case.
fn text(bytes: &[u8]) -> Cow<'_, str> {
    std::str::from_utf8(bytes).map_or_else(|_| String::from_utf8_lossy(bytes), Cow::Borrowed)
}

/// Approximate memory of a request's headers, in bytes.
fn header_bytes(head: &RequestHeaders) -> usize {
    head.size + FIELD_OVERHEAD * head.fields.len()
}

/// Whether a content type is gRPC's: `application/grpc`, alone or with a subtype after `+` or `;`.
fn is_grpc(content_type: &[u8]) -> bool {
    content_type
        .strip_prefix(b"application/grpc")
        .is_some_and(|rest| matches!(rest, [] | [b'+' | b';', ..]))
}
