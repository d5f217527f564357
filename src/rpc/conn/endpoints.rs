//! Passes an HTTP request other than gRPC to the [`Endpoints`], whichever HTTP version carries it.

use std::io;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use http::{Request, Response, StatusCode};

use super::context::{ConnectionContext, overloaded_response, plain_text};
use super::settings::ConnectionBudgets;
use crate::net::timers::with_timeout;
use crate::rpc::budget::Reservation;
use crate::rpc::service::{BODY_TIMEOUT, BUFFER_GROWTH, Chunks, Endpoints, Exchange, ExchangeResources, Payload};

/// Bytes reserved while a response is built: about the size of `/metrics`, which is the largest.
const HTTP_RESPONSE_BYTES: usize = 128 * 1024;

/// Runs the endpoint for a request. The body is read in full first, unless the request is an
/// [`Exchange`].
pub async fn respond(
    conn: &ConnectionContext,
    budgets: &ConnectionBudgets,
    endpoints: Arc<dyn Endpoints>,
    head: Request<()>,
    body: Chunks,
) -> Response<Payload> {
    if endpoints.is_exchange(&head) {
        return endpoints.exchange(Exchange { head, body, resources: resources(conn, budgets) }).await;
    }
    let limit = conn.settings.message_limit();
    let mut held = budgets.requests.charge(0);
    let response = match with_timeout(&*conn.timers, BODY_TIMEOUT, read_body(body, limit, &mut held)).await {
        Some(Ok(body)) => {
            let _reserved = budgets.replies.reserve(HTTP_RESPONSE_BYTES).await;
            endpoints.answer(conn.peer.clone(), head.map(|()| body)).await
        }
        Some(Err(BodyError::TooLong)) => {
            plain_text(StatusCode::PAYLOAD_TOO_LARGE, format!("the body is larger than {limit} bytes\n"))
        }
        Some(Err(BodyError::OverBudget)) => overloaded_response(),
        Some(Err(BodyError::Broken(error))) => {
            plain_text(StatusCode::BAD_REQUEST, format!("the body could not be read: {error}\n"))
        }
        None => plain_text(StatusCode::REQUEST_TIMEOUT, format!("the body did not arrive in {BODY_TIMEOUT:?}\n")),
    };
    response.map(Payload::from)
}

fn resources(conn: &ConnectionContext, budgets: &ConnectionBudgets) -> ExchangeResources {
    ExchangeResources {
        peer: conn.peer.clone(),
        executor: conn.executor.clone(),
        message_limit: conn.settings.message_limit(),
        requests: budgets.requests.clone(),
        replies: budgets.replies.clone(),
        streamed: budgets.streamed.clone(),
        lists: budgets.lists.clone(),
        streamed_lists: budgets.streamed_lists.clone(),
    }
}

/// Why a request body could not be read.
enum BodyError {
    TooLong,
    OverBudget,
    Broken(io::Error),
}

/// Reads a body of at most `limit` bytes and charges it to `held`.
async fn read_body(mut body: Chunks, limit: usize, held: &mut Reservation) -> Result<Bytes, BodyError> {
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
