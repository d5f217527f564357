//! Gives a card what its store had on the last one: the encryption and the destination of the
//! backups, the service's settings, and Kubernetes's files.
//!
//! ```text
//! facts.rs        everything that the decision needs
//! backups.rs      finds the earlier backups
//! differences.rs  compares the store's description with this board
//! plan.rs         decides the steps, the notices and the obstacles, without I/O
//! text.rs         words those
//! execute.rs      takes the steps
//! file.rs         checks and writes one file of a description
//! volumes/        brings the volumes' files back
//! ```
//!
//! A command describes the [`Incoming`] store, and shows the [`Card`] in its plan. With the owner's
//! agreement, it then runs each [`Phase`] between its own steps. The owner's steps are recorded as
//! [`Remaining`](super::model::remaining::Remaining), and an obstacle makes the command fail once
//! it has done the rest.

mod backups;
mod differences;
mod execute;
mod facts;
mod file;
mod plan;
#[cfg(test)]
mod tests;
mod text;
pub mod volumes;

use bramble_core::backup::Destination;

use super::model::k3s::K3sRecord;
use super::model::service::encryption;
use crate::board::model::board::Board;
use crate::terminal::Result;
use facts::CardFacts;
use plan::{CardPlan, CardStep};

pub use backups::{BackupPlace, EarlierBackups};
pub use facts::{Arrival, Incoming, Joiner};
pub use plan::Phase;
pub use volumes::{VolumeQuery, VolumeRestore};

/// The plan for this card, with its facts.
pub struct Card {
    facts: CardFacts,
    plan: CardPlan,
}

impl Card {
    /// Inspects the board and decides, without changing anything. Fails if a file that must return
    /// cannot be compared, or if the service could not start with the store's recipients.
    pub fn plan(board: &Board, incoming: Incoming) -> Result<Card> {
        let service = board.service()?;
        let facts = CardFacts::gather(board, incoming)?;
        let plan = plan::decide(&facts)?;
        for (_, step) in &plan.steps {
            if let CardStep::Encrypt(recipients) = step {
                encryption::check_recipients(service, recipients)?;
            }
        }
        Ok(Card { facts, plan })
    }

    /// How the store's k3s was installed, if its token has come along.
    pub fn record(&self) -> Option<&K3sRecord> {
        self.facts.server.record()
    }

    /// The bucket or share to which the backups would go without the owner's choice about their
    /// encryption.
    pub fn undecided_destination(&self) -> Option<&Destination> {
        self.plan.steps.iter().find_map(|(_, step)| match step {
            CardStep::ResumeBackups(destination, policy) if policy.is_undecided(destination) => {
                Some(destination)
            }
            _ => None,
        })
    }

    /// Whether this member is then ready for k3s's installer.
    pub fn awaits_installer(&self) -> bool {
        self.plan.steps.iter().any(|(_, step)| matches!(step, CardStep::SelectCluster { .. }))
    }
}
