//! `etcdserverpb.Auth`.

use super::Api;
use crate::api::context::RequestContext;
use crate::grpc::{Code, Status};
use crate::rpc::service::UnaryResponse;

pub async fn authenticate(_: &Api, _: &RequestContext<'_>, _: ()) -> Result<UnaryResponse, Status> {
    Err(Status::new(Code::Unimplemented, "not implemented"))
}

pub async fn enable(_: &Api, _: &RequestContext<'_>, _: ()) -> Result<UnaryResponse, Status> {
    Err(Status::new(Code::Unimplemented, "not implemented"))
}

pub async fn disable(_: &Api, _: &RequestContext<'_>, _: ()) -> Result<UnaryResponse, Status> {
    Err(Status::new(Code::Unimplemented, "not implemented"))
}

pub async fn status(_: &Api, _: &RequestContext<'_>, _: ()) -> Result<UnaryResponse, Status> {
    Err(Status::new(Code::Unimplemented, "not implemented"))
}

pub async fn user_add(_: &Api, _: &RequestContext<'_>, _: ()) -> Result<UnaryResponse, Status> {
    Err(Status::new(Code::Unimplemented, "not implemented"))
}

pub async fn user_get(_: &Api, _: &RequestContext<'_>, _: ()) -> Result<UnaryResponse, Status> {
    Err(Status::new(Code::Unimplemented, "not implemented"))
}

pub async fn user_list(_: &Api, _: &RequestContext<'_>, _: ()) -> Result<UnaryResponse, Status> {
    Err(Status::new(Code::Unimplemented, "not implemented"))
}

pub async fn user_delete(_: &Api, _: &RequestContext<'_>, _: ()) -> Result<UnaryResponse, Status> {
    Err(Status::new(Code::Unimplemented, "not implemented"))
}

pub async fn user_change_password(_: &Api, _: &RequestContext<'_>, _: ()) -> Result<UnaryResponse, Status> {
    Err(Status::new(Code::Unimplemented, "not implemented"))
}

pub async fn user_grant_role(_: &Api, _: &RequestContext<'_>, _: ()) -> Result<UnaryResponse, Status> {
    Err(Status::new(Code::Unimplemented, "not implemented"))
}

pub async fn user_revoke_role(_: &Api, _: &RequestContext<'_>, _: ()) -> Result<UnaryResponse, Status> {
    Err(Status::new(Code::Unimplemented, "not implemented"))
}

pub async fn role_add(_: &Api, _: &RequestContext<'_>, _: ()) -> Result<UnaryResponse, Status> {
    Err(Status::new(Code::Unimplemented, "not implemented"))
}

pub async fn role_get(_: &Api, _: &RequestContext<'_>, _: ()) -> Result<UnaryResponse, Status> {
    Err(Status::new(Code::Unimplemented, "not implemented"))
}

pub async fn role_list(_: &Api, _: &RequestContext<'_>, _: ()) -> Result<UnaryResponse, Status> {
    Err(Status::new(Code::Unimplemented, "not implemented"))
}

pub async fn role_delete(_: &Api, _: &RequestContext<'_>, _: ()) -> Result<UnaryResponse, Status> {
    Err(Status::new(Code::Unimplemented, "not implemented"))
}

pub async fn role_grant_permission(_: &Api, _: &RequestContext<'_>, _: ()) -> Result<UnaryResponse, Status> {
    Err(Status::new(Code::Unimplemented, "not implemented"))
}

pub async fn role_revoke_permission(_: &Api, _: &RequestContext<'_>, _: ()) -> Result<UnaryResponse, Status> {
    Err(Status::new(Code::Unimplemented, "not implemented"))
}
