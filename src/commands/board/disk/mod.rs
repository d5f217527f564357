//! `disk`: moves the service's store to another disk, or adopts the store that is there. It deletes
//! and overwrites no store.
//!
//! ```text
//! arguments.rs  the arguments, and the help
//! place.rs      the new data directory, and its settings
//! plan.rs       which store the service uses
//! steps.rs      the steps that change the board
//! ```

mod arguments;
mod place;
mod plan;
mod steps;

use std::path::PathBuf;

use bramble_core::backup::{Attachments, Ledger, Staging};
use bramble_core::config::lossless;
use bramble_core::data_dir::DataDir;
use bramble_core::escape::shell_word;
use bramble_core::host::volatility;
use bramble_core::pending_file::parent;
use bramble_core::plural::counted;
use bramble_core::server::offline::check_stopped;

use super::follow;
use super::machine::folder;
use super::machine::store::Store;
use super::model::backups::installed_destination;
use super::model::description;
use super::model::k3s::state::SWITCH;
use super::model::lockout;
use super::model::saved_states;
use super::model::service::{Service, remount};
use super::new_card::{Arrival, Card, EarlierBackups, Incoming, Phase};
use super::operation::{self, Invocation, Kind, Operation, location_word};
use super::report::print_step_after_replacement;
use crate::board::model::board::Board;
use crate::board::model::journal::Arguments;
use crate::board::steps::backups::change::warn_of_shared_device;
use crate::board::steps::restart::quorum_risk;
use crate::board::steps::service::ServiceSteps as _;
use crate::board::steps::store::{inspect_store, lock_store};
use crate::terminal::{Plan, Result, failure};
use plan::{DiskAction, Keep, Refusal};

pub use arguments::DiskArgs;
pub use place::StoreDir;
pub use steps::relocate_without_store;

/// `disk` without a directory.
pub fn show_location() -> Result<()> {
    let board = Board::inspect();
    let service = board.service()?;
    println_escaped!("The service keeps its store in {}.", service.config.data_dir.display());
    service.check_disk_is_mounted()?;
    println_lossy!("To move it, name a mounted disk: sudo bramble disk DIR");
    Ok(())
}

impl DiskArgs {
    /// Runs the command.
    pub fn run(&self, invocation: &Invocation) -> Result<()> {
        operation::run(
            Kind::Disk,
            Some(Arguments::public(self.command())),
            invocation,
            |board, operation| self.change(board, operation),
        )
    }

    /// The named directory. The caller of [`DiskArgs::run`] has checked that there is one.
    fn dir(&self) -> &str {
        &self.dir[0]
    }

    /// The command line, for any working directory. It leaves the choice of a store to that run,
    /// because either may change.
    fn command(&self) -> String {
        format!("sudo bramble disk {}", location_word(self.dir()))
    }

    fn change(&self, board: &Board, operation: &Operation) -> Result<()> {
        let service = board.service()?;
        service.check_uses_variables()?;
        if service.config.wal_dir.is_some() || service.config.dirs().wal.is_symlink() {
            return Err(failure(
                "the WAL is in a separate directory, and `bramble disk` moves only a whole store",
            ));
        }
        let place = StoreDir::resolve(&lossless::path(self.dir()))?;
        if place.is(&service.config.data_dir) {
            stay(board, &place, operation)?;
            // The interrupted run may have adopted the store.
            if operation.is_resumed
                && service.is_running()
                && operation.agree(&follow::restart_plan(board))?.is_some()
            {
                follow::restart_on_new_store(board)?;
            }
            return Ok(());
        }
        Staging::check_replaceable(&place.dir)?;
        let present = inspect_store(&service.config)?;
        let (disk, _) = lock_store(&place.found, None)?;
        println_escaped!(
            "Present store, in {}: {}",
            service.config.data_dir.display(),
            describe(&present)
        );
        println_escaped!("Store in {}: {}", place.found.display(), describe(&disk));
        let entry = Arguments { is_move: true, ..Arguments::public(self.command()) };
        let was_moving = Arguments::read(Kind::Disk.name()).as_ref() == Some(&entry);
        let has_arrived = disk.intact().is_some()
            && unfinished_move(&service.config.dirs()).is_some_and(|target| place.is(&target));
        let keep = self.keep.or(has_arrived.then_some(Keep::Disk));
        let decide = |present: &Store| match self.decide(present, &disk, keep, was_moving)? {
            DiskAction::AwaitRestore if has_left(board) => Ok(DiskAction::Relocate),
            step => Ok(step),
        };
        let step = decide(&present)?;
        operation.amend(Arguments { is_move: step == DiskAction::Move, ..entry });
        let card = match step {
            DiskAction::Adopt | DiskAction::AdoptInstead => {
                let dirs = DataDir::at(&place.found);
                if keep.is_none() {
                    self.check_is_not_outdated(service, &disk, &dirs)?;
                }
                Some(plan_card(board, &dirs, &disk)?)
            }
            DiskAction::Move | DiskAction::AwaitRestore | DiskAction::Relocate => None,
        };
        let mut plan =
            Plan { risks: risks(service, &place, step), ..Plan::new(headline(step, &place)) };
        if service.boards.is_some() {
            plan.say("Meanwhile, a Kubernetes server on this board has no datastore, and may restart. Its pods keep running.");
        }
        if matches!(step, DiskAction::Move) {
            plan.say(format!(
                "To go back: sudo bramble disk {}",
                shell_word(&service.config.data_dir)
            ));
        }
        if service.would_lengthen_commits(&folder::existing_part(&place.dir)) {
            plan.say(remount::long_commit_notice());
        }
        if let Some(card) = &card {
            card.describe(&mut plan);
        }
        plan.lines.extend(place.warnings(board)?);
        let Some(agreement) = operation.agree(&plan)? else { return Ok(()) };
        let run = |phase| card.iter().try_for_each(|card| card.run(phase, board, agreement));
        switch(service, &place, step, &disk, &decide, &run)?;
        let is_serving = match step {
            DiskAction::Move => service.start().map(|()| true)?,
            DiskAction::Adopt | DiskAction::AdoptInstead => start(board, &disk)?,
            DiskAction::AwaitRestore | DiskAction::Relocate => start(board, &Store::Missing)?,
        };
        if is_serving {
            println_escaped!("bramble.service serves the store in {}.", place.dir.display());
            if let Some(destination) = &installed_destination(service) {
                warn_of_shared_device(destination, &place.dir);
            }
            if let Some(card) = &card {
                card.run(Phase::Serving, &board.reinspect(), agreement)?;
                print_step_after_replacement(card.record());
            }
        }
        Ok(())
    }

    /// Fails if backups may reach beyond the `store` to adopt, which is in `dirs`.
    fn check_is_not_outdated(
        &self,
        service: &Service,
        store: &Store,
        dirs: &DataDir,
    ) -> Result<()> {
        // A member gets the rest from its cluster.
        let Some(store) = store.intact().filter(|store| store.is_alone()) else { return Ok(()) };
        // The present store has no contents, but a power cut may have raised its revision.
        let present = Ledger::load(&service.config.dirs().member);
        let mut others = saved_states::backups_on_disks(&|file| !present.has(file))?;
        if let Some(last) = Ledger::load(&dirs.member).last {
            others.extend(saved_states::backups_moved_after(&last.name, &others));
        }
        saved_states::check_is_furthest(
            store.revision,
            others,
            |place| format!("run `{}`", place.command()),
            &format!("run `{} --keep disk`", self.command()),
        )
    }

    fn decide(
        &self,
        present: &Store,
        disk: &Store,
        keep: Option<Keep>,
        was_moving: bool,
    ) -> Result<DiskAction> {
        let command = self.command();
        plan::decide(present, disk, keep, was_moving).map_err(|refusal| match refusal {
            Refusal::BothHoldData => failure("both stores have been used").remedy(format!(
                "Choose one, and the other is moved aside: `{command} --keep disk` or `{command} --keep present`"
            )),
            Refusal::WouldServeEmpty => {
                failure("the only store is empty").remedy(format!("To use it, run `{command} --keep disk`"))
            }
            Refusal::NothingToKeep => failure("--keep names a store that does not exist").remedy(format!("Run `{command}`")),
            Refusal::PresentIsDamaged => {
                failure("the present store is damaged").remedy("Repair it first, as `sudo bramble status` says")
            }
            Refusal::PresentIsUnfinished => failure("the service has not finished its first start")
                .remedy(format!("Run `sudo systemctl start bramble`, and then `{command}`")),
            Refusal::PresentIsMember => {
                failure("this board's cluster relies on the present store").remedy(format!("Run `{command} --keep present`"))
            }
        })
    }
}

/// Stops the service, and gives it the store of `step`, unless `decide` then chooses another.
fn switch(
    service: &Service,
    place: &StoreDir,
    step: DiskAction,
    disk: &Store,
    decide: &dyn Fn(&Store) -> Result<DiskAction>,
    run: &dyn Fn(Phase) -> Result<()>,
) -> Result<()> {
    service.stop()?;
    let prepare = || {
        let (present, lock) = lock_store(&service.config.data_dir, None)?;
        // Clients could write until the stop.
        if decide(&present)? != step {
            return Err(
                failure("the present store has changed meanwhile").remedy("Run this command again")
            );
        }
        steps::fill(place, step, &service.config.dirs(), &present, disk)?;
        Ok((present, lock))
    };
    let (present, _lock) = prepare().map_err(|error| {
        service.undo_stop();
        error.outcome("The service keeps its present store")
    })?;
    run(Phase::Files)?;
    run(Phase::Store)?;
    steps::commit(place, service, &present)
}

/// Serves from the data directory that the service already has.
fn stay(board: &Board, place: &StoreDir, operation: &Operation) -> Result<()> {
    let service = board.service()?;
    let dirs = service.config.dirs();
    if let Some(target) = unfinished_move(&dirs) {
        if lock_store(&target, None).is_ok_and(|(store, _)| store.intact().is_some()) {
            let finish = format!("sudo bramble disk {}", shell_word(&target));
            return Err(failure(format!("the store has already moved to {}", target.display()))
                .remedy(format!(
                    "Finish that move with `{finish}`, and then repeat this command"
                )));
        }
        let plan = Plan {
            risks: vec!["the service gives up the store on the other disk".into()],
            ..Plan::default()
        };
        if operation.agree(&plan)?.is_some() {
            folder::remove(dirs.moved_link())?;
            println_escaped!(
                "The move has kept the old store in a directory named *.old-N, which `restore` accepts like a backup."
            );
            start(board, &Store::Missing)?;
        }
        return Ok(());
    }
    println_escaped!("The service already keeps its store in {}.", dirs.root.display());
    if service.found.is_running() && check_stopped(&dirs.root).is_ok() {
        return Err(failure("a mount hides the store that is being served")
            .remedy("Mount that disk below /mnt instead, and name it"));
    }
    let is_locked_out = lockout::of_store(&dirs.root, board).is_some();
    let mut plan = Plan::default();
    plan.lines.extend(
        is_locked_out.then(|| "Plan: give that directory back to the service's user.".into()),
    );
    if !is_locked_out && service.found.is_running() || operation.agree(&plan)?.is_none() {
        return Ok(());
    }
    if is_locked_out {
        place.give_to_service()?;
    }
    if !service.found.is_running() {
        // A failing service would otherwise wait for its next attempt.
        service.stop()?;
        start(board, &inspect_store(&service.config)?)?;
    }
    Ok(())
}

/// The directory to which an interrupted move has taken the store in `dirs`.
fn unfinished_move(dirs: &DataDir) -> Option<PathBuf> {
    if dirs.member.exists() { None } else { dirs.moved_link().read_link().ok() }
}

/// An adopted store has its description beside it.
fn plan_card(board: &Board, dirs: &DataDir, store: &Store) -> Result<Card> {
    let service = board.service()?;
    let files = Attachments::load(&dirs.carried_files())
        .inspect_err(|fault| println_escaped!("Warning: {fault}"));
    let bootstrap = store.intact().and_then(|store| store.bootstrap.clone());
    let is_alone = store.intact().is_some_and(|store| store.is_alone());
    let carried = description::Description::of(&files.unwrap_or_default());
    let mut description = description::for_this_board(carried, is_alone, None)?;
    description.service.left_out.retain(|name| name != "ETCD_DATA_DIR");
    let member = member_name(store).unwrap_or(&service.config.name);
    let backups = EarlierBackups::search(service, vec![member.to_owned()], None)?;
    let arrival = Arrival::Adopt;
    Card::plan(board, Incoming { arrival, description, bootstrap, backups, ..Incoming::default() })
}

fn member_name(store: &Store) -> Option<&str> {
    let store = store.intact()?;
    store
        .members
        .iter()
        .find(|member| member.id == store.member_id)
        .map(|member| member.name.as_str())
}

fn describe(store: &Store) -> String {
    match store {
        Store::Missing => "none".into(),
        Store::Unfinished => "unused".into(),
        Store::Unreadable(cause) | Store::Corrupt { cause, .. } => format!("damaged: {cause}"),
        Store::Intact(store) if store.usage.is_none() => "unused".into(),
        Store::Intact(store) => {
            format!("{} at revision {}", counted(store.keys, "key"), store.revision)
        }
    }
}

fn headline(step: DiskAction, place: &StoreDir) -> String {
    let action = match step {
        DiskAction::Move => "Moving the present store to",
        DiskAction::Adopt | DiskAction::AdoptInstead => "Adopting the store in",
        DiskAction::AwaitRestore | DiskAction::Relocate => "Changing the data directory to",
    };
    format!(
        "{action} {}. The service stops meanwhile, and no store is deleted.",
        place.dir.display()
    )
}

/// The consequences to which the operator must agree.
fn risks(service: &Service, place: &StoreDir, step: DiskAction) -> Vec<String> {
    let risks = [
        quorum_risk(service),
        volatility(parent(&place.dir)).map(|volatility| format!("the store would be {volatility}")),
        (step == DiskAction::AwaitRestore)
            .then(|| "the service gives up its missing store, and waits for a restore".to_owned()),
    ];
    risks.into_iter().flatten().collect()
}

/// Whether the service is turned off, and k3s has a datastore of its own, as after `k3s leave`.
fn has_left(board: &Board) -> bool {
    let (Ok(service), Ok(k3s)) = (board.service(), board.k3s()) else { return false };
    service.found.is_disabled() && k3s.datastore(service).is_own()
}

/// Starts the service on `store`, or prints the step that must come first. Returns whether it
/// serves.
fn start(board: &Board, store: &Store) -> Result<bool> {
    let service = board.service()?;
    let is_clustered = service.config.initial_cluster.len() > 1;
    match store {
        Store::Intact(store) if !store.is_alone() && !is_clustered && service.boards.is_none() => {
            println_escaped!(
                "The store is a cluster member's. Next, where the cluster's directory is: bramble cluster sync --ssh"
            );
        }
        Store::Intact(_) => return service.start().map(|()| true),
        Store::Missing if has_left(board) => println_escaped!(
            "The service stays off, because k3s has a datastore of its own. To use Bramble again: {SWITCH}"
        ),
        _ if is_clustered => println_lossy!("Next: sudo bramble cluster rejoin"),
        _ => println_lossy!("Next: sudo bramble restore"),
    }
    Ok(false)
}
