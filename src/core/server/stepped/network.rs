//! The network of a simulated member while it starts.

use std::time::Duration;

use bytes::Bytes;

use super::PeerRequest;
use crate::pb::peerpb::ClusterState;
use crate::raft::MemberId;
use crate::server::startup::StartupIo;
use crate::server::state::membership::Member;
use crate::transport::DiscoveryFailure;
use crate::wal::Identity;

/// The other members, as a simulator presents them to one start. No time passes during a call.
pub trait StartupNetwork {
    /// The views of the members at these peer URLs.
    fn views(&self, urls: &[String]) -> Vec<ClusterState>;
    /// Sends a peer request as the member `from`. Returns the response, if there is one at once.
    fn request(&self, from: MemberId, request: PeerRequest) -> Option<Bytes>;
    /// Whether a peer looks for `member` at this machine.
    fn is_dialed(&self, member: MemberId) -> bool;
}

/// Lets a start poll its peers once, and fail instead of waiting.
pub(super) struct OneAttempt<'a>(pub &'a dyn StartupNetwork);

impl StartupIo for OneAttempt<'_> {
    fn views(
        &self,
        urls: &[String],
        _: &dyn Fn(&ClusterState) -> bool,
        _: Option<Duration>,
    ) -> (Vec<ClusterState>, DiscoveryFailure) {
        (self.0.views(urls), "it cannot be repaired without a healthy majority".to_owned().into())
    }

    fn broadcast(&self, from: Identity, to: &[Member], body: Bytes) -> Vec<Result<Bytes, String>> {
        let send = |to: &Member| {
            self.0.request(
                MemberId(from.member_id),
                PeerRequest { to: to.id, number: 0, question: body.clone() },
            )
        };
        to.iter().map(|to| send(to).ok_or_else(|| "no response yet".into())).collect()
    }

    fn is_dialed(&self, identity: Identity) -> bool {
        self.0.is_dialed(MemberId(identity.member_id))
    }

    fn pause(&self, _: Duration) -> bool {
        false
    }
}
