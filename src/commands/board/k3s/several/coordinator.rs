//! Inspects the boards, asks the owner, and has the boards take the steps that the plan chooses.
//!
//! Each board keeps its folder from `prepared` on. The coordinator holds one ssh connection per
//! board, to `bramble k3s step serve`. A new coordinator shuts an earlier one out before its first
//! step.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use super::plan::{self, Round, SERVERS};
use super::protocol::{AgentRequest, Report, Step};
use crate::board::cluster::coordinator;
use crate::board::cluster::coordinator::facts::Survey;
use crate::board::cluster::coordinator::plan::Command;
use crate::board::cluster::coordinator::workspace::{Options, Workspace};
use crate::board::k3s::single::etcd_duties;
use crate::board::machine::folder::INSTALLED;
use crate::board::model::journal::Direction;
use crate::board::model::k3s::{Handover, Stage};
use crate::board::model::pki::kubernetes::ELECTIONS_NOTICE;
use crate::board::model::pki::roster::{Roster, RosterEntry, RosterFile};
use crate::board::steps::remote::link::AgentLink;
use crate::board::steps::remote::ssh::folder_files;
use crate::terminal::{CommandError, Plan, Question, Result, failure, misuse};

/// One run of a command.
struct Coordinator<'a> {
    options: &'a Options,
    /// How long k3s may take to become ready.
    timeout: Duration,
    sessions: Vec<AgentLink>,
    reports: Vec<Report>,
    started: Instant,
    /// The public key for the backups, if the owner has saved a new key. Otherwise empty.
    recipient: String,
}

/// A round that has not succeeded on every board.
struct Setback {
    cause: String,
    /// Every board's stage is known, and the other datastore is a remedy.
    can_turn: bool,
}

/// Runs `goal` on `boards`. `leave` takes those of the CA's directory or of this board by default.
pub fn run(
    goal: Direction,
    mut boards: Vec<RosterEntry>,
    options: &Options,
    timeout: Duration,
) -> Result<()> {
    if boards.is_empty() && goal == Direction::Leave {
        let known =
            RosterFile::read(&options.dir).or_else(|_| RosterFile::read(Path::new(INSTALLED)));
        boards = known
            .map_err(|_| misuse("name the boards, or set --out to the directory of their CA"))?
            .roster
            .boards;
    }
    if goal == Direction::Switch && !SERVERS.contains(&boards.len()) {
        return Err(misuse("name two to five servers")
            .remedy("`sudo bramble k3s switch` on one of them prints the line"));
    }
    let mut roster = Roster::default();
    boards.iter().try_for_each(|board| roster.push(board.clone())).map_err(misuse)?;
    let arguments = Vec::from_iter(boards.iter().map(RosterEntry::argument));
    let mut coordinator =
        Coordinator::inspect(&boards, goal, options, timeout).map_err(CommandError::unchanged)?;
    let Some((first, _)) = plan::next(&coordinator.reports, goal).map_err(failure)? else {
        println_lossy!("k3s already uses {} on these servers.", datastore(goal));
        return Ok(());
    };
    let mut folders = None;
    if matches!(first, Step::Prepare(_)) {
        let workspace = Workspace::open(options, true)?;
        let rollout =
            coordinator::plan::plan(&Command::Init(boards), &workspace.directory, &Survey::new());
        folders = Some((rollout.map_err(CommandError::unchanged)?, workspace));
    }
    if !options.consent.agree(&coordinator.describe(goal))? {
        return Ok(());
    }
    coordinator.offer_key()?;
    coordinator.claim()?;
    if let Some((plan, workspace)) = &mut folders {
        workspace.save(plan.directory.clone(), &plan.renewed, &[])?;
    }
    coordinator.reach(goal, &arguments)
}

impl<'a> Coordinator<'a> {
    /// Connects to one board at a time, because ssh and sudo may prompt.
    fn inspect(
        boards: &[RosterEntry],
        goal: Direction,
        options: &'a Options,
        timeout: Duration,
    ) -> Result<Coordinator<'a>> {
        let mut coordinator = Coordinator {
            options,
            timeout,
            sessions: Vec::new(),
            reports: Vec::new(),
            started: Instant::now(),
            recipient: String::new(),
        };
        for (this, board) in boards.iter().enumerate() {
            let mut session = AgentLink::open(&options.ssh, board)?;
            coordinator.reports.push(session.call(&AgentRequest::Report {
                boards: boards.iter().map(RosterEntry::argument).collect(),
                this,
            })?);
            coordinator.sessions.push(session);
        }
        plan::check(
            &Vec::from_iter(boards.iter().map(|board| board.name.as_str())),
            &coordinator.reports,
            goal,
        )?;
        Ok(coordinator)
    }

    /// Merges the boards' reports into one plan.
    fn describe(&self, goal: Direction) -> Plan {
        if plan::is_deserted(&self.reports) {
            let mut plan = Plan::new(
                "No k3s server here uses Bramble. Plan: turn it off, and move its stores aside.",
            );
            plan.risks.push("the cluster in Bramble's store is given up, also for any server on another machine".into());
            if self.reports.iter().any(|report| report.is_silent) {
                plan.risks.push(
                    "Bramble does not respond on every board, so such a server cannot be ruled out"
                        .into(),
                );
                let remedy = "Run this on a terminal, or first run `sudo systemctl start bramble` on each board";
                plan.question = Question::DespiteYes("Give up the cluster?", remedy);
            }
            return plan;
        }
        let mut plan = Plan {
            risks: vec!["Kubernetes's API is down meanwhile. Pods keep running".into()],
            ..Plan::default()
        };
        let is_new = self
            .reports
            .iter()
            .all(|report| matches!(report.record.stage, Stage::Etcd | Stage::Bramble));
        match goal {
            _ if plan::is_returning(&self.reports) => plan.say("Plan: complete the interrupted return to etcd."),
            _ if !is_new => {
                plan.say(format!("Plan: take the servers from the interrupted command's state to {}.", datastore(goal)))
            }
            Direction::Switch => {
                plan.say("Plan: stop k3s everywhere, and copy etcd's data to a Bramble cluster. Agents need no change.");
                plan.say(format!("- {ELECTIONS_NOTICE}"));
                let dir = self.options.dir.display();
                plan.say(format!(
                    "- Keep {dir}. Only `bramble cluster` then adds and removes servers: a deleted Node still votes."
                ));
            }
            Direction::Leave => {
                plan.say("Plan: stop k3s everywhere, and copy the data to a new etcd. Bramble and its backups end.")
            }
        }
        let way_back = match goal {
            Direction::Switch => {
                "To go back, repeat this command with `leave` in place of `switch`."
            }
            Direction::Leave => {
                "To come back, run `sudo bramble k3s switch` on a server, which prints the command."
            }
        };
        let points = self.merged(|report| &report.points).into_iter();
        plan.lines.extend(
            points.chain(is_new.then(|| way_back.into())).map(|point| format!("- {point}")),
        );
        plan.lines.extend(self.merged(|report| &report.warnings));
        plan.risks.extend(self.merged(|report| &report.risks));
        plan
    }

    /// The boards' sentences. One that does not concern all of them gets their names.
    fn merged(&self, sentences: fn(&Report) -> &Vec<String>) -> Vec<String> {
        let mut boards: BTreeMap<&String, Vec<usize>> = BTreeMap::new();
        for (at, report) in self.reports.iter().enumerate() {
            for sentence in sentences(report) {
                boards.entry(sentence).or_default().push(at);
            }
        }
        let merge =
            |(sentence, boards): (&String, Vec<usize>)| match boards.len() == self.reports.len() {
                true => sentence.clone(),
                false => format!("{}: {sentence}", self.names(&boards)),
            };
        boards.into_iter().map(merge).collect()
    }

    fn names(&self, boards: &[usize]) -> String {
        Vec::from_iter(boards.iter().map(|at| self.sessions[*at].name.as_str())).join(", ")
    }

    /// Offers one key for all boards, before k3s stops. The boards have no terminal of their own.
    fn offer_key(&mut self) -> Result<()> {
        if self.options.consent.can_ask()
            && let Some(place) =
                self.reports.iter().find_map(|report| report.undecided_place.as_ref())
        {
            self.recipient = etcd_duties::offer_key(place)?.recipients()?.to_owned();
        }
        Ok(())
    }

    /// Shuts any other coordinator out. The plan holds only if no board has changed since the
    /// question.
    fn claim(&mut self) -> Result<()> {
        for (session, report) in self.sessions.iter_mut().zip(&self.reports) {
            if session.call::<Handover>(&AgentRequest::Claim)? != report.record {
                return Err(failure(format!(
                    "another command has changed {} meanwhile",
                    session.name
                ))
                .remedy("Run this again"));
            }
        }
        self.started = Instant::now();
        Ok(())
    }

    /// Takes the boards to `goal` or, after a failure, back.
    fn reach(&mut self, goal: Direction, boards: &[String]) -> Result<()> {
        let reached = if plan::is_returning(&self.reports) { Direction::Leave } else { goal };
        let stuck = |cause: &str, direction: Direction| {
            failure(cause)
                .outcome("No write is lost")
                .remedy(format!("Remove the cause, and run: {}", direction.line_for(boards)))
        };
        let has_servers = !plan::is_deserted(&self.reports)
            && self.reports.iter().any(|report| report.server.is_some());
        let cause = match self.advance(reached) {
            Ok(()) if reached == Direction::Leave && !has_servers => {
                println_lossy!("Bramble is off on every board. Next, install or restart k3s.");
                return Ok(());
            }
            Ok(()) if reached == goal => {
                println_lossy!("k3s runs on {}, on every server.", datastore(goal));
                return Ok(());
            }
            Ok(()) => {
                return Err(stuck(
                    "an earlier switch has failed, and k3s runs on its embedded etcd again",
                    goal,
                ));
            }
            Err(Setback { cause, can_turn: false }) => return Err(stuck(&cause, reached)),
            Err(Setback { cause, .. }) => cause,
        };
        let back = if goal == Direction::Switch { Direction::Leave } else { Direction::Switch };
        println_escaped!("Returning to {}, because {cause}.", datastore(back));
        Err(match self.advance(back) {
            Ok(()) => failure(cause)
                .outcome(format!("k3s runs on {} again, which has every write", datastore(back))),
            Err(second) => {
                stuck(&format!("{cause}. The way back has failed too: {}", second.cause), back)
            }
        })
    }

    fn advance(&mut self, goal: Direction) -> Result<(), Setback> {
        while let Some(round) =
            plan::next(&self.reports, goal).map_err(|cause| Setback { cause, can_turn: true })?
        {
            self.take(&round)?;
        }
        Ok(())
    }

    fn take(&mut self, (step, boards): &Round) -> Result<(), Setback> {
        println_lossy!(
            "{:>4.0} s  {} on {}.",
            self.started.elapsed().as_secs_f64(),
            step.title(),
            self.names(boards)
        );
        let step_of = |at: &usize| match step {
            Step::Prepare(_) => {
                folder_files(&self.options.dir.join(&self.sessions[*at].name)).map(Step::Prepare)
            }
            _ => Ok(step.clone()),
        };
        let steps: Vec<Step> = boards
            .iter()
            .map(step_of)
            .collect::<Result<_, _>>()
            .map_err(|cause| Setback { cause, can_turn: true })?;
        for (at, step) in boards.iter().zip(steps) {
            self.sessions[*at].send(&AgentRequest::Take {
                step,
                wait_secs: self.timeout.as_secs(),
                recipient: self.recipient.clone(),
            });
        }
        let mut causes = Vec::new();
        let mut can_turn = *step != Step::Finish;
        for &at in boards {
            let session = &mut self.sessions[at];
            let mut record = session.receive::<Handover>();
            if let Err(error) = &record {
                causes.push(error.to_string());
                // A step that fails may have changed the stage.
                record = session.call(&AgentRequest::Claim);
            }
            match record {
                Ok(record) => self.reports[at].record = record,
                Err(_) => can_turn = false,
            }
        }
        if causes.is_empty() {
            Ok(())
        } else {
            Err(Setback {
                cause: causes.join("; "),
                can_turn: can_turn && !plan::is_returning(&self.reports),
            })
        }
    }
}

fn datastore(goal: Direction) -> &'static str {
    match goal {
        Direction::Switch => "Bramble",
        Direction::Leave => "its embedded etcd",
    }
}
