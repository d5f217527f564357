//! `restore`: replaces the installed service's store with the newest good state.
//!
//! ```text
//! arguments.rs  the arguments, and the command lines that repeat them
//! facts.rs      the inspection, and what remains of an interrupted run
//! source.rs     what the argument names, and opening its backups
//! present.rs    the state of a store, running or stopped
//! choice.rs     whether the present store or the chosen backup is newer
//! histories.rs  opens the chosen backup, or asks which history is meant
//! candidate.rs  what will be restored, and the report of it
//! newer_copy.rs a newer state in k3s's `server/db`
//! elsewhere.rs  refuses if another destination or disk may have a better state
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
mod elsewhere;
mod encryption;
mod facts;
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
    BackupFile, Destination, Identities, Source, Staging, Timeline, scratch_dir,
};
use bramble_core::escape::shell_word;

use super::model::board::Board;
use super::model::description::{self, Description, Earlier, ServiceRecord};
use super::model::k3s::carried_files;
use super::model::service::Service;
use super::model::service::encryption::Encryption;
use super::model::volumes::awaited::Awaited;
use super::model::volumes::repository::Repository;
use super::model::volumes::timer::{self, Choice, FREEZE_NOTICE};
use super::new_card::{Arrival, BackupPlace, Card, EarlierBackups, Incoming, Phase, VolumeRestore};
use super::operation::{self, Invocation, Kind, Operation};
use super::{follow, new_card, report};
use crate::board::model::volumes::program as restic_program;
use crate::board::steps::backups::k3s_copy;
use crate::board::steps::service::ServiceSteps as _;
use crate::board::steps::store::inspect_store;
use crate::terminal::progress::with_progress;
use crate::terminal::{CommandError, Plan, Question, Result};
use candidate::Candidate;
use elsewhere::Chosen;
use facts::{Course, Listing, RestoreFacts};
use revision::Traces;
use source::{Checked, Reader};

pub use super::new_card::VolumeQuery;
pub use arguments::RestoreArgs;

/// Runs the command. `identities` are the keys in the request's files.
pub fn run(request: &RestoreArgs, identities: Identities, invocation: &Invocation) -> Result<()> {
    operation::run(Kind::Restore, Some(request.to_arguments()), invocation, |board, operation| {
        restore(request, identities, board, operation)?;
        // The interrupted run may have been filling them.
        let is_due = operation.is_resumed && !operation.has_undone() && !request.no_resume;
        if is_due && Awaited::read().is_some() && restic_program::is_installed() {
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
    let reader = &Reader { identities, scratch: scratch_dir(&service.config.data_dir) };

    // The facts.
    let (facts, listing) = RestoreFacts::gather(request, board, reader, operation)?;
    let RestoreFacts { source, present, ledger, journal, .. } = &facts;
    match facts.course(request)? {
        Course::StartRestored => return start_restored(request, source, board, reader, operation),
        Course::KeepPresent => return keep_present(board, operation),
        Course::Replace => {}
    }
    // A stopped or removed member's store lacks the others' writes, but would pass for the newest.
    let is_left_behind = !service.found.is_running()
        && present.is_intact()
        && !request.names_state()
        && !matches!(source, Source::File(..));
    match service.check_others_are_down() {
        Err(refusal) if operation.consent.dry_run && !is_left_behind => {
            println_escaped!("Note: a real run would refuse, because {refusal}.")
        }
        checked => checked?,
    }
    let Some(candidate) = choose(request, &facts, listing, board, reader)? else {
        report::print_problem();
        if facts.ends_interrupted_run() {
            return keep_present(board, operation);
        }
        return new_card::volumes::fill_alone(board, operation);
    };
    Staging::check_replaceable(&service.config.data_dir)?;
    let traces = Traces::gather(service, &candidate, journal);

    // The plan.
    let earlier = source.destination().map(|destination| Earlier {
        destination,
        identities: &reader.identities,
        ledger,
    });
    let (card, unreadable) = plan_card(&candidate, request, board, earlier)?;
    let mut plan = candidate.describe(present);
    traces.describe(&mut plan, &candidate, present);
    card.describe(&mut plan);
    plan.risks.extend(unreadable.as_ref().map(ToString::to_string));
    let carried = candidate.backup.as_ref().map_or(&[][..], |checked| &checked.backup.attachments);
    if service.boards.is_none() && ServiceRecord::find(carried).roster().len() > 1 {
        plan.say("This is a cluster's backup. If its other boards still run, use `bramble cluster replace` instead, which loses nothing.");
    }

    // The question. Its answer may take long.
    let Some(agreement) = operation.agree(&plan)? else { return Ok(()) };
    service.check_others_are_down().map_err(CommandError::unchanged)?;

    // The steps: stop the service and write the store, and then start it with any settings that the
    // state has brought along. The card's steps run in between.
    let run = |phase| card.run(phase, board, agreement);
    replace::replace(service, source, request, candidate, &run, &traces, reader)?;
    if let Some(error) = unreadable {
        agreement.leave_undone(error);
    }
    record_rehearsal(request, source)?;
    let mut service = service.clone();
    service.reread()?;
    let board = &board.with_service(&service);
    replace::start(&service, request, &|phase| card.run(phase, board, agreement))
}

/// Reads the state to restore in full. Returns `None` if that is the present store. Unless the owner
/// has chosen a state, the snapshot in k3s's `server/db` competes with the backups.
fn choose(
    request: &RestoreArgs,
    facts: &RestoreFacts,
    listing: Listing,
    board: &Board,
    reader: &Reader,
) -> Result<Option<Candidate>> {
    let RestoreFacts { source, present, ledger, .. } = facts;
    let chains = listing.iter().flatten().flat_map(|timeline| timeline.chains.clone()).collect();
    let mut made = Candidate::make(source, listing, present, ledger, request, board, reader);
    let Source::Scheduled(destination) = source else { return made };
    let timeline = Timeline { destination: destination.clone(), chains };
    if !request.names_state() {
        if made.is_err()
            && !present.is_intact()
            && let Some(copy) = k3s_copy::find(board)
        {
            println_escaped!(
                "k3s's server/db has a backup too. To use that: sudo bramble restore {}",
                shell_word(&copy.dir)
            );
        }
        let listed = Vec::from_iter(timeline.chains.iter().map(|chain| chain.full.clone()));
        let prefer =
            |candidate| newer_copy::prefer(candidate, &listed, present, request, board, reader);
        made = made?.map(prefer).transpose();
    }
    let chosen = made?;
    if let Some(Candidate { state, file, k3s_copy, .. }) = &chosen {
        let state =
            Chosen { revision: state.revision, file: file.as_ref(), k3s_copy: k3s_copy.as_deref() };
        elsewhere::check_chosen(state, &timeline, request, facts, board.service()?)?;
    }
    Ok(chosen)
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
            bootstrap: inspect_store(&service.config)?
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
    let keys = secret_keys::choose_key_file(board, backup, &description, !request.no_files)?;
    keys.add_to(&mut description);
    let incoming = Incoming { arrival, description, bootstrap, backups, ..Incoming::default() };
    Ok((Card::plan(board, incoming)?, keys.error()))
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
