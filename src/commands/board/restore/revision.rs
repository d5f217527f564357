//! Gathers what is known about the revisions that clients have seen, which the restored store must
//! exceed.

use bramble_core::data_dir::DataDir;
use bramble_core::host::unix_time;
use bramble_core::server::{DatedRevision, REVISION_LIMIT_32_BIT};

use super::candidate::Candidate;
use super::journal::LastRestore;
use super::present::Present;
use crate::board::model::service::Service;
use crate::terminal::Plan;

/// The traces of used revisions, apart from the old store.
pub struct Traces {
    used: Vec<DatedRevision>,
    /// The revision that an interrupted run has chosen but never served, or 0. A rerun need not
    /// bump it again.
    reserved: i64,
}

impl Traces {
    /// Reads the records of earlier restores, and asks the peers.
    pub fn gather(service: &Service, candidate: &Candidate, journal: &LastRestore) -> Traces {
        let data_dir = &service.config.data_dir;
        let is_reserved = journal.is_unfinished()
            && journal.last.is_plausible()
            && DataDir::at(data_dir).staging().exists();
        let mut used = candidate.listed.clone();
        if !is_reserved {
            used.push(journal.last);
        }
        used.extend(DatedRevision::of_last_restore(data_dir));
        used.extend(
            service.probe_others().iter().map(|peer| DatedRevision::new(peer.revision, &[])),
        );
        used.retain(DatedRevision::is_plausible);
        Traces { used, reserved: if is_reserved { journal.last.revision } else { 0 } }
    }

    /// The revision at which `state` continues, if it replaces a store at `old_revision`.
    pub fn new_revision(&self, state: DatedRevision, old_revision: i64) -> i64 {
        let used = self.used.iter().copied().chain([DatedRevision::new(old_revision, &[])]);
        state.after_restore(used, unix_time()).max(self.reserved)
    }

    /// Adds the risks of the new revision, while the operator can still correct the clock.
    pub fn describe(&self, plan: &mut Plan, candidate: &Candidate, present: &Present) {
        if candidate.backup.is_some() && candidate.state.age(unix_time()).is_none() {
            plan.say(
                "Warning: the backup's age is unknown, so the revision may rise too little. Check the clock (timedatectl) first, \
                 or reboot every node afterwards.",
            );
        }
        let revision = self
            .new_revision(candidate.state, present.contents().map_or(0, |store| store.revision));
        if revision >= REVISION_LIMIT_32_BIT {
            plan.say(format!(
                "Warning: the revision will be about {revision}, which is past 2^31. A 32-bit kube-apiserver 1.31 to 1.36 then \
                 needs --watch-cache=false."
            ));
        }
    }
}
