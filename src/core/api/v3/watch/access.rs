//! The permission checks of one watch stream.

use std::collections::VecDeque;

use crate::api::context::RequestContext;
use crate::api::identity::try_identify;
use crate::auth::AuthError;
use crate::grpc::{Code, Status};
use crate::mvcc::watch::NewWatch;
use crate::server::Handle;

/// A start revision that the watch hub refuses as compacted.
const REFUSED_REVISION: i64 = -1;

/// Checks each watch when it is created. As in etcd, a later revocation does not cancel it.
pub(super) struct WatchAccess<'a> {
    server: &'a Handle,
    ctx: &'a RequestContext<'a>,
    /// Whether a watch was created while auth was disabled.
    has_unchecked: bool,
    /// One item for each queued refusal of a negative start revision: the denial that it stands
    /// for, if any.
    denials: VecDeque<Option<AuthError>>,
}

impl<'a> WatchAccess<'a> {
    pub fn new(server: &'a Handle, ctx: &'a RequestContext<'a>) -> WatchAccess<'a> {
        WatchAccess { server, ctx, has_unchecked: false, denials: VecDeque::new() }
    }

    /// Makes the hub refuse `watch` if the caller may not read its keys. The denial then takes its
    /// place among the stream's responses, whose order clients rely on.
    pub fn screen(&mut self, watch: &mut NewWatch) {
        if watch.start_revision < 0 {
            self.denials.push_back(None);
        } else if !self.server.auth_enabled() {
            self.has_unchecked = true;
        } else if let Err(denial) = self.check(watch) {
            watch.start_revision = REFUSED_REVISION;
            self.denials.push_back(Some(denial));
        }
    }

    fn check(&self, watch: &NewWatch) -> Result<(), AuthError> {
        // The token was verified when the stream opened. If that is forgotten, the client
        // authenticates again.
        let caller = try_identify(self.server, self.ctx.metadata, self.ctx.user_common_name());
        let key: &[u8] = if watch.key.is_empty() { &[0] } else { &watch.key };
        self.server.check_read(
            &caller.unwrap_or(Err(AuthError::InvalidToken))?,
            key,
            &watch.range_end,
        )
    }

    /// The cancel reason for the next refusal of a negative start revision, if it was a denial.
    /// Clients match on etcd's text, which is Go's rendering of the status.
    pub fn next_denial(&mut self) -> Option<String> {
        let status = Status::from(self.denials.pop_front()??);
        Some(format!("rpc error: code = {} desc = {}", status.code.name(), status.message))
    }

    /// Ends a stream with unchecked watches once auth is enabled. Otherwise anyone could keep a
    /// watch by opening it on a member that has not caught up. Clients resume after `Unavailable`.
    pub fn check_may_deliver(&self) -> Result<(), Status> {
        if self.has_unchecked && self.server.auth_enabled() {
            return Err(Status::new(
                Code::Unavailable,
                "bramble: authentication has been enabled: create the watch again",
            ));
        }
        Ok(())
    }
}
