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

use super::arguments::{LeaveArgs, SwitchArgs};
use crate::board::model::board::Board;
use crate::board::model::k3s::Handover;
use crate::board::operation::{self, Invocation, Kind};
use crate::terminal::Result;
use facts::Node;
use plan::Choice;

pub use inherit::Wishes;

/// Runs `k3s switch`.
pub fn switch(args: &SwitchArgs, invocation: &Invocation) -> Result<()> {
    let kind = if args.fresh { Kind::Fresh } else { Kind::Switch };
    operation::run(kind, None, invocation, |board, operation| {
        enter::run(&mut inspect(board)?, args, operation)
    })
}

/// Runs `k3s leave`.
pub fn leave(args: &LeaveArgs, invocation: &Invocation) -> Result<()> {
    operation::run(Kind::Switch, None, invocation, |board, operation| {
        leave::run(&inspect(board)?, operation, Duration::from_secs(args.wait.into()))
    })
}

fn inspect(board: &Board) -> Result<Node> {
    // Even a damaged record shows that the other servers are involved.
    Handover::read()?;
    Node::inspect(board)
}

impl SwitchArgs {
    /// The choice of `--continue` or `--fresh`. The caller has checked that at most one is given.
    fn choice(&self) -> Option<Choice> {
        either(self.continues, self.fresh)
            .map(|continues| if continues { Choice::Continue } else { Choice::Fresh })
    }

    fn wishes(&self) -> Wishes {
        Wishes {
            tls: either(self.tls, self.no_tls),
            low_wear: either(self.low_wear, self.no_low_wear),
        }
    }
}

/// Whether the first of two opposite flags is given. `None` if neither is.
fn either(first: bool, second: bool) -> Option<bool> {
    (first || second).then_some(first)
}
