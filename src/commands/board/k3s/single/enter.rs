//! The steps of `k3s switch`.

use std::fs;
use std::path::Path;
use std::time::Duration;

use bramble_core::backup::{Identities, Progress, new_cluster};
use bramble_core::config::Config;
use bramble_core::data_dir::DataDir;
use bramble_core::migrate::{self, EtcdMember, History, Options, Outcome};
use bramble_core::plural::counted;

use super::facts::Node;
use super::inherit::Wishes;
use super::plan::{self, Choice, Own, Switch};
use super::proposal::Proposal;
use super::{SwitchArgs, etcd_duties, release, rollback, sqlite};
use crate::board::disk::relocate_without_store;
use crate::board::machine::folder;
use crate::board::machine::store::{self, Aside, Summary};
use crate::board::model::backups::installed_destination;
use crate::board::model::backups::plan::is_default_dir;
use crate::board::model::board::Board;
use crate::board::model::journal::Original;
use crate::board::model::journal::{Direction, SwitchRecord};
use crate::board::model::k3s::files::keep_aside;
use crate::board::model::k3s::installation::EXTRACTED_DIRS;
use crate::board::model::k3s::{
    Datastore, K3sRecord, Snapshots, StoreKind, carried_files, datastore, elections, facts,
    installer,
};
use crate::board::model::prerequisites;
use crate::board::model::service::encryption::Encryption;
use crate::board::model::service::k3s;
use crate::board::new_card::{Card, Phase};
use crate::board::operation::{Agreement, Operation};
use crate::board::report;
use crate::board::steps::backups::back_up_now;
use crate::board::steps::backups::discard::move_backups_aside;
use crate::board::steps::service::{ServiceSteps as _, without_busy_listener};
use crate::board::steps::store::inspect_store;
use crate::terminal::progress::with_steps;
use crate::terminal::{Plan, Result, choose, failure, print_lines};

/// Runs the command.
pub fn run(node: &mut Node, request: &SwitchArgs, operation: &Operation) -> Result<()> {
    let asks = operation.consent.can_ask();
    let step = match plan::switch(&node.facts, request.choice(), asks)? {
        Switch::Ask => plan::switch(&node.facts, Some(ask(node)?), asks)?,
        Switch::Select | Switch::Adjust if declines_restore(node, request) => Switch::Fresh(None),
        step => step,
    };
    let proposal = Proposal::make(node, step, request.wishes(), asks)?;
    let is_wanted = asks || request.wishes() != Wishes::default();
    if has_work(node, &proposal, is_wanted)? {
        let Some(agreement) = operation.agree(&proposal.describe(node))? else { return Ok(()) };
        let journal =
            carry_out(node, &proposal, Duration::from_secs(request.wait.into()), agreement)?;
        finish(node, journal, operation)?;
    } else {
        println_lossy!("k3s is already set to use Bramble.");
        if request.low_wear && !node.facts.is_sole_server() {
            println_lossy!(
                "Its leader elections stay on, with their writes, because other servers can reach the store."
            );
        }
        if let (false, Some(record)) =
            (node.facts.is_installed(), K3sRecord::find(&carried_files(&node.service)))
        {
            print_installer_line(Some(&record));
        }
        if is_wanted
            && node.facts.runs_on_store()
            && needs_tombstone(node)
            && operation.agree(&Plan::default())?.is_some()
        {
            sqlite::retire(&node.k3s.sqlite_path())?;
        }
        let retry = Plan::new("Plan: send the backups to the place that had k3s's snapshots.");
        if node.facts.has_lost_snapshot_place
            && Snapshots::of(&node.k3s.settings).destination.is_some()
            && operation.agree(&retry)?.is_some()
        {
            etcd_duties::take_over_snapshots(&node.board(), Encryption::Off, operation)?;
            if node.board().reinspect().service()?.has_default_backups() {
                return Err(failure("the backups stay on this card")
                    .remedy("Remove the cause above, and run this again"));
            }
        }
        if request.fresh && node.facts.is_installed() {
            println_lossy!("To start afresh, uninstall k3s first.");
        }
    }
    Ok(())
}

/// Whether the service waits for a restore, and the owner asks for an empty cluster instead.
fn declines_restore(node: &Node, request: &SwitchArgs) -> bool {
    request.fresh && node.awaits_restore() && !node.facts.runs_on_store()
}

fn ask(node: &Node) -> Result<Choice> {
    let Summary { keys, revision, .. } = node.store.clone().unwrap_or_default();
    println_escaped!(
        "Bramble's store holds a cluster that k3s does not use: {} at revision {revision}. No data is deleted.",
        counted(keys, "key")
    );
    println_lossy!("a) Continue that cluster (--continue)");
    match &node.facts.datastore {
        own if own.is_own() => println_lossy!(
            "b) Move it aside, and keep the cluster that k3s has in {} (--fresh)",
            own.name()
        ),
        _ => println_lossy!("b) Move it aside, and start with an empty cluster (--fresh)"),
    }
    Ok([Choice::Continue, Choice::Fresh][choose(2)?])
}

/// A script's plain rerun restarts a working k3s only to close the store, or to turn its elections
/// on. `is_wanted` says that the owner is there, or has named a setting.
fn has_work(node: &Node, proposal: &Proposal, is_wanted: bool) -> Result<bool> {
    let facts = &node.facts;
    let closes_store = proposal.tuning.tls && !node.service.tuning.tls;
    let is_unsafe = closes_store || facts.stops_elections && !facts.is_sole_server();
    let is_broken =
        node.journal.is_some() || !facts.is_serving || !node.service.tuning.has_its_keys();
    let is_outdated =
        proposal.changes_service(node) || node.texts_for_bramble()? != node.k3s.drop_in.texts;
    Ok(proposal.step != Switch::Adjust || is_unsafe || is_broken || is_wanted && is_outdated)
}

/// Starts k3s on Bramble, or rolls back. Returns the journal, which is still saved.
fn carry_out(
    node: &mut Node,
    proposal: &Proposal,
    timeout: Duration,
    agreement: Agreement<'_>,
) -> Result<SwitchRecord> {
    let mut journal =
        node.journal.clone().unwrap_or(SwitchRecord::new(Direction::Switch, node.facts.is_serving));
    journal.command = Direction::Switch;
    if !matches!(proposal.step, Switch::Adjust | Switch::Convert(_)) {
        // The datastore that an interrupted run has converted is no way back any more.
        journal.source = None;
        journal.copy = None;
    }
    let has_worked =
        proposal.step == Switch::Adjust && node.facts.is_running() && node.journal.is_none();
    let previous = node.service.tuning.clone();
    // A k3s that starts replaces this record.
    let has_cluster = matches!(proposal.step, Switch::Select | Switch::Continue(_))
        && node.facts.store.bootstrap_key.is_some();
    let record = if has_cluster {
        proposal
            .card
            .as_ref()
            .and_then(Card::record)
            .cloned()
            .or_else(|| K3sRecord::find(&carried_files(&node.service)))
    } else {
        None
    };
    journal.save()?;
    let started = match prepare(node, proposal, &mut journal)
        .and_then(|()| commit(node, proposal, &journal, agreement))
    {
        Err(error) if !has_worked => return Err(release::recover(node, journal, error)),
        changed => changed.and_then(|()| start(node, record.as_ref(), timeout)),
    };
    let Err(error) = started else { return Ok(journal) };
    let outcome = if has_worked {
        rollback::restore_settings(node, journal, &previous)
    } else {
        rollback::roll_back(node, journal, timeout)
    };
    Err(error
        .outcome(outcome.unwrap_or_else(|second| format!("The rollback has failed: {second}"))))
}

/// Stops k3s, and gives the service its settings and its store.
fn prepare(node: &mut Node, proposal: &Proposal, journal: &mut SwitchRecord) -> Result<()> {
    release::stop_k3s(node)?;
    node.check_k3s_is_unchanged()?;
    if !proposal.changes_service(node) {
        return Ok(());
    }
    node.service.stop()?;
    if matches!(proposal.step, Switch::Convert(_) | Switch::Fresh(_)) {
        clear_store(node, &proposal.step, journal)?;
    }
    if let Some(place) = &proposal.place {
        relocate_without_store(place, &node.service)?;
    }
    without_busy_listener(proposal.tuning.clone()).write()?;
    node.service.reread()?;
    proposal.step.source().map_or(Ok(()), |own| fill_store(node, own, proposal.history, journal))
}

/// Moves the stopped service's store aside.
fn clear_store(node: &Node, step: &Switch, journal: &SwitchRecord) -> Result<()> {
    let config = &node.service.config;
    node.service.link_data_dir()?;
    // Clients could write until the stop.
    let kind = StoreKind::of(&node.service, &inspect_store(config)?, Some(journal));
    if matches!(step, Switch::Fresh(_)) {
        move_backups_aside(&node.service);
    } else {
        plan::check_replaceable(kind)?;
    }
    if *step == Switch::Fresh(None) {
        for name in EXTRACTED_DIRS.iter().chain(&["token"]) {
            keep_aside(&node.k3s.settings.server_dir().join(name))?;
        }
    }
    node.service.move_store_aside(if kind == StoreKind::Empty {
        Aside::Unused
    } else {
        Aside::Old
    })?;
    // The old store has taken its token along.
    let lock = folder::lock_records();
    folder::remove(config.dirs().carried_files())?;
    drop(lock);
    if *step == Switch::Fresh(None) {
        // An empty staging directory only waits for the restore that the owner has declined.
        _ = fs::remove_dir(config.dirs().staging());
    }
    Ok(())
}

/// Gives the stopped service a verified conversion of `own`, and records that in `journal`.
fn fill_store(node: &Node, own: &Own, history: History, journal: &mut SwitchRecord) -> Result<()> {
    let config = node.service.restore_config();
    let (from, cluster_id, etcd_member) = match own {
        Own::Sqlite(path) => (path, new_cluster(&config)?.0.cluster_id, None),
        Own::Etcd(dir) => {
            let member = DataDir::at(dir).member;
            let etcd = EtcdMember::open(&member, None, &config)?;
            plan::check_single_etcd(&etcd.members())?;
            (dir, etcd.cluster_id(), Some(store::first_unused(&member, "old")))
        }
    };
    journal.copy = Some(cluster_id);
    journal.save()?;
    let (revision, keys) = with_steps(|progress| convert(from, history, &config, progress))?;
    println_escaped!(
        "Converted {} at revision {revision}, and compared them with the original.",
        counted(keys, "key")
    );
    journal.source = Some(Original { revision, etcd_member });
    journal.save()
}

/// Converts the datastore or snapshot `from` into the store of `config`, and compares both. Returns
/// the revision and the key count.
pub fn convert(
    from: &Path,
    history: History,
    config: &Config,
    progress: Progress<'_>,
) -> Result<(i64, usize)> {
    let options = Options { from: from.to_owned(), ..Options::default() };
    match migrate::migrate(&options, &Identities::default(), history, config, progress)?.outcome {
        Outcome::Migrated { revision, keys, .. } => Ok((revision, keys)),
        _ => Err(failure("another command has filled the store meanwhile")),
    }
}

/// Makes the stopped k3s select Bramble.
fn commit(
    node: &Node,
    proposal: &Proposal,
    journal: &SwitchRecord,
    agreement: Agreement<'_>,
) -> Result<()> {
    node.check_k3s_is_unchanged()?;
    // Once k3s has selected Bramble, a reboot must start it. Until then, an embedded etcd needs its
    // ports.
    if !matches!(node.facts.datastore, Datastore::Etcd(_)) {
        node.service.enable()?;
    }
    node.k3s.drop_in.write(&node.texts_for_bramble()?)?;
    println_escaped!("Pointed k3s at Bramble, in {}.", node.k3s.drop_in.path.display());
    if let Datastore::Etcd(dir) = &node.facts.datastore {
        let member = DataDir::at(dir).member;
        let recorded = journal.source.as_ref().and_then(|source| source.etcd_member.clone());
        let kept = recorded.unwrap_or_else(|| store::first_unused(&member, "old"));
        rollback::rename(&member, &kept)?;
        println_escaped!("Moved etcd's data to {}.", kept.display());
    }
    // Until here, k3s's own datastore has needed its token and CAs.
    proposal.card.iter().try_for_each(|card| card.run(Phase::Files, &node.board(), agreement))
}

/// Starts both services, and waits until k3s writes. `record` describes the k3s that the store's
/// cluster had.
fn start(node: &Node, record: Option<&K3sRecord>, timeout: Duration) -> Result<()> {
    let service = &node.service;
    service.enable()?;
    let revision = service.start_for_revision()?;
    if node.facts.is_installed() {
        report::print_installer_step(record, &node.board().reinspect());
    } else {
        print_installer_line(record);
    }
    if service.boards.is_none() && service.config.initial_cluster.len() > 1 {
        println_escaped!(
            "Warning: k3s gets only this member's endpoint. List all members in datastore-endpoint, so that it can fail over."
        );
    }
    if !node.facts.is_installed() {
        return Ok(());
    }
    k3s::start()?;
    println_lossy!("Waiting for k3s to become ready and to write, for at most {timeout:?}.");
    k3s::await_start("Bramble", timeout, &|| {
        !facts::written_after(service, "/", revision).is_empty()
    })
}

fn print_installer_line(record: Option<&K3sRecord>) {
    print_lines("", prerequisites::missing(record));
    match record {
        Some(record) => println_escaped!(
            "k3s will use Bramble. Next, install it as it was: {}",
            installer::line(record)
        ),
        None => println_escaped!(
            "k3s will use Bramble. Next, install it: https://docs.k3s.io/quick-start"
        ),
    }
}

/// Before an installation, a playbook may still want to create k3s's directory itself.
fn needs_tombstone(node: &Node) -> bool {
    let database = node.k3s.sqlite_path();
    (node.facts.is_installed() || database.exists()) && !datastore::is_tombstone(&database)
}

/// Takes k3s's old database out of use, and takes a backup.
fn finish(node: &Node, journal: SwitchRecord, operation: &Operation) -> Result<()> {
    if needs_tombstone(node) {
        sqlite::retire(&node.k3s.sqlite_path())?;
    }
    let remounted = node.service.await_long_commit();
    if !node.facts.is_installed() {
        return journal.remove().and(remounted);
    }
    println_lossy!("k3s runs on Bramble.");
    if node.facts.is_sole_server() {
        for name in elections::remaining(&node.board().reinspect().k3s()?.settings) {
            println_escaped!(
                "Warning: your {name} keeps a leader election on. To turn it off, add leader-elect=false there."
            );
        }
    }
    if journal.source.as_ref().is_some_and(|source| source.etcd_member.is_some())
        || node.facts.has_lost_snapshot_place
    {
        etcd_duties::assume(&node.board(), Encryption::Off, operation)?;
    }
    let backed_up = back_up(&node.board().reinspect());
    journal.remove().and(backed_up).and(remounted)
}

/// Takes the first backup, and says so if it is on the card.
pub fn back_up(board: &Board) -> Result<()> {
    let service = board.service()?;
    let destination = installed_destination(service);
    let backed_up = destination.iter().try_for_each(|_| back_up_now(service));
    backed_up.map_err(|error| error.remedy("Remove the cause, and run `sudo bramble backup`"))?;
    if destination.as_ref().is_none_or(is_default_dir) {
        println_escaped!(
            "Next, send the backups to another disk or to a bucket: sudo bramble backup DIR|URL"
        );
    }
    Ok(())
}
