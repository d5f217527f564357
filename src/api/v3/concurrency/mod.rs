//! `v3lockpb.Lock` and `v3electionpb.Election`.

use bytes::Bytes;

use super::Api;
use crate::api::context::RequestContext;
use crate::grpc::{Code, Status};
use crate::pb::v3electionpb::{CampaignRequest, LeaderRequest, ProclaimRequest, ResignRequest};
use crate::pb::v3lockpb::{LockRequest, UnlockRequest};
use crate::rpc::service::UnaryResponse;
use crate::rpc::stream::Outbound;

pub async fn lock(_: &Api, _: &RequestContext<'_>, _: LockRequest) -> Result<Bytes, Status> {
    Err(Status::new(Code::Unimplemented, "not implemented"))
}

pub async fn unlock(_: &Api, _: &RequestContext<'_>, _: UnlockRequest) -> Result<UnaryResponse, Status> {
    Err(Status::new(Code::Unimplemented, "not implemented"))
}

pub async fn campaign(_: &Api, _: &RequestContext<'_>, _: CampaignRequest) -> Result<Bytes, Status> {
    Err(Status::new(Code::Unimplemented, "not implemented"))
}

pub async fn proclaim(_: &Api, _: &RequestContext<'_>, _: ProclaimRequest) -> Result<UnaryResponse, Status> {
    Err(Status::new(Code::Unimplemented, "not implemented"))
}

pub async fn leader(_: &Api, _: &RequestContext<'_>, _: LeaderRequest) -> Result<UnaryResponse, Status> {
    Err(Status::new(Code::Unimplemented, "not implemented"))
}

pub async fn observe(_: &Api, _: &RequestContext<'_>, _: LeaderRequest, _: &mut impl Outbound) -> Result<(), Status> {
    Err(Status::new(Code::Unimplemented, "not implemented"))
}

pub async fn resign(_: &Api, _: &RequestContext<'_>, _: ResignRequest) -> Result<UnaryResponse, Status> {
    Err(Status::new(Code::Unimplemented, "not implemented"))
}
