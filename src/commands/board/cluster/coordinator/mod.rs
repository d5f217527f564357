//! The cluster commands that run where the CA's key is. Each inspects, plans, asks, and only then
//! acts.
//!
//! ```text
//! facts.rs      the input of a plan
//! workspace.rs  reads and writes the CA's directory
//! survey.rs     inspects the boards
//! plan/         derives the new directory and the installs, without I/O
//! steps.rs      runs or prints the installs
//! clients.rs    `client`, which changes no board
//! ```
//!
//! Without `--ssh` they use no network. `install` then compares the folder with the boards.

pub mod clients;
pub mod facts;
pub mod plan;
mod steps;
pub mod survey;
pub mod workspace;

use std::cell::RefCell;
use std::collections::BTreeMap;

use crate::board::model::k3s::handover::IF_LOST;
use crate::board::model::pki::kubernetes::ELECTIONS_NOTICE;
use crate::board::model::pki::roster::Board;
use crate::board::model::remote::version;
use crate::board::model::service::tuning::LOW_WEAR_ENDS;
use crate::board::operation::pending;
use crate::terminal::{CommandError, Plan, Question, Result};
use facts::{Machine, Survey};
use plan::{Command, Install};
use steps::Steps;
use survey::Traits;
use workspace::{Options, Workspace};

/// One of the cluster's boards, as a command has found it through ssh.
pub struct Surveyed {
    pub board: Board,
    pub was_member: bool,
    pub traits: Traits,
}

/// The result of a command whose installs have left the members working.
#[derive(Default)]
pub struct Outcome {
    /// The boards that the command has reached, and that hold valid keys.
    pub reached: Vec<Surveyed>,
    /// The error if a member may lack a revocation. The new cards still get k3s's settings first.
    pub incomplete: Option<CommandError>,
}

/// Runs a command.
pub fn run(command: &Command, options: &Options) -> Result<Outcome> {
    let mut workspace =
        Workspace::open(options, matches!(command, Command::Init(_) | Command::NewCa(_)))?;
    let is_removal = matches!(command, Command::Remove(_));
    let traits = RefCell::new(BTreeMap::new());
    let inspect = |address: &str| {
        let board = command
            .boards(&workspace.directory)
            .into_iter()
            .rfind(|board| board.addresses[0] == address);
        let (machine, k3s) = survey::inspect(&options.ssh, address, board);
        traits.borrow_mut().insert(address.to_owned(), k3s);
        if !is_removal || !machine.card().is_some_and(|card| card.is_running) {
            println_escaped!("{address}: {}", survey::describe(&machine));
        }
        machine
    };
    let directory = &workspace.directory;
    let survey = if options.ssh.is_enabled {
        survey::explore(command.addresses(directory), directory, &inspect)
    } else {
        Survey::new()
    };
    let mut traits = traits.take();
    // The boards would refuse too, but only after the directory has changed.
    if let Some(record) =
        traits.values().flat_map(|k3s| &k3s.handover).find(|record| !record.stage.runs_bramble())
    {
        return Err(pending::refusal(IF_LOST, &record.command_line()));
    }
    let rollout = plan::plan(command, directory, &survey).map_err(CommandError::unchanged)?;
    // A card that gets no folder does not count, so that it can still be revoked or removed.
    for Install { board, .. } in &rollout.installs {
        if traits.get(&board.addresses[0]).is_some_and(|found| found.is_too_old) {
            return Err(version::refusal(&board.name).unchanged());
        }
    }
    let lines = rollout.notes.iter().flat_map(|note| note.lines()).map(str::to_owned).collect();
    let risks = Vec::from_iter(
        traits.values().any(|k3s| k3s.has_low_wear).then(|| LOW_WEAR_ENDS.to_owned()),
    );
    // The owner of a running Kubernetes should see which board's data founds the cluster.
    let moves_k3s =
        matches!(command, Command::Init(_)) && traits.values().any(|board| board.is_server);
    let question = match rollout.question {
        Some(question) => Question::Always(question.into()),
        None if risks.is_empty() && !moves_k3s => Question::IfRisky,
        None => Question::IfAttended,
    };
    let mut plan = Plan { lines, risks, question };
    if matches!(command, Command::Init(_) | Command::Add(_) | Command::Sync(_)) {
        plan.say(ELECTIONS_NOTICE);
    }
    let departing = match command {
        Command::Remove(names) => Some(names.join(" and ")),
        Command::Replace { dead, successor: Some(new) } if new.name != *dead => Some(dead.clone()),
        _ => None,
    };
    if let Some(names) = departing
        && traits.values().any(|found| found.knows_volumes)
    {
        plan.say(format!(
            "Warning: any local volumes on {names} stay bound to that name. To use one on another board, see \"Move a volume\" in the manual."
        ));
    }
    for (address, found) in &traits {
        if found.is_agent && matches!(command, Command::Init(_) | Command::Add(_)) {
            plan.say(format!(
                "{address} is a k3s agent, and stays one. It has no API server, so Kubernetes still needs one of the servers."
            ));
        }
        plan.lines.extend(
            found
                .discarded_timings
                .iter()
                .map(|warning| format!("Warning: on {address}, {warning}")),
        );
    }
    if !rollout.installs.is_empty()
        && (options.consent.dry_run
            || !options.ssh.is_enabled
            || traits.values().any(|found| found.is_server))
    {
        plan.say(
            "A k3s server restarts if its settings or certificates change. Its pods keep running.",
        );
    }
    let steps = Steps { rollout: &rollout, options };
    if options.consent.dry_run {
        steps.describe(&mut plan);
        if options.ssh.is_enabled
            && matches!(
                command,
                Command::Init(_) | Command::Add(_) | Command::Replace { .. } | Command::Sync(_)
            )
        {
            plan.say("A board that lacks k3s's keys and settings, or the backups' destination, would get those of another.");
        }
    }
    if !options.consent.agree(&plan)? {
        return Ok(Outcome::default());
    }
    workspace.save(rollout.directory.clone(), &rollout.renewed, &rollout.servers)?;
    let incomplete = steps.take()?;
    let mut reached = Vec::new();
    let directory = &rollout.directory;
    for board in &directory.record.roster.boards {
        let address = &board.addresses[0];
        let card = survey.get(address).and_then(Machine::card);
        let was_member = card.is_some_and(|card| {
            directory.owns(card)
                && card.name == board.name
                && !card.is_revoked_by(&directory.record)
        });
        // A machine that the plan has denied its folder must get no other secret either.
        let is_trusted =
            was_member || rollout.installs.iter().any(|install| install.board.name == board.name);
        if is_trusted && let Some(traits) = traits.remove(address) {
            reached.push(Surveyed { board: board.clone(), was_member, traits });
        }
    }
    Ok(Outcome { reached, incomplete })
}
