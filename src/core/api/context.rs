//! The context of one request: who sent it, its metadata and its memory budgets.
//!
//! Every gRPC handler takes a [`RequestContext`]. It names no transport type, so any transport can
//! build one.

use std::fmt::{self, Display};
use std::sync::Arc;

use super::metrics::{self, CallType};
use crate::error::Error;
use crate::grpc::metadata::Metadata;
use crate::memory::Budget;
use crate::raft::MemberId;
use crate::rpc::service::{Call, Peer};

/// The transport's view of one request. It only borrows, so building it costs nothing.
pub(crate) struct RequestContext<'a> {
    /// The client's address and the common name of its verified certificate.
    pub peer: &'a Peer,
    pub metadata: &'a dyn Metadata,
    /// Budget for response bytes that wait to be sent.
    pub response_budget: &'a Arc<Budget>,
    /// Budget for memory that an unfinished response retains besides its chunks, such as the list
    /// of rows still to send.
    pub retained_budget: &'a Arc<Budget>,
    /// Whether the common name of the client's certificate identifies a caller without a token. The
    /// JSON gateway clears this, as etcd's does: a browser sends its certificate with cross-site
    /// requests.
    pub common_name_is_user: bool,
    /// Whether the transport charges a response's first chunk as soon as the handler returns. The
    /// JSON gateway does not, because it waits for a reservation before it transcodes.
    pub charges_first_chunk: bool,
}

impl<'a> RequestContext<'a> {
    /// The context of a gRPC call.
    pub fn of(call: &'a Call) -> RequestContext<'a> {
        RequestContext {
            peer: &call.peer,
            metadata: &*call.head,
            response_budget: &call.replies,
            retained_budget: &call.lists,
            common_name_is_user: true,
            charges_first_chunk: true,
        }
    }

    /// The common name that identifies the caller if it has no token.
    pub fn user_common_name(&self) -> Option<&'a str> {
        self.peer.common_name.as_deref().filter(|_| self.common_name_is_user)
    }

    /// Names the client in a log field: its address, and its certificate's common name if it has
    /// one.
    pub fn client(&self) -> impl Display {
        fmt::from_fn(|f| match &self.peer.common_name {
            Some(name) => write!(f, "{} ({name})", self.peer.addr),
            None => self.peer.addr.fmt(f),
        })
    }
}

/// Counts a request by client version, and checks the metadata that every method honours.
///
/// # Errors
/// The client's API version is not UTF-8, or the client requires a leader and there is none.
pub fn check_metadata(
    metadata: &dyn Metadata,
    call_type: CallType,
    leader: Option<MemberId>,
) -> Result<(), Error> {
    let version = metadata.get("client-api-version").map_or(Ok("unknown"), std::str::from_utf8);
    metrics::count_client_version(call_type, version.map_err(|_| Error::InvalidClientApiVersion)?);
    if leader.is_none() && requires_leader(metadata) {
        return Err(Error::NoLeader);
    }
    Ok(())
}

/// Whether the client set `WithRequireLeader`, so that the call fails when there is no leader.
pub fn requires_leader(metadata: &dyn Metadata) -> bool {
    metadata.get("hasleader") == Some(b"true")
}
