//! Identifies the caller of a request by its token or, without one, by its certificate.

use crate::auth::{AuthError, Caller};
use crate::grpc::metadata::Metadata;
use crate::server::Handle;

/// Identifies a caller. `common_name` is that of a verified certificate, if it may stand for a
/// user.
///
/// # Errors
/// `InvalidToken`, only while auth is enabled.
pub(crate) async fn identify(
    server: &Handle,
    metadata: &dyn Metadata,
    common_name: Option<&str>,
) -> Result<Caller, AuthError> {
    match try_identify(server, metadata, common_name) {
        Some(caller) => caller,
        // Boxed to keep this future small: almost all requests take the fast path.
        None => Box::pin(server.caller_of_token(token(metadata).unwrap_or_default())).await,
    }
}

/// The fast path of [`identify`]. Returns `None` if the token has yet to be verified.
pub(crate) fn try_identify(
    server: &Handle,
    metadata: &dyn Metadata,
    common_name: Option<&str>,
) -> Option<Result<Caller, AuthError>> {
    let epoch = server.auth_epoch();
    if epoch.is_enabled()
        && let Some(token) = token(metadata)
    {
        return server.try_caller_of_token(token);
    }
    // A common name counts even before auth is enabled, so that the writes in flight then succeed.
    let common_name = common_name.filter(|_| epoch.is_used());
    Some(Ok(common_name.map_or_else(Caller::anonymous, |name| server.caller_of_common_name(name))))
}

fn token(metadata: &dyn Metadata) -> Option<&[u8]> {
    let token = metadata.get("token").or_else(|| metadata.get("authorization"))?;
    Some(token.trim_prefix(b"Bearer "))
}
