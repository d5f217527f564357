//! Carries an undo out: takes the deletions in progress back, writes while the controller manager
//! is stopped, and observes the result.
//!
//! Every write follows a new plan on the latest state, so the next run can continue from any point.

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::{Duration, Instant};

use bramble_core::plural::counted;

use super::super::names::{Name, enumerate};
use super::controllers::{ControlPlane, ControllerRestart};
use super::election::{Leadership, lease_name};
use super::files::Files;
use super::mistakes::Mistake;
use super::outcome::UndoOutcome;
use super::plan::{Phase, UndoPlan, UndoStep};
use super::probe::CollectorProbe;
use super::write::write;
use super::{UndoCommand, command_lines, files, plan, report, server};
use crate::board::k3s::pause;
use crate::board::model::k3s::keyring::Key;
use crate::terminal::progress::{StatusLine, with_elapsed};
use crate::terminal::{Result, failure, print_lines};

/// How long Kubernetes may take to show the result.
const MAX_OBSERVATION: Duration = Duration::from_secs(120);
/// The same for controllers that needed a restart, but got none. They need no time to start, and
/// may never recover.
const MAX_STALE_OBSERVATION: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How many plans in a row may have something to write.
const MAX_ROUNDS: usize = 20;
/// How often objects are written again after running controllers have deleted them.
const MAX_REWRITES: usize = 3;
const AWAITING_EXIT: &str = "Waiting for the controller manager to exit";

/// An undo to which the operator has agreed.
pub struct Execution<'e, 'a> {
    command: &'e mut UndoCommand<'a>,
    mistake: &'e mut Mistake,
    outcome: UndoOutcome,
    status: StatusLine,
    probe: CollectorProbe,
    /// The last revision at which the deletion of a further object began.
    last_loss: i64,
    rewrites: usize,
    /// The time that volumes have taken to fill.
    filling_time: Duration,
    /// The warnings that wait until the controllers run again; `None` while they run. A write to a
    /// terminal can block, and must not keep them stopped.
    withheld: Option<Vec<String>>,
}

impl<'e, 'a> Execution<'e, 'a> {
    pub fn new(
        command: &'e mut UndoCommand<'a>,
        mistake: &'e mut Mistake,
        agreed: BTreeSet<Name>,
    ) -> Self {
        let outcome = UndoOutcome { agreed, ..UndoOutcome::default() };
        Execution {
            command,
            mistake,
            outcome,
            status: StatusLine::default(),
            probe: CollectorProbe::default(),
            last_loss: 0,
            rewrites: 0,
            filling_time: Duration::ZERO,
            withheld: None,
        }
    }

    /// Writes, with a `restart` if the mistake needs one, and then reports what the store really
    /// holds.
    pub fn run(mut self, plane: &ControlPlane, restart: Option<ControllerRestart>) -> Result<()> {
        let limit = if restart == Some(ControllerRestart::Unavailable) {
            MAX_STALE_OBSERVATION
        } else {
            MAX_OBSERVATION
        };
        let mut state = plane.restart();
        self.command.refills.withhold(&mut self.mistake.files);
        let mut take_steps = || {
            // A rescue cannot wait for the files.
            if !self.mistake.files.is_empty()
                && plan(&self.command.cluster, self.mistake)?.rescues.is_empty()
            {
                self.fill_volumes()?;
            }
            if self.is_stopped(plane, restart.is_some())? {
                state = ControllerRestart::AlreadyStopped;
                self.write_undisturbed()?;
            } else {
                self.write_while_stopped(restart)?;
                self.observe(limit, restart.and(plane.lease_key.as_ref()))?;
            }
            self.return_policies()
        };
        let result = take_steps();
        self.status.clear();
        let cluster = &self.command.cluster;
        result.map_err(|error| {
            error
                .outcome(format!(
                    "At least {} returned",
                    report::objects(self.outcome.written.len())
                ))
                .remedy(format!(
                    "To continue, run: {}",
                    command_lines::repeat_command(self.mistake, cluster.past.view)
                ))
        })?;
        self.outcome.report(cluster, self.mistake, &plan(cluster, self.mistake)?, state)
    }

    /// Restores the files of the deleted volumes.
    fn fill_volumes(&mut self) -> Result<()> {
        let start = Instant::now();
        self.status.clear();
        let known = BTreeSet::from_iter(self.mistake.files.keys().cloned());
        let reclaimed = self.command.examine_files(self.mistake)?;
        let reclaimed = Vec::from_iter(&reclaimed);
        let UndoCommand { cluster, refills, .. } = &mut *self.command;
        // These volumes have been deleted since the plan.
        let new = Vec::from_iter(reclaimed.iter().copied().filter(|name| !known.contains(name)));
        print_lines("", refills.describe(&new));
        let command = command_lines::repeat_command(self.mistake, cluster.past.view);
        refills.fill(&reclaimed, &command, &mut self.mistake.files);
        self.filling_time += start.elapsed();
        Ok(())
    }

    /// Gives the volumes that have returned with their files their own reclaim policies.
    fn return_policies(&mut self) -> Result<()> {
        let mut retained = BTreeSet::from_iter(
            self.mistake.files.keys().filter(|name| self.outcome.written.contains(name)),
        );
        for _ in 0..MAX_REWRITES {
            let UndoCommand { cluster, source, .. } = &mut *self.command;
            let steps = Vec::from_iter(retained.iter().filter_map(|name| {
                Some(UndoStep { name, candidate: files::earlier_policy(cluster, name)? })
            }));
            if steps.is_empty() {
                break;
            }
            let mut done = BTreeSet::new();
            write(&mut server(source).session, cluster, &Vec::from_iter(&steps), &mut done)?;
            retained.retain(|name| !done.contains(*name));
            self.command.catch_up()?;
        }
        if !retained.is_empty() {
            self.status.clear();
            let names = enumerate(&Vec::from_iter(retained));
            println_escaped!(
                "Note: these volumes keep the policy Retain, because they are not bound yet: {names}."
            );
        }
        Ok(())
    }

    /// Whether no controller manager runs. The servers' clocks may differ, so this watches the
    /// Lease for a renewal, and meanwhile writes what needs no restart.
    fn is_stopped(&mut self, plane: &ControlPlane, needs_restart: bool) -> Result<bool> {
        let deadline = match plane.restart() {
            ControllerRestart::Election(time) if !plane.is_interrupted => Instant::now() + time,
            other => return Ok(other == ControllerRestart::AlreadyStopped),
        };
        let key = lease_name().key(&self.command.cluster.past.view.prefix);
        let lease = self.command.source.get(&key, 0)?.kvs;
        let phase = if needs_restart { Phase::Rescue } else { Phase::All };
        while (self.write(phase)?.is_some() || needs_restart)
            && self.command.source.get(&key, 0)?.kvs == lease
        {
            if Instant::now() >= deadline {
                self.status.clear();
                println_lossy!("No controller manager runs: none has renewed {}.", lease_name());
                return Ok(true);
            }
            self.status.show("Checking that a controller manager runs");
            sleep(POLL_INTERVAL);
        }
        Ok(false)
    }

    fn write_while_stopped(&mut self, restart: Option<ControllerRestart>) -> Result<()> {
        let Some(restart @ (ControllerRestart::Election(_) | ControllerRestart::K3s)) = restart
        else {
            return Ok(());
        };
        self.write(Phase::Rescue)?;
        self.withheld = Some(Vec::new());
        let result = if restart == ControllerRestart::K3s {
            pause::while_stopped(|| self.write_undisturbed())
        } else {
            self.status.show(AWAITING_EXIT);
            with_elapsed(AWAITING_EXIT, || self.write_as_leader())
        };
        print_lines("", self.withheld.take().unwrap_or_default());
        result
    }

    fn write_as_leader(&mut self) -> Result<()> {
        let client = server(&mut self.command.source).session.client.sibling(0);
        let leadership = Leadership::take(client, self.command.cluster.past.view)?;
        while !leadership.is_exclusive()? {
            sleep(POLL_INTERVAL);
            // A pass that has begun goes on deleting.
            self.write(Phase::Rescue)?;
        }
        self.write_undisturbed()
    }

    /// Writes while no controller manager runs.
    fn write_undisturbed(&mut self) -> Result<()> {
        self.write(Phase::Create)?;
        self.mistake.controllers_stopped_by = self.command.cluster.past.versions.end();
        Ok(())
    }

    /// Waits until Kubernetes has done its part, and writes the objects that had to wait for that.
    /// With a `probe_key` for its Leases, it also probes the garbage collector.
    fn observe(&mut self, limit: Duration, probe_key: Option<&Key>) -> Result<()> {
        let mut awaited = self.write(Phase::All)?;
        let deadline = Instant::now() + limit;
        self.filling_time = Duration::ZERO;
        loop {
            self.outcome.awaits_collector = probe_key.is_some() && !self.probe.has_passed();
            if awaited.is_none() && !self.outcome.awaits_collector
                || Instant::now() >= deadline + self.filling_time
            {
                return Ok(());
            }
            self.status.show(
                awaited
                    .as_deref()
                    .unwrap_or("Waiting for the garbage collector to accept the objects"),
            );
            sleep(POLL_INTERVAL);
            // A new Pod can make the collector examine its owner, so the probe follows the Pods.
            if let (None, Some(key)) = (&awaited, probe_key) {
                let prefix = &self.command.cluster.past.view.prefix;
                self.probe.advance(&mut self.command.source, prefix, key)?;
            }
            awaited = self.write(Phase::All)?;
        }
    }

    /// Plans and writes until nothing of `phase` is left. Returns a line of progress if Kubernetes
    /// has yet to do something.
    fn write(&mut self, phase: Phase) -> Result<Option<String>> {
        for _ in 0..MAX_ROUNDS {
            self.command.catch_up()?;
            let UndoCommand { cluster, source, shown, .. } = &mut *self.command;
            let plan = plan(cluster, self.mistake)?;
            let is_due = |name: &&Name| {
                self.mistake.files.get(name).is_none_or(|state| *state == Files::Pending)
            };
            // Controllers that this command has stopped do not wait for the files.
            if phase != Phase::Rescue
                && self.withheld.is_none()
                && plan.reclaimed.iter().any(is_due)
            {
                self.fill_volumes()?;
                continue;
            }
            for warning in report::warnings(cluster, &plan) {
                if !shown.contains(&warning) {
                    if let Some(withheld) = &mut self.withheld {
                        withheld.push(warning.clone());
                    } else {
                        self.status.clear();
                        println_escaped!("{warning}");
                    }
                    shown.push(warning);
                }
            }
            let (preparations, steps) = plan.next_writes(cluster, phase);
            if std::mem::replace(&mut self.last_loss, plan.last_loss) != plan.last_loss
                || !steps.is_empty()
            {
                self.probe = CollectorProbe::default();
            }
            if phase == Phase::All
                && steps.iter().any(|step| self.outcome.written.contains(step.name))
            {
                self.rewrites += 1;
            }
            if self.rewrites > MAX_REWRITES {
                return Ok(None);
            }
            if preparations.is_empty() && steps.is_empty() {
                return Ok(progress(&plan));
            }
            self.outcome
                .emptied
                .extend(plan.emptied().into_iter().chain(plan.unbacked(cluster)).cloned());
            let session = &mut server(source).session;
            let UndoOutcome { prepared, written, .. } = &mut self.outcome;
            let mut write_all = || -> Result<()> {
                if write(session, cluster, &Vec::from_iter(preparations), prepared)? {
                    write(session, cluster, &steps, written)?;
                }
                Ok(())
            };
            if self.withheld.is_some() { write_all() } else { with_elapsed("Writing", write_all) }?;
        }
        match phase {
            // The rest is taken back once the controllers have stopped.
            Phase::Rescue => Ok(None),
            Phase::Create | Phase::All => {
                Err(failure("other clients keep changing or deleting the objects of this undo"))
            }
        }
    }
}

fn progress(plan: &UndoPlan<'_>) -> Option<String> {
    match (plan.awaited().len(), plan.without_pods.len()) {
        (0, 0) => None,
        (0, count) => Some(format!("Waiting for the Pods of {}", counted(count, "workload"))),
        (count, _) => {
            Some(format!("Waiting for Kubernetes to finish deleting {}", report::objects(count)))
        }
    }
}
