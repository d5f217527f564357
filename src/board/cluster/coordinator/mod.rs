//! The cluster commands that run where the CA's key is. Each inspects, plans, asks, and only then acts.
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

use super::pki::roster::Board;
use crate::terminal::{DRY_RUN, Result, confirm};
use facts::Survey;
use plan::Command;
use steps::Steps;
use workspace::{Options, Workspace};

/// The cluster's boards after a command that has reached them.
#[derive(Default)]
pub struct Surveyed {
    pub k3s_servers: Vec<Board>,
    pub others: Vec<Board>,
}

/// Runs a command.
pub fn run(command: &Command, options: &Options) -> Result<Surveyed> {
    let mut workspace = Workspace::open(options, matches!(command, Command::Init(_) | Command::NewCa(_)))?;
    let with_k3s = RefCell::new(Vec::new());
    let inspect = |address: &str| {
        let (machine, has_k3s) = survey::inspect(&options.ssh, address);
        if has_k3s {
            with_k3s.borrow_mut().push(address.to_owned());
        }
        println_escaped!("{address}: {}", survey::describe(&machine));
        machine
    };
    let directory = &workspace.directory;
    let survey =
        if options.ssh.is_enabled { survey::explore(command.addresses(directory), directory, &inspect) } else { Survey::new() };
    let rollout = plan::plan(command, directory, &survey)?;
    for line in rollout.notes.iter().flat_map(|note| note.lines()) {
        println_escaped!("{line}");
    }
    let steps = Steps { rollout: &rollout, options };
    if options.dry_run {
        steps.describe();
        println_lossy!("{DRY_RUN}");
        return Ok(Surveyed::default());
    }
    if let Some(question) = rollout.question {
        confirm(question, options.yes)?;
    }
    workspace.save(rollout.directory.clone(), &rollout.renewed)?;
    steps.take()?;
    let (k3s_servers, others) =
        rollout.directory.record.roster.boards.into_iter().partition(|board| with_k3s.borrow().contains(&board.addresses[0]));
    Ok(Surveyed { k3s_servers, others })
}
