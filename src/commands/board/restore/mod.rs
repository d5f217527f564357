//! `restore`: replaces the installed service's store with the newest good state.
//!
//! ```text
//! arguments.rs  the arguments, and the command lines that repeat them
//! source.rs     what the argument names, and opening its backups
//! present.rs    the state of a store, running or stopped
//! choice.rs     whether the present store or the chosen backup is newer
//! histories.rs  opens the chosen backup, or asks which history is meant
//! candidate.rs  what will be restored, and the report of it
//! newer_copy.rs a newer state in k3s's `server/db`
//! encryption.rs how the restored store's backups were encrypted
//! secret_keys.rs the keys that open its Secrets
//! text.rs       describes a state
//! journal.rs    what a later run needs to know about this one
//! revision.rs   the revision at which the restored store continues
//! replace.rs    the steps that change the board
//! ```
//!
//! Nothing changes until the chosen state has been read in full and the operator has agreed.

mod arguments;
mod candidate;
mod choice;
mod encryption;
mod histories;
mod journal;
mod newer_copy;
mod present;
mod replace;
mod revision;
mod secret_keys;
mod source;
mod text;

use std::fs;

use bramble_core::backup::{
    At, BackupFile, Destination, Identities, Ledger, Source, Staging, Timeline, scratch_dir,
};
use bramble_core::escape::shell_word;

use super::machine::store::{Store, Summary};
use super::model::backups::{back_up, k3s_copy};
use super::model::description::{self, Description, Earlier, ServiceRecord};
use super::model::k3s::carried_files;
use super::model::service::Service;
use super::model::service::encryption::Encryption;
use super::model::volumes::awaited::Awaited;
use super::model::volumes::repository::Repository;
use super::model::volumes::restic;
use super::model::volumes::timer::{self, Choice, FREEZE_NOTICE};
use super::new_card::{Arrival, BackupPlace, Card, EarlierBackups, Incoming, Phase, VolumeRestore};
use super::operation::{self, Invocation, Kind, Operation, pending};
use super::{follow, new_card, report};
use crate::board::model::board::Board;
use crate::terminal::progress::with_progress;
use crate::terminal::{CommandError, Plan, Question, Result, failure, misuse};
use candidate::Candidate;
use journal::LastRestore;
use present::Present;
use revision::Traces;
use source::{Checked, Reader};

pub use super::new_card::VolumeQuery;
pub use arguments::RestoreArgs;

/// Runs the command. `identities` are the keys in the request's files.
pub fn run(request: &RestoreArgs, identities: Identities, invocation: &Invocation) -> Result<()> {
    operation::run(Kind::Restore, Some(request.command()), invocation, |board, operation| {
        restore(request, identities, board, operation)?;
        // The interrupted run may have been filling them.
        let is_due = operation.is_resumed && !operation.has_undone() && !request.no_resume;
        if is_due && Awaited::read().is_some() && restic::is_installed() {
            return restore_volumes(VolumeQuery::default(), true, &board.reinspect(), operation);
        }
        Ok(())
    })
}

/// `restore --volumes`. With `no_resume`, their nightly backup stays off.
pub fn volumes(query: VolumeQuery, no_resume: bool, invocation: &Invocation) -> Result<()> {
    operation::run(Kind::Volumes, None, invocation, |board, operation| {
        restore_volumes(query, !no_resume, board, operation)
    })
}

fn restore_volumes(
    query: VolumeQuery,
    resumes: bool,
    board: &Board,
    operation: &Operation,
) -> Result<()> {
    let is_plain = query.is_plain();
    if !new_card::volumes::put_back_password(board, operation)? {
        return Ok(());
    }
    let restore = VolumeRestore::plan(board, query)?;
    let mut plan = restore.describe();
    let resumes = resumes && is_plain && restore.may_resume() && Choice::read() == Choice::Open;
    if resumes {
        plan.say(format!("Their nightly backup resumes. {FREEZE_NOTICE}"));
    }
    if plan.risks.is_empty() {
        plan.question = Question::IfAttended;
    }
    let Some(agreement) = operation.agree(&plan)? else {
        return if is_plain { restore.verify() } else { Ok(()) };
    };
    restore.run(board, agreement)?;
    if resumes {
        timer::turn_on()?;
    }
    Ok(())
}

fn restore(
    request: &RestoreArgs,
    identities: Identities,
    board: &Board,
    operation: &Operation,
) -> Result<()> {
    let service = board.service()?;
    service.check_disk_is_mounted()?;
    let reader = &Reader { identities, scratch: scratch_dir(&service.config.data_dir) };
    let mut source = source::resolve(request.source(), service)?;
    source.check(&request.to_selection()).map_err(misuse)?;
    let journal = LastRestore::read();
    let is_rewind = request.at.is_some() && request.source.is_empty() && !operation.is_resumed;
    // The default directory's log may be two minutes behind the moment.
    if is_rewind
        && !operation.consent.dry_run
        && service.has_default_backups()
        && service.is_running()
        && let Err(error) = back_up(service)
    {
        println_escaped!("Warning: the backups may lack the last two minutes: {error}");
    }
    // If the store were read first, a running member's own log could seem newer than it.
    let mut timeline = source
        .destination()
        .map(|destination| Timeline::list(destination, None, &reader.identities))
        .transpose();
    let (mut present, ledger) = match Present::inspect(&service.config, reader) {
        // The operator has chosen the state, and the present store is only moved aside.
        Err(error)
            if matches!(source, Source::File(..))
                || request.history.is_some()
                || request.at.is_some() =>
        {
            println_escaped!("Warning: {error}.");
            (
                Present::Found(Store::Unreadable("it could not be inspected".into())),
                Ledger::default(),
            )
        }
        inspected => inspected?,
    };
    if request.selection().is_empty() {
        present = present.or_rolled_forward(&source, &service.config, reader)?;
        let is_empty = matches!(
            present,
            Present::Found(
                Store::Missing | Store::Unfinished | Store::Intact(Summary { keys: 0, .. })
            )
        );
        if is_empty
            && request.source.is_empty()
            && let Some(dir) = k3s_copy::only_saved_state(board)
        {
            source = Source::at(&dir)?;
            timeline = Ok(None);
        }
    }
    let is_same = journal.is_unfinished() && request.command() == pending::restore_line(false);
    let is_unfinished = journal.is_unfinished() || operation.is_resumed;
    let is_repeated = is_same || journal.resembles(&source, request);
    match &present {
        Present::Found(Store::Intact(store))
            if is_repeated && journal.has_restored(store.revision) =>
        {
            // An age names a later moment now, and the owner may mean either.
            if !is_same && matches!(request.moment(), Some(At::Time(_))) {
                let remedy = format!("First continue it with: {}", pending::restore_line(false));
                return Err(failure("an earlier restore with the same --at has not finished")
                    .remedy(remedy));
            }
            return start_restored(request, &source, board, reader, operation);
        }
        Present::Found(Store::Intact(_))
            if is_unfinished
                && matches!(&source, Source::Store(dir) if *dir == service.config.data_dir) =>
        {
            return keep_present(board, operation);
        }
        _ => {}
    }
    match service.check_others_are_down() {
        Err(refusal) if operation.consent.dry_run => {
            println_escaped!("Note: a real run would refuse, because {refusal}.")
        }
        checked => checked?,
    }
    let is_search = matches!(source, Source::Scheduled(_)) && request.selection().is_empty();
    let chains = timeline.iter().flatten().flat_map(|timeline| &timeline.chains);
    let listed = Vec::from_iter(chains.map(|chain| chain.full.clone()));
    let made = Candidate::make(&source, timeline, &present, &ledger, request, board, reader);
    if is_search
        && made.is_err()
        && !present.is_intact()
        && let Some(copy) = k3s_copy::find(board)
    {
        println_escaped!(
            "k3s's server/db has a backup too. To use that: sudo bramble restore {}",
            shell_word(&copy.dir)
        );
    }
    let Some(mut candidate) = made? else {
        report::print_problem();
        let ends_interrupted_run = is_repeated || operation.is_resumed && !journal.is_unfinished();
        if ends_interrupted_run {
            return keep_present(board, operation);
        }
        return new_card::volumes::fill_alone(board, operation);
    };
    if is_search {
        candidate = newer_copy::prefer(candidate, &listed, &present, request, board, reader)?;
    }
    Staging::check_replaceable(&service.config.data_dir)?;
    let traces = Traces::gather(service, &candidate, &journal);
    let carried = candidate.backup.as_ref().map_or(&[][..], |checked| &checked.backup.attachments);
    let earlier = source.destination().map(|destination| Earlier {
        destination,
        identities: &reader.identities,
        ledger: &ledger,
    });
    let (card, unreadable) = plan_card(&candidate, request, board, earlier)?;
    let mut plan = candidate.describe(&present);
    traces.describe(&mut plan, &candidate, &present);
    card.describe(&mut plan);
    plan.risks.extend(unreadable.as_ref().map(ToString::to_string));
    if service.boards.is_none() && ServiceRecord::find(carried).roster().len() > 1 {
        plan.say("This is a cluster's backup. If its other boards still run, use `bramble cluster replace` instead, which loses nothing.");
    }
    let Some(agreement) = operation.agree(&plan)? else { return Ok(()) };
    // The answer may have taken long.
    service.check_others_are_down().map_err(CommandError::unchanged)?;
    let run = |phase| card.run(phase, board, agreement);
    replace::replace(service, &source, request, candidate, &run, &traces, reader)?;
    if let Some(error) = unreadable {
        agreement.leave_undone(error);
    }
    record_rehearsal(request, &source)?;
    // The state may have brought settings along.
    let mut service = service.clone();
    service.reread()?;
    let board = &board.with_service(&service);
    replace::start(&service, request, &|phase| card.run(phase, board, agreement))
}

/// Ends an interrupted restore that has already written the store.
fn start_restored(
    request: &RestoreArgs,
    source: &Source,
    board: &Board,
    reader: &Reader,
    operation: &Operation,
) -> Result<()> {
    let service = board.service()?;
    let file = journal::restored_file();
    let carried = carried_files(service);
    let mut description = Description::of(&carried);
    let is_encrypted = file.as_ref().is_some_and(|file| file.is_encrypted);
    description.encryption = encryption::of_backup(&carried, is_encrypted, &reader.identities);
    let card = Card::plan(
        board,
        Incoming {
            arrival: Arrival::Restore { has_files: !request.no_files, is_resumed: true },
            description,
            bootstrap: Store::inspect(&service.config)?
                .intact()
                .and_then(|store| store.bootstrap.clone()),
            backups: earlier_backups(request, source.destination().zip(file.as_ref()), service),
            ..Incoming::default()
        },
    )?;
    let mut plan = Plan::new(format!(
        "An interrupted run has already restored the store from {source}. Only the start remains."
    ));
    card.describe(&mut plan);
    let Some(agreement) = operation.agree(&plan)? else { return Ok(()) };
    let run = |phase| card.run(phase, board, agreement);
    run(Phase::Files)?;
    run(Phase::Store)?;
    record_rehearsal(request, source)?;
    replace::start(service, request, &run)
}

/// Tells a later `restore --volumes` whether this is a rehearsal, and where its repository is.
fn record_rehearsal(request: &RestoreArgs, source: &Source) -> Result<()> {
    let repository =
        if request.no_resume { Repository::beside(source.destination()).ok() } else { None };
    Awaited::update(|record| {
        record.is_rehearsal = request.no_resume;
        record.repository = repository;
    })
}

/// Ends an interrupted restore with the store that is in place.
fn keep_present(board: &Board, operation: &Operation) -> Result<()> {
    let service = board.service()?;
    let mut plan = Plan::new("Plan: end the interrupted restore, and serve the present store.");
    plan.lines.extend(follow::restart_plan(board).lines);
    if operation.agree(&plan)?.is_some() {
        // This removes only an empty directory.
        _ = fs::remove_dir(service.config.dirs().staging());
        service.start()?;
        follow::restart_on_new_store(board)?;
        report::print_findings();
    }
    Ok(())
}

/// Also returns the error for any values that the API server could not decrypt.
fn plan_card(
    candidate: &Candidate,
    request: &RestoreArgs,
    board: &Board,
    earlier: Option<Earlier<'_>>,
) -> Result<(Card, Option<CommandError>)> {
    let service = board.service()?;
    let arrival = Arrival::Restore { has_files: !request.no_files, is_resumed: false };
    let chosen = earlier.map(|earlier| earlier.destination).zip(candidate.file.as_ref());
    let backups = earlier_backups(request, chosen, service);
    let Some(Checked { backup, .. }) = &candidate.backup else {
        // A salvaged store keeps the board's files.
        let arrival = Arrival::Restore { has_files: false, is_resumed: false };
        let incoming = Incoming { arrival, backups, ..Incoming::default() };
        return Ok((Card::plan(board, incoming)?, None));
    };
    let is_same_member =
        candidate.file.as_ref().is_none_or(|file| file.is_of(&service.config.name));
    let bootstrap = with_progress(|progress| backup.bootstrap(progress))?;
    let carried = Description::of_backup(&backup.attachments, candidate.file.as_ref());
    let mut description = description::for_this_board(carried, is_same_member, earlier)?;
    if candidate.encryption != Encryption::Off {
        description.encryption = candidate.encryption.clone();
    }
    let unreadable = secret_keys::choose(board, backup, &mut description, !request.no_files)?;
    let incoming = Incoming { arrival, description, bootstrap, backups, ..Incoming::default() };
    Ok((Card::plan(board, incoming)?, unreadable))
}

/// The backups continue after the `chosen` one, unless the owner only rehearses.
fn earlier_backups(
    request: &RestoreArgs,
    chosen: Option<(&Destination, &BackupFile)>,
    service: &Service,
) -> EarlierBackups {
    let mut members = vec![service.config.name.clone()];
    members.extend(chosen.map(|(_, file)| file.member.clone()));
    let place = match chosen {
        _ if request.no_resume => BackupPlace::Ignored,
        Some((destination, file)) => {
            BackupPlace::Found { destination: destination.clone(), is_encrypted: file.is_encrypted }
        }
        None => BackupPlace::Unknown,
    };
    EarlierBackups::at(place, service, members)
}
