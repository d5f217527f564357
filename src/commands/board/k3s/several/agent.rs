//! `k3s step`: takes this board's steps, for a coordinator or for an owner without ssh.

use std::fs::{self, File};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::time::Duration;

use bramble_core::error::{Fault, IoContext as _};

use super::protocol::{AgentRequest, Step};
use super::{enter, inspect, invitation, leave};
use crate::board::cluster;
use crate::board::machine::access;
use crate::board::machine::paths::CLAIM;
use crate::board::model::board::Board;
use crate::board::model::journal::Direction;
use crate::board::model::k3s::{Handover, Stage};
use crate::board::model::pki::roster::RosterFile;
use crate::board::model::remote::membership::has_address;
use crate::board::operation::{self, Invocation, Kind, Operation};
use crate::board::steps::remote::link::{self, respond};
use crate::board::steps::remote::ssh::folder_files;
use crate::terminal::{Consent, Plan, Result, failure, misuse};

/// Runs the step `name`, which the owner has typed.
pub fn run(
    name: &str,
    argument: Option<&str>,
    timeout: Duration,
    invocation: &Invocation,
) -> Result<()> {
    let _lock = lock()?;
    operation::run(Kind::Servers, None, invocation, |board, operation| {
        take_by_hand(board, name, argument, timeout, operation)
    })
}

fn take_by_hand(
    board: &Board,
    name: &str,
    argument: Option<&str>,
    timeout: Duration,
    operation: &Operation,
) -> Result<()> {
    let record = inspect::record(board)?;
    let remedy = "See \"Without ssh\" in /usr/share/doc/bramble/docs/k3s-servers.md";
    let unknown = || misuse("unknown step, or wrong argument").remedy(remedy);
    let step = match (name, argument) {
        ("prepare", Some(dir)) => {
            check_can_prepare(board, Path::new(dir))?;
            Step::Prepare(folder_files(Path::new(dir)).map_err(failure)?)
        }
        ("install", None) => Step::Install(record.converted.is_some(), record.converted),
        ("drain", None) => Step::Drain(None),
        ("join", Some(server)) => Step::Join(server.to_owned()),
        // Only a coordinator can tell that no server has written.
        ("revert", None) if record.has_served && record.stage != Stage::Reverting => {
            return Err(leave::outdated_etcd());
        }
        (_, None) => serde_json::from_value(name.into()).map_err(|_| unknown())?,
        (_, Some(_)) => return Err(unknown()),
    };
    claim()?;
    let record = take(board, &step, timeout, "", operation)?;
    if let (Some(end), Stage::Held | Stage::Drained) = (record.log_end, record.stage) {
        println_lossy!("The log ends at term {}, index {}.", end.term, end.index);
    }
    println_lossy!("Done. This board's stage: {}.", stage_name(record.stage));
    Ok(())
}

/// The checks of a coordinator, as far as one board can make them.
fn check_can_prepare(board: &Board, dir: &Path) -> Result<()> {
    let RosterFile { roster, this, .. } = RosterFile::read(dir)?;
    let report = inspect::report(
        board,
        &roster.boards,
        &this.ok_or_else(|| failure("name this board's folder inside that directory"))?,
    )?;
    let lacks_boards =
        report.membership.is_some_and(|view| view.members.len() != roster.boards.len());
    if let Some(obstacle) = report
        .obstacle
        .or(lacks_boards.then(|| failure("the folder's boards are not etcd's members")))
    {
        return Err(obstacle);
    }
    Plan {
        lines: [report.points, report.warnings].concat(),
        risks: report.risks,
        ..Plan::default()
    }
    .print();
    Ok(())
}

/// Answers requests until the connection ends. With an `address`, fails unless this machine has it.
pub fn serve(address: Option<&str>) -> Result<()> {
    if let Some(address) = address
        && !has_address(address)
    {
        return Err(failure(format!("this machine does not have the address {address}")));
    }
    link::greet();
    // The coordinator has asked the owner.
    let agreed =
        |dry_run| Invocation { consent: Consent { dry_run, yes: true }, endpoints: Vec::new() };
    let mut has_claimed = false;
    while let Some(request) = link::next_request() {
        let request = request?;
        // The steps of a cluster command need no claim, and `install` takes the board's own lock.
        let _lock = if matches!(request, AgentRequest::Cluster(_)) { None } else { Some(lock()?) };
        match request {
            AgentRequest::Cluster(request) => cluster::agent::answer(request),
            AgentRequest::Report { boards, this } => {
                respond(operation::run(Kind::Servers, None, &agreed(true), |board, _| {
                    inspect::named(board, &boards, this)
                }))
            }
            AgentRequest::Invite => respond(invitation::issue()),
            AgentRequest::Accept(invitation, terms) => {
                respond(Ok(invitation::accept(&invitation, &terms, &agreed(false))))
            }
            AgentRequest::Claim if !has_claimed => {
                has_claimed = true;
                respond(claim().and_then(|()| inspect::verified_record(&Board::inspect())));
            }
            AgentRequest::Claim => {
                respond(check_claim().and_then(|()| inspect::verified_record(&Board::inspect())))
            }
            AgentRequest::Take { step, wait_secs, recipient } => {
                let take = |board: &Board, operation: &Operation| {
                    take(board, &step, Duration::from_secs(wait_secs), &recipient, operation)
                };
                respond(
                    check_claim()
                        .and_then(|()| operation::run(Kind::Servers, None, &agreed(false), take)),
                );
            }
        }
    }
    Ok(())
}

/// Waits for the step of a coordinator that may have vanished. It needs root.
fn lock() -> Result<File> {
    access::check_is_root("k3s step changes the service")?;
    let failed = |error| Fault::io("lock", Path::new(CLAIM), &error);
    let file = File::options().create(true).append(true).mode(0o600).open(CLAIM).map_err(failed)?;
    if file.try_lock().is_err() {
        println_lossy!("Waiting for the step of another command.");
        file.lock().map_err(failed)?;
    }
    Ok(file)
}

fn claim() -> Result<()> {
    Ok(fs::write(CLAIM, std::process::id().to_string()).at("write", Path::new(CLAIM))?)
}

fn check_claim() -> Result<()> {
    let is_own = fs::read_to_string(CLAIM).is_ok_and(|pid| pid == std::process::id().to_string());
    if is_own { Ok(()) } else { Err(failure("another command has taken over")) }
}

/// `recipient` is as in [`AgentRequest::Take`].
fn take(
    board: &Board,
    step: &Step,
    timeout: Duration,
    recipient: &str,
    operation: &Operation,
) -> Result<Handover> {
    let record = &mut inspect::verified_record(board)?;
    if !step.stages().contains(&record.stage) {
        let needed = Vec::from_iter(step.stages().iter().copied().map(stage_name)).join(" or ");
        return Err(failure(format!(
            "this board's stage is {}, and the step needs {needed}",
            stage_name(record.stage)
        )));
    }
    operation.agree(&Plan::default())?;
    match step {
        Step::Pause | Step::Revert => record.command = Direction::Leave,
        Step::Resume | Step::Start => record.command = Direction::Switch,
        _ => {}
    }
    let outcome = match step {
        Step::Prepare(files) => enter::prepare(record, files),
        Step::Hold => enter::hold(board, record),
        Step::Convert => enter::convert(board, record),
        Step::Retire => enter::retire(board, record),
        Step::Install(founds, converted) => {
            enter::install(board, record, *founds, *converted, operation)
        }
        Step::Start => enter::start(board, record, timeout),
        Step::Finish => enter::finish(board, recipient, operation),
        Step::Pause => leave::pause(record),
        Step::Drain(converted) => leave::drain(board, record, *converted),
        Step::Resume => leave::resume(board, record),
        Step::Restore => leave::restore(board, record, timeout),
        Step::Revert => leave::revert(board, record),
        Step::Release => leave::release(board, record, timeout),
        Step::Join(server) => leave::join(board, record, server, timeout),
        Step::Abandon => leave::abandon(board, record),
        Step::Clean => leave::clean(board),
    };
    outcome.and_then(|()| inspect::record(&board.reinspect()))
}

fn stage_name(stage: Stage) -> String {
    format!("{stage:?}").to_lowercase()
}
