//! Leaving service and returning. These methods wait for neither the disk nor the event loop.

use std::time::Duration;

use super::Handle;
use crate::host::disk_reads;
use crate::server::availability::{Absence, Facts, Peers};

/// A member does not return while a sync has been pending for this long.
const OVERDUE_SYNC: Duration = Duration::from_secs(1);

impl Handle {
    /// `None` while this member is in service.
    pub(crate) fn absence(&self) -> Option<Absence> {
        self.shared.availability.absence()
    }

    /// Whether this member has applied the entries that were committed before its start.
    pub(crate) fn has_caught_up(&self) -> bool {
        self.shared.lifecycle.has_caught_up()
    }

    /// Whether this member is out of service, and may lack writes from before its start.
    pub(crate) fn is_catching_up(&self) -> bool {
        !self.has_caught_up() && self.absence().is_some()
    }

    /// Whether this member is out of service, and its requests in flight would wait in vain.
    pub(crate) fn is_stuck(&self) -> bool {
        self.shared.availability.is_stuck()
    }

    /// Whether this follower hears from a leader to which it cannot send requests.
    pub(crate) fn cannot_dial_leader(&self) -> bool {
        self.leader().is_some_and(|leader| self.shared.health.members.is_one_way(leader))
    }

    /// Resolves once this member is out of service.
    pub(crate) async fn left_service(&self) {
        // Closing the channel is the signal.
        _ = self.shared.availability.left.waiter().recv().await;
    }

    /// Resolves once this member, having left, is back in service.
    pub(crate) async fn returned_to_service(&self) {
        _ = self.shared.availability.returned.waiter().recv().await;
    }

    /// Decides from the peers' last answers whether to take clients. A learner that has caught up has none to turn away.
    pub(in crate::server) fn update_availability(&self) {
        let shared = &*self.shared;
        let has_caught_up = shared.lifecycle.has_caught_up();
        let others = if shared.raft.is_learner() && has_caught_up { Vec::new() } else { shared.other_voters() };
        let peers = Peers::of(&others);
        let is_follower = self.leader().is_some_and(|leader| leader != self.member_id());
        let facts = Facts {
            applied: shared.raft.applied().0,
            read_pending: disk_reads::hung_for(),
            is_catching_up: !has_caught_up && (is_follower || self.leader().is_none() && peers.applied.is_some()),
            is_exhausted: shared.admission.was_short(),
            is_backlogged: shared.admission.is_backlogged(),
            cannot_dial_leader: self.cannot_dial_leader(),
            is_sync_overdue: self.sync_pending_for() >= OVERDUE_SYNC,
            is_joining: others.is_empty(),
            peers,
        };
        if shared.availability.update(facts) {
            let absence = self.absence();
            // The log may be on a stalled disk.
            smol::unblock(move || match absence {
                Some(absence) => {
                    log::warn!("leaving service: this member {}, so clients must use the others", absence.describe())
                }
                None => log::info!("returning to service"),
            })
            .detach();
        }
    }
}
