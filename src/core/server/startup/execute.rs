//! Runs a start: gathers the facts, lets [`decide`] choose a step, and takes it, until the member
//! can run or must exit.
//!
//! A member that finds corruption while it runs, and cannot rewrite the data from memory, exits and
//! is repaired here.

use super::bootstrap::{FirstStart, Origin};
use super::context::Startup;
use super::fetch::{Fetched, fetch};
use super::guard::{Guard, StartCheck};
use super::hold::hold;
use super::inspect::{Inspection, Loaded};
use super::plan::{Facts, Files, Mode, Step, decide};
use super::recovery::{RecoveredWal, open_wal};
use super::replace::replace;
use super::wait::Waiter;
use crate::config::OnCorruption;
use crate::data_dir::Marker;
use crate::error::{Fault, FaultKind, Verdict};
use crate::server::offline::repair_checkpoint;
use crate::server::repair_log::{FailedRepair, Stage};
use crate::server::state::LoadedState;
use crate::server::storage::checkpoint::Stored;
use crate::server::waiting::WaitState;
use crate::server::{progress, verdict};
use crate::wal::Identity;

/// The state from which a member runs.
pub(super) struct Started {
    pub stored: Stored,
    pub state: LoadedState,
    pub log: RecoveredWal,
    /// Present if the member must watch for a rival while it runs.
    pub guard: Option<Guard>,
    /// An earlier process found corruption and this one did not, perhaps because it has read only
    /// the page cache.
    pub needs_scrub: bool,
}

impl Startup<'_> {
    /// Opens the member's files, and repairs them first if necessary. Blocks for as long as the
    /// member has to wait.
    pub fn run(&self, first: &FirstStart<'_>) -> Result<Started, Fault> {
        // A repair counts only once its result has passed verification.
        let mut repair: Option<String> = None;
        self.discard_unfinished_restore()?;
        loop {
            let Inspection { files, defect, loaded } = self.inspect()?;
            let mut facts = self.facts(files, defect.as_ref());
            let mut step = decide(facts);
            if matches!(step, Step::Create | Step::Open) {
                return self.open(facts, loaded.expect("such files can be loaded"), first, repair);
            }
            drop(loaded);
            if step == Step::Restore {
                self.restore()?;
                continue;
            }
            let cause = self.record_cause(facts, defect);
            if step == Step::Rebuild {
                // A repaired checkpoint that fails verification would otherwise be rebuilt for
                // ever.
                match if repair.is_none() { self.rebuild() } else { Ok(None) } {
                    Ok(Some(rebuilt)) => {
                        repair = Some(rebuilt);
                        continue;
                    }
                    failed => self.record_failed_rebuild(&cause, failed.err().as_ref()),
                }
                facts.has_tried_rebuild = true;
                step = decide(facts);
            }
            repair = match step {
                Step::Refuse => return Err(self.refusal(cause)),
                Step::RollForward => Some(
                    self.roll_forward(&cause)
                        .map_err(|why| self.refusal_after_backup(cause, &why))?,
                ),
                _ => self.wait_for_peers(step, facts, cause)?,
            };
        }
    }

    fn facts(&self, files: Files, defect: Option<&Fault>) -> Facts {
        let record = self.repairs.record().clone();
        let mode = match self.config.force_new_cluster {
            _ if self.dirs.has(Marker::Recover) => Mode::Recover,
            true => Mode::Force,
            false => Mode::Normal,
        };
        Facts {
            files,
            mode,
            verdict: self.dirs.verdict().or(record.is_diverged.then_some(Verdict::Diverged)),
            is_replacement_requested: record.stage() == Some(Stage::Requested),
            may_repair: self.config.on_corruption == OnCorruption::Repair,
            has_peers: self.cluster.io.is_some() && !self.peer_urls().is_empty(),
            has_tried_rebuild: self.dirs.has(Marker::Discarded)
                || defect.is_some_and(|defect| self.failed_rebuild(defect).is_some()),
            has_anchor: self.anchor.is_some(),
            wants_restore: self.config.restore_if_empty
                && !self.config.join_existing
                && record.stage().is_none(),
        }
    }

    /// The reason why the member cannot start. Corruption is recorded as an incident.
    fn record_cause(&self, facts: Facts, defect: Option<Fault>) -> Fault {
        if let Some(defect) = defect
            .as_ref()
            .filter(|defect| defect.is_corruption() && !self.dirs.has(Marker::Discarded))
        {
            self.repairs.record().on_detected(defect.cause(), self.host.clock.unix_time());
            self.repairs.save_or_warn();
        }
        let verdict = facts
            .verdict
            .map(|found| verdict::fault(found).with_remedy(verdict::remedy(self.dirs, found)));
        defect.or(verdict).unwrap_or_else(|| match facts.wants_restore {
            true => Fault::new(
                "--restore-if-empty restores only a single member, but --initial-cluster names others: remove one flag",
            ),
            false => Fault::corrupt("an earlier start has found this member's data corrupt"),
        })
    }

    /// Rebuilds the checkpoint from the member's own files, if that loses nothing. Returns a
    /// description of the repair.
    fn rebuild(&self) -> Result<Option<String>, Fault> {
        log::info!("rebuilding the checkpoint from this member's files");
        progress::report("repairing: rebuilding the checkpoint from this member's files");
        repair_checkpoint(self.host, &self.dirs.member, &self.dirs.wal, self.config.unsafe_no_fsync)
    }

    fn record_failed_rebuild(&self, defect: &Fault, error: Option<&Fault>) {
        self.repairs.record().failed_rebuild = Some(self.failure(defect, error));
        self.repairs.save_or_warn();
    }

    fn failed_rebuild(&self, defect: &Fault) -> Option<FailedRepair> {
        let failure = self.repairs.record().failed_rebuild.clone();
        failure.filter(|failure| self.would_fail_again(failure, defect))
    }

    /// A repair that only lacks space loses nothing, so that is no reason to recommend a restore. A
    /// disk error already carries its advice.
    fn refusal(&self, cause: Fault) -> Fault {
        let Some(failure) = self.failed_rebuild(&cause).filter(|_| cause.errno().is_none()) else {
            return cause;
        };
        let Some(error) = failure.describe() else { return cause };
        let cause = if failure.free_bytes.is_some() {
            Fault::of(FaultKind::NoSpace, cause.cause())
        } else {
            cause
        };
        cause.and(&format!("Its repair has failed: {error}"))
    }

    /// Like [`Startup::refusal`], with the reason `why` the backup has not repaired the member
    /// either.
    fn refusal_after_backup(&self, cause: Fault, why: &Fault) -> Fault {
        let refusal = self.refusal(cause);
        let refusal = if why.is_no_space() { why.leading_to(refusal.cause()) } else { refusal };
        refusal.and(&format!("Its last backup cannot repair it: {}", why.cause()))
    }

    /// Takes a step that depends on the peers. Returns a description of the repair, if it has
    /// completed one.
    fn wait_for_peers(
        &self,
        step: Step,
        facts: Facts,
        cause: Fault,
    ) -> Result<Option<String>, Fault> {
        let Some(io) = self.cluster.io else { return Err(cause) };
        let damage = if facts.files == Files::BadCheckpoint {
            WaitState::CorruptCheckpoint
        } else {
            WaitState::CorruptWal
        };
        let waiter =
            Waiter::new(self, io, facts.verdict.map_or(damage, WaitState::Verdict), &cause)?;
        match step {
            Step::Hold(verdict) => hold(&waiter, verdict).map(|()| None),
            Step::Fetch | Step::CatchUp
                if fetch(&waiter, step == Step::CatchUp)? == Fetched::Installed =>
            {
                self.clear_verdicts().map(|()| Some("fetched the state from a peer".into()))
            }
            _ => replace(&waiter).map(|()| None),
        }
    }

    fn open(
        &self,
        facts: Facts,
        loaded: Loaded<'_>,
        first: &FirstStart<'_>,
        repair: Option<String>,
    ) -> Result<Started, Fault> {
        let Loaded { stored, state, wal, was_erased } = loaded;
        let guard = match self.cluster.io.zip(wal.as_ref()) {
            Some((io, wal)) => StartCheck { start: self, io, mode: facts.mode }
                .run(&stored, &wal.recovery().log)?,
            None => None,
        };
        let record = self.repairs.record().clone();
        let is_replacement = matches!(record.stage(), Some(Stage::SetAside | Stage::CatchingUp));
        let origin =
            Origin { identity: record.identity(), members: Vec::new(), may_have_voted: false };
        let as_replacement = FirstStart::with_origin(self.config, origin);
        let log = open_wal(
            self,
            facts.mode,
            &stored,
            &state.store,
            wal,
            if is_replacement { &as_replacement } else { first },
        )?;
        if facts.verdict.is_some() {
            self.clear_verdicts()?;
        }
        self.dirs.clear(Marker::Restored)?;
        self.dirs.clear(Marker::Recover)?;
        self.dirs.clear(Marker::Discarded)?;
        self.dirs.clear(Marker::MayStartEmpty)?;
        self.record_start(is_replacement, first.joined_as())?;
        let needs_scrub =
            !is_replacement && self.close_incidents(repair, was_erased, log.repaired.as_deref());
        let guard = guard.map(|guard| guard.replaying_to(log.hard_state.commit));
        Ok(Started { stored, state, log, guard, needs_scrub })
    }

    /// Updates the repair log once the WAL is open. `joined` is the identity under which this start
    /// has joined a cluster.
    fn record_start(&self, is_replacement: bool, joined: Option<Identity>) -> Result<(), Fault> {
        let peer_urls = self.peer_urls();
        let mut record = self.repairs.record();
        record.has_separate_wal = self.dirs.is_wal_separate();
        record.failed_rebuild = None;
        record.failed_transfer = None;
        if is_replacement {
            // Once the new id may have voted, a missing WAL must count as corruption.
            record.set_stage(Stage::CatchingUp);
            drop(record);
            return self.repairs.save();
        }
        // The operator has overruled a replacement, if one was requested.
        record.replacement = None;
        if let Some(identity) = joined {
            // The member may vote and acknowledge entries long before its log names the members.
            record.cluster_id = identity.cluster_id;
            record.member_id = identity.member_id;
            record.peer_urls = peer_urls;
            drop(record);
            self.repairs.save_or_warn();
        }
        Ok(())
    }

    /// Records how this start has dealt with corruption. `skipped` is the corruption that the
    /// recovery of the WAL has passed over. Returns whether an incident has ended without a repair.
    fn close_incidents(
        &self,
        repair: Option<String>,
        was_erased: bool,
        skipped: Option<&str>,
    ) -> bool {
        let now = self.host.clock.unix_time();
        let mut record = self.repairs.record();
        repair.inspect(|repair| record.on_repaired(repair));
        let is_unexplained = record.unrepaired().is_some();
        if was_erased {
            record.on_detected(&format!("{} was missing or blank", self.dirs.db.display()), now);
            record.on_repaired("replayed the WAL from its first entry");
        }
        if let Some(cause) = skipped {
            record.on_detected(cause, now);
            record.on_repaired("skipped WAL entries that the checkpoint covers");
        }
        record.on_repaired("the files passed verification at the next start");
        is_unexplained
    }
}
