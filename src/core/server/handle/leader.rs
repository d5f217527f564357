//! Runs leader-only operations from any member.

use futures_channel::oneshot;

use super::Handle;
use crate::error::Error;
use crate::pb::peerpb::{PeerAnswer, PeerQuestion};
use crate::server::message::Input;
use crate::server::peer::encode_request;

/// How many times the leader is looked up while leadership keeps moving.
const ATTEMPTS: usize = 3;

impl Handle {
    /// Runs `local` if this member is the leader. Otherwise sends `request` to the leader, and
    /// `extract` takes the result from its response.
    ///
    /// # Errors
    /// Those of `local`, or `LeaderChanged` if leadership keeps moving.
    pub(super) async fn at_leader<T, F: Future<Output = Result<T, Error>>>(
        &self,
        local: impl Fn() -> F,
        request: &PeerQuestion,
        extract: impl FnOnce(PeerAnswer) -> Option<T>,
    ) -> Result<T, Error> {
        for _ in 0..ATTEMPTS {
            match local().await {
                Err(Error::NotLeader) => {}
                done => return done,
            }
            match self.forward_to_leader(request).await {
                // The peer is not the leader, or this member has become the leader.
                Err(Error::NotLeader) => {}
                Err(error) => return Err(error),
                // A response of another kind leaves the outcome unknown.
                Ok(response) => return extract(response).ok_or(Error::Timeout),
            }
        }
        match local().await {
            Err(Error::NotLeader) => Err(Error::LeaderChanged),
            done => done,
        }
    }

    /// Fails with `NotLeader` if this member is the leader, once it can handle the request itself.
    async fn forward_to_leader(&self, request: &PeerQuestion) -> Result<PeerAnswer, Error> {
        let (responder, response) = oneshot::channel();
        self.shared.inbox.push(Input::ForwardToLeader(encode_request(request), responder));
        response.await.unwrap_or(Err(Error::Stopped))
    }
}
