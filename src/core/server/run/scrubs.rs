//! Schedules scrubs, and repairs what they find from the state in memory, while the member keeps
//! serving.
//!
//! A corrupt checkpoint is rewritten from the page cache. A corrupt WAL is made unnecessary: the
//! writer continues in a new segment, and a checkpoint covers the old ones. Another scrub confirms
//! the repair. If it finds the same part corrupt, the member exits, and startup repairs it by other
//! means. While that would end the quorum for good, the member stays: every read verifies its data,
//! so nothing corrupt is served.
//!
//! With `--on-corruption=stop`, a member whose scrub finds the WAL corrupt writes a checkpoint
//! before it exits, because its memory holds the last good copy.

use std::sync::Arc;
use std::time::Duration;

use super::checkpoints::Checkpoints;
use super::settings::Settings;
use crate::config::OnCorruption;
use crate::error::Fault;
use crate::metrics;
use crate::raft::{Core, Index};
use crate::server::health::Contact;
use crate::server::io::Io;
use crate::server::message::{Damage, Job, Part};
use crate::server::shared::Shared;

/// Longest delay after a scrub or a repair that could not run, as on a full disk.
const RETRY_DELAY: Duration = Duration::from_secs(3600);

pub(super) struct Scrubs {
    shared: Arc<Shared>,
    /// Zero if scrubs are disabled.
    interval: Duration,
    on_corruption: OnCorruption,
    /// The index after which the checkpoint that startup loaded needs the WAL.
    kept_at_start: Index,
    stage: Stage,
    /// The parts that were repaired since the last scrub that passed.
    repaired: Vec<Part>,
}

enum Stage {
    /// The next scrub starts at this time.
    Waiting(Duration),
    /// A scrub or a rewrite of the checkpoint is in progress.
    Running,
    /// The corrupt WAL is needed until a checkpoint covers this entry.
    CoveringWal(Index, Fault),
    /// Only a restart can repair this, and the quorum cannot spare the member yet.
    AwaitingExit(Damage),
}

impl Scrubs {
    /// Startup has just read everything, so the first scrub waits for one interval. After
    /// corruption it does not, because startup may have read the page cache.
    pub fn new(
        shared: Arc<Shared>,
        settings: &Settings,
        kept_at_start: Index,
        now: Duration,
    ) -> Scrubs {
        let interval = settings.checks.scrub_interval;
        let stage =
            Stage::Waiting(if settings.checks.scrub_at_start { now } else { now + interval });
        Scrubs {
            shared,
            interval,
            on_corruption: settings.checks.on_corruption,
            kept_at_start,
            stage,
            repaired: Vec::new(),
        }
    }

    /// Starts a scrub that is due, or advances the repair of the WAL.
    pub fn tick(
        &mut self,
        now: Duration,
        core: &mut Core,
        checkpoints: &mut Checkpoints,
        io: &Io,
    ) -> Result<(), Fault> {
        match &self.stage {
            Stage::Waiting(due) if now >= *due && !self.interval.is_zero() => {
                self.stage = Stage::Running;
                io.checkpointer
                    .submit(Job::Scrub(checkpoints.written_kept().unwrap_or(self.kept_at_start)));
            }
            Stage::CoveringWal(last, _)
                if checkpoints.written_kept().is_some_and(|kept| kept >= *last) =>
            {
                let stage = std::mem::replace(&mut self.stage, Stage::Waiting(now));
                if let (Stage::CoveringWal(_, fault), OnCorruption::Stop) =
                    (stage, self.on_corruption)
                {
                    return Err(fault);
                }
            }
            Stage::CoveringWal(last, _) if core.applied() >= *last => {
                core.compact(core.base().index.max(*last));
                checkpoints.request_release(core.base().index);
            }
            Stage::AwaitingExit(damage) if self.may_exit(damage.part, core) => {
                return Err(damage.fault.leading_to(damage.fault.cause()).into_corruption());
            }
            Stage::Waiting(_)
            | Stage::Running
            | Stage::CoveringWal(..)
            | Stage::AwaitingExit(_) => {}
        }
        Ok(())
    }

    /// Handles the result of a scrub.
    pub fn on_scrubbed(
        &mut self,
        result: Result<Option<Damage>, Fault>,
        core: &Core,
        io: &Io,
    ) -> Result<(), Fault> {
        self.shared.health.scrubs().error = result.as_ref().err().map(Fault::to_string);
        match result {
            Ok(None) => self.on_passed(io),
            Ok(Some(damage)) => return self.repair(damage, core, io),
            Err(fault) => {
                log::warn!(error:% = fault; "cannot scrub the store; will retry");
                self.retry_later();
            }
        }
        Ok(())
    }

    /// Handles the end of a rewrite of the checkpoint. If it could not run, the page cache may hold
    /// the last good copy, so the member keeps running.
    pub fn on_rewritten(&mut self, result: Result<bool, Fault>, core: &Core) -> Result<(), Fault> {
        match result {
            Ok(true) => self.stage = Stage::Waiting(Duration::ZERO),
            Ok(false) => {
                self.repaired.retain(|part| *part != Part::Checkpoint);
                self.retry_later();
            }
            Err(fault) if fault.is_corruption() => {
                return self.exit_for(Damage { part: Part::Checkpoint, fault }, core);
            }
            Err(fault) => return Err(fault),
        }
        Ok(())
    }

    /// Ends the process, so that startup repairs `damage`, as soon as the cluster allows it.
    fn exit_for(&mut self, damage: Damage, core: &Core) -> Result<(), Fault> {
        if self.on_corruption == OnCorruption::Stop || self.may_exit(damage.part, core) {
            return Err(damage.fault);
        }
        log::warn!(
            "postponing the repair of corrupt data: the quorum needs this member, and no peer could repair it now"
        );
        self.stage = Stage::AwaitingExit(damage);
        Ok(())
    }

    /// Whether the other voters have a quorum, or one of them can supply the state that repairs
    /// `part`.
    fn may_exit(&self, part: Part, core: &Core) -> bool {
        let now = self.shared.host.clock.now();
        let voters = &core.conf().voters;
        let contacts = voters
            .iter()
            .filter(|id| **id != core.id())
            .map(|id| self.shared.health.members.contact(*id, now));
        let working: Vec<_> = contacts.filter(Contact::is_working).collect();
        let has_donor =
            part == Part::Checkpoint && working.iter().any(|contact| contact.can_send_state);
        voters.len() == 1 || 2 * working.len() > voters.len() || has_donor
    }

    fn on_passed(&mut self, io: &Io) {
        log::info!("scrub passed");
        let clock = &self.shared.host.clock;
        let passed_at = clock.unix_time().as_secs();
        metrics::SCRUB_LAST_PASSED.set(passed_at);
        self.shared.health.scrubs().last_passed = Some(passed_at);
        self.stage = Stage::Waiting(clock.now() + self.interval);
        let repair = match std::mem::take(&mut self.repaired)[..] {
            [] => "a later scrub found the files intact",
            [Part::Wal] => "wrote a checkpoint that replaces the corrupt part of the WAL",
            [Part::Checkpoint] => "rewrote the checkpoint from memory",
            _ => "rewrote the checkpoint from memory, and replaced the corrupt part of the WAL",
        };
        if !self.shared.repairs.is_catching_up() {
            self.shared.repairs.record().on_repaired(repair);
            io.checkpointer.submit(Job::SaveRepairLog);
        }
    }

    fn repair(
        &mut self,
        Damage { part, fault }: Damage,
        core: &Core,
        io: &Io,
    ) -> Result<(), Fault> {
        // Even a member that is to stop first saves the entries that the WAL has lost.
        if self.repaired.contains(&part)
            || part == Part::Checkpoint && self.on_corruption == OnCorruption::Stop
        {
            return self.exit_for(Damage { part, fault }, core);
        }
        self.repaired.push(part);
        self.shared.repairs.record().on_detected(fault.cause(), self.shared.host.clock.unix_time());
        io.checkpointer.submit(Job::SaveRepairLog);
        match part {
            Part::Checkpoint => io.checkpointer.submit(Job::Rewrite),
            Part::Wal => {
                io.wal.rotate();
                self.stage = Stage::CoveringWal(core.last().index, fault);
            }
        }
        Ok(())
    }

    fn retry_later(&mut self) {
        self.stage = Stage::Waiting(self.shared.host.clock.now() + self.interval.min(RETRY_DELAY));
    }
}
