//! The HTTP form of a gRPC status, as grpc-gateway defines it.

use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, header};
use serde::Serialize;

use super::JSON;
use crate::api::http::respond;
use crate::grpc::{Code, Status};
use crate::rpc::service::Payload;

/// Longest message that is sent, in bytes. A longer one quotes client input.
const MAX_MESSAGE_BYTES: usize = 512;

/// `google.rpc.Status`.
#[derive(Serialize)]
struct JsonStatus<'a> {
    code: u8,
    message: &'a str,
}

fn to_json(status: &Status) -> String {
    let message = &status.message[..status.message.floor_char_boundary(MAX_MESSAGE_BYTES)];
    serde_json::to_string(&JsonStatus { code: status.code as u8, message })
        .expect("the type has a JSON form")
}

/// The body of a call that failed before its response or stream began.
pub fn body(status: &Status) -> Bytes {
    to_json(status).into()
}

/// The last line of a stream that failed.
pub fn line(status: &Status) -> Bytes {
    format!("{{\"error\":{}}}\n", to_json(status)).into()
}

/// The response for `status`, whose JSON form is `body`.
pub fn response(status: &Status, body: Bytes) -> Response<Payload> {
    let mut response = respond(http_status(status.code), Some(JSON), body);
    if status.code == Code::Unauthenticated
        && let Ok(challenge) = HeaderValue::from_str(&status.message)
    {
        response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
    }
    response.map(Payload::Whole)
}

fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::Canceled => StatusCode::from_u16(499).expect("any three digits are a status"),
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
    }
}
