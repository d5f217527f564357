//! Leaving service and returning. These methods wait for neither the disk nor the event loop.

use super::Handle;
use crate::host::disk_reads;
use crate::raft::MemberId;
use crate::server::availability::{Absence, Facts, Peers};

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

    /// False for a sole voter, for which no other member can serve.
    pub(crate) fn may_leave_service(&self) -> bool {
        !self.shared.raft.local_reads_are_linearizable()
    }

    /// Whether this follower has a leader to which it cannot send requests.
    pub(crate) fn cannot_dial_leader(&self) -> bool {
        self.shared.availability.has_symptom(Absence::CannotDialLeader)
    }

    /// Whether another member may leave its clients to this one. Cards that pause together must not
    /// make all members leave.
    pub(super) fn can_stand_in(&self) -> bool {
        let has_usable_leader = self.leader().is_some() && !self.cannot_dial_leader();
        let can_read = !self.shared.availability.has_symptom(Absence::ReadStalled);
        self.absence().is_none() && self.has_caught_up() && has_usable_leader && can_read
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

    /// Decides from the peers' last answers whether to take clients. A learner that has caught up
    /// has none to turn away.
    pub(in crate::server) fn update_availability(&self, is_connected: impl Fn(MemberId) -> bool) {
        let shared = &*self.shared;
        let has_caught_up = shared.lifecycle.has_caught_up();
        let others = if shared.raft.is_learner() && has_caught_up {
            Vec::new()
        } else {
            shared.other_voters()
        };
        let followed = self.leader().filter(|leader| *leader != self.member_id());
        let is_joining = !has_caught_up && others.is_empty() && followed.is_some();
        // A joining member knows no other voter yet, and so has no reports. Its leader serves.
        let peers = if is_joining {
            Peers { applied: Some(0), have_spare_quorum: false }
        } else {
            Peers::of(&others)
        };
        let facts = Facts {
            applied: shared.raft.applied().0,
            read_pending: disk_reads::hung_for(),
            is_catching_up: !has_caught_up
                && (followed.is_some() || self.leader().is_none() && peers.applied.is_some()),
            is_exhausted: shared.admission.was_short() || shared.admission.is_backlogged(),
            cannot_dial_leader: followed.is_some_and(|leader| !is_connected(leader)),
            peers,
        };
        if shared.availability.update(facts) {
            let absence = self.absence();
            // The log may be on a stalled disk.
            smol::unblock(move || match absence {
                Some(absence) => {
                    log::warn!(
                        "leaving service: this member {}, so clients must use the others",
                        absence.describe()
                    )
                }
                None => log::info!("returning to service"),
            })
            .detach();
        }
    }
}
