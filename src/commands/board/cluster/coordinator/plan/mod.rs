//! Derives a command's plan from the directory and the survey. This module does no I/O.
//!
//! ```text
//! reconcile.rs  updates the directory from the boards
//! checks.rs     the quorum, and the machines at the boards' addresses
//! installs.rs   which boards get their folders, and in which order
//! setup.rs      `init`, `new-ca`, `sync` and `renew`
//! roster.rs     `add`, `replace`, `move` and `remove`
//! revoke.rs     `revoke`
//! ```

mod checks;
mod installs;
mod reconcile;
mod revoke;
mod roster;
mod setup;

use bramble_core::status;

use super::facts::{Card, Directory, Survey};
use crate::board::model::pki::roster::{Roster, RosterEntry};
use crate::terminal::{CommandError, Result, misuse};

/// A command with its arguments.
#[derive(Clone, Debug)]
pub enum Command {
    Init(Vec<RosterEntry>),
    /// Has addresses at which to find the cluster.
    NewCa(Vec<String>),
    /// Has such addresses too, beyond the directory's.
    Sync(Vec<String>),
    Renew,
    Add(Vec<RosterEntry>),
    Replace {
        dead: String,
        successor: Option<RosterEntry>,
    },
    Move(Vec<RosterEntry>),
    Remove(Vec<String>),
    Revoke {
        name: String,
        keeps_card: bool,
    },
}

/// Everything that a command is going to do.
#[derive(Debug, Default)]
pub struct Rollout {
    /// The new contents of the directory.
    pub directory: Directory,
    /// The folders that get new certificates.
    pub renewed: Vec<String>,
    pub installs: Vec<Install>,
    /// The removed boards, whose service is disabled last.
    pub disabled: Vec<RosterEntry>,
    /// Those of them whose folder gets a new client key. Only a Kubernetes server installs it.
    pub servers: Vec<RemovedServer>,
    /// The boards that get no folder, because their new cards need `replace`.
    pub to_replace: Vec<String>,
    /// Sentences for the operator.
    pub notes: Vec<String>,
    /// The question that the operator must answer with yes first.
    pub question: Option<&'static str>,
    /// The members that need a folder and get none, each as a phrase with its remedy.
    pub gaps: Vec<String>,
    /// Whether a gap, or any failed install, fails the command in the end.
    pub must_reach_all: bool,
    /// How to continue after a failed install, as a phrase.
    pub retry: &'static str,
}

/// A removed board on which a Kubernetes server may stay.
#[derive(Debug)]
pub struct RemovedServer {
    pub board: RosterEntry,
    /// The roster for its folder: the remaining boards, whose members the server is to use, and
    /// itself.
    pub roster: Roster,
}

/// Copies a board's folder to it, and runs `cluster install` with these flags.
#[derive(Debug)]
pub struct Install {
    pub board: RosterEntry,
    pub new_cluster: bool,
    pub no_wait: bool,
    pub remove: Vec<String>,
    /// Whether the operator has named the board as a new member, so that `--yes` applies to its old
    /// store.
    pub is_new: bool,
    pub on_failure: OnFailure,
}

/// The effect of a failed install.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnFailure {
    Stop,
    /// The command fails, after the other installs of this kind. A board that is down leaves no
    /// other unprotected.
    Continue,
    /// The command goes on to its end, as with a gap.
    Warn,
}

/// A plan in the making.
struct Planner<'a> {
    survey: &'a Survey,
    /// The cluster's cards whose keys are valid.
    cards: Vec<&'a Card>,
    /// The member list of one of them, preferably one with a leader. Empty if none tells.
    members: &'a [status::Member],
    rollout: Rollout,
}

/// Plans `command`. An error is a refusal.
pub fn plan(command: &Command, directory: &Directory, survey: &Survey) -> Result<Rollout> {
    let rollout = Rollout {
        directory: directory.clone(),
        retry: "run this command again",
        ..Rollout::default()
    };
    let mut planner = Planner { survey, cards: Vec::new(), members: &[], rollout };
    planner.check_releases(command)?;
    if let Command::NewCa(addresses) = command {
        planner.retire_ca(addresses)?;
    }
    planner.reconcile(command)?;
    // A board at a new address cannot get the new CA without `move`.
    planner.check_ca_change(matches!(
        command,
        Command::NewCa(_) | Command::Sync(_) | Command::Move(_)
    ))?;
    let had_quorum = planner.may_have_quorum();
    match command {
        Command::Init(boards) => planner.init(boards)?,
        Command::NewCa(_) => planner.new_ca()?,
        Command::Sync(_) => planner.sync()?,
        Command::Renew => planner.renew()?,
        Command::Add(boards) => planner.add(boards)?,
        Command::Replace { dead, successor } => planner.replace(dead, successor.as_ref())?,
        Command::Move(boards) => planner.move_boards(boards)?,
        Command::Remove(names) => planner.remove(names)?,
        Command::Revoke { name, keeps_card } => planner.revoke(name, *keeps_card)?,
    }
    planner.forget_ended_removals();
    planner.ask_if_revocations_end_the_quorum(had_quorum);
    planner.report_unlisted_members();
    Ok(planner.rollout)
}

impl Command {
    /// The boards with which the survey starts.
    pub fn boards<'a>(&'a self, directory: &'a Directory) -> Vec<&'a RosterEntry> {
        let mut boards: Vec<&RosterEntry> = directory.record.roster.boards.iter().collect();
        match self {
            Command::Init(named) | Command::Add(named) | Command::Move(named) => {
                boards.retain(|board| named.iter().all(|new| new.name != board.name));
                boards.extend(named);
            }
            Command::Replace { successor, .. } => boards.extend(successor),
            // An earlier run may have taken them out of the roster.
            Command::Remove(names) => boards.extend(directory.folders.iter().filter(|board| {
                names.contains(&board.name) && directory.record.roster.get(&board.name).is_none()
            })),
            Command::NewCa(_) | Command::Sync(_) | Command::Renew | Command::Revoke { .. } => {}
        }
        boards
    }

    /// Whether the command replaces or revokes the keys of the board `name`.
    fn decides_on(&self, name: &str) -> bool {
        match self {
            Command::Init(_) | Command::NewCa(_) => true,
            Command::Add(boards) => boards.iter().any(|board| board.name == name),
            Command::Remove(names) => names.iter().any(|named| named == name),
            Command::Replace { dead: named, .. } | Command::Revoke { name: named, .. } => {
                named == name
            }
            Command::Sync(_) | Command::Renew | Command::Move(_) => false,
        }
    }

    /// Their addresses, after any that the operator has given.
    pub fn addresses(&self, directory: &Directory) -> Vec<String> {
        let given =
            if let Command::NewCa(given) | Command::Sync(given) = self { &given[..] } else { &[] };
        given
            .iter()
            .chain(self.boards(directory).into_iter().map(|board| &board.addresses[0]))
            .cloned()
            .collect()
    }
}

impl Rollout {
    /// Calls `install`, which returns whether it has succeeded, for each step that is due. Returns
    /// the steps that remain.
    pub fn run(&self, install: &mut dyn FnMut(&Install) -> bool) -> Vec<&Install> {
        let mut remaining: Vec<&Install> = Vec::new();
        for step in &self.installs {
            let blocks = |earlier: &&Install| {
                earlier.on_failure == OnFailure::Stop || earlier.on_failure != step.on_failure
            };
            if remaining.iter().any(blocks) || !install(step) {
                remaining.push(step);
            }
        }
        remaining
    }
}

impl Planner<'_> {
    fn roster(&self) -> &Roster {
        &self.rollout.directory.record.roster
    }

    fn note(&mut self, text: impl Into<String>) {
        self.rollout.notes.push(text.into());
    }

    /// Makes all earlier folders outdated.
    fn raise_generation(&mut self) {
        let generation = &mut self.rollout.directory.record.generation;
        *generation = generation.saturating_add(1);
    }

    fn unknown_board(&self, name: &str) -> CommandError {
        let names = self.roster().join(", ", &|board| board.name.clone());
        misuse(format!("there is no board named {}: the boards are {names}", name.escape_debug()))
    }
}
