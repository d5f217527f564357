//! The member's part in relaying: its offer to the others, and its list of them. These methods wait
//! for nothing.

use std::net::SocketAddr;
use std::sync::Arc;

use super::Handle;
use crate::net::tls::TlsAcceptor;
use crate::pb::peerpb::RelayOffer;
use crate::server::shared::RelayListeners;
use crate::server::waiting::RelayPeers;

impl Handle {
    /// Lets other members relay their clients to the listeners that use `tls`, and take them back
    /// with `drain`.
    pub(crate) fn accept_relayed(
        &self,
        tls: Arc<TlsAcceptor>,
        drain: impl Fn(SocketAddr) + Send + Sync + 'static,
    ) {
        self.shared.relay_listeners.get_or_init(|| RelayListeners { tls, drain: Box::new(drain) });
    }

    pub(super) fn drain_relayed(&self, sources: &[String]) {
        let Some(listeners) = self.shared.relay_listeners.get() else { return };
        for address in sources.iter().filter_map(|address| address.parse().ok()) {
            (listeners.drain)(address);
        }
    }

    /// The members that may take this one's clients. `None` while it has yet to learn the
    /// membership.
    pub(crate) fn relay_peers(&self) -> Option<RelayPeers> {
        let (own, others): (Vec<_>, Vec<_>) =
            self.members().into_iter().partition(|member| member.id == self.member_id());
        let peer_urls = others.into_iter().flat_map(|member| member.peer_urls).collect();
        (!own.is_empty()).then_some(RelayPeers {
            cluster_id: self.shared.storage.identity().cluster_id,
            member_id: self.member_id().0,
            peer_urls,
        })
    }

    pub(super) fn relay_offer(&self) -> RelayOffer {
        let members = self.members();
        let member_ids = members.iter().map(|member| member.id.0).collect();
        let Some(own) = members.into_iter().find(|member| member.id == self.member_id()) else {
            return RelayOffer::default();
        };
        let lifecycle = &self.shared.lifecycle;
        let is_running =
            lifecycle.has_caught_up() && !lifecycle.is_stopping() && !lifecycle.is_removed();
        RelayOffer {
            cluster_id: self.shared.storage.identity().cluster_id,
            is_serving: is_running && !own.learner && self.absence().is_none(),
            has_leader: self.leader().is_some() && !self.cannot_dial_leader(),
            policy: self
                .shared
                .relay_listeners
                .get()
                .and_then(|own| own.tls.policy())
                .map(|digest| digest.to_vec().into())
                .unwrap_or_default(),
            name: own.name,
            member_ids,
            client_urls: own.client_urls,
        }
    }
}
