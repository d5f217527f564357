//! Refuses a member whose release is too old to share a cluster with this one.
//!
//! Version 2 of the peer protocol differs from version 1 only in its number. 0.9.0 announces
//! version 1, as older members do, so such a peer is asked for its release before it gets a
//! connection that carries Raft messages.

use std::time::Duration;

use prost::Message;

use super::Shared;
use super::discovery::request_as;
use super::handshake::Lane;
use crate::net::timers::with_timeout;
use crate::pb::peerpb::{HealthAnswer, PeerQuestion};
use crate::raft::MemberId;

/// The remedy for a member that is too old.
pub const UPGRADE_TOGETHER: &str = "it runs a release before 0.9.0, which cannot share a cluster \
                                    with this one: stop all members, and upgrade them together";
/// A peer that has dialed this member waits for the handshake meanwhile, and gives up after 5 s.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

impl Shared {
    /// Whether `member`, which has announced protocol `version` on `lane`, is too old. A member
    /// that does not answer is not: one that cannot be dialed must stay in the cluster, so that its
    /// peer URLs can be corrected.
    pub async fn is_too_old(&self, member: MemberId, version: u16, lane: Lane) -> bool {
        if version > 1 || matches!(lane, Lane::Requests | Lane::Discovery) {
            return false;
        }
        let Some(peer) = self.members().links.get(&member).map(|link| link.peer()) else {
            return false;
        };
        let question = PeerQuestion { health: true, ..PeerQuestion::default() }.encode_to_vec();
        let urls = [peer.url().to_owned()];
        let asked = request_as(&self.context, self.own, member, &urls, question.into());
        let Some(Ok(response)) = with_timeout(&*self.context.timers, ANSWER_TIMEOUT, asked).await
        else {
            return false;
        };
        HealthAnswer::decode(response).is_ok_and(|answer| !answer.version.starts_with("0.9."))
    }
}
