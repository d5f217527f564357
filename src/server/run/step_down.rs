//! The event loop's part in leaving service: a leader that cannot keep up gives up its role, and waiting clients are released.

use std::time::Duration;

use super::unchanged::Unchanged;
use crate::raft::{Core, PersistSeq};
use crate::server::availability::Absence;
use crate::server::shared::Shared;

/// The WAL is stuck once it has completed nothing for this long. Cards often pause for less.
const STUCK_AFTER: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct StepDown {
    /// The oldest outstanding persist.
    oldest: Unchanged<PersistSeq>,
}

/// The event loop's actions for this tick.
pub(super) struct Steps {
    pub transfers_leadership: bool,
    /// Requests wait in vain, and their clients could retry elsewhere.
    pub fails_requests: bool,
}

impl StepDown {
    pub fn tick(&mut self, now: Duration, core: &Core, shared: &Shared) -> Steps {
        let is_stuck = self.oldest.observe(core.oldest_outstanding(), now, STUCK_AFTER);
        // A membership change is not applied ahead.
        let is_held_up = core.applied() < core.committed();
        let is_lead_ending =
            core.is_outpaced() && (is_held_up || core.is_lead_half_used() || shared.admission.is_nearly_backlogged());
        let absence = shared.availability.absence();
        Steps {
            transfers_leadership: core.is_leader()
                && core.conf().voters.len() > 2
                && (absence.is_some() || is_stuck && is_lead_ending),
            fails_requests: is_stuck && absence == Some(Absence::Behind),
        }
    }
}
