//! `k3s switch` and `k3s leave`: move a k3s server's data between its own datastore and Bramble.
//!
//! ```text
//! facts.rs     inspects k3s, the service and its store
//! plan.rs      decides what a command does
//! inherit.rs   decides the service's settings
//! proposal.rs  checks and describes the details of a switch
//! enter.rs     the steps of `switch`
//! etcd_duties.rs  takes over what k3s does only for its own etcd
//! rollback.rs  undoes a switch
//! leave.rs     the steps of `leave`
//! release.rs   gives k3s its own datastore, and retires Bramble's copy
//! sqlite.rs    creates kine's database, or takes it out of use
//! ```
//!
//! The datastore that k3s would select at its next start always has every write. Each command
//! builds and verifies the other copy while k3s is stopped, and then changes that selection with
//! one rename. A reboot at any point therefore starts k3s on current data, and a rerun finds its
//! next step from the same selection.
//!
//! - Between SQLite and Bramble, in either direction, the rename is that of k3s's drop-in.
//! - From the embedded etcd to Bramble, and in its rollback, it is that of etcd's `member`
//!   directory. The drop-in has no effect while that exists.

pub mod enter;
pub mod etcd_duties;
pub mod facts;
mod inherit;
mod leave;
pub mod plan;
pub mod proposal;
pub mod release;
pub mod rollback;
pub mod sqlite;

use std::time::Duration;

use crate::board::model::k3s::Handover;
use crate::board::operation::{self, Invocation, Kind};
use crate::terminal::Result;
use facts::Node;

pub use crate::board::model::k3s::journal::Direction;
pub use inherit::Wishes;
pub use plan::Choice;

/// The arguments of either command.
pub struct SwitchArgs {
    pub command: Direction,
    pub invocation: Invocation,
    /// How long k3s may take to become ready and to write.
    pub timeout: Duration,
    pub choice: Option<Choice>,
    pub wishes: Wishes,
}

impl SwitchArgs {
    /// Runs the command.
    pub fn run(&self) -> Result<()> {
        let kind = if self.choice == Some(Choice::Fresh) { Kind::Fresh } else { Kind::Switch };
        operation::run(kind, None, &self.invocation, |operation| {
            // Even a damaged record shows that the other servers are involved.
            Handover::read()?;
            let mut node = Node::inspect()?;
            match self.command {
                Direction::Switch => enter::run(&mut node, self, operation),
                Direction::Leave => leave::run(&node, operation, self.timeout),
            }
        })
    }
}
