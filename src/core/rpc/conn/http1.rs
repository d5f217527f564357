//! Serves an HTTP/1.1 connection with hyper, and then the protocol that it may be upgraded to.
//!
//! hyper ends the connection when the client closes it, which drops the request's handler. It
//! misses that while it holds bytes beyond the current request, so [`HyperIo`] checks too.

use std::io;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_lite::{AsyncWrite, future};
use futures_util::{StreamExt, stream};
use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body::{Body as _, Frame, SizeHint};
use hyper::body::Incoming;
use hyper::rt::{Read, ReadBufCursor, Sleep, Timer, Write};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::upgrade::OnUpgrade;

use super::context::{ConnectionContext, plain_text};
use super::endpoints;
use super::shutdown::{Phase, Registration};
use super::stall::GuardedStream;
use crate::memory::{Budget, Reservation};
use crate::metrics::Rejection;
use crate::net::BoxFuture;
use crate::net::stream::{Stream, poll_read_scratch};
use crate::net::timers::Timers;
use crate::rpc::service::{
    BUFFER_GROWTH, Chunks, ExchangeResources, Payload, RESPONSE_STALL_TIMEOUT, Upgrade,
};

/// How long a request's headers may take, which also limits the idle time between requests.
const HEADER_TIMEOUT: Duration = Duration::from_mins(1);
/// Size of hyper's buffer, which limits a request's headers.
const MAX_BUFFER_BYTES: usize = 64 * 1024;
/// Most bytes per read. hyper doubles its buffer after a read that fills 16 KiB, and keeps it.
const MAX_READ_BYTES: usize = 16 * 1024 - 1;
/// Unparsed input that is not charged, in bytes. hyper reads this far ahead in any long body.
const FREE_INPUT_BYTES: usize = 2 * MAX_READ_BYTES;

/// How often a connection that hyper does not read is checked for a disconnect.
const DISCONNECT_CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// How long a closing connection discards the rest of a request body that its endpoint has not
/// read.
const LINGER_TIMEOUT: Duration = Duration::from_secs(2);

/// The progress of a connection's input.
#[derive(Default)]
struct Input {
    /// Bytes read since hyper last delivered headers or a chunk of a body.
    unparsed: AtomicUsize,
    /// Whether the latest request has a body that was not read to its end.
    has_unread_body: AtomicBool,
}

/// The state that the requests of one connection share.
struct Connection {
    conn: Arc<ConnectionContext>,
    resources: ExchangeResources,
    input: Arc<Input>,
    /// Set by a response that switches protocols.
    upgrade: Mutex<Option<(OnUpgrade, Upgrade)>>,
}

/// Serves a connection until it closes.
pub async fn serve(stream: Stream, conn: Arc<ConnectionContext>, mut registration: Registration) {
    let budgets = conn.memory.of_connection();
    let input = Arc::<Input>::default();
    let stream = Stream::new(GuardedStream::new(stream, conn.clone()));
    let io = HyperIo::new(stream, conn.timers.clone(), input.clone(), budgets.unread.charge(0));
    let connection = Arc::new(Connection {
        resources: conn.resources(&budgets),
        conn,
        input,
        upgrade: Mutex::new(None),
    });
    if let Err(error) = serve_requests(io, &connection, &mut registration).await {
        log::debug!("remote-addr":% = connection.conn.peer.addr, error:% = error; "HTTP/1.1 connection failed");
        return;
    }
    let Some((upgraded, serve)) = connection.upgrade.lock().expect("lock poisoned").take() else {
        return;
    };
    let serve_upgraded = async {
        // This fails if the connection closed before the response was written.
        let Ok(upgraded) = upgraded.await else { return };
        let parts =
            upgraded.downcast::<HyperIo>().expect("hyper returns the stream that it was given");
        // The inner stream may still hold bytes that protocol detection pushed back.
        let mut stream = Stream::new(parts.io.stream);
        stream.unread(parts.read_buf);
        serve(stream).await;
    };
    future::or(serve_upgraded, registration.reached(Phase::Close)).await;
}

async fn serve_requests(
    io: HyperIo,
    connection: &Arc<Connection>,
    registration: &mut Registration,
) -> hyper::Result<()> {
    let service = service_fn(|request| {
        let connection = connection.clone();
        async move { Ok::<_, !>(connection.respond(request).await) }
    });
    let timers = &connection.conn.timers;
    let mut settings = http1::Builder::new();
    settings
        .timer(HyperTimer(timers.clone()))
        .header_read_timeout(HEADER_TIMEOUT)
        .max_buf_size(MAX_BUFFER_BYTES);
    let mut served = pin!(settings.serve_connection(io, service).with_upgrades());
    let mut draining = false;
    std::future::poll_fn(|cx| {
        match registration.poll_phase(cx) {
            Phase::Drain if !draining => {
                draining = true;
                served.as_mut().graceful_shutdown();
            }
            Phase::Close => return Poll::Ready(Ok(())),
            Phase::Open | Phase::Drain => {}
        }
        served.as_mut().poll(cx)
    })
    .await
}

impl Connection {
    async fn respond(&self, request: Request<Incoming>) -> Response<HyperBody> {
        let (mut parts, body) = request.into_parts();
        self.input.unparsed.store(0, Ordering::Relaxed);
        self.input.has_unread_body.store(!body.is_end_stream(), Ordering::Relaxed);
        let on_upgrade = parts.extensions.remove::<OnUpgrade>();
        let mut response = match &self.conn.offer.endpoints {
            Some(endpoints) => {
                let head = Request::from_parts(parts, ());
                endpoints::respond(
                    &self.conn,
                    &self.resources,
                    endpoints.clone(),
                    head,
                    chunks_of(body, self.input.clone()),
                )
                .await
            }
            None => {
                let text = "this address serves gRPC only, over HTTP/2: use one of --listen-client-http-urls\n";
                plain_text(StatusCode::NOT_FOUND, text).map(Payload::Whole)
            }
        };
        // hyper's own date has 32 bits on some targets.
        response.headers_mut().insert(header::DATE, date());
        response.map(|payload| match payload {
            Payload::Whole(bytes) => HyperBody::Whole(charged(bytes, &self.resources.replies)),
            Payload::Chunked(chunks) => HyperBody::Chunks(chunks, self.resources.replies.clone()),
            Payload::Streamed(chunks) => HyperBody::Chunks(chunks, self.resources.streamed.clone()),
            Payload::Upgrade(serve) => {
                *self.upgrade.lock().expect("lock poisoned") =
                    on_upgrade.map(|on_upgrade| (on_upgrade, serve));
                HyperBody::Whole(Bytes::new())
            }
        })
    }
}

/// The current time as an IMF-fixdate (RFC 9110 §5.6.7).
fn date() -> HeaderValue {
    let text = httpdate::fmt_http_date(crate::host::system_time());
    HeaderValue::try_from(text).expect("a date is ASCII")
}

fn chunks_of(mut body: Incoming, input: Arc<Input>) -> Chunks {
    // Trailers are ignored.
    let data = |frame: hyper::Result<Frame<Bytes>>| {
        Ok(frame.map_err(io::Error::other)?.into_data().unwrap_or_default())
    };
    let frames = stream::poll_fn(move |cx| {
        let frame = ready!(Pin::new(&mut body).poll_frame(cx));
        input.unparsed.store(0, Ordering::Relaxed);
        input.has_unread_body.store(frame.is_some(), Ordering::Relaxed);
        Poll::Ready(frame)
    });
    frames.map(data).boxed()
}

/// Charges `bytes` to `budget` until hyper has written and dropped them.
fn charged(bytes: Bytes, budget: &Arc<Budget>) -> Bytes {
    struct Charged {
        bytes: Bytes,
        _reservation: Reservation,
    }

    impl AsRef<[u8]> for Charged {
        fn as_ref(&self) -> &[u8] {
            &self.bytes
        }
    }

    Bytes::from_owner(Charged { _reservation: budget.charge(bytes.len()), bytes })
}

/// Adapts a [`Payload`] to hyper.
enum HyperBody {
    Whole(Bytes),
    Chunks(Chunks, Arc<Budget>),
}

impl http_body::Body for HyperBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        match &mut *self {
            HyperBody::Whole(bytes) if bytes.is_empty() => Poll::Ready(None),
            HyperBody::Whole(bytes) => Poll::Ready(Some(Ok(Frame::data(std::mem::take(bytes))))),
            HyperBody::Chunks(chunks, budget) => {
                chunks.poll_next_unpin(cx).map_ok(|chunk| Frame::data(charged(chunk, budget)))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, HyperBody::Whole(bytes) if bytes.is_empty())
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            HyperBody::Whole(bytes) => SizeHint::with_exact(bytes.len() as u64),
            HyperBody::Chunks(..) => SizeHint::default(),
        }
    }
}

/// Adapts a [`Stream`] to hyper, and fails a write that makes no progress for
/// [`RESPONSE_STALL_TIMEOUT`].
struct HyperIo {
    stream: Stream,
    timers: Arc<dyn Timers>,
    /// Runs while the socket is full.
    stall: Option<BoxFuture<()>>,
    next_check: BoxFuture<()>,
    /// Whether hyper has tried to read since the last check for a disconnect.
    was_read: bool,
    /// Runs once the sending side is closed.
    linger: Option<BoxFuture<()>>,
    input: Arc<Input>,
    /// Covers the growth of hyper's buffer, which long headers cause and which is permanent.
    buffer: Reservation,
}

impl HyperIo {
    fn new(
        stream: Stream,
        timers: Arc<dyn Timers>,
        input: Arc<Input>,
        buffer: Reservation,
    ) -> HyperIo {
        let next_check = timers.sleep(DISCONNECT_CHECK_INTERVAL);
        HyperIo {
            stream,
            next_check,
            timers,
            stall: None,
            was_read: false,
            linger: None,
            input,
            buffer,
        }
    }

    /// Charges the buffers for `unparsed` bytes of input, unless they are already that large.
    fn charge_input(&mut self, unparsed: usize) -> io::Result<()> {
        let more = if unparsed > FREE_INPUT_BYTES {
            (BUFFER_GROWTH * unparsed).saturating_sub(self.buffer.bytes())
        } else {
            0
        };
        if more == 0 || self.buffer.grow(more) {
            return Ok(());
        }
        Rejection::UnreadInput.record();
        Err(io::Error::other("unparsed input exceeds the memory budget"))
    }

    /// Fails if hyper has stopped reading and the client has gone. An idle watch would otherwise
    /// never end.
    fn check_connected(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        while self.next_check.as_mut().poll(cx).is_ready() {
            self.next_check = self.timers.sleep(DISCONNECT_CHECK_INTERVAL);
            if !std::mem::take(&mut self.was_read) {
                self.read_ahead(cx)?;
            }
        }
        Ok(())
    }

    /// Looks for the end of the stream, and pushes back the bytes before it.
    fn read_ahead(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        let mut ahead = Vec::new();
        while let Poll::Ready(read) =
            poll_read_scratch(&mut self.stream, cx, MAX_BUFFER_BYTES, |bytes| ahead.extend(bytes))
        {
            if read? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            if ahead.len() > MAX_BUFFER_BYTES {
                return Err(io::Error::other("the client sent too much ahead of a response"));
            }
        }
        self.charge_input(ahead.len())?;
        self.stream.unread(ahead.into());
        Ok(())
    }

    /// Discards input until the client closes its side (RFC 9112 §9.6). Data for a closed socket
    /// causes a reset, which fails the client's write before it has read the response.
    fn poll_linger(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if !self.input.has_unread_body.load(Ordering::Relaxed)
            || self
                .linger
                .get_or_insert_with(|| self.timers.sleep(LINGER_TIMEOUT))
                .as_mut()
                .poll(cx)
                .is_ready()
        {
            return Poll::Ready(());
        }
        match ready!(poll_read_scratch(&mut self.stream, cx, MAX_BUFFER_BYTES, |_| ())) {
            Ok(0) | Err(_) => Poll::Ready(()),
            Ok(_) => {
                // Yield, so that a fast sender cannot occupy the thread.
                cx.waker().wake_by_ref();
                Poll::Pending
            }
        }
    }

    fn unless_stalled(
        &mut self,
        written: Poll<io::Result<usize>>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        if written.is_ready() {
            self.stall = None;
            return written;
        }
        ready!(
            self.stall
                .get_or_insert_with(|| self.timers.sleep(RESPONSE_STALL_TIMEOUT))
                .as_mut()
                .poll(cx)
        );
        self.stall = None;
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "the client stopped reading")))
    }
}

impl Read for HyperIo {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        mut buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        self.was_read = true;
        let most = buffer.remaining().min(MAX_READ_BYTES);
        let count =
            ready!(poll_read_scratch(&mut self.stream, cx, most, |bytes| buffer.put_slice(bytes)))?;
        // hyper's buffer never holds more, even if it has skipped input without delivering any.
        let unparsed = (self.input.unparsed.load(Ordering::Relaxed) + count).min(MAX_BUFFER_BYTES);
        self.input.unparsed.store(unparsed, Ordering::Relaxed);
        Poll::Ready(self.charge_input(unparsed))
    }
}

impl Write for HyperIo {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.unless_stalled(written, cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, slices);
        self.unless_stalled(written, cx)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // hyper flushes whenever it is polled with nothing left to write.
        self.check_connected(cx)?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.linger.is_none() {
            ready!(Pin::new(&mut self.stream).poll_close(cx))?;
        }
        self.poll_linger(cx).map(Ok)
    }
}

/// Adapts [`Timers`] to hyper.
struct HyperTimer(Arc<dyn Timers>);

struct HyperSleep(Mutex<BoxFuture<()>>);

impl Timer for HyperTimer {
    fn sleep(&self, time: Duration) -> Pin<Box<dyn Sleep>> {
        Box::pin(HyperSleep(Mutex::new(self.0.sleep(time))))
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn Sleep>> {
        self.sleep(deadline.saturating_duration_since(Instant::now()))
    }
}

impl Sleep for HyperSleep {}

/// The mutex exists only because hyper requires `Sync`.
impl Future for HyperSleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        self.0.get_mut().expect("lock poisoned").as_mut().poll(cx)
    }
}
