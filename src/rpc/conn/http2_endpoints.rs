//! Serves HTTP/2 requests other than gRPC, by passing them to the [`Endpoints`].

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use http::{Method, Request, Response, StatusCode, Uri};

use super::context::{ConnectionContext, overloaded_response, plain_text};
use super::settings::{BUFFER_GROWTH, ConnectionBudgets};
use crate::http2::RequestHeaders;
use crate::net::timers::with_timeout;
use crate::rpc::budget::{Budget, Reservation};
use crate::rpc::service::{Body, Endpoints};
use crate::rpc::stream::{ClientGone, RequestBody, ResponseWriter, Segment, header_map};

/// How long a request's body may take.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);
/// Bytes reserved while a response is built: about the size of `/metrics`, which is the largest.
const HTTP_RESPONSE_BYTES: usize = 128 * 1024;

/// A request other than gRPC, with both halves of its stream.
pub struct HttpRequest {
    pub head: Arc<RequestHeaders>,
    pub body: RequestBody,
    pub writer: ResponseWriter,
}

/// Reads the request's body, runs the endpoint and sends its response.
pub async fn serve(
    conn: &ConnectionContext,
    endpoints: Arc<dyn Endpoints>,
    request: HttpRequest,
    budget: &ConnectionBudgets,
) -> Result<(), ClientGone> {
    let HttpRequest { head, body, mut writer } = request;
    let is_head = head.method == "HEAD";
    let limit = conn.settings.message_limit();
    let mut held = budget.requests.charge(0);
    let whole = with_timeout(&*conn.timers, BODY_TIMEOUT, read_body(body, limit, &mut held)).await;
    let reserved = unless_client_gone(budget.replies.reserve(HTTP_RESPONSE_BYTES), &mut writer).await?;
    let response = match whole.map(|whole| whole.and_then(|body| as_http(&head, body))) {
        Some(Ok(request)) => unless_client_gone(endpoints.answer(conn.peer.clone(), request), &mut writer).await?,
        Some(Err(BodyError::TooLong)) => {
            plain_text(StatusCode::PAYLOAD_TOO_LARGE, format!("the body is larger than {limit} bytes\n"))
        }
        Some(Err(BodyError::Malformed)) => plain_text(StatusCode::BAD_REQUEST, "malformed HTTP request\n"),
        Some(Err(BodyError::OverBudget)) => overloaded_response(),
        Some(Err(BodyError::ClientGone)) => return Err(ClientGone),
        None => plain_text(StatusCode::REQUEST_TIMEOUT, format!("the body did not arrive in {BODY_TIMEOUT:?}\n")),
    };
    let (head, body) = response.into_parts();
    let body = if is_head { Body::Whole(Bytes::new()) } else { body };
    drop(reserved);
    send_http(writer, &Response::from_parts(head, ()), body, &budget.replies).await
}

/// Converts a request to the form that [`Endpoints`] takes.
fn as_http(head: &RequestHeaders, body: Bytes) -> Result<Request<Bytes>, BodyError> {
    let mut uri = Uri::builder().path_and_query(&*head.path);
    if let Some(authority) = &head.authority {
        uri = uri.scheme(&*head.scheme).authority(&**authority);
    }
    let mut request = Request::new(body);
    *request.uri_mut() = uri.build().map_err(|_| BodyError::Malformed)?;
    *request.method_mut() = Method::from_bytes(&head.method).map_err(|_| BodyError::Malformed)?;
    *request.headers_mut() = header_map(head).ok_or(BodyError::Malformed)?;
    Ok(request)
}

/// Runs `work` unless the client goes away first.
async fn unless_client_gone<T>(work: impl Future<Output = T>, writer: &mut ResponseWriter) -> Result<T, ClientGone> {
    let mut work = pin!(work);
    poll_fn(|cx| match work.as_mut().poll(cx) {
        Poll::Ready(done) => Poll::Ready(Ok(done)),
        Poll::Pending => writer.poll_client_gone(cx).map(|()| Err(ClientGone)),
    })
    .await
}

/// Why a request could not be read.
enum BodyError {
    TooLong,
    OverBudget,
    Malformed,
    ClientGone,
}

/// Reads a body of at most `limit` bytes and charges it to `held`.
async fn read_body(mut body: RequestBody, limit: usize, held: &mut Reservation) -> Result<Bytes, BodyError> {
    let mut whole = BytesMut::new();
    while let Some(part) = poll_fn(|cx| body.poll(cx)).await {
        let part = part.map_err(|_| BodyError::ClientGone)?;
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

async fn send_http(mut writer: ResponseWriter, head: &Response<()>, body: Body, replies: &Arc<Budget>) -> Result<(), ClientGone> {
    let is_empty = matches!(&body, Body::Whole(bytes) if bytes.is_empty());
    let fields = head.headers().iter().map(|(name, value)| (name.as_str().as_bytes(), value.as_bytes(), false));
    writer.head(head.status().as_u16(), fields, is_empty);
    if is_empty {
        return Ok(());
    }
    match body {
        Body::Whole(bytes) => send_body(&mut writer, bytes, replies).await?,
        Body::Pieces(mut pieces) => {
            while let Some(chunk) = unless_client_gone(pieces.next(), &mut writer).await? {
                send_body(&mut writer, chunk, replies).await?;
            }
        }
    }
    writer.end();
    Ok(())
}

async fn send_body(writer: &mut ResponseWriter, bytes: Bytes, replies: &Arc<Budget>) -> Result<(), ClientGone> {
    let mut segment = Segment::plain(bytes).charged_to(replies);
    poll_fn(|cx| writer.poll_send(&mut segment, cx)).await
}
