//! `grpc.health.v1.Health`, which load balancers and etcd's client use.
//!
//! The only known service is the empty name, which stands for the whole server and is always
//! `SERVING`.

use std::future::poll_fn;

use prost::Message;

use super::{Api, encode};
use crate::api::context::RequestContext;
use crate::grpc::{Code, Status};
use crate::pb::health::health_check_response::ServingStatus;
use crate::pb::health::{HealthCheckRequest, HealthCheckResponse};
use crate::rpc::service::UnaryResponse;
use crate::rpc::stream::{self, Outbound};

/// `Check`.
pub async fn check(
    _api: &Api,
    _ctx: &RequestContext<'_>,
    request: HealthCheckRequest,
) -> Result<UnaryResponse, Status> {
    match status_of(&request) {
        ServingStatus::ServiceUnknown => Err(Status::new(Code::NotFound, "unknown service")),
        status => Ok(encode::message(&HealthCheckResponse { status: status.into() })),
    }
}

/// `Watch`: sends the status once and stays open. The status never changes, because a server that
/// stops serving also closes its streams.
pub async fn watch(
    _api: &Api,
    _ctx: &RequestContext<'_>,
    request: HealthCheckRequest,
    responses: &mut impl Outbound,
) -> Result<(), Status> {
    let response = HealthCheckResponse { status: status_of(&request).into() };
    stream::send(responses, response.encode_to_vec().into()).await?;
    poll_fn(|cx| responses.poll_client_closed(cx)).await;
    Err(Status::new(Code::Canceled, "Stream has ended."))
}

fn status_of(request: &HealthCheckRequest) -> ServingStatus {
    if request.service.is_empty() { ServingStatus::Serving } else { ServingStatus::ServiceUnknown }
}
