//! `restore`: replaces the installed service's store with the newest good state.
//!
//! ```text
//! arguments.rs  the arguments, and the command lines that repeat them
//! source.rs     what the argument names, and opening its backups
//! present.rs    the state of a store, running or stopped
//! choice.rs     whether the present store or the chosen backup is newer
//! histories.rs  opens the chosen backup, or asks which history is meant
//! candidate.rs  what will be restored, and the report of it
//! text.rs       describes a state
//! files.rs      the Kubernetes files that a backup carries
//! journal.rs    what a later run needs to know about this one
//! revision.rs   the revision at which the restored store continues
//! replace.rs    the steps that change the board
//! ```
//!
//! Nothing changes until the chosen state has been read in full and the operator has agreed.

mod arguments;
mod candidate;
mod choice;
mod files;
mod histories;
mod journal;
mod present;
mod replace;
mod revision;
mod source;
mod text;

use super::backup::Resumption;
use super::machine::service::Service;
use crate::backup::{BackupFile, Identities, Ledger, Source, Staging, Timeline, scratch_dir};
use crate::terminal::progress::with_progress;
use crate::terminal::{Consent, Plan, Result, confirm, misuse};
use candidate::Candidate;
use journal::LastRestore;
use present::Present;
use revision::Traces;
use source::{Checked, Reader};

pub use arguments::RestoreArgs;
pub use files::{Files, Incoming, keep_aside};

/// Runs the command. `identities` are the keys in the request's files.
pub fn run(request: &RestoreArgs, identities: Identities) -> Result<()> {
    let mut opened = Service::open("restore")?;
    let service = &opened;
    service.check_disk_is_mounted()?;
    let reader = &Reader { identities, scratch: scratch_dir(&service.config.data_dir) };
    let source = source::resolve(request.source.as_deref(), service)?;
    source.check(&request.to_selection()).map_err(misuse)?;
    let journal = LastRestore::read();
    // If the store were read first, a running member's own log could seem newer than it.
    let timeline = source.destination().map(|destination| Timeline::list(destination, None, &reader.identities)).transpose();
    let (mut present, ledger) = match Present::inspect(&service.config, reader) {
        // The operator has chosen the state, and the present store is only moved aside.
        Err(error) if matches!(source, Source::File(..)) || request.history.is_some() || request.at.is_some() => {
            println_escaped!("Warning: {error}.");
            (Present::Unreadable("it could not be inspected".into()), Ledger::default())
        }
        inspected => inspected?,
    };
    if request.selection().is_empty() {
        present = present.or_rolled_forward(&source, &service.config, reader)?;
    }
    let Consent { dry_run, yes } = request.consent;
    let resumption = |file: Option<&BackupFile>| match request.no_resume {
        true => Resumption::Settled,
        false => Resumption::plan(service, source.destination().zip(file), reader.identities.recipients()),
    };
    if matches!(&present, Present::Intact(store) if journal.has_restored(&source, request, store.revision)) {
        println_lossy!("An interrupted run has already restored the store from {source}. Only the start remains.");
        return if dry_run { Ok(()) } else { replace::start(service, resumption(journal::restored_file().as_ref())) };
    }
    match service.check_others_are_down() {
        Err(refusal) if dry_run => println_escaped!("Note: a real run would refuse, because {refusal}."),
        checked => checked?,
    }
    let Some(candidate) = Candidate::make(&source, timeline, &present, &ledger, request, service, reader)? else {
        crate::board::k3s::model::report::print_problem();
        return Ok(());
    };
    Staging::check_replaceable(&service.config.data_dir)?;
    let traces = Traces::gather(service, &candidate, &journal);
    let resumption = resumption(candidate.file.as_ref());
    candidate.report(&present);
    traces.report(&candidate, &present);
    let files = plan_files(&candidate, request, service)?;
    resumption.report();
    if !request.consent.is_given_to(&[])? {
        return Ok(());
    }
    confirm("Stop bramble.service and restore?", yes)?;
    // The answer may have taken long.
    service.check_others_are_down()?;
    replace::replace(service, &source, request, candidate, &files, &traces, reader)?;
    // The state may have brought settings along.
    opened.reread()?;
    replace::start(&opened, resumption)
}

/// Chooses the files to put back, and reports them.
fn plan_files(candidate: &Candidate, request: &RestoreArgs, service: &Service) -> Result<Files> {
    let Some(Checked { backup, .. }) = &candidate.backup else { return Ok(Files::default()) };
    let is_same_node = candidate.file.as_ref().is_none_or(|file| file.is_of(&service.config.name));
    let bootstrap = with_progress(|progress| backup.bootstrap(progress))?;
    let state = Incoming { carried: &backup.attachments, bootstrap: bootstrap.as_ref(), is_same_node };
    let files = if request.no_files { Files::without_files(service, state) } else { Files::plan(service, state)? };
    let mut plan = Plan::default();
    files.describe(&mut plan);
    plan.print();
    Ok(files)
}
