//! The cluster commands that run where the CA's key is. Each inspects, plans, asks, and only then
//! acts.
//!
//! ```text
//! facts.rs      the input of a plan
//! workspace.rs  reads and writes the CA's directory
//! survey.rs     inspects the boards
//! plan/         derives the new directory and the installs, without I/O
//! proposal.rs   words that plan, and chooses the question
//! steps.rs      runs or prints the installs
//! clients.rs    `client`, which changes no board
//! ```
//!
//! Without `--ssh` they use no network. `install` then compares the folder with the boards.

pub mod clients;
pub mod facts;
pub mod plan;
mod proposal;
mod steps;
pub mod survey;
pub mod workspace;

use crate::board::cluster::agent::inspection::Traits;
use crate::board::model::k3s::handover::IF_LOST;
use crate::board::model::pki::roster::RosterEntry;
use crate::board::operation::pending;
use crate::terminal::{CommandError, Result};
use facts::{Machine, Survey};
use plan::{Command, Rollout};
use steps::Steps;
use survey::TraitsByAddress;
use workspace::{Options, Workspace};

/// One of the cluster's boards, as a command has found it through ssh.
pub struct Surveyed {
    pub board: RosterEntry,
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
    let may_create = matches!(command, Command::Init(_) | Command::NewCa(_));
    let mut workspace = Workspace::open(options, may_create)?;
    let (survey, traits) = survey::take(command, &workspace.directory, &options.ssh);

    check_no_handover(&traits)?;
    let rollout =
        plan::plan(command, &workspace.directory, &survey).map_err(CommandError::unchanged)?;

    if !options.consent.agree(&proposal::describe(command, &rollout, &traits, options))? {
        return Ok(Outcome::default());
    }

    workspace.save(rollout.directory.clone(), &rollout.renewed, &rollout.servers)?;
    let incomplete = Steps { rollout: &rollout, options }.take()?;
    Ok(Outcome { reached: trusted_boards(&rollout, &survey, traits), incomplete })
}

/// Fails during a change of k3s's datastore in which Bramble's cluster does not have the data. The
/// boards would refuse too, but only after the directory has changed.
fn check_no_handover(traits: &TraitsByAddress) -> Result<()> {
    let mut records = traits.values().flat_map(|board| &board.handover);
    match records.find(|record| !record.stage.runs_bramble()) {
        Some(record) => Err(pending::refusal(IF_LOST, &record.command_line())),
        None => Ok(()),
    }
}

/// The surveyed boards that hold valid keys after `rollout`. A machine that the plan has denied its
/// folder must get no other secret either.
fn trusted_boards(
    rollout: &Rollout,
    survey: &Survey,
    mut traits: TraitsByAddress,
) -> Vec<Surveyed> {
    let directory = &rollout.directory;
    let mut trusted = Vec::new();
    for board in &directory.record.roster.boards {
        let address = &board.addresses[0];
        let was_member = survey.get(address).and_then(Machine::card).is_some_and(|card| {
            directory.owns(card)
                && card.name == board.name
                && !card.is_revoked_by(&directory.record)
        });
        let gets_folder = rollout.installs.iter().any(|install| install.board.name == board.name);
        if (was_member || gets_folder)
            && let Some(traits) = traits.remove(address)
        {
            trusted.push(Surveyed { board: board.clone(), was_member, traits });
        }
    }
    trusted
}
