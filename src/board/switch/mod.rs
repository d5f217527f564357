//! `k3s switch` and `k3s leave`: move a k3s server's data between its own datastore and Bramble.
//!
//! ```text
//! facts.rs    inspects k3s, the service and its store
//! plan.rs     decides what a command does
//! enter.rs    the steps of `switch`, and its rollback
//! leave.rs    the steps of `leave`
//! release.rs  gives k3s its own datastore, and retires Bramble's copy
//! sqlite.rs   creates kine's database with the `sqlite3` program
//! ```
//!
//! The datastore that k3s would select at its next start always has every write. Each command builds and verifies the other copy
//! while k3s is stopped, and then changes that selection with one rename. A reboot at any point therefore starts k3s on current
//! data, and a rerun finds its next step from the same selection.

mod enter;
mod facts;
mod leave;
mod plan;
mod release;
mod sqlite;

use std::time::Duration;

use crate::terminal::{Consent, Exit};
use facts::Board;

pub use super::k3s::journal::Command;

/// The arguments of either command.
pub struct Request {
    pub command: Command,
    pub consent: Consent,
    /// How long k3s may take to become ready and to write.
    pub timeout: Duration,
}

impl Request {
    /// Runs the command.
    pub fn run(&self) -> Result<(), Exit> {
        let board = Board::inspect()?;
        match self.command {
            Command::Switch => enter::run(&board, self.consent, self.timeout),
            Command::Leave => leave::run(&board, self.consent, self.timeout),
        }
    }
}
