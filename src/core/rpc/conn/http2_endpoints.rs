//! Serves HTTP/2 requests other than gRPC, by passing them to the [`Endpoints`].

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::{Method, Request, StatusCode, Uri, Version};

use super::context::{ConnectionContext, plain_text};
use super::endpoints;
use crate::http2::RequestHeaders;
use crate::memory::Budget;
use crate::net::timers::with_timeout;
use crate::rpc::intake::STREAM_WINDOW;
use crate::rpc::service::{Chunks, Endpoints, ExchangeResources, Payload, RESPONSE_STALL_TIMEOUT};
use crate::rpc::stream::{ClientGone, RequestBody, ResponseWriter, Segment, header_map};

/// The largest flow-control window of a request body, in bytes.
const MAX_BODY_WINDOW: usize = 256 * 1024;
/// How long a complete response waits for the rest of a request body that its endpoint has not
/// read.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(2);

/// A request other than gRPC, with both halves of its stream.
pub struct HttpRequest {
    pub head: Arc<RequestHeaders>,
    pub body: RequestBody,
    pub writer: ResponseWriter,
}

/// Runs the endpoint and sends its response. The endpoint is dropped if the client goes away.
pub async fn serve(
    conn: &ConnectionContext,
    endpoints: Arc<dyn Endpoints>,
    request: HttpRequest,
    resources: &ExchangeResources,
) -> Result<(), ClientGone> {
    let HttpRequest { head, mut body, mut writer } = request;
    let response = match as_http(&head) {
        Some(request) => {
            if endpoints.may_idle(&request) {
                body.allow_idle();
            }
            unless_client_gone(
                endpoints::respond(conn, resources, endpoints, request, chunks_of(body.share())),
                &mut writer,
            )
            .await?
        }
        None => plain_text(StatusCode::BAD_REQUEST, "malformed HTTP request\n").map(Payload::Whole),
    };
    let (parts, payload) = response.into_parts();
    // A response before the end of the request is followed by RST_STREAM, at which curl 7.88 drops
    // the response. A body without a length may be a stream that never ends.
    if head.content_length.is_some() && matches!(payload, Payload::Whole(_)) {
        with_timeout(&*conn.timers, DISCARD_TIMEOUT, discard(&mut body)).await;
    }
    let is_empty =
        head.method == "HEAD" || matches!(&payload, Payload::Whole(bytes) if bytes.is_empty());
    let fields = parts
        .headers
        .iter()
        .map(|(name, value)| (name.as_str().as_bytes(), value.as_bytes(), false));
    writer.head(parts.status.as_u16(), fields, is_empty);
    if is_empty {
        return Ok(());
    }
    match payload {
        Payload::Whole(bytes) => {
            send(&mut writer, bytes, &resources.replies).await?;
            writer.end();
            Ok(())
        }
        Payload::Chunked(chunks) => send_chunks(conn, writer, chunks, &resources.replies).await,
        Payload::Streamed(chunks) => send_chunks(conn, writer, chunks, &resources.streamed).await,
        Payload::Upgrade(_) => unreachable!("only an HTTP/1.1 request is upgraded"),
    }
}

/// Converts request headers to the form that [`Endpoints`] takes. Returns `None` if they are
/// malformed.
fn as_http(head: &RequestHeaders) -> Option<Request<()>> {
    let mut uri = Uri::builder().path_and_query(&*head.path);
    if let Some(authority) = &head.authority {
        uri = uri.scheme(&*head.scheme).authority(&**authority);
    }
    let mut request = Request::new(());
    *request.version_mut() = Version::HTTP_2;
    *request.uri_mut() = uri.build().ok()?;
    *request.method_mut() = Method::from_bytes(&head.method).ok()?;
    *request.headers_mut() = header_map(head)?;
    Some(request)
}

/// The window grows with the bytes that the endpoint has taken, so a request that it makes wait
/// holds little memory, and a long one needs few round trips.
///
/// The first window is not extended until all of it is taken, because the gateway waits for
/// admission there. Data that arrived during that wait would stay unread and use up the
/// connection's window, which the admitted requests need.
fn chunks_of(mut body: RequestBody) -> Chunks {
    let mut taken = 0;
    let chunks = stream::poll_fn(move |cx| {
        let window = if taken < STREAM_WINDOW { STREAM_WINDOW - taken } else { taken };
        let chunk = body.poll(window, cx);
        if let Poll::Ready(Some(Ok(chunk))) = &chunk {
            taken = (taken + chunk.len()).min(MAX_BODY_WINDOW);
        }
        chunk.map_err(|ClientGone| io::Error::from(io::ErrorKind::ConnectionReset))
    });
    chunks.boxed()
}

/// Reads the rest of a body and drops it. The window does not grow, so this holds no more memory
/// than an idle request.
async fn discard(body: &mut RequestBody) {
    while let Some(Ok(_)) = poll_fn(|cx| body.poll(STREAM_WINDOW, cx)).await {}
}

/// Runs `work` unless the client goes away first.
async fn unless_client_gone<T>(
    work: impl Future<Output = T>,
    writer: &mut ResponseWriter,
) -> Result<T, ClientGone> {
    let mut work = pin!(work);
    poll_fn(|cx| match work.as_mut().poll(cx) {
        Poll::Ready(done) => Poll::Ready(Ok(done)),
        Poll::Pending => writer.poll_client_gone(cx).map(|()| Err(ClientGone)),
    })
    .await
}

/// Sends a body as flow control allows. Resets the stream if the body fails or the client stops
/// reading.
async fn send_chunks(
    conn: &ConnectionContext,
    mut writer: ResponseWriter,
    mut chunks: Chunks,
    budget: &Arc<Budget>,
) -> Result<(), ClientGone> {
    while let Some(chunk) = unless_client_gone(chunks.next(), &mut writer).await? {
        let sent = match chunk {
            Ok(chunk) => {
                with_timeout(
                    &*conn.timers,
                    RESPONSE_STALL_TIMEOUT,
                    send(&mut writer, chunk, budget),
                )
                .await
            }
            Err(_) => None,
        };
        let Some(sent) = sent else {
            writer.reset();
            return Err(ClientGone);
        };
        sent?;
    }
    writer.end();
    Ok(())
}

async fn send(
    writer: &mut ResponseWriter,
    bytes: Bytes,
    budget: &Arc<Budget>,
) -> Result<(), ClientGone> {
    let mut segment = Segment::plain(bytes).charged_to(budget);
    poll_fn(|cx| writer.poll_send(&mut segment, cx)).await
}
