//! `restore`: replaces the installed service's store with the newest good state.
//!
//! ```text
//! source.rs   what the argument names, and opening its backups
//! present.rs  the state of a store, running or stopped
//! choice.rs   which backups belong to this board, and which state is the newest
//! plan.rs     what will be restored, and the report of it
//! files.rs    the Kubernetes files that a backup carries
//! journal.rs  what a later run needs to know about this one
//! revision.rs the revision at which the restored store continues
//! replace.rs  the steps that change the board
//! ```
//!
//! Nothing changes until the chosen state has been read in full and the operator has agreed.

mod choice;
mod files;
pub(super) mod journal;
mod plan;
mod present;
mod replace;
mod revision;
mod source;

use super::service::Service;
use crate::backup::{Identities, Staging, scratch_dir};
use crate::terminal::{Exit, confirm};
use files::Files;
use journal::Journal;
use plan::Plan;
use present::Present;
use revision::Traces;
use source::{Reader, Source};

/// The options of the command.
pub struct Request {
    pub member: Option<String>,
    pub no_files: bool,
    pub dry_run: bool,
    pub yes: bool,
}

impl Request {
    /// Restores from the source that `argument` names.
    pub fn run(&self, argument: Option<&str>, identities: Identities) -> Result<(), Exit> {
        let service = Service::open("restore")?;
        let reader = Reader { identities, scratch: scratch_dir(&service.config.data_dir) };
        self.restore(&service, argument, &reader)
    }

    fn restore(&self, service: &Service, argument: Option<&str>, reader: &Reader) -> Result<(), Exit> {
        let source = Source::resolve(argument, service)?;
        let journal = Journal::read();
        let present = Present::inspect(&service.config, reader)?;
        if matches!(&present, Present::Intact(store) if journal.has_restored(&source, store.revision)) {
            println_lossy!("An interrupted run has already restored the store from {source}. Only the start remains.");
            return if self.dry_run { Ok(()) } else { replace::start(service) };
        }
        service.check_others_are_down()?;
        let Some(plan) = Plan::make(&source, &present, self.member.as_deref(), service, reader)? else { return Ok(()) };
        let files = if self.no_files { Files::default() } else { Files::plan(plan.attachments())? };
        Staging::check_replaceable(&service.config.data_dir)?;
        let traces = Traces::gather(service, &plan, &journal);
        plan.report(&present);
        traces.report(&plan, &present);
        files.report();
        if self.dry_run {
            println_lossy!("This was a dry run: nothing was changed.");
            return Ok(());
        }
        confirm("Stop bramble.service and restore?", self.yes)?;
        // The answer may have taken long.
        service.check_others_are_down()?;
        replace::replace(service, &source, plan, &files, &traces, reader)
    }
}
