//! Keeps a member with a verdict out of its cluster, until the cause is provably gone or the
//! operator chooses.
//!
//! The mere absence of the other side lifts no verdict. Service would otherwise alternate between
//! two histories at each reboot.
//!
//! # Cases that no verdict detects
//!
//! - An old copy of a member that elects a leader together with a lagging member loses the writes
//!   that only the third member has. The third member notices this only if it returns before the
//!   new leader has both compacted its log and reached that member's revision. Otherwise it takes
//!   the leader's data.
//! - A clone that first starts while its original is down can stand in for it.

use super::wait::{Survey, Waiter};
use crate::data_dir::Marker;
use crate::error::{Fault, Verdict};
use crate::server::peer::voters_of;
use crate::server::verdict;
use crate::server::waiting::WaitStatus;

/// Returns once `verdict` is lifted.
pub(super) fn hold(waiter: &Waiter<'_>, verdict: Verdict) -> Result<(), Fault> {
    let dirs = waiter.start.dirs;
    let marker = Marker::Verdict(verdict);
    waiter.run(|| {
        if !dirs.has(marker) {
            // A disk may have been mounted over the directory, and this process has not locked that
            // one.
            return Err(Fault::new(format!(
                "{} is gone: start the member again",
                dirs.marker(marker).display()
            ))
            .into());
        }
        let survey = waiter.survey();
        let is_lifted = match verdict {
            Verdict::Rival => waiter.start.cluster.hooks.status.is_some_and(WaitStatus::is_chosen),
            Verdict::Conflict => survey.is_ok_and(|survey| has_one_history(waiter, &survey)),
            Verdict::Clone => waiter.io.is_dialed(waiter.identity()),
            Verdict::SecondCluster | Verdict::Diverged | Verdict::Outdated => false,
        };
        if is_lifted {
            Ok(())
        } else {
            Err(waiter.unavailable("It keeps its files", &verdict::remedy(dirs, verdict)))
        }
    })?;
    log::warn!(verdict = verdict.name(); "the reason for which this member had stopped is gone");
    dirs.clear(marker)
}

/// Whether every peer that responds shares this member's history, and they are a majority together
/// with it.
fn has_one_history(waiter: &Waiter<'_>, survey: &Survey) -> bool {
    let Some(log) = &waiter.log else { return false };
    let is_present = |voter: &u64| {
        *voter == log.identity.member_id || survey.peers.iter().any(|(peer, _)| peer.id.0 == *voter)
    };
    2 * voters_of(&survey.view).filter(is_present).count() > voters_of(&survey.view).count()
        && survey.peers.iter().all(|(_, report)| log.shares_history_with(report))
}
