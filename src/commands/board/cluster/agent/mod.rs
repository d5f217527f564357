//! A board's answers to the cluster commands with `--ssh`.
//!
//! ```text
//! inspection.rs  the facts about this board that a plan needs
//! staging.rs     keeps a received folder for as long as its install takes
//! ```

pub mod inspection;
mod staging;

use std::fmt;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::member::arguments::InstallArgs;
use super::member::install;
use crate::board::machine::folder::INSTALLED;
use crate::board::model::pki::roster::RosterFile;
use crate::board::model::service;
use crate::board::operation::Invocation;
use crate::board::steps::remote::link::respond;
use crate::terminal::{Consent, Result, failure, relay_questions};
use inspection::Inspection;
use staging::StagedFolder;

/// A message to a board.
#[derive(Serialize, Deserialize)]
pub enum ClusterRequest {
    /// Returns an [`Inspection`]. It changes nothing, and is the only request that needs no root.
    Inspect,
    /// Runs `cluster install`.
    Install {
        /// The name and the text of each file in the board's folder.
        files: Vec<(String, String)>,
        flags: InstallFlags,
        /// Whether an operator can answer questions at the other end.
        is_attended: bool,
    },
    /// Stops the service of the removed board with this name for good. Its store stays in place.
    Disable(String),
}

/// The flags of `cluster install` that a plan sets. They display as on a command line, each after a
/// space, and need no quoting.
#[derive(Default, Serialize, Deserialize)]
pub struct InstallFlags {
    pub new_cluster: bool,
    pub no_wait: bool,
    pub yes: bool,
    pub remove: Vec<String>,
}

impl fmt::Display for InstallFlags {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let switches =
            [(self.new_cluster, "--new-cluster"), (self.no_wait, "--no-wait"), (self.yes, "--yes")];
        for (is_on, switch) in switches {
            if is_on {
                write!(f, " {switch}")?;
            }
        }
        for name in &self.remove {
            write!(f, " --remove {name}")?;
        }
        Ok(())
    }
}

/// Carries out `request`, and prints the response.
pub fn answer(request: ClusterRequest) {
    match request {
        ClusterRequest::Inspect => respond(Ok(Inspection::take())),
        ClusterRequest::Install { files, flags, is_attended } => {
            if is_attended {
                relay_questions();
            }
            respond(install_folder(&files, flags));
        }
        ClusterRequest::Disable(name) => respond(disable(&name)),
    }
}

fn install_folder(files: &[(String, String)], flags: InstallFlags) -> Result<()> {
    let InstallFlags { new_cluster, no_wait, yes, remove } = flags;
    let staged = StagedFolder::write(files)?;
    let folder = staged.path().to_string_lossy().into_owned();
    install::run(
        &InstallArgs { folder, new_cluster, no_wait, remove, yes, dry_run: false },
        &Invocation { consent: Consent { dry_run: false, yes }, endpoints: Vec::new() },
    )
}

fn disable(name: &str) -> Result<()> {
    let this = RosterFile::read(Path::new(INSTALLED)).ok().and_then(|file| file.this);
    if this.is_none_or(|board| board.name != name) {
        return Err(failure("the machine at its address does not have its folder"));
    }
    service::turn_off()
}
