//! Replaces the service's store.
//!
//! An interruption leaves one of three states, and a rerun continues from each:
//!
//! 1. The old store is in place, and a reboot starts it.
//! 2. There is no store, but there is a staging directory, on which the server refuses to start.
//!    The chosen state is still at its source or, if it is a salvage, in the journal.
//! 3. The restored store is in place, and the journal says that only its start remains.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use bramble_core::backup::{
    Encoding, OpenError, RestoreOptions, SnapshotWriter, Source, Target, save,
};
use bramble_core::escape::shell_argument;
use bramble_core::plural::counted;
use bramble_core::server::{DatedRevision, record_restore};

use super::arguments::RestoreArgs;
use super::candidate::Candidate;
use super::journal;
use super::revision::Traces;
use super::source::{Checked, Reader};
use crate::board::machine::paths::SALVAGE;
use crate::board::machine::store::{Aside, block_empty_start, open_stopped};
use crate::board::model::description::ServiceRecord;
use crate::board::model::k3s::{K3sRecord, carried_files};
use crate::board::model::pki::roster::RosterEntry;
use crate::board::model::service::{Service, Unit};
use crate::board::new_card::Phase;
use crate::board::report::print_step_after_replacement;
use crate::board::steps::backups::carried::refresh_or_warn;
use crate::board::steps::service::ServiceSteps as _;
use crate::terminal::progress::{with_elapsed, with_progress};
use crate::terminal::{CommandError, Result, failure, print_lines};

/// Stops the service, and carries out `candidate`. `run` takes the card's steps.
pub fn replace(
    service: &Service,
    source: &Source,
    request: &RestoreArgs,
    candidate: Candidate,
    run: &dyn Fn(Phase) -> Result<()>,
    traces: &Traces,
    reader: &Reader,
) -> Result<()> {
    let was_stopped = Unit::query()?.is_stopped();
    service.stop()?;
    let prepare = || {
        journal::create()?;
        let planned = candidate.backup.is_some().then_some(candidate.state);
        let (state, old_revision) = final_state(
            service,
            candidate.backup,
            candidate.rolls_forward.then_some(source),
            reader,
        )?;
        let dated = planned
            .unwrap_or_else(|| DatedRevision::new(state.contents.revision, &[state.lease_renewal]));
        let revision = traces.new_revision(dated, old_revision);
        run(Phase::Files)?;
        journal::begin(source, request, candidate.file.as_ref(), revision)?;
        block_empty_start(&service.config.data_dir)?;
        Ok((state, revision))
    };
    let (state, revision) = prepare().inspect_err(|_: &CommandError| {
        if !was_stopped {
            // The store is unchanged, and the first error is the one to report.
            _ = service.start();
        }
    })?;
    let old_store = service.move_store_aside(Aside::Old)?;
    run(Phase::Store)?;
    let bump_revision = revision.abs_diff(state.contents.revision);
    let options = RestoreOptions { bump_revision, ..RestoreOptions::default() };
    let restored = with_progress(|progress| {
        state.backup.restore(&service.restore_config(), options, progress)
    });
    let restored = restored.map_err(|fault| {
        let kept = old_store.map_or("The service has no store".into(), |dir| {
            format!("The old store is in {}", dir.display())
        });
        let error = failure(format!("cannot write the new store: {}", fault.cause()));
        error.outcome(kept).remedy("Remove the cause and run this command again")
    })?;
    record_restore(&service.config.data_dir, revision);
    print_lines("Warning: ", &restored.warnings);
    println_lossy!("Restored {} at revision {}.", counted(restored.keys, "key"), restored.revision);
    Ok(())
}

/// Starts the service on the restored store, has `run` take the card's last steps, and prints
/// those of the owner.
pub fn start(
    service: &Service,
    request: &RestoreArgs,
    run: &dyn Fn(Phase) -> Result<()>,
) -> Result<()> {
    let member = service.config.dirs().member;
    let device = || fs::metadata(&member).map(|metadata| metadata.dev()).ok();
    let written_to = device();
    let carried = carried_files(service);
    let record = K3sRecord::find(&carried);
    refresh_or_warn(&service.config.dirs(), None);
    service.start()?;
    if device() != written_to {
        return Err(failure("starting the service has mounted a disk over the restored store")
            .remedy("Run this command again"));
    }
    println_lossy!("bramble.service serves the restored store.");
    run(Phase::Serving)?;
    service.print_rejoin_step();
    if service.config.initial_cluster.len() <= 1 && service.boards.is_none() {
        print_cluster_step(
            &ServiceRecord::find(&carried).roster(),
            record.as_ref(),
            &request.identity,
        );
    }
    print_step_after_replacement(record.as_ref());
    Ok(())
}

/// Tells the owner of a new card how the restored store gets its other `boards` back.
fn print_cluster_step(boards: &[RosterEntry], record: Option<&K3sRecord>, identities: &[String]) {
    let arguments = match boards {
        [] if record.is_some_and(|record| !record.is_single) => "NAME=ADDRESS...".to_owned(),
        [] | [_] => return,
        boards => Vec::from_iter(boards.iter().map(RosterEntry::argument)).join(" "),
    };
    // A pipe from the shell cannot be read again.
    let word = |file: &String| {
        if Path::new(file).is_file() { shell_argument(file) } else { "FILE".to_owned() }
    };
    let flags: String =
        identities.iter().map(|file| format!(" --identity {}", word(file))).collect();
    println_escaped!(
        "Next, install Bramble on the other boards, and run here or on a laptop: bramble cluster init {arguments} --ssh{flags}"
    );
}

/// Returns the state to restore, and the revision of the stopped store, which may have had writes
/// since it was inspected. A salvage starts from the last backup in `base`, if that is given.
fn final_state(
    service: &Service,
    backup: Option<Checked>,
    base: Option<&Source>,
    reader: &Reader,
) -> Result<(Checked, i64)> {
    let config = &service.config;
    let salvage = Path::new(SALVAGE);
    let mut old_revision = 0;
    if config.dirs().member.exists() {
        let mut member = open_stopped(config)?;
        journal::remove_salvage()?;
        let store = match base {
            Some(source) => {
                let rolled =
                    reader.roll_forward(source, &config.dirs()).map_err(OpenError::into_fault)?;
                Ok(rolled.ok_or_else(|| {
                    failure("the store has changed meanwhile").remedy("Run this command again")
                })?)
            }
            None => with_elapsed("Reading the store", || member.salvage(false)),
        };
        old_revision = store.as_ref().map_or(0, |store| store.stats.current);
        if backup.is_none() {
            let view = store?.view;
            let writer =
                SnapshotWriter::new(Target::open(salvage)?, salvage, &Encoding::default())?;
            with_progress(|progress| save(view, writer, progress))?;
        }
    }
    Ok((backup.map_or_else(|| reader.open_file(salvage), Ok)?, old_revision))
}
