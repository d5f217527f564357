//! Passes an HTTP request other than gRPC to the [`Endpoints`], whichever HTTP version carries it.

use std::io;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use http::{Request, Response, StatusCode};

use super::context::{ConnectionContext, overloaded_response, plain_text};
use crate::memory::{Budget, Reservation};
use crate::metrics::Rejection;
use crate::net::timers::with_timeout;
use crate::rpc::service::{
    BODY_TIMEOUT, BUFFER_GROWTH, Chunks, Endpoints, Exchange, ExchangeResources, Payload,
};

/// Bytes reserved while a response is built: about the size of `/metrics`, which is the largest.
const HTTP_RESPONSE_BYTES: usize = 128 * 1024;

/// Runs the endpoint for a request. The body is read in full first, unless the request is an
/// [`Exchange`].
pub async fn respond(
    conn: &ConnectionContext,
    resources: &ExchangeResources,
    endpoints: Arc<dyn Endpoints>,
    head: Request<()>,
    body: Chunks,
) -> Response<Payload> {
    if endpoints.is_exchange(&head) {
        return endpoints.exchange(Exchange { head, body, resources: resources.clone() }).await;
    }
    let limit = conn.settings.message_limit();
    let mut held = resources.requests.charge(0);
    let response =
        match with_timeout(&*conn.timers, BODY_TIMEOUT, read_body(body, limit, &mut held)).await {
            Some(Ok(body)) => {
                let _reserved =
                    reserve_response(conn, &resources.replies, endpoints.has_large_response(&head))
                        .await;
                endpoints.answer(conn.peer.clone(), head.map(|()| body)).await
            }
            Some(Err(BodyError::TooLong)) => plain_text(
                StatusCode::PAYLOAD_TOO_LARGE,
                format!("the body is larger than {limit} bytes\n"),
            ),
            Some(Err(BodyError::OverBudget)) => {
                Rejection::RequestMemory.record();
                overloaded_response()
            }
            Some(Err(BodyError::Broken(error))) => plain_text(
                StatusCode::BAD_REQUEST,
                format!("the body could not be read: {error}\n"),
            ),
            None => plain_text(
                StatusCode::REQUEST_TIMEOUT,
                format!("the body did not arrive in {BODY_TIMEOUT:?}\n"),
            ),
        };
    response.map(Payload::Whole)
}

/// Reserves memory for a response. Small responses, such as health checks, need only the
/// connection's floor. So do all on listeners for metrics and peers, which have few connections.
async fn reserve_response(
    conn: &ConnectionContext,
    budget: &Arc<Budget>,
    is_large: bool,
) -> Reservation {
    if is_large && !conn.settings.makes_room {
        return budget.reserve(HTTP_RESPONSE_BYTES).await;
    }
    budget.wait_for_capacity().await;
    budget.charge(HTTP_RESPONSE_BYTES)
}

/// Why a request body could not be read.
enum BodyError {
    TooLong,
    OverBudget,
    Broken(io::Error),
}

/// Reads a body of at most `limit` bytes and charges it to `held`.
async fn read_body(
    mut body: Chunks,
    limit: usize,
    held: &mut Reservation,
) -> Result<Bytes, BodyError> {
    let mut whole = BytesMut::new();
    while let Some(part) = body.next().await {
        let part = part.map_err(BodyError::Broken)?;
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
