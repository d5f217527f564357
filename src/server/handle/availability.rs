//! Leaving service and returning. These methods wait for neither the disk nor the event loop.

use std::time::Duration;

use super::Handle;
use crate::server::availability::{Absence, Facts, Peers};

/// A member does not return while a sync has been pending for this long.
const OVERDUE_SYNC: Duration = Duration::from_secs(1);

impl Handle {
    /// `None` while this member is in service.
    pub(crate) fn absence(&self) -> Option<Absence> {
        self.shared.availability.absence()
    }

    /// Whether a serving peer had applied more at its last report. `None` if there are peers, but none is known to serve.
    pub(crate) fn is_behind(&self) -> Option<bool> {
        let reported = self.shared.availability.peers().applied;
        reported.map(|applied| self.shared.raft.applied().0 < applied).or(self.shared.is_single_member().then_some(false))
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

    /// Decides from the peers' last answers whether to take clients. A learner has none to turn away.
    pub(in crate::server) fn update_availability(&self) {
        let shared = &*self.shared;
        let peers = if shared.raft.is_learner() { Peers::default() } else { Peers::of(&shared.other_voters()) };
        shared.admission.set_spare_quorum(peers.have_spare_quorum);
        let facts = Facts {
            applied: shared.raft.applied().0,
            is_exhausted: shared.admission.was_short(),
            is_sync_overdue: self.sync_pending_for() >= OVERDUE_SYNC,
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
