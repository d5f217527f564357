//! The steps that `leave` and the rollback of `switch` share: gives k3s its own datastore, and
//! retires Bramble's copy.

use bramble_core::backup::{Backup, MemberState, scratch_dir};

use super::facts::Node;
use super::sqlite;
use crate::board::machine::store::{Aside, discard_staging};
use crate::board::model::journal::SwitchRecord;
use crate::board::model::k3s::datastore::{self, SQLITE_ENDPOINT};
use crate::board::model::k3s::{Datastore, Fit, StoreKind, drop_in};
use crate::board::model::service::k3s;
use crate::board::steps::backups::k3s_copy;
use crate::board::steps::service::ServiceSteps as _;
use crate::board::steps::store::inspect_store;
use crate::terminal::progress::{with_elapsed, with_progress};
use crate::terminal::{CommandError, Result, failure};

/// Stops k3s, if it is installed.
pub fn stop_k3s(node: &Node) -> Result<()> {
    if node.facts.is_installed() {
        println_lossy!("Stopping k3s. Its pods keep running.");
        k3s::stop()?;
    }
    Ok(())
}

/// Stops k3s, and then the service, so that no write follows.
pub fn stop_both(node: &Node) -> Result<()> {
    stop_k3s(node)?;
    node.service.stop()
}

fn start_k3s(node: &Node) -> Result<()> {
    if node.facts.is_installed() { k3s::start() } else { Ok(()) }
}

/// Starts k3s again after the failure of a step, on the datastore that it selects now. Returns the
/// error to report.
pub fn recover(node: &Node, journal: SwitchRecord, error: CommandError) -> CommandError {
    let facts = &node.facts;
    // k3s would start on an empty database, or on the one that an earlier switch has converted.
    let lacks_newest_data = match facts.datastore {
        Datastore::None => facts.fit() != Fit::NoCluster,
        Datastore::Sqlite(_) => {
            facts.fit() == Fit::Fits && facts.store.kind != StoreKind::Copy && !facts.serves_sqlite
        }
        _ => false,
    };
    let outcome = node.datastore_now().and_then(|datastore| match datastore {
        Datastore::Bramble => {
            let started = node.service.enable().and_then(|()| node.service.start_in_background());
            start_k3s(node).and(started).map(|()| "k3s is set to use Bramble")
        }
        _ if datastore == Datastore::Missing || lacks_newest_data => node
            .service
            .start_in_background()
            .map(|()| "k3s stays stopped, and its pods keep running. Remove the cause, and repeat this"),
        _ => finish(node, journal).map(|()| "k3s keeps its own datastore"),
    });
    error.outcome(outcome.map_or_else(|second| format!("Also, {second}"), str::to_owned))
}

/// Reads the stopped service's store.
pub fn read_store(node: &Node) -> Result<Backup> {
    let config = &node.service.config;
    let scratch = scratch_dir(&config.data_dir);
    let state = with_elapsed("Reading the store", || {
        MemberState::read(&config.data_dir, config.wal_dir.as_deref(), &scratch)
    })?;
    if let Some(defect) = &state.defect {
        return Err(failure(format!("Bramble's store is damaged: {}", defect.diagnosis())));
    }
    Ok(with_progress(|progress| state.into_backup(&scratch, progress))?)
}

/// Replaces k3s's SQLite database with the stopped service's data.
pub fn export_to_sqlite(node: &Node) -> Result<()> {
    sqlite::replace(&node.k3s.sqlite_path(), &read_store(node)?)
}

/// Makes k3s select SQLite.
pub fn select_sqlite(node: &Node) -> Result<()> {
    let drop_in = &node.k3s.drop_in;
    let (_, is_named) = datastore::sqlite_target(&node.k3s.settings, &drop_in.origin());
    drop_in.write(&if is_named {
        drop_in.with_endpoint(SQLITE_ENDPOINT)
    } else {
        drop_in.without_datastore()
    })
}

/// Starts k3s, which has selected its own datastore, and moves a store that is only a copy out of
/// the service's way.
pub fn finish(node: &Node, journal: SwitchRecord) -> Result<()> {
    let service = &node.service;
    let config = &service.config;
    let is_etcd = match node.datastore_now()? {
        Datastore::Bramble => {
            return Err(
                failure("k3s's settings have changed meanwhile").remedy("Run this command again")
            );
        }
        datastore => matches!(datastore, Datastore::Etcd(_)),
    };
    if node.facts.store.kind == StoreKind::Shared {
        return start_k3s(node).and_then(|()| journal.remove());
    }
    service.stop()?;
    // The embedded etcd needs Bramble's ports.
    let keeps_service = journal.keeps_service && !is_etcd;
    if !keeps_service {
        service.disable()?;
    }
    if is_etcd {
        node.k3s.drop_in.write(&node.k3s.drop_in.without_datastore())?;
    }
    drop_in::write_unit("")?;
    start_k3s(node)?;
    let kind = StoreKind::of(service, &inspect_store(config)?, Some(&journal));
    if kind == StoreKind::Copy {
        service.move_store_aside(Aside::Old)?;
    }
    if matches!(kind, StoreKind::Copy | StoreKind::Empty) {
        service.tuning.without_switch().write()?;
    }
    k3s_copy::remove(&node.k3s.settings)?;
    if journal.copy.is_some() {
        discard_staging(config)?;
    }
    if keeps_service {
        service.start_in_background()?;
    }
    journal.remove()
}
