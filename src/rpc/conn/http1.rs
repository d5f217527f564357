//! Serves an HTTP/1.1 connection with hyper. Requests go to the [`Endpoints`] with their whole
//! body.

use std::convert::Infallible;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use futures_lite::AsyncWrite;
use http::{Request, Response, StatusCode};
use http_body::{Body as _, Frame, SizeHint};
use hyper::body::Incoming;
use hyper::rt::{Read, ReadBufCursor, Sleep, Timer, Write};
use hyper::server::conn::http1;
use hyper::service::service_fn;

use super::context::{ConnectionContext, overloaded_response, plain_text};
use super::settings::BUFFER_GROWTH;
use super::shutdown::{Phase, Registration};
use crate::net::BoxFuture;
use crate::net::stream::{Stream, poll_read_scratch};
use crate::net::timers::{Timers, with_timeout};
use crate::rpc::budget::{Budget, Reservation};
use crate::rpc::service::{Body, Endpoints};

/// How long a request's headers may take, which also limits the idle time between requests.
const HEADER_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a request's body may take.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);
/// Size of hyper's buffer, which limits a request's headers.
const MAX_BUFFER_BYTES: usize = 64 * 1024;

/// Serves a connection until it closes.
pub async fn serve(stream: Stream, conn: Arc<ConnectionContext>, mut registration: Registration) {
    let requests = conn.memory.of_connection().requests;
    let service = service_fn(|request| {
        let (conn, requests) = (conn.clone(), requests.clone());
        async move { Ok::<_, Infallible>(respond(&conn, &requests, request).await) }
    });
    let mut settings = http1::Builder::new();
    settings.timer(HyperTimer(conn.timers.clone())).header_read_timeout(HEADER_TIMEOUT).max_buf_size(MAX_BUFFER_BYTES);
    let mut connection = pin!(settings.serve_connection(HyperIo(stream), service));
    let mut draining = false;
    let ended = std::future::poll_fn(|cx| {
        match registration.poll_phase(cx) {
            Phase::Drain if !draining => {
                draining = true;
                connection.as_mut().graceful_shutdown();
            }
            Phase::Close => return Poll::Ready(Ok(())),
            Phase::Open | Phase::Drain => {}
        }
        connection.as_mut().poll(cx)
    })
    .await;
    if let Err(error) = ended {
        log::debug!("remote-addr":% = conn.peer.addr, error:% = error; "HTTP/1.1 connection failed");
    }
}

async fn respond(conn: &ConnectionContext, requests: &Arc<Budget>, request: Request<Incoming>) -> Response<HyperBody> {
    let response = match &conn.offer.endpoints {
        Some(endpoints) => dispatch(conn, requests, endpoints.clone(), request).await,
        None => plain_text(
            StatusCode::NOT_FOUND,
            "this address serves gRPC only, over HTTP/2: use one of --listen-client-http-urls\n",
        ),
    };
    response.map(HyperBody)
}

async fn dispatch(
    conn: &ConnectionContext,
    requests: &Arc<Budget>,
    endpoints: Arc<dyn Endpoints>,
    request: Request<Incoming>,
) -> Response<Body> {
    let limit = conn.settings.message_limit();
    let (head, body) = request.into_parts();
    let mut held = requests.charge(0);
    match with_timeout(&*conn.timers, BODY_TIMEOUT, read_body(body, limit, &mut held)).await {
        Some(Ok(body)) => endpoints.answer(conn.peer.clone(), Request::from_parts(head, body)).await,
        Some(Err(BodyError::TooLong)) => {
            plain_text(StatusCode::PAYLOAD_TOO_LARGE, format!("the body is larger than {limit} bytes\n"))
        }
        Some(Err(BodyError::OverBudget)) => overloaded_response(),
        Some(Err(BodyError::Broken(error))) => {
            plain_text(StatusCode::BAD_REQUEST, format!("the body could not be read: {error}\n"))
        }
        None => plain_text(StatusCode::REQUEST_TIMEOUT, format!("the body did not arrive in {BODY_TIMEOUT:?}\n")),
    }
}

/// Why a request body could not be read.
enum BodyError {
    TooLong,
    OverBudget,
    Broken(hyper::Error),
}

/// Reads a body of at most `limit` bytes and charges it to `held`.
async fn read_body(mut body: Incoming, limit: usize, held: &mut Reservation) -> Result<Bytes, BodyError> {
    let mut whole = BytesMut::new();
    while let Some(frame) = std::future::poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {
        // Trailers are ignored.
        let Ok(part) = frame.map_err(BodyError::Broken)?.into_data() else { continue };
        if whole.len() + part.len() > limit {
            return Err(BodyError::TooLong);
        }
        if !held.grow(BUFFER_GROWTH * part.len()) {
            return Err(BodyError::OverBudget);
        }
        whole.extend_from_slice(&part);
    }
    Ok(whole.freeze())
}

/// Adapts a [`Body`] to hyper.
struct HyperBody(Body);

impl http_body::Body for HyperBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        match &mut self.0 {
            Body::Whole(bytes) if bytes.is_empty() => Poll::Ready(None),
            Body::Whole(bytes) => Poll::Ready(Some(Ok(Frame::data(std::mem::take(bytes))))),
            Body::Pieces(pieces) => pieces.as_mut().poll_next(cx).map(|chunk| chunk.map(|chunk| Ok(Frame::data(chunk)))),
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(&self.0, Body::Whole(bytes) if bytes.is_empty())
    }

    fn size_hint(&self) -> SizeHint {
        match &self.0 {
            Body::Whole(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Body::Pieces(_) => SizeHint::default(),
        }
    }
}

/// Adapts a [`Stream`] to hyper.
struct HyperIo(Stream);

impl Read for HyperIo {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, mut buffer: ReadBufCursor<'_>) -> Poll<io::Result<()>> {
        let most = buffer.remaining();
        poll_read_scratch(&mut self.0, cx, most, |bytes| buffer.put_slice(bytes)).map_ok(drop)
    }
}

impl Write for HyperIo {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_close(cx)
    }
}

/// Adapts [`Timers`] to hyper.
struct HyperTimer(Arc<dyn Timers>);

struct HyperSleep(std::sync::Mutex<BoxFuture<()>>);

impl Timer for HyperTimer {
    fn sleep(&self, time: Duration) -> Pin<Box<dyn Sleep>> {
        Box::pin(HyperSleep(std::sync::Mutex::new(self.0.sleep(time))))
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
