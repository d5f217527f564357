//! Checks the permissions of a request against this member's state.

use super::Api;
use crate::api::context::RequestContext;
use crate::api::identity;
use crate::api::methods::Permission;
use crate::auth::{AuthError, Caller};
use crate::server::RequestError;

impl Api {
    /// The caller of a request. It is outdated after the next auth change, so identify it just
    /// before its use.
    pub(super) fn identify(
        &self,
        ctx: &RequestContext<'_>,
    ) -> impl Future<Output = Result<Caller, AuthError>> {
        identity::identify(&self.server, ctx.metadata, ctx.user_common_name())
    }

    /// Checks the permission that the method table requires.
    pub(super) async fn authorize(
        &self,
        ctx: &RequestContext<'_>,
        permission: Permission,
    ) -> Result<(), AuthError> {
        if !self.server.auth_enabled()
            || matches!(permission, Permission::Public | Permission::Keys)
        {
            return Ok(());
        }
        let check = async || {
            let caller = self.identify(ctx).await?;
            self.server.read_auth(|auth| {
                if permission == Permission::Root {
                    auth.check_root(&caller)
                } else {
                    auth.check_user(&caller)
                }
            })
        };
        let check_twice = async {
            match check().await {
                // The client may have been granted the permission through another member just now.
                Err(_)
                    if self.server.leader().is_some() && self.server.read_index().await.is_ok() =>
                {
                    check().await
                }
                outcome => outcome,
            }
        };
        Box::pin(check_twice).await
    }

    /// Runs `check` on the caller, unless auth is disabled.
    pub(super) async fn check_caller(
        &self,
        ctx: &RequestContext<'_>,
        check: impl FnOnce(&Caller) -> Result<(), AuthError>,
    ) -> Result<(), AuthError> {
        if self.server.auth_enabled() { check(&self.identify(ctx).await?) } else { Ok(()) }
    }

    /// Runs a local `read` that `check` permits. If the auth state changes meanwhile, the check is
    /// repeated, because the result may hold data that was written after a revocation.
    pub(super) async fn read_if_permitted<
        T,
        E: Into<RequestError>,
        F: Future<Output = Result<T, E>>,
    >(
        &self,
        ctx: &RequestContext<'_>,
        check: impl Fn(&Caller) -> Result<(), AuthError>,
        read: impl FnOnce() -> F,
    ) -> Result<T, RequestError> {
        let epoch = self.server.auth_epoch();
        if epoch.is_enabled() {
            // A simple token's revision is outdated if a change is applied right after it is
            // identified.
            match self.check_caller(ctx, &check).await {
                Err(AuthError::OldRevision) if self.server.auth_epoch() != epoch => {
                    self.check_caller(ctx, &check).await?
                }
                outcome => outcome?,
            }
        }
        let result = read().await.map_err(Into::into)?;
        if self.server.auth_epoch() != epoch {
            self.check_caller(ctx, &check).await?;
        }
        Ok(result)
    }
}
