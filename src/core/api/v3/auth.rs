//! `etcdserverpb.Auth`. Changes go through Raft, and queries are linearizable reads.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::{Api, encode};
use crate::api::context::RequestContext;
use crate::auth::{AuthChange, AuthError, AuthState, Caller};
use crate::grpc::{Code, Status};
use crate::pb::etcdserverpb::*;
use crate::rpc::service::UnaryResponse;
use crate::server::RequestError;

/// Longest name of a user or role, in bytes. Names are keys in a backup, and this is bbolt's limit.
const MAX_NAME_BYTES: usize = 32_768;

/// Defines the handlers that propose their request as it is.
macro_rules! change_handlers {
    ($($handler:ident: $variant:ident($request:ty) -> $response:ident;)*) => {$(
        #[doc = concat!("Proposes [`AuthChange::", stringify!($variant), "`].")]
        pub async fn $handler(api: &Api, ctx: &RequestContext<'_>, request: $request) -> Result<UnaryResponse, Status> {
            Ok(encode::message(&$response { header: change(api, ctx, AuthChange::$variant(request)).await? }))
        }
    )*};
}

change_handlers! {
    enable: Enable(AuthEnableRequest) -> AuthEnableResponse;
    disable: Disable(AuthDisableRequest) -> AuthDisableResponse;
    user_delete: UserDelete(AuthUserDeleteRequest) -> AuthUserDeleteResponse;
    user_grant_role: UserGrantRole(AuthUserGrantRoleRequest) -> AuthUserGrantRoleResponse;
    user_revoke_role: UserRevokeRole(AuthUserRevokeRoleRequest) -> AuthUserRevokeRoleResponse;
    role_delete: RoleDelete(AuthRoleDeleteRequest) -> AuthRoleDeleteResponse;
    role_grant_permission: RoleGrantPermission(AuthRoleGrantPermissionRequest) -> AuthRoleGrantPermissionResponse;
    role_revoke_permission: RoleRevokePermission(AuthRoleRevokePermissionRequest) -> AuthRoleRevokePermissionResponse;
}

/// `UserAdd`. A hash in the request is ignored, as in etcd.
pub async fn user_add(
    api: &Api,
    ctx: &RequestContext<'_>,
    mut request: AuthUserAddRequest,
) -> Result<UnaryResponse, Status> {
    check_name(&request.name)?;
    let password = std::mem::take(&mut request.password);
    let is_passwordless = request.options.is_some_and(|options| options.no_password);
    request.hashed_password =
        if is_passwordless { String::new() } else { encoded_hash(api, password).await? };
    Ok(encode::message(&AuthUserAddResponse {
        header: change(api, ctx, AuthChange::UserAdd(request)).await?,
    }))
}

/// `UserChangePassword`. Without a password, the request's hash is stored, as in etcd.
pub async fn user_change_password(
    api: &Api,
    ctx: &RequestContext<'_>,
    mut request: AuthUserChangePasswordRequest,
) -> Result<UnaryResponse, Status> {
    if !request.password.is_empty() {
        request.hashed_password = encoded_hash(api, std::mem::take(&mut request.password)).await?;
    }
    let header = change(api, ctx, AuthChange::UserChangePassword(request)).await?;
    Ok(encode::message(&AuthUserChangePasswordResponse { header }))
}

/// `RoleAdd`.
pub async fn role_add(
    api: &Api,
    ctx: &RequestContext<'_>,
    request: AuthRoleAddRequest,
) -> Result<UnaryResponse, Status> {
    check_name(&request.name)?;
    Ok(encode::message(&AuthRoleAddResponse {
        header: change(api, ctx, AuthChange::RoleAdd(request)).await?,
    }))
}

fn check_name(name: &str) -> Result<(), Status> {
    if name.len() > MAX_NAME_BYTES {
        return Err(Status::new(
            Code::InvalidArgument,
            format!("bramble: the name is longer than {MAX_NAME_BYTES} bytes"),
        ));
    }
    Ok(())
}

async fn encoded_hash(api: &Api, password: String) -> Result<String, AuthError> {
    Ok(STANDARD.encode(Box::pin(api.server.hash_password(password)).await?))
}

/// Proposes a change and returns the response's header.
async fn change(
    api: &Api,
    ctx: &RequestContext<'_>,
    change: AuthChange,
) -> Result<Option<ResponseHeader>, RequestError> {
    // Boxed, because every unary call's future is as large as that of the largest handler.
    let propose =
        Box::pin(async move { api.server.change_auth(&api.identify(ctx).await?, change).await });
    Ok(Some(api.server.header(propose.await?)))
}

/// `Authenticate`. Any token in the request is ignored, since it may be the expired one.
pub async fn authenticate(
    api: &Api,
    ctx: &RequestContext<'_>,
    request: AuthenticateRequest,
) -> Result<UnaryResponse, Status> {
    let outcome = Box::pin(api.server.authenticate(&request.name, &request.password)).await;
    if outcome == Err(AuthError::AuthFailed.into()) {
        // An unknown name may be a password that was typed into the wrong field.
        let is_known = api.server.read_auth(|auth| auth.password_hash(&request.name).is_ok());
        log::warn!(user = if is_known { &*request.name } else { "(unknown)" }, client:% = ctx.client(); "authentication failed");
    }
    Ok(encode::message(&AuthenticateResponse {
        token: outcome?,
        header: Some(api.current_header()),
    }))
}

/// `AuthStatus`.
pub async fn status(
    api: &Api,
    ctx: &RequestContext<'_>,
    _: AuthStatusRequest,
) -> Result<UnaryResponse, Status> {
    let (enabled, auth_revision) =
        query(api, ctx, |auth, _| Ok((auth.is_enabled(), auth.revision()))).await?;
    Ok(encode::message(&AuthStatusResponse {
        header: Some(api.current_header()),
        enabled,
        auth_revision,
    }))
}

/// `UserGet`.
pub async fn user_get(
    api: &Api,
    ctx: &RequestContext<'_>,
    request: AuthUserGetRequest,
) -> Result<UnaryResponse, Status> {
    let roles = query(api, ctx, |auth, caller| auth.roles_of(caller, &request.name)).await?;
    Ok(encode::message(&AuthUserGetResponse { header: Some(api.current_header()), roles }))
}

/// `UserList`.
pub async fn user_list(
    api: &Api,
    ctx: &RequestContext<'_>,
    _: AuthUserListRequest,
) -> Result<UnaryResponse, Status> {
    let users = query(api, ctx, AuthState::user_names).await?;
    Ok(encode::message(&AuthUserListResponse { header: Some(api.current_header()), users }))
}

/// `RoleGet`.
pub async fn role_get(
    api: &Api,
    ctx: &RequestContext<'_>,
    request: AuthRoleGetRequest,
) -> Result<UnaryResponse, Status> {
    let perm = query(api, ctx, |auth, caller| auth.permissions_of(caller, &request.role)).await?;
    Ok(encode::message(&AuthRoleGetResponse { header: Some(api.current_header()), perm }))
}

/// `RoleList`.
pub async fn role_list(
    api: &Api,
    ctx: &RequestContext<'_>,
    _: AuthRoleListRequest,
) -> Result<UnaryResponse, Status> {
    let roles = query(api, ctx, AuthState::role_names).await?;
    Ok(encode::message(&AuthRoleListResponse { header: Some(api.current_header()), roles }))
}

async fn query<T>(
    api: &Api,
    ctx: &RequestContext<'_>,
    query: impl FnOnce(&AuthState, &Caller) -> Result<T, AuthError>,
) -> Result<T, RequestError> {
    api.server.read_index().await?;
    let caller = api.identify(ctx).await?;
    Ok(api.server.read_auth(|auth| query(auth, &caller))?)
}
