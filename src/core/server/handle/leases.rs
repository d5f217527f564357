//! Lease renewal and TTL queries. Only the leader knows the leases' deadlines.

use futures_channel::oneshot;

use super::{Handle, LeaseTimes, RequestError};
use crate::auth::{Access, Caller};
use crate::error::Error;
use crate::lease::{LeaseId, Renewal};
use crate::metrics;
use crate::pb::etcdserverpb::{
    LeaseCheckpoint, LeaseCheckpointRequest, LeaseKeepAliveRequest, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
};
use crate::pb::peerpb::{PeerAnswer, PeerQuestion};
use crate::server::message::Input;
use crate::server::peer::{request_of, unless_denied};
use crate::server::state::command::Command;

impl Handle {
    /// Renews a lease and returns its TTL in seconds.
    ///
    /// # Errors
    /// `LeaseNotFound`, or as [`Handle::put`].
    pub async fn lease_renew(&self, id: i64) -> Result<i64, Error> {
        match self.try_renew(id) {
            Some(ttl_secs) => Ok(ttl_secs),
            // Boxed to keep this future small: almost all renewals take the fast path.
            None => Box::pin(self.lease_renew_as(&self.trusted_caller(), id))
                .await
                .map_err(RequestError::for_trusted),
        }
    }

    /// The fast path of [`Handle::lease_renew`], which never waits. Returns `None` if the renewal
    /// needs the slow path.
    pub fn try_renew(&self, id: i64) -> Option<i64> {
        let now = self.shared.host.clock.now();
        if !self.shared.raft.is_fresh(now) {
            return None;
        }
        match self.shared.lessor().renew(LeaseId(id), now) {
            Ok(Renewal::Renewed { ttl_secs }) => {
                metrics::LEASES_RENEWED.inc();
                Some(ttl_secs)
            }
            _ => None,
        }
    }

    /// [`Handle::lease_renew`] on behalf of `caller`, who must be able to write all of the lease's
    /// keys. The leader checks that too, because this member may not know all of them yet.
    pub(crate) async fn lease_renew_as(
        &self,
        caller: &Caller,
        id: i64,
    ) -> Result<i64, RequestError> {
        let request =
            PeerQuestion { renew: Some(LeaseKeepAliveRequest { id }), ..request_of(caller) };
        let local = || async {
            match self.check_lease(caller, Access::Write, id) {
                Ok(()) => self.renew_as_leader(id).await.map(Ok),
                Err(denial) => Ok(Err(denial)),
            }
        };
        let extract = |response: PeerAnswer| response.renewed.map(|renewed| renewed.ttl);
        Ok(self.at_leader(local, &request, |response| unless_denied(response, extract)).await??)
    }

    /// [`Handle::lease_renew`] on the leader.
    pub(super) async fn renew_as_leader(&self, id: i64) -> Result<i64, Error> {
        let mut has_caught_up = false;
        let mut is_confirmed = false;
        loop {
            let now = self.shared.host.clock.now();
            let renewal = self.shared.lessor().renew(LeaseId(id), now);
            if renewal == Err(Error::LeaseNotFound) && !has_caught_up {
                // Another member may have applied the grant first and already responded to the
                // client.
                self.read_index().await?;
                (has_caught_up, is_confirmed) = (true, true);
                continue;
            }
            match renewal? {
                Renewal::Renewed { .. } if !is_confirmed && !self.shared.raft.is_fresh(now) => {
                    // This leader may have been replaced, and its successor would not know of the
                    // renewal. One that is elected from now on starts the TTL again.
                    let (responder, confirmed) = oneshot::channel();
                    self.shared.inbox.push(Input::ConfirmLeader(responder));
                    confirmed.await.unwrap_or(Err(Error::Stopped))?;
                    is_confirmed = true;
                }
                Renewal::Renewed { ttl_secs } => {
                    metrics::LEASES_RENEWED.inc();
                    return Ok(ttl_secs);
                }
                Renewal::ResetFirst => {
                    let checkpoints = vec![LeaseCheckpoint { id, remaining_ttl: 0 }];
                    self.propose_for_revision(Command::LeaseCheckpoint(LeaseCheckpointRequest {
                        checkpoints,
                    }))
                    .await?;
                }
                Renewal::Expired => {
                    let (responder, revoked) = oneshot::channel();
                    self.shared.inbox.push(Input::AwaitRevoke(LeaseId(id), responder));
                    revoked.await.unwrap_or(Err(Error::Stopped))?;
                    return Err(Error::LeaseNotFound);
                }
            }
        }
    }

    /// The remaining TTL of a lease and, if `with_keys` is set, its keys.
    ///
    /// # Errors
    /// `LeaseNotFound`, or as [`Handle::read_index`].
    pub async fn lease_times(&self, id: i64, with_keys: bool) -> Result<LeaseTimes, Error> {
        self.read_index().await?;
        let time_to_live = Some(LeaseTimeToLiveRequest { id, keys: with_keys });
        let request = PeerQuestion { time_to_live, ..PeerQuestion::default() };
        let extract = |response: PeerAnswer| {
            let LeaseTimeToLiveResponse { ttl, granted_ttl, keys, .. } = response.time_to_live?;
            Some(LeaseTimes { remaining_secs: ttl, granted_secs: granted_ttl, keys })
        };
        self.at_leader(
            || std::future::ready(self.lease_times_as_leader(id, with_keys)),
            &request,
            extract,
        )
        .await
    }

    /// [`Handle::lease_times`] on the leader.
    pub(super) fn lease_times_as_leader(
        &self,
        id: i64,
        with_keys: bool,
    ) -> Result<LeaseTimes, Error> {
        let lessor = self.shared.lessor();
        let times = lessor.time_to_live(LeaseId(id), self.shared.host.clock.now())?;
        let keys = if with_keys { lessor.keys(LeaseId(id)).cloned().collect() } else { Vec::new() };
        Ok(LeaseTimes {
            remaining_secs: times.remaining_secs,
            granted_secs: times.granted_secs,
            keys,
        })
    }

    /// Logs a lease's remaining TTL, as the leader does periodically. The next renewal then has to
    /// go through the log.
    #[cfg(test)]
    pub async fn checkpoint_lease(&self, id: i64, remaining_ttl: i64) -> Result<i64, Error> {
        let checkpoints = vec![LeaseCheckpoint { id, remaining_ttl }];
        self.propose_for_revision(Command::LeaseCheckpoint(LeaseCheckpointRequest { checkpoints }))
            .await
    }
}
