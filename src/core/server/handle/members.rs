//! Membership changes and leadership transfer. Followers forward membership changes to the leader.

use futures_channel::oneshot;

use super::{Handle, RequestError};
use crate::auth::Caller;
use crate::error::Error;
use crate::metrics;
use crate::pb::peerpb::{PeerAnswer, PeerQuestion};
use crate::raft::MemberId;
use crate::server::message::Input;
use crate::server::peer::{request_of, unless_denied};
use crate::server::state::apply::Response;
use crate::server::state::command::Command;
use crate::server::state::membership::{Change, Member, added_member_id};
use crate::server::state::request::Request;

impl Handle {
    /// Adds a member, which the operator then has to start. Returns the new member and the member
    /// list.
    ///
    /// # Errors
    /// As [`Handle::put`], `PeerUrlExists`, `TooManyLearners`, `MemberNotEnoughStarted` or
    /// `Unhealthy`.
    pub async fn member_add(
        &self,
        peer_urls: Vec<String>,
        learner: bool,
    ) -> Result<(Member, Vec<Member>), Error> {
        self.member_add_as(&self.trusted_caller(), peer_urls, learner)
            .await
            .map_err(RequestError::for_trusted)
    }

    /// [`Handle::member_add`] on behalf of `caller`, who must have the root role.
    pub(crate) async fn member_add_as(
        &self,
        caller: &Caller,
        peer_urls: Vec<String>,
        learner: bool,
    ) -> Result<(Member, Vec<Member>), RequestError> {
        let id = added_member_id(&peer_urls, self.shared.host.clock.unix_time().as_secs());
        let member = Member::new(id, peer_urls, learner);
        let members = self.change_members_as(caller, Change::Add(member.clone())).await?;
        Ok((member, members))
    }

    /// Promotes a learner to a voter. Returns the member list.
    ///
    /// # Errors
    /// As [`Handle::member_add`], `MemberNotFound`, `MemberNotLearner` and `LearnerNotReady`.
    pub async fn member_promote(&self, id: MemberId) -> Result<Vec<Member>, Error> {
        self.change_members_as(&self.trusted_caller(), Change::Promote(id))
            .await
            .map_err(RequestError::for_trusted)
    }

    /// Removes a member, whose process exits when it learns of that. Returns the member list.
    ///
    /// # Errors
    /// As [`Handle::member_add`] and `MemberNotFound`.
    pub async fn member_remove(&self, id: MemberId) -> Result<Vec<Member>, Error> {
        self.change_members_as(&self.trusted_caller(), Change::Remove(id))
            .await
            .map_err(RequestError::for_trusted)
    }

    /// Changes a member's peer URLs.
    ///
    /// # Errors
    /// As [`Handle::put`], `MemberNotFound`, `PeerUrlExists`.
    pub async fn member_update(
        &self,
        id: MemberId,
        peer_urls: Vec<String>,
    ) -> Result<Vec<Member>, Error> {
        self.member_update_as(&self.trusted_caller(), id, peer_urls)
            .await
            .map_err(RequestError::for_trusted)
    }

    /// [`Handle::member_update`] on behalf of `caller`, who must have the root role.
    pub(crate) async fn member_update_as(
        &self,
        caller: &Caller,
        id: MemberId,
        peer_urls: Vec<String>,
    ) -> Result<Vec<Member>, RequestError> {
        let update = Request::new(Command::MemberUpdate(id, peer_urls), caller.clone());
        match self.submit(Request { requires_root: true, ..update }).await? {
            Response::Members(members) => Ok(members),
            other => unreachable!("unexpected response to a member update: {other:?}"),
        }
    }

    /// Changes the membership on behalf of `caller`. The leader checks that it has the root role.
    pub(crate) async fn change_members_as(
        &self,
        caller: &Caller,
        change: Change,
    ) -> Result<Vec<Member>, RequestError> {
        let request = PeerQuestion { change: Some(change.message()), ..request_of(caller) };
        let local = || async {
            match self.check_root(caller) {
                Ok(()) => Ok(Ok((self.change_as_leader(change.clone()).await?, true))),
                Err(denial) => Ok(Err(denial)),
            }
        };
        let extract = |response: PeerAnswer| {
            Some((response.cluster?.members.into_iter().map(Member::from).collect(), false))
        };
        let (members, is_local) =
            self.at_leader(local, &request, |response| unless_denied(response, extract)).await??;
        if !is_local && change != Change::Remove(self.member_id()) {
            // Make the change visible on this member before responding.
            self.read_index().await?;
        }
        Ok(members)
    }

    /// Proposes a membership change on the leader.
    pub(super) async fn change_as_leader(&self, change: Change) -> Result<Vec<Member>, Error> {
        let (responder, response) = oneshot::channel();
        let promotes = matches!(change, Change::Promote(_));
        self.shared.inbox.push(Input::ChangeMembership(change, responder));
        match response.await.unwrap_or(Err(Error::Stopped))? {
            Ok(Response::Members(members)) => {
                metrics::LEARNERS_PROMOTED.add(promotes.into());
                Ok(members)
            }
            other => unreachable!("unexpected response to a membership change: {other:?}"),
        }
    }

    /// Transfers leadership to the voter `to`, or to the most up-to-date voter if it is `None`.
    ///
    /// # Errors
    /// `NotLeader`, `BadLeaderTransferee`, `TransferTimeout`, `Stopped`.
    pub async fn move_leader(&self, to: Option<MemberId>) -> Result<(), Error> {
        let (responder, response) = oneshot::channel();
        self.shared.inbox.push(Input::TransferLeadership(to, responder));
        response.await.unwrap_or(Err(Error::Stopped))
    }
}
